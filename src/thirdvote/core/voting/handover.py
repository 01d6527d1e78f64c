"""The interface for moving the vote between the nodes of a cluster.

An *algorithm* (ffsplit, lms or 2nodelms) chooses the nodes that should have the vote. A *handover
strategy* turns that choice into messages: it decides which node is sent which vote, and when.
`safe_handover` implements the `safe` and `fast` policies, and `stock_handover` behaves like
corosync-qnetd.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import assert_never

from thirdvote.core.model.events import EventKind
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.protocol.errors import UnsupportedForAlgorithm
from thirdvote.core.voting import ffsplit, lms, two_node_lms
from thirdvote.core.voting.holder_registry import HolderRegistry
from thirdvote.core.voting.lms import Decision, VoteState
from thirdvote.core.voting.node import Node
from thirdvote.core.voting.outbox import Outbox
from thirdvote.core.voting.view import Verdict, VotingView
from thirdvote.types import Algorithm, ClusterName, LogLevel, NodeId, TieBreaker, Vote

# The reply that leaves the node's vote unchanged.
NO_CHANGE_VERDICT = Verdict(Vote.NO_CHANGE, Reason(ReasonCode.NOT_ASKED))


@dataclass(slots=True)
class ClusterContext:
    """The state that a cluster shares with its handover strategy."""

    name: ClusterName
    algorithm: Algorithm
    tie_breaker: TieBreaker
    outbox: Outbox
    # The connected nodes, in order of node ID.
    nodes: dict[NodeId, Node] = field(default_factory=dict)

    @property
    def now(self) -> float:
        """The time of the event that is being handled."""
        return self.outbox.now

    def build_view(self) -> VotingView:
        """Return all connected nodes as input for an algorithm."""
        members = {node_id: node.view for node_id, node in self.nodes.items()}
        return VotingView(members, self.tie_breaker)

    def emit(
        self, level: LogLevel, kind: EventKind, reason: Reason, node_id: NodeId | None = None
    ) -> None:
        """Log an event for this cluster."""
        self.outbox.emit_cluster_event(level, kind, reason, self.name, node_id)


def run_algorithm(
    algorithm: Algorithm,
    view: VotingView,
    last_winners: frozenset[NodeId],
    vote_states: Mapping[NodeId, VoteState],
    requester: NodeId | None,
) -> Decision:
    """Return the algorithm's decision for the nodes in `view`.

    ffsplit uses `last_winners`, the partition that was granted the vote last. lms and 2nodelms
    use `vote_states`, the last result of each node, and `requester`, the node whose message
    prompted the decision.

    Raises:
        ValueError: For the `test` algorithm, which makes no decisions.
    """
    match algorithm:
        case Algorithm.FFSPLIT:
            decision = ffsplit.decide(view, last_winners)
            if isinstance(decision, ffsplit.Undecided):
                verdict = Verdict(Vote.WAIT_FOR_REPLY, decision.reason)
                return Decision({}, dict.fromkeys(view.members, verdict))
            return Decision({}, decision.verdicts)
        case Algorithm.LMS:
            return lms.decide(view, vote_states, requester)
        case Algorithm.TWO_NODE_LMS:
            return two_node_lms.decide(view, vote_states, requester)
        case Algorithm.TEST:
            raise ValueError("algorithm test gives the vote to everybody, and asks nobody")
        case _:
            assert_never(algorithm)


class HandoverStrategy:
    """Base class for the strategies that send the votes of one cluster.

    The cluster stores the contents of a message before it calls the handler, so decisions already
    include them. A handler that returns a `Verdict` returns the vote for the reply to the sender.
    By default, the sender keeps its vote and no other node is sent anything.

    Attributes:
        holders: The nodes that may still be quorate through an earlier vote.
        deadline: When `on_timer` must be called at the latest, or None if it need not be.
    """

    deadline: float | None = None

    def __init__(self, context: ClusterContext, holders: HolderRegistry) -> None:
        self.context = context
        self.holders = holders

    def adopt_nodes(self) -> None:
        """Take over the nodes that connected under another policy."""

    def on_policy_changed(self) -> None:
        """Handle new settings, which are already in `holders.policy`."""

    def on_joined(self, node: Node) -> None:
        """Handle a node that has connected, but has not reported anything yet."""

    def record_membership(self, node: Node) -> None:
        """Record the node's new ring. This is called before `on_membership_changed`."""

    def on_initial_config(self, node: Node) -> Verdict:
        """Handle a configuration that is flagged as initial. A daemon may send several."""
        return self.on_config_changed(node)

    def on_config_changed(self, node: Node) -> Verdict:
        return NO_CHANGE_VERDICT

    def on_membership_changed(self, node: Node) -> Verdict:
        return NO_CHANGE_VERDICT

    def on_quorum_changed(self, node: Node) -> Verdict:
        return NO_CHANGE_VERDICT

    def on_heuristics_changed(self, node: Node) -> Verdict:
        return NO_CHANGE_VERDICT

    def on_ask_for_vote(self, node: Node) -> Verdict:
        """Handle an explicit request for the vote.

        Raises:
            UnsupportedForAlgorithm: If the cluster's algorithm does not answer such requests.
        """
        algorithm = self.context.algorithm.name.lower()
        raise UnsupportedForAlgorithm(
            f"node {node.node_id} asked for its vote, which {algorithm} does not answer"
        )

    def on_nodes_lost(self, nodes: Collection[Node]) -> None:
        """Handle disconnected nodes, which have already been removed from `context.nodes`."""

    def on_vote_info_reply(self, node: Node, sequence_number: int) -> None:
        """Handle the node's answer to a vote or a probe."""

    def on_persisted(self) -> None:
        """Handle the end of a ledger write, successful or not."""

    def on_tcp_ack_checked(self, node: Node) -> None:
        """Handle the result of checking whether the node's kernel has acknowledged all data."""

    def on_timer(self) -> None:
        """Do whatever is due at `deadline`."""

    def release(self, node_ids: frozenset[NodeId]) -> None:
        """Apply the operator's confirmation that these nodes are off.

        A node that is still talking to us is not treated as off.
        """

    def record_holders(self) -> None:
        """Write the possible holders to the ledger, if the strategy does not do so as it grants."""

    def get_delay_reason(self, node: Node) -> Reason | None:
        """Return why a winner has not been sent its vote yet, or None if it is not waiting."""
        return None
