"""Replay a cluster's events into its record, from which every statement about the past is read.

1. The events are cut into *stretches*, wherever some turn out to be missing, or the cluster was
   removed. Each stretch is replayed by itself.
2. Each event is dated to when it happened, which for a silence is earlier than it was noticed.
   A pause of the arbitrator counts as a restart if it has cost a node its connection.
3. `_Replay` feeds them to `LastKnownCluster`, which also explains the present, and keeps the state
   after each one.
4. `hindsight` corrects these states. An ongoing incident can therefore still change.
5. `gaps` makes the states unknown wherever events may be missing.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import groupby, takewhile
from math import inf
from operator import itemgetter

from thirdvote.core.model.event_details import DisconnectKind, OperatorAction
from thirdvote.core.model.events import FAULT_EVENTS, EventKind, LogEvent
from thirdvote.explain.history import hindsight
from thirdvote.explain.history.gaps import blank_gaps, unknown_state
from thirdvote.explain.history.states import (
    RESOLUTION_S,
    SETTLE_TIME_S,
    Arbitrator,
    Bound,
    LastSeen,
    NodeState,
    Overrun,
    Presence,
    Quorum,
    Record,
    Report,
    State,
)
from thirdvote.explain.rules.cluster_state import (
    MAX_DETECTION_S,
    LastKnownCluster,
    OutageCause,
    find_cause,
    is_revocation,
    was_running,
)
from thirdvote.types import strip_port

NODE_EVENTS = frozenset({EventKind.JOINED, EventKind.LEFT, EventKind.CHANGED, EventKind.QUORUM})
_RESTART_EVENTS = frozenset({EventKind.STARTED, EventKind.STOPPED})

# The events from which a record is built.
RECORD_EVENTS = (
    NODE_EVENTS
    | _RESTART_EVENTS
    | FAULT_EVENTS
    | {EventKind.PAUSED, EventKind.REMOVED, EventKind.OPERATOR, EventKind.HISTORY}
)

# An event that is this much older than the one before it shows that the clock was set back, as it
# is when a Raspberry Pi boots. The clocks in a group of arbitrators differ by less.
MIN_BACKWARD_STEP_S = 60.0

# An event that is further in the future is from a wrong clock. If it kept its time, a timeline
# would show nothing that has happened since, until that time has come.
MAX_CLOCK_LEAD_S = 3_600.0

# Durations are shown in whole seconds, so a failure that is dated this closely counts as exact.
MAX_DATING_ERROR_S = 1.0

# What arrived during a pause is read within this time after it, and is no new sign of life.
CATCH_UP_S = 2.0

# A suspended host misses that a node closes its connection, and finds out only when the node
# reconnects. With the default heartbeat, the connection times out within this time otherwise.
LATE_CLOSE_S = 15.0
_CLOSES = (DisconnectKind.STOPPED, DisconnectKind.GAVE_UP, DisconnectKind.KILLED)
_SILENCES = (DisconnectKind.SILENT, DisconnectKind.HANGS)

# A node's event or the arbitrator's new state, and when it happened.
_Change = tuple[float, LogEvent | Arbitrator]
# Events, and when the state after them stops being known.
_Stretch = tuple[list[LogEvent], float]


def build_record(
    events: Iterable[LogEvent],
    now: float,
    gaps: Iterable[tuple[float, float]] = (),
    signs_of_life: Iterable[float] = (),
    connected_now: Iterable[int] = (),
    complete_from_id: int | None = None,
) -> Record:
    """Build the record of one cluster.

    Args:
        events: The stored events of the cluster and of the arbitrator itself, in order.
        gaps: The times between which events may be missing.
        signs_of_life: Further times at which the arbitrator ran, which help to date a crash.
        connected_now: Nodes that are known to be connected, which can reveal a missing return.
        complete_from_id: The event before which most others were left out, if any were.
    """
    ordered, to_clock_time = undo_clock_steps(_redate_future_events(list(events), now))
    alive_at = list(signs_of_life)
    interventions = []
    overruns = []
    last_events = {}
    for event in ordered:
        if event.node is None:
            if event.event == EventKind.HISTORY and event.details.silent_s:
                alive_at.append(event.at - event.details.silent_s)
        elif event.details.action in (OperatorAction.RELEASE, OperatorAction.TAKE_OVER):
            interventions.append((event.at, event.details.action, event.node))
        elif event.event in NODE_EVENTS:
            last_events[event.node] = event
        elif event.event == EventKind.OFF_TOO_LONG:
            overruns.append(Overrun(event.at, event.node, event.details.limit_s))
    alive_at.sort()

    gaps = sorted(gaps)
    gaps_since = [since for since, _ in gaps]
    states: list[State] = []
    for stretch, until in _cut_into_stretches(ordered, gaps_since, set(connected_now)):
        replay = _Replay(not_before=states[-1].at if states else -inf)
        is_after_gap = bool(states) and states[-1].at in gaps_since
        earlier_witnesses = states[-2].reports.keys() if is_after_gap else ()
        changes = _date_changes(_treat_pauses_as_restarts(stretch), alive_at)
        if replayed := replay.run(changes, earlier_witnesses):
            hindsight.correct(replayed, min(until, now))
            states += hindsight.postpone_quorum_losses(replayed)
            if until < inf:
                end = max(until, states[-1].at)
                states.append(unknown_state(end, is_gap=until in gaps_since))
    blank_gaps(states, gaps, now)

    last_seen = {
        node: LastSeen(to_clock_time(event.at) - event.details.silent_s, strip_port(event.address))
        for node, event in last_events.items()
        if event.event == EventKind.LEFT
    }
    complete_since = next((event.at for event in ordered if event.id == complete_from_id), -inf)
    return Record(now, states, interventions, last_seen, to_clock_time, complete_since, overruns)


def undo_clock_steps(events: Sequence[LogEvent]) -> tuple[list[LogEvent], Callable[[float], float]]:
    """Move all events before a backward step of the clock, so that times are in the real order.

    Return the events, and a function that converts a moved time back to the recorded one.
    """
    events = _correct_boot_times(events)
    moved = list(events)
    # For each step, oldest first: its moved time, and how far the events before it were moved.
    steps: list[tuple[float, float]] = []
    shift_s = 0.0
    for index in reversed(range(len(events) - 1)):
        event = events[index]
        following = events[index + 1]
        if event.at - following.at > MIN_BACKWARD_STEP_S:
            # The following event may report a silence, which must also begin after the step.
            resumed_at = following.at - following.details.silent_s
            steps.insert(0, (resumed_at - shift_s - 0.5, shift_s + event.at - resumed_at + 1))
            _, shift_s = steps[0]
        if shift_s:
            moved[index] = replace(event, at=event.at - shift_s)

    def to_clock_time(moved_at: float) -> float:
        index = bisect_left(steps, (moved_at,))
        return moved_at + steps[index][1] if index < len(steps) else moved_at

    return moved, to_clock_time


def _redate_future_events(events: Sequence[LogEvent], now: float) -> list[LogEvent]:
    """Date the events from a clock that was far ahead just after the event before them."""
    redated: list[LogEvent] = []
    for is_future, group in groupby(events, lambda event: event.at > now + MAX_CLOCK_LEAD_S):
        period = list(group)
        if is_future and redated:
            shift_s = redated[-1].at + 1 - period[0].at
            period = [replace(event, at=min(event.at + shift_s, now)) for event in period]
        redated += period
    return redated


def _correct_boot_times(events: Sequence[LogEvent]) -> list[LogEvent]:
    """Date a start after the previous event if its host's clock was corrected soon afterwards."""
    corrected = list(events)
    for index, event in enumerate(events[1:], 1):
        previous_at = corrected[index - 1].at
        if event.node is None and previous_at - event.at > MIN_BACKWARD_STEP_S:
            later = (other.at for other in events[index:] if other.node is not None)
            if next(later, -inf) >= previous_at:
                corrected[index] = replace(event, at=previous_at)
    return corrected


def _cut_into_stretches(
    events: Iterable[LogEvent], gaps: Sequence[float], connected_now: set[int]
) -> Iterator[_Stretch]:
    """Yield the stretches, oldest first.

    A gap may not concern this cluster at all. It ends a stretch only if a node turns out to have
    connected or disconnected without an event.
    """
    stretch: list[LogEvent] = []
    # When each node was last mentioned, and whether it was connected then.
    last_known: dict[int, tuple[float, bool]] = {}
    is_removed = False

    def cut_if_contradicted(node: int, at: float, is_connected: bool) -> Iterator[_Stretch]:
        known_at, was_connected = last_known.get(node, (at, is_connected))
        index = bisect_left(gaps, known_at)
        if was_connected != is_connected and index < len(gaps) and gaps[index] < at:
            yield [event for event in stretch if event.at <= gaps[index]], gaps[index]
            stretch[:] = [event for event in stretch if event.at > gaps[index]]

    for event in events:
        if is_revocation(event):
            connected = {node for node, (_, is_connected) in last_known.items() if is_connected}
            if connected <= {event.node}:
                # The administrator has disconnected the cluster, which is no outage.
                since = event.at - SETTLE_TIME_S
                yield [old for old in stretch if old.at < since or not is_revocation(old)], event.at
                stretch.clear()
                last_known.clear()
                continue
        if event.event == EventKind.REMOVED:
            # The daemons are stopped around this time to remove the device, which is no failure.
            recent = {old.node: old for old in stretch if old.at >= event.at - SETTLE_TIME_S}
            stops = [
                last
                for last in recent.values()
                if last.event == EventKind.LEFT and last.details.likely_ending not in _SILENCES
            ]
            yield [old for old in stretch if old not in stops], event.at
            stretch.clear()
            is_removed = True
        elif event.event in NODE_EVENTS and event.node is not None:
            is_removed = is_removed and event.event not in (EventKind.JOINED, EventKind.CHANGED)
            yield from cut_if_contradicted(event.node, event.at, event.event != EventKind.JOINED)
            last_known[event.node] = (event.at, event.event != EventKind.LEFT)
            if not is_removed:
                stretch.append(event)
        elif event.event in _RESTART_EVENTS and stretch:
            last_known = dict.fromkeys(last_known, (event.at, False))
            stretch.append(event)
        elif event.event == EventKind.PAUSED and stretch:
            stretch.append(event)
    for node in connected_now:
        yield from cut_if_contradicted(node, inf, is_connected=True)
    yield stretch, inf


def _treat_pauses_as_restarts(events: Sequence[LogEvent]) -> Iterator[LogEvent]:
    """Yield the events without the pauses that every connection has survived.

    Any other pause ends all connections, so the nodes that kept theirs repeat their reports.
    """
    # The latest event of each kind in which a connected node has reported its ring or its quorum.
    reports: dict[int, dict[str, LogEvent]] = {}
    dropped: set[int] = set()
    for index, event in enumerate(events):
        if event.event == EventKind.PAUSED:
            if dropped := _find_dropped_nodes(event, events[index + 1 :]):
                yield event
                reports = {node: reports[node] for node in reports if node not in dropped}
                for by_kind in reports.values():
                    yield from (replace(report, at=event.at) for report in by_kind.values())
            continue

        if event.node is None:
            reports.clear()
        elif event.node in dropped:
            # These events are from a connection that had already ended.
            if event.event == EventKind.LEFT:
                dropped.remove(event.node)
            continue
        elif event.event in (EventKind.JOINED, EventKind.LEFT):
            reports.pop(event.node, None)
        elif event.event == EventKind.QUORUM or event.details.members:
            reports.setdefault(event.node, {})[event.event] = event
        yield event


def _find_dropped_nodes(pause: LogEvent, later: Iterable[LogEvent]) -> set[int]:
    """Return the nodes whose connection did not outlast a pause, except after a clean stop."""
    first_events: dict[int, LogEvent] = {}
    for event in later:
        if event.event in _RESTART_EVENTS:
            break
        if event.node is not None and event.event in (EventKind.JOINED, EventKind.LEFT):
            first_events.setdefault(event.node, event)

    def is_drop(event: LogEvent) -> bool:
        kind = event.details.likely_ending
        # After a long suspend, a daemon that has given up looks as if it was stopped.
        is_stop = kind is DisconnectKind.STOPPED and pause.details.silent_s < LATE_CLOSE_S
        is_close = kind in _CLOSES
        grace_s = LATE_CLOSE_S if is_close else CATCH_UP_S
        was_heard_again = event.at - event.details.silent_s > pause.at + grace_s
        return event.event == EventKind.LEFT and not is_stop and not was_heard_again

    return {node for node, event in first_events.items() if is_drop(event)}


def _date_changes(events: Iterable[LogEvent], alive_at: Sequence[float]) -> list[_Change]:
    """Return the changes in the order in which they happened, including crashes."""
    changes: list[_Change] = []
    latest_at = -inf
    latest_by_node: dict[int, float] = {}
    is_stopped = False
    for event in events:
        at = max(latest_at, event.at)
        silent_since = at - event.details.silent_s
        if event.node is not None:
            just_after_last = latest_by_node.get(event.node, -inf) + RESOLUTION_S
            changes.append((min(at, max(silent_since, just_after_last)), event))
            latest_by_node[event.node] = at
        elif event.event == EventKind.STOPPED:
            changes.append((at, Arbitrator.STOPPED))
        elif event.event == EventKind.PAUSED:
            changes += [(max(latest_at, silent_since), Arbitrator.PAUSED), (at, Arbitrator.RUNNING)]
        else:
            if not is_stopped and (event.details.silent_s or event.details.arbitrator):
                changes.append((max(latest_at, silent_since), Arbitrator.LEADERLESS))
            elif not is_stopped:
                earlier = bisect_left(alive_at, at)
                last_alive_at = alive_at[earlier - 1] if earlier else -inf
                changes.append(
                    (min(at, max(latest_at + RESOLUTION_S, last_alive_at)), Arbitrator.CRASHED)
                )
            changes.append((at, Arbitrator.RUNNING))
        is_stopped = event.event == EventKind.STOPPED
        latest_at = at
    return sorted(changes, key=itemgetter(0))


class _Replay:
    """Turns the changes of one stretch into states, using only what was known at the time."""

    def __init__(self, not_before: float) -> None:
        self._at = not_before
        self._states: list[State] = []
        self._cluster = LastKnownCluster()
        self._arbitrator = Arbitrator.RUNNING
        self._configured: frozenset[int] = frozenset()
        self._split: frozenset[int] = frozenset()
        self._reports: dict[int, Report] = {}
        # A node that runs heuristics reports its quorum before its first ring.
        self._early_quorum: dict[int, bool] = {}

    def run(self, changes: Sequence[_Change], earlier_witnesses: Iterable[int]) -> list[State]:
        self._assume_earlier_state(changes, set(earlier_witnesses))
        for at, change in changes:
            if isinstance(change, Arbitrator):
                self._arbitrator = change
                self._cluster.on_arbitrator_restart()
                self._reports.clear()
                self._add_state(at)
            else:
                self._on_node_event(change, at)
        return self._states

    def _assume_earlier_state(
        self, changes: Sequence[_Change], earlier_witnesses: set[int]
    ) -> None:
        """Make up for deleted events: nodes that have not just joined were connected and well."""
        first_kinds: dict[int, str] = {}
        members = set(earlier_witnesses)
        for _, event in takewhile(lambda change: isinstance(change[1], LogEvent), changes):
            if isinstance(event, LogEvent) and event.node is not None:
                first_kinds.setdefault(event.node, event.event)
                members.update((event.node, *event.details.members))
        joined = {node for node, kind in first_kinds.items() if kind == EventKind.JOINED}
        if not changes or joined >= first_kinds.keys() | earlier_witnesses:
            return
        at, _ = changes[0]
        self._configured = frozenset(members)
        for node in members - joined:
            self._cluster.on_ring(node, self._configured, self._configured, at)
            self._reports[node] = Report(self._configured, ring_id="", is_quorate=True)
        self._add_state(at)

    def _on_node_event(self, event: LogEvent, at: float) -> None:
        node = event.node
        assert node is not None
        report = self._reports.get(node)
        if event.event == EventKind.JOINED:
            self._early_quorum.pop(node, None)
        elif event.event == EventKind.CHANGED and event.details.members:
            self._on_ring(event, node, at)
        elif event.event == EventKind.QUORUM:
            # Versions before 0.5 stored no value for an inquorate node.
            is_quorate = bool(event.details.quorate)
            if report is None:
                self._early_quorum[node] = is_quorate
            elif is_quorate is not report.is_quorate:
                self._reports[node] = Report(report.members, report.ring_id, is_quorate)
                self._add_state(at)
        elif event.event == EventKind.LEFT and report is not None:
            self._cluster.on_event(event, node, at + event.details.silent_s, host=None)
            del self._reports[node]
            self._split = self._find_split()
            is_exact = event.details.silent_s <= MAX_DATING_ERROR_S
            self._add_state(at, Bound.EXACT if is_exact else Bound.UPPER)
            if event.details.likely_ending is not DisconnectKind.STOPPED:
                self._states[-1].noticed_at = event.at

    def _on_ring(self, event: LogEvent, node: int, at: float) -> None:
        details = event.details
        members = frozenset[int](details.members)
        # Version 0.1 stored neither the configured nodes nor any report on quorum.
        self._configured = frozenset(details.configured) or self._configured | members
        self._cluster.on_ring(node, members, self._configured, at, details.ring_id)

        previous = self._reports.get(node)
        departed = frozenset() if previous is None else previous.members - members
        is_quorate = self._early_quorum.pop(node, None)
        # A quorate node whose ring only grows does not always report its quorum again.
        stays_quorate = previous is not None and previous.is_quorate and not departed
        is_from_0_1 = not details.configured and not details.ring_id
        if stays_quorate or members >= self._configured or is_from_0_1:
            is_quorate = True
        self._reports[node] = Report(members, details.ring_id, is_quorate)

        if departed:
            self._break_ring(node, at)
        began_at, bound = self._date_departure(departed, at, details.detection_s)
        # Nodes report a new ring one after the other. After a restart, one side connects first.
        if all(self._reports[other].members == members for other in members & self._reports.keys()):
            has_reunited = self._split <= members and len(members) > 1
            self._split = self._find_split() or (frozenset() if has_reunited else self._split)
        self._add_state(began_at, bound)

    def _break_ring(self, node: int, at: float) -> None:
        """End a node's previous ring for its other members too, which report that a bit later."""
        new = self._reports[node]
        for other, report in self._reports.items():
            if other in new.members:
                self._reports[other] = new
                self._cluster.on_ring(other, new.members, self._configured, at, new.ring_id)
            elif node in report.members:
                self._reports[other] = Report(
                    report.members, report.ring_id, None, is_outdated=True
                )

    def _date_departure(
        self, departed: frozenset[int], at: float, detection_s: float
    ) -> tuple[float, Bound]:
        """Return when nodes left a ring. After a failure, it is stuck until Corosync notices."""
        nodes = [self._cluster.nodes[node] for node in departed]
        if any(node.is_connected for node in nodes) or all(node.stopped_cleanly for node in nodes):
            return at, Bound.EXACT
        # This is too late if `token` was raised without a report, or an old event lacks the value.
        estimated_at = at - detection_s
        signs_of_life = []
        for node in nodes:
            # A node that has outlived its connection for longer has failed separately.
            not_before = estimated_at - SETTLE_TIME_S
            if node.ending is DisconnectKind.SILENT:
                not_before = min(not_before, at - MAX_DETECTION_S)
            if not node.stopped_cleanly and not_before < node.ended_at < inf:
                signs_of_life.append(node.ended_at)
        if not signs_of_life:
            return estimated_at, Bound.LOWER
        last_heard_at = min(signs_of_life)
        is_exact = abs(estimated_at - last_heard_at) <= MAX_DATING_ERROR_S
        return last_heard_at, Bound.EXACT if is_exact else Bound.UPPER

    def _find_split(self) -> frozenset[int]:
        rings = {report.members for report in self._reports.values() if not report.is_outdated}
        if len(rings) == 1:
            return frozenset()
        sides = [ring for ring in rings if any(map(ring.isdisjoint, rings))]
        lone_sides = [side for side in sides if len(side) == 1]
        return lone_sides[0] if len(lone_sides) == 1 else frozenset[int]().union(*sides)

    def _add_state(self, at: float, bound: Bound = Bound.EXACT) -> None:
        self._at = max(self._at, at)
        reports = dict(self._reports)
        if not reports and not self._states:
            return
        if reports or self._states[-1].reports:
            nodes = {
                node: Presence.CONNECTED if node in reports else self._explain_absence(node)
                for node in self._configured
            }
        else:
            # Nothing new is learned about the nodes while the arbitrator is blind.
            nodes = dict(self._states[-1].nodes)
        quorate = frozenset[int]().union(
            *[report.members for report in reports.values() if report.is_quorate]
        )
        quorum = Quorum.YES if quorate else Quorum.NO
        state = State(self._at, nodes, quorum, self._arbitrator, reports, quorate, self._split)
        state.bound = bound
        self._states.append(state)

    def _explain_absence(self, node_id: int) -> NodeState:
        node = self._cluster.nodes[node_id].to_known_node(node_id, self._at)
        is_stopping = node.stopped_cleanly and not was_running(node)
        if self._reports:
            if is_stopping and (node.reached or node.unwitnessed):
                return Presence.STOPPING if node.reached else Presence.OFF
            return find_cause(node, is_reachable=node.reached)

        last_state = self._states[-1]
        if node_id not in last_state.reachable:
            return last_state.nodes[node_id]
        if node.ending is None:
            return Presence.UNKNOWN
        if is_stopping:
            return Presence.OFF
        # No witness has lost this node, so only its connection is known to have failed.
        cause = find_cause(node, is_reachable=True)
        if cause is not OutageCause.CUT_OFF:
            return cause
        was_alone = len(last_state.reachable) == 1 and last_state.needs_vote
        return find_cause(node, is_reachable=False) if was_alone else Presence.AWAY
