"""Tests for a node that reports no quorum in a new ring, and then quorum without an ACK."""

import pytest

from tests.support.fakes.world import (
    SAFE_SETTINGS,
    VotingWorld,
    make_connected_pair,
    make_settled_pair,
    ring,
)
from tests.support.samples.ha_pairs import make_split_pair
from thirdvote.core.protocol.messages import VoteInfo
from thirdvote.core.voting.interface import ConnectionEnd, RecoveredState
from thirdvote.types import Vote


def regain_quorum(node, *members):
    """Return the votes that the node is sent in return."""
    node.quorum(*members, quorate=False)
    replies = node.quorum(*members)
    return [m.vote for m in replies if isinstance(m, VoteInfo) and m.vote is not Vote.NO_CHANGE]


def test_vote_is_revoked_from_a_winner_that_waits_for_a_blocker():
    world, node1, node2 = make_settled_pair()
    node2.leave(ConnectionEnd.CLOSED)
    node1.membership(ring(1, 14), 1)

    assert regain_quorum(node1, 1) == [Vote.NACK]
    world.pass_time(60.0, node1)
    assert world.votes() == {1: Vote.ACK}


def test_vote_is_revoked_while_there_is_no_decision():
    world, node1, node2 = make_settled_pair()
    node2.config(1, 2, 3, changed=True)
    node1.membership(ring(1, 14), 1)

    assert regain_quorum(node1, 1) == [Vote.NACK]
    assert "without being granted" in world.snapshot().nodes[0].because


def test_vote_is_revoked_again_from_a_loser():
    world, node1, node2 = make_settled_pair()
    node1.membership(ring(1, 14), 1)
    node2.membership(ring(2, 14), 2)

    assert regain_quorum(node2, 2) == [Vote.NACK]
    assert "tie-breaker" in world.snapshot().nodes[1].because


def test_winner_does_not_wait_for_a_revoked_vote():
    world, node1, node2 = make_connected_pair(SAFE_SETTINGS)
    node2.membership(ring(2, 14), 2)
    assert regain_quorum(node2, 2) == [Vote.NACK]
    node2.quorum(2, quorate=False)

    node1.membership(ring(1, 14), 1)

    assert world.votes()[1] is Vote.ACK


def test_vote_is_revoked_without_a_ledger():
    world = VotingWorld(SAFE_SETTINGS, RecoveredState(1000.0, complete=False))
    node1 = world.join(1, 1, 2)
    node1.membership(ring(1, 14), 1)

    assert regain_quorum(node1, 1) == [Vote.NACK]


def test_vote_is_revoked_from_a_ring_with_half_of_the_votes():
    """Three nodes and the device have four votes, so quorum needs three."""
    world = VotingWorld(SAFE_SETTINGS)
    node1, *_ = world.connect_settled_cluster(1, 2, 3)
    node1.membership(ring(1, 14), 1, 2)

    assert regain_quorum(node1, 1, 2) == [Vote.NACK]


@pytest.mark.parametrize(("members", "votes"), [((1, 2), [Vote.NACK]), ((1, 2, 3), [])])
def test_vote_is_not_suspected_in_a_majority(members, votes):
    world = VotingWorld(SAFE_SETTINGS)
    node1, *_ = world.connect_settled_cluster(1, 2, 3, 4)
    node1.membership(ring(1, 14), *members)

    assert regain_quorum(node1, *members) == votes


@pytest.mark.parametrize("quorate", [False, True])
def test_vote_is_revoked_from_a_stale_node_that_connects_with_quorum(quorate):
    world, node1, node2 = make_split_pair()
    node1.leave(ConnectionEnd.LOST)
    node2.leave()
    node2 = world.join(2, 1, 2)
    node2.membership(ring(2, 14), 2)
    node2.quorum(2, quorate=quorate)

    assert world.votes()[2] is (Vote.NACK if quorate else Vote.WAIT_FOR_REPLY)
