"""Tests for the last known state of a cluster that is not fully connected."""

import pytest

from tests.support.samples.clusters import REJECTED_NODE, build_log_event
from thirdvote.api.shapes import Absent, KnownNode
from thirdvote.core.model.event_details import DisconnectKind, EventDetails
from thirdvote.core.model.events import EventKind
from thirdvote.explain.rules.cluster_state import (
    MAX_DETECTION_S,
    MAX_SHUTDOWN_S,
    LastKnownCluster,
    OfflineState,
    OutageCause,
    classify_offline_cluster,
    find_cause,
    may_be_running,
    was_running,
)

BOTH = (1, 2)
KILLED = DisconnectKind.KILLED
SILENT = DisconnectKind.SILENT
STOPPED = DisconnectKind.STOPPED


def joined(node, at):
    return build_log_event(at, EventKind.JOINED, node)


def reported(node, members, at):
    details = EventDetails(members=members, configured=BOTH)
    return build_log_event(at, EventKind.CHANGED, node, details)


def left(node, kind, at):
    """Return a disconnect event. A silent node was last heard 10 s earlier."""
    details = EventDetails(disconnect_kind=kind, silent_s=10.0 if kind is SILENT else 0.0)
    return build_log_event(at, EventKind.LEFT, node, details)


def replay(*events):
    """Return the record that results from the events."""
    record = LastKnownCluster()
    for event in events:
        record.on_event(event, event.node, event.at, f"192.0.2.{event.node}")
    return record


FULLY_CONNECTED = (
    joined(1, at=0),
    joined(2, at=0),
    reported(1, members=BOTH, at=1),
    reported(2, members=BOTH, at=1),
)


def make_offline_cluster(record, **fields):
    return Absent(
        name="office",
        stopped=record.ending is STOPPED,
        unconnected=record.list_disconnected(now=0.0),
        **fields,
    )


@pytest.mark.parametrize(
    ("events", "state", "running"),
    [
        ([left(2, STOPPED, at=20), left(1, STOPPED, at=22)], OfflineState.OFF, []),
        (
            [left(2, STOPPED, at=20), reported(1, members=(1,), at=25), left(1, STOPPED, at=30)],
            OfflineState.OFF,
            [],
        ),
        ([left(2, SILENT, at=30), left(1, SILENT, at=31)], OfflineState.AWAY, []),
        # Corosync was restarted on node 2 without the daemon.
        (
            [
                left(2, STOPPED, at=20),
                reported(1, members=(1,), at=21),
                reported(1, members=BOTH, at=30),
                left(1, STOPPED, at=40),
            ],
            OfflineState.RUNS,
            [2],
        ),
        (
            [left(2, STOPPED, at=20), left(1, STOPPED, at=21 + MAX_SHUTDOWN_S)],
            OfflineState.RUNS,
            [2],
        ),
        (
            [left(2, KILLED, at=20), left(1, STOPPED, at=21 + MAX_DETECTION_S)],
            OfflineState.RUNS,
            [2],
        ),
        (
            [
                left(2, KILLED, at=20),
                reported(1, members=(1,), at=50),
                left(1, STOPPED, at=21 + MAX_DETECTION_S),
            ],
            OfflineState.OFF,
            [],
        ),
    ],
    ids=[
        "stopped together",
        "stopped in turn",
        "both silent",
        "Corosync restarted",
        "too long for a shutdown",
        "killed but still a member",
        "killed and left the ring",
    ],
)
def test_cluster_is_off_unless_a_node_was_seen_running(events, state, running):
    cluster = make_offline_cluster(replay(*FULLY_CONNECTED, *events))
    assert classify_offline_cluster(cluster) is state
    assert [node.node for node in cluster.unconnected if was_running(node)] == running


@pytest.mark.parametrize(("ending", "expected"), [(KILLED, [2]), (SILENT, [])])
def test_node_may_still_run_if_daemon_was_killed(ending, expected):
    record = replay(*FULLY_CONNECTED, left(2, ending, at=30), left(1, SILENT, at=35))
    disconnected = record.list_disconnected(now=0.0)
    assert [node.node for node in disconnected if may_be_running(node)] == expected


def test_rejected_and_awaited_states_take_precedence():
    record = replay(*FULLY_CONNECTED, left(2, STOPPED, at=20), left(1, STOPPED, at=22))
    awaited = make_offline_cluster(record, awaited=True)
    rejected = make_offline_cluster(record, awaited=True, refused=REJECTED_NODE)

    assert classify_offline_cluster(awaited) is OfflineState.AWAITED
    assert classify_offline_cluster(rejected) is OfflineState.REFUSED


def test_offline_cluster_that_needed_the_vote_has_no_quorum():
    cluster = Absent(name="office", needed_vote=True)
    assert classify_offline_cluster(cluster) is OfflineState.NO_QUORUM


def test_record_describes_reachable_disconnected_node():
    record = replay(*FULLY_CONNECTED, left(2, SILENT, at=60))

    (node,) = record.list_disconnected(now=100.0)

    assert node == KnownNode(
        node=2, address="192.0.2.2", ending="silent", reached=True, reached_s=50.0
    )
    assert find_cause(node, is_reachable=True) is OutageCause.CUT_OFF


def test_member_that_never_connected_is_listed():
    record = replay(joined(1, at=0), reported(1, members=BOTH, at=1))
    assert record.list_disconnected(now=11.0) == (KnownNode(node=2, reached=True, reached_s=10.0),)


def test_reconnected_node_is_not_listed():
    record = replay(*FULLY_CONNECTED, left(2, STOPPED, at=20), joined(2, at=30))
    assert record.list_disconnected(now=40.0) == ()


@pytest.mark.parametrize("ending", [None, *DisconnectKind])
@pytest.mark.parametrize("is_reachable", [True, False])
def test_every_disconnect_has_a_possible_cause(ending, is_reachable):
    cause = find_cause(KnownNode(node=2, ending=ending), is_reachable=is_reachable)
    if is_reachable:
        assert cause is not OutageCause.LOST, "a node that others reach has power"


def test_record_survives_arbitrator_restart():
    """Node 2 crashed before the restart. During it, its Corosync started but its daemon did not."""
    before = replay(*FULLY_CONNECTED, left(2, KILLED, at=20), reported(1, members=(1,), at=25))
    before.on_arbitrator_restart()
    endings = [(node.node, node.ending) for node in before.list_disconnected(now=0.0)]
    assert endings == [(1, None), (2, "killed")]

    record = replay(joined(1, at=50))
    record.merge_previous(before, 51.0)
    (node,) = record.list_disconnected(now=52.0)
    assert node.node == 2
    assert node.ending == "killed"
    assert node.reached is False

    record.on_event(reported(1, members=BOTH, at=60), node_id=1, now=60.0, host=None)
    assert record.list_disconnected(now=61.0) == (
        KnownNode(
            node=2, address="192.0.2.2", ending="killed", reached=True, reached_s=1.0, returned=True
        ),
    )


def test_continuously_reachable_node_is_not_marked_returned():
    before = replay(*FULLY_CONNECTED, left(2, KILLED, at=20))
    before.on_arbitrator_restart()
    record = replay(joined(1, at=50), reported(1, members=BOTH, at=51))
    record.merge_previous(before, 52.0)
    (node,) = record.list_disconnected(now=60.0)

    assert node.returned is False
    assert node.reached_s == 40.0


def test_removed_node_is_not_listed_as_disconnected():
    record = replay(
        joined(1, at=0),
        joined(3, at=0),
        reported(1, members=(1, 3), at=1),
        left(3, STOPPED, at=5),
        reported(1, members=(1,), at=6),
    )
    assert [node.node for node in record.list_disconnected(now=7.0)] == [2]


def test_event_cost_is_linear_in_remembered_nodes():
    """A node that reports new IDs again and again can fill a record with thousands of nodes."""

    class CountingDict(dict):
        scans = 0

        def values(self):
            self.scans += 1
            return super().values()

    record = replay(*FULLY_CONNECTED, reported(1, members=tuple(range(1, 200)), at=2))
    record.nodes = CountingDict(record.nodes)

    record.on_event(joined(2, at=3), node_id=2, now=3, host="192.0.2.2")

    assert record.nodes.scans == 1
