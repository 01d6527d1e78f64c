"""Builders of connected nodes, for testing code that only reads their state."""

from thirdvote.core.protocol.server_session import ServerSession
from thirdvote.core.settings import Settings
from thirdvote.core.voting.node import Node
from thirdvote.core.voting.view import NodeView, Verdict
from thirdvote.types import NodeId, RingId, TlsSupport, Vote

NO_RING = RingId(NodeId(0), 0)


def connected(
    node_id, ring=0, members=(), *, is_first=False, sent_after=0.0, heartbeat_ms=8000, lease=None
):
    """Return a node that has just reported a ring with these members.

    `sent_after` is the earliest time at which the node can have sent the report.
    """
    session = ServerSession(Settings(tls=TlsSupport.UNSUPPORTED), 0.0)
    session.heartbeat_ms = heartbeat_ms
    session.lease = lease
    ring_id = RingId(NodeId(min(members)), ring) if members else NO_RING
    view = NodeView(NodeId(node_id), ring_id, membership_list=frozenset(map(NodeId, members)))
    node = Node(node_id, "192.0.2.1:4000", NodeId(node_id), 0.0, session, view)
    node.had_previous_membership = not is_first
    node.echo_sent_after = sent_after
    return node


def with_vote(node, vote):
    """Record that this vote was sent to the node for its current membership."""
    node.sent_verdict = Verdict(vote, None)
    return node


def with_nack(node, answered_at=None, *, quorate=None):
    """Record that the node was sent a NACK, which it may have confirmed."""
    node.nack_confirmed_at = answered_at
    node.quorate_since_vote = quorate
    return with_vote(node, Vote.NACK)
