"""Choose the partition that should have the vote, under the `safe` and `fast` policies.

The choice is up to the cluster's algorithm, but three kinds of connected nodes are hidden from it:

* A node that was removed from corosync.conf is denied the vote.
* A node that reports an old ring and does not respond gets no verdict at all.
* A *stale* partition, which may not know where HA guests are running (see `ha_guests`), is denied
  the vote if a *current* partition, one that is not stale, wins without it. Otherwise the algorithm
  runs a second time, with the stale partitions.

Before the tie-breaker decides, `link_test` checks that it does not favour a node with a bad link.

No vote is sent here. `SafeHandover` decides when the winners get their ACK.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.voting.ha_guests import HaGuestRules
from thirdvote.core.voting.handover import ClusterContext, run_algorithm
from thirdvote.core.voting.holder_registry import HolderRegistry
from thirdvote.core.voting.link_test import LinkTest
from thirdvote.core.voting.lms import Decision, VoteState
from thirdvote.core.voting.node import find_removed_nodes
from thirdvote.core.voting.view import Verdict, VotingView
from thirdvote.types import NodeId, Vote

STALE_PARTITION_VERDICT = Verdict(Vote.NACK, Reason(ReasonCode.OUT_OF_DATE))
CURRENT_PARTITION_VERDICT = Verdict(Vote.ACK, Reason(ReasonCode.UP_TO_DATE))
UNDECIDED_VERDICT = Verdict(Vote.WAIT_FOR_REPLY, Reason(ReasonCode.UNDECIDED))

# Reasons that claim that no rival is connected.
UNCONTESTED_REASONS = frozenset({ReasonCode.ONLY_HALF, ReasonCode.ONLY_PARTITION, ReasonCode.ALONE})


class WinnerSelector:
    """Runs the algorithm of one cluster, and keeps the state that it needs between runs."""

    def __init__(
        self, context: ClusterContext, holders: HolderRegistry, ha_rules: HaGuestRules
    ) -> None:
        self._context = context
        self._holders = holders
        self._ha_rules = ha_rules
        # The vote that each node actually has, as input for lms and 2nodelms.
        self._vote_states: dict[NodeId, VoteState] = {}
        self.link_test: LinkTest | None = None

    def mark_granted(self, node_id: NodeId) -> None:
        """Let the algorithm treat the node as one that has the vote."""
        self._vote_states[node_id] = VoteState.ACK

    def forget(self, node_id: NodeId) -> None:
        """Drop the state of a node that has disconnected."""
        self._vote_states.pop(node_id, None)

    def decide(self, requester: NodeId | None) -> dict[NodeId, Verdict]:
        """Run the algorithm, remember its results, and return the verdicts.

        Every connected node gets a verdict, except unresponsive ones that report an old ring.
        `requester` is the node whose message counts as a request for a vote, if any.
        """
        # A node that was removed from corosync.conf keeps reporting the old configuration. If the
        # algorithm saw it, the nodes would disagree forever.
        removed = find_removed_nodes(self._context.nodes.values())
        view = self._build_view(exclude=removed)
        verdicts = self._decide_preferring_current(view, requester)
        lossy_nodes = self._test_links_at_tie(view, verdicts)
        if lossy_nodes is None:
            verdicts = dict.fromkeys(view.members, UNDECIDED_VERDICT)
        elif lossy_nodes:
            view = replace(view, unsteady=lossy_nodes)
            verdicts = self._decide_preferring_current(view, requester)
        for node_id, reason in removed.items():
            verdicts[node_id] = Verdict(Vote.NACK, reason)
        return verdicts

    def _build_view(self, exclude: Collection[NodeId]) -> VotingView:
        now = self._context.now
        members = {}
        for node_id, node in self._context.nodes.items():
            # The algorithms can wait for the nodes to agree on their ring. Do not let them wait
            # for a node that reports an old ring and no longer responds.
            is_left_behind = node.behind_since is not None and node.is_unresponsive(now)
            if node_id not in exclude and not is_left_behind:
                members[node_id] = node.view

        # If a flapping node won a tie, the healthy one would be stale when that link fails again.
        unsteady = frozenset(
            node_id
            for node_id, node in self._context.nodes.items()
            if node.is_ring_after_outage and self._holders.has_stale_rule
        )
        return VotingView(members, self._context.tie_breaker, unsteady)

    def _test_links_at_tie(
        self, view: VotingView, verdicts: dict[NodeId, Verdict]
    ) -> frozenset[NodeId] | None:
        """Return the winners that have failed a link test, or None while that test runs."""
        # Without keep-active-partition, ffsplit would ignore the result.
        needs_test = (
            self._holders.has_stale_rule
            and any(verdict.reason.code is ReasonCode.TIE_BREAKER for verdict in verdicts.values())
            and all(member.keep_active_partition for member in view.members.values())
        )
        if not needs_test:
            self.link_test = None
            return frozenset()

        if self.link_test is None:
            self.link_test = LinkTest(self._context)
        nodes = [self._context.nodes[node_id] for node_id in verdicts]
        self.link_test.advance(
            favoured=[node for node in nodes if verdicts[node.node_id].vote is Vote.ACK],
            rivals=[node for node in nodes if verdicts[node.node_id].vote is Vote.NACK],
        )
        return self.link_test.lossy_nodes

    def _decide_preferring_current(
        self, view: VotingView, requester: NodeId | None
    ) -> dict[NodeId, Verdict]:
        """Decide without the stale partitions first, and with them if that yields no winner."""
        stale_partitions = self._ha_rules.find_stale_partitions()
        current_members = {
            node_id: member
            for node_id, member in view.members.items()
            if member.membership_list not in stale_partitions
        }
        decision = self._run_algorithm(replace(view, members=current_members), requester)

        has_winner = any(verdict.vote is Vote.ACK for verdict in decision.verdicts.values())
        if stale_partitions and not has_winner:
            # No current partition can win, so let the stale ones compete. A stale winner is still
            # subject to `HaGuestRules.find_blocker`.
            decision = self._run_algorithm(view, requester)

        # A winner may have to wait, so its ACK is recorded later, by `mark_granted`.
        for node_id, state in decision.states.items():
            if state is not VoteState.ACK:
                self._vote_states[node_id] = state

        verdicts = dict.fromkeys(view.members, STALE_PARTITION_VERDICT) | decision.verdicts
        if stale_partitions and has_winner:
            # The algorithm never saw the stale partitions, so "the only partition" would be
            # a misleading reason.
            for node_id, verdict in decision.verdicts.items():
                if verdict.vote is Vote.ACK and verdict.reason.code in UNCONTESTED_REASONS:
                    verdicts[node_id] = CURRENT_PARTITION_VERDICT
        return verdicts

    def _run_algorithm(self, view: VotingView, requester: NodeId | None) -> Decision:
        if requester not in view.members:
            requester = None
        return run_algorithm(
            self._context.algorithm, view, self._holders.partition, self._vote_states, requester
        )
