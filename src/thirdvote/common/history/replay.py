"""Derive the last known state of each cluster from stored events."""

from __future__ import annotations

from collections.abc import Iterable

from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.explain.rules.cluster_state import LastKnownCluster
from thirdvote.types import strip_port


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
