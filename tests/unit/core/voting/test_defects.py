"""Tests that the state machine lacks the stock server's defects.

Tags such as S4 refer to docs/differences.md. `world.join(node_id, *configured)` connects a node,
and `membership(ring, *members)` reports a ring.
"""

import gc
import tracemalloc

import pytest

from tests.support.fakes.world import (
    SAFE_SETTINGS,
    STOCK_SETTINGS,
    VotingWorld,
    make_connected_pair,
    ring,
    with_limits,
)
from thirdvote.core.protocol.codec import HEADER, encode
from thirdvote.core.protocol.errors import ReplyCode
from thirdvote.core.protocol.messages import (
    InitReply,
    NodeListReply,
    Preinit,
    ServerError,
    SetOption,
)
from thirdvote.types import Algorithm, ClusterName, Heuristics, Vote

BIG_NAME = b"x" * 30_000

HIGH_MESSAGE_LIMIT = with_limits(messages_before_init=1_000)


@pytest.mark.differs("S4")
def test_connection_belongs_to_one_cluster():
    """S4: the stock server adds it to two clusters, and leaves a freed object in the first."""
    world = VotingWorld()
    client = world.join(1, 1, 2, cluster=b"first")
    client.cluster = b"second"
    assert [type(message) for message in client.preinit()] == [ServerError]

    (reply,) = client.init(1)
    assert isinstance(reply, InitReply)
    assert reply.error_code == ReplyCode.DUPLICATE_NODE_ID
    assert world.state_machine.get_cluster_names() == (b"first",)

    client.leave()
    assert world.state_machine.get_cluster_names() == ()
    assert world.join(1, 1, 2, cluster=b"first").closed is None


@pytest.mark.differs("S6")
def test_repeated_preinit_does_not_leak_names():
    """S6: the stock server never frees the previous name."""
    world = VotingWorld(HIGH_MESSAGE_LIMIT)
    client = world.connect()
    tracemalloc.start()
    try:
        for number in range(500):
            client.send(Preinit(number, ClusterName(b"%d" % number + BIG_NAME)))
        allocated, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert allocated < 20 * len(BIG_NAME)


def test_undecodable_messages_do_not_leak():
    """S6, for a message with a valid name followed by invalid data."""
    world = VotingWorld(HIGH_MESSAGE_LIMIT)
    client = world.connect()
    valid = encode(Preinit(1, ClusterName(BIG_NAME)))
    body = valid[HEADER.size :] + b"\0\0"  # Too short for another option.
    invalid = HEADER.pack(Preinit.type, len(body)) + body
    tracemalloc.start()
    try:
        for _ in range(500):
            (reply,) = client.send_bytes(invalid)
            assert reply == ServerError(1, ReplyCode.UNDECODABLE)
        allocated, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert allocated < 20 * len(BIG_NAME)


def test_ffsplit_counts_repeated_node_once():
    """S21: the stock server counts list entries, so [1, 1] is two of three nodes."""
    world = VotingWorld()
    client = world.join(1, 1, 2, 3)

    client.membership(ring(1, 10), 1, 1)

    assert world.votes() == {1: Vote.NACK}


@pytest.mark.differs("S21")
def test_2nodelms_counts_repeated_node_once():
    """S21: the stock server reads [1, 1] as both nodes, in configuration and membership."""
    world = VotingWorld()
    node1, node2 = (world.join(number, 1, 2, algorithm=Algorithm.TWO_NODE_LMS) for number in (1, 2))
    (reply,) = node1.config(1, 1)
    assert isinstance(reply, ServerError)
    assert reply.error_code == ReplyCode.UNSUPPORTED_ALGORITHM

    node1.membership(ring(1, 10), 1)
    node2.membership(ring(2, 10), 2, 2)
    assert world.votes() == {1: Vote.ACK, 2: Vote.NACK}


@pytest.mark.parametrize("coefficient", [1.0, 150.0, 1_000.0])
@pytest.mark.differs("S25")
def test_large_dead_peer_coefficient_works(coefficient):
    """S25: above 150, the stock server closes every connection immediately."""
    world = VotingWorld(with_limits(dead_peer_coefficient=coefficient))
    client = world.join(1, 1, 2)
    world.pass_time(7.9)
    assert client.closed is None

    world.pass_time(8.0 * coefficient)
    assert client.closed is not None


@pytest.mark.differs("S42")
def test_lms_works_with_1_ms_heartbeat():
    """S42: below 4 ms the stock server never arms its timer, so waiting nodes wait forever."""
    world, node1, node2 = make_connected_pair(
        with_limits(heartbeat_ms_min=1, dead_peer_enabled=False), algorithm=Algorithm.LMS
    )
    for client in (node1, node2):
        client.send(SetOption(client.next_number(), heartbeat_ms=1))
    node1.membership(ring(1, 14), 1)
    assert node1.effective_vote is Vote.WAIT_FOR_REPLY

    node2.membership(ring(2, 14), 2)
    assert world.votes() == {1: Vote.ACK, 2: Vote.NACK}


def test_lms_decides_on_current_list():
    """S18: the stock server uses the previous list, so both nodes wait a quarter heartbeat."""
    _, node1, node2 = make_connected_pair(algorithm=Algorithm.LMS)
    node1.membership(ring(1, 14), 1)

    messages = node2.membership(ring(2, 14), 2)

    (reply,) = [message for message in messages if isinstance(message, NodeListReply)]
    assert reply.vote is Vote.NACK
    assert [message.vote for message in node1.drain_vote_infos()] == [Vote.ACK]


@pytest.mark.differs("L1")
def test_heuristics_change_applies_to_whole_partition():
    """L1: under ffsplit, the stock server rates the partition's other nodes on old heuristics."""
    world = VotingWorld()
    clients = world.connect_cluster(1, 2, 3, 4)
    for client, members in zip(clients, ((1, 2), (1, 2), (3, 4), (3, 4)), strict=True):
        client.membership(ring(members[0], 14), *members, heuristics=Heuristics.PASS)
    assert world.votes() == {1: Vote.ACK, 2: Vote.ACK, 3: Vote.NACK, 4: Vote.NACK}

    clients[0].heuristics(Heuristics.FAIL)
    assert world.votes() == {1: Vote.NACK, 2: Vote.NACK, 3: Vote.ACK, 4: Vote.ACK}


@pytest.mark.parametrize("settings", [STOCK_SETTINGS, SAFE_SETTINGS])
def test_clusters_leave_no_reference_cycles(settings):
    """The arbitrator rarely runs the garbage collector, because a full scan blocks all replies."""

    def join_and_leave(world, cluster):
        node1, node2 = (world.join(number, 1, 2, cluster=cluster) for number in (1, 2))
        node1.membership(ring(1, 10), 1, 2)
        node2.membership(ring(1, 10), 1, 2)
        node1.leave()
        node2.membership(ring(2, 14), 2)
        world.pass_time(2.0)
        node2.leave()

    world = VotingWorld(settings)
    join_and_leave(world, b"first")
    gc.collect()
    gc.disable()
    try:
        for number in range(10):
            join_and_leave(world, b"%d" % number)
        world.clients.clear()
        world.events.clear()
        world.persists.clear()
        assert gc.collect() == 0
    finally:
        gc.enable()


@pytest.mark.parametrize("settings", [STOCK_SETTINGS, SAFE_SETTINGS], ids=["stock", "safe"])
def test_2nodelms_rejects_three_nodes(settings):
    client = VotingWorld(settings).join(1, algorithm=Algorithm.TWO_NODE_LMS)
    (reply,) = client.config(1, 2, 3)
    assert reply.error_code == ReplyCode.UNSUPPORTED_ALGORITHM


@pytest.mark.parametrize("settings", [STOCK_SETTINGS, SAFE_SETTINGS], ids=["stock", "safe"])
def test_lists_without_their_sender_are_rejected(settings):
    node1 = VotingWorld(settings).join(1)

    (config_reply,) = node1.config(2, 3)
    (membership_reply,) = node1.membership(ring(1, 10), 2)

    assert config_reply.error_code == ReplyCode.INVALID_CONFIG_LIST
    assert membership_reply.error_code == ReplyCode.INVALID_MEMBERSHIP_LIST
