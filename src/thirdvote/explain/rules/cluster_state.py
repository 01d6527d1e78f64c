"""Determine why a node, or a whole cluster, is not connected to the arbitrator.

`LastKnownCluster` collects the evidence from events: each node's address, how its connection ended
(its *ending*), and whether it was *reachable* afterwards. A disconnected node is reachable while a
connected node has it in its ring, which is the membership that Corosync reports. Such a node is
normally running, even though the arbitrator cannot see it.

`find_cause` turns this evidence into the likely cause for one node. For example, a node whose
connection went silent is probably cut off from the arbitrator if it is reachable, and has lost
power or its network if it is not. `classify_offline_cluster` does the same for a cluster with no
connected node. Other modules use these results instead of drawing their own conclusions.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum, auto
from math import inf

from thirdvote.core.model.cluster import Absent, Cluster, KnownNode
from thirdvote.core.model.event_details import DisconnectKind
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.reasons import ReasonCode
from thirdvote.core.portable.fault_tolerance import VoteCount, count_reported_votes
from thirdvote.types import strip_port

# A host that shuts down stops the daemon first, then its guests, and Corosync last. If other nodes
# can reach it for longer than this, it is not shutting down.
MAX_SHUTDOWN_S = 600.0

# Corosync notices the loss of a node within this time.
MAX_DETECTION_S = 60.0

# A node that has just booted is alone for a few seconds, until it finds the others.
JOIN_GRACE_S = 10.0

# A node that has just booted starts its daemon within this time of joining the others.
MAX_DAEMON_START_S = 60.0


class OutageCause(StrEnum):
    """Why a node is not connected. Each also exists in `incidents.IncidentKind`."""

    SHUT_DOWN = "shut-down"
    # The node has no power or no network.
    LOST = "lost"
    # The reason is unknown, because the node was not connected when it went offline. For example,
    # the arbitrator was off.
    UNSEEN = "unseen"
    # The daemon failed to respond or to close its connection properly. Packet loss looks the same.
    CRASHED = "crashed"
    # The host is running, but Corosync has exited, and the daemon with it.
    NO_COROSYNC = "no-corosync"
    NO_DAEMON = "no-daemon"
    # The daemon does not respond.
    HANGS = "hangs"
    # The node cannot reach the arbitrator, for example because a firewall blocks the port.
    CUT_OFF = "cut-off"


# The most likely cause for each ending. The key None is an unknown ending.
_CAUSES_IF_REACHABLE: Mapping[DisconnectKind | None, OutageCause] = {
    DisconnectKind.STOPPED: OutageCause.NO_DAEMON,
    DisconnectKind.KILLED: OutageCause.NO_DAEMON,
    DisconnectKind.HANGS: OutageCause.HANGS,
    DisconnectKind.GAVE_UP: OutageCause.CUT_OFF,
    DisconnectKind.SILENT: OutageCause.CUT_OFF,
    None: OutageCause.NO_DAEMON,
}

_CAUSES_IF_UNREACHABLE: Mapping[DisconnectKind | None, OutageCause] = {
    DisconnectKind.STOPPED: OutageCause.SHUT_DOWN,
    DisconnectKind.KILLED: OutageCause.CRASHED,
    DisconnectKind.HANGS: OutageCause.CRASHED,
    DisconnectKind.GAVE_UP: OutageCause.NO_COROSYNC,
    DisconnectKind.SILENT: OutageCause.LOST,
    None: OutageCause.UNSEEN,
}


def find_cause(node: KnownNode, *, is_reachable: bool) -> OutageCause:
    """Return the most likely reason why a node is not connected."""
    # `KnownNode.ending` can be any string, so treat an unknown kind of disconnect like none.
    ending = next((kind for kind in DisconnectKind if kind == node.ending), None)
    has_run_since_stop = ending is DisconnectKind.STOPPED and not node.stopped_cleanly
    if node.returned or has_run_since_stop:
        # The end of its connection no longer explains anything.
        ending = None
    return (_CAUSES_IF_REACHABLE if is_reachable else _CAUSES_IF_UNREACHABLE)[ending]


def find_cause_in_cluster(cluster: Cluster, node_id: int, *, is_reachable: bool) -> OutageCause:
    node = next((node for node in cluster.unconnected if node.node == node_id), None)
    if node is None:
        # If the others have lost a node whose connection has not timed out yet, it has gone silent.
        node = KnownNode(node=node_id, ending=None if is_reachable else DisconnectKind.SILENT)
    return find_cause(node, is_reachable=is_reachable)


def was_running(node: KnownNode) -> bool:
    """Return whether the node was certainly running when another node was last heard from.

    A node that has died, or is shutting down, stays in the others' rings for a while. So it must
    have been reachable for longer than that, or have dropped out of their rings and returned.
    """
    min_reachable_s = MAX_SHUTDOWN_S if node.ending == DisconnectKind.STOPPED else MAX_DETECTION_S
    return node.reached and (node.returned or node.reached_s >= min_reachable_s)


def may_be_running(node: KnownNode) -> bool:
    """Return whether the node may have been running when another node was last heard from."""
    # Seeming reachable is not enough. When all nodes lose power, the first one to be missed is
    # still in the rings of the others, which are just as dead.
    daemon_endings = (DisconnectKind.STOPPED, DisconnectKind.KILLED, DisconnectKind.HANGS)
    return was_running(node) or (node.reached and node.ending in daemon_endings)


def find_stopping_nodes(cluster: Cluster) -> set[int]:
    """Return the nodes that may be shutting down.

    Their daemon was stopped, but others still reach them, because Corosync is stopped last.
    """
    return {
        node.node
        for node in cluster.unconnected
        if node.ending == DisconnectKind.STOPPED and node.reached and not was_running(node)
    }


def find_shut_down_nodes(cluster: Cluster) -> set[int]:
    """Return the nodes that are shutting down, were shut down, or are starting after that.

    `Cluster.stopped` is no substitute: it only says which nodes the vote need not wait for.
    """
    return {node.node for node in cluster.unconnected if _is_in_power_cycle(node)}


def find_confirmed_shutdowns(cluster: Cluster) -> set[int]:
    """Return the shut down nodes, except those that may only have stopped their daemon."""
    unwitnessed = {node.node for node in cluster.unconnected if node.unwitnessed}
    return find_shut_down_nodes(cluster) - unwitnessed


def find_planned_absences(cluster: Cluster) -> set[int]:
    """Return the nodes that may be off, and are shutting down, are off or are starting."""
    absent = find_shut_down_nodes(cluster) - find_unexcused_nodes(cluster)
    just_connected = {node.node for node in cluster.nodes if node.connected_for_s < JOIN_GRACE_S}
    joining = just_connected.intersection(cluster.back_from_shutdown)
    rejected = {rejection.node for rejection in cluster.refused}
    return (absent | joining).intersection(cluster.may_be_off) - rejected


def find_overdue_nodes(cluster: Cluster | Absent) -> dict[int, int]:
    """Return the nodes that have been off for longer than they may, each with its limit."""
    return {limit.node: limit.for_s for limit in cluster.off_limits if limit.exceeded}


def find_split_off_nodes(cluster: Cluster | Absent) -> set[int]:
    """Return the nodes that disconnected during a split, and have not rejoined the others."""
    return {node.node for node in cluster.unconnected if node.split_off}


def find_unexcused_nodes(cluster: Cluster | Absent) -> set[int]:
    """Return the nodes whose absence is a problem even if they may be off, and stopped cleanly."""
    # Stopping a node, or only its daemon, hides a split but does not repair it.
    return find_split_off_nodes(cluster).union(find_overdue_nodes(cluster))


def _is_in_power_cycle(node: KnownNode) -> bool:
    """Return whether a clean shutdown, or the start after it, explains the missing connection."""
    limit_s = MAX_DAEMON_START_S if node.returned else MAX_SHUTDOWN_S
    return node.stopped_cleanly and node.reached_s < limit_s


def is_single_node(cluster: Absent) -> bool:
    """Return whether a cluster is known to have only one node, as while another is replaced."""
    return len(cluster.nodes) == len(cluster.unconnected) == 1


class OfflineState(StrEnum):
    """What is known about a cluster that has no connected node."""

    # A revocation has disconnected its last node.
    REVOKED = auto()
    # One of its nodes is trying to connect, and is being rejected.
    REFUSED = auto()
    # The arbitrator has just started.
    AWAITED = auto()
    # The arbitrator's host no longer has the address to which the nodes connect.
    MOVED = auto()
    # The cluster runs without the arbitrator's vote, or did when its last node disconnected.
    RUNS = auto()
    # Its last node was shut down cleanly, and no other node is known to be running.
    OFF = auto()
    # Its last nodes had quorum only through the arbitrator's vote.
    NO_QUORUM = auto()
    # The cluster is off, or cannot reach the arbitrator.
    AWAY = auto()


def classify_offline_cluster(cluster: Absent) -> OfflineState:
    """Return the first `OfflineState` for which there is evidence."""
    if cluster.revoked:
        return OfflineState.REVOKED
    if cluster.refused is not None:
        return OfflineState.REFUSED
    if cluster.awaited:
        return OfflineState.AWAITED
    if cluster.lost_address is not None:
        return OfflineState.MOVED
    if any(was_running(node) for node in cluster.unconnected):
        return OfflineState.RUNS
    if cluster.stopped:
        return OfflineState.OFF
    if cluster.needed_vote:
        return OfflineState.NO_QUORUM
    return OfflineState.AWAY


def is_revocation(event: LogEvent) -> bool:
    """Return whether the event says that a node was disconnected for its revoked certificate."""
    reason = event.details.reason
    if event.event != EventKind.LEFT or reason is None:
        return False
    return any(cause.code is ReasonCode.CERTIFICATE_REVOKED for cause in reason.parts)


# The events from which a `LastKnownCluster` is built.
STATE_EVENTS = frozenset({EventKind.JOINED, EventKind.LEFT, EventKind.CHANGED})


@dataclass(slots=True)
class LastKnownNode:
    """The latest evidence about one node.

    Its times are on the clock of the `now` that `LastKnownCluster` is given, and `inf` if unset.
    """

    # The address from which the node last connected.
    host: str | None = None
    # The nodes that it can reach. Empty until it reports them, and None while it is disconnected.
    ring: frozenset[int] | None = None
    # The ID of the last ring that it reported, or empty if unknown.
    ring_id: str = ""
    # How its last connection ended, and its last sign of life on that connection.
    ending: DisconnectKind | None = None
    ended_at: float = inf
    # Since when other nodes have had it in their ring, although it is disconnected.
    reachable_since: float = inf
    # Whether its daemon was stopped, and nothing shows that the node has failed since.
    stopped_cleanly: bool = False
    # Whether no connected node was left in its ring, to report what became of it.
    is_unwitnessed: bool = False
    # Whether a connected node had it in its ring at the last event, although it is disconnected.
    is_in_ring: bool = False
    # While it is connected: the ID of its last ring, if a clean stop ended its previous connection.
    ring_id_at_stop: str | None = None
    # The Unix time at which its last connection ended. Unlike `ended_at`, it stays right if the
    # arbitrator reads its history before the host's clock is set, as on a Raspberry Pi.
    left_at: float = inf
    # Whether it has been in a split, without a majority, and has not met the others since.
    is_split_off: bool = False

    @property
    def is_connected(self) -> bool:
        return self.ring is not None

    @property
    def off_since(self) -> float:
        """The Unix time of its shutdown, or `inf` if it may be running or has failed."""
        return self.left_at if self.stopped_cleanly and not self.is_in_ring else inf

    def to_known_node(self, node_id: int, until: float) -> KnownNode:
        """Return the public form of this record. `until` is when the evidence ends."""
        is_reachable = self.reachable_since < inf
        # If the others never lost the node, `reachable_since` equals `ended_at`.
        has_returned = is_reachable and self.ended_at < self.reachable_since
        return KnownNode(
            node=node_id,
            address=self.host,
            ending=self.ending,
            reached=is_reachable,
            reached_s=max(0.0, round(until - self.reachable_since, 3)),
            returned=has_returned,
            stopped_cleanly=self.stopped_cleanly,
            unwitnessed=self.is_unwitnessed,
            split_off=self.is_split_off,
        )

    def set_in_ring(self, is_in_ring: bool, now: float) -> None:
        """Record whether a connected node has this disconnected node in its ring."""
        has_dropped_out = self.is_in_ring and not is_in_ring
        self.is_in_ring = is_in_ring
        if is_in_ring:
            self.is_unwitnessed = False
        # A node that ran without its daemon cannot tell us whether it was shut down or has failed.
        has_returned = self.ended_at < self.reachable_since
        if has_dropped_out and (has_returned or now - self.reachable_since >= MAX_SHUTDOWN_S):
            self.stopped_cleanly = False


@dataclass(slots=True)
class LastKnownCluster:
    """The latest evidence about a cluster's nodes, which outlasts their connections."""

    nodes: dict[int, LastKnownNode] = field(default_factory=dict)
    # The configured nodes, according to the latest report of any node.
    configured: frozenset[int] = frozenset()
    # The arbitrator's address to which the most recent node connected.
    own_address: str = ""
    # How and when (Unix time) the last node disconnected. They are None and `inf` if a node is
    # connected, or was when the arbitrator stopped.
    ending: DisconnectKind | None = None
    left_at: float = inf
    # Whether a node has connected since the arbitrator started.
    has_joined: bool = False
    # Whether the cluster was removed. It is not expected back until one of its nodes connects.
    is_removed: bool = False
    # The last sign of life of the node that disconnected last.
    _last_seen_at: float = 0.0

    def on_event(self, event: LogEvent, node_id: int, now: float, host: str | None) -> None:
        """Apply one of `STATE_EVENTS`. `host` is the event's address without its port."""
        details = event.details
        node = self.nodes.setdefault(node_id, LastKnownNode())
        self.is_removed = False
        if event.event == EventKind.JOINED:
            was_stopped = _is_in_power_cycle(node.to_known_node(node_id, now))
            ring_id = node.ring_id if was_stopped and not node.is_split_off else None
            self.nodes[node_id] = LastKnownNode(
                host, ring=frozenset(), ring_id_at_stop=ring_id, is_split_off=node.is_split_off
            )
            self.has_joined = True
            self.own_address = details.local_address
            self.ending = None
            self.left_at = inf
        elif event.event == EventKind.LEFT:
            self._last_seen_at = now - details.silent_s
            node.ring = None
            node.ending = details.likely_ending
            node.stopped_cleanly = node.ending is DisconnectKind.STOPPED
            node.ended_at = self._last_seen_at
            node.left_at = event.at
            node.reachable_since = node.ended_at if node_id in self._reachable_nodes() else inf
            node.is_unwitnessed = node.reachable_since == inf
            was_last_node = not self.is_connected
            self.ending = node.ending if was_last_node else None
            self.left_at = event.at if was_last_node else inf
            if was_last_node:
                # Judge the others now. The time until the next ring says nothing about them.
                for other in self.nodes.values():
                    other.is_unwitnessed |= other.is_in_ring
                    other.set_in_ring(False, now)
        else:
            members = frozenset[int](details.members)
            # A change of the node's heuristics has no members.
            if members:
                self.on_ring(
                    node_id, members, members.union(details.configured), now, details.ring_id
                )
        self._update_reachability(now)

    def on_ring(
        self,
        node_id: int,
        members: frozenset[int],
        configured: frozenset[int],
        now: float,
        ring_id: str = "",
    ) -> None:
        """Record that a node is connected, and can reach `members`."""
        self.configured = configured
        for other in (configured | members | {node_id}) - self.nodes.keys():
            self.nodes[other] = LastKnownNode()
        old = self.nodes[node_id]
        self.nodes[node_id] = LastKnownNode(
            old.host,
            members,
            ring_id,
            ring_id_at_stop=old.ring_id_at_stop,
            is_split_off=old.is_split_off,
        )
        self._update_split(members)
        for node in self.nodes.values():
            if ring_id and node.ring_id == ring_id:
                # It has never left this ring, even if no node was connected to say so.
                node.reachable_since = min(node.reachable_since, node.ended_at)
        self._update_reachability(now)

    def list_disconnected(self, now: float) -> tuple[KnownNode, ...]:
        """Return what is known about each configured node that is not connected."""
        # Only a connected node can vouch for the others, so the evidence ends with the last one.
        until = now if self.is_connected else self._last_seen_at
        return tuple(
            self.nodes[node_id].to_known_node(node_id, until)
            for node_id in sorted(self.configured)
            if not self.nodes[node_id].is_connected
        )

    def find_deleted_nodes(self) -> set[int]:
        """Return the nodes that were in the configuration, and are known to have left it."""
        return self.nodes.keys() - self.configured if self.configured else set()

    def list_back_from_shutdown(self) -> tuple[int, ...]:
        """Return the connected nodes that were shut down. A node in its old ring kept running."""
        return tuple(
            node_id
            for node_id, node in sorted(self.nodes.items())
            if node.is_connected and node.ring_id_at_stop not in (None, node.ring_id)
        )

    def on_arbitrator_restart(self) -> None:
        """Mark all nodes as disconnected, but keep how their earlier connections ended."""
        self.has_joined = False
        for node in self.nodes.values():
            node.ring = None

    def merge_previous(self, previous: LastKnownCluster, now: float) -> None:
        """Merge in the evidence from before the arbitrator started. Newer evidence wins."""
        for node_id, old_node in previous.nodes.items():
            node = self.nodes.setdefault(node_id, old_node)
            has_reconnected = node.host is not None
            if not has_reconnected:
                node.host = old_node.host
                node.ending = old_node.ending
                node.stopped_cleanly = old_node.stopped_cleanly
                node.is_unwitnessed = old_node.is_unwitnessed
                node.is_in_ring = node.is_in_ring or old_node.is_in_ring
                node.ended_at = old_node.ended_at
                node.left_at = old_node.left_at
                node.reachable_since = min(node.reachable_since, old_node.reachable_since)
            has_met_others = node.is_in_ring or len(node.ring or ()) > 1
            node.is_split_off |= old_node.is_split_off and not has_met_others
        self.configured = self.configured or previous.configured
        if not self.has_joined:
            self.own_address = previous.own_address
        self._update_reachability(now)

    @property
    def is_connected(self) -> bool:
        return any(node.is_connected for node in self.nodes.values())

    def _reachable_nodes(self) -> set[int]:
        """Return the nodes that are in the ring of a connected node."""
        return set[int]().union(*(node.ring for node in self.nodes.values() if node.ring))

    def _update_split(self, members: frozenset[int]) -> None:
        """Record whether the ring that a node has just reported begins or ends a split."""
        rings = {node.ring for node in self.nodes.values() if node.ring}
        if other_sides := set(filter(members.isdisjoint, rings)):
            for side in (members, *other_sides):
                for node_id in side:
                    self.nodes[node_id].is_split_off = 2 * len(side) <= len(self.configured)
        elif len(members) > 1:
            for node_id in members:
                self.nodes[node_id].is_split_off = False

    def _update_reachability(self, now: float) -> None:
        """Record which of the disconnected nodes the connected ones can reach."""
        reachable = self._reachable_nodes()
        if not reachable:
            # No connected node has a ring to report, so keep the last evidence.
            return
        for node_id, node in self.nodes.items():
            if node.is_connected:
                continue
            has_dropped_out = node.is_in_ring and node_id not in reachable
            if has_dropped_out and was_running(node.to_known_node(node_id, now)):
                # The end of its connection was too long ago to explain this.
                node.ending = None
            node.set_in_ring(node_id in reachable, now)
            if node_id in reachable:
                node.reachable_since = min(node.reachable_since, now)
            else:
                node.reachable_since = inf


def count_cluster_votes(cluster: Cluster) -> VoteCount:
    """Return a connected cluster's votes. Each node has one unless it has reported otherwise."""
    configured = {peer.node for node in cluster.nodes for peer in node.config_list}
    nodes = configured or {node.node for node in cluster.nodes}
    times = cluster.times
    if times is None:
        return count_reported_votes(nodes, cluster.algorithm, ())
    return count_reported_votes(nodes, cluster.algorithm, times.votes, times.expected_votes)


def replay_events(events: Iterable[LogEvent], clock_offset_s: float) -> dict[str, LastKnownCluster]:
    """Rebuild the cluster records from the events of previous runs.

    Args:
        events: The events in order. One without a cluster marks a start of the arbitrator.
        clock_offset_s: What to add to an event's time to get a monotonic time.
    """
    records: dict[str, LastKnownCluster] = {}
    active_since_start: dict[str, LastKnownCluster] = {}

    def apply_restart() -> None:
        for record in active_since_start.values():
            record.on_arbitrator_restart()
        active_since_start.clear()

    for event in events:
        if event.cluster is None:
            apply_restart()
            continue
        record = records.setdefault(event.cluster, LastKnownCluster())
        active_since_start[event.cluster] = record
        if event.node is not None:
            record.on_event(event, event.node, event.at + clock_offset_s, strip_port(event.address))
        record.is_removed = event.event == EventKind.REMOVED
    # The current run began with a restart too.
    apply_restart()
    return records
