"""Check for dead links, overdue nodes and obstacles, after each report and as time passes."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import replace

from thirdvote.arbitrator.clusters.cluster_records import RecordsOwner
from thirdvote.arbitrator.clusters.offline_clusters import OfflineClusters
from thirdvote.arbitrator.clusters.recorded_faults import (
    RecordedFaults,
    update_links,
    update_obstacles,
    update_overdue_nodes,
)
from thirdvote.common.system.rate_limit import RateLimiter
from thirdvote.common.system.tracebacks import report_exception
from thirdvote.core.model.events import LogEvent
from thirdvote.types import ClusterName, format_cluster_name

# Limits are on the wall clock, which a timer cannot follow, so they are polled.
CHECK_INTERVAL_S = 2.0

# A node reports a link's change at most every three minutes. If a cluster's links change much
# faster, only their latest state is recorded, so that they cannot flood the log or the history.
# The same limit applies separately to its obstacles.
CHANGE_BURST = 10
CHANGE_INTERVAL_S = 20.0


class FaultWatcher:
    """Keeps `ClusterRecord.faults` up to date, and emits the events."""

    def __init__(self, server: RecordsOwner, offline_clusters: OfflineClusters) -> None:
        self._server = server
        self._offline_clusters = offline_clusters
        self._records = server.records
        # The clusters whose links can change without another report.
        self._unsettled: set[ClusterName] = set()
        # The clusters whose last guest check is not recorded yet, because of the limit.
        self._postponed: set[ClusterName] = set()
        self._limiter = RateLimiter(CHANGE_BURST, 1 / CHANGE_INTERVAL_S)
        self._has_tried_history = False

    async def run(self) -> None:
        """Check periodically until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            try:
                await self.check_all()
            except Exception as error:
                report_exception(error)

    async def check_all(self) -> None:
        """Check each cluster in a turn of its own, so that no vote waits."""
        for name in tuple(self._unsettled):
            self.check_links(name)
            await asyncio.sleep(0)
        for name in tuple(self._postponed):
            self.check_guests(name)
            await asyncio.sleep(0)
        # Until it reconnects, a node that returned while the arbitrator was down seems to be off.
        if self._offline_clusters.is_in_grace_period():
            return
        labels = self._records.list_with_off_limits()
        # The history has the shutdowns from before this start. If it is unreadable, the next
        # request for the clusters tries again, so every check need not.
        if labels and not self._has_tried_history:
            self._has_tried_history = True
            await self._offline_clusters.load_history()
        for label in labels:
            faults = self._records.get(label).faults
            limits = self._records.check_off_limits(label)
            last_known = self._records.known.get(label)
            self._record(label, *update_overdue_nodes(faults, label, limits, last_known))
            await asyncio.sleep(0)

    def check_links(self, name: ClusterName) -> None:
        """Record the changes of a cluster's links, or postpone that if there are too many."""
        server = self._server
        label = format_cluster_name(name)
        self._unsettled.discard(name)
        cluster = server.voting.snapshot(name, server.now())
        if cluster is None:
            return
        cluster = replace(cluster, names=self._records.names.get(label).current)
        previous = self._records.get(label).faults
        faults, events = update_links(previous, cluster, self._records.known.clock())
        if faults != previous and self._limiter.try_acquire((name, "links"), server.now()):
            self._record(label, faults, events)
        if self._records.get(label).faults.dead_links or any(
            report.down for report in cluster.links
        ):
            self._unsettled.add(name)

    def check_guests(self, name: ClusterName) -> None:
        """Record the changes of a cluster's obstacles, or postpone that if there are too many."""
        label = format_cluster_name(name)
        record = self._records.get(label)
        self._postponed.discard(name)
        faults, events = update_obstacles(record.faults, label, record.guest_results)
        if not events:
            return
        if self._limiter.try_acquire((name, "guests"), self._server.now()):
            self._record(label, faults, events)
        else:
            self._postponed.add(name)

    def _record(self, label: str, faults: RecordedFaults, events: Iterable[LogEvent]) -> None:
        self._records.set_faults(label, faults)
        for event in events:
            self._server.emit(event)
