"""Vote handover under the `stock` policy, which behaves like corosync-qnetd.

These strategies do not wait for the previous holders to lose quorum, so two partitions can be
quorate for a while. They still record the possible holders, in memory and in the ledger. Every
vote that may still count is therefore known after a change of policy or algorithm, even if no
node is connected at the time.
"""

from __future__ import annotations

from collections.abc import Collection

from thirdvote.core.model.reasons import Reason, ReasonCode, make_reason
from thirdvote.core.voting import ffsplit
from thirdvote.core.voting.handover import (
    NO_CHANGE_VERDICT,
    ClusterContext,
    HandoverStrategy,
    run_algorithm,
)
from thirdvote.core.voting.holder_registry import HolderRegistry
from thirdvote.core.voting.lms import VoteState
from thirdvote.core.voting.node import Node
from thirdvote.core.voting.view import Verdict
from thirdvote.types import NodeId, Vote


class ImmediateHandover(HandoverStrategy):
    """Base class for the strategies that record holders but do not wait for them."""

    def record_membership(self, node: Node) -> None:
        members = node.view.membership_list or frozenset()
        self.holders.evidence.get(node.node_id).on_ring_reported(node.ring_id.sequence, members)
        self.holders.on_membership(node)

    def record_holders(self) -> None:
        """Record every node that has reported a ring as a holder.

        Any of them may get the vote at any time, and we do not track when it loses quorum.
        """
        holders = self.holders
        now = self.context.now
        holders.evidence.on_tracking_gap(holders.configured | holders.by_node.keys(), now)
        for node in self.context.nodes.values():
            members = node.view.membership_list
            if members is not None:
                holders.add(node)
                holders.safety_check.mark_quorate(node.node_id)
            if node.has_vote and members:
                # Ring 0 stands for "unknown".
                holders.set_partition(members, 0, node.session.heartbeat_ms, now)
        holders.persist_if_changed(self.context.name, self.context.outbox)


class GrantAllHandover(ImmediateHandover):
    """The `test` algorithm, which grants the vote to every node. Never use it in production."""

    def on_membership_changed(self, node: Node) -> Verdict:
        return Verdict(Vote.ACK, Reason(ReasonCode.TEST))

    def on_ask_for_vote(self, node: Node) -> Verdict:
        return self.on_membership_changed(node)


class StockFfsplitHandover(ImmediateHandover):
    """ffsplit: deny the losers first, and grant the vote once all of them have answered.

    While the nodes contradict each other, no votes are sent. A loser that disconnects triggers a
    new decision, so the winners do not wait for a disconnected node.
    """

    def __init__(self, context: ClusterContext, holders: HolderRegistry) -> None:
        super().__init__(context, holders)
        self._last_winners = holders.partition
        # For each loser that has not answered yet, the sequence number of its VOTE_INFO.
        self._unconfirmed_nacks: dict[NodeId, int] = {}
        self._unsent_acks: dict[NodeId, Verdict] = {}

    def adopt_nodes(self) -> None:
        self._evaluate()

    def on_initial_config(self, node: Node) -> Verdict:
        return Verdict(Vote.ASK_LATER, Reason(ReasonCode.UNDECIDED))

    def on_config_changed(self, node: Node) -> Verdict:
        return self._evaluate()

    def on_membership_changed(self, node: Node) -> Verdict:
        return self._evaluate()

    def on_heuristics_changed(self, node: Node) -> Verdict:
        return self._evaluate()

    def on_nodes_lost(self, nodes: Collection[Node]) -> None:
        self._evaluate()

    def on_vote_info_reply(self, node: Node, sequence_number: int) -> None:
        # A late answer to an earlier VOTE_INFO does not confirm the current NACK.
        if self._unconfirmed_nacks.get(node.node_id) == sequence_number:
            del self._unconfirmed_nacks[node.node_id]
            self._grant_if_losers_confirmed()

    def get_delay_reason(self, node: Node) -> Reason | None:
        verdict = self._unsent_acks.get(node.node_id)
        if verdict is None:
            return None
        return make_reason(
            ReasonCode.AWAITING_LOSERS, verdict.reason, nodes=self._unconfirmed_nacks
        )

    def _evaluate(self) -> Verdict:
        """Start a new handover, and return the verdict for the reply to the current message."""
        self._unconfirmed_nacks = {}
        self._unsent_acks = {}
        decision = ffsplit.decide(self.context.build_view(), self._last_winners)
        if isinstance(decision, ffsplit.Undecided):
            return Verdict(Vote.WAIT_FOR_REPLY, decision.reason)

        self._last_winners = decision.winner
        for node_id, verdict in decision.verdicts.items():
            if verdict.vote is Vote.ACK:
                self._unsent_acks[node_id] = verdict
            else:
                loser = self.context.nodes[node_id]
                self._unconfirmed_nacks[node_id] = self.context.outbox.send_vote(loser, verdict)
        self._grant_if_losers_confirmed()
        return NO_CHANGE_VERDICT

    def _grant_if_losers_confirmed(self) -> None:
        if self._unconfirmed_nacks:
            return
        for node_id, verdict in self._unsent_acks.items():
            self.context.outbox.send_vote(self.context.nodes[node_id], verdict)
        self._unsent_acks = {}


class StockLmsHandover(ImmediateHandover):
    """lms: return the requester's vote in the reply, without waiting for any confirmation.

    Every other node whose vote changes gets a VOTE_INFO, the losers first. A node whose verdict
    is to wait keeps its vote until the others have reported what is missing.
    """

    def __init__(self, context: ClusterContext, holders: HolderRegistry) -> None:
        super().__init__(context, holders)
        # The last result of each node that has been evaluated since it joined.
        self._vote_states: dict[NodeId, VoteState] = {}

    def adopt_nodes(self) -> None:
        self._vote_states = {
            node.node_id: VoteState.ACK if node.has_vote else VoteState.NACK
            for node in self.context.nodes.values()
            if node.sent_verdict is not None
        }
        self._evaluate()

    def on_membership_changed(self, node: Node) -> Verdict:
        return self._evaluate(requester=node.node_id)

    def on_quorum_changed(self, node: Node) -> Verdict:
        return self._evaluate(requester=node.node_id)

    def on_ask_for_vote(self, node: Node) -> Verdict:
        return self._evaluate(requester=node.node_id)

    def on_heuristics_changed(self, node: Node) -> Verdict:
        return self._evaluate()

    def on_nodes_lost(self, nodes: Collection[Node]) -> None:
        for node in nodes:
            self._vote_states.pop(node.node_id, None)
        self._evaluate()

    def _evaluate(self, requester: NodeId | None = None) -> Verdict:
        """Send the changed votes of the other nodes, and return the requester's verdict."""
        decision = run_algorithm(
            self.context.algorithm,
            self.context.build_view(),
            last_winners=frozenset(),
            vote_states=self._vote_states,
            requester=requester,
        )
        self._vote_states = dict(decision.states)

        verdicts = decision.verdicts
        losers_first = sorted(verdicts, key=lambda node_id: verdicts[node_id].vote is Vote.ACK)
        for node_id in losers_first:
            if node_id != requester:
                self._send_if_changed(self.context.nodes[node_id], verdicts[node_id])
        return NO_CHANGE_VERDICT if requester is None else verdicts[requester]

    def _send_if_changed(self, node: Node, verdict: Verdict) -> None:
        if node.sent_verdict is not None and node.sent_verdict.vote is verdict.vote:
            node.on_new_reason(verdict)
        elif verdict.vote in (Vote.ACK, Vote.NACK):
            self.context.outbox.send_vote(node, verdict)


class StockTwoNodeLmsHandover(StockLmsHandover):
    """2nodelms: like lms, except that quorum reports and requests trigger no new decision."""

    def on_quorum_changed(self, node: Node) -> Verdict:
        return NO_CHANGE_VERDICT

    def on_ask_for_vote(self, node: Node) -> Verdict:
        if self._vote_states.get(node.node_id) in (VoteState.ACK, VoteState.NACK):
            return node.sent_verdict or NO_CHANGE_VERDICT
        return Verdict(Vote.ASK_LATER, Reason(ReasonCode.NOT_REPORTED))
