"""Property tests that compare a plan's grouped cases with a brute-force list of failures."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from itertools import product
from typing import NamedTuple

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.hypothesis_examples import scale_examples
from tests.support.samples.voting_views import HIGHEST, LOWEST, prefer_node
from thirdvote.core.voting import ffsplit, lms, two_node_lms
from thirdvote.core.voting.lms import VoteState
from thirdvote.core.voting.view import NodeView, VotingView
from thirdvote.explain.plan.failures import (
    build_failure_table,
    find_indispensable_nodes,
    iter_cases,
)
from thirdvote.explain.plan.quorum import (
    Device,
    QuorumSetup,
    apply_failure,
    healthy_state,
    quorate_partitions,
)
from thirdvote.types import Algorithm, NodeId, RingId, Vote

MAX_NODES = 5
PREFER_UNKNOWN_NODE = prefer_node(77)


class Outcome(NamedTuple):
    """The result of a failure without node IDs, so that equivalent failures compare equal."""

    nodes_down: int
    arbitrator_down: bool
    partition_sizes: tuple[int, ...]
    # For each quorate partition, its size and whether it has the tie-breaker node.
    quorate: tuple[tuple[int, bool], ...]


@st.composite
def setups(draw):
    """Draw a cluster with equal or unequal votes, and with or without a quorum device."""
    count = draw(st.integers(1, MAX_NODES))
    ids = draw(st.sampled_from([range(1, count + 1), range(10, 10 + 3 * count, 3)]))
    equal_votes = draw(st.booleans())
    votes = {NodeId(node_id): 1 if equal_votes else draw(st.integers(0, 3)) for node_id in ids}

    algorithms = [None, Algorithm.LMS]
    if equal_votes:
        algorithms.append(Algorithm.FFSPLIT)
    if count == 2:
        algorithms.append(Algorithm.TWO_NODE_LMS)
    algorithm = draw(st.sampled_from(algorithms))
    if algorithm is None:
        return QuorumSetup(votes, two_node=count == 2 and draw(st.booleans()))

    tie_breakers = [LOWEST, HIGHEST, PREFER_UNKNOWN_NODE, *map(prefer_node, votes)]
    tie_breaker = draw(st.sampled_from(tie_breakers))
    device_votes = 1 if algorithm is Algorithm.FFSPLIT else draw(st.integers(0, 2 * count))
    device = Device(algorithm, device_votes, tie_breaker, keep_active_partition=draw(st.booleans()))
    return QuorumSetup(votes, device)


@given(setups())
@settings(max_examples=scale_examples(150), deadline=None)
def test_grouped_cases_match_brute_force(setup):
    planned: Counter[Outcome] = Counter()
    initial = healthy_state(setup)
    for case in iter_cases(setup):
        state = apply_failure(setup, initial, case.failure)
        quorate = [partition.nodes for partition in quorate_partitions(setup, state)]
        partitions = [partition.nodes for partition in state.partitions]
        planned[make_outcome(setup, case.failure.arbitrator_fails, partitions, quorate)] += (
            case.count
        )

    assert planned == Counter(brute_force_outcomes(setup))


@given(setups(), st.data())
@settings(max_examples=scale_examples(150), deadline=None)
def test_vote_count_predicts_survivable_losses(setup, data):
    cut_off_nodes = data.draw(st.frozensets(st.sampled_from(sorted(setup.votes))))
    setup = replace(setup, loses_arbitrator=cut_off_nodes)

    summary = build_failure_table(setup)
    count = setup.vote_count

    assert count.tolerated_failures() == summary.may_fail
    assert set(count.critical_nodes()) == find_indispensable_nodes(setup, healthy_state(setup))
    # 2nodelms keeps its vote until a node is lost.
    if setup.algorithm is Algorithm.LMS or setup.algorithm is Algorithm.FFSPLIT:
        assert count.tolerated_failures(arbitrator=False) == summary.may_fail_without_arbitrator


def make_outcome(setup, arbitrator_down, partitions, quorate):
    remaining = frozenset().union(*partitions)
    tie_breaker_node = None
    if remaining and setup.device is not None:
        preferred = setup.device.tie_breaker.choose_node(remaining)
        tie_breaker_node = preferred if preferred in remaining else min(remaining)
    return Outcome(
        nodes_down=len(setup.votes) - len(remaining),
        arbitrator_down=arbitrator_down,
        partition_sizes=tuple(sorted(map(len, partitions))),
        quorate=tuple(sorted((len(nodes), tie_breaker_node in nodes) for nodes in quorate)),
    )


def all_partitionings(nodes):
    """Yield every way in which the nodes can be down or in one of up to two partitions."""
    for groups in product(("down", "first", "second"), repeat=len(nodes)):
        group_by_node = dict(zip(nodes, groups, strict=True))
        first = frozenset(node for node in nodes if group_by_node[node] == "first")
        second = frozenset(node for node in nodes if group_by_node[node] == "second")
        if second and (not first or min(second) < min(first)):
            continue  # The same split with the partitions swapped.
        yield [partition for partition in (first, second) if partition]


def is_quorate(setup, partition, holders):
    device_votes = setup.device.votes if setup.device else 0
    expected_votes = sum(setup.votes.values()) + device_votes
    quorum = 1 if setup.two_node else expected_votes // 2 + 1
    votes = sum(setup.votes[node] for node in partition)
    if partition <= holders:
        votes += device_votes
    return votes >= quorum


def brute_force_outcomes(setup):
    """Yield the outcome of every combination of failures."""
    arbitrator_states = (False,) if setup.device is None else (False, True)
    for arbitrator_down, partitions in product(arbitrator_states, all_partitionings(setup.votes)):
        holders = nodes_with_vote(setup, partitions, arbitrator_down)
        quorate = [nodes for nodes in partitions if is_quorate(setup, nodes, holders)]
        yield make_outcome(setup, arbitrator_down, partitions, quorate)


def nodes_with_vote(setup, partitions, arbitrator_down):
    """Return the nodes that have the vote after each has requested it in turn.

    Under 2nodelms, daemons keep their vote as long as the ring is unchanged.
    """
    device = setup.device
    if device is None:
        return set()
    all_nodes = frozenset(setup.votes)
    if arbitrator_down:
        keeps_vote = device.algorithm is Algorithm.TWO_NODE_LMS and partitions == [all_nodes]
        return set(all_nodes) if keeps_vote else set()

    members = {
        node: NodeView(
            node,
            RingId(min(partition), sequence=4 if partition == all_nodes else 8),
            config_list=all_nodes,
            membership_list=partition,
            keep_active_partition=device.keep_active_partition,
        )
        for partition in partitions
        for node in partition
    }
    view = VotingView(dict(sorted(members.items())), device.tie_breaker)
    if device.algorithm is Algorithm.FFSPLIT:
        decision = ffsplit.decide(view, previous_winner=all_nodes)
        assert isinstance(decision, ffsplit.Decided)
        return {node for node, verdict in decision.verdicts.items() if verdict.vote is Vote.ACK}
    decide = lms.decide if device.algorithm is Algorithm.LMS else two_node_lms.decide
    states: Mapping[NodeId, VoteState] = dict.fromkeys(all_nodes, VoteState.ACK)
    for node in view.members:
        states = decide(view, states, requester=node).states
    return {node for node, state in states.items() if state is VoteState.ACK}
