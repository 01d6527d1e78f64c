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
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.voting import lms
from thirdvote.core.voting.lms import VoteState
from thirdvote.core.voting.view import Verdict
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


def parse_states(letters):
    """Return the states of nodes 1, 2 and so on: ACK, NACK, WAITING, or "?" for a newcomer."""
    states = {
        "A": VoteState.ACK,
        "N": VoteState.NACK,
        "W": VoteState.WAITING,
        "?": VoteState.NEWCOMER,
    }
    return {NodeId(node_id): states[letter] for node_id, letter in enumerate(letters, start=1)}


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


@pytest.mark.parametrize(
    ("heuristics", "winner_reason", "loser_reason"),
    [
        (
            Heuristics.UNDEFINED,
            (ReasonCode.LARGEST_OF_CONNECTED, (2, 3)),
            (ReasonCode.LARGEST, ()),
        ),
        (PASS, (ReasonCode.HIGHEST_SCORE, (3,)), (ReasonCode.HIGHEST_SCORE, (3,))),
    ],
)
def test_higher_score_beats_tie_breaker(heuristics, winner_reason, loser_reason):
    view = make_view(
        make_member(1, RING_A, membership=(1,)),
        make_member(3, RING_B, membership=(3, 4), heuristics=heuristics),
        make_member(4, RING_B, membership=(3, 4)),
    )
    verdicts = lms.decide(view, dict.fromkeys(view.members, VoteState.NACK), None).verdicts

    assert votes_by_node(verdicts) == {1: Vote.NACK, 3: Vote.ACK, 4: Vote.ACK}
    won = verdicts[3].reason
    lost = verdicts[1].reason
    assert (won.code, won.figures) == winner_reason
    assert (lost.code, lost.figures) == loser_reason
    assert won.parts == (Reason(ReasonCode.ITS_PARTITION),)
    assert lost.parts == (Reason(ReasonCode.PARTITION_OF, nodes=(3, 4)),)


def test_higher_score_beats_larger_partition():
    view = make_view(
        make_member(1, RING_A, membership=(1, 2), heuristics=FAIL),
        make_member(2, RING_A, membership=(1, 2)),
        make_member(3, RING_B, membership=(3,), heuristics=PASS),
    )
    assert votes_by_node(decide(view)) == {1: Vote.NACK, 2: Vote.NACK, 3: Vote.ACK}


@pytest.mark.parametrize("before", ["????", "AAAA"])
def test_tie_without_tie_breaker_has_no_winner(before):
    view = two_pairs(prefer_node(9))
    denial = Verdict(Vote.NACK, Reason(ReasonCode.NO_TIE_BREAKER, nodes=(9,)))
    decision = lms.decide(view, parse_states(before), None)
    assert decision.verdicts == dict.fromkeys((1, 2, 3, 4), denial)


class TestStates:
    """Nodes 1 and 2 win the tie against nodes 3 and 4. Each letter is the state of one node."""

    @pytest.mark.parametrize(
        ("before", "requester", "after"),
        [
            pytest.param("????", None, "AA??", id="winning newcomers go first"),
            pytest.param("????", 3, "AAN?", id="requester goes first"),
            pytest.param("?ANN", None, "AANN", id="newcomer joins its own ring"),
            pytest.param("??AA", None, "??AA", id="holders keep the vote against newcomers"),
            pytest.param("??AA", 1, "??AA", id="newcomer cannot ask for it"),
            pytest.param("??AA", 3, "??NA", id="holder loses it by asking"),
            pytest.param("??AN", 3, "AANN", id="last holder frees it"),
            pytest.param("??A?", None, "??AN", id="losing newcomer gets no share"),
            pytest.param("N?AA", None, "AANN", id="established winner takes it"),
            pytest.param("??WW", None, "AANN", id="waiting losers have no vote to keep"),
            pytest.param("WWWW", None, "AANN", id="waiting nodes need not ask again"),
        ],
    )
    def test_claims_become_votes(self, before, requester, after):
        decision = lms.decide(two_pairs(), parse_states(before), requester)

        assert decision.states == parse_states(after)
        assert votes_by_node(decision.verdicts) == {
            node_id: Vote.ACK if letter == "A" else Vote.NACK
            for node_id, letter in enumerate(after, start=1)
        }

    def test_reasons_name_the_earlier_vote(self):
        verdicts = lms.decide(two_pairs(), parse_states("??AA"), None).verdicts
        assert verdicts[1].reason == Reason(ReasonCode.CAME_LATER, nodes=(3, 4))
        assert verdicts[3].reason == Reason(ReasonCode.KEEPS_VOTE)

    @pytest.mark.parametrize(
        ("before", "requester", "vote"),
        [("?", None, Vote.WAIT_FOR_REPLY), ("?", 1, Vote.ACK), ("N", None, Vote.ACK)],
    )
    def test_silent_newcomer_gets_no_verdict(self, before, requester, vote):
        view = make_view(make_member(1, RING_A, membership=None))
        assert decide(view, parse_states(before), requester)[1].vote is vote

    @pytest.mark.parametrize(
        ("before", "requester", "after"),
        [("ANA", None, "ANA"), ("ANA", 1, "WNA"), ("AN?", None, "AN?")],
    )
    def test_vote_in_changing_ring_only_blocks_newcomers(self, before, requester, after):
        """Node 1 wins, but has to wait for node 2's report. Node 3 loses."""
        view = make_view(
            make_member(1, RING_A, membership=(1, 2), heuristics=PASS),
            make_member(2, ring(2, 8), membership=(2,)),
            make_member(3, RING_B, membership=(3,)),
        )
        assert lms.decide(view, parse_states(before), requester).states == parse_states(after)


class TestWaiting:
    @pytest.mark.parametrize(
        ("memberships", "waiting"),
        [
            ([(1, 2), (2,), (3,), (4, 9)], {1, 2}),
            ([(1, 2, 3), (2,), (3,), (4,)], {1, 2, 3}),
            ([(1, 2), (2,), (2, 3), (4,)], {1, 2, 3}),
            ([(1, 2), (1, 2, 3), (3,), (4,)], {1, 2, 3}),
        ],
    )
    def test_both_nodes_of_each_ring_conflict_wait(self, memberships, waiting):
        """Each node reports another ring."""
        members = [
            make_member(node_id, ring(node_id, 4 * node_id), membership)
            for node_id, membership in enumerate(memberships, start=1)
        ]
        votes = votes_by_node(decide(make_view(*members)))
        assert {node_id for node_id in votes if votes[node_id] is Vote.WAIT_FOR_REPLY} == waiting

    @pytest.mark.parametrize(("sequence", "vote"), [(0, Vote.WAIT_FOR_REPLY), (1, Vote.ACK)])
    def test_first_ring_has_sequence_number_1(self, sequence, vote):
        view = make_view(make_member(1, ring(1, sequence), membership=(1,)))
        assert decide(view)[1].vote is vote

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
