"""Tests that a login to the dashboard, and the time zone that it stored, survive an upgrade."""

import os

import httpx2
import pytest

from tests.compat.archives import unpack
from tests.compat.make_data import BROWSER_HEADERS, COOKIE_FILE
from tests.compat.releases import COMPAT_DIR, RELEASES_SINCE_0_7, release_cases
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.waiting import poll_until
from thirdvote.dashboard.owner_time import load_time_formatter

pytestmark = pytest.mark.slow

# Python runs this at startup, both in the arbitrator and in its dashboard process.
SET_CLOCK_SCRIPT = """
import datetime, time
real_time = time.time
offset = {now} - real_time()
time.time = lambda: real_time() + offset
class ShiftedDatetime(datetime.datetime):
    @classmethod
    def now(cls, tz=None):
        return cls.fromtimestamp(time.time(), tz)
datetime.datetime = ShiftedDatetime
"""


@pytest.fixture(params=release_cases(RELEASES_SINCE_0_7))
def recorded(request, tmp_path):
    """The directory with a release's unpacked archive."""
    unpack((COMPAT_DIR / request.param / "data.tar.gz").read_bytes(), tmp_path)
    return tmp_path


def test_login_grants_read_access_after_upgrade(recorded, monkeypatch):
    # Logins and certificates expire, so the upgrade takes place an hour after the recording.
    upgraded_at = (recorded / COOKIE_FILE).stat().st_mtime + 3_600
    (recorded / "sitecustomize.py").write_text(SET_CLOCK_SCRIPT.format(now=upgraded_at))
    monkeypatch.setenv("PYTHONPATH", str(recorded), prepend=os.pathsep)
    address = f"127.0.0.1:{free_port()}"
    cookie = (recorded / COOKIE_FILE).read_text()
    with (
        arbitrator_process(recorded, "--tls", "on", "--dashboard", address) as arbitrator,
        httpx2.Client(headers=BROWSER_HEADERS, timeout=60, trust_env=False) as browser,
    ):
        arbitrator.wait_for_log("dashboard", "prints the link")
        url = f"http://{address}/api/v1/clusters"

        assert browser.get(url).status_code == 401
        headers = {"Cookie": cookie}
        poll_until(
            lambda: browser.get(url, headers=headers).status_code != 503,
            "the dashboard has its first snapshot",
        )
        assert browser.get(url, headers=headers).status_code == 200


def test_time_zone_of_login_applies_after_upgrade(recorded, monkeypatch):
    monkeypatch.delenv("TZ", raising=False)

    format_time = load_time_formatter(recorded / "data", now=0.0)

    # The login came from Tokyo.
    assert format_time(0.0) == "09:00"
