"""Tests for failure tables.

tests/properties/test_plan.py proves that each case represents all equivalent failures.
A margin such as `may_fail` counts the further nodes that may fail; -1 means that quorum is lost.
"""

import pytest

from tests.support.samples.voting_views import ids, prefer_node
from thirdvote.explain.plan.failures import (
    MAX_NODES_FOR_LOOKAHEAD,
    FailureKind,
    Split,
    Winner,
    build_failure_table,
    count_tolerated_failures,
    find_next_failures,
    iter_cases,
)
from thirdvote.explain.plan.quorum import (
    Device,
    Failure,
    QuorumSetup,
    apply_failure,
    healthy_state,
    uniform_setup,
)
from thirdvote.types import Algorithm, NodeId

FFSPLIT = Algorithm.FFSPLIT
LMS = Algorithm.LMS
WEIGHTED_SETUP = QuorumSetup({NodeId(1): 3, NodeId(2): 1, NodeId(3): 1})


def next_steps(setup, kind=None):
    """Return the failures that can happen next to a healthy cluster, optionally of one kind."""
    steps = find_next_failures(setup, healthy_state(setup))
    return [step for step in steps if kind is None or step.kind is kind]


@pytest.mark.parametrize("count", range(2, 17))
def test_tolerated_failures_match_documented_formulas(count):
    none = build_failure_table(uniform_setup(count, algorithm=None))
    ffsplit = build_failure_table(uniform_setup(count, FFSPLIT))
    lms = build_failure_table(uniform_setup(count, LMS))

    assert none.may_fail == (count - 1) // 2
    assert none.may_fail_without_arbitrator is None
    assert ffsplit.may_fail == count // 2
    assert ffsplit.may_fail_without_arbitrator == (count - 2) // 2
    assert lms.may_fail == count - 1
    assert lms.may_fail_without_arbitrator == 0
    assert none.split_brain_count == 0
    assert ffsplit.split_brain_count == 0
    assert lms.split_brain_count == 0


@pytest.mark.slow
def test_equivalent_failures_are_collapsed():
    assert sum(1 for _ in iter_cases(uniform_setup(16, LMS))) == 514
    # About 3**16, because each node is down or in one of two partitions.
    assert build_failure_table(uniform_setup(16, LMS)).failure_count == 3**16 + 1


@pytest.mark.parametrize(
    ("setup", "nodes_down", "splits"),
    [
        (
            uniform_setup(4, FFSPLIT),
            0,
            (Split((1, 3), (Winner.LARGER,)), Split((2, 2), (Winner.TIE_BREAKER,))),
        ),
        (
            uniform_setup(4, LMS, tie_breaker=prefer_node(3)),
            2,
            (Split((1, 1), (Winner.NOBODY, Winner.TIE_BREAKER)),),
        ),
        (
            QuorumSetup(uniform_setup(2, algorithm=None).votes, two_node=True),
            0,
            (Split((1, 1), (Winner.BOTH,)),),
        ),
        (WEIGHTED_SETUP, 0, (Split((1, 2), (Winner.LARGER, Winner.SMALLER)),)),
    ],
)
def test_splits_name_every_possible_winner(setup, nodes_down, splits):
    assert build_failure_table(setup).with_arbitrator[nodes_down].splits == splits


def test_excess_device_votes_make_arbitrator_essential():
    result = build_failure_table(
        QuorumSetup(uniform_setup(2, algorithm=None).votes, Device(LMS, votes=5))
    )
    assert result.may_fail == 1
    assert result.may_fail_without_arbitrator == -1


def test_failure_margin_after_split():
    setup = uniform_setup(2, FFSPLIT)
    split = apply_failure(setup, healthy_state(setup), Failure(parts=(ids(1), ids(2))))
    split_without_arbitrator = apply_failure(setup, split, Failure(arbitrator_fails=True))

    assert count_tolerated_failures(setup, split) == 1
    assert count_tolerated_failures(setup, split_without_arbitrator) == -1


def test_two_nodes_have_four_next_failures():
    first, second, arbitrator, split = next_steps(uniform_setup(2, FFSPLIT))

    assert [(step.kind, step.nodes) for step in (first, second)] == [
        (FailureKind.NODE, ids(1)),
        (FailureKind.NODE, ids(2)),
    ]

    assert first.may_still_fail == 0
    assert first.without_arbitrator == -1

    assert arbitrator.kind == FailureKind.ARBITRATOR
    assert arbitrator.may_still_fail == 0
    assert arbitrator.without_arbitrator is None

    assert split.sizes == (1, 1)
    assert split.winner == Winner.TIE_BREAKER
    assert split.may_still_fail == 1
    # The network is split only once.
    assert not any(step.kind is FailureKind.SPLIT for step in split.successors)


def test_failures_with_the_same_consequences_are_one_step():
    (step,) = next_steps(uniform_setup(5, LMS), FailureKind.NODE)
    assert step.nodes == ids(1, 2, 3, 4, 5)


def test_nodes_with_different_votes_are_separate_steps():
    heavy, light = next_steps(WEIGHTED_SETUP, FailureKind.NODE)
    assert heavy.nodes == ids(1)
    assert heavy.may_still_fail == -1
    assert light.nodes == ids(2, 3)
    assert light.may_still_fail == 0


def test_splits_of_the_same_sizes_are_one_step():
    steps = next_steps(uniform_setup(5, algorithm=None), FailureKind.SPLIT)
    assert [step.sizes for step in steps] == [(1, 4), (2, 3)]
    assert all(step.winner is Winner.LARGER for step in steps)


def test_each_half_of_a_split_is_one_step():
    halves = next(step for step in next_steps(uniform_setup(4, FFSPLIT)) if step.sizes == (2, 2))
    node_failures = [step.nodes for step in halves.successors if step.kind is FailureKind.NODE]
    assert node_failures == [ids(1, 2), ids(3, 4)]


def test_large_clusters_are_planned_one_failure_ahead():
    large = uniform_setup(MAX_NODES_FOR_LOOKAHEAD + 1, FFSPLIT)
    small = uniform_setup(3, FFSPLIT)
    assert not any(step.successors for step in next_steps(large))
    assert all(step.successors for step in next_steps(small))
