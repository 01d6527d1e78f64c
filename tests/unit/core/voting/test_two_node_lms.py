"""Tests for the verdicts and reasons of 2nodelms."""

import pytest

from tests.support.fakes.world import format_plain_reason
from tests.support.samples.voting_views import make_member, make_view, ring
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


def split_view(heuristics1, heuristics2):
    return make_view(
        make_member(1, RING_A, membership=(1,), heuristics=heuristics1),
        make_member(2, RING_B, membership=(2,), heuristics=heuristics2),
    )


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
    assert verdicts[1] == (Vote.ACK, "it reaches the other node")
