"""Tests that a node loses a tie if its own link has probably caused the split.

Node 1 is the tie-breaker, and the heartbeat is 8 s.
"""

import pytest

from tests.support.fakes.world import format_plain_reason, make_settled_pair, ring
from tests.support.samples.ha_pairs import LONG_WAIT_S, settings_with_ha_guests
from thirdvote.types import Lease, Vote

NODE_1_WINS = {1: Vote.ACK, 2: Vote.NACK}
NODE_2_WINS = {1: Vote.NACK, 2: Vote.ACK}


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
    text = "the other half lost contact with the arbitrator around the split"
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
