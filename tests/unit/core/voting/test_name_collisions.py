"""Tests that a second cluster with the same name never displaces the first.

The arbitrator tells the *local* cluster from the *foreign* one by their certificates and ring IDs.
"""

from dataclasses import replace

import pytest

from tests.support.fakes.world import SAFE_SETTINGS, VotingWorld, format_plain_reason, ring
from thirdvote.core.model.events import EventKind
from thirdvote.core.protocol.errors import ReplyCode
from thirdvote.core.protocol.messages import InitReply
from thirdvote.core.voting.interface import (
    ConnectionEnd,
    HandshakeCompleted,
    RecoveredState,
    ReleaseNodes,
)
from thirdvote.core.voting.name_collisions import MAX_CERTIFICATES
from thirdvote.types import Algorithm, ClusterName, Handover, NodeId, Vote

LOCAL_CERT = b"our certificate"
FOREIGN_CERT = b"theirs"
NEW_CERT = b"our new one"
LOCAL_RING = ring(1, 10)
FOREIGN_RING = ring(1, 26)
CLUSTER = ClusterName(b"c")


def try_join(world, node_id, certificate, ring_id, algorithm=Algorithm.FFSPLIT):
    """Send INIT from a new connection. Return the client and whether it was accepted."""
    client = world.connect()
    world.step(HandshakeCompleted(client.connection, (b"c",), certificate))
    client.preinit()
    messages = client.init(node_id, algorithm, ring_id=ring_id)
    world.pass_time(2.0)
    replies = [
        message for message in (*messages, *client.drain()) if isinstance(message, InitReply)
    ]
    return client, [reply.error_code for reply in replies] == [ReplyCode.NO_ERROR]


def attempt_join(world, node_id, certificate, ring_id):
    """Try to join, and return whether that succeeded."""
    _, joined = try_join(world, node_id, certificate, ring_id)
    return joined


def join(world, node_id, certificate, ring_id, *members, configured=(1, 2)):
    client, joined = try_join(world, node_id, certificate, ring_id)
    assert joined
    client.config(*configured)
    client.membership(ring_id, *members)
    return client


def connect_cluster(world, first=LOCAL_CERT, second=LOCAL_CERT):
    """Connect both nodes of a cluster and wait until they have the vote."""
    nodes = [
        join(world, node_id, certificate, LOCAL_RING, 1, 2)
        for node_id, certificate in ((1, first), (2, second))
    ]
    for node in nodes:
        node.quorum(1, 2)
    world.pass_time(12.0, *nodes)
    assert set(world.votes().values()) == {Vote.ACK}
    return nodes


def restart(world):
    """Return a new arbitrator that starts from the ledger of `world`."""
    records = {name: record for name, record in world.ledger.items() if record}
    restarted = VotingWorld(SAFE_SETTINGS, RecoveredState(world.now, records))
    restarted.now = world.now
    return restarted


@pytest.mark.parametrize("handover", Handover)
@pytest.mark.differs("L15")
def test_foreign_node_cannot_replace_lost_node(handover):
    world = VotingWorld(replace(SAFE_SETTINGS, handover=handover))
    node1, node2 = connect_cluster(world)
    assert not attempt_join(world, 1, FOREIGN_CERT, FOREIGN_RING)

    node1.leave(ConnectionEnd.LOST)
    for _ in range(10):
        node2.membership(ring(2, 14), 2)
        assert not attempt_join(world, 1, FOREIGN_CERT, FOREIGN_RING)
        world.pass_time(8.0, node2)
    assert world.votes() == {2: Vote.ACK}


@pytest.mark.parametrize("handover", Handover)
def test_foreign_node_with_same_ring_id_is_rejected(handover):
    world = VotingWorld(replace(SAFE_SETTINGS, handover=handover))
    node1, node2 = connect_cluster(world)
    for _ in range(3):
        assert not attempt_join(world, 1, FOREIGN_CERT, LOCAL_RING)
        world.pass_time(4.0, node1, node2)
    node1.leave(ConnectionEnd.LOST)
    assert not attempt_join(world, 1, FOREIGN_CERT, LOCAL_RING)

    joined_after_restart = attempt_join(restart(world), 1, FOREIGN_CERT, LOCAL_RING)
    if handover is not Handover.STOCK:
        assert not joined_after_restart
    world.pass_time(30.0, node2)
    node2.membership(ring(2, 14), 2)
    assert not attempt_join(world, 1, FOREIGN_CERT, LOCAL_RING)


@pytest.mark.parametrize("handover", Handover)
def test_foreign_certificate_is_remembered_after_restart(handover):
    world = VotingWorld(replace(SAFE_SETTINGS, handover=handover))
    nodes = connect_cluster(world)
    for _ in range(3):
        try_join(world, 1, FOREIGN_CERT, LOCAL_RING)
        world.pass_time(4.0, *nodes)
    restarted = restart(world)
    join(restarted, 2, LOCAL_CERT, LOCAL_RING, 1, 2)

    assert not attempt_join(restarted, 1, FOREIGN_CERT, LOCAL_RING)


def test_accepted_foreign_node_is_evicted():
    """It connected with the same ring ID just while the real node was disconnected."""
    world = VotingWorld(SAFE_SETTINGS)
    node1, node2 = connect_cluster(world)
    node1.leave()
    foreign = join(world, 1, FOREIGN_CERT, LOCAL_RING, 1, 2)
    joined = []
    for _ in range(3):
        joined.append(attempt_join(world, 1, LOCAL_CERT, LOCAL_RING))
        world.pass_time(4.0, foreign, node2)

    assert foreign.closed == "it belongs to another cluster with the same name"
    assert joined == [False, False, True]


def test_foreign_node_is_rejected_if_first_after_restart():
    world = VotingWorld(SAFE_SETTINGS)
    connect_cluster(world)
    restarted = restart(world)

    assert not attempt_join(restarted, 1, FOREIGN_CERT, FOREIGN_RING)
    assert "nodes 1, 2 may still have the vote" in restarted.event_reasons(EventKind.REFUSED)[0]
    assert attempt_join(restarted, 1, LOCAL_CERT, LOCAL_RING)


def test_rejection_names_both_addresses():
    world = VotingWorld(SAFE_SETTINGS)
    connect_cluster(world)
    foreign, _ = try_join(world, 1, FOREIGN_CERT, FOREIGN_RING)
    (event,) = [event for event in world.events if event.kind is EventKind.REFUSED]

    assert event.cluster == CLUSTER
    assert event.node == 1
    assert event.address == f"192.0.2.{foreign.connection}:4000"
    assert event.rival == "192.0.2.2:4000"
    assert "another cluster with the same name" in format_plain_reason(event.why)


def test_same_certificate_is_reported_as_duplicate_id():
    world = VotingWorld(SAFE_SETTINGS)

    connect_cluster(world)

    assert not attempt_join(world, 1, LOCAL_CERT, LOCAL_RING)
    assert world.event_reasons(EventKind.REFUSED) == [
        "node 1 cannot join, because a node with this number is connected from 192.0.2.1:4000"
    ]


def test_name_is_freed_when_all_holders_expire():
    world = VotingWorld(SAFE_SETTINGS)
    for node in connect_cluster(world):
        node.leave(ConnectionEnd.LOST)
    assert not attempt_join(world, 1, FOREIGN_CERT, FOREIGN_RING)

    world.pass_time(20.0)
    join(world, 1, FOREIGN_CERT, FOREIGN_RING, 1, 2)
    assert not attempt_join(world, 2, LOCAL_CERT, LOCAL_RING), "the other cluster now has the name"


def test_name_is_freed_by_manual_release():
    world = VotingWorld(SAFE_SETTINGS)
    for node in connect_cluster(world):
        node.leave(ConnectionEnd.LOST)
    world.step(ReleaseNodes(CLUSTER, frozenset({NodeId(1), NodeId(2)})))

    assert attempt_join(world, 1, FOREIGN_CERT, FOREIGN_RING)


def test_name_is_freed_by_clean_shutdown():
    world = VotingWorld(SAFE_SETTINGS)
    for node in connect_cluster(world):
        node.leave()
    assert attempt_join(world, 1, NEW_CERT, LOCAL_RING)


def test_nodes_can_reenroll_one_at_a_time():
    world = VotingWorld(SAFE_SETTINGS)
    node1, node2 = connect_cluster(world)
    node1.leave()
    node1 = join(world, 1, NEW_CERT, LOCAL_RING, 1, 2)
    node2.leave()
    node2 = join(world, 2, NEW_CERT, LOCAL_RING, 1, 2)
    world.pass_time(2.0, node1, node2)

    assert world.votes() == {1: Vote.ACK, 2: Vote.ACK}
    assert attempt_join(restart(world), 1, NEW_CERT, LOCAL_RING)


def test_nodes_may_have_different_certificates():
    world = VotingWorld(SAFE_SETTINGS)
    node1, node2 = connect_cluster(world, b"of node 1", b"of node 2")
    node1.leave(ConnectionEnd.LOST)
    node2.membership(ring(2, 14), 2)

    assert attempt_join(world, 1, b"of node 1", ring(1, 14)), (
        "a known certificate must be accepted in any ring"
    )


def test_foreign_node_does_not_displace_slow_node():
    world = VotingWorld(SAFE_SETTINGS)
    node1 = join(world, 1, LOCAL_CERT, ring(1, 10), 1)
    node1.auto_reply = False

    assert not attempt_join(world, 1, FOREIGN_CERT, FOREIGN_RING)
    assert node1.closed is None


def test_oldest_certificates_are_evicted():
    world = VotingWorld(SAFE_SETTINGS)
    node1 = join(world, 1, b"0", LOCAL_RING, 1, 2)
    node2 = join(world, 2, b"second", LOCAL_RING, 1, 2)
    for number in range(MAX_CERTIFICATES + 5):
        node1.leave()
        node1 = join(world, 1, b"%d" % number, LOCAL_RING, 1, 2)
    world.pass_time(1.0, node1, node2)
    record = world.ledger[CLUSTER]

    assert len(record.certificates) == MAX_CERTIFICATES
    assert b"second" in record.certificates
    assert b"0" not in record.certificates
