"""Compute a cluster's timeline from its record: incidents, shutdowns, gaps and lanes.

Every count, row, day bar and chart of the history is a view of one `Timeline`, so they agree.

There is one *lane* for each node and one for the arbitrator. A lane is unknown unless there is
evidence for another state, so that a node that is off is never drawn as online.

This module does no I/O.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from heapq import merge
from math import inf
from operator import attrgetter
from typing import NamedTuple

from thirdvote.api.shapes import DeadLink
from thirdvote.core.model.events import LogEvent
from thirdvote.dashboard.state.store_file import DAY_S, HistoryGap, StoredHistory
from thirdvote.explain.history.dead_links import list_link_outages
from thirdvote.explain.history.incidents import (
    MAX_FAILOVER_S,
    Incident,
    IncidentKind,
    TimelineEntry,
    list_entries,
    list_incidents,
    to_clock_times,
)
from thirdvote.explain.history.states import (
    NOT_ABSENT,
    PLANNED,
    Arbitrator,
    LastSeen,
    Presence,
    Quorum,
    Record,
    State,
    find_runs,
)
from thirdvote.explain.rules.cluster_state import OutageCause

CRASH_TEXT = "the arbitrator was killed, or its host failed, at some time in this period"


class LaneState(StrEnum):
    """The state of a node or the arbitrator."""

    ONLINE = "online"
    SHUT_DOWN = "planned"
    # The node's daemon was stopped, but no other node has confirmed that the node is off.
    DAEMON_STOPPED = "daemon-stopped"
    UNKNOWN = "unknown"
    # The node is online during an outage.
    NO_QUORUM = "no-quorum"
    FAILED = "failed"
    # The node has failed, or the arbitrator is stopped, and the cluster has an outage.
    DOWN = "down"


_ARBITRATOR_STATES = {
    Arbitrator.RUNNING: LaneState.ONLINE,
    Arbitrator.STOPPED: LaneState.SHUT_DOWN,
    Arbitrator.PAUSED: LaneState.FAILED,
}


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
        # If the clock was set back, the newer state wins. But a host that boots without knowing the
        # date must not erase everything.
        if self.times[-1] - DAY_S < at < self.times[-1]:
            index = bisect_left(self.times, at)
            del self.times[index:], self.states[index:]
        self.times.append(max(at, self.times[-1]))
        self.states.append(state)

    def fill(
        self, since: float, until: float, state: LaneState, only: LaneState | None = None
    ) -> None:
        """Set the state during a period, or in those parts of it whose state is `only`."""
        if since < until:
            for index in range(self._split(since), self._split(until)):
                if only in (None, self.states[index]):
                    self.states[index] = state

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


@dataclass(frozen=True, slots=True)
class Timeline:
    """A cluster's past, as far as it was read. Sequences are sorted oldest first."""

    # The time of the cluster's oldest event, or `inf` if it has none.
    known_since: float
    # Whether older events exist, but were too many to read. `known_since` is then where they end.
    is_cut: bool
    incidents: Sequence[Incident]
    shutdowns: Sequence[TimelineEntry]
    waits: Sequence[TimelineEntry]
    gaps: Sequence[HistoryGap]
    guest_events: Sequence[LogEvent]
    # By node ID. The key None is the arbitrator.
    lanes: Mapping[int | None, Lane]
    last_seen: Mapping[int, LastSeen]


def build_timeline(
    stored: StoredHistory,
    now: float,
    connected_now: Iterable[int] = (),
    dead_now: Collection[DeadLink] | None = None,
) -> Timeline:
    record = stored.build_record(now, connected_now)
    entries = list_entries(record)
    lanes = _draw_lanes(record)
    known_since = min((lane.times[1] for lane in lanes.values() if lane.times[1:]), default=inf)
    for lane in lanes.values():
        for gap in stored.gaps:
            lane.fill(gap.since, gap.until, LaneState.UNKNOWN)
    crashes = [
        HistoryGap(record.to_clock_time(run.since), record.to_clock_time(run.until), CRASH_TEXT)
        for run in find_runs(record.states, lambda state: state.arbitrator)
        if run.value in (Arbitrator.CRASHED, Arbitrator.LEADERLESS)
    ]
    complete_since = record.to_clock_time(record.complete_since)
    link_outages = list_link_outages(stored.events, now, dead_now, stored.complete_from_id)
    incidents = merge(list_incidents(record, entries), link_outages, key=attrgetter("began"))
    return Timeline(
        known_since=max(known_since, complete_since),
        is_cut=known_since < complete_since,
        incidents=list(incidents),
        shutdowns=[to_clock_times(record, entry) for entry in entries if entry.is_shutdown],
        waits=[
            to_clock_times(record, item) for item in entries if item.kind is IncidentKind.WAITED
        ],
        gaps=sorted([*stored.gaps, *crashes], key=lambda gap: gap.until),
        guest_events=stored.guest_events,
        lanes=lanes,
        last_seen=record.last_seen,
    )


def _draw_lanes(record: Record) -> dict[int | None, Lane]:
    nodes = set[int]().union(*(state.nodes for state in record.states))
    lanes = {node: Lane() for node in (*nodes, None)}
    for run in find_runs(record.states, lambda state: state.quorum in (Quorum.NO, Quorum.PARTLY)):
        is_outage = run.value and run.length_s(record.now) >= MAX_FAILOVER_S
        for state in run.states:
            at = record.to_clock_time(state.at)
            for node, lane in lanes.items():
                colour = _choose_colour(state, node, is_outage=is_outage)
                if colour is not lane.states[-1] or at < lane.times[-1]:
                    lane.append(at, colour)
    return lanes


def _choose_colour(state: State, node: int | None, *, is_outage: bool) -> LaneState:
    if node is None:
        if is_outage and state.quorum is Quorum.NO and state.arbitrator is Arbitrator.STOPPED:
            return LaneState.DOWN
        return _ARBITRATOR_STATES.get(state.arbitrator, LaneState.UNKNOWN)
    value = state.nodes.get(node, Presence.UNKNOWN)
    if value in PLANNED:
        colour = LaneState.SHUT_DOWN if value is OutageCause.SHUT_DOWN else LaneState.DAEMON_STOPPED
        return LaneState.UNKNOWN if node in state.maybe_back else colour
    if value not in NOT_ABSENT:
        return LaneState.DOWN if is_outage and state.quorum is Quorum.NO else LaneState.FAILED
    if value is Presence.UNKNOWN:
        return LaneState.UNKNOWN
    if is_outage:
        return LaneState.NO_QUORUM if state.quorum is Quorum.NO else LaneState.UNKNOWN
    has_lost_split = node in state.split and state.quorate and node not in state.quorate
    return LaneState.FAILED if has_lost_split else LaneState.ONLINE
