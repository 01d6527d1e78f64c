"""Explain the decisions of `SafeHandover` to people, in log events and in the cluster's status.

A failover from node 2 to node 1 logs a decision, a wait, and then an event about node 2:

    the vote goes to node 1: the other half is not connected
    the vote waits until 12:03:07 for node 2, which may still report quorum: silent since 12:02:51
    no longer delays the vote: silent since 12:02:51, so it can no longer report quorum

The status explains each *holder*, a node that may have the vote, and each *blocker*, a node that
the winners are waiting for.

Nothing in this module affects a vote.
"""

from __future__ import annotations

from thirdvote.core.model.events import EventKind
from thirdvote.core.model.reasons import Reason, ReasonCode, is_equivalent, make_reason
from thirdvote.core.voting.ha_guests import HaGuestRules, explain_awaited_node
from thirdvote.core.voting.handover import ClusterContext
from thirdvote.core.voting.holder import HolderKind
from thirdvote.core.voting.holder_registry import HolderRegistry
from thirdvote.core.voting.pending_grants import PendingGrants
from thirdvote.core.voting.release_rules import ReleaseRules
from thirdvote.core.voting.view import Verdict
from thirdvote.types import LogLevel, NodeId, Vote

# Why a node still counts as a holder or blocker, and until when (None if that is not known).
HolderExplanation = tuple[Reason, float | None]


class HandoverReporter:
    """Logs the decisions, waits and releases of one cluster, and explains its holders."""

    def __init__(
        self,
        context: ClusterContext,
        holders: HolderRegistry,
        rules: ReleaseRules,
        ha_rules: HaGuestRules,
    ) -> None:
        self._context = context
        self._holders = holders
        self._rules = rules
        self._ha_rules = ha_rules
        # What was logged last, so that only changes are logged.
        self._logged_winners: frozenset[NodeId] = frozenset()
        self._logged_wait: Reason | None = None

    def log_decision(self, verdicts: dict[NodeId, Verdict], pending: PendingGrants) -> None:
        """Log the winners and what they are waiting for, if either has changed."""
        winners = frozenset(
            node_id for node_id, verdict in verdicts.items() if verdict.vote is Vote.ACK
        )
        if winners and winners != self._logged_winners:
            self._logged_winners = winners
            reason = make_reason(ReasonCode.DECIDED, verdicts[min(winners)].reason, nodes=winners)
            self._context.emit(LogLevel.INFO, EventKind.DECIDED, reason)

        wait, _ = pending.longest_wait
        if wait is not None and not is_equivalent(wait, self._logged_wait):
            # FINAL_CHECK means that either the release rules have a bug, or a node is quorate
            # without the vote.
            codes = {blocker.reason.code for blocker in pending.iter_blockers()}
            level = LogLevel.ERROR if ReasonCode.FINAL_CHECK in codes else LogLevel.INFO
            self._context.emit(level, EventKind.HELD_BACK, make_reason(ReasonCode.HELD_BACK, wait))
        self._logged_wait = wait

    def log_release(self, node_id: NodeId, cause: Reason) -> None:
        reason = make_reason(ReasonCode.RELEASED, cause)
        self._context.emit(LogLevel.INFO, EventKind.RELEASED, reason, node_id)

    def explain_holders(self, pending: PendingGrants) -> dict[NodeId, HolderExplanation]:
        """Explain the holders and blockers that still count, in order of node ID."""
        # An overtaken holder has already been released by a fast handover.
        active_holders = {
            node_id
            for node_id, holder in self._holders.by_node.items()
            if holder.kind is not HolderKind.OVERTAKEN
        }
        ha_state_owners = self._ha_rules.find_state_owners(pending)

        explanations = {}
        with self._rules.reusing_lost_nodes():
            for node_id in sorted(pending.find_blocking_nodes() | active_holders):
                owns_ha_state = node_id in ha_state_owners
                explanation = self._explain_holder(node_id, pending, owns_ha_state=owns_ha_state)
                if explanation is not None:
                    explanations[node_id] = explanation
        return explanations

    def _explain_holder(
        self, node_id: NodeId, pending: PendingGrants, *, owns_ha_state: bool
    ) -> HolderExplanation | None:
        """Return why a holder still counts and until when, or None if it no longer does.

        `owns_ha_state` says that a winner waits because of HA guests, and that this node may have
        the only copy of /etc/pve that shows where they run.
        """
        node = self._context.nodes.get(node_id)
        if node is not None and not node.is_silent(self._context.now):
            if node.was_sent(Vote.ACK):
                return Reason(ReasonCode.HAS_VOTE), None
            if node_id in pending.reasons and not owns_ha_state:
                return Reason(ReasonCode.HAD_VOTE), None

        # If the node blocks no winner at present, report how it would block one.
        blocker = pending.get_blocker(node_id) or self._rules.find_blocker(node_id)
        awaits_fencing = blocker is not None and blocker.reason.code is ReasonCode.HA_GUESTS
        awaits_operator = owns_ha_state and not awaits_fencing
        if node is not None and awaits_operator:
            return explain_awaited_node(self._holders, pending.blockers.keys()), None
        if blocker is None:
            return None
        return blocker.reason, blocker.until
