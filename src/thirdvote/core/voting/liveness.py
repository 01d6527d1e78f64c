"""Find out which connected nodes still respond.

An open connection does not show that a node is alive, so we *probe* it: we send a VOTE_INFO that
changes no vote but must be answered. If no answer comes, a *TCP ACK check* asks our kernel whether
the node's kernel has acknowledged the data. If it has, the host is up and the daemon is hung. A
proxy defeats that check by acknowledging data itself, so this module also detects proxies.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from ipaddress import ip_address
from math import inf

from thirdvote.core.voting.handover import ClusterContext
from thirdvote.core.voting.node import Node
from thirdvote.types import NodeId, RingId, unmap_ipv4

# A node is probed after this many heartbeats without an echo, so that we know more about it by the
# time it has to be treated as lost.
ECHO_OVERDUE_HEARTBEATS = 1.2

# A membership report counts as current if one of its reporters was heard within this time.
MAX_MEMBERSHIP_AGE_S = 0.5

# How often a node is probed while it reports an old ring.
LAGGING_PROBE_INTERVAL_S = 1.0

# How often nodes are probed while the exact time of a ring change matters.
IDLE_PROBE_INTERVAL_S = 0.2


class LivenessProber:
    """Probes the connected nodes of one cluster. The results are stored in each `Node`."""

    def __init__(self, context: ClusterContext) -> None:
        self._context = context

    def probe(self, node: Node) -> bool:
        """Probe the node, unless an answer is already outstanding.

        Return False if the node cannot be probed, because it has not reported a membership yet.
        """
        if node.unanswered_since is None:
            self._context.outbox.probe(node)
        return node.unanswered_since is not None

    def probe_partition(self, members: frozenset[NodeId]) -> None:
        """Probe the nodes that report this membership."""
        for node in self._find_reporters(members):
            self.probe(node)

    def probe_idle_nodes(self) -> None:
        """Probe the nodes that are not known to have sent anything in IDLE_PROBE_INTERVAL_S.

        A node's next ring report is sent after its answer, which helps to date a ring change.
        """
        for node in self._context.nodes.values():
            if self._context.now >= node.message_sent_after + IDLE_PROBE_INTERVAL_S:
                self.probe(node)

    def probe_lagging_nodes(self) -> None:
        """Mark the nodes that report an old ring, and keep probing them while they seem up."""
        now = self._context.now
        lagging = self._find_lagging_nodes()
        for node_id, node in self._context.nodes.items():
            node.on_ring_compared(now, is_behind=node_id in lagging)
            seems_up = node.unanswered_since is None or node.is_tcp_acknowledged
            if node.behind_since is None or not seems_up:
                continue
            is_first_probe = node.vote_info_sent_at < node.behind_since
            if is_first_probe or now >= _get_next_lagging_probe(node):
                self._context.outbox.probe(node)

    def check_tcp_acks(self, blocking_nodes: Collection[NodeId]) -> None:
        """Start a TCP ACK check for each node whose last probe has timed out."""
        now = self._context.now
        for node_id, node in self._context.nodes.items():
            if not node.is_unresponsive(now) or node.tcp_ack_check_pending:
                continue
            if now < node.vote_info_sent_at + node.probe_timeout:
                continue  # A later probe is still within its timeout.
            # A blocker's result must be current at the moment of its release. For other nodes,
            # one check per probe is enough.
            valid_at = now if node_id in blocking_nodes else -inf
            if not node.is_tcp_ack_checked(valid_at):
                self._context.outbox.check_tcp_ack(node)

    def find_live_nodes(self) -> frozenset[NodeId]:
        """Return the connected nodes, except those that have been silent since a probe."""
        now = self._context.now
        nodes = self._context.nodes
        return frozenset(node_id for node_id, node in nodes.items() if not node.is_silent(now))

    def are_all_nodes_current(self) -> bool:
        """Return whether every node has answered its probes and reports the latest ring."""
        return all(
            node.unanswered_since is None and node.behind_since is None
            for node in self._context.nodes.values()
        )

    def is_membership_current(self, members: frozenset[NodeId]) -> bool:
        """Return whether a node that reports this membership has sent a message just now."""
        return any(
            self._context.now < node.session.last_message_at + MAX_MEMBERSHIP_AGE_S
            for node in self._find_reporters(members)
        )

    def _find_reporters(self, members: frozenset[NodeId]) -> list[Node]:
        nodes = self._context.nodes.values()
        return [node for node in nodes if node.view.membership_list == members]

    def _find_lagging_nodes(self) -> set[NodeId]:
        """Return the nodes whose ring is superseded by the ring that another node reports."""
        nodes = self._context.nodes

        # Group identical reports, so that each membership list is scanned only once.
        reporters_by_ring: dict[tuple[RingId, frozenset[NodeId]], list[NodeId]] = {}
        for node in nodes.values():
            members = node.view.membership_list or frozenset()
            reporters_by_ring.setdefault((node.ring_id, members), []).append(node.node_id)

        lagging = set()
        for (ring_id, members), reporters in reporters_by_ring.items():
            dissenters = [
                nodes[member]
                for member in members
                if member in nodes and nodes[member].ring_id != ring_id
            ]
            # The ring with the lower sequence number is the old one. In a tie, both count as old.
            if any(node.ring_id.sequence >= ring_id.sequence for node in dissenters):
                lagging.update(reporters)
            for node in dissenters:
                if node.ring_id.sequence <= ring_id.sequence:
                    lagging.add(node.node_id)
        return lagging


def get_probe_deadlines(node: Node) -> list[float]:
    """Return the times at which a probe of this node times out, or the next one is due."""
    deadlines = []
    if node.unanswered_since is not None:
        deadlines.append(node.unanswered_since + node.probe_timeout)
    deadlines.append(node.vote_info_sent_at + node.probe_timeout)
    if node.behind_since is not None:
        deadlines.append(_get_next_lagging_probe(node))
    return deadlines


def _get_next_lagging_probe(node: Node) -> float:
    """Return when to probe a node again that still reports an old ring."""
    interval_s = LAGGING_PROBE_INTERVAL_S
    if node.unanswered_since is not None:
        # Each probe postpones the TCP ACK check, without which the node is never released.
        interval_s = max(interval_s, 2 * node.probe_timeout)
    return node.vote_info_sent_at + interval_s


def get_echo_deadline(node: Node) -> float | None:
    """Return when to probe the node if it stays silent.

    Return None if an answer is already outstanding, or if the node cannot be probed yet.
    """
    if node.unanswered_since is not None or node.membership_list is None:
        return None
    overdue_s = ECHO_OVERDUE_HEARTBEATS * node.session.echo_interval_s
    # The daemon's timeout runs from its last echo. If other messages postponed the probe, the node
    # could be released before a slow link has returned the probe's TCP ACK.
    if node.vote_info_sent_at < node.last_echo_at + overdue_s:
        return node.last_echo_at + overdue_s
    return node.session.last_message_at + overdue_s


def detect_proxy(new_node: Node, others: Iterable[Node]) -> None:
    """Mark the nodes that share a private address as proxied, for the rest of their connections.

    A shared public address is taken for a NAT router, behind which the nodes still acknowledge
    data themselves.
    """
    host = _get_host(new_node)
    for other in others:
        if _get_host(other) == host and _is_private(host):
            new_node.on_proxy_detected()
            other.on_proxy_detected()


def _get_host(node: Node) -> str:
    host, _, _port = unmap_ipv4(node.address).rpartition(":")
    return host


def _is_private(host: str) -> bool:
    try:
        return ip_address(host).is_private
    except ValueError:
        # The simulator's nodes have names instead of addresses.
        return False
