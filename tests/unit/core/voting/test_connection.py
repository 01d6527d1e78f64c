"""Tests for connection cleanup, the report of a close, and `DeadlineHeap`."""

import pytest

from tests.support.fakes.world import (
    SAFE_SETTINGS,
    VotingWorld,
    make_connected_pair,
    ring,
    with_limits,
)
from thirdvote.core.model.event_details import DisconnectKind
from thirdvote.core.model.events import EventKind
from thirdvote.core.voting.connection import DeadlineHeap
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


def close_across_message(world, client, ending=ConnectionEnd.GOODBYE, *, in_transit=True):
    """Close before our last message is acknowledged, and return the ending that is reported."""
    client.leave(ending, delivered=False, in_transit=in_transit)
    left = [event for event in world.events if event.kind is EventKind.LEFT]
    return left[-1].fact.likely_ending


def pair_after_echo(echo_delay_s=0.0):
    """Return a world and node 2, whose first echo has just arrived. The heartbeat is 8 s."""
    world, node1, node2 = make_connected_pair(SAFE_SETTINGS)
    world.pass_time(8.0)
    world.pass_time(echo_delay_s, node1)
    node2.echo()
    return world, node2


@pytest.mark.parametrize("after_echo_s", [0.0, 0.03, 1.21, 4.0, 7.5, 7.99, 8.02])
def test_stop_that_crosses_a_message_is_a_stop(after_echo_s):
    world, node2 = pair_after_echo()
    world.pass_time(after_echo_s)
    assert close_across_message(world, node2) is DisconnectKind.STOPPED


@pytest.mark.parametrize(
    ("ending", "in_transit", "expected"),
    [
        (ConnectionEnd.GOODBYE, False, DisconnectKind.GAVE_UP),
        (ConnectionEnd.CLOSED, True, DisconnectKind.KILLED),
        (ConnectionEnd.LOST, True, DisconnectKind.SILENT),
    ],
)
def test_failure_that_crosses_a_message_is_a_failure(ending, in_transit, expected):
    world, node2 = pair_after_echo()
    assert close_across_message(world, node2, ending, in_transit=in_transit) is expected


def test_close_after_a_held_up_echo_is_no_stop():
    world, node2 = pair_after_echo(echo_delay_s=7.9)
    assert close_across_message(world, node2) is DisconnectKind.GAVE_UP


@pytest.mark.parametrize("is_sent_at_last", [False, True])
def test_close_after_a_withheld_reply_is_no_stop(is_sent_at_last):
    world, node2 = pair_after_echo()
    node2.drain()
    node2.auto_reply = False
    world.pass_time(8.0)
    if is_sent_at_last:
        node2.reply_to(*node2.drain_vote_infos())
    assert close_across_message(world, node2) is DisconnectKind.GAVE_UP


@pytest.mark.parametrize(
    ("pause_s", "later_echoes", "expected"),
    [
        (0.0, 0, DisconnectKind.STOPPED),
        (3.0, 0, DisconnectKind.GAVE_UP),
        (3.0, 12, DisconnectKind.STOPPED),
    ],
    ids=["on time", "echoes were held up", "the daemon has recovered"],
)
def test_close_of_a_daemon_with_a_lease(pause_s, later_echoes, expected):
    world = VotingWorld(SAFE_SETTINGS)
    client = join(world, 1)
    # The arbitrator runs no timers during a pause, and then reads all echoes at once.
    world.now += 1 / 3 + pause_s
    for _ in range(1 + int(3 * pause_s)):
        client.echo()
    for _ in range(later_echoes):
        world.pass_time(1 / 3)
        client.echo()
    assert close_across_message(world, client) is expected
