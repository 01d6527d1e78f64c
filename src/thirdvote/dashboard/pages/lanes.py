"""Compute a cluster's timeline.

The timeline has one *lane* for the arbitrator and one for each node. A lane is a sequence of spans,
and each event sets the state until the next event. The state at the start of the time window comes
from earlier events. If there are none, it is inferred from the first event in the window, or from
the current state.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum
from operator import attrgetter

from thirdvote.api.shapes import ClusterView, Event, Gap
from thirdvote.common.explain.cluster_health import (
    list_nodes_by_id,
)
from thirdvote.core.model.events import EventKind
from thirdvote.dashboard.live_state import is_grant

# The window lengths that the user can choose.
WINDOW_CHOICES_H = (1, 6, 24, 168)
DEFAULT_WINDOW_H = 6

# The number of intervals on the time axis.
TICKS = 4

MINUTE = timedelta(minutes=1)

# The events that change the state of a lane.
TIMELINE_EVENTS = frozenset(
    {
        EventKind.STARTED,
        EventKind.STOPPED,
        EventKind.JOINED,
        EventKind.LEFT,
        EventKind.VOTE_SENT,
        EventKind.HELD_BACK,
    }
)


class LaneState(StrEnum):
    """The state of a node or the arbitrator in the timeline. The values are CSS classes.

    A node is in VOTE or NO_VOTE while it is connected, and otherwise AWAY. The arbitrator is in
    RUNS, in WAITING while it holds back the cluster's vote, or AWAY while it is stopped.
    """

    VOTE = "vote"
    NO_VOTE = "no-vote"
    RUNS = "there"
    WAITING = "waiting"
    AWAY = "away"
    UNKNOWN = "unknown"


STATE_LABELS = {
    LaneState.VOTE: "has the vote",
    LaneState.NO_VOTE: "connected, but has no vote",
    LaneState.RUNS: "running",
    LaneState.WAITING: "the vote waits",
    LaneState.AWAY: "not connected",
    LaneState.UNKNOWN: "unknown",
}


@dataclass(frozen=True, slots=True)
class TimeWindow:
    """The period that the timeline displays. If `is_now`, it ends now and follows the clock."""

    since: datetime
    until: datetime
    hours: int
    is_now: bool = True

    @property
    def is_short(self) -> bool:
        """Whether the window was trimmed, because the history starts later."""
        return self.until - self.since < timedelta(hours=self.hours)

    def position(self, time: datetime | str) -> float:
        """Return the position of a time in the window, clamped to between 0.0 and 1.0."""
        at = datetime.fromisoformat(time) if isinstance(time, str) else time
        return min(1.0, max(0.0, (at - self.since) / (self.until - self.since)))

    @property
    def ticks(self) -> list[datetime]:
        return [
            self.since + (self.until - self.since) * number / TICKS for number in range(TICKS + 1)
        ]


@dataclass(frozen=True, slots=True)
class Span:
    """A part of a lane in one state. `begin` and `end` are positions from 0.0 to 1.0."""

    state: LaneState
    begin: float
    end: float


@dataclass(frozen=True, slots=True)
class CurrentState:
    """The current state of a node. `since` is None if its start is unknown."""

    state: LaneState
    since: datetime | None = None


@dataclass(frozen=True, slots=True)
class EventMarker:
    """An event, and its position in the window from 0.0 to 1.0."""

    at: float
    event: Event


@dataclass(frozen=True, slots=True)
class Lane:
    """A row of the timeline. `node` is None for the arbitrator."""

    node: int | None
    spans: tuple[Span, ...]
    marks: tuple[EventMarker, ...]


def parse_window(query: Mapping[str, str], now: datetime) -> TimeWindow:
    """Parse the time window from query parameters, ignoring invalid values."""
    requested_hours = query.get("hours", "")
    hours = next(
        (length for length in WINDOW_CHOICES_H if str(length) == requested_hours), DEFAULT_WINDOW_H
    )
    try:
        until = datetime.fromisoformat(query.get("until", ""))
        if until.tzinfo is not None and until < now:
            return TimeWindow(until - timedelta(hours=hours), until, hours, is_now=False)
    except (ValueError, OverflowError):
        pass
    return TimeWindow(now - timedelta(hours=hours), now, hours)


def trim_window(window: TimeWindow, events: Sequence[Event], before: Sequence[Event]) -> TimeWindow:
    """Trim a live window to start at its first event, if there are no earlier events."""
    if before or not window.is_now:
        return window
    first = min((datetime.fromisoformat(event.time) for event in events), default=window.since)
    return replace(window, since=min(first, window.until - MINUTE))


def current_states(view: ClusterView) -> Mapping[int, CurrentState]:
    """Return the current state of each node, by node ID."""
    seen_at = datetime.fromisoformat(view.seen_at)
    current = dict.fromkeys(list_nodes_by_id(view), CurrentState(LaneState.AWAY))
    if view.cluster is not None:
        for node in view.cluster.nodes:
            state = LaneState.VOTE if node.has_vote else LaneState.NO_VOTE
            connected_at = seen_at - timedelta(seconds=node.connected_for_s)
            current[node.node] = CurrentState(state, connected_at)
    return current


def build_lanes(
    window: TimeWindow,
    events: Sequence[Event],
    before: Sequence[Event],
    current: Mapping[int, CurrentState],
    gaps: Sequence[Gap] = (),
) -> tuple[Lane, ...]:
    """Build the arbitrator's lane, followed by one lane per node.

    `events` are those in the window, and `before` are some earlier ones, both in any order.
    """
    events = sorted(events, key=attrgetter("id"))
    before = sorted(before, key=attrgetter("id"))
    node_ids = set(current) | {event.node for event in events if event.node is not None}
    gap_spans = [
        Span(LaneState.UNKNOWN, window.position(gap.since), window.position(gap.until))
        for gap in gaps
    ]

    all_lanes = [_build_lane(window, None, events, before, CurrentState(LaneState.RUNS))]
    for node in sorted(node_ids):
        node_state = current.get(node, CurrentState(LaneState.UNKNOWN))
        all_lanes.append(_build_lane(window, node, events, before, node_state))
    return tuple(replace(lane, spans=_with_gaps(lane.spans, gap_spans)) for lane in all_lanes)


def _build_lane(
    window: TimeWindow,
    node: int | None,
    events: Sequence[Event],
    before: Sequence[Event],
    current: CurrentState,
) -> Lane:
    transitions = [
        (window.position(event.time), state) for event, state in _state_changes(node, events)
    ]
    earlier_states = [state for _, state in _state_changes(node, before)]
    initial = earlier_states[-1] if earlier_states else _infer_initial_state(node, events)
    if initial is None and window.is_now:
        # No event affects this lane, so fall back on the current state.
        if current.since is None:
            initial = current.state
        else:
            transitions = [(window.position(current.since), current.state)]
    spans = tuple(_build_spans(initial or LaneState.UNKNOWN, transitions))
    marks = tuple(
        EventMarker(window.position(event.time), event) for event in events if event.node == node
    )
    return Lane(node, spans, marks)


def _build_spans(
    state: LaneState, transitions: Iterable[tuple[float, LaneState]]
) -> Iterator[Span]:
    """Convert an initial state, and pairs of position and new state, to spans."""
    begin = 0.0
    for position, new_state in transitions:
        if new_state is not state:
            if position > begin:
                yield Span(state, begin, position)
            begin = position
            state = new_state
    if begin < 1.0:
        yield Span(state, begin, 1.0)


def _with_gaps(spans: Iterable[Span], gaps: Sequence[Span]) -> tuple[Span, ...]:
    """Cut the gaps out of the spans, and insert them as spans of their own."""
    remaining = list(spans)
    for gap in gaps:
        # Take the part of each span on either side of the gap, and drop the empty parts.
        before = [Span(span.state, span.begin, min(span.end, gap.begin)) for span in remaining]
        after = [Span(span.state, max(span.begin, gap.end), span.end) for span in remaining]
        remaining = [span for span in (*before, *after) if span.end > span.begin]
    return tuple(sorted((*remaining, *gaps), key=lambda span: span.begin))


def _state_changes(node: int | None, events: Iterable[Event]) -> Iterator[tuple[Event, LaneState]]:
    """Yield each event that affects the lane of `node`, with the state that it causes."""
    for event in events:
        state = _arbitrator_state_after(event) if node is None else _node_state_after(event, node)
        if state is not None:
            yield event, state


def _arbitrator_state_after(event: Event) -> LaneState | None:
    if event.event == EventKind.HELD_BACK:
        return LaneState.WAITING
    if event.event == EventKind.STARTED or is_grant(event):
        return LaneState.RUNS
    return LaneState.AWAY if event.event == EventKind.STOPPED else None


def _node_state_after(event: Event, node: int) -> LaneState | None:
    # No node is connected when the arbitrator starts or stops.
    if event.event in (EventKind.STARTED, EventKind.STOPPED):
        return LaneState.AWAY
    if event.node != node:
        return None
    if event.event == EventKind.VOTE_SENT:
        return LaneState.VOTE if is_grant(event) else LaneState.NO_VOTE
    if event.event == EventKind.JOINED:
        return LaneState.NO_VOTE
    return LaneState.AWAY if event.event == EventKind.LEFT else None


def _infer_initial_state(node: int | None, events: Sequence[Event]) -> LaneState | None:
    """Infer the state before the lane's first event, or return None if it has no event."""
    first = next(_state_changes(node, events), None)
    if first is None:
        return None
    event, _ = first
    if node is None:
        return LaneState.AWAY if event.event == EventKind.STARTED else LaneState.RUNS
    return LaneState.AWAY if event.event == EventKind.JOINED else LaneState.UNKNOWN
