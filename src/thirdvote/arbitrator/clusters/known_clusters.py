"""Track the last known state of each cluster, whether it is connected or not.

The records come from live events, from the stored history, and from the issued certificates.
Parameters named `now` are monotonic times.
"""

from __future__ import annotations

import time
from collections import OrderedDict
from collections.abc import Callable, Mapping
from dataclasses import replace

from thirdvote.certificates.worker_client import ServerCredentials
from thirdvote.core.model.cluster import OffLimit
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.explain.rules.cluster_state import STATE_EVENTS, LastKnownCluster, LastKnownNode
from thirdvote.types import strip_port

# The limit for all records together. It is twice the number of nodes that can be connected.
MAX_NODES = 40_000

# A cluster has probably been decommissioned if its last node left, or it last used a certificate,
# longer ago than this.
RETENTION_S = 30 * 86_400.0


class KnownClusters:
    """A record for each cluster. Beyond `MAX_NODES`, the least recently active are evicted.

    Attributes:
        clock: The wall clock.
        credentials: Which clusters have certificates, or may still trust a previous CA. The nodes
            of the latter reject the arbitrator before they present a certificate of their own.
        has_joined: Whether any node has joined since the arbitrator started.
    """

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        self.clock = clock
        self.credentials = ServerCredentials()
        self.has_joined = False
        # Ordered from the least to the most recently active.
        self._records: OrderedDict[str, LastKnownCluster] = OrderedDict()
        self._node_count = 0

    def on_event(self, event: LogEvent, now: float) -> None:
        """Update the record of the cluster that an event is about, if any."""
        if event.cluster is None or event.node is None or event.event not in STATE_EVENTS:
            return
        if event.event == EventKind.JOINED:
            self.has_joined = True

        record = self._records.setdefault(event.cluster, LastKnownCluster())
        self._records.move_to_end(event.cluster)
        self._node_count -= len(record.nodes)
        record.on_event(replace(event, at=self.clock()), event.node, now, strip_port(event.address))
        self._node_count += len(record.nodes)
        while self._node_count > MAX_NODES:
            _, evicted = self._records.popitem(last=False)
            self._node_count -= len(evicted.nodes)

    def restore(self, history: Mapping[str, LastKnownCluster], now: float) -> None:
        """Add the records from before startup, and clusters that recently used a certificate."""
        # The existing records come from live events. Add what the history knows about them.
        for name, record in self._records.items():
            record.merge_previous(history.get(name, record), now)
        recently_used = {
            name: LastKnownCluster()
            for name, used_at in self.credentials.last_use_by_cluster.items()
            if self.clock() - used_at < RETENTION_S
        }
        # Live records take precedence over the history, and both over the empty placeholders.
        self._records = OrderedDict(recently_used | dict(history) | self._records)
        self._node_count = sum(len(record.nodes) for record in self._records.values())

    def get(self, cluster: str | None) -> LastKnownCluster:
        """Return a cluster's record, or an empty one if the cluster is unknown."""
        return self._records.get(cluster or "", LastKnownCluster())

    def list_recent(self) -> list[str]:
        """Return the names of the clusters that are connected, or were within `RETENTION_S`."""
        cutoff = self.clock() - RETENTION_S
        # `left_at` is infinite unless the cluster's last node is known to have left.
        return [name for name, record in self._records.items() if record.left_at > cutoff]

    def check_off_limits(self, cluster: str, limits: Mapping[int, int]) -> tuple[OffLimit, ...]:
        """Compare how long each node has been off with its limit, which is in seconds."""
        record = self.get(cluster)
        checked = []
        for node_id, for_s in sorted(limits.items()):
            off_s = self.clock() - record.nodes.get(node_id, LastKnownNode()).off_since
            is_exceeded = node_id in record.configured and off_s > for_s
            checked.append(OffLimit(node=node_id, for_s=for_s, exceeded=is_exceeded))
        return tuple(checked)

    def get_node_addresses(self, cluster: str | None) -> dict[int, str]:
        """Return the last known address of each of a cluster's nodes, by node ID."""
        nodes = self.get(cluster).nodes
        return {node_id: node.host for node_id, node in nodes.items() if node.host is not None}
