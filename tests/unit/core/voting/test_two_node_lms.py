"""Tests for the verdicts and reasons of 2nodelms."""

import pytest

from tests.support.fakes.world import format_plain_reason
from tests.support.samples.voting_views import LOWEST, make_member, make_view, prefer_node, ring
from thirdvote.core.voting import two_node_lms
from thirdvote.core.voting.lms import VoteState
from thirdvote.types import Heuristics, NodeId, Vote

RING_A = ring(1, 4)
RING_B = ring(2, 4)
PASS = Heuristics.PASS
FAIL = Heuristics.FAIL
UNDEFINED = Heuristics.UNDEFINED


def decide(view, states=None, requester=None):
    """Return each node's vote and reason. By default all start denied, so each gets a verdict."""
    if states is None:
        states = dict.fromkeys(view.members, VoteState.NACK)
    decision = two_node_lms.decide(view, states, requester)
    return {
        node_id: (verdict.vote, format_plain_reason(verdict.reason))
        for node_id, verdict in decision.verdicts.items()
    }


def find_winners(verdicts):
    return {node_id for node_id, (vote, _) in verdicts.items() if vote is Vote.ACK}


def split_view(heuristics1, heuristics2, tie_breaker=LOWEST):
    return make_view(
        make_member(1, RING_A, membership=(1,), heuristics=heuristics1),
        make_member(2, RING_B, membership=(2,), heuristics=heuristics2),
        tie_breaker=tie_breaker,
    )


@pytest.mark.parametrize(
    ("heuristics", "tie_breaker", "winners"),
    [
        ((FAIL, UNDEFINED), 1, {2}),
        ((UNDEFINED, PASS), 1, {2}),
        ((PASS, FAIL), 2, {1}),
        ((FAIL, FAIL), 1, {1}),
        ((PASS, PASS), 2, {2}),
        ((PASS, PASS), 3, set()),
    ],
)
def test_heuristics_decide_before_tie_breaker(heuristics, tie_breaker, winners):
    assert find_winners(decide(split_view(*heuristics, prefer_node(tie_breaker)))) == winners


@pytest.mark.parametrize(
    ("membership", "winners"), [(None, {1}), ((2,), {1}), ((1, 2), {1, 2}), ((1, 2, 3), {1})]
)
def test_only_list_of_exactly_two_nodes_is_trusted(membership, winners):
    view = make_view(make_member(1, RING_A, (1,)), make_member(2, RING_B, membership))
    assert find_winners(decide(view)) == winners


@pytest.mark.parametrize(("requester", "winners"), [(None, {2}), (1, {2}), (2, {1})])
def test_holder_yields_to_newcomer_only_by_asking(requester, winners):
    verdicts = decide(split_view(PASS, FAIL), {NodeId(2): VoteState.ACK}, requester)
    assert find_winners(verdicts) == winners


def test_only_connected_node_wins_despite_heuristics():
    view = make_view(make_member(2, RING_B, (2,), heuristics=FAIL), tie_breaker=prefer_node(1))
    assert find_winners(decide(view)) == {2}


def test_third_node_is_compared_with_the_last_other():
    """Nodes 1 and 2 are compared with node 3, and node 3 with node 2."""
    members = [
        make_member(node_id, ring(node_id, 4), (node_id,), heuristics=result)
        for node_id, result in ((1, FAIL), (2, PASS), (3, UNDEFINED))
    ]
    assert find_winners(decide(make_view(*members))) == {2}


@pytest.mark.parametrize(
    ("heuristics", "loser", "expected"),
    [
        ((FAIL, PASS), 1, "its heuristics failed, those of node 2 passed"),
        ((PASS, UNDEFINED), 2, "its heuristics are not known, those of node 1 passed"),
    ],
)
def test_reason_mentions_heuristics(heuristics, loser, expected):
    verdicts = decide(split_view(*heuristics))

    _vote, reason = verdicts[loser]
    assert reason == expected


@pytest.mark.differs("S22")
def test_denied_newcomer_is_granted_after_rejoin():
    """corosync-qnetd leaves it without the vote (S22)."""
    view = make_view(
        make_member(1, RING_A, membership=(1, 2)), make_member(2, RING_A, membership=(1, 2))
    )
    verdicts = decide(view, {NodeId(1): VoteState.NEWCOMER, NodeId(2): VoteState.ACK}, requester=2)
    assert verdicts[1] == (Vote.ACK, "its last report includes the other node")
