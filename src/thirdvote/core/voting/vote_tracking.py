"""Record the votes that we send, and what the nodes report in return.

Two records say whether a node may be quorate: the detailed one in `evidence`, and the simple,
independent one in `safety_check`. This module updates both from the messages of connected nodes.

Sending a NACK does not end a node's quorum, so a revocation is followed through these steps:

1. `record_membership`: usually, the node first reports a new ring, for which it needs a new vote.
   A vote can also be revoked within the same ring.
2. `send_vote`: we send the NACK in a VOTE_INFO message.
3. `record_confirmation`: the daemon answers, so it has passed the NACK to Corosync.
4. `record_quorum`: Corosync has acted on the NACK, and the node reports that it is inquorate.

An ACK takes the same steps, but the node counts as quorate from step 2 onwards.
"""

from __future__ import annotations

from thirdvote.core.voting.handover import ClusterContext
from thirdvote.core.voting.holder_registry import HolderRegistry
from thirdvote.core.voting.node import Node
from thirdvote.core.voting.release_rules import ReleaseRules
from thirdvote.core.voting.timing import RING_CHANGE_SKEW_S
from thirdvote.core.voting.view import Verdict
from thirdvote.types import NodeId, Vote


class VoteTracker:
    """Follows each vote of one cluster from the moment it is sent until it takes effect."""

    def __init__(
        self, context: ClusterContext, holders: HolderRegistry, rules: ReleaseRules
    ) -> None:
        self._context = context
        self._holders = holders
        self._rules = rules
        self._evidence = holders.evidence
        self._safety_check = holders.safety_check

    def send_vote(self, node: Node, verdict: Verdict, *, is_lone: bool = False) -> None:
        """Record and send an ACK or NACK. With `is_lone`, the ACK carries the lone lease."""
        self._evidence.get(node.node_id).on_vote_sent(verdict.vote, self._context.now)
        if verdict.vote is Vote.ACK:
            self._safety_check.mark_quorate(node.node_id)
        self.send_vote_info(node, verdict, is_lone=is_lone)

    def send_vote_info(self, node: Node, verdict: Verdict, *, is_lone: bool) -> None:
        """Send a vote without recording it as new, as is needed to change only the lease."""
        self._context.outbox.send_vote(node, verdict, is_lone=is_lone)
        if is_lone:
            self._holders.on_lone_lease_sent(node)

    def record_confirmation(self, node: Node) -> None:
        """Record that the node has answered the VOTE_INFO that carried its current vote."""
        now = self._context.now
        vote = Vote.ACK if node.nack_confirmed_at is None else Vote.NACK
        self._evidence.get(node.node_id).on_vote_confirmed(
            vote, now, had_ack=node.was_granted_in_ring
        )
        self._holders.on_polled(node)
        if vote is Vote.NACK:
            self._safety_check.on_nack_confirmed(node, self._holders.get_node_timing(node), now)

    def record_membership(self, node: Node) -> None:
        """Record that the node has reported a new ring."""
        now = self._context.now
        evidence = self._evidence.get(node.node_id)

        # After a ring change, Corosync waits up to sync_timeout for an active device to vote (the
        # "sync wait"). Only corosync-qdevice lets that wait run out: a daemon with a lease passes
        # a vote to Corosync earlier.
        was_voting = evidence.loss is None and evidence.has_polled and node.had_previous_membership
        if was_voting and node.session.lease is None:
            node.on_sync_wait()

        timing = self._holders.get_node_timing(node)
        configured = self._holders.configured
        are_winners_quorate = self._are_winners_quorate()
        accounted_for = {
            node_id
            for node_id in configured
            if self._rules.is_responsive(node_id)
            or (are_winners_quorate and self._evidence.get(node_id).is_known_inquorate)
        }
        self._evidence.on_membership(node, configured, accounted_for, now, timing.detection_time)
        self._holders.on_membership(node)
        self._safety_check.expire_at(node.node_id, now + timing.sync_timeout)

    def _are_winners_quorate(self) -> bool:
        """Return whether the last winners are certainly still quorate in a ring of their own.

        Then no other node has gained quorum in a ring that we have not seen: the others have too
        few votes among themselves, and a winner would have reported a ring with them. A grant
        alone does not show the former, because lms ignores how many votes a node has.
        """
        winners = self._holders.partition
        return bool(winners) and all(self._is_quorate_with(node_id, winners) for node_id in winners)

    def _is_quorate_with(self, node_id: NodeId, members: frozenset[NodeId]) -> bool:
        node = self._rules.get_responsive_node(node_id)
        if node is None or not node.quorate_in_ring or node.view.membership_list != members:
            return False
        # After a pause of the arbitrator, a silent node counts as responsive until a probe has
        # timed out. Its report is current only if its next echo is not overdue.
        return self._context.now < node.echo_expected_at + node.session.echo_interval_s

    def record_quorum(self, node: Node) -> None:
        """Record that the node has reported whether its Corosync is quorate."""
        now = self._context.now
        has_ring = node.membership_list is not None
        has_confirmed_nack = node.nack_confirmed_at is not None

        # "Not quorate" may have been sent before our last ACK took effect. It is final only if
        # the node has confirmed a NACK since, or was never sent an ACK in this ring.
        is_final = has_ring and (has_confirmed_nack or not node.was_granted_in_ring)
        self._evidence.on_quorum(
            node.node_id, now, has_lost_quorum=node.quorate_since_vote is False and is_final
        )

        if node.quorate_since_vote is False:
            self._safety_check.clear(node.node_id)
            # Quorum has ended although we have sent no vote, so the sync wait has run out.
            if node.in_sync_wait and node.needs_vote:
                self._record_sync_timeout(node)
            return

        may_have_vote = node.node_id in self._holders.by_node and not has_confirmed_nack
        if has_ring and may_have_vote:
            self._safety_check.mark_quorate(node.node_id)

    def _record_sync_timeout(self, node: Node) -> None:
        # All nodes have the same sync_timeout, so the nodes that were left out of this ring have
        # stopped waiting for their devices, too.
        now = self._context.now
        self._evidence.on_sync_timeout(node.ring_id, now)
        members = node.view.membership_list or frozenset()
        for node_id in self._holders.configured - members:
            self._safety_check.expire_at(node_id, now + RING_CHANGE_SKEW_S)
