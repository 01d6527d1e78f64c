"""Turn a cluster's events into incidents: what failed, who had quorum when, and how it ended.

A cluster is *fully connected* while all its configured nodes are connected, share one ring (a
Corosync membership) and have quorum. An incident begins when such a cluster loses a node, splits or
loses quorum, and ends when it is fully connected again. A cluster with no earlier events is assumed
to have been fully connected.

An incident's timeline is append-only, because people may already have read it in a notification.
But the cause of a failure only becomes clear over several seconds. So each entry is *pending* at
first, and can still be changed, merged or dropped. A cause is *published* after `SETTLE_TIME_S`, or
when its node is back, and its consequences follow it. Anything learned later becomes a new entry.

For example, node 2 of a two-node cluster loses power:

1. Its connection times out. Node 1 still has it in its ring, so the pending cause is CUT_OFF.
2. Node 1 reports a ring without node 2. The cause becomes LOST, and a pending NO_QUORUM is added.
3. A few seconds later, node 1 reports quorum. QUORATE replaces the pending NO_QUORUM.
4. The settle time passes. LOST and QUORATE are published, and CUT_OFF was never visible.
5. Node 2 reconnects and rejoins the ring. BACK is added, and the incident ends.

While the arbitrator itself is down, the nodes are unknown, not lost. That neither begins nor ends
an incident.

This module does no I/O, and takes the current time as an argument.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from math import inf

from thirdvote.core.model.event_details import DisconnectKind, OperatorAction
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.explain.cluster_state import MAX_DAEMON_START_S, MAX_SHUTDOWN_S, rank_causes

# By this time, the other nodes have reported whether they can still reach a lost node, and all
# nodes that failed together have been missed.
SETTLE_TIME_S = 30.0

# Nodes that are lost in the same way within this time share one entry. They are not missed at the
# same moment, because each has its own heartbeat.
GROUPING_WINDOW_S = 15.0

# An event may become readable this long after it happened.
MAX_EVENT_DELAY_S = 5.0

# All running nodes connect within this time after the arbitrator starts. Each may first try the
# address of a host that is off.
STARTUP_GRACE_S = 120.0

# If all nodes are back this quickly, they have only reconnected, as after an arbitrator restart.
RECONNECT_GRACE_S = 5.0

# A cluster that needs the vote loses quorum while the arbitrator restarts. That is reported only if
# it takes longer than a normal restart.
MIN_REPORTED_OUTAGE_S = 8.0

# An incident that begins within this time after an identical one is shown as its recurrence.
RECURRENCE_WINDOW_S = 3_600.0

RESTART_EVENTS = frozenset({EventKind.STARTED, EventKind.STOPPED})

# The events from which incidents are built. `operator` events are optional, and add interventions.
INCIDENT_EVENTS = RESTART_EVENTS | {
    EventKind.REMOVED,
    EventKind.JOINED,
    EventKind.LEFT,
    EventKind.CHANGED,
    EventKind.QUORUM,
}


class IncidentKind(StrEnum):
    """What a timeline entry reports."""

    # The node is silent, and no other node can reach it.
    LOST = "lost"
    SHUT_DOWN = "shut-down"
    # The node's daemon and Corosync are gone without having been stopped.
    CRASHED = "crashed"
    # The node was not connected when it went offline, so the reason is unknown.
    UNSEEN = "unseen"
    # The node closed the connection itself, and no other node can reach it. Its Corosync has
    # stopped, or its network was briefly down.
    NO_COROSYNC = "no-corosync"
    # The other nodes can still reach the node, but its daemon has exited.
    NO_DAEMON = "no-daemon"
    # The other nodes can still reach the node, but its daemon does not respond.
    HANGS = "hangs"
    # The other nodes can reach the node, but the arbitrator cannot.
    CUT_OFF = "cut-off"
    # The nodes cannot reach each other, but the arbitrator can reach both partitions.
    SPLIT = "split"
    # All nodes were shut down.
    OFF = "off"
    # No node can reach the arbitrator.
    AWAY = "away"
    NO_QUORUM = "no-quorum"
    # Nodes were started, but got no quorum. Only the dashboard's history adds this entry.
    WAITING = "waiting"
    # These nodes have quorum, after an outage of `seconds`.
    QUORATE = "went-on"
    BACK = "back"
    # The nodes can reach each other again.
    REUNITED = "together"
    # An identical incident has begun. `count` counts them, including the first.
    RECURRED = "again"
    # An administrator has released the node.
    RELEASED = "released"
    # An administrator has run `thirdvote-take-over` on the node.
    TOOK_OVER = "took-over"


# The ways in which a single node can be lost.
LOSSES = frozenset(
    {
        IncidentKind.LOST,
        IncidentKind.UNSEEN,
        IncidentKind.SHUT_DOWN,
        IncidentKind.CRASHED,
        IncidentKind.NO_COROSYNC,
        IncidentKind.NO_DAEMON,
        IncidentKind.HANGS,
        IncidentKind.CUT_OFF,
    }
)

# The entries that explain an incident, as opposed to its consequences and its end.
CAUSES = LOSSES | {IncidentKind.SPLIT, IncidentKind.OFF, IncidentKind.AWAY}

_KINDS_BY_ACTION = {
    OperatorAction.RELEASE: IncidentKind.RELEASED,
    OperatorAction.TAKE_OVER: IncidentKind.TOOK_OVER,
}

INTERVENTIONS = frozenset(_KINDS_BY_ACTION.values())

# Causes that change no ring, and so cost no node its quorum.
NON_RING_CAUSES = frozenset({IncidentKind.NO_DAEMON, IncidentKind.HANGS, IncidentKind.CUT_OFF})


@dataclass(frozen=True, slots=True)
class TimelineEntry:
    """One published line in the timeline of an incident."""

    at: float
    kind: IncidentKind
    nodes: tuple[int, ...]
    seconds: float = 0.0
    count: int = 1


@dataclass(frozen=True, slots=True)
class Incident:
    """A period during which a cluster was not fully connected."""

    began: float
    # None while the incident is ongoing.
    ended: float | None
    timeline: tuple[TimelineEntry, ...]
    # The longest time during which no node had quorum.
    without_quorum_s: float
    # The nodes whose daemon was stopped, and that may still be shutting down or starting.
    in_transition: frozenset[int] = frozenset()

    @property
    def is_planned(self) -> bool:
        """Whether nodes were only shut down, and no running node was left without quorum."""
        kinds = {
            IncidentKind.SHUT_DOWN if self.is_part_of_power_cycle(entry) else entry.kind
            for entry in self.timeline
        }
        if kinds & INTERVENTIONS:
            return False
        cause_kinds = kinds & CAUSES
        if not cause_kinds or not cause_kinds <= {IncidentKind.SHUT_DOWN, IncidentKind.OFF}:
            return False
        return IncidentKind.OFF in cause_kinds or IncidentKind.NO_QUORUM not in kinds

    def is_routine(self, may_be_off: Collection[int]) -> bool:
        """Return whether nothing happened except clean shutdowns of nodes that may be off."""
        causes = [entry for entry in self.timeline if entry.kind in CAUSES]
        return self.is_planned and all(set(entry.nodes) <= set(may_be_off) for entry in causes)

    def is_part_of_power_cycle(self, entry: TimelineEntry) -> bool:
        """Return whether an entry reports a clean shutdown, or the start after it.

        A host stops the daemon before its guests, and starts it after Corosync. If either gap is
        longer than the settle time, the timeline says that the daemon was not running.
        """
        if entry.kind is not IncidentKind.NO_DAEMON:
            return entry.kind is IncidentKind.SHUT_DOWN
        return all(self._is_gap_expected(entry, node_id) for node_id in entry.nodes)

    def _is_gap_expected(self, gap: TimelineEntry, node_id: int) -> bool:
        """Return whether a shutdown or a start explains why a node ran without its daemon."""
        entries = [
            entry
            for entry in self.timeline
            if node_id in entry.nodes and (entry.kind in CAUSES or entry.kind is IncidentKind.BACK)
        ]
        index = entries.index(gap)
        if index + 1 == len(entries):
            return node_id in self.in_transition
        end = entries[index + 1]
        if end.kind is IncidentKind.SHUT_DOWN:
            return end.at - gap.at < MAX_SHUTDOWN_S
        was_off = index > 0 and entries[index - 1].kind is IncidentKind.SHUT_DOWN
        return was_off and end.kind is IncidentKind.BACK and end.at - gap.at < MAX_DAEMON_START_S


def build_incidents(
    events: Iterable[LogEvent], now: float, *, include_pending: bool = False
) -> tuple[Incident, ...]:
    """Return the incidents of one cluster, the oldest first.

    Args:
        events: All stored events of the cluster and of the arbitrator itself, in order. Omitting
            early events would change how the later ones are interpreted.
        include_pending: Also include pending entries, which may still change. A pending loss of
            quorum is left out even then, because it may last only a moment.
    """
    tracker = _IncidentTracker()
    for event in events:
        tracker.on_event(event)
    return tracker.finish(now, include_pending=include_pending)


def merge_recurrences(separate: Iterable[Incident]) -> tuple[Incident, ...]:
    """Merge each run of identical incidents into one. Their durations may differ."""
    merged: list[Incident] = []
    first_timeline: tuple[TimelineEntry, ...] = ()
    count = 0
    for incident in separate:
        follows_soon = (
            bool(merged) and incident.began < (merged[-1].ended or 0.0) + RECURRENCE_WINDOW_S
        )
        has_ended = incident.ended is not None
        if follows_soon and has_ended and _outline(incident.timeline) == _outline(first_timeline):
            count += 1
            recurrence = TimelineEntry(incident.began, IncidentKind.RECURRED, (), count=count)
            timeline = (*first_timeline, recurrence)
            merged[-1] = replace(merged[-1], ended=incident.ended, timeline=timeline)
        else:
            merged.append(incident)
            first_timeline = incident.timeline
            count = 1
    return tuple(merged)


def _outline(timeline: Sequence[TimelineEntry]) -> list[tuple[IncidentKind, tuple[int, ...]]]:
    """Return a timeline without its times, for comparison."""
    return [(entry.kind, entry.nodes) for entry in timeline]


@dataclass(slots=True)
class _Node:
    """What a node has last reported."""

    is_connected: bool = False
    # Empty until the node reports it.
    ring: frozenset[int] = frozenset()
    # None until the node reports it.
    quorate: bool | None = None
    # Whether the node has reported being inquorate in this ring.
    was_inquorate: bool = False


@dataclass(slots=True, eq=False)
class _PendingEntry:
    """A timeline entry that is not published before `due`, and can change until then."""

    at: float
    due: float
    kind: IncidentKind
    nodes: frozenset[int]
    seconds: float = 0.0
    # Whether the lost node was already inquorate. Its loss then cannot have cost the others quorum.
    was_inquorate: bool = False


@dataclass(slots=True)
class _Loss:
    """The evidence about a node that is missing from the cluster or from the arbitrator.

    `_record_loss` creates it, and `_record_return` removes it. In between, `is_unreachable` follows
    the rings of the other nodes: `_mark_unreachable` sets it, and `_record_reachable` clears it.
    """

    entry: _PendingEntry
    # How the node's connection ended. None if only the other nodes have reported the loss.
    disconnect_kind: DisconnectKind | None
    # Whether no other node can reach the node.
    is_unreachable: bool
    # Whether `is_unreachable` is only a guess, because no other node was there to confirm it. If
    # the node is back at once, its host has kept running.
    is_guess: bool
    # The entry that was added when the others reached the node again, although it was disconnected.
    return_entry: _PendingEntry | None = None
    # The entry that was added when the node connected again, but did not reach the others.
    split_entry: _PendingEntry | None = None

    @property
    def kind(self) -> IncidentKind:
        """The most likely cause of the loss."""
        has_returned = self.return_entry is not None
        ranked = rank_causes(
            self.disconnect_kind, is_reachable=not self.is_unreachable, has_returned=has_returned
        )
        return IncidentKind(ranked[0])

    def is_in_transition(self, now: float) -> bool:
        """Return whether the node may still be shutting down, or starting after a shutdown."""
        if self.disconnect_kind is not DisconnectKind.STOPPED:
            return False
        if self.return_entry is not None:
            return now < self.return_entry.at + MAX_DAEMON_START_S
        return now < self.entry.at + MAX_SHUTDOWN_S


@dataclass(slots=True)
class _QuorumOutage:
    """A period during which no node is known to have quorum.

    Even a normal failover can include one, until a node reports quorum in its new ring.
    """

    # The NO_QUORUM entry, which is published only if the outage lasts.
    entry: _PendingEntry
    # Whether the outage began with the loss of a node, or with a split.
    has_cause: bool
    # Whether the outage began with the loss of a node that had quorum on its own. Otherwise, nodes
    # that the arbitrator cannot see may have quorum.
    lost_last_node: bool
    # Whether the outage began while the arbitrator was down, or while another one was taking over.
    is_due_to_restart: bool = False


@dataclass(slots=True)
class _Restart:
    """The arbitrator's latest stop or start. The defaults mean that there has been none."""

    at: float = -inf
    # When the arbitrator went down. After a clean stop, this is earlier than the next start.
    down_since: float = -inf
    # Whether the arbitrator has stopped, and has not started again yet.
    is_stopped: bool = False
    # The time of the first event about a node since then, or inf if there has been none.
    first_contact_at: float = inf
    # Whether no node has reported on its quorum since then.
    awaits_quorum_report: bool = False

    @property
    def grace_ends_at(self) -> float:
        """When the nodes should all have reconnected.

        The grace period is cut short once any node has been in contact for the settle time.
        """
        return min(self.at + STARTUP_GRACE_S, self.first_contact_at + SETTLE_TIME_S)


class _Timeline:
    """The entries of the current incident, which move from `pending` to `published`."""

    def __init__(self, not_before: float) -> None:
        self.pending: list[_PendingEntry] = []
        self.published: list[TimelineEntry] = []
        # The entries whose kind is in `CAUSES`, whether pending or published.
        self.causes: list[_PendingEntry] = []
        # The time of the last entry, or of the last incident's end. No later entry precedes it.
        self.published_until = not_before

    def add(
        self, kind: IncidentKind, nodes: Iterable[int], at: float, due: float, seconds: float = 0.0
    ) -> _PendingEntry:
        """Add a pending entry, and return it."""
        entry = _PendingEntry(at, due, kind, frozenset(nodes), seconds)
        self.pending.append(entry)
        if kind in CAUSES:
            self.causes.append(entry)
        return entry

    def drop_pending(self, should_drop: Callable[[_PendingEntry], bool]) -> None:
        self.pending = [entry for entry in self.pending if not should_drop(entry)]

    def publish_due(self, until: float) -> None:
        """Publish pending entries in order of time. One that is not due holds up all later ones."""
        while self.pending:
            entry = min(self.pending, key=lambda pending: pending.at)
            if entry.due > until:
                return
            self.pending.remove(entry)
            if entry.kind in LOSSES:
                self._absorb_similar_losses(entry)
            self.published_until = max(self.published_until, entry.at)
            nodes = tuple(sorted(entry.nodes))
            self.published.append(
                TimelineEntry(self.published_until, entry.kind, nodes, entry.seconds)
            )

    def _absorb_similar_losses(self, entry: _PendingEntry) -> None:
        """Merge into `entry` the pending losses of the same kind from about the same time."""
        # A node that was lost after the cluster had recovered is a separate failure.
        recoveries = [other.at for other in self.pending if other.kind is IncidentKind.QUORATE]
        recovered_at = min(recoveries, default=inf)
        for other in list(self.pending):
            is_simultaneous = other.due < entry.due + GROUPING_WINDOW_S and other.at < recovered_at
            if other.kind is entry.kind and is_simultaneous and other.nodes.isdisjoint(entry.nodes):
                self.pending.remove(other)
                entry.nodes |= other.nodes


class _IncidentTracker:
    """Replays the events of one cluster, and builds its incidents.

    The `_on_*` methods record what an event says. `_update` then compares the nodes' reports, to
    find losses, splits and quorum outages, which become entries in the timeline.
    """

    def __init__(self) -> None:
        # The cluster, as its nodes have reported it.
        self._nodes: dict[int, _Node] = {}
        self._configured: frozenset[int] = frozenset()
        self._has_quorum = False
        self._quorum_since = 0.0
        # When other nodes formed a ring without each of these nodes, which have not reported since.
        self._excluded_at: dict[int, float] = {}
        # How long Corosync takes to detect the loss of a node. 0 if unknown, as in old events.
        self._detection_s = 0.0
        # Version 0.1 did not record quorum events.
        self._has_quorum_events = False
        # Whether the device was removed from the cluster. Later disconnects are not losses.
        self._is_device_removed = False

        self._restart = _Restart()
        self._finished: list[Incident] = []
        self._reset_incident(not_before=0.0)

    def _reset_incident(self, not_before: float) -> None:
        """Set up the state that belongs to a single incident."""
        self._timeline = _Timeline(not_before)
        self._losses: dict[int, _Loss] = {}
        # During a split: all nodes involved, or the single node that is cut off from the others.
        self._split_nodes: frozenset[int] = frozenset()
        self._outage: _QuorumOutage | None = None
        # A published outage that could not be followed, because no node was connected.
        self._suspended_outage: _QuorumOutage | None = None
        self._longest_outage_s = 0.0

    def on_event(self, event: LogEvent) -> None:
        self._timeline.publish_due(event.at)
        if event.event in RESTART_EVENTS:
            self._on_restart(event)
        elif event.event == EventKind.REMOVED:
            self._on_device_removed(event.at)
        elif event.event == EventKind.OPERATOR:
            self._on_operator_event(event)
        elif event.node is not None:
            if event.event in (EventKind.JOINED, EventKind.CHANGED):
                self._is_device_removed = False
            if not self._is_device_removed:
                self._on_node_event(event, event.node)
        self._update(event.at)

    def finish(self, now: float, *, include_pending: bool) -> tuple[Incident, ...]:
        """Publish the entries that are due, and return all incidents, including an ongoing one."""
        # An event that we have not seen yet could still change the most recent entries.
        self._timeline.publish_due(now - MAX_EVENT_DELAY_S)
        if include_pending:
            unconfirmed = [loss.split_entry for loss in self._losses.values()]
            self._timeline.drop_pending(lambda entry: entry in unconfirmed)
            self._timeline.drop_pending(lambda entry: entry.kind is IncidentKind.NO_QUORUM)
            self._timeline.publish_due(inf)
        if self._outage is not None:
            self._longest_outage_s = max(self._longest_outage_s, now - self._outage.entry.at)
        if not self._timeline.published:
            return tuple(self._finished)
        in_transition = frozenset(
            node_id for node_id, loss in self._losses.items() if loss.is_in_transition(now)
        )
        ongoing = replace(self._build_incident(ended=None), in_transition=in_transition)
        return (*self._finished, ongoing)

    def _on_restart(self, event: LogEvent) -> None:
        self._nodes = {}
        # In a group, `silent_s` is how long there had been no leader before this one started.
        at = event.at - event.details.silent_s
        previous = self._restart
        self._restart = _Restart(
            at=at,
            down_since=min(previous.down_since, at) if previous.is_stopped else at,
            is_stopped=event.event == EventKind.STOPPED,
            awaits_quorum_report=self._has_quorum_events,
        )

    def _on_device_removed(self, at: float) -> None:
        # The daemons were stopped in order to remove the device, so no node was really lost.
        self._timeline.pending.clear()
        self._end_incident(at)
        self._nodes = {}
        self._configured = frozenset()
        self._is_device_removed = True

    def _on_operator_event(self, event: LogEvent) -> None:
        if event.details.action is not None and event.node is not None:
            kind = _KINDS_BY_ACTION[event.details.action]
            self._timeline.add(kind, {event.node}, event.at, due=event.at)

    def _on_node_event(self, event: LogEvent, node_id: int) -> None:
        node = self._nodes.setdefault(node_id, _Node())
        self._restart.first_contact_at = min(self._restart.first_contact_at, event.at)
        if event.event not in (EventKind.QUORUM, EventKind.LEFT):
            self._excluded_at.pop(node_id, None)

        if event.event == EventKind.JOINED:
            self._nodes[node_id] = _Node(is_connected=True)
        elif event.event == EventKind.LEFT:
            self._on_disconnect(event, node_id)
        elif event.event == EventKind.CHANGED and event.details.members:
            self._on_new_ring(event, node_id)
        elif event.event == EventKind.QUORUM:
            self._has_quorum_events = True
            # Versions before 0.5 stored no value for an inquorate node.
            node.quorate = bool(event.details.quorate)
            if not node.quorate:
                node.was_inquorate = True

    def _on_disconnect(self, event: LogEvent, node_id: int) -> None:
        node = self._nodes[node_id]
        self._nodes[node_id] = _Node()
        if self._configured and node_id not in self._configured:
            return

        loss = self._losses.get(node_id)
        has_left_before = loss is not None and loss.disconnect_kind is not None
        if has_left_before and not node.is_connected:
            # The history lacks the node's return. The earlier loss would hide this one.
            self._end_incident(
                max(self._timeline.published_until, event.at - event.details.silent_s)
            )
        elif loss is not None and loss.split_entry not in (None, *self._timeline.pending):
            # The timeline says that the node was running again, so this is a new loss.
            del self._losses[node_id]

        disconnect_kind = event.details.likely_ending
        was_alone = node.ring == {node_id}
        self._record_loss(
            node_id,
            # This is when the node was last heard from.
            at=event.at - event.details.silent_s,
            noticed_at=event.at,
            disconnect_kind=disconnect_kind,
            is_unreachable=was_alone,
            was_inquorate=node.quorate is False,
        )
        had_quorum_alone = was_alone and node.quorate
        if had_quorum_alone and disconnect_kind is not DisconnectKind.STOPPED:
            self._begin_outage(event.at, lost_last_node=True)

    def _on_new_ring(self, event: LogEvent, node_id: int) -> None:
        ring = frozenset(event.details.members)
        # A node that still reports a ring with this node, but is not in the new one, was left out.
        for other_id, other in self._nodes.items():
            if node_id in other.ring and other_id not in ring:
                self._excluded_at.setdefault(other_id, event.at)
        for member in ring:
            self._excluded_at.pop(member, None)

        # A quorate node whose ring only grows stays quorate, and does not always report that again.
        previous = self._nodes[node_id]
        stays_quorate = previous.quorate and previous.ring <= ring
        self._nodes[node_id] = _Node(
            is_connected=True, ring=ring, quorate=True if stays_quorate else None
        )
        self._detection_s = event.details.detection_s
        # Old events do not list the configured nodes.
        self._configured = frozenset(event.details.configured) or self._configured | ring

    def _update(self, at: float) -> None:
        """Draw the conclusions from the nodes' current state. This runs after each event."""
        connected = {node_id: node for node_id, node in self._nodes.items() if node.is_connected}
        reachable = frozenset[int]().union(*(node.ring for node in connected.values()))
        if reachable:
            missing = self._configured - connected.keys() - reachable - self._split_nodes
            for node_id in sorted(missing):
                lost_at = self._estimate_loss_time(node_id, at)
                self._record_loss(
                    node_id, at=lost_at, noticed_at=at, disconnect_kind=None, is_unreachable=True
                )
        for node_id in sorted(reachable - connected.keys()):
            self._record_reachable(node_id, at)
        for node_id, loss in self._losses.items():
            self._update_isolated_start(node_id, loss, connected, at)
        if not connected:
            self._merge_total_loss()
        for node_id in list(self._losses):
            if node_id in connected and all(node_id in node.ring for node in connected.values()):
                self._record_return(node_id, at)

        self._update_split(connected, at)
        self._update_quorum(connected, at)
        if self._is_fully_connected(connected):
            self._end_incident(at)

    def _is_fully_connected(self, connected: dict[int, _Node]) -> bool:
        if not self._configured or not self._configured <= connected.keys():
            return False
        in_one_ring = all(
            connected[node_id].ring == self._configured for node_id in self._configured
        )
        return in_one_ring and (self._has_quorum or not self._has_quorum_events)

    def _estimate_loss_time(self, node_id: int, now: float) -> float:
        """Return when a node was lost, if all we know is that the others cannot reach it."""
        if node_id in self._excluded_at:
            return self._excluded_at[node_id]
        if node_id not in self._nodes and now < self._restart.grace_ends_at:
            # It has not been seen since the restart, so it was lost while the arbitrator was down.
            return self._restart.down_since
        return now

    def _record_loss(
        self,
        node_id: int,
        *,
        at: float,
        noticed_at: float,
        disconnect_kind: DisconnectKind | None,
        is_unreachable: bool,
        was_inquorate: bool = False,
    ) -> None:
        """Record that a node is lost, or that a disconnected node has also become unreachable.

        `at` is when that happened, and `noticed_at` is when the arbitrator learned of it.
        """
        due = noticed_at + SETTLE_TIME_S
        loss = self._losses.get(node_id)
        if loss is None:
            entry = self._timeline.add(IncidentKind.LOST, {node_id}, at, due)
            entry.was_inquorate = was_inquorate
            is_guess = is_unreachable and disconnect_kind is not None
            loss = _Loss(entry, disconnect_kind, is_unreachable, is_guess)
            entry.kind = loss.kind
            self._losses[node_id] = loss
        elif is_unreachable and not loss.is_unreachable:
            self._mark_unreachable(loss, node_id, at, due)

    def _mark_unreachable(self, loss: _Loss, node_id: int, at: float, due: float) -> None:
        """Revise the loss of a disconnected node that the other nodes have now lost, too."""
        loss.is_unreachable = True
        # A stop of the daemon long ago does not explain why the node is gone now.
        is_stop_stale = (
            loss.disconnect_kind is DisconnectKind.STOPPED and not loss.is_in_transition(at)
        )
        # The node left the cluster one detection time before the others noticed it.
        left_at = at - self._detection_s
        if self._detection_s:
            loss.entry.at = max(loss.entry.at, left_at)
        if loss.entry not in self._timeline.pending:
            # The first entry is published and cannot change, so add another.
            first_entry = loss.entry
            loss.entry = self._timeline.add(IncidentKind.LOST, {node_id}, left_at, due)
            loss.entry.was_inquorate = first_entry.was_inquorate
        loss.entry.kind = IncidentKind.UNSEEN if is_stop_stale else loss.kind

    def _record_reachable(self, node_id: int, at: float) -> None:
        """Add an entry if an unreachable node is back in the cluster, but still disconnected."""
        loss = self._losses.get(node_id)
        if loss is None or not loss.is_unreachable:
            return
        cause = rank_causes(loss.disconnect_kind, is_reachable=True, has_returned=True)[0]
        loss.is_unreachable = False
        loss.return_entry = self._timeline.add(
            IncidentKind(cause), {node_id}, at, due=at + SETTLE_TIME_S
        )

    def _update_isolated_start(
        self, node_id: int, loss: _Loss, connected: dict[int, _Node], at: float
    ) -> None:
        """Report a split if a node stays apart after a shutdown, which would else look planned."""
        if loss.disconnect_kind is not DisconnectKind.STOPPED:
            return
        ring = connected[node_id].ring if node_id in connected else frozenset()
        is_apart = bool(ring) and any(
            other.ring and other.ring.isdisjoint(ring) for other in connected.values()
        )
        if is_apart and loss.split_entry is None:
            nodes = frozenset({node_id})
            loss.split_entry = _PendingEntry(at, at + SETTLE_TIME_S, IncidentKind.SPLIT, nodes)
            self._timeline.pending.append(loss.split_entry)
        elif not is_apart and loss.split_entry in self._timeline.pending:
            # Every node is briefly alone when it starts.
            self._timeline.pending.remove(loss.split_entry)
            loss.split_entry = None

    def _merge_total_loss(self) -> None:
        """Replace the pending losses with one entry, if all nodes were lost together and alike.

        Whatever happened in the seconds between the losses is dropped.
        """
        losses = [self._losses[node_id] for node_id in self._configured if node_id in self._losses]
        # Every configured node must be lost, and a single loss leaves nothing to merge.
        if len(losses) < max(2, len(self._configured)):
            return
        # If the last node had quorum on its own, the nodes were lost one after the other.
        if self._outage is not None and self._outage.lost_last_node:
            return
        # A node that has come back in the meantime no longer counts as shut down.
        were_stopped = [
            loss.disconnect_kind is DisconnectKind.STOPPED and loss.return_entry is None
            for loss in losses
        ]
        if any(were_stopped) and not all(were_stopped):
            return
        entries = [loss.entry for loss in losses]
        if not all(entry in self._timeline.pending for entry in entries):
            return

        merged = min(entries, key=lambda entry: entry.at)
        merged.kind = IncidentKind.OFF if all(were_stopped) else IncidentKind.AWAY
        merged.nodes = self._configured
        for loss in losses:
            loss.entry = merged
            loss.is_unreachable = True
            loss.is_guess = True
        self._timeline.drop_pending(
            lambda entry: (
                entry is not merged and entry.at >= merged.at and entry.kind not in INTERVENTIONS
            )
        )
        self._outage = None

    def _record_return(self, node_id: int, at: float) -> None:
        """Record that a lost node is connected again, and is in every connected node's ring."""
        loss = self._losses.pop(node_id)
        if loss.return_entry in self._timeline.pending:
            # Its daemon merely started a little later than Corosync.
            self._timeline.pending.remove(loss.return_entry)
        if loss.entry not in self._timeline.causes:
            # The entry was shared with another node, whose return showed that nothing happened.
            return
        if loss.entry in self._timeline.pending:
            if self._is_false_alarm(loss, at):
                self._timeline.pending.remove(loss.entry)
                self._timeline.causes.remove(loss.entry)
                return
            self._settle_loss(loss, at)

        # Nodes that return together share one entry.
        for entry in self._timeline.pending:
            if entry.kind is IncidentKind.BACK and entry.nodes.isdisjoint(self._losses):
                entry.at = at
                entry.nodes |= {node_id}
                return
        self._timeline.add(IncidentKind.BACK, {node_id}, at, due=at + SETTLE_TIME_S)

    def _is_false_alarm(self, loss: _Loss, returned_at: float) -> bool:
        """Return whether a node only started late or reconnected, with no effect on quorum."""
        quorum_kinds = (IncidentKind.NO_QUORUM, IncidentKind.QUORATE)
        if any(entry.kind in quorum_kinds for entry in self._timeline.pending):
            return False
        only_started_late = loss.disconnect_kind is None
        only_reconnected = (
            loss.entry.kind is IncidentKind.AWAY and returned_at < loss.entry.at + RECONNECT_GRACE_S
        )
        return only_started_late or only_reconnected

    def _settle_loss(self, loss: _Loss, returned_at: float) -> None:
        """Make a pending loss due early: its node is back, so there is nothing more to learn."""
        if loss.is_guess and loss.entry.kind not in (IncidentKind.OFF, IncidentKind.AWAY):
            # The node is back so soon that its host must have kept running.
            loss.is_unreachable = False
            loss.entry.kind = loss.kind
        for entry in self._timeline.pending:
            if entry.at <= loss.entry.at and entry.kind is not IncidentKind.NO_QUORUM:
                entry.due = min(entry.due, returned_at)

    def _update_split(self, connected: dict[int, _Node], at: float) -> None:
        """Add an entry when a split begins or ends."""
        # A lost node is briefly alone when it comes back, which is not a split.
        nodes = {
            node_id: node for node_id, node in connected.items() if node_id not in self._losses
        }
        rings = {node.ring for node in nodes.values()}
        # Nodes report a new ring one after the other. Wait until the members of each ring agree.
        for ring in rings:
            if not ring or any(nodes[member].ring != ring for member in ring & nodes.keys()):
                return

        if len(rings) > 1 and not self._split_nodes:
            smallest = min(rings, key=len)
            is_one_node_cut_off = len(rings) == 2 and len(smallest) == 1 and len(nodes) > 2
            self._split_nodes = smallest if is_one_node_cut_off else frozenset(nodes)
            self._timeline.add(IncidentKind.SPLIT, self._split_nodes, at, due=at + SETTLE_TIME_S)
        elif len(rings) == 1 and self._split_nodes.issubset([*nodes, *self._losses]):
            # A split also ends when one partition is lost, but then no nodes have reunited.
            reunited = self._split_nodes & nodes.keys()
            is_cut_off_node_back = len(reunited) == 1 and reunited == self._split_nodes
            if len(reunited) > 1 or is_cut_off_node_back:
                self._timeline.add(IncidentKind.REUNITED, reunited, at, due=at)
            self._split_nodes = frozenset()

    def _update_quorum(self, connected: dict[int, _Node], at: float) -> None:
        """Begin or end a quorum outage."""
        follows_restart = self._restart.awaits_quorum_report
        if follows_restart and all(node.quorate is None for node in connected.values()):
            return
        self._restart.awaits_quorum_report = False

        quorate_rings = [node.ring for node in connected.values() if node.quorate]
        had_quorum = self._has_quorum
        self._has_quorum = bool(quorate_rings)
        if self._has_quorum and not had_quorum:
            self._quorum_since = at

        is_still_divided = any(
            node.ring and node.ring != self._configured for node in connected.values()
        )
        if self._suspended_outage is not None and is_still_divided:
            # The incident continues, so its timeline would otherwise end without quorum.
            self._outage = self._outage or self._suspended_outage
            self._suspended_outage = None

        outage = self._outage
        if outage is not None:
            # With no node connected, we can no longer tell whether the outage continues.
            is_unknown = not connected and not outage.lost_last_node
            if self._has_quorum or is_unknown:
                self._end_outage(outage, frozenset[int]().union(*quorate_rings), at)
        elif had_quorum and not self._has_quorum and connected:
            self._begin_outage(at, lost_last_node=False, follows_restart=follows_restart)

    def _begin_outage(
        self, at: float, *, lost_last_node: bool, follows_restart: bool = False
    ) -> None:
        """Record that no node has quorum, dated back to the earliest failure that explains it."""
        if self._outage is not None:
            return
        suspects = [
            entry
            for entry in self._timeline.causes
            if entry.kind not in NON_RING_CAUSES and not entry.was_inquorate
        ]
        cause_times = [entry.at for entry in suspects if entry.at > self._quorum_since]
        down_since = self._restart.down_since
        if follows_restart:
            # The consequences of older failures were already recorded before the restart.
            cause_times = [time for time in cause_times if time >= down_since - SETTLE_TIME_S]

        began = min(cause_times, default=down_since if follows_restart else at)
        self._outage = _QuorumOutage(
            entry=self._timeline.add(IncidentKind.NO_QUORUM, (), began, due=at + SETTLE_TIME_S),
            has_cause=bool(cause_times),
            lost_last_node=lost_last_node,
            is_due_to_restart=follows_restart and not cause_times,
        )

    def _end_outage(self, outage: _QuorumOutage, quorate_nodes: frozenset[int], at: float) -> None:
        """End an outage. `quorate_nodes` is empty if it is unknown who has quorum now."""
        duration_s = at - outage.entry.at
        is_reported = outage.entry not in self._timeline.pending
        if not is_reported:
            # An outage that ends before it is published is dropped, unless a slow restart of the
            # arbitrator caused it, and a node that is quorate again had reported losing quorum.
            was_confirmed = any(
                node.quorate and node.was_inquorate for node in self._nodes.values()
            )
            is_slow_restart = outage.is_due_to_restart and duration_s >= MIN_REPORTED_OUTAGE_S
            if is_slow_restart and was_confirmed:
                outage.entry.due = at
                is_reported = True
            else:
                self._timeline.pending.remove(outage.entry)

        # Corosync needs a second for each new ring. Such a gap without a cause gets no entry.
        if quorate_nodes and (is_reported or outage.has_cause):
            self._longest_outage_s = max(self._longest_outage_s, duration_s)
            self._timeline.add(IncidentKind.QUORATE, quorate_nodes, at, due=at, seconds=duration_s)
        elif is_reported:
            self._suspended_outage = outage
        self._outage = None

    def _end_incident(self, at: float) -> None:
        self._timeline.publish_due(inf)
        not_before = self._timeline.published_until
        if self._timeline.published:
            self._finished.append(self._build_incident(ended=at))
            not_before = max(not_before, at)
        self._reset_incident(not_before)

    def _build_incident(self, ended: float | None) -> Incident:
        entries = tuple(self._timeline.published)
        return Incident(entries[0].at, ended, entries, self._longest_outage_s)
