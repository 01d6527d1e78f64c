"""Describe the offline clusters: those that are known, but have no connected node.

The description combines three sources:

* The state machine knows which nodes last had the vote, and whether any of them may still have it.
* `KnownClusters` remembers when and how the last node left. It follows the live events, and
  `load_history` adds those from before startup.
* A peer that is being rejected may explain why the cluster does not come back.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from math import inf

from thirdvote.arbitrator.clusters.cluster_records import RecordsOwner
from thirdvote.arbitrator.history import History
from thirdvote.common.net.local_addresses import get_local_addresses, is_remote_address
from thirdvote.common.system.deployment import has_isolated_network
from thirdvote.common.system.formatting import format_iso
from thirdvote.core.model.cluster import Absent, Refused
from thirdvote.core.model.event_details import DisconnectKind
from thirdvote.core.settings import RECONNECT_GRACE_S
from thirdvote.errors import UserError
from thirdvote.explain.phrases.rejections import VOTE
from thirdvote.types import ClusterName, format_cluster_name

# How many clusters are described before yielding to the event loop.
CLUSTERS_PER_BATCH = 32


class OfflineClusters:
    """Builds an `Absent`, the public model of an offline cluster, for each of them."""

    def __init__(self, server: RecordsOwner, history: History | None) -> None:
        self._server = server
        self._known = server.records.known
        self._history = history
        self._started_at = self._known.clock()
        self._grace_ends_at = server.now() + RECONNECT_GRACE_S
        self._is_history_loaded = False

    def is_in_grace_period(self) -> bool:
        """Return whether nodes may still be reconnecting after startup."""
        return self._server.now() < self._grace_ends_at

    async def load_history(self) -> None:
        """Restore what was known about clusters before startup, unless that is already done."""
        if self._is_history_loaded:
            return
        # An unreadable history is reported in the status, and the next call tries again.
        with suppress(UserError):
            states = {}
            if self._history is not None:
                states = await self._history.load_cluster_states(self._started_at)
            self._known.restore(states, self._server.now())
            self._is_history_loaded = True

    async def find(
        self, rejected_peers: Iterable[Refused], name_filter: Collection[str] | None = None
    ) -> list[Absent]:
        """Return the offline clusters, sorted by name and optionally filtered by escaped name."""
        await self.load_history()
        voting = self._server.voting
        connected = set(map(format_cluster_name, voting.get_cluster_names()))
        # The raw names of offline clusters in which a node may still have the vote.
        with_holders = {format_cluster_name(name): name for name in voting.iter_offline_clusters()}
        names = (with_holders.keys() | self._server.records.list_expected()) - connected
        if name_filter is not None:
            names = names.intersection(name_filter)

        rejected_nodes = [
            peer for peer in rejected_peers if peer.way == VOTE and peer.cluster not in connected
        ]
        rejected_by_address = {peer.address: peer for peer in rejected_nodes}
        rejected_by_cluster = {peer.cluster: peer for peer in rejected_nodes}

        offline = []
        for count, name in enumerate(sorted(names), start=1):
            if count % CLUSTERS_PER_BATCH == 0:
                await asyncio.sleep(0)
            raw_name = with_holders.get(name, ClusterName(name.encode()))
            # The cluster may have connected during one of the pauses above.
            if voting.get_cluster_size(raw_name) > 0:
                continue
            cluster = replace(voting.snapshot_offline(raw_name, self._server.now()), name=name)
            rejected = self._find_rejected_node(name, rejected_by_address, rejected_by_cluster)
            cluster = self._add_details(cluster, rejected, has_vote=name in with_holders)
            offline.append(self._server.records.annotate(cluster, raw_name, self._server.now()))
        return self._add_lost_addresses(offline)

    def _find_rejected_node(
        self, name: str, by_address: Mapping[str, Refused], by_cluster: Mapping[str | None, Refused]
    ) -> Refused | None:
        """Return a rejected peer that explains why the cluster is offline, if there is one.

        Peers are matched by address if possible. The cluster may have been renamed, and a peer that
        uses a stolen certificate from another address explains nothing.
        """
        hosts = self._known.get_node_addresses(name).values()
        if not hosts:
            return by_cluster.get(name)
        for host in hosts:
            if host in by_address:
                return by_address[host]
        return None

    def _add_details(
        self, cluster: Absent, rejected_node: Refused | None, *, has_vote: bool
    ) -> Absent:
        last_known = self._known.get(cluster.name)
        # The ledger remembers a stale node even after it was deleted from the cluster.
        deleted = last_known.find_deleted_nodes().difference(cluster.last)
        # The vote also stays with a daemon that was stopped just before its heartbeat.
        is_clean = not has_vote or all(
            node.stopped_cleanly
            for node_id, node in last_known.nodes.items()
            if node_id not in deleted
        )
        was_shut_down = last_known.ending is DisconnectKind.STOPPED and is_clean
        may_be_reconnecting = self.is_in_grace_period() and not last_known.has_joined
        is_revoked = self._server.records.is_revoked(cluster.name)
        return replace(
            cluster,
            # The ledger does not name the nodes that were missing at the last grant.
            nodes=tuple(sorted(last_known.configured.union(cluster.nodes) - deleted)),
            released=tuple(node_id for node_id in cluster.released if node_id not in deleted),
            stopped=was_shut_down,
            awaited=may_be_reconnecting and not (was_shut_down or is_revoked),
            # `left_at` is infinite if no departure of the last node is on record.
            since=None if last_known.left_at == inf else format_iso(last_known.left_at),
            refused=rejected_node,
        )

    def _add_lost_addresses(self, clusters: list[Absent]) -> list[Absent]:
        """Mark the clusters that last connected to an address that this host no longer has."""
        # `own_address` is the arbitrator's address, not the cluster's.
        last_addresses = [self._known.get(cluster.name).own_address for cluster in clusters]
        lost_addresses = {address for address in set(last_addresses) if is_remote_address(address)}
        # A container may be unable to see the host's addresses.
        if not lost_addresses or has_isolated_network():
            return clusters

        current_addresses = tuple(
            address for address, is_virtual in get_local_addresses().items() if not is_virtual
        )
        return [
            replace(cluster, lost_address=address, own_addresses=current_addresses)
            if address in lost_addresses
            else cluster
            for cluster, address in zip(clusters, last_addresses, strict=True)
        ]
