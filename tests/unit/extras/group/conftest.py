import pytest

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.unit.extras.group.fake_etcd import FakeEtcd
from thirdvote.extras.group import (
    etcd_check,
    etcd_members,
    leader_client,
    leaving,
    roster,
    roster_publisher,
    shared_files,
    shared_history,
)


@pytest.fixture(autouse=True)
def long_etcd_timeouts(monkeypatch):
    """Raise the timeouts, which a real etcd may exceed on a busy machine."""
    modules = (etcd_check, leader_client, roster, roster_publisher, shared_files, shared_history)
    for module in modules:
        monkeypatch.setattr(module, "REQUEST_TIMEOUT_S", WAIT_TIMEOUT_S)
    monkeypatch.setattr(etcd_members, "STATUS_TIMEOUT_S", WAIT_TIMEOUT_S)
    monkeypatch.setattr(leaving, "LEADER_READ_TIMEOUT_S", WAIT_TIMEOUT_S)
    # Most tests run no eligibility check, for which the first heartbeat would wait.
    monkeypatch.setattr(roster_publisher, "ELIGIBILITY_TIMEOUT_S", 0.0)
    for name in ("FETCH_TIMEOUT_S", "SHUTDOWN_FLUSH_TIMEOUT_S"):
        monkeypatch.setattr(shared_history, name, WAIT_TIMEOUT_S)


@pytest.fixture
def memory_etcd(monkeypatch):
    return FakeEtcd(monkeypatch)
