"""Tests for `EtcdMemberMonitor`."""

import itertools

import pytest

from thirdvote.core.settings.etcd_url import parse_etcd_url
from thirdvote.extras.group import etcd_members
from thirdvote.extras.group.etcd import EtcdError, MemberState
from thirdvote.extras.group.etcd_members import EtcdMemberMonitor


@pytest.fixture
def monitor(monkeypatch):
    """Return a monitor of three fake members: the second leads and the third is down."""
    follower = MemberState("3.4.23", has_leader=True)
    leader = MemberState("3.4.23", has_leader=True, is_leader=True)
    states = itertools.cycle([follower, leader, EtcdError("refused")])
    monkeypatch.setattr(etcd_members, "_read_state", lambda client: next(states))
    return EtcdMemberMonitor(parse_etcd_url("etcd://192.0.2.21,192.0.2.22,192.0.2.23/main"))


def test_slow_disk_is_reported_until_it_recovers(monitor):
    """The text does not change, so that users are notified only once."""
    text = "etcd needs 1.1 s for a write, because the disk of its member at 192.0.2.22:2379 is slow"

    for write_s, expected in [(0.01, None), (1.14, text), (0.9, text), (0.02, None)]:
        monitor.poll(write_s)

        error = monitor.slow_disk_error
        assert (None if error is None else str(error)) == expected
        assert [member["problem"] for member in monitor.statuses] == [None, expected, "refused"]
