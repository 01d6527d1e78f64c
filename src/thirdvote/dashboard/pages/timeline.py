"""Compute a cluster's timeline from its record: episodes, shutdowns, gaps and lanes.

Every count, row, day bar and chart of the history is a view of one `Timeline`, so they agree.

There is one *lane* for each node and one for the arbitrator. A lane is unknown unless there is
evidence for another state, so that a node that is off is never drawn as online.

This module does no I/O.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from math import inf
from operator import attrgetter
from typing import NamedTuple

from thirdvote.core.model.event_details import DisconnectKind
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.dashboard.pages.episodes import (
    Episode,
    Period,
    Shutdown,
    find_episodes,
    find_shutdowns,
)
from thirdvote.dashboard.store_file import ClusterRecord, HistoryGap
from thirdvote.explain.history.incidents import (
    INCIDENT_EVENTS,
    RESTART_EVENTS,
    SETTLE_TIME_S,
    IncidentKind,
    TimelineEntry,
    build_incidents,
)
from thirdvote.types import strip_port

# After a shutdown of all nodes, the first to start may have to wait for another one. A longer wait
# than the difference between two boots is an incident.
MAX_WAIT_AFTER_START_S = 300.0


class LaneState(StrEnum):
    """The state of a node or the arbitrator. The values are CSS classes."""

    ONLINE = "online"
    SHUT_DOWN = "planned"
    UNKNOWN = "unknown"
    # The node is online during an outage.
    NO_QUORUM = "no-quorum"
    FAILED = "failed"
    # The node has failed, and the cluster has an outage.
    DOWN = "down"


_OUTAGE_STATES = {LaneState.ONLINE: LaneState.NO_QUORUM, LaneState.FAILED: LaneState.DOWN}


class Span(NamedTuple):
    """A part of a lane in one state, in Unix time."""

    state: LaneState
    since: float
    until: float


@dataclass(slots=True)
class Lane:
    """A state over all time. Each of `states` begins at the corresponding one of `times`."""

    times: list[float] = field(default_factory=lambda: [-inf])
    states: list[LaneState] = field(default_factory=lambda: [LaneState.UNKNOWN])

    def copy(self) -> Lane:
        return Lane(self.times.copy(), self.states.copy())

    def append(self, at: float, state: LaneState) -> None:
        # The clock may have been set back.
        self.times.append(max(at, self.times[-1]))
        self.states.append(state)

    def fill(self, since: float, until: float, state: LaneState) -> None:
        self.recolour(since, until, dict.fromkeys(LaneState, state))

    def recolour(self, since: float, until: float, changes: Mapping[LaneState, LaneState]) -> None:
        """Replace the states that are keys of `changes` during a period."""
        if since < until:
            for index in range(self._split(since), self._split(until)):
                self.states[index] = changes.get(self.states[index], self.states[index])

    def _split(self, at: float) -> int:
        """Return the index of the state that begins at a time, inserting one if necessary."""
        index = bisect_left(self.times, at)
        if at != inf and self.times[index : index + 1] != [at]:
            self.times.insert(index, at)
            self.states.insert(index, self.states[index - 1])
        return index

    def iter_spans(self, since: float, until: float) -> Iterator[Span]:
        """Yield the spans that cover a period, oldest first."""
        first = bisect_right(self.times, since)
        state = self.states[first - 1]
        for index in range(first, bisect_left(self.times, until)):
            if self.states[index] is not state:
                if since < self.times[index]:
                    yield Span(state, since, self.times[index])
                since = self.times[index]
                state = self.states[index]
        yield Span(state, since, until)


class LastSeen(NamedTuple):
    """When a node was last heard from before it left, and its address, which may be empty."""

    at: float
    address: str


@dataclass(frozen=True, slots=True)
class Timeline:
    """All that is known about a cluster's past. Sequences are sorted oldest first."""

    # The time of the cluster's oldest event, or None if it has none.
    known_since: float | None
    episodes: Sequence[Episode]
    shutdowns: Sequence[Shutdown]
    gaps: Sequence[HistoryGap]
    # By node ID. The key None is the arbitrator.
    lanes: Mapping[int | None, Lane]
    last_seen: Mapping[int, LastSeen]


def build_timeline(record: ClusterRecord, now: float, *, is_fully_connected: bool) -> Timeline:
    """Build the timeline. `is_fully_connected` describes the cluster's current state."""
    gaps = sorted(record.gaps, key=lambda gap: gap.until)
    incidents = list(build_incidents(record.events, now, include_pending=True))
    if is_fully_connected and incidents and gaps:
        last = incidents[-1]
        if last.ended is None and last.timeline[-1].at <= gaps[-1].until:
            # The events that ended the incident are missing.
            incidents[-1] = replace(last, ended=min(gaps[-1].until, now))
    episodes = [episode for incident in incidents for episode in find_episodes(incident)]

    events = [event for event in record.events if event.event in INCIDENT_EVENTS]
    for wait in _find_waits(events, gaps):
        if wait.length_s(now) > MAX_WAIT_AFTER_START_S:
            _add_wait(episodes, wait)
    lanes = _trace_connections(events, gaps)
    for episode in episodes:
        _mark_episode(lanes, episode, now)

    last_events = {event.node: event for event in events if event.node is not None}
    times = (_get_time(event) for event in events if event.node is not None)
    return Timeline(
        known_since=min(times, default=None),
        episodes=episodes,
        shutdowns=[period for incident in incidents for period in find_shutdowns(incident)],
        gaps=gaps,
        lanes=dict(lanes),
        last_seen={
            node: LastSeen(_get_time(event), strip_port(event.address))
            for node, event in last_events.items()
            if event.event == EventKind.LEFT
        },
    )


def _get_time(event: LogEvent) -> float:
    """Return the time of an event or, if it reports a silence, when that began."""
    return event.at - event.details.silent_s


def _find_waits(events: Sequence[LogEvent], gaps: Sequence[HistoryGap]) -> Iterator[Period]:
    """Yield the periods in which nodes were connected, and all reported having no quorum."""
    is_quorate: dict[int, bool] = {}
    since = None
    for event in events:
        if event.node is None:
            is_quorate.clear()
        elif event.event == EventKind.QUORUM:
            is_quorate[event.node] = bool(event.details.quorate)
        elif event.event == EventKind.LEFT:
            is_quorate.pop(event.node, None)
        is_waiting = bool(is_quorate) and not any(is_quorate.values())
        if is_waiting and since is None:
            since = event.at
        elif since is not None and not is_waiting:
            yield _end_at_gap(Period(since, event.at), gaps)
            since = None
    if since is not None:
        yield _end_at_gap(Period(since), gaps)


def _end_at_gap(period: Period, gaps: Sequence[HistoryGap]) -> Period:
    ends = [gap.since for gap in gaps if gap.until > period.since]
    return Period(period.since, min([period.until, *ends]))


def _add_wait(episodes: list[Episode], wait: Period) -> None:
    """Add a wait for quorum, unless it follows a loss of quorum, which an episode already has."""
    overlapping = [episode for episode in episodes if episode.overlaps(wait)]
    known = (period for episode in overlapping for period in episode.without_quorum)
    if any(period.since < wait.until <= period.until for period in known):
        return
    cause = TimelineEntry(wait.since, IncidentKind.WAITING, ())
    if overlapping:
        episode = overlapping[0]
    else:
        episode = Episode(wait.since, wait.until, cause=cause, entries=[])
        insort(episodes, episode, key=attrgetter("since"))
    if wait.since + SETTLE_TIME_S < episode.since:
        # The episode is a consequence, such as the release that ends the wait.
        episode.cause = cause
        episode.since = wait.since
    episode.until = max(episode.until, wait.until)
    episode.without_quorum.append(Period(max(wait.since, episode.since), wait.until))
    insort(episode.entries, cause, key=attrgetter("at"))


def _trace_connections(
    events: Sequence[LogEvent], gaps: Sequence[HistoryGap]
) -> defaultdict[int | None, Lane]:
    """Return lanes that show when each node was connected, and when it was shut down."""
    lanes: defaultdict[int | None, Lane] = defaultdict(Lane)
    for event in events:
        if event.event in RESTART_EVENTS or event.event == EventKind.REMOVED:
            # All connections have ended, without an event for each.
            for lane in lanes.values():
                if lane.states[-1] is LaneState.ONLINE:
                    lane.append(_get_time(event), LaneState.UNKNOWN)
        elif event.event == EventKind.LEFT:
            is_clean = event.details.likely_ending is DisconnectKind.STOPPED
            state = LaneState.SHUT_DOWN if is_clean else LaneState.UNKNOWN
            lanes[event.node].append(_get_time(event), state)
        else:
            lanes[event.node].append(event.at, LaneState.ONLINE)
        has_stopped = event.event == EventKind.STOPPED
        lanes[None].append(event.at, LaneState.SHUT_DOWN if has_stopped else LaneState.ONLINE)

    for lane in lanes.values():
        event_times = [*lane.times, inf]
        for gap in gaps:
            # The state may have changed during the gap, so it is unknown until the next event.
            next_event_at = event_times[bisect_left(event_times, gap.until)]
            lane.fill(gap.since, next_event_at, LaneState.UNKNOWN)
    return lanes


def _mark_episode(lanes: defaultdict[int | None, Lane], episode: Episode, now: float) -> None:
    for failure in episode.failures:
        for node_id in failure.nodes:
            lanes[node_id].fill(failure.since, failure.until, LaneState.FAILED)
    for outage in episode.find_outages(now):
        for node, lane in lanes.items():
            if node is not None:
                lane.recolour(outage.since, outage.until, _OUTAGE_STATES)
