"""Collect the effects of one step of the voting state machine, in order.

Votes, probes and echo replies are sent through `Outbox` methods that also record them on the
`Node`. This keeps a node's state in line with the messages that it was sent.
"""

from __future__ import annotations

from thirdvote.core.model.event_details import NO_DETAILS, EventDetails
from thirdvote.core.model.events import EventKind
from thirdvote.core.model.reasons import Reason, ReasonCode, make_reason
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import EchoReply, ServerMessage, VoteInfo
from thirdvote.core.voting.interface import (
    CheckTcpAck,
    ClusterRecord,
    Effect,
    EmitEvent,
    Persist,
    Send,
)
from thirdvote.core.voting.node import Node
from thirdvote.core.voting.view import Verdict
from thirdvote.types import ClusterName, LogLevel, NodeId, Vote

_VOTE_REASON_CODES = {
    Vote.ACK: ReasonCode.VOTE,
    Vote.NACK: ReasonCode.NO_VOTE,
    Vote.ASK_LATER: ReasonCode.NO_DECISION,
    Vote.WAIT_FOR_REPLY: ReasonCode.WAITING,
}


class Outbox:
    """The effects of the current step, and its time. All clusters share one outbox."""

    def __init__(self) -> None:
        self.now = 0.0
        self.effects: list[Effect] = []
        # The cluster that each unfinished ledger write belongs to.
        self.cluster_by_ticket: dict[int, ClusterName] = {}
        self._last_ticket = 0

    def drain(self) -> list[Effect]:
        """Return the collected effects, and start a new list."""
        effects = self.effects
        self.effects = []
        return effects

    def send(self, connection: int, message: ServerMessage) -> None:
        """Send a message without recording it on a node. For votes, use the methods below."""
        self.effects.append(Send(connection, encode(message)))

    def send_vote(self, node: Node, verdict: Verdict, *, is_lone: bool = False) -> int:
        """Send a vote in a VOTE_INFO, which the node must answer, and return its sequence number.

        `is_lone` adds the extended lease of an unopposed partition.
        """
        self._record_vote(node, verdict)
        return self._send_vote_info(node, verdict.vote, is_lone=is_lone)

    def send_reply(self, node: Node, verdict: Verdict, message: ServerMessage) -> None:
        """Send a reply that contains the verdict's vote. The node does not confirm such a vote."""
        self._record_vote(node, verdict)
        self.send(node.connection, message)

    def send_echo_reply(self, node: Node) -> None:
        """Answer the node's pending echo, if it has one."""
        if node.pending_echo is not None:
            self.send(node.connection, EchoReply(node.pending_echo.body))
            node.on_echo_answered(self.now)

    def probe(self, node: Node) -> None:
        """Send a VOTE_INFO that leaves the vote unchanged, to test whether the node responds.

        This does nothing until the node has reported a membership, as it expects none before then.
        """
        if node.membership_list is not None:
            self._send_vote_info(node, Vote.NO_CHANGE)

    def _send_vote_info(self, node: Node, vote: Vote, *, is_lone: bool = False) -> int:
        # A TCP check covers all data sent so far. So find out whether our last echo reply arrived
        # before adding a message that might never be acknowledged.
        can_check = node.unanswered_since is None and not node.tcp_ack_check_pending
        if node.echo_reply_unconfirmed and can_check:
            self.check_tcp_ack(node)

        node.on_vote_info_sent(vote, self.now, is_lone=is_lone)
        lone_lease_ms = node.lease.lease_ms if is_lone and node.lease is not None else None
        message = VoteInfo(node.vote_info_number, vote, node.ring_id, lone_lease_ms)
        self.send(node.connection, message)
        return node.vote_info_number

    def _record_vote(self, node: Node, verdict: Verdict) -> None:
        """Record the vote on the node, and log it if it differs from the previous one."""
        previous = node.sent_verdict
        node.on_vote_sent(verdict)
        is_repeated = previous is not None and previous.vote is verdict.vote
        if is_repeated or verdict.vote is Vote.NO_CHANGE:
            return
        reason = make_reason(_VOTE_REASON_CODES[verdict.vote], verdict.reason)
        if verdict.vote in (Vote.ACK, Vote.NACK):
            self.emit_node_event(LogLevel.INFO, EventKind.VOTE_SENT, reason, node)
        else:
            self.emit_node_event(LogLevel.DEBUG, EventKind.WAITING, reason, node)

    def check_tcp_ack(self, node: Node) -> None:
        """Ask whether the node's kernel has acknowledged all data. `TcpAckChecked` answers."""
        node.on_tcp_ack_check_started()
        self.effects.append(CheckTcpAck(node.connection))

    def persist(self, name: ClusterName, record: ClusterRecord | None) -> int:
        """Request a ledger write, and return its ticket. A record of None requests a deletion."""
        self._last_ticket += 1
        ticket = self._last_ticket
        self.cluster_by_ticket[ticket] = name
        self.effects.append(Persist(ticket, name, record))
        return ticket

    def emit_node_event(
        self,
        level: LogLevel,
        kind: EventKind,
        reason: Reason,
        node: Node,
        details: EventDetails = NO_DETAILS,
    ) -> None:
        """Log an event about a connected node, with its connection and address."""
        event = EmitEvent(
            level,
            kind,
            reason,
            cluster=node.session.cluster_name,
            node=node.node_id,
            connection=node.connection,
            address=node.address,
            fact=details,
        )
        self.effects.append(event)

    def emit_cluster_event(
        self,
        level: LogLevel,
        kind: EventKind,
        reason: Reason,
        name: ClusterName,
        node_id: NodeId | None = None,
    ) -> None:
        """Log an event about a cluster, or about one of its nodes that need not be connected."""
        self.effects.append(EmitEvent(level, kind, reason, cluster=name, node=node_id))
