"""Tests for the verdicts and reasons of lms.

The scenarios in tests/golden/scenarios/lms and the property tests cover the rest.
"""

from typing import NamedTuple

import pytest

from tests.support.counted_ids import assert_linear, make_stable_view, make_unstable_view
from tests.support.fakes.world import format_plain_reason
from tests.support.samples.voting_views import (
    HIGHEST,
    LOWEST,
    make_member,
    make_view,
    prefer_node,
    ring,
)
from thirdvote.core.voting import lms
from thirdvote.core.voting.lms import VoteState
from thirdvote.types import Heuristics, NodeId, Vote

RING_A = ring(1, 4)
RING_B = ring(3, 8)
PASS = Heuristics.PASS
FAIL = Heuristics.FAIL


class Outcome(NamedTuple):
    vote: Vote
    reason: str


def decide(view, states=None, requester=None):
    """Return each node's outcome. By default all nodes start denied, so each gets a verdict."""
    if states is None:
        states = dict.fromkeys(view.members, VoteState.NACK)
    decision = lms.decide(view, states, requester)
    return {
        node_id: Outcome(verdict.vote, format_plain_reason(verdict.reason))
        for node_id, verdict in decision.verdicts.items()
    }


def votes_by_node(verdicts):
    return {node_id: verdict.vote for node_id, verdict in verdicts.items()}


def two_pairs(tie_breaker=LOWEST):
    """Return a view with nodes 1 and 2 in one ring, and nodes 3 and 4 in another."""
    nodes = [
        make_member(1, RING_A, membership=(1, 2)),
        make_member(2, RING_A, membership=(1, 2)),
        make_member(3, RING_B, membership=(3, 4)),
        make_member(4, RING_B, membership=(3, 4)),
    ]
    return make_view(*nodes, tie_breaker=tie_breaker)


def test_largest_partition_wins_score_tie():
    """As in corosync-qnetd, the largest of all partitions wins, even if it is not tied.

    Nodes 1 and 2 score 2 each. Nodes 3, 4 and 5 score 1 and win.
    """
    singles = [
        make_member(1, RING_A, membership=(1,), heuristics=PASS),
        make_member(2, ring(2, 4), membership=(2,), heuristics=PASS),
    ]
    three = [
        make_member(node_id, RING_B, membership=(3, 4, 5), heuristics=value)
        for node_id, value in ((3, FAIL), (4, FAIL), (5, Heuristics.UNDEFINED))
    ]
    verdicts = decide(make_view(*singles, *three))

    assert verdicts[5] == (Vote.ACK, "its partition is the largest, at a tie in the scores")
    assert verdicts[1] == (
        Vote.NACK,
        "the partition of nodes 3, 4, 5 is the largest, at a tie in the scores",
    )


@pytest.mark.parametrize(
    ("tie_breaker", "node_id", "winners"),
    [(LOWEST, 1, {1, 2}), (HIGHEST, 4, {3, 4}), (prefer_node(2), 2, {1, 2})],
)
@pytest.mark.differs("S16")
def test_whole_partition_of_tie_breaker_wins(tie_breaker, node_id, winners):
    """corosync-qnetd grants the vote only to the named node, not to its partition (S16)."""
    verdicts = decide(two_pairs(tie_breaker=tie_breaker))
    assert {member_id for member_id, (vote, _) in verdicts.items() if vote is Vote.ACK} == winners
    assert {reason for _, reason in verdicts.values()} == {
        f"a tie, and its partition has node {node_id}, the tie-breaker",
        f"a tie, and another partition has node {node_id}, the tie-breaker",
    }


@pytest.mark.differs("S17")
def test_tie_breaker_handles_large_node_ids():
    """corosync-qnetd ignores IDs above 2^31 - 1 (S17)."""
    low = 2**31 + 1
    high = 2**32 - 1
    verdicts = decide(
        make_view(
            make_member(low, RING_A, membership=(low,)),
            make_member(high, RING_B, membership=(high,)),
        )
    )

    assert verdicts[low].vote is Vote.ACK


class TestWaiting:
    @pytest.mark.differs("S18")
    def test_last_missing_list_is_decided_immediately(self):
        """corosync-qnetd evaluates the list only a quarter of a heartbeat later (S18)."""
        states = {NodeId(1): VoteState.WAITING, NodeId(2): VoteState.ACK}
        verdicts = decide(
            make_view(
                make_member(1, ring(1, 8), membership=(1,)),
                make_member(2, ring(2, 8), membership=(2,)),
            ),
            states,
            requester=2,
        )
        assert votes_by_node(verdicts) == {1: Vote.ACK, 2: Vote.NACK}

    @pytest.mark.differs("L2")
    def test_node_without_ring_waits(self):
        verdicts = decide(
            make_view(
                make_member(1, ring(1, 0), membership=None), make_member(2, RING_A, membership=(2,))
            ),
            requester=1,
        )
        assert verdicts[1] == (Vote.WAIT_FOR_REPLY, "it has no ring yet")
        assert verdicts[2].vote is Vote.ACK


@pytest.mark.differs("S19")
def test_losers_are_reevaluated_when_winner_leaves():
    """corosync-qnetd does not reevaluate them until they ask (S19)."""
    view = make_view(make_member(2, RING_A, membership=(2,)))
    assert decide(view, {NodeId(2): VoteState.NACK})[2].vote is Vote.ACK
    assert decide(view, {NodeId(2): VoteState.NEWCOMER})[2].vote is Vote.ACK  # (S22)


@pytest.mark.differs("S20")
def test_heuristics_change_moves_vote():
    """corosync-qnetd applies the change only with the next list (S20)."""
    view = make_view(
        make_member(1, RING_A, membership=(1,), heuristics=FAIL),
        make_member(2, RING_B, membership=(2,)),
    )
    verdicts = decide(view, {NodeId(1): VoteState.ACK, NodeId(2): VoteState.NACK})
    assert votes_by_node(verdicts) == {1: Vote.NACK, 2: Vote.ACK}


@pytest.mark.parametrize("build_view", [make_stable_view, make_unstable_view])
def test_work_is_linear_in_list_size(build_view):
    assert_linear(lambda view: lms.decide(view, states={}, requester=NodeId(1)), build_view)
