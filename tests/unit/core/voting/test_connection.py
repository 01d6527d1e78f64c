"""Tests for connection cleanup and for `DeadlineHeap`."""

import pytest

from tests.support.fakes.world import SAFE_SETTINGS, VotingWorld, ring, with_limits
from tests.unit.core.voting.nodes import connected
from thirdvote.core.voting.connection import DeadlineHeap, was_served_in_time
from thirdvote.core.voting.interface import ConnectionEnd, HandshakeCompleted, Stopping
from thirdvote.types import Lease

# Capacity for two leases of one second.
TWO_LEASES = with_limits(SAFE_SETTINGS, renewals_per_second=6)


def join(world, node_id, certificate=b"ours"):
    """Connect a node of a two-node cluster, with a lease of one second."""
    client = world.connect()
    world.step(HandshakeCompleted(client.connection, (b"c",), certificate))
    client.preinit()
    client.init(
        node_id,
        ring_id=ring(1, 10),
        lease=Lease(lease_ms=1_000, timeout_ms=500, sync_timeout_ms=2_000),
    )
    client.config(1, 2)
    client.membership(ring(1, 10), 1, 2)
    return client


def connect_cluster(world):
    return [join(world, number) for number in (1, 2)]


# Each of these scenarios ends a connection in a different way.


def disconnects_cleanly(world, node1, node2):
    node1.leave()


def is_killed(world, node1, node2):
    node1.leave(ConnectionEnd.CLOSED)


def is_silent(world, node1, node2):
    node1.auto_reply = False
    world.pass_time(4.0, node2)
    assert "silent for" in node1.closed


def has_given_up(world, node1, node2):
    """The vote moves before the connection times out."""
    node1.auto_reply = False
    node2.membership(ring(2, 14), 2)
    world.pass_time(2.9, node2)
    assert "given up" in node1.closed


def reconnects(world, node1, node2):
    node1.auto_reply = False
    join(world, 1)
    world.pass_time(1.1, node2)
    assert "connected again" in node1.closed


def duplicate_is_rejected(world, node1, node2):
    duplicate = join(world, 1)
    world.pass_time(1.1, node1, node2)
    assert node1.closed is None
    duplicate.leave()


def duplicate_leaves_during_probe(world, node1, node2):
    node1.auto_reply = False
    join(world, 1).leave()
    world.pass_time(1.1, node1, node2)
    assert node1.closed is None


def foreign_node_is_evicted(world, node1, node2):
    node1.leave()
    foreign = join(world, 1, b"theirs")
    while foreign.closed is None:
        join(world, 1)
        world.pass_time(2.0, foreign, node2)
    assert "to another cluster" in foreign.closed


def server_stops(world, node1, node2):
    world.step(Stopping())


@pytest.mark.parametrize(
    "scenario",
    [
        disconnects_cleanly,
        is_killed,
        is_silent,
        has_given_up,
        reconnects,
        duplicate_is_rejected,
        duplicate_leaves_during_probe,
        foreign_node_is_evicted,
        server_stops,
    ],
)
def test_closed_connection_leaves_no_state(scenario):
    world = VotingWorld(TWO_LEASES)
    scenario(world, *connect_cluster(world))
    for client in tuple(world.clients.values()):
        client.leave()
    assert world.state_machine.get_counts() == (0, 0)
    assert world.state_machine.deadline() is None

    # Both leases are available again.
    connect_cluster(world)
    assert [node.lease_ms for node in world.snapshot().nodes] == [1_000, 1_000]


def test_earliest_deadline_is_first():
    deadlines = DeadlineHeap()
    deadlines.schedule(1, 30.0)
    deadlines.schedule(2, 20.0)

    assert deadlines.earliest() == 20.0
    assert list(deadlines.pop_due(25.0)) == [2]
    assert deadlines.earliest() == 30.0


def test_later_deadline_does_not_replace_earlier():
    deadlines = DeadlineHeap()
    deadlines.schedule(1, 10.0)
    deadlines.schedule(1, 40.0)

    assert deadlines.earliest() == 10.0


def test_earlier_deadline_replaces_later():
    deadlines = DeadlineHeap()
    deadlines.schedule(1, 40.0)
    deadlines.schedule(1, 10.0)

    assert list(deadlines.pop_due(10.0)) == [1]
    assert deadlines.earliest() is None


def test_canceled_deadline_is_never_due():
    deadlines = DeadlineHeap()
    deadlines.schedule(1, 10.0)
    deadlines.cancel(1)

    assert deadlines.earliest() is None
    assert list(deadlines.pop_due(99.0)) == []


def test_none_schedules_nothing():
    deadlines = DeadlineHeap()
    deadlines.schedule(1, None)
    assert deadlines.earliest() is None


def test_rescheduling_does_not_grow_heap():
    """A client can change its heartbeat any number of times."""
    deadlines = DeadlineHeap()

    for number in range(10_000):
        deadlines.schedule(1, 1e9 - number)

    assert len(deadlines._entries) <= 66  # The heap is rebuilt above 2 entries per key plus 64.
    assert deadlines.earliest() == 1e9 - 9_999


@pytest.mark.parametrize(
    ("closed_at", "delivered", "expected"),
    [(107.99, True, True), (107.99, False, False), (100.01, True, False)],
    ids=["just before an echo", "reply not delivered", "echo was held up"],
)
def test_close_is_a_probable_stop_only_if_echoes_worked(closed_at, delivered, expected):
    node = connected(1, members=(1, 2), heartbeat_ms=8_000)
    node.membership_list = ()
    node.last_echo_at = 100.0
    assert was_served_in_time(node, closed_at, delivered=delivered) is expected
