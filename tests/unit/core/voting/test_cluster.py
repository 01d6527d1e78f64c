"""Tests for how a cluster validates, records and answers the messages of its nodes.

Nodes have a heartbeat of 8 s and a token timeout of 3 s. `world.join(node_id, *configured)`
connects a node, and `membership(ring, *members)` reports a ring.
"""

from dataclasses import replace

import pytest

from tests.support.fakes.world import (
    SAFE_SETTINGS,
    STOCK_SETTINGS,
    VotingWorld,
    make_connected_pair,
    make_node_infos,
    make_settled_pair,
    ring,
    with_limits,
)
from thirdvote.core.model.event_details import NO_DETAILS, EventDetails
from thirdvote.core.model.events import EventKind
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.portable.reported_timeouts import ReportedTimeouts
from thirdvote.core.protocol import messages
from thirdvote.core.protocol.errors import ReplyCode
from thirdvote.core.voting.interface import ConnectionEnd, Reconfigure, TimeoutsReported
from thirdvote.types import Algorithm, Heuristics, LogLevel, NodeListType, Vote

RING = ring(1, 10)
NODE_2 = Reason(ReasonCode.NODES, (2,))
REPORT = ReportedTimeouts(
    token_ms=3_000, timeout_ms=10_000, sync_timeout_ms=30_000, wait_for_all=False
)


def node_list(list_type, *node_ids, **fields):
    return messages.NodeList(77, list_type, nodes=make_node_infos(*node_ids), **fields)


def recorded_heartbeats(record):
    return {holder.node_id: holder.heartbeat_ms for holder in record.holders}


@pytest.mark.parametrize(
    ("message", "reply"),
    [
        (
            node_list(NodeListType.CHANGED_CONFIG, 1, 2),
            messages.NodeListReply(77, NodeListType.CHANGED_CONFIG, RING, Vote.NO_CHANGE),
        ),
        (
            messages.HeuristicsChange(77, Heuristics.PASS),
            messages.HeuristicsChangeReply(77, Vote.NO_CHANGE, RING, Heuristics.PASS),
        ),
        (messages.AskForVote(77), messages.AskForVoteReply(77, Vote.ACK, RING)),
        (messages.SetOption(77, 5_000, True), messages.SetOptionReply(77, 5_000, True)),
    ],
    ids=["node list", "heuristics", "ask for vote", "set option"],
)
def test_reply_repeats_request_and_names_ring(message, reply):
    _, node1, _ = make_connected_pair(algorithm=Algorithm.LMS)
    assert node1.send(message) == [reply]


@pytest.mark.parametrize(
    ("algorithm", "message", "code", "hint"),
    [
        (
            Algorithm.FFSPLIT,
            node_list(NodeListType.MEMBERSHIP, 2, ring_id=ring(2, 14)),
            ReplyCode.INVALID_MEMBERSHIP_LIST,
            "lacks node 1",
        ),
        (
            Algorithm.LMS,
            node_list(NodeListType.CHANGED_CONFIG, 1, 2, 3, 4),
            ReplyCode.INVALID_CONFIG_LIST,
            "names 4 nodes",
        ),
        (
            Algorithm.TWO_NODE_LMS,
            node_list(NodeListType.CHANGED_CONFIG, 1, 2, 3),
            ReplyCode.UNSUPPORTED_ALGORITHM,
            "has 3",
        ),
    ],
    ids=["without sender", "too many nodes", "not two nodes"],
)
def test_invalid_list_is_logged_and_ignored(algorithm, message, code, hint):
    world, node1, _ = make_connected_pair(with_limits(nodes_per_cluster=3), algorithm)
    before = world.snapshot()

    assert node1.send(message) == [messages.ServerError(77, code)]
    assert world.snapshot() == before
    event = world.events[-1]
    assert (event.level, event.kind, event.node) == (LogLevel.WARNING, EventKind.PROTOCOL_ERROR, 1)
    assert (event.why.code, event.why.figures) == (ReasonCode.ERROR_SENT, (code,))
    (cause,) = event.why.parts
    assert hint in cause.detail
    assert (cause.code is ReasonCode.PROTOCOL) is (code is not ReplyCode.UNSUPPORTED_ALGORITHM)


@pytest.mark.parametrize(
    ("algorithm", "message"),
    [
        (Algorithm.FFSPLIT, node_list(NodeListType.QUORUM, 2, 3, 4, 5, quorate=True)),
        (Algorithm.FFSPLIT, node_list(NodeListType.MEMBERSHIP, 1, 3, 4, ring_id=ring(1, 14))),
        (Algorithm.LMS, node_list(NodeListType.CHANGED_CONFIG, 2)),
    ],
    ids=["any quorum list", "membership at the limit", "lms without sender"],
)
def test_unusual_list_is_accepted(algorithm, message):
    _, node1, _ = make_connected_pair(with_limits(nodes_per_cluster=3), algorithm)
    assert isinstance(node1.send(message)[-1], messages.NodeListReply)


def test_goodbye_after_invalid_list_is_not_a_clean_stop():
    world, node1, node2 = make_settled_pair()
    node2.config(1)
    node2.leave()
    node1.membership(ring(1, 14), 1)

    # The daemon sleeps 4.5 s and polls after 5 s. Add 0.57 s for the token, and margins of 0.25 s.
    assert world.remaining_wait_s() == pytest.approx(10.32, abs=0.01)


@pytest.mark.parametrize(
    ("message", "kind", "reason", "details"),
    [
        (
            node_list(NodeListType.MEMBERSHIP, 1, ring_id=ring(1, 14)),
            EventKind.CHANGED,
            Reason(ReasonCode.RING, (1,), detail="1.e"),
            # Corosync needs at least 2.03 token timeouts.
            EventDetails(members=(1,), configured=(1, 2), detection_s=pytest.approx(6.09)),
        ),
        (
            node_list(NodeListType.CHANGED_CONFIG, 1),
            EventKind.CHANGED,
            Reason(ReasonCode.RING, (1, 2), detail=str(RING)),
            EventDetails(members=(1, 2), configured=(1,), detection_s=pytest.approx(6.09)),
        ),
        (
            node_list(NodeListType.QUORUM, quorate=True),
            EventKind.QUORUM,
            Reason(ReasonCode.QUORUM),
            EventDetails(quorate=True),
        ),
        (
            node_list(NodeListType.QUORUM, quorate=False),
            EventKind.QUORUM,
            Reason(ReasonCode.NO_QUORUM),
            EventDetails(quorate=False),
        ),
        (
            messages.HeuristicsChange(77, Heuristics.FAIL),
            EventKind.CHANGED,
            Reason(ReasonCode.HEURISTICS, detail="fail"),
            NO_DETAILS,
        ),
    ],
    ids=["ring", "deleted node", "quorum", "no quorum", "heuristics"],
)
def test_report_is_logged_with_details(message, kind, reason, details):
    world, node1, _ = make_connected_pair()
    world.events.clear()
    node1.send(message)
    event = world.events[0]

    assert (event.level, event.kind, event.node) == (LogLevel.INFO, kind, 1)
    assert (event.why, event.fact) == (reason, details)


def test_repeated_quorum_report_is_logged_once():
    world, node1, _ = make_connected_pair()
    node1.quorum(1, 2)
    node1.quorum(1, 2)
    assert len(world.event_reasons(EventKind.QUORUM)) == 1


def test_ring_event_uses_reported_token_timeout():
    world, node1, _ = make_connected_pair()
    world.step(TimeoutsReported(b"c", replace(REPORT, token_ms=1_000)))
    world.events.clear()
    node1.membership(ring(1, 14), 1)

    assert world.events[0].fact.detection_s == pytest.approx(2.03)


@pytest.mark.parametrize("settings", [STOCK_SETTINGS, SAFE_SETTINGS], ids=["stock", "safe"])
def test_ffsplit_needs_both_lists_of_a_node(settings):
    world = VotingWorld(settings)
    node1 = world.join(1)
    node2 = world.join(2)

    replies = node1.membership(RING, 1, 2) + node1.heuristics(Heuristics.PASS)
    replies += node2.config(1, 2, changed=True)

    assert [reply.vote for reply in replies] == [Vote.ASK_LATER] * 3


def test_test_algorithm_grants_every_partition():
    settings = replace(SAFE_SETTINGS, test_algorithm=True)
    world, node1, node2 = make_connected_pair(settings, Algorithm.TEST)
    node1.membership(ring(1, 14), 1)
    node2.membership(ring(2, 14), 2)

    assert world.votes() == {1: Vote.ACK, 2: Vote.ACK}


class TestConfiguredNodes:
    def test_are_those_that_any_connected_node_lists(self):
        world = VotingWorld(SAFE_SETTINGS)
        world.join(1, 1, 2, 3)
        node2 = world.join(2, 1, 2, 4)
        assert world.snapshot().missing == (3, 4)
        assert world.state_machine.get_cluster_size(b"c") == 4

        node2.leave()
        assert world.snapshot().missing == (2, 3)

    def test_unconfigured_nodes_count_and_are_sorted(self):
        world = VotingWorld()
        for node_id in (3, 1, 2):
            world.join(node_id)

        assert [node.node for node in world.snapshot().nodes] == [1, 2, 3]
        assert [node.why for node in world.snapshot().nodes] == [ReasonCode.NOT_REPORTED] * 3
        assert world.state_machine.get_cluster_size(b"c") == 3

    def test_unseen_node_is_assumed_to_be_the_slowest(self):
        world = VotingWorld()
        node1 = world.join(1)
        world.join(2).send(messages.SetOption(9, heartbeat_ms=20_000))
        node1.config(1, 2, 3)

        assert recorded_heartbeats(world.ledger[b"c"])[3] == 20_000

    @pytest.mark.parametrize(("version", "ha_guests"), [(4, "possible"), (None, "none")])
    def test_config_version_suggests_proxmox(self, version, ha_guests):
        world = VotingWorld(SAFE_SETTINGS)
        world.join(1).config(1, 2, version=version)
        (node,) = world.snapshot().nodes

        assert (node.config_version, world.snapshot().ha_guests) == (version, ha_guests)


class TestPolicyChange:
    def test_stock_starts_once_every_node_is_on_record(self):
        """Until then, node 2 must not get a vote that a restarted arbitrator would miss."""
        world = VotingWorld(SAFE_SETTINGS)
        node2 = world.join(2, 1, 2)
        world.is_disk_blocked = True
        world.step(Reconfigure(STOCK_SETTINGS))
        assert recorded_heartbeats(world.persists[-1].record).keys() == {1, 2}

        node2.membership(ring(2, 14), 2)
        assert world.votes() == {2: Vote.WAIT_FOR_REPLY}

        world.complete_writes(*world.persists)
        assert world.votes() == {2: Vote.ACK}

    def test_safe_starts_without_waiting_for_the_ledger(self):
        world = VotingWorld()
        world.is_disk_blocked = True
        node1, node2 = world.connect_cluster(1, 2)
        world.step(Reconfigure(SAFE_SETTINGS))
        node2.leave(ConnectionEnd.CLOSED)
        node1.membership(ring(1, 14), 1)

        assert world.votes() == {1: Vote.WAIT_FOR_REPLY}

    def test_stock_records_the_nodes_that_it_takes_over(self):
        world = VotingWorld(SAFE_SETTINGS)
        node1 = world.join(1, 1, 2, 3)
        node1.auto_reply = False
        node1.membership(RING, 1)
        world.step(Reconfigure(STOCK_SETTINGS))

        assert [holder.presumed for holder in world.ledger[b"c"].holders] == [False, True, True]

    def test_stock_sends_the_delayed_echo_replies(self):
        world, node1, _ = make_connected_pair(SAFE_SETTINGS)
        assert node1.echo() == []

        node1.auto_reply = False
        world.step(Reconfigure(STOCK_SETTINGS))
        assert messages.EchoReply in map(type, node1.drain())

    def test_shorter_timeout_applies_once_the_node_answers(self):
        world = VotingWorld(SAFE_SETTINGS)
        world.step(TimeoutsReported(b"c", replace(REPORT, sync_timeout_ms=60_000)))
        _, node2 = world.connect_cluster(1, 2)
        node2.auto_reply = False
        world.step(TimeoutsReported(b"c", REPORT))
        assert world.ledger[b"c"].policy.sync_timeout_ms == 60_000

        node2.reply_to(*node2.drain_vote_infos())
        node2.quorum(1, 2)
        assert world.ledger[b"c"].policy.sync_timeout_ms == 30_000


def test_stock_records_that_a_daemon_was_killed():
    world, node1, node2 = make_connected_pair()
    node1.auto_reply = False
    node2.leave(ConnectionEnd.CLOSED)
    assert [holder.unattended for holder in world.ledger[b"c"].holders] == [False, True]


@pytest.mark.parametrize("is_reported_first", [True, False])
@pytest.mark.parametrize(("direct", "unsure"), [(True, ()), (False, (2,)), (None, (2,))])
def test_close_shows_host_is_up_if_path_is_direct(direct, unsure, is_reported_first):
    world = VotingWorld()
    world.address = "172.17.0.1"
    report = TimeoutsReported(b"c", replace(REPORT, direct=direct))
    if is_reported_first:
        world.step(report)
    _, node2 = world.connect_cluster(1, 2)
    world.step(report)
    node2.leave(ConnectionEnd.CLOSED)

    assert world.snapshot().unsure == unsure


@pytest.mark.parametrize(("seconds", "unsure"), [(17.6068, (3,)), (17.607, ())])
def test_lost_node_is_up_if_listed_after_detection_time(seconds, unsure):
    """Corosync notices a loss within 2.25 + 2 * 0.191 token timeouts, of 3.65 s for three nodes.

    The node may have failed up to one heartbeat of 8 s after its last message.
    """
    world = VotingWorld()
    node1, _, node3 = world.connect_cluster(1, 2, 3)
    world.now += seconds
    node3.leave(ConnectionEnd.LOST)
    node1.echo()

    assert world.snapshot().unsure == unsure


@pytest.mark.parametrize(
    ("rings", "summary", "is_fully_connected"),
    [
        ({1: (1, 2), 2: (1, 2)}, Reason(ReasonCode.ALL_HAVE_VOTE), True),
        ({1: (1,), 2: (2,)}, Reason(ReasonCode.SOME_HAVE_VOTE, (1,)), False),
        ({1: (1, 2)}, Reason(ReasonCode.SOME_HAVE_VOTE, (1,), parts=(NODE_2,)), False),
        ({1: (), 2: ()}, Reason(ReasonCode.NOBODY_HAS_VOTE), False),
    ],
    ids=["all", "split", "missing", "none"],
)
def test_summary_names_granted_and_missing_nodes(rings, summary, is_fully_connected):
    world = VotingWorld()
    for node_id, members in rings.items():
        client = world.join(node_id, 1, 2)
        if members:
            client.membership(ring(members[0], 10), *members)

    snapshot = world.state_machine.snapshot(b"c", world.now, format_reason=repr)
    assert snapshot.summary == repr(summary)
    assert world.state_machine.is_fully_connected(b"c") is is_fully_connected
