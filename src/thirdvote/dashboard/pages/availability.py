"""Summarize a cluster's health over the last 90 days, for a bar with one segment per day.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from thirdvote.api.shapes import Health
from thirdvote.common.explain.incident_texts import IMMEDIATE_THRESHOLD_S, MAX_FAILOVER_S
from thirdvote.common.explain.incidents import Incident, IncidentKind, build_incidents
from thirdvote.core.model.events import LogEvent
from thirdvote.core.model.node_names import format_count
from thirdvote.dashboard.pages.text import duration

WINDOW_DAYS = 90
DAY_S = 86_400.0

# For a younger cluster, the list of incidents is more informative than the bar.
MIN_HISTORY_S = 7 * DAY_S


@dataclass(frozen=True, slots=True)
class Availability:
    """The worst health of each day, oldest first, and a one-line summary.

    A day is `BAD` if the cluster was down in an unplanned incident that touches it (`_was_down`),
    `ODD` if it had only other unplanned incidents, and otherwise `GOOD`. Days before the cluster's
    first event are None.
    """

    days: tuple[Health | None, ...]
    text: str


def availability(events: Sequence[LogEvent], now: float) -> Availability | None:
    """Summarize the unplanned incidents, or return None if the history is too short."""
    first_seen_at = next((event.at for event in events if event.node is not None), now)
    if now - first_seen_at < MIN_HISTORY_S:
        return None
    window_start = now - WINDOW_DAYS * DAY_S

    def day_index(at: float) -> int:
        return int((at - window_start) // DAY_S)

    unplanned = [
        incident
        for incident in build_incidents(events, now)
        if not incident.is_planned and (incident.ended is None or incident.ended >= window_start)
    ]
    observed_days = range(max(0, day_index(first_seen_at)), WINDOW_DAYS)
    days = [Health.GOOD if day in observed_days else None for day in range(WINDOW_DAYS)]
    for incident in unplanned:
        first_day = max(0, day_index(incident.began))
        last_day = min(day_index(incident.ended or now), WINDOW_DAYS - 1)
        for day in range(first_day, last_day + 1):
            if days[day] is not Health.BAD:
                days[day] = Health.BAD if _was_down(incident) else Health.ODD
    return Availability(tuple(days), _summarize(unplanned, len(observed_days)))


def _was_down(incident: Incident) -> bool:
    """Return whether the cluster lacked quorum for longer than a failover, or went offline."""
    return incident.without_quorum_s > MAX_FAILOVER_S or any(
        moment.kind is IncidentKind.AWAY for moment in incident.timeline
    )


def _summarize(incidents: Sequence[Incident], days: int) -> str:
    if not incidents:
        return f"no incident in {format_count(days, 'day')}"
    summary = f"{format_count(len(incidents), 'incident')} in {format_count(days, 'day')}"
    longest_outage_s = max(incident.without_quorum_s for incident in incidents)
    if longest_outage_s >= IMMEDIATE_THRESHOLD_S:
        summary += f", at most {duration(longest_outage_s)} without quorum"
    return summary
