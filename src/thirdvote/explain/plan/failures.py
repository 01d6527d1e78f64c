"""Work out which failures a cluster survives.

`build_failure_table` covers everything that can fail at once, and `find_next_failures` covers what
can fail next from a given state.

In a failure, each node is either down or in one of two partitions, which may be empty. Swapping the
partitions gives the same failure, so N nodes have (3^N + 1) / 2 failures, and twice as many with an
arbitrator that may fail too: 43 million for 16 nodes.

But nodes with one vote each are interchangeable, so one *case* can represent all failures that
differ only in the nodes' names. Apart from the numbers of nodes, only the *tie-breaker* matters,
the node whose partition wins if the algorithm finds no other difference:

- ffsplit looks for it among all nodes, and only if the cluster is split into two halves. No node is
  down in that case.
- lms looks for it among the remaining nodes: the lowest ID, the highest, or a specific one, which
  may be down.

So a case is defined by how many nodes are down, whether the cluster's tie-breaker is among them,
and the size of the partition that has the tie-breaker of the remaining nodes. If there is none, the
lowest node takes its place, as in ffsplit. For 16 nodes, that makes 514 cases. For small clusters,
the tests compare them with an enumeration of all failures.

Nodes with different votes are not interchangeable, so every failure is then a case of its own.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from itertools import combinations, product
from math import comb
from typing import NamedTuple

from thirdvote.explain.plan.quorum import (
    ClusterState,
    Failure,
    Nodes,
    PlannedPartition,
    QuorumSetup,
    apply_failure,
    count_votes,
    healthy_state,
    quorate_nodes,
    quorate_partitions,
)
from thirdvote.types import NodeId

# Larger clusters look only one failure ahead, because looking two ahead takes quadratic time.
MAX_NODES_FOR_LOOKAHEAD = 16

# A *tolerance* is how many arbitrary nodes may fail without ending quorum. This value, also used by
# `VoteCount.tolerated_failures` and in JSON, means that there is no quorum to begin with.
NO_QUORUM = -1


@dataclass(frozen=True, slots=True)
class FailureCase:
    """A failure that represents `count` equivalent failures, including itself.

    For example, take four nodes with node 1 as the tie-breaker. The loss of one node has two cases:
    node 1 with a count of 1, and node 2 with a count of 3, because it also stands for 3 and 4.
    """

    failure: Failure
    count: int


class _Outcome(NamedTuple):
    """A case, and the state in which it leaves a healthy cluster."""

    case: FailureCase
    state: ClusterState


class Winner(StrEnum):
    """The partition that has quorum after a split."""

    NOBODY = "nobody"
    BOTH = "both"
    LARGER = "larger"
    SMALLER = "smaller"
    # These two apply to partitions of equal size.
    TIE_BREAKER = "tie-breaker"
    OTHER = "other"


@dataclass(frozen=True, slots=True)
class Split:
    """The outcome of all splits into partitions of the given sizes."""

    # The smaller size comes first.
    sizes: tuple[int, int]
    # There can be several, because it can matter which node is in which partition.
    winners: tuple[Winner, ...]


@dataclass(frozen=True, slots=True)
class NodesDown:
    """One level of a `FailureTable`: all failures in which `down` nodes are down."""

    down: int
    # Of the `combination_count` ways to choose those nodes, how many leave the rest with quorum.
    quorate_count: int
    combination_count: int
    # What happens if the remaining nodes are also split.
    splits: tuple[Split, ...]


@dataclass(frozen=True, slots=True)
class FailureTable:
    """The outcome of every combination of simultaneous failures."""

    setup: QuorumSetup
    # One level for each number of failed nodes, from none to all but one.
    with_arbitrator: tuple[NodesDown, ...]
    # The same while the arbitrator is down. Empty if the cluster has no device.
    without_arbitrator: tuple[NodesDown, ...]
    # The number of failures covered, and how many of them leave two partitions with quorum.
    failure_count: int
    split_brain_count: int

    @property
    def may_fail(self) -> int:
        """How many arbitrary nodes may fail while the arbitrator is up.

        It is `NO_QUORUM` if the cluster has no quorum even with all nodes.
        """
        return _count_tolerated_losses(self.with_arbitrator)

    @property
    def may_fail_without_arbitrator(self) -> int | None:
        """The same while the arbitrator is down, or None if the cluster has no device."""
        if not self.without_arbitrator:
            return None
        return _count_tolerated_losses(self.without_arbitrator)


def _count_tolerated_losses(levels: tuple[NodesDown, ...]) -> int:
    for level in levels:
        if level.quorate_count < level.combination_count:
            # At the first level, where no node is down, this is `NO_QUORUM`.
            return level.down - 1
    return len(levels) - 1


def build_failure_table(setup: QuorumSetup) -> FailureTable:
    """Apply every case to a healthy cluster, and summarise the outcomes."""
    healthy = healthy_state(setup)
    outcomes = [
        _Outcome(case, apply_failure(setup, healthy, case.failure)) for case in iter_cases(setup)
    ]
    arbitrator_up = [outcome for outcome in outcomes if not outcome.case.failure.arbitrator_fails]
    arbitrator_down = [outcome for outcome in outcomes if outcome.case.failure.arbitrator_fails]
    return FailureTable(
        setup,
        with_arbitrator=_build_levels(setup, arbitrator_up),
        without_arbitrator=_build_levels(setup, arbitrator_down),
        failure_count=sum(case.count for case, _ in outcomes),
        split_brain_count=sum(
            case.count for case, state in outcomes if len(quorate_partitions(setup, state)) > 1
        ),
    )


def _build_levels(setup: QuorumSetup, outcomes: list[_Outcome]) -> tuple[NodesDown, ...]:
    if not outcomes:
        return ()
    return tuple(_build_level(setup, count, outcomes) for count in range(len(setup.votes)))


def _build_level(setup: QuorumSetup, down_count: int, outcomes: list[_Outcome]) -> NodesDown:
    combination_count = 0
    quorate_count = 0
    winners_by_sizes: dict[tuple[int, int], set[Winner]] = {}
    for case, state in outcomes:
        if len(case.failure.down) != down_count:
            continue
        sizes = case.failure.sizes
        if sizes is None:
            combination_count += case.count
            if quorate_partitions(setup, state):
                quorate_count += case.count
        else:
            winners_by_sizes.setdefault(sizes, set()).add(_find_winner(setup, state))

    splits = tuple(
        Split(sizes, tuple(winner for winner in Winner if winner in winners))
        for sizes, winners in sorted(winners_by_sizes.items())
    )
    return NodesDown(down_count, quorate_count, combination_count, splits)


def _find_winner(setup: QuorumSetup, state: ClusterState) -> Winner:
    quorate = quorate_partitions(setup, state)
    if len(quorate) != 1:
        return Winner.BOTH if quorate else Winner.NOBODY
    (winner,) = quorate
    loser_count = sum(
        len(partition.nodes) for partition in state.partitions if partition is not winner
    )
    if len(winner.nodes) != loser_count:
        return Winner.LARGER if len(winner.nodes) > loser_count else Winner.SMALLER
    if setup.device is not None and _find_tie_breaker(setup, state.nodes) in winner.nodes:
        return Winner.TIE_BREAKER
    return Winner.OTHER


def _find_tie_breaker(setup: QuorumSetup, nodes: Nodes) -> NodeId:
    """Return the tie-breaker among these nodes, or the lowest of them if there is none."""
    preferred = None if setup.device is None else setup.device.tie_breaker.choose_node(nodes)
    return preferred if preferred in nodes else min(nodes)


def iter_cases(setup: QuorumSetup) -> Iterator[FailureCase]:
    """Yield cases that together represent every possible failure exactly once."""
    arbitrator_states = (False, True) if setup.device is not None else (False,)
    for arbitrator_fails, down_count in product(arbitrator_states, range(len(setup.votes) + 1)):
        for down, loss_count in _iter_node_losses(setup, setup.all_nodes, down_count):
            yield FailureCase(Failure(down, arbitrator_fails), loss_count)
            survivors = setup.all_nodes - down
            for parts, split_count in _iter_splits(setup, survivors, connected=survivors):
                yield FailureCase(Failure(down, arbitrator_fails, parts), loss_count * split_count)


def _iter_node_losses(setup: QuorumSetup, nodes: Nodes, count: int) -> Iterator[tuple[Nodes, int]]:
    """Yield each distinct way to lose `count` of these nodes, and how many ways it represents."""
    if not setup.has_interchangeable_nodes:
        for down in combinations(sorted(nodes), count):
            yield frozenset(down), 1
        return

    # All that matters is whether the tie-breaker is among the lost nodes.
    tie_breaker = setup.tie_breaker
    others = sorted(nodes - {tie_breaker})
    if tie_breaker in nodes and count > 0:
        yield frozenset((tie_breaker, *others[: count - 1])), comb(len(others), count - 1)
    if count <= len(others):
        yield frozenset(others[:count]), comb(len(others), count)


def _iter_splits(
    setup: QuorumSetup, nodes: Nodes, connected: Nodes
) -> Iterator[tuple[tuple[Nodes, Nodes], int]]:
    """Yield each distinct split of these nodes, and how many splits it represents.

    The partition with the tie-breaker comes first. Nodes that are `connected` to the arbitrator are
    not interchangeable with those that are not.
    """
    if len(nodes) < 2:
        return
    tie_breaker = _find_tie_breaker(setup, nodes)
    others = sorted(nodes - {tie_breaker})
    if not setup.has_interchangeable_nodes:
        for companion_count in range(len(others)):
            for companions in combinations(others, companion_count):
                partition = frozenset((tie_breaker, *companions))
                yield (partition, nodes - partition), 1
        return

    # Splits differ only in how many connected and disconnected nodes are with the tie-breaker.
    connected_others = sorted(connected - {tie_breaker})
    disconnected_others = sorted(nodes - connected - {tie_breaker})
    for connected_part, connected_ways in _iter_subsets_by_size(connected_others):
        for disconnected_part, disconnected_ways in _iter_subsets_by_size(disconnected_others):
            # The other partition needs at least one node.
            if len(connected_part) + len(disconnected_part) < len(others):
                partition = frozenset((tie_breaker, *connected_part, *disconnected_part))
                yield (partition, nodes - partition), connected_ways * disconnected_ways


def _iter_subsets_by_size(nodes: list[NodeId]) -> Iterator[tuple[list[NodeId], int]]:
    """Yield one subset of each size, and how many subsets of that size there are."""
    for size in range(len(nodes) + 1):
        yield nodes[:size], comb(len(nodes), size)


def count_tolerated_failures(setup: QuorumSetup, state: ClusterState) -> int:
    """Return how many more arbitrary nodes may fail, or `NO_QUORUM` if quorum is already lost."""
    groups = [
        group for partition in state.partitions for group in _group_by_connection(partition, state)
    ]
    for count in range(len(state.nodes) + 1):
        for down in _iter_losses_across_groups(setup, groups, count):
            if not _survives(setup, state, Failure(down)):
                # If the cluster does not even survive the loss of no node, this is `NO_QUORUM`.
                return count - 1
    return len(state.nodes)


def find_indispensable_nodes(setup: QuorumSetup, state: ClusterState) -> Nodes:
    """Return the nodes whose loss alone would leave no partition with quorum."""
    return frozenset(
        node_id
        for node_id in state.nodes
        if not _survives(setup, state, Failure(frozenset({node_id})))
    )


def needs_arbitrator(setup: QuorumSetup, state: ClusterState) -> bool:
    """Return whether the failure of the arbitrator alone would cost the cluster its quorum."""
    if not state.is_arbitrator_up or not quorate_partitions(setup, state):
        return False
    return not _survives(setup, state, Failure(arbitrator_fails=True))


def _survives(setup: QuorumSetup, state: ClusterState, failure: Failure) -> bool:
    return bool(quorate_partitions(setup, apply_failure(setup, state, failure)))


def _group_by_connection(partition: PlannedPartition, state: ClusterState) -> list[Nodes]:
    """Separate the nodes that can get the arbitrator's vote from those that cannot."""
    groups = (partition.nodes & state.connected, partition.nodes - state.connected)
    return [group for group in groups if group]


def _iter_losses_across_groups(
    setup: QuorumSetup, groups: Sequence[Nodes], count: int
) -> Iterator[Nodes]:
    """Yield each distinct way to lose `count` nodes.

    A node is interchangeable only with the others in its group.
    """
    if not groups:
        yield frozenset()
        return
    first, *others = groups
    min_from_first = max(0, count - sum(len(group) for group in others))
    max_from_first = min(count, len(first))
    for from_first in range(min_from_first, max_from_first + 1):
        for down, _ in _iter_node_losses(setup, first, from_first):
            for other_down in _iter_losses_across_groups(setup, others, count - from_first):
                yield down | other_down


class FailureKind(StrEnum):
    """What fails in a `NextFailure`."""

    NODE = "node"
    ARBITRATOR = "arbitrator"
    SPLIT = "split"


@dataclass(frozen=True, slots=True)
class NextFailure:
    """A possible next failure of a node, the arbitrator or the network, and its outcome.

    This is also called a *step*. Nodes of one partition whose loss has the same consequences share
    a step, except in a two-node cluster. So do splits with the same sizes and the same winner.
    """

    kind: FailureKind
    # The failure that represents this step.
    failure: Failure
    # For the failure of a node: all the nodes that share this step.
    nodes: Nodes
    # These two are None unless the failure is a split.
    sizes: tuple[int, int] | None
    winner: Winner | None
    # The state after the failure.
    state: ClusterState
    # How many more arbitrary nodes may fail afterwards, or `NO_QUORUM`.
    may_still_fail: int
    # The same if the arbitrator fails too. None if it is already down, or there is no device.
    without_arbitrator: int | None
    # The failures that can follow this one.
    successors: tuple[NextFailure, ...]


def find_next_failures(setup: QuorumSetup, state: ClusterState) -> tuple[NextFailure, ...]:
    """Return the failures that can happen next, as a tree that is at most two failures deep."""
    depth = 2 if len(setup.votes) <= MAX_NODES_FOR_LOOKAHEAD else 1
    return _build_steps(setup, state, depth)


def _build_steps(setup: QuorumSetup, state: ClusterState, depth: int) -> tuple[NextFailure, ...]:
    if depth == 0:
        return ()
    next_failures = list(_iter_node_steps(setup, state, depth))
    if state.is_arbitrator_up:
        next_failures.append(_build_step(setup, state, depth, Failure(arbitrator_fails=True)))
    next_failures += _iter_split_steps(setup, state, depth)
    return tuple(next_failures)


def _build_step(
    setup: QuorumSetup,
    state: ClusterState,
    depth: int,
    failure: Failure,
    nodes: Nodes = frozenset(),
) -> NextFailure:
    if failure.arbitrator_fails:
        kind = FailureKind.ARBITRATOR
    elif failure.parts is None:
        kind = FailureKind.NODE
    else:
        kind = FailureKind.SPLIT

    new_state = apply_failure(setup, state, failure)
    without_arbitrator = None
    if new_state.is_arbitrator_up:
        without_arbitrator = count_tolerated_failures(
            setup, apply_failure(setup, new_state, Failure(arbitrator_fails=True))
        )
    return NextFailure(
        kind=kind,
        failure=failure,
        nodes=nodes,
        sizes=failure.sizes,
        winner=None if failure.sizes is None else _find_winner(setup, new_state),
        state=new_state,
        may_still_fail=count_tolerated_failures(setup, new_state),
        without_arbitrator=without_arbitrator,
        successors=_build_steps(setup, new_state, depth - 1),
    )


def _iter_node_steps(setup: QuorumSetup, state: ClusterState, depth: int) -> Iterator[NextFailure]:
    """Yield the steps in which a single node fails."""
    for partition in sorted(state.partitions, key=lambda partition: min(partition.nodes)):
        # Try the loss of one node from each set of equivalent ones, and merge the sets that turn
        # out to have the same consequences.
        nodes_by_outcome: dict[Hashable, list[NodeId]] = {}
        for group in _group_by_connection(partition, state):
            for equivalent in _group_interchangeable(setup, group):
                trial = _build_step(setup, state, depth, Failure(frozenset(equivalent[:1])))
                nodes_by_outcome.setdefault(_outcome_key(setup, trial), []).extend(equivalent)

        for nodes in nodes_by_outcome.values():
            # In a two-node cluster, each node gets a step of its own.
            node_sets = [nodes] if len(setup.votes) > 2 else [[node] for node in sorted(nodes)]
            for node_set in node_sets:
                failure = Failure(frozenset({min(node_set)}))
                yield _build_step(setup, state, depth, failure, frozenset(node_set))


def _group_interchangeable(setup: QuorumSetup, nodes: Nodes) -> Iterator[list[NodeId]]:
    """Yield lists of interchangeable nodes. The tie-breaker is always in a list of its own."""
    tie_breaker = setup.tie_breaker
    if tie_breaker in nodes:
        yield [tie_breaker]
    others = sorted(nodes - {tie_breaker})
    if not setup.has_interchangeable_nodes:
        yield from ([node_id] for node_id in others)
    elif others:
        yield others


def _outcome_key(setup: QuorumSetup, step: NextFailure) -> Hashable:
    """Return everything about a step and its successors, except the identity of the nodes."""
    partitions = sorted(
        (len(partition.nodes), count_votes(setup, partition), len(quorate_nodes(setup, partition)))
        for partition in step.state.partitions
    )
    return (
        step.kind,
        step.sizes,
        step.winner,
        tuple(partitions),
        step.may_still_fail,
        step.without_arbitrator,
        tuple(_outcome_key(setup, successor) for successor in step.successors),
    )


def _iter_split_steps(setup: QuorumSetup, state: ClusterState, depth: int) -> Iterator[NextFailure]:
    # A plan splits the network only once.
    if len(state.partitions) != 1:
        return
    seen_outcomes: set[Hashable] = set()
    for parts, _ in _iter_splits(setup, state.nodes, state.connected):
        failure = Failure(parts=parts)
        outcome = (failure.sizes, _find_winner(setup, apply_failure(setup, state, failure)))
        if outcome not in seen_outcomes:
            seen_outcomes.add(outcome)
            yield _build_step(setup, state, depth, failure)
