"""Find the failures and outages that ended before an alert could report them.

Alerts follow the present. They miss a node that is back within their delay, and all that happens
while the arbitrator is down. So whenever a cluster has changed, its incidents are compared with
what was sent. A *mark* is the time up to which one kind of alert has been reported. Marks are
stored with the alerts, as ones that have ended, which earlier versions ignore.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from math import inf

from thirdvote.api.shapes import ProblemKind
from thirdvote.dashboard.notify.alerts import Alert
from thirdvote.dashboard.notify.rules import FLAP_THRESHOLD, FLAP_WINDOW_S, AlertState
from thirdvote.explain.history.incidents import (
    FAILURES,
    QUORUM_LOSSES,
    Incident,
    IncidentKind,
    TimelineEntry,
)

# The value of `Alert.about` for a mark.
MARK = "reported"

# When the history is read after a cluster's last change: once its events are stored, and again when
# it has become clear whether a node has started or only lacks its daemon.
REVIEW_DELAYS_S = (5.0, 65.0)

# A fault that keeps coming back is reported only this often within `FLAP_WINDOW_S`.
MAX_REPORTS = FLAP_THRESHOLD - 1

_NO_MARK = AlertState(-inf, ())


class MissedIncidents:
    """Remembers what has been reported, and when each cluster's history is due for a review.

    Args:
        not_before: Whatever ended before this Unix time was up to an earlier process.
        min_failure_s: A node that is back sooner is not reported.
    """

    def __init__(
        self, marks: Mapping[Alert, AlertState], not_before: float, min_failure_s: float
    ) -> None:
        # `since` is the mark, and `occurrences` are the times of the latest reports.
        self._marks = dict(marks)
        self._not_before = not_before
        self._min_failure_s = min_failure_s
        self._reviews: dict[str, list[float]] = {}
        self._changes: dict[Alert, AlertState | None] = {}

    def request_review(self, cluster: str, now: float) -> None:
        first, last = (now + delay_s for delay_s in REVIEW_DELAYS_S)
        # A cluster that keeps changing must not postpone its review for ever.
        self._reviews[cluster] = [min([first, *self._reviews.get(cluster, ())]), first, last]

    def next_deadline(self) -> float:
        return min((min(times) for times in self._reviews.values() if times), default=inf)

    def pop_due_reviews(self, now: float) -> list[str]:
        due = [name for name, times in self._reviews.items() if times and min(times) <= now]
        for name in due:
            self._reviews[name] = [time for time in self._reviews[name] if time > now]
        return due

    def on_resolved(self, resolved: Mapping[Alert, AlertState], now: float) -> None:
        """Record alerts whose end has been notified."""
        for alert, state in resolved.items():
            if isinstance(alert.kind, ProblemKind):
                self._mark(replace(alert, about=MARK), state.ended_at or now, now)
                self.request_review(alert.cluster, now)

    def pop_missed(
        self, cluster: str, incident: Incident, open_alerts: Iterable[Alert], now: float
    ) -> list[TimelineEntry]:
        """Return the entries to report now. `open_alerts` are those whose end is still to come.

        Pass a cluster's newest incident first. Its report then stands for older ones of its kind.
        """
        open_keys = {replace(alert, about=MARK) for alert in open_alerts}
        missed = {}
        for entry in self._select_reportable(incident, now):
            keys = _list_covering_marks(cluster, entry)
            marks = [self._marks.get(key, _NO_MARK) for key in keys]
            # Alerts end a moment after their entries, when the next one may already have begun.
            middle = entry.at + entry.seconds / 2
            if open_keys.intersection(keys) or any(mark.since > middle for mark in marks):
                continue
            reports = marks[0].occurrences
            if len(reports) == MAX_REPORTS and now < reports[0] + FLAP_WINDOW_S:
                self._reviews.setdefault(cluster, []).append(reports[0] + FLAP_WINDOW_S)
            else:
                missed[entry] = keys[0]
        for entry, key in missed.items():
            self._mark(key, entry.until or now, now)
        return list(missed)

    def on_clock_step(self, step_s: float, now: float) -> None:
        """Keep a clock that was set back from hiding the next incidents."""
        self._not_before = min(self._not_before + step_s, now)
        for cluster in self._reviews:
            self.request_review(cluster, now)
        for key, mark in self._marks.items():
            if mark.occurrences[-1] > now:
                self._marks[key] = AlertState(now, (now,), ended_at=now)

    def pop_changes(self) -> dict[Alert, AlertState | None]:
        """Return the marks to store that changed since the last call."""
        changes = self._changes
        self._changes = {}
        return changes

    def _select_reportable(self, incident: Incident, now: float) -> Iterator[TimelineEntry]:
        outages = set(incident.outages)
        have_all_vanished = any(entry.kind is IncidentKind.AWAY for entry in incident.timeline)
        for entry in incident.timeline:
            is_failure = entry.kind in FAILURES and entry.seconds >= self._min_failure_s
            is_outage = entry in outages or (entry.kind in QUORUM_LOSSES and have_all_vanished)
            if (is_failure or is_outage) and self._not_before < (entry.until or inf) <= now:
                yield entry

    def _mark(self, key: Alert, until: float, now: float) -> None:
        reports = sorted({*self._marks.get(key, _NO_MARK).occurrences, now})[-MAX_REPORTS:]
        self._marks[key] = self._changes[key] = AlertState(until, tuple(reports), ended_at=until)


def _list_covering_marks(cluster: str, entry: TimelineEntry) -> list[Alert]:
    """Return the marks of the alerts that would have reported an entry, its own one first."""
    keys = [Alert(ProblemKind.LOST, cluster, node, MARK) for node in entry.nodes]
    kinds = [ProblemKind.QUORUM, ProblemKind.CLUSTER]
    if entry.kind in FAILURES:
        # The side of a split that has no quorum restarts itself.
        kinds.append(ProblemKind.SPLIT)
    return keys + [Alert(kind, cluster, about=MARK) for kind in kinds]
