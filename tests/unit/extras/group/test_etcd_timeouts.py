"""Tests for how `EtcdClient` adapts its timeouts to a slow disk."""

from types import SimpleNamespace

import pytest

from thirdvote.core.settings.etcd_url import parse_etcd_url
from thirdvote.extras.group import etcd
from thirdvote.extras.group.etcd import EtcdClient, EtcdError
from thirdvote.extras.group.etcd_operations import Put, Transaction, TransactionResult

URL = parse_etcd_url("etcd://127.0.0.1/main")
# The election's timeout with the default hold time.
TIMEOUT_S = 1.5


@pytest.fixture
def write(monkeypatch):
    """Return a function that has a client write to a fake etcd, which needs `duration_s`."""
    state = SimpleNamespace(now=0.0, duration_s=0.0)

    def execute(client, request, deadline):
        state.now = min(deadline, state.now + state.duration_s)
        if state.now == deadline:
            raise TimeoutError
        return TransactionResult(succeeded=True, ranges=(), revision=1)

    def put():
        yield Transaction((), (Put(b"key", b""),))

    def run(client, duration_s, after_s=0.0):
        state.now += after_s
        state.duration_s = duration_s
        client.run(put(), TIMEOUT_S)

    monkeypatch.setattr(etcd, "time", SimpleNamespace(monotonic=lambda: state.now))
    monkeypatch.setattr(EtcdClient, "_execute", execute)
    return run


def test_uneven_writes_of_slow_disk_succeed(write):
    """At 300 ms per fsync, a write takes one to three fsyncs, depending on other writes."""
    client = EtcdClient(URL)
    for duration_s in (0.3, 0.9, 0.3, 0.05, 0.9):
        write(client, duration_s, after_s=1.0)

    ledger_client = EtcdClient(URL)
    ledger_client.adopt_state(client)
    write(ledger_client, 0.9)


def test_timeout_is_short_again_once_disk_is_fast(write):
    """A long timeout delays the switch from a member that hangs."""
    client = EtcdClient(URL)
    write(client, 0.3)

    with pytest.raises(EtcdError):
        write(client, 0.9, after_s=etcd.SLOW_PERIOD_S + 1)
