"""A cluster with at least one connected node.

`Cluster` validates its nodes' messages, stores what they report, and replies. It leaves the votes
to a `HandoverStrategy`, which depends on the cluster's policy:

* Under `safe` and `fast`, `SafeHandover` delays a grant while other nodes may still be quorate.
  `fast` does not wait for a lost node whose ring is known to be gone.
* Under `stock`, the vote moves without that wait, as it does with corosync-qnetd.

The *holders*, nodes that may still be quorate through an earlier vote, are tracked in a
`HolderRegistry`, which outlives both the strategy and the `Cluster`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import assert_never

from thirdvote.core.model.event_details import EventDetails
from thirdvote.core.model.events import EventKind
from thirdvote.core.model.reasons import Reason, ReasonCode, make_reason
from thirdvote.core.protocol import messages
from thirdvote.core.protocol.errors import (
    InvalidConfigList,
    InvalidMembershipList,
    ProtocolError,
    ReplyCode,
    UnsupportedAlgorithm,
)
from thirdvote.core.protocol.messages import NodeList
from thirdvote.core.protocol.server_session import explain_error_code
from thirdvote.core.settings import ClusterPolicy
from thirdvote.core.voting import stock_handover
from thirdvote.core.voting.handover import ClusterContext, HandoverStrategy
from thirdvote.core.voting.holder import LossKind, NodeLoss
from thirdvote.core.voting.holder_registry import HolderRegistry
from thirdvote.core.voting.liveness import detect_proxy
from thirdvote.core.voting.node import Node
from thirdvote.core.voting.outbox import Outbox
from thirdvote.core.voting.safe_handover import SafeHandover
from thirdvote.core.voting.timing import MIN_DETECTION_TOKENS
from thirdvote.core.voting.view import Verdict
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Handover,
    Heuristics,
    LogLevel,
    NodeId,
    NodeListType,
    TieBreaker,
    Vote,
)

LISTS_MISSING_VERDICT = Verdict(Vote.ASK_LATER, Reason(ReasonCode.LISTS_MISSING))

_CONFIG_LIST_TYPES = (NodeListType.INITIAL_CONFIG, NodeListType.CHANGED_CONFIG)

_STOCK_HANDOVERS: Mapping[Algorithm, type[stock_handover.ImmediateHandover]] = {
    Algorithm.TEST: stock_handover.GrantAllHandover,
    Algorithm.FFSPLIT: stock_handover.StockFfsplitHandover,
    Algorithm.TWO_NODE_LMS: stock_handover.StockTwoNodeLmsHandover,
    Algorithm.LMS: stock_handover.StockLmsHandover,
}

ClusterRequest = (
    messages.NodeList
    | messages.VoteInfoReply
    | messages.SetOption
    | messages.HeuristicsChange
    | messages.AskForVote
)


class Cluster:
    """The connected nodes of one cluster, and the strategy that hands out its vote.

    The first node to join sets the algorithm and the tie-breaker. All others must match them.
    """

    def __init__(
        self,
        name: ClusterName,
        algorithm: Algorithm,
        tie_breaker: TieBreaker,
        holders: HolderRegistry,
        policy: ClusterPolicy,
        outbox: Outbox,
    ) -> None:
        self.name = name
        self.algorithm = algorithm
        self.tie_breaker = tie_breaker
        self.holders = holders
        self._outbox = outbox
        self._context = ClusterContext(name, algorithm, tie_breaker, outbox)
        # The connected nodes, sorted by ID. The handover shares this dict, so change it in place.
        self.nodes = self._context.nodes
        holders.reconfigure(algorithm, policy)
        self.handover = self._create_handover()

    @property
    def safe_handover(self) -> SafeHandover | None:
        """The current strategy if it is a `SafeHandover`, or else None."""
        return self.handover if isinstance(self.handover, SafeHandover) else None

    @property
    def size(self) -> int:
        """The number of connected or of configured nodes, whichever is larger."""
        return max(len(self.nodes), len(self.holders.configured))

    def set_policy(self, policy: ClusterPolicy) -> None:
        """Apply a new policy. The holders are kept, because their votes may still count."""
        self.holders.reconfigure(self.algorithm, policy)
        for node in self.nodes.values():
            node.on_path_reported(is_direct=policy.direct is True)
        self._presume_holders_if_needed()
        self.handover.on_policy_changed()
        self._switch_handover_if_needed()

    def on_persisted(self) -> None:
        """Resume whatever waited for a ledger write, which has now succeeded or failed."""
        self.handover.on_persisted()
        self._switch_handover_if_needed()

    @property
    def _needs_safe_handover(self) -> bool:
        """Whether the policy and the algorithm require grants to wait for earlier holders."""
        return (
            self.holders.policy.handover is not Handover.STOCK
            and self.algorithm is not Algorithm.TEST
        )

    def _create_handover(self) -> HandoverStrategy:
        if self._needs_safe_handover:
            return SafeHandover(self._context, self.holders)
        return _STOCK_HANDOVERS[self.algorithm](self._context, self.holders)

    def _switch_handover_if_needed(self) -> None:
        """Replace the strategy if it no longer matches the policy."""
        is_safe = self.safe_handover is not None
        if is_safe == self._needs_safe_handover:
            return
        if is_safe and not self.holders.is_persisted:
            # A stock strategy does not wait for the ledger, so every node that it might grant the
            # vote must be on record first. `on_persisted` tries again.
            return

        self.handover = self._create_handover()
        # The old strategy may have been withholding echo replies.
        for node in self.nodes.values():
            self._outbox.send_echo_reply(node)
        self.handover.adopt_nodes()
        self.handover.record_holders()

    def _presume_holders_if_needed(self) -> None:
        """Make all configured nodes holders if any of them could have a vote that is not on record.

        That is the case if the ledger is incomplete, or if grants do not wait for the ledger.
        """
        if self.holders.unrecorded_loss is not None or not self._needs_safe_handover:
            heartbeat_ms = max(node.session.heartbeat_ms for node in self.nodes.values())
            self.holders.presume_all(heartbeat_ms)

    def check_admission(
        self, node_id: NodeId, algorithm: int, tie_breaker: TieBreaker
    ) -> ReplyCode:
        """Return NO_ERROR if such a node may join, or else the error code for its INIT."""
        if tie_breaker != self.tie_breaker:
            return ReplyCode.TIE_BREAKER_DIFFERS
        if algorithm != self.algorithm:
            return ReplyCode.ALGORITHM_DIFFERS
        if node_id in self.nodes:
            return ReplyCode.DUPLICATE_NODE_ID
        return ReplyCode.NO_ERROR

    def add_node(self, node: Node) -> None:
        """Add a node that has been admitted."""
        self.holders.certificates.add(node.certificate, self.nodes.values())
        detect_proxy(node, self.nodes.values())
        node.on_path_reported(is_direct=self.holders.policy.direct is True)

        # The algorithms rely on seeing the nodes in order of ID.
        self.nodes[node.node_id] = node
        sorted_nodes = sorted(self.nodes.items())
        self.nodes.clear()
        self.nodes.update(sorted_nodes)
        self.handover.on_joined(node)

    def remove_nodes(self, lost_nodes: Collection[tuple[Node, NodeLoss]]) -> None:
        """Remove nodes, record how each was lost, and evaluate the votes once without them."""
        for node, loss in lost_nodes:
            del self.nodes[node.node_id]
            self.holders.on_lost(node, loss)
        self._update_configured()
        self.handover.on_nodes_lost([node for node, _ in lost_nodes])
        self.handover.record_holders()

    def mark_foreign_certificate(self, node: Node, certificate: bytes) -> list[Node]:
        """Resolve a clash between `node` and a node with the same ID and another certificate.

        The newer of the two certificates is marked as belonging to another cluster. Returns the
        connected nodes that use it, for the caller to disconnect.
        """
        foreign = self.holders.certificates.mark_newer_as_foreign(node.certificate, certificate)
        self.handover.record_holders()
        return [other for other in self.nodes.values() if other.certificate == foreign]

    def _update_configured(self) -> None:
        """Recompute the set of configured nodes, and drop the evidence about unrelated nodes."""
        config_lists = (node.view.config_list or () for node in self.nodes.values())
        self.holders.set_configured(frozenset[NodeId]().union(*config_lists), self.nodes.keys())

    def handle_request(self, node: Node, request: ClusterRequest, max_nodes: int) -> None:
        """Apply a node's message, let the strategy evaluate the votes, and reply.

        An invalid message gets an error reply, and its content is ignored.
        """
        try:
            match request:
                case messages.NodeList():
                    self._validate_size(node, request, max_nodes)
                    _validate_for_algorithm(self.algorithm, node.node_id, request)
                    self._handle_node_list(node, request)
                case messages.VoteInfoReply():
                    self._handle_vote_info_reply(node, request)
                case messages.SetOption():
                    self._handle_set_option(node, request)
                case messages.HeuristicsChange():
                    self._handle_heuristics_change(node, request)
                case messages.AskForVote():
                    self._handle_ask_for_vote(node, request)
                case _:
                    assert_never(request)
        except ProtocolError as error:
            self._send_error(node, request, error)
        else:
            self.handover.record_holders()

    def _send_error(self, node: Node, request: ClusterRequest, error: ProtocolError) -> None:
        node.on_error_sent()
        cause = explain_error_code(error.code, str(error))
        reason = make_reason(ReasonCode.ERROR_SENT, cause, figures=(int(error.code),))
        self._outbox.emit_node_event(LogLevel.WARNING, EventKind.PROTOCOL_ERROR, reason, node)
        reply = messages.ServerError(request.sequence_number, error.code)
        self._outbox.send(node.connection, reply)

    def _validate_size(self, node: Node, message: NodeList, max_nodes: int) -> None:
        """Raise a ProtocolError if the list would give the cluster more than `max_nodes` nodes.

        The cost of a decision is quadratic in the number of listed nodes, connected or not.
        """
        if message.list_type is NodeListType.QUORUM:
            # The entries of a quorum list are not used.
            return
        node_ids = {entry.node_id for entry in message.nodes}
        if message.list_type in _CONFIG_LIST_TYPES:
            # The configured nodes are the union of all nodes' configuration lists.
            for other in self.nodes.values():
                if other is not node:
                    node_ids.update(other.view.config_list or ())
        if len(node_ids) > max_nodes:
            raise _invalid_list_error(
                message,
                f"the cluster names {len(node_ids)} nodes, "
                f"and the limit nodes-per-cluster is {max_nodes}",
            )

    def _handle_node_list(self, node: Node, message: NodeList) -> None:
        assert message.list_type is not None
        match message.list_type:
            case NodeListType.INITIAL_CONFIG | NodeListType.CHANGED_CONFIG:
                verdict = self._handle_config_list(node, message)
            case NodeListType.MEMBERSHIP:
                verdict = self._handle_membership_list(node, message)
            case NodeListType.QUORUM:
                verdict = self._handle_quorum_list(node, message)
            case _:
                assert_never(message.list_type)
        reply = messages.NodeListReply(
            message.sequence_number, message.list_type, node.ring_id, verdict.vote
        )
        self._outbox.send_reply(node, verdict, reply)

    def _handle_config_list(self, node: Node, message: NodeList) -> Verdict:
        previous_ids = node.view.config_list or frozenset()
        node.on_config(message.nodes, message.config_version)
        if node.membership_list and previous_ids.difference(node.view.config_list or ()):
            # Deleting a node that is off forms no new ring, so reports would keep expecting it.
            self._emit_ring_change(node)
        self.holders.on_config(node, has_version=message.config_version is not None)
        self._update_configured()
        self._presume_holders_if_needed()
        if message.list_type is NodeListType.INITIAL_CONFIG:
            return self._decide_if_ready(node, self.handover.on_initial_config)
        return self._decide_if_ready(node, self.handover.on_config_changed)

    def _handle_membership_list(self, node: Node, message: NodeList) -> Verdict:
        assert message.ring_id is not None
        heuristics = message.heuristics or Heuristics.UNDEFINED
        node.on_membership(message.nodes, message.ring_id, heuristics)
        self._emit_ring_change(node)
        # The new ring is evidence about the other nodes, even if nothing can be decided yet.
        self.handover.record_membership(node)
        return self._decide_if_ready(node, self.handover.on_membership_changed)

    def _emit_ring_change(self, node: Node) -> None:
        holders = self.holders
        token_ms = holders.policy.told_token_ms or 1_000 * holders.get_node_timing(node).token
        details = EventDetails(
            members=tuple(sorted(node.view.membership_list or ())),
            configured=tuple(sorted(node.view.config_list or ())),
            detection_s=MIN_DETECTION_TOKENS * token_ms / 1_000,
        )
        reason = Reason(ReasonCode.RING, details.members, detail=str(node.ring_id))
        self._outbox.emit_node_event(LogLevel.INFO, EventKind.CHANGED, reason, node, details)

    def _handle_quorum_list(self, node: Node, message: NodeList) -> Verdict:
        has_changed = node.on_quorum(message.quorate)
        if has_changed:
            reason = Reason(ReasonCode.QUORUM if message.quorate else ReasonCode.NO_QUORUM)
            details = EventDetails(quorate=message.quorate)
            self._outbox.emit_node_event(LogLevel.INFO, EventKind.QUORUM, reason, node, details)
        return self.handover.on_quorum_changed(node)

    def _decide_if_ready(self, node: Node, decide: Callable[[Node], Verdict]) -> Verdict:
        """Return `decide(node)`, or ASK_LATER if ffsplit still lacks one of the node's lists."""
        lacks_list = node.config_list is None or node.membership_list is None
        if self.algorithm is Algorithm.FFSPLIT and lacks_list:
            return LISTS_MISSING_VERDICT
        return decide(node)

    def _handle_vote_info_reply(self, node: Node, message: messages.VoteInfoReply) -> None:
        assert message.sequence_number is not None
        node.on_vote_info_reply(message.sequence_number, self._outbox.now)
        self.holders.on_reply(node)
        self.handover.on_vote_info_reply(node, message.sequence_number)

    def _handle_set_option(self, node: Node, message: messages.SetOption) -> None:
        if message.keep_active_partition is not None:
            node.on_keep_active_partition(enabled=message.keep_active_partition)
        session = node.session
        arbitrators = session.arbitrators() if session.supports_discovery else None
        reply = messages.SetOptionReply(
            message.sequence_number,
            message.heartbeat_ms,
            message.keep_active_partition,
            arbitrators or (),
        )
        self._outbox.send(node.connection, reply)

    def _handle_heuristics_change(self, node: Node, message: messages.HeuristicsChange) -> None:
        assert message.heuristics is not None
        node.on_heuristics(message.heuristics)
        self.holders.on_heuristics(node)
        reason = Reason(ReasonCode.HEURISTICS, detail=message.heuristics.name.lower())
        self._outbox.emit_node_event(LogLevel.INFO, EventKind.CHANGED, reason, node)
        verdict = self._decide_if_ready(node, self.handover.on_heuristics_changed)
        reply = messages.HeuristicsChangeReply(
            message.sequence_number, verdict.vote, node.ring_id, message.heuristics
        )
        self._outbox.send_reply(node, verdict, reply)

    def _handle_ask_for_vote(self, node: Node, message: messages.AskForVote) -> None:
        verdict = self.handover.on_ask_for_vote(node)
        reply = messages.AskForVoteReply(message.sequence_number, verdict.vote, node.ring_id)
        self._outbox.send_reply(node, verdict, reply)

    def find_missing_nodes(self) -> tuple[NodeId, ...]:
        """Return the configured nodes that are not connected, in order of ID."""
        return tuple(sorted(self.holders.configured - self.nodes.keys()))

    def find_possibly_down_nodes(self) -> tuple[NodeId, ...]:
        """Return the missing nodes that may be down, although others still list them as members.

        Corosync takes several seconds to notice a loss, so a membership list can be out of date.
        """
        losses = self.holders.evidence.find_observed_losses()
        return tuple(
            node_id
            for node_id in self.find_missing_nodes()
            if node_id in losses and self._may_be_down_unnoticed(node_id, losses[node_id])
        )

    def _may_be_down_unnoticed(self, node_id: NodeId, loss: NodeLoss) -> bool:
        """Return whether the nodes that still list this one may not have noticed its failure yet.

        If one of them sends a message after the time that Corosync needs to notice a loss, and
        still lists the node, then the node is up and has only lost its connection to us.
        """
        reporters = [
            node for node in self.nodes.values() if node_id in (node.view.membership_list or ())
        ]
        # An attempt to connect shows that the node has outlived the loss.
        if not reporters or self.holders.evidence.get(node_id).is_last_contact_an_attempt:
            return False
        # The other kinds of loss show that the host's kernel was running, unless a proxy closed
        # the connection or acknowledged data in its place.
        has_proxy = any(node.through_proxy and not node.is_direct for node in reporters)
        if not has_proxy and loss.kind not in (LossKind.SILENT, LossKind.DROPPED):
            return False
        # The node may have failed as late as one heartbeat after its last sign of life.
        timings = [self.holders.get_node_timing(node) for node in reporters]
        detection_s = max(timing.heartbeat + timing.detection_time for timing in timings)
        detected_by = (loss.last_alive_at or 0.0) + detection_s
        return not any(node.session.last_message_at > detected_by for node in reporters)

    def summarize(self) -> Reason:
        """Describe which nodes have the vote, and which are missing."""
        granted = [node.node_id for node in self.nodes.values() if node.has_vote]
        missing = self.find_missing_nodes()
        all_granted = bool(granted) and len(granted) == len(self.nodes)
        if all_granted and not missing:
            return Reason(ReasonCode.ALL_HAVE_VOTE)
        code = ReasonCode.SOME_HAVE_VOTE if granted else ReasonCode.NOBODY_HAS_VOTE
        if missing:
            return make_reason(code, make_reason(ReasonCode.NODES, nodes=missing), nodes=granted)
        return make_reason(code, nodes=granted)

    def explain_vote(self, node: Node) -> Reason:
        """Return why the node has the vote, lacks it, or is waiting for it."""
        delay_reason = self.handover.get_delay_reason(node)
        if delay_reason is not None:
            return delay_reason
        if node.sent_verdict is None:
            return Reason(ReasonCode.NOT_REPORTED)
        return node.sent_verdict.reason


def _validate_for_algorithm(algorithm: Algorithm, sender: NodeId, message: NodeList) -> None:
    """Raise a ProtocolError if the algorithm cannot work with this list."""
    node_ids = {entry.node_id for entry in message.nodes}

    # ffsplit's test for agreement assumes that each list includes its sender.
    needs_sender = algorithm is Algorithm.FFSPLIT and message.list_type is not NodeListType.QUORUM
    if needs_sender and sender not in node_ids:
        raise _invalid_list_error(
            message, f"the list of {len(message.nodes)} nodes lacks node {sender}, which sent it"
        )

    needs_two = algorithm is Algorithm.TWO_NODE_LMS and message.list_type in _CONFIG_LIST_TYPES
    if needs_two and len(node_ids) != 2:
        raise UnsupportedAlgorithm(
            f"2nodelms is for exactly two nodes, the configuration has {len(node_ids)}"
        )


def _invalid_list_error(message: NodeList, text: str) -> ProtocolError:
    if message.list_type in _CONFIG_LIST_TYPES:
        return InvalidConfigList(text)
    return InvalidMembershipList(text)
