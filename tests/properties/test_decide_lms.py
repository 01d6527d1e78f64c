"""Tests of lms and 2nodelms against a reference implementation, and of their invariants.

Both algorithms keep a `VoteState` for each node. `decide` takes the cluster's view, the previous
states and the node that requested the vote, if any. It returns new states and a verdict per node.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support import reference_decisions
from tests.support.hypothesis_examples import scale_examples
from tests.support.samples import voting_views
from tests.support.samples.voting_views import (
    RINGS,
    all_combinations,
    make_member,
    make_view,
    prefer_node,
    ring,
    split_views,
    tie_breakers,
)
from thirdvote.core.voting import lms, two_node_lms
from thirdvote.core.voting.lms import VoteState
from thirdvote.core.voting.view import NodeView, VotingView
from thirdvote.types import Heuristics, NodeId, Vote

pytestmark = pytest.mark.slow

both_algorithms = pytest.mark.parametrize(
    "decide", [lms.decide, two_node_lms.decide], ids=["lms", "2nodelms"]
)

REQUESTERS = (None, NodeId(1), NodeId(2))

# WAIT_FOR_REPLY is sent only to the requester, and is allowed in every state.
ALLOWED_VOTES = {
    VoteState.ACK: {Vote.ACK, Vote.WAIT_FOR_REPLY},
    VoteState.NACK: {Vote.NACK, Vote.WAIT_FOR_REPLY},
    VoteState.WAITING: {Vote.WAIT_FOR_REPLY},
    VoteState.NEWCOMER: {Vote.NACK, Vote.WAIT_FOR_REPLY},
}


def assert_matches_reference(decide, view, previous_states, requester):
    """Assert that the states match the reference, fit the verdicts, and are stable."""
    is_two_node_lms = decide is two_node_lms.decide
    reference = reference_decisions.LmsStates(is_two_node_lms, view, previous_states, requester)

    decision = decide(view, previous_states, requester)

    context = (view, previous_states, requester, decision)
    assert decision.states == reference.results, context
    assert decision.verdicts.keys() == view.members.keys()
    for node_id, verdict in decision.verdicts.items():
        assert verdict.reason
        assert verdict.vote in ALLOWED_VOTES[decision.states[node_id]], context
    if requester is not None and decision.states[requester] is VoteState.NEWCOMER:
        assert decision.verdicts[requester].vote is Vote.NACK

    repeated = decide(view, decision.states, requester=None)
    assert repeated.states == decision.states, context


def all_states(view):
    """Yield every assignment of vote states to the nodes of a view."""
    for states in product(VoteState, repeat=len(view.members)):
        yield dict(zip(view.members, states, strict=True))


def is_possible(decide, view, states):
    """Return whether the states are possible: lms needs a ring to vote, 2nodelms never waits."""
    if decide is two_node_lms.decide:
        return VoteState.WAITING not in states.values()
    return not any(
        state is VoteState.ACK and view.members[node_id].ring_id.sequence == 0
        for node_id, state in states.items()
    )


@both_algorithms
@settings(max_examples=scale_examples(400))
@given(view=split_views(), states=voting_views.vote_states, data=st.data())
def test_random_views_match_reference(decide, view, states, data):
    """The previous states are arbitrary, and include some that no history can produce."""
    states = {node_id: state for node_id, state in states.items() if node_id in view.members}
    if is_possible(decide, view, states):
        requester = data.draw(st.sampled_from([None, *view.members]))
        assert_matches_reference(decide, view, states, requester)


def possible_reports(node_id):
    """Return what one of two nodes can report: any ring, with no members, itself, or both."""
    rings = [ring(1, 4), ring(2, 8), ring(1, 0)]
    memberships = [None, (node_id,), (1, 2)]
    return [make_member(node_id, *report) for report in product(rings, memberships)]


def two_node_views(heuristics_pairs):
    """Yield the view for every pair of reports, pair of heuristics results and tie-breaker."""
    breakers = [voting_views.HIGHEST, prefer_node(2), prefer_node(3)]
    for node1, node2, (heuristics1, heuristics2), tie_breaker in product(
        possible_reports(1), possible_reports(2), heuristics_pairs, breakers
    ):
        yield make_view(
            replace(node1, heuristics=heuristics1),
            replace(node2, heuristics=heuristics2),
            tie_breaker=tie_breaker,
        )


@both_algorithms
def test_all_two_node_views_match_reference(decide):
    heuristics_pairs = [(Heuristics.UNDEFINED, Heuristics.UNDEFINED)]
    if decide is two_node_lms.decide:
        heuristics_pairs += product([Heuristics.FAIL, Heuristics.PASS], repeat=2)
    else:
        heuristics_pairs.append((Heuristics.PASS, Heuristics.FAIL))

    for view in two_node_views(heuristics_pairs):
        for states, requester in product(all_states(view), REQUESTERS):
            if is_possible(decide, view, states):
                assert_matches_reference(decide, view, states, requester)


def three_node_views():
    """Yield every view of three nodes in up to two rings.

    Each node's membership list is missing, current, or the old one with all three nodes.
    """
    node_ids = (1, 2, 3)
    for rings in product([ring(1, 4), ring(2, 8)], repeat=3):
        ring_by_node = dict(zip(node_ids, rings, strict=True))
        reports = []
        for node_id, ring_id in ring_by_node.items():
            current = [peer for peer in node_ids if ring_by_node[peer] == ring_id]
            memberships = (None, current, node_ids)
            reports.append([make_member(node_id, ring_id, members) for members in memberships])
        for members in all_combinations(reports):
            yield make_view(*members, tie_breaker=voting_views.HIGHEST)


def test_all_three_node_lms_splits_match_reference():
    for view in three_node_views():
        for states, requester in product(all_states(view), REQUESTERS):
            assert_matches_reference(lms.decide, view, states, requester)


class History:
    """A cluster that decides after every step and checks the invariants."""

    def __init__(self, decide, tie_breaker):
        self.decide = decide
        self.members: dict[NodeId, NodeView] = {}
        self.states: dict[NodeId, VoteState] = {}
        self.tie_breaker = tie_breaker

    def view(self):
        return VotingView(dict(sorted(self.members.items())), self.tie_breaker)

    def step(self, *, changed=None, requester=None):
        """Store the view of the changed node, decide, and check the invariants."""
        if changed is not None:
            self.members[changed.node_id] = changed
        previous_states = dict(self.states)
        decision = self.decide(self.view(), previous_states, requester)
        self.states = dict(decision.states)

        self.assert_one_ring(decision)
        self.assert_lost_only_to_another(previous_states, requester)
        self.assert_has_winner(decision)

    def holders(self):
        return [node_id for node_id, state in self.states.items() if state is VoteState.ACK]

    def leave(self, node_id):
        del self.members[node_id]
        self.states.pop(node_id, None)
        self.step()

    def is_changing(self, node_id, decision):
        """Return whether other nodes have yet to report this node's ring.

        2nodelms never waits, so there it means that the node still lists both members.
        """
        if self.decide is lms.decide:
            return decision.verdicts[node_id].vote is Vote.WAIT_FOR_REPLY
        return len(self.members[node_id].membership_list or ()) == 2

    def assert_one_ring(self, decision):
        """Assert that all holders share a ring, apart from those whose ring is changing."""
        settled = [node_id for node_id in self.holders() if not self.is_changing(node_id, decision)]
        rings = {self.members[node_id].ring_id for node_id in settled}
        assert len(rings) <= 1

    def assert_lost_only_to_another(self, previous_states, requester):
        """Assert that a node other than the requester loses the vote only to another ring."""
        voting_rings = {self.members[node_id].ring_id for node_id in self.holders()}
        for node_id, state in self.states.items():
            had_vote = previous_states.get(node_id) is VoteState.ACK
            if had_vote and state is not VoteState.ACK and node_id != requester:
                assert voting_rings - {self.members[node_id].ring_id}

    def assert_has_winner(self, decision):
        """Assert that a node has the vote if no ring is changing and a winner exists."""
        votes = {verdict.vote for verdict in decision.verdicts.values()}
        if self.decide is not lms.decide or Vote.WAIT_FOR_REPLY in votes:
            return
        without_history = lms.decide(self.view(), states={}, requester=None)
        if VoteState.ACK in without_history.states.values():
            assert self.holders()


def step_lists(*node_ids):
    """Return a strategy for lists of (action, node ID, ring ID, members, heuristics)."""
    nodes = st.sampled_from([NodeId(node_id) for node_id in node_ids])
    actions = st.sampled_from(["join", "report", "report", "report", "ask", "heuristics", "leave"])
    steps = st.tuples(
        actions, nodes, st.sampled_from(RINGS), st.frozensets(nodes), st.sampled_from(Heuristics)
    )
    return st.lists(steps, max_size=25)


def play(history, steps):
    """Apply the steps. A disconnected node joins, whatever its action."""
    for action, node_id, ring_id, members, heuristics in steps:
        node = history.members.get(node_id)
        if node is None:
            history.members[node_id] = NodeView(node_id, ring_id)
            continue
        match action:
            case "report":
                changed = replace(
                    node,
                    ring_id=ring_id,
                    membership_list=members | {node_id},
                    heuristics=heuristics,
                )
                history.step(changed=changed, requester=node_id)
            case "ask":
                history.step(requester=node_id)
            case "heuristics":
                history.step(changed=replace(node, heuristics=heuristics))
            case "leave":
                history.leave(node_id)


@settings(max_examples=scale_examples(300))
@given(step_lists(1, 2, 3), st.sampled_from(tie_breakers(2, 9)))
def test_lms_histories_keep_invariants(steps, tie_breaker):
    play(History(lms.decide, tie_breaker), steps)


@settings(max_examples=scale_examples(200))
@given(step_lists(1, 2), st.sampled_from(tie_breakers(2, 9)))
def test_2nodelms_histories_keep_invariants(steps, tie_breaker):
    play(History(two_node_lms.decide, tie_breaker), steps)
