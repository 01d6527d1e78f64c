"""Certificate dates after January 2038, which do not fit the time_t of a 32-bit system."""

from datetime import UTC, datetime

from tests.support.samples.certificate_requests import make_issued_certificate
from thirdvote.arbitrator import certificate_watch
from thirdvote.certificates import inventory
from thirdvote.common.system import formatting

EXPIRY = datetime(2125, 3, 1, tzinfo=UTC)


class Datetime32(datetime):
    """A `datetime` that overflows as it does on a system with a 32-bit time_t."""

    @classmethod
    def fromtimestamp(cls, timestamp, tz=None):
        if timestamp >= 2**31:
            raise OverflowError("timestamp out of range for platform time_t")
        return super().fromtimestamp(timestamp, tz)


def use_32_bit_time(monkeypatch):
    for module in (inventory, certificate_watch, formatting):
        monkeypatch.setattr(module, "datetime", Datetime32, raising=False)


def test_inventory_reads_a_stock_certificate(monkeypatch):
    row = inventory._entry_to_row(make_issued_certificate(until=EXPIRY))
    use_32_bit_time(monkeypatch)
    assert inventory._row_to_entry(row).valid_until == EXPIRY


def test_status_shows_a_stock_certificate(monkeypatch):
    use_32_bit_time(monkeypatch)
    assert certificate_watch._format_iso(int(EXPIRY.timestamp())) == "2125-03-01T00:00:00+00:00"
