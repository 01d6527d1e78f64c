"""Count events and durations since the dashboard started.

`metrics` exports the counts to Prometheus. They are collected here because that module is not
loaded until the first scrape.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence

from thirdvote.api.shapes import Cluster, Event
from thirdvote.common.system.formatting import parse_iso
from thirdvote.core.model.events import EventKind
from thirdvote.dashboard.state.live_state import Change, LiveState, is_grant

# Histogram bounds, in seconds.
ROUND_TRIP_BUCKETS = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0)
# These span the short waits with thirdvote's own node daemon, up to the wait after a crash of
# corosync-qdevice with default timeouts.
WAIT_BUCKETS = (0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 20.0, 40.0, 80.0)


class Histogram:
    """Counts durations in buckets with the inclusive upper limits `bounds`.

    The counts are not cumulative. An extra last bucket holds durations above the highest bound.
    """

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.sum_s = 0.0

    def add(self, seconds: float) -> None:
        self.counts[bisect_left(self.bounds, seconds)] += 1
        self.sum_s += seconds


class EventCounters:
    """Subscribes to a `LiveState`, and counts the changes that it publishes."""

    def __init__(self, state: LiveState) -> None:
        self.decisions = 0
        self.waits = Histogram(WAIT_BUCKETS)
        self.round_trips = Histogram(ROUND_TRIP_BUCKETS)

        self._state = state
        # For each cluster whose vote is being held back, the Unix time at which that began.
        self._waiting_since: dict[str, float] = {}
        # Clusters in `_waiting_since` that a later snapshot showed as no longer waiting.
        self._seen_not_waiting: set[str] = set()
        state.subscribe(self._on_change)

    def _on_change(self, change: Change) -> None:
        if change.event is not None:
            self._on_event(change.event)
        for name in change.clusters:
            view = self._state.clusters.get(name)
            self._on_snapshot(name, None if view is None else view.cluster)

    def _on_snapshot(self, name: str, cluster: Cluster | None) -> None:
        if cluster is not None:
            for node in cluster.nodes:
                if node.round_trip_s is not None:
                    self.round_trips.add(node.round_trip_s)

        # Discard a wait that ended without a vote, but not until the second such snapshot:
        # at the first, the event for the vote may still be on its way.
        is_waiting = cluster is not None and cluster.waiting
        if name in self._waiting_since and not is_waiting:
            if name in self._seen_not_waiting:
                self._pop_wait_start(name)
            else:
                self._seen_not_waiting.add(name)

    def _on_event(self, event: Event) -> None:
        if event.event == EventKind.DECIDED:
            self.decisions += 1
        elif event.cluster is not None and event.event == EventKind.HELD_BACK:
            self._waiting_since.setdefault(event.cluster, parse_iso(event.time))
        elif event.cluster in self._waiting_since and is_grant(event):
            waited_s = parse_iso(event.time) - self._pop_wait_start(event.cluster)
            self.waits.add(max(0.0, waited_s))

    def _pop_wait_start(self, name: str) -> float:
        self._seen_not_waiting.discard(name)
        return self._waiting_since.pop(name)
