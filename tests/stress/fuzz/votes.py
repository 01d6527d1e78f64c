"""Track vote holders from the messages alone, and assert that two partitions never overlap."""

from __future__ import annotations

from dataclasses import dataclass, field

from tests.support.fakes.world import parse_frames
from thirdvote.core.protocol.codec import decode
from thirdvote.sim.invariants import VOTE_MESSAGE_TYPES
from thirdvote.types import ClusterName, Handover, NodeId, Vote

# The shortest lease. A holder that sent a message more recently may still be quorate, even if its
# connection has closed.
MIN_LEASE_S = 0.25


def decode_vote_messages(data):
    """Decode only the messages that can carry a vote.

    Some other replies are as empty as the request was, and cannot be decoded.
    """
    return (
        decode(frame.type, frame.body)
        for frame in parse_frames(data)
        if int(frame.type) in VOTE_MESSAGE_TYPES
    )


@dataclass
class _Holder:
    """A node with the vote. If `is_revoked`, it may not have read the revocation yet."""

    connection: int
    last_seen_at: float
    is_revoked: bool = False


@dataclass
class VoteTracker:
    """The current holders. Call the `on_` methods in the order in which the events occur."""

    holders: dict[tuple[ClusterName, NodeId], _Holder] = field(default_factory=dict)

    def on_received(self, connection, now):
        """Record a message from a node.

        Any message after a revocation confirms it, which is less than the state machine requires.
        """
        for key, holder in tuple(self.holders.items()):
            if holder.connection == connection:
                holder.last_seen_at = now
                if holder.is_revoked:
                    del self.holders[key]

    def on_disconnect(self, connection, in_order):
        """Release a node that shut down cleanly. After a crash, Corosync retains the last vote."""
        if in_order:
            self.holders = {
                key: holder
                for key, holder in self.holders.items()
                if holder.connection != connection
            }

    def on_release(self, cluster, connected):
        """Release the cluster's disconnected nodes, as the operator requested."""
        self.holders = {
            key: holder
            for key, holder in self.holders.items()
            if key[0] != cluster or holder.connection in connected
        }

    def on_sent(self, connection, data, get_clusters, now):
        """Record the votes in a message to a node. `get_clusters` is called only if needed."""
        for vote in [getattr(message, "vote", None) for message in decode_vote_messages(data)]:
            if vote is Vote.ACK or (vote not in (None, Vote.NO_CHANGE) and self.holders):
                self._record_for_connection(connection, get_clusters(), vote is Vote.ACK, now)

    def _record_for_connection(self, connection, clusters, is_ack, now):
        """Record a vote for a connection's node, unless the same step closed the connection."""
        for name, cluster in clusters.items():
            for node in cluster.nodes:
                if node.connection == connection:
                    self._record_vote(name, cluster, node, is_ack, now)

    def _record_vote(self, name, cluster, node, is_ack, now):
        key = name, node.node
        if not is_ack:
            if key in self.holders:
                # The node may have received the vote on an earlier connection.
                self.holders[key].connection = node.connection
                self.holders[key].is_revoked = True
            return
        if cluster.algorithm == "test":
            return  # This algorithm grants the vote to every node.
        partition = {node.node, *(member.node for member in node.membership_list)}
        configured = {member.node for member in node.config_list}
        if cluster.handover == Handover.SAFE:
            blockers = [
                node_id
                for (cluster_name, node_id), holder in self.holders.items()
                if cluster_name == name
                and node_id not in partition
                and now - holder.last_seen_at < MIN_LEASE_S
                and (not configured or node_id in configured)
            ]
            assert not blockers, (
                f"node {node.node} gets the vote while nodes {blockers} outside of its partition "
                "go by it"
            )
        self.holders[key] = _Holder(node.connection, now)
