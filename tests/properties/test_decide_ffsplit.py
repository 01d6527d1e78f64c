"""Tests of ffsplit against a reference implementation, on random views and all small ones.

A view is *stable* if the nodes' reports are consistent. ffsplit decides only on stable views.
"""

from dataclasses import replace
from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support import reference_decisions
from tests.support.hypothesis_examples import scale_examples
from tests.support.samples.voting_views import (
    SAMPLE_NODE_IDS,
    all_combinations,
    ids,
    make_member,
    make_view,
    ring,
    set_partitions,
    split_views,
    subsets,
    tie_breakers,
)
from thirdvote.core.voting import ffsplit
from thirdvote.types import Heuristics, Vote

pytestmark = pytest.mark.slow

UNDEFINED = Heuristics.UNDEFINED
PASS = Heuristics.PASS
FAIL = Heuristics.FAIL

UNKNOWN_NODE = 9


def compare_with_reference(view, previous_winner):
    """Assert that both implementations agree, and return whether the view is stable."""
    decision = ffsplit.decide(view, previous_winner)
    expected = reference_decisions.ffsplit(view, previous_winner)
    context = (view, previous_winner, decision)

    if isinstance(decision, ffsplit.Undecided):
        assert expected is None, context
        assert decision.reason
        return False
    assert expected is not None, context
    winner, votes = expected
    assert decision.winner == winner, context
    assert {node_id: verdict.vote for node_id, verdict in decision.verdicts.items()} == votes, (
        context
    )
    assert all(verdict.reason for verdict in decision.verdicts.values())
    return True


@settings(max_examples=scale_examples(400))
@given(split_views(), st.sets(st.sampled_from(SAMPLE_NODE_IDS)))
def test_random_views_match_reference(view, previous_winner):
    compare_with_reference(view, ids(*previous_winner))


def possible_reports(node_id):
    """Return every report that one of two nodes can have sent."""
    lists = [None, (node_id,), (1, 2), (1, 2, 3)]
    rings = [ring(1, 4), ring(2, 8)]
    return [
        make_member(node_id, ring_id, membership, config)
        for ring_id, membership, config in product(rings, lists, lists)
    ]


def test_all_two_node_reports_match_reference():
    """This mainly checks stability, with missing lists and nodes that are one ring behind."""
    stable_count = 0
    for members in all_combinations([possible_reports(1), possible_reports(2)]):
        for tie_breaker in tie_breakers(2, 3):
            view = make_view(*members, tie_breaker=tie_breaker)
            if compare_with_reference(view, previous_winner=ids()):
                stable_count += 1

    assert stable_count > 100


def splits(node_ids, config, heuristics):
    """Yield every partitioning of the nodes, with every combination of heuristics."""
    for groups in set_partitions(node_ids):
        for values in product(heuristics, repeat=len(node_ids)):
            heuristics_by_node = dict(zip(node_ids, values, strict=True))
            yield [
                make_member(node_id, ring(group[0], 4), group, config, heuristics_by_node[node_id])
                for group in groups
                for node_id in group
            ]


def split_cluster_views(size):
    """Yield every split of a cluster's connected nodes, with all heuristics and tie-breakers."""
    config = tuple(range(1, size + 1))
    heuristics = [UNDEFINED, PASS, FAIL] if size < 4 else [PASS, FAIL]
    for connected in subsets(config):
        if not connected:
            continue
        for members in splits(connected, config, heuristics):
            for tie_breaker in tie_breakers(1, size, UNKNOWN_NODE):
                yield make_view(*members, tie_breaker=tie_breaker)


def test_all_splits_up_to_four_nodes_match_reference():
    count = 0
    for size in (1, 2, 3, 4):
        for view in split_cluster_views(size):
            is_stable = compare_with_reference(view, previous_winner=ids())
            assert is_stable
            count += 1

    assert count > 3000


def test_keep_active_partition_matches_reference():
    """Try every previous winner. The option is on everywhere, except at times on node 1."""
    config = (1, 2, 3, 4)
    for members, previous_winner, is_on_at_node1, tie_breaker in product(
        splits(config, config, [UNDEFINED]),
        subsets(config),
        (True, False),
        tie_breakers(3, UNKNOWN_NODE),
    ):
        with_option = [
            replace(member, keep_active_partition=is_on_at_node1 or member.node_id != 1)
            for member in members
        ]
        view = make_view(*with_option, tie_breaker=tie_breaker)

        is_stable = compare_with_reference(view, ids(*previous_winner))

        assert is_stable


@given(split_views(), st.sets(st.sampled_from(SAMPLE_NODE_IDS)))
def test_only_connected_nodes_of_one_partition_win(view, previous_winner):
    decision = ffsplit.decide(view, ids(*previous_winner))
    if not isinstance(decision, ffsplit.Decided):
        return

    votes = {node_id: verdict.vote for node_id, verdict in decision.verdicts.items()}
    granted = {node_id for node_id, vote in votes.items() if vote is Vote.ACK}
    assert set(votes.values()) <= {Vote.ACK, Vote.NACK}
    assert granted == decision.winner & view.members.keys()

    holders = [view.members[node_id] for node_id in granted]
    partitions = {(holder.ring_id, holder.membership_list) for holder in holders}
    assert len(partitions) <= 1

    if decision.winner:
        any_member = next(iter(view.members.values()))
        assert any_member.config_list
        assert 2 * len(decision.winner) >= len(any_member.config_list)


@given(split_views())
def test_decision_is_idempotent(view):
    """A winner must not lose the vote because a node repeats a list."""
    first = ffsplit.decide(view, ids())
    if isinstance(first, ffsplit.Decided):
        second = ffsplit.decide(view, first.winner)
        assert isinstance(second, ffsplit.Decided)
        assert second.winner == first.winner
