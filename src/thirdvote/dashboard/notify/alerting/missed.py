"""Find the failures and outages that ended before an alert could report them.

Alerts follow the present. They miss a node that is back within their delay, and all that happens
while the arbitrator is down. So whenever a cluster has changed, its incidents are compared with
what was sent. A *mark* is the time up to which one kind of alert has been reported. Marks are
stored with the alerts, as ones that have ended.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from math import ceil, inf

from thirdvote.api.shapes import ProblemKind
from thirdvote.dashboard.notify.alerting.alerts import Alert
from thirdvote.dashboard.notify.alerting.rules import FLAP_THRESHOLD, FLAP_WINDOW_S, AlertState
from thirdvote.explain.history.incidents import (
    FAILURES,
    QUORUM_LOSSES,
    Incident,
    IncidentKind,
    TimelineEntry,
)
from thirdvote.explain.history.states import Record

# The value of `Alert.about` for a mark.
MARK = "reported"

# When the history is read after a cluster's last change: once its events are stored, and again when
# it has become clear whether a node has started or only lacks its daemon.
REVIEW_DELAYS_S = (3.0, 65.0)
# Reviews are due at multiples of this time, so that many clusters can share a message.
REVIEW_STEP_S = 5.0

# A fault that keeps coming back is reported only this often within `FLAP_WINDOW_S`.
MAX_REPORTS = FLAP_THRESHOLD - 1

_NO_MARK = AlertState(-inf, ())


@dataclass
class MissedIncidents:
    """Remembers what has been reported, and when each cluster's history is due for a review."""

    # `since` is the mark, and `occurrences` are the times of the latest reports.
    marks: dict[Alert, AlertState]
    # Called with each mark that has changed.
    store: Callable[[Mapping[Alert, AlertState]], None]
    # Whatever ended before this Unix time was up to an earlier process.
    not_before: float = inf
    # A node that is back sooner is not reported.
    min_failure_s: float = 0.0
    _clock_set_at: float = inf
    _reviews: dict[str, list[float]] = field(default_factory=dict)

    def request_review(self, cluster: str, now: float) -> None:
        times = [ceil((now + delay) / REVIEW_STEP_S) * REVIEW_STEP_S for delay in REVIEW_DELAYS_S]
        # A cluster that keeps changing must not postpone its review for ever.
        self._reviews[cluster] = sorted(self._reviews.get(cluster, ()))[:1] + times

    def cancel_reviews(self, cluster: str) -> None:
        """Cancel a cluster's reviews. Call `pop_missed` next, for any report that it postpones."""
        self._reviews[cluster] = []

    def next_deadline(self) -> float:
        return min((min(times) for times in self._reviews.values() if times), default=inf)

    def pop_due_reviews(self, now: float) -> Iterator[str]:
        for cluster, times in list(self._reviews.items()):
            if times and min(times) <= now:
                self._reviews[cluster] = [time for time in times if time > now]
                yield cluster

    def on_resolved(self, resolved: Mapping[Alert, AlertState], now: float) -> None:
        """Record alerts whose end has been notified."""
        for alert, state in resolved.items():
            if isinstance(alert.kind, ProblemKind):
                self._mark(replace(alert, about=MARK), state.ended_at or now, now)
                self.request_review(alert.cluster, now)

    def pop_missed(
        self, cluster: str, incidents: Iterable[Incident], open_alerts: Iterable[Alert], now: float
    ) -> list[tuple[Incident, list[TimelineEntry]]]:
        """Return the longest few incidents to report now, each with its unreported entries."""
        open_keys = {replace(alert, about=MARK) for alert in open_alerts}
        old_marks: dict[Alert, AlertState] = {}  # As they were before this review.
        missed: dict[Incident, list[TimelineEntry]] = {}
        for incident in incidents:
            for entry in self._select_reportable(incident, now):
                ended_at = entry.at + entry.seconds
                keys = _list_covering_marks(cluster, entry, incident)
                marks = [old_marks.setdefault(key, self.marks.get(key, _NO_MARK)) for key in keys]
                # Alerts end a moment after their entries, when the next one may already have begun.
                middle = entry.at + entry.seconds / 2
                if open_keys.intersection(keys) or any(mark.since > middle for mark in marks):
                    continue
                reports = marks[0].occurrences
                quiet_until = reports[0] + FLAP_WINDOW_S if len(reports) == MAX_REPORTS else -inf
                if now < quiet_until:
                    self._reviews[cluster].append(quiet_until)
                elif ended_at < quiet_until or ended_at > min(self.not_before, self._clock_set_at):
                    missed.setdefault(incident, []).append(entry)
                    self._mark(keys[0], ended_at, now)
        return sorted(missed.items(), key=lambda item: -item[1][0].seconds)[:MAX_REPORTS]

    def on_clock_set(self, now: float) -> None:
        """Keep a clock that was set back from hiding the next incidents."""
        self._clock_set_at = now
        for cluster in self._reviews:
            self.request_review(cluster, now)
        for key, mark in self.marks.items():
            self.marks[key] = mark.move_times(lambda time: min(time, now))

    def _select_reportable(self, incident: Incident, now: float) -> Iterator[TimelineEntry]:
        outages = set(incident.outages)
        have_all_vanished = any(entry.kind is IncidentKind.AWAY for entry in incident.timeline)
        for entry in incident.timeline:
            is_failure = entry.kind in FAILURES and entry.seconds >= self.min_failure_s
            is_outage = entry in outages or (entry.kind in QUORUM_LOSSES and have_all_vanished)
            if (is_failure or is_outage) and (entry.until or inf) <= now:
                yield entry

    def _mark(self, key: Alert, until: float, now: float) -> None:
        reports = sorted({*self.marks.get(key, _NO_MARK).occurrences, now})[-MAX_REPORTS:]
        self.marks[key] = AlertState(until, tuple(reports), ended_at=until)
        self.store({key: self.marks[key]})


def is_settled(record: Record) -> bool:
    """Return whether a record ends with all nodes in one ring, so that time cannot change it."""
    if not record.states:
        return False
    last = record.states[-1]
    # `last.nodes` would not do, because it shows a node as connected until its absence is certain.
    witnesses = {
        node
        for node, report in last.reports.items()
        if report.is_quorate and report.members == last.nodes.keys()
    }
    return bool(witnesses) and witnesses == last.nodes.keys() and last.at <= record.now


def _list_covering_marks(cluster: str, entry: TimelineEntry, incident: Incident) -> list[Alert]:
    """Return the marks of the alerts that would have reported an entry, its own one first."""
    keys = [Alert(ProblemKind.LOST, cluster, node, MARK) for node in entry.nodes]
    kinds = [ProblemKind.QUORUM, ProblemKind.CLUSTER]
    splits = (other for other in incident.timeline if other.kind is IncidentKind.SPLIT)
    if any(set(entry.nodes) & set(split.nodes) for split in splits):
        # The side of a split that has no quorum restarts itself.
        kinds.append(ProblemKind.SPLIT)
    return keys + [Alert(kind, cluster, about=MARK) for kind in kinds]
