"""Tests that a node loses a tie if its own link has probably caused the split.

Node 1 is the tie-breaker, and the heartbeat is 8 s.
"""

from itertools import cycle

import pytest

from tests.support.fakes.world import VotingWorld, format_plain_reason, make_settled_pair, ring
from tests.support.samples.ha_pairs import LONG_WAIT_S, settings_with_ha_guests
from thirdvote.core.protocol.messages import VoteInfo, VoteInfoReply
from thirdvote.core.voting.interface import ConnectionEnd
from thirdvote.core.voting.link_test import MAX_LINK_TEST_S
from thirdvote.types import Lease, Vote

NODE_1_WINS = {1: Vote.ACK, 2: Vote.NACK}
NODE_2_WINS = {1: Vote.NACK, 2: Vote.ACK}

# The round trips of a link in milliseconds, which repeat. TCP needs 0.2 s to replace a packet.
LAN = (1,)
LOSSY_LAN = (1, 1, 201)
DEAD = (60_000,)


def make_pair(ha_guests=True):
    world, node1, node2 = make_settled_pair(settings_with_ha_guests(ha_guests))
    for node in (node1, node2):
        node.keep_active_partition(True)
    return world, node1, node2


def reconnect(world, node_id, messages_before=50, lease=None):
    world.clients[node_id].leave()
    node = world.join(node_id, 1, 2, messages_before=messages_before, lease=lease)
    node.keep_active_partition(True)
    node.membership(ring(1, 10), 1, 2)
    return node


def split(world, node1, node2):
    """Split the pair, and return the votes."""
    nodes = {1: node1, 2: node2}
    for node_id, node in nodes.items():
        node.membership(ring(node_id, 14), node_id)
    for node_id, node in nodes.items():
        if node.effective_vote is Vote.NACK:
            node.quorum(node_id, quorate=False)
    world.pass_time(4.0, node1, node2)
    return {node_id: node.effective_vote for node_id, node in nodes.items()}


@pytest.mark.parametrize(("seconds", "votes"), [(9.9, NODE_2_WINS), (10.1, NODE_1_WINS)])
def test_reconnect_counts_for_ten_seconds(seconds, votes):
    world, _, node2 = make_pair()
    node1 = reconnect(world, 1)
    world.pass_time(seconds, node1, node2)
    assert split(world, node1, node2) == votes


@pytest.mark.parametrize(("seconds", "votes"), [(8.9, NODE_1_WINS), (9.1, NODE_2_WINS)])
def test_late_echo_counts(seconds, votes):
    world, node1, node2 = make_pair()
    world.pass_time(seconds, node2)
    node1.echo()
    assert split(world, node1, node2) == votes


@pytest.mark.parametrize(("seconds", "votes"), [(5.9, NODE_1_WINS), (6.1, NODE_2_WINS)])
def test_echo_of_a_lease_is_due_after_a_third_of_it(seconds, votes):
    world, _, node2 = make_pair()
    lease = Lease(15_000, timeout_ms=500, sync_timeout_ms=1000, token_ms=3000)
    node1 = reconnect(world, 1, messages_before=0, lease=lease)
    world.pass_time(seconds, node2)
    node1.echo()
    assert split(world, node1, node2) == votes


@pytest.mark.parametrize("has_answered", [True, False])
def test_late_answer_to_a_probe_counts(has_answered):
    world, node1, node2 = make_pair()
    node1.auto_reply = False
    node2.membership(ring(2, 14), 2)
    world.pass_time(1.1, node2)
    if has_answered:
        node1.reply_to(*node1.drain_vote_infos())
    node1.membership(ring(1, 14), 1)
    assert node1.effective_vote is Vote.NACK


@pytest.mark.differs("L16")
def test_reason_names_the_outage():
    world, _, node2 = make_pair()
    split(world, reconnect(world, 1), node2)
    text = "the other half had a worse link to the arbitrator around the split"
    assert any(text in format_plain_reason(event.why) for event in world.events)


def test_winner_does_not_change_while_it_waits():
    world, _, node2 = make_pair()
    node1 = reconnect(world, 1)
    world.pass_time(2.0, node1, node2)
    node1.auto_reply = False
    node1.membership(ring(1, 14), 1)
    node2.membership(ring(2, 14), 2)
    node2.quorum(2, quorate=False)
    world.pass_time(LONG_WAIT_S, node2)
    assert node1.effective_vote is Vote.NACK
    assert node2.effective_vote is Vote.ACK


def test_loser_does_not_win_with_another_ring_of_its_own():
    world, _, node2 = make_pair()
    node1 = reconnect(world, 1)
    world.pass_time(9.5, node1, node2)
    node1.membership(ring(1, 14), 1)
    node2.membership(ring(2, 14), 2)
    world.pass_time(0.8, node1, node2)
    node1.membership(ring(1, 18), 1)
    node1.quorum(1, quorate=False)
    world.pass_time(4.0, node1, node2)
    assert world.votes() == NODE_2_WINS


@pytest.mark.parametrize("keeps_active", [True, False])
def test_outage_does_not_take_a_granted_vote_away(keeps_active):
    world, node1, node2 = make_pair()
    node2.keep_active_partition(keeps_active)
    world.pass_time(LONG_WAIT_S, node1, node2)
    assert split(world, node1, node2) == NODE_1_WINS
    world.pass_time(9.5, node2)
    node1.membership(ring(1, 18), 1)
    assert world.votes() == NODE_1_WINS


def test_tie_breaker_wins_if_both_nodes_have_reconnected():
    world, _, _ = make_pair()
    assert split(world, reconnect(world, 1), reconnect(world, 2)) == NODE_1_WINS


def test_restarted_daemon_has_had_no_outage():
    world, _, node2 = make_pair()
    assert split(world, reconnect(world, 1, messages_before=0), node2) == NODE_1_WINS


def test_does_not_apply_without_ha_guests():
    world, _, node2 = make_pair(ha_guests=False)
    assert split(world, reconnect(world, 1), node2) == NODE_1_WINS


def split_over_links(world, links, sequence=14, halves=((1,), (2,))):
    """Split the nodes, whose links have these round trips. Return how long the decision takes."""
    round_trips = {node: cycle(link) for node, link in links.items()}
    for node in links:
        node.auto_reply = False
    for node_id, node in enumerate(links, start=1):
        [half] = (half for half in halves if node_id in half)
        node.received = node.membership(ring(half[0], sequence), *half)

    replies = {}
    for elapsed_ms in range(2000):
        for node, info in replies.pop(elapsed_ms, ()):
            node.received = node.reply_to(info)
        if any(node.effective_vote is Vote.NACK for node in links):
            return elapsed_ms / 1000
        for node in links:
            for info in node.drain_vote_infos():
                replies.setdefault(elapsed_ms + next(round_trips[node]), []).append((node, info))
        world.pass_time(0.001)
    raise AssertionError("the tie is never decided")


@pytest.mark.parametrize(
    ("link1", "link2", "loser", "seconds"),
    [
        pytest.param(LAN, LAN, 2, 0.017, id="good links"),
        pytest.param(LOSSY_LAN, LAN, 1, MAX_LINK_TEST_S, id="tie-breaker loses packets"),
        pytest.param(DEAD, LAN, 1, MAX_LINK_TEST_S, id="tie-breaker is lost after its report"),
        pytest.param(LAN, LOSSY_LAN, 2, 0.017, id="other node loses packets"),
        pytest.param(LOSSY_LAN, LOSSY_LAN, 2, MAX_LINK_TEST_S, id="arbitrator loses packets"),
        pytest.param((201, *LAN * 20), LAN, 2, 0.217, id="one lost packet is no bad link"),
        pytest.param((70,), (40,), 2, MAX_LINK_TEST_S, id="slow links"),
        pytest.param((70,), (30,), 1, MAX_LINK_TEST_S, id="less than half as many answers"),
        pytest.param((20,), LAN, 2, 0.32, id="fast enough"),
    ],
)
def test_link_test_comes_before_the_tie_breaker(link1, link2, loser, seconds):
    world, node1, node2 = make_pair()
    elapsed_s = split_over_links(world, {node1: link1, node2: link2})
    assert world.votes()[loser] is Vote.NACK
    assert elapsed_s == pytest.approx(seconds, abs=0.005)


@pytest.mark.parametrize(("ha_guests", "keeps_active"), [(False, True), (True, False)])
def test_no_link_test_if_its_result_would_not_count(ha_guests, keeps_active):
    world, node1, node2 = make_pair(ha_guests)
    node2.keep_active_partition(keeps_active)
    assert split_over_links(world, {node1: LOSSY_LAN, node2: LAN}) == 0.0
    assert world.votes()[2] is Vote.NACK


def test_outage_comes_before_the_link_test():
    world, node1, _ = make_pair()
    assert split_over_links(world, {node1: LOSSY_LAN, reconnect(world, 2): LAN}) == 0.0
    assert world.votes()[2] is Vote.NACK


def test_link_test_decides_if_both_nodes_have_reconnected():
    world, _, _ = make_pair()
    split_over_links(world, {reconnect(world, 1): LOSSY_LAN, reconnect(world, 2): LAN})
    assert world.votes()[1] is Vote.NACK


@pytest.mark.parametrize(("link4", "losers"), [(LAN, {1, 2}), (LOSSY_LAN, {3, 4})])
def test_half_is_only_as_good_as_its_worst_link(link4, losers):
    world = VotingWorld(settings_with_ha_guests(True))
    node1, node2, node3, node4 = world.connect_settled_cluster(1, 2, 3, 4)
    links = {node1: LOSSY_LAN, node2: LAN, node3: LAN, node4: link4}
    for node in links:
        node.keep_active_partition(True)
    split_over_links(world, links, halves=((1, 2), (3, 4)))
    assert {node_id for node_id, vote in world.votes().items() if vote is Vote.NACK} == losers


def test_late_answers_do_not_change_the_result_of_a_link_test():
    world, node1, node2 = make_pair()
    split_over_links(world, {node1: DEAD, node2: LAN})
    node1.auto_reply = node2.auto_reply = True
    for number in range(1, 40):
        node1.send(VoteInfoReply(number))
    node1.quorum(1, quorate=False)
    world.pass_time(LONG_WAIT_S, node1, node2)
    assert world.votes() == NODE_2_WINS


def test_each_split_has_its_own_link_test():
    world, node1, node2 = make_pair()
    assert split(world, node1, node2) == NODE_1_WINS
    for node in (node1, node2):
        node.membership(ring(1, 18), 1, 2)
    world.pass_time(LONG_WAIT_S, node1, node2)
    split_over_links(world, {node1: LOSSY_LAN, node2: LAN}, sequence=22)
    assert world.votes()[1] is Vote.NACK


def test_path_that_was_always_long_is_no_bad_link():
    world, _, node2 = make_pair()
    world.clients[1].leave()
    node1 = world.join(1, 1, 2)
    node1.keep_active_partition(True)
    node1.auto_reply = False
    infos = [info for info in node1.membership(ring(1, 10), 1, 2) if isinstance(info, VoteInfo)]
    world.pass_time(0.07)
    node1.reply_to(*infos)
    assert split_over_links(world, {node1: (70,), node2: LAN}) == pytest.approx(0.21, abs=0.005)
    assert world.votes()[2] is Vote.NACK

    # A faster answer afterwards does not reopen the test.
    node1.auto_reply = True
    node1.send(*map(VoteInfoReply, range(1, 9)))
    world.pass_time(LONG_WAIT_S, node1)
    assert world.votes()[1] is Vote.ACK


@pytest.mark.parametrize(
    ("answers", "link2", "loser"), [(15, LAN, 1), (16, LAN, 2), (5, (40,), 1), (6, (40,), 2)]
)
def test_tie_breaker_needs_16_answers_or_half_as_many(answers, link2, loser):
    world, node1, node2 = make_pair()
    split_over_links(world, {node1: LAN * answers + DEAD, node2: link2})
    assert world.votes()[loser] is Vote.NACK


@pytest.mark.parametrize("answers", [1, 10, 34])
def test_stall_of_both_links_leaves_the_tie_breaker(answers):
    world, node1, node2 = make_pair()
    split_over_links(world, {node1: DEAD, node2: LAN * answers + (260,)})
    assert world.votes()[2] is Vote.NACK


def test_good_link_is_not_flooded_with_probes():
    world, node1, node2 = make_pair()
    split_over_links(world, {node1: DEAD, node2: LAN * 55 + DEAD})
    assert world.votes()[1] is Vote.NACK


def test_new_count_is_not_compared_with_an_old_one():
    world, node1, node2 = make_pair()
    split_over_links(world, {node1: DEAD, node2: DEAD})
    node1.auto_reply = True
    node1.send(*map(VoteInfoReply, range(1, 9)))
    node2.leave(ConnectionEnd.CLOSED)
    node2 = world.join(2, 1, 2)
    node2.keep_active_partition(True)
    node2.membership(ring(2, 14), 2)
    world.pass_time(1.0, node1, node2)
    assert world.votes()[2] is Vote.NACK


def test_link_test_takes_at_most_half_a_lease():
    world, *_ = make_pair()
    nodes = [reconnect(world, node_id, 0, Lease(250, 125, 500)) for node_id in (1, 2)]
    assert split_over_links(world, dict.fromkeys(nodes, (20,))) == pytest.approx(0.125, abs=0.005)
