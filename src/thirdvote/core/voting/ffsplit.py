"""The ffsplit ("fifty-fifty split") algorithm: vote for the majority, or for one of two halves.

This module only picks the winner. The handover strategy decides when the winner gets the vote.

**When it decides.** There is no decision until the nodes agree, which means:

1. All nodes have the same configuration list.
2. Every connected node in a membership list reports the same ring and at least the same members.

Every list includes its sender. So if X lists Y, then Y must list X, each list must contain the
other, and the two are equal. Condition 2 can therefore be tested in one pass over each distinct
list: the connected nodes in it must be exactly the nodes that sent it, and they must share a ring.

A list that was never sent counts as empty. A missing configuration list therefore agrees with the
others only if they are missing too.

**Which partition wins.** The nodes are visited in order of ID, and each node's partition (its
membership list) challenges the leading partition so far:

* With more than half of the configured nodes, it always takes the lead.
* With less than half, it never does.
* With exactly half, it takes the lead if there is no leader yet. Otherwise the first of these
  criteria that differs decides: the higher score (`score_partition`); more connected nodes; being
  the previous winner, and then having no `VotingView.unsteady` node, both only if all nodes enable
  keep-active-partition; containing the tie-breaker node.

Three quirks of corosync-qnetd are reproduced on purpose:

* Two partitions can both have a majority if configurations conflict. The later one then wins.
* keep-active-partition compares the current node with the node that put the leader in the lead,
  and not their partitions. A node can therefore take over from a node in its own partition.
* If neither half contains the tie-breaker node, the half that was visited first wins.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import assert_never

from thirdvote.core.model.reasons import Reason, ReasonCode, make_reason
from thirdvote.core.voting.view import (
    NodeView,
    Verdict,
    VotingView,
    explain_ring_mismatch,
    score_partition,
)
from thirdvote.types import Heuristics, NodeId, Vote


@dataclass(frozen=True, slots=True)
class Undecided:
    """The nodes' reports conflict, usually because some have not reported a change yet."""

    reason: Reason


@dataclass(frozen=True, slots=True)
class Decided:
    """The outcome when the nodes agree."""

    # The winning membership, or empty if no partition wins.
    winner: frozenset[NodeId]
    # ACK or NACK for each node in the view.
    verdicts: dict[NodeId, Verdict]


def decide(view: VotingView, previous_winner: frozenset[NodeId]) -> Undecided | Decided:
    """Choose the partition that gets the vote.

    `previous_winner` is only used for keep-active-partition. It is empty at first.
    """
    partitions = _group_partitions(view)
    conflict = _find_conflict(view, partitions)
    if conflict is not None:
        return Undecided(conflict)

    # All nodes have the same configuration, so take that of any node.
    config = next((member.config_list for member in view.members.values()), None)
    if not config:
        denial = Verdict(Vote.NACK, Reason(ReasonCode.NO_CONFIGURATION))
        return Decided(frozenset(), dict.fromkeys(view.members, denial))

    partition_by_node = {
        member.node_id: partition for partition in partitions for member in partition.members
    }
    election = _Election(view, config, previous_winner)
    for node_id in sorted(partition_by_node):
        election.challenge(node_id, partition_by_node[node_id])
    return Decided(election.winner, election.build_verdicts(partitions))


@dataclass(frozen=True, slots=True, eq=False)
class _Partition:
    """One distinct membership list."""

    # The nodes in the list, connected or not.
    node_ids: frozenset[NodeId]
    # The connected nodes that sent this list.
    members: tuple[NodeView, ...]
    score: int


def _group_partitions(view: VotingView) -> list[_Partition]:
    senders_by_list: dict[frozenset[NodeId], list[NodeView]] = {}
    for member in view.members.values():
        if member.membership_list:
            senders_by_list.setdefault(member.membership_list, []).append(member)
    return [
        _Partition(node_ids, tuple(senders), score_partition(senders))
        for node_ids, senders in senders_by_list.items()
    ]


def _find_conflict(view: VotingView, partitions: list[_Partition]) -> Reason | None:
    """Return the first conflict between the nodes' reports, or None if they agree."""
    conflict = _find_config_conflict(view)
    if conflict is not None:
        return conflict
    for partition in partitions:
        conflict = _find_membership_conflict(view, partition)
        if conflict is not None:
            return conflict
    return None


def _find_config_conflict(view: VotingView) -> Reason | None:
    sender_by_config = {
        member.config_list or frozenset(): member.node_id for member in view.members.values()
    }
    if len(sender_by_config) <= 1:
        return None
    if frozenset() in sender_by_config:
        return Reason(ReasonCode.CONFIGURATION_MISSING, nodes=(sender_by_config[frozenset()],))

    # Two examples are enough. Each consists of a sender and the nodes that it lists.
    parts = []
    for config, sender in list(sender_by_config.items())[:2]:
        parts.append(make_reason(ReasonCode.NODES, nodes=(sender,)))
        parts.append(make_reason(ReasonCode.NODES, nodes=config))
    return make_reason(ReasonCode.CONFIGURATIONS_DIFFER, *parts)


def _find_membership_conflict(view: VotingView, partition: _Partition) -> Reason | None:
    first = partition.members[0]
    for member in partition.members:
        if member.ring_id != first.ring_id:
            return explain_ring_mismatch(first, member)
    senders = {member.node_id for member in partition.members}
    for node_id in partition.node_ids:
        listed = view.members.get(node_id)
        if listed is not None and node_id not in senders:
            return _explain_membership_mismatch(first, listed)
    return None


def _explain_membership_mismatch(sender: NodeView, listed: NodeView) -> Reason:
    """Describe a node that is in the sender's membership list, but did not send the same list."""
    if not listed.membership_list:
        return Reason(ReasonCode.MEMBERSHIP_MISSING, nodes=(listed.node_id,))
    if listed.ring_id != sender.ring_id:
        return explain_ring_mismatch(sender, listed)
    return make_reason(ReasonCode.MEMBERS_DIFFER, nodes=(sender.node_id, listed.node_id))


class _Rule(Enum):
    """The criterion that decided a comparison. The module docstring explains them."""

    MORE_THAN_HALF = auto()
    LESS_THAN_HALF = auto()
    SCORE = auto()
    CONNECTED = auto()
    KEEP_ACTIVE_PARTITION = auto()
    STEADY_LINK = auto()
    TIE_BREAKER = auto()
    CAME_FIRST = auto()


@dataclass(frozen=True, slots=True)
class _Comparison:
    """A partition's comparison with another, kept in order to explain its verdict."""

    rule: _Rule
    opponent: _Partition


class _Election:
    """Finds the winning partition, one node at a time, and explains the outcome."""

    def __init__(
        self, view: VotingView, config: frozenset[NodeId], previous_winner: frozenset[NodeId]
    ) -> None:
        self._view = view
        self._config = config
        self._previous_winner = previous_winner
        self._keep_active = all(member.keep_active_partition for member in view.members.values())
        self._tie_breaker_id = view.tie_breaker.choose_node(config)

        # The leading partition, and the node whose challenge put it in the lead.
        self._leader: _Partition | None = None
        self._leader_node_id: NodeId | None = None
        self._last_comparisons: dict[_Partition, _Comparison] = {}

    @property
    def winner(self) -> frozenset[NodeId]:
        """The nodes of the leading partition, or an empty set if there is none."""
        return frozenset() if self._leader is None else self._leader.node_ids

    def challenge(self, node_id: NodeId, partition: _Partition) -> None:
        """Compare a node's partition with the leader, and put it in the lead if it wins."""
        wins, rule = self._compare(node_id, partition)
        leader = self._leader
        # A minority is ruled out by its size alone, without regard to the leader.
        is_contest = leader is not partition and rule is not _Rule.LESS_THAN_HALF
        if leader is not None and is_contest:
            self._last_comparisons[partition] = _Comparison(rule, opponent=leader)
            self._last_comparisons[leader] = _Comparison(rule, opponent=partition)
        if wins:
            self._leader = partition
            self._leader_node_id = node_id

    def _compare(self, node_id: NodeId, partition: _Partition) -> tuple[bool, _Rule]:
        """Return whether the partition takes the lead, and the rule that decided it."""
        margin = self._majority_margin(partition)
        if margin > 0:
            return True, _Rule.MORE_THAN_HALF
        if margin < 0:
            return False, _Rule.LESS_THAN_HALF

        leader = self._leader
        if leader is None:
            return True, _Rule.CAME_FIRST
        if partition.score != leader.score:
            return partition.score > leader.score, _Rule.SCORE
        if len(partition.members) != len(leader.members):
            return len(partition.members) > len(leader.members), _Rule.CONNECTED

        was_active = node_id in self._previous_winner
        leader_was_active = self._leader_node_id in self._previous_winner
        if self._keep_active and was_active != leader_was_active:
            return was_active, _Rule.KEEP_ACTIVE_PARTITION

        is_steady = partition.node_ids.isdisjoint(self._view.unsteady)
        leader_is_steady = leader.node_ids.isdisjoint(self._view.unsteady)
        # Without keep-active-partition, this rule could take away a vote that was already granted.
        if self._keep_active and is_steady != leader_is_steady:
            return is_steady, _Rule.STEADY_LINK

        if self._tie_breaker_id in partition.node_ids:
            return True, _Rule.TIE_BREAKER
        if self._tie_breaker_id in leader.node_ids:
            return False, _Rule.TIE_BREAKER
        return False, _Rule.CAME_FIRST

    def _majority_margin(self, partition: _Partition) -> int:
        """Return a positive number for a majority, 0 for exactly half, and else a negative one."""
        return 2 * len(partition.node_ids) - len(self._config)

    def build_verdicts(self, partitions: list[_Partition]) -> dict[NodeId, Verdict]:
        """Return a verdict for each node in the view, in order of node ID."""
        not_reported = Verdict(Vote.NACK, Reason(ReasonCode.NOT_REPORTED))
        verdicts = dict.fromkeys(self._view.members, not_reported)
        half_count = sum(self._majority_margin(partition) == 0 for partition in partitions)
        for partition in partitions:
            vote = Vote.ACK if partition is self._leader else Vote.NACK
            verdict = Verdict(vote, self._explain(partition, half_count))
            for member in partition.members:
                verdicts[member.node_id] = verdict
        return verdicts

    def _explain(self, partition: _Partition, half_count: int) -> Reason:
        """Return why a partition won or lost, from the point of view of its nodes."""
        has_won = partition is self._leader
        margin = self._majority_margin(partition)
        if margin < 0:
            return self._explain_size(ReasonCode.TOO_FEW, partition)
        if margin > 0 and has_won:
            return self._explain_size(ReasonCode.ENOUGH, partition)
        comparison = self._last_comparisons.get(partition)
        if comparison is None:
            return Reason(ReasonCode.ONLY_HALF)

        opponent = comparison.opponent
        label = Reason(ReasonCode.ITS_HALF if margin == 0 else ReasonCode.ITS_PARTITION)
        opponent_label = self._label_opponent(opponent, half_count)
        if has_won:
            return self._explain_win(comparison.rule, partition, label, opponent, opponent_label)
        return self._explain_win(comparison.rule, opponent, opponent_label, partition, label)

    def _explain_size(self, code: ReasonCode, partition: _Partition) -> Reason:
        unconfigured = partition.node_ids - self._config
        return Reason(code, figures=(len(partition.node_ids), len(self._config), len(unconfigured)))

    def _label_opponent(self, opponent: _Partition, half_count: int) -> Reason:
        if half_count == 2 and self._majority_margin(opponent) == 0:
            return Reason(ReasonCode.OTHER_HALF)
        return make_reason(ReasonCode.PARTITION_OF, nodes=opponent.node_ids)

    def _explain_win(
        self,
        rule: _Rule,
        winner: _Partition,
        winner_label: Reason,
        loser: _Partition,
        loser_label: Reason,
    ) -> Reason:
        """Return why one partition beat the other.

        The labels name the two partitions in the sentence, such as "its half" and "the other half".
        """
        tie_breaker = (self._tie_breaker_id,)
        match rule:
            case _Rule.MORE_THAN_HALF:
                return make_reason(ReasonCode.MORE_THAN_HALF, winner_label)
            case _Rule.SCORE:
                return _explain_higher_score(winner, winner_label, loser, loser_label)
            case _Rule.CONNECTED:
                return make_reason(ReasonCode.MORE_CONNECTED_AT_TIE, winner_label, loser_label)
            case _Rule.KEEP_ACTIVE_PARTITION:
                return make_reason(ReasonCode.KEEPS_ACTIVE, winner_label)
            case _Rule.STEADY_LINK:
                return make_reason(ReasonCode.UNSTEADY_LINK, loser_label)
            case _Rule.TIE_BREAKER:
                return make_reason(ReasonCode.TIE_BREAKER, winner_label, nodes=tie_breaker)
            case _Rule.CAME_FIRST:
                return make_reason(ReasonCode.COMES_FIRST, winner_label, nodes=tie_breaker)
            case _Rule.LESS_THAN_HALF:
                raise AssertionError("a partition with less than half of the nodes is not compared")
            case _:
                assert_never(rule)


def _explain_higher_score(
    winner: _Partition, winner_label: Reason, loser: _Partition, loser_label: Reason
) -> Reason:
    """Return the simplest accurate explanation for a difference in score."""
    winner_results = {member.heuristics for member in winner.members}
    loser_results = {member.heuristics for member in loser.members}
    if winner_results | loser_results == {Heuristics.UNDEFINED}:
        return make_reason(ReasonCode.MORE_CONNECTED, winner_label, loser_label)
    if winner_results == {Heuristics.PASS} and Heuristics.PASS not in loser_results:
        return make_reason(ReasonCode.PASSED_HEURISTICS, winner_label, loser_label)
    return make_reason(
        ReasonCode.HIGHER_SCORE, winner_label, loser_label, figures=(winner.score, loser.score)
    )
