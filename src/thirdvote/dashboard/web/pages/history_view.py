"""Select the part of a cluster's timeline that a page displays, and word its rows.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from math import inf
from typing import NamedTuple

from thirdvote.api.shapes import ClusterView, Health
from thirdvote.common.system.formatting import parse_iso
from thirdvote.core.model.events import LogEvent
from thirdvote.core.model.node_names import (
    NodeNames,
    format_count,
    format_node,
    join_words,
    names_by_id,
)
from thirdvote.dashboard.state.store_file import DAY_S, HistoryGap
from thirdvote.dashboard.web.pages.timeline import Lane, LaneState, Span, Timeline
from thirdvote.dashboard.web.pages.window import TimeWindow
from thirdvote.explain.advice.steps import capitalize
from thirdvote.explain.health.cluster_health import list_nodes_by_id
from thirdvote.explain.history.incidents import (
    ARBITRATOR_ABSENCES,
    INTERVENTIONS,
    QUORUM_LOSSES,
    Incident,
    IncidentKind,
    TimelineEntry,
)
from thirdvote.explain.history.texts import (
    IMMEDIATE_THRESHOLD_S,
    format_entry,
    format_length,
    format_seconds,
    format_title,
)
from thirdvote.explain.phrases.may_be_off import format_limit

# The number of bars in the cluster list. Each covers 24 hours, and the last one ends now.
DAY_BARS = 7

# The nodes are unknown for up to this long while the arbitrator's host reboots.
MAX_RESTART_S = 600.0

# A result that changes with every check must not fill the page. The event log has the others.
MAX_LISTED_GUEST_EVENTS = 50


class Period(NamedTuple):
    """A period in Unix time."""

    since: float
    until: float

    def overlaps(self, since: float, until: float | None) -> bool:
        """Return whether another period overlaps this one. It has no end if `until` is None."""
        return since < self.until and (until is None or until >= self.since)

    def select(self, incidents: Iterable[Incident]) -> list[Incident]:
        return [incident for incident in incidents if self.overlaps(incident.began, incident.ended)]


@dataclass(frozen=True, slots=True)
class IncidentRow:
    """An incident in words."""

    anchor: str
    began_at: float
    is_ongoing: bool
    health: Health
    title: str
    outcome: str
    # Whether to show the outcome even where space is short, because the title understates it.
    is_outcome_serious: bool
    length: str
    # Pairs of a Unix time and a sentence.
    steps: Sequence[tuple[float, str]]


@dataclass(frozen=True)
class ClusterHistory:
    """A cluster's history during a time window. Sequences are sorted newest first."""

    view: ClusterView
    timeline: Timeline
    window: TimeWindow
    now: float
    is_readable: bool = True
    # Nothing is known after this time, because the arbitrator has stopped responding.
    known_until: float = inf

    @cached_property
    def names(self) -> NodeNames:
        return names_by_id(self.view.names)

    @property
    def last_incident_at(self) -> float | None:
        """When the latest incident ended, or began if it is ongoing. It may precede the window."""
        # The outage of a link can outlast later incidents.
        times = (incident.ended or incident.began for incident in self.timeline.incidents)
        return max(times, default=None)

    @property
    def last_failover(self) -> TimelineEntry | None:
        """The latest failover. It may precede the window."""
        failovers = (incident.failover for incident in reversed(self.timeline.incidents))
        return next(filter(None, failovers), None)

    @cached_property
    def _period(self) -> Period:
        # Events lie in the future if the clock was set back. A live window must not hide them.
        until = inf if self.window.is_now else self.window.until.timestamp()
        return Period(self.window.since.timestamp(), until)

    @cached_property
    def incidents(self) -> list[Incident]:
        return self._period.select(reversed(self.timeline.incidents))

    @cached_property
    def shutdowns(self) -> list[TimelineEntry]:
        shutdowns = reversed(self.timeline.shutdowns)
        return [entry for entry in shutdowns if self._period.overlaps(entry.at, entry.until)]

    @cached_property
    def gaps(self) -> list[HistoryGap]:
        gaps = reversed(self.timeline.gaps)
        return [gap for gap in gaps if self._period.overlaps(gap.since, gap.until)]

    @cached_property
    def guest_events(self) -> list[LogEvent]:
        events = reversed(self.timeline.guest_events)
        selected = (event for event in events if self._period.overlaps(event.at, event.at))
        return list(islice(selected, MAX_LISTED_GUEST_EVENTS))

    @property
    def guest_events_title(self) -> str:
        count = len(self.guest_events)
        prefix = "the last " if count == MAX_LISTED_GUEST_EVENTS else ""
        return f"Obstacles to guest failover: {prefix}{format_count(count, 'change')}"

    @property
    def is_recorded(self) -> bool:
        """Whether the records begin before the window ends."""
        return self.timeline.known_since < self._period.until

    @property
    def is_cut(self) -> bool:
        """Whether the window is only the end of the chosen period, which has too many events."""
        return self.timeline.is_cut and self.window.is_short

    @property
    def longest_without_quorum(self) -> str:
        """The longest time without quorum within the window, such as "up to 3 min"."""
        kinds = QUORUM_LOSSES | {IncidentKind.QUORATE}
        entries = (entry for incident in self.incidents for entry in incident.timeline)
        losses = [entry for entry in entries if entry.kind in kinds]
        clipped = filter(None, map(self._clip_to_window, [*losses, *self.timeline.waits]))
        longest = max(clipped, key=lambda entry: entry.seconds, default=None)
        return format_seconds(0) if longest is None else format_length(longest)

    def _clip_to_window(self, entry: TimelineEntry) -> TimelineEntry | None:
        """Return an entry with only its seconds in the window, or None if it lies outside."""
        since = entry.at - entry.seconds if entry.kind is IncidentKind.QUORATE else entry.at
        until = max(self.now, since) if entry.until == inf else since + entry.seconds
        if not self._period.overlaps(since, until):
            return None
        outside_s = max(0.0, self._period.since - since) + max(0.0, until - self._period.until)
        return entry._replace(seconds=until - since - outside_s)

    def _find_longest(self, entries: Iterable[TimelineEntry]) -> TimelineEntry | None:
        # The timeline may be cached, so the length of an ongoing state is out of date.
        current = (
            entry._replace(seconds=max(0.0, self.now - entry.at)) if entry.until == inf else entry
            for entry in entries
        )
        return max(current, key=lambda entry: entry.seconds, default=None)

    @property
    def days(self) -> tuple[Health | None, ...]:
        """The worst health of each day, oldest first. None means that it is unknown."""
        return tuple(map(self.assess_day, list_days(self.now)))

    def is_left_out(self, day: Period) -> bool:
        """Return whether some of a day's events were too many to read."""
        return self.timeline.is_cut and day.since < self.timeline.known_since

    def assess_day(self, day: Period) -> Health | None:
        """Return the worst health of a day, or None if it is unknown."""
        if incidents := day.select(self.incidents):
            outages = (outage for incident in incidents for outage in incident.outages)
            has_outage = any(day.overlaps(outage.at, outage.until) for outage in outages)
            return Health.BAD if has_outage else Health.ODD
        if self.is_left_out(day) or not self.timeline.known_since < day.until <= self.known_until:
            return None
        is_unknown = any(day.overlaps(*period) for period in self._unknown_periods)
        return None if is_unknown else Health.GOOD

    @cached_property
    def _unknown_periods(self) -> list[Period]:
        """The gaps, and the absences without an event, as after a restart of the arbitrator."""
        return [Period(gap.since, gap.until) for gap in self.gaps] + [
            Period(span.since, span.until)
            for spans in self.lanes.values()
            for span in spans
            if span.state is LaneState.UNKNOWN and span.until - span.since > MAX_RESTART_S
        ]

    @cached_property
    def lanes(self) -> dict[int | None, list[Span]]:
        """The spans of each node in the window, and then those of the arbitrator (None)."""
        nodes = set(list_nodes_by_id(self.view))
        # A node may have been removed from the cluster since.
        entries = (entry for incident in self.incidents for entry in incident.timeline)
        for entry in (*entries, *self.shutdowns):
            nodes.update(entry.nodes)
        connected_since = find_connect_times(self.view)
        lanes: dict[int | None, list[Span]] = {
            node: self._list_spans(node, connected_since.get(node)) for node in sorted(nodes)
        }
        lanes[None] = self._list_spans(None, min(connected_since.values(), default=self.now))
        return lanes

    def _list_spans(self, node: int | None, connected_since: float | None) -> list[Span]:
        """Return a lane's spans, corrected by the current state, because events may be missing."""
        lane = self.timeline.lanes.get(node, Lane()).copy()
        if connected_since is not None:
            lane.fill(connected_since, inf, LaneState.ONLINE, only=LaneState.UNKNOWN)
        elif lane.states[-1] in (LaneState.ONLINE, LaneState.NO_QUORUM):
            lane.states[-1] = LaneState.UNKNOWN
        lane.fill(self.known_until, inf, LaneState.UNKNOWN)
        return list(lane.iter_spans(self.window.since.timestamp(), self.window.until.timestamp()))

    def build_rows(self, limit: int) -> list[IncidentRow]:
        """Return the rows of the newest incidents."""
        return [self._build_row(incident) for incident in self.incidents[:limit]]

    def _build_row(self, incident: Incident) -> IncidentRow:
        cause = incident.main_problem
        length_s = max(0.0, (incident.ended or self.now) - incident.began)
        has_outage = bool(incident.outages)
        has_intervention = any(entry.kind in INTERVENTIONS for entry in incident.timeline)
        return IncidentRow(
            anchor=f"incident-{incident.began * 1_000:.0f}",
            began_at=incident.began,
            is_ongoing=incident.ended is None,
            health=Health.BAD if has_outage else Health.ODD,
            title=capitalize(format_title(cause, self.names), self.names),
            outcome=capitalize(self._describe_outcome(incident), self.names),
            is_outcome_serious=has_outage or has_intervention,
            length=incident.bound + format_seconds(length_s),
            steps=[
                (entry.at, capitalize(format_entry(entry, self.names), self.names) + ".")
                for entry in incident.timeline
            ],
        )

    def _describe_outcome(self, incident: Incident) -> str:
        by_kind = {entry.kind: entry for entry in incident.timeline}
        if takeover := by_kind.get(IncidentKind.TOOK_OVER):
            return f"takeover on {self.format_nodes(takeover.nodes)}"
        if release := by_kind.get(IncidentKind.RELEASED):
            return f"{self.format_nodes(release.nodes)} was released"
        if longest := self._find_longest(incident.outages):
            doubt = "possibly " if longest.kind is IncidentKind.QUORUM_UNKNOWN else ""
            outcome = f"{doubt}no quorum for {format_length(longest)}"
            # The title need not name the problem that cost quorum.
            cause = incident.main_problem
            for entry in incident.timeline:
                if entry.kind in ARBITRATOR_ABSENCES and entry.at == longest.at and entry != cause:
                    return f"{outcome} after {format_title(entry, self.names)}"
            return outcome
        if removal := by_kind.get(IncidentKind.REMOVED):
            return format_entry(removal, self.names)
        failover = incident.failover
        if failover is not None and failover.seconds >= IMMEDIATE_THRESHOLD_S:
            return f"failover in {format_length(failover)}"
        quorate = by_kind.get(IncidentKind.QUORATE)
        return "" if quorate is None else format_entry(quorate, self.names)

    @property
    def shutdowns_title(self) -> str:
        nodes = sorted({node for shutdown in self.shutdowns for node in shutdown.nodes})
        overdue_count = sum(entry.exceeded_limit_s is not None for entry in self.shutdowns)
        count = format_count(len(self.shutdowns), "clean shutdown")
        if any(entry.kind is not IncidentKind.SHUT_DOWN for entry in self.shutdowns):
            stops = "daemon stop" if len(self.shutdowns) == 1 else "daemon stops"
            count = f"{format_count(len(self.shutdowns), 'shutdown')} or {stops}"
        remark = f", {overdue_count} longer than the limit" if overdue_count else ""
        return f"{count} of {self.format_nodes(nodes)}{remark}"

    def describe_shutdown(self, shutdown: TimelineEntry) -> str:
        # How long it was off is unknown, because it may have started without a network.
        has_returned = shutdown.until != inf and not shutdown.is_cut_short
        ending = ""
        if shutdown.exceeded_limit_s is not None:
            limit = format_limit(shutdown.exceeded_limit_s)
            ending = f" It stayed off for longer than its limit of {limit}."
        if shutdown.ends_in_removal:
            ending += f" It was removed from the cluster after {format_length(shutdown)}."
        elif has_returned:
            ending += f" It was back after {format_length(shutdown)}."
        for wait in self.timeline.waits:
            if shutdown.nodes[0] in wait.nodes and abs(wait.at - (shutdown.until or inf)) < 1:
                ending += f" Then {format_entry(wait, self.names)}."
        return f"{capitalize(format_entry(shutdown, self.names), self.names)}.{ending}"

    def format_nodes(self, nodes: Sequence[int]) -> str:
        return join_words(format_node(node, self.names) for node in nodes)


def list_days(now: float) -> list[Period]:
    """Return the periods of the day bars, oldest first."""
    starts = [now - age * DAY_S for age in range(DAY_BARS, 0, -1)]
    return list(map(Period, starts, [*starts[1:], inf]))


def find_connect_times(view: ClusterView) -> dict[int, float]:
    """Return the Unix time since which each connected node has been connected."""
    seen_at = parse_iso(view.seen_at)
    nodes = () if view.cluster is None else view.cluster.nodes
    return {node.node: seen_at - node.connected_for_s for node in nodes}
