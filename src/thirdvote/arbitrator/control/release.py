"""The control socket's `release` command, and the rules for which nodes it may release."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from math import inf
from typing import Any

from thirdvote.arbitrator.clusters.offline_clusters import OfflineClusters
from thirdvote.arbitrator.control.codec import (
    ClockReading,
    dataclass_to_dict,
    describe_requester,
    parse_node_ids,
    parse_time,
    resolve_cluster_name,
)
from thirdvote.arbitrator.server import Server
from thirdvote.common.net.unix_socket import Request, UnixConnection
from thirdvote.common.system.tasks import wait_with_timeout
from thirdvote.core.model.cluster import Holder
from thirdvote.core.model.durations import format_duration
from thirdvote.core.model.event_details import EventDetails, OperatorAction
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.node_names import NodeNames, authoritative_names, format_node
from thirdvote.core.model.reasons import HA_GUEST_REASONS
from thirdvote.core.portable.quoting import format_command
from thirdvote.core.voting.evidence import RETRY_QUIET_S, Contact
from thirdvote.core.voting.interface import ForgetCluster, ReleaseNodes
from thirdvote.errors import UserError
from thirdvote.explain.rules.cluster_state import LastKnownNode
from thirdvote.types import ClusterName, LogLevel, NodeId, format_cluster_name

# How many release previews are remembered. The age of older ones is taken from the wall clock.
MAX_RELEASE_PREVIEWS = 1_000

# How long a release preview waits for the history, which has the addresses of lost nodes. A hung
# disk must not keep an operator from releasing a node.
HISTORY_READ_TIMEOUT_S = 3.0


class ReleaseCommand:
    """Handles `release`, with which an operator declares that lost nodes are off.

    A *holder* is a node that may still be quorate through the vote. While one is unreachable, the
    rest of its cluster waits. Releasing it ends the wait, so a mistake can cause a split brain.

    A request with "check" is a preview: it lists the nodes that would be released, with a timestamp
    "seen_at". If the actual request repeats that timestamp, it fails when one of the nodes has
    connected, or has broken its silence, since. Any release fails while the node's daemon keeps
    connecting far enough to identify itself.
    """

    def __init__(self, server: Server, offline_clusters: OfflineClusters) -> None:
        self._server = server
        self._offline_clusters = offline_clusters
        # The monotonic time of each preview, by its "seen_at". The wall clock may have been set.
        self._preview_times: dict[str, float] = {}

    async def handle(self, request: Request, client: UnixConnection, clock: ClockReading) -> None:
        """Preview or perform a release. `clock` must be the current time."""
        # Nothing may be awaited between selecting the holders and releasing them, or a node could
        # reconnect in between.
        cluster = resolve_cluster_name(self._server.voting, request.get("cluster"))
        # Names from DNS are left out. They could lead the operator to declare the wrong node off.
        names = authoritative_names(
            self._server.records.names.get(format_cluster_name(cluster)).current
        )
        holders, joined_at = self._get_holders(cluster, names, clock)
        requested_ids = parse_node_ids(request)
        lost = _select_releasable(
            format_cluster_name(cluster), holders, frozenset(joined_at), requested_ids, names
        )

        # The key "disconnected" is not about a node's connection. The enrolment process sets it
        # when a cluster has removed its device. No operator has claimed that a node is off then,
        # so there is no confirmation to check or log, and a "removed" event follows instead.
        is_cluster_leaving = request.get("disconnected") is True
        contacts = self._server.voting.get_last_contacts(cluster)
        seen_at = request.get("seen_at")
        is_first_preview = request.get("check") and seen_at is None
        if not is_first_preview and not is_cluster_leaving:
            _check_not_retrying(lost, contacts, clock.now, names)
        if seen_at is not None:
            previewed_at = self._get_preview_time(seen_at, clock)
            _check_still_lost(lost, contacts, joined_at, previewed_at, names)

        if request.get("check"):
            descriptions = await self._describe_lost_nodes(cluster, lost, contacts, clock)
            seen_at = self._record_preview(clock)
            await client.send_json({"ok": True, "lost": descriptions, "seen_at": seen_at})
            return

        requester = describe_requester(request, client)
        if not is_cluster_leaving:
            self._log_confirmations(cluster, lost, requester, names)
        response = self._release(cluster, lost)
        if is_cluster_leaving:
            # A released node of Proxmox VE stays a holder, which would keep its cluster listed.
            self._server.feed(ForgetCluster(cluster))
        await client.send_json(response)

    def _release(self, cluster: ClusterName, lost: Sequence[Holder]) -> dict[str, Any]:
        """Release the nodes, and return the response."""
        node_ids = [NodeId(holder.node) for holder in lost]
        self._server.feed(ReleaseNodes(cluster, frozenset(node_ids)))
        response: dict[str, Any] = {"ok": True, "released": node_ids}
        snapshot = self._server.voting.snapshot(cluster, self._server.now())
        if snapshot is not None and snapshot.waiting_s is not None:
            response["waiting_s"] = snapshot.waiting_s
        return response

    def _log_confirmations(
        self, cluster: ClusterName, lost: Iterable[Holder], requester: str, names: NodeNames
    ) -> None:
        cluster_label = format_cluster_name(cluster)
        for holder in lost:
            node = format_node(holder.node, names)
            claim = f"no HA guest runs on {node}" if holder.connected else f"{node} is off"
            text = f"{requester} has confirmed that {claim}. Last known state: {holder.because}"
            self._server.emit(
                LogEvent(
                    LogLevel.WARNING,
                    EventKind.OPERATOR,
                    text,
                    cluster_label,
                    holder.node,
                    details=EventDetails(action=OperatorAction.RELEASE),
                )
            )

    def _record_preview(self, clock: ClockReading) -> str:
        """Remember the time of a preview, and return it as the value for "seen_at"."""
        seen_at = clock.format_iso(clock.now)
        self._preview_times.setdefault(seen_at, clock.now)
        if len(self._preview_times) > MAX_RELEASE_PREVIEWS:
            del self._preview_times[next(iter(self._preview_times))]
        return seen_at

    def _get_preview_time(self, seen_at: str, clock: ClockReading) -> float:
        """Return the monotonic time of a preview, estimated if it is not remembered."""
        age_s = clock.wall_time.timestamp() - parse_time(seen_at, "seen_at")
        return self._preview_times.get(seen_at, clock.now - age_s)

    def _get_holders(
        self, cluster: ClusterName, names: NodeNames, clock: ClockReading
    ) -> tuple[tuple[Holder, ...], dict[int, float]]:
        """Return the cluster's holders, and when each of its connected nodes has joined."""
        voting = self._server.voting
        format_reason = clock.make_reason_formatter(names)
        snapshot = voting.snapshot(cluster, clock.now, clock.format_iso, format_reason)
        if snapshot is not None:
            joined_at = {node.node: clock.now - node.connected_for_s for node in snapshot.nodes}
            return snapshot.holders, joined_at

        holder_ids = voting.get_offline_holders(cluster)
        if not holder_ids:
            raise UserError(
                f"no cluster {format_cluster_name(cluster)} is known",
                "`thirdvote clusters` shows the connected ones, "
                "and `thirdvote history` what happened to others",
            )
        reason = "no node of its cluster is connected"
        holders = tuple(
            Holder(node=node_id, connected=False, because=reason, until=None, until_s=None)
            for node_id in holder_ids
        )
        return holders, {}

    async def _describe_lost_nodes(
        self,
        cluster: ClusterName,
        lost: Iterable[Holder],
        contacts: Mapping[NodeId, Contact],
        clock: ClockReading,
    ) -> list[dict[str, Any]]:
        """Describe each node with its address and last contact, to help identify the machine."""
        await wait_with_timeout(self._offline_clusters.load_history(), HISTORY_READ_TIMEOUT_S)
        known_nodes = self._server.records.known.get(format_cluster_name(cluster)).nodes
        descriptions = []
        for holder in lost:
            node = known_nodes.get(holder.node, LastKnownNode())
            contact = contacts.get(NodeId(holder.node))
            # `ended_at` is infinite if no end of the node's connection is on record.
            heard_at = node.ended_at if contact is None else contact.at
            description = dataclass_to_dict(holder)
            description["address"] = node.host
            description["last_heard"] = None if heard_at == inf else clock.format_iso(heard_at)
            descriptions.append(description)
        return descriptions


def _select_releasable(
    cluster: str,
    holders: Collection[Holder],
    connected_ids: frozenset[int],
    requested_ids: frozenset[int] | None,
    names: NodeNames,
) -> tuple[Holder, ...]:
    """Return the holders to release: the requested ones, or by default all disconnected ones.

    A connected node reports its own quorum state, so it can be released only if the vote is waiting
    because it may run HA guests. It must be requested explicitly, because only the operator knows
    which of two connected nodes has no guests. For each requested node:

        Connected   Holder                    Result
        no          yes                       It is released.
        no          no                        It is ignored.
        yes         yes, for its HA guests    It is released.
        yes         yes, for another reason   The request fails with "it is not lost".
        yes         no                        The same if another node would be released.
                                              Otherwise it is ignored.

    If all requested nodes are ignored, the request fails with "there is nothing to release".

    Raises:
        UserError: If there is nothing to release, if a connected node has to be named, or if the
            request names a connected node that cannot be released.
    """
    ha_guest_ids = {holder.node for holder in holders if holder.why in HA_GUEST_REASONS}
    if requested_ids is None:
        selected = tuple(holder for holder in holders if not holder.connected)
        if not selected and ha_guest_ids:
            raise _ambiguous_release_error(cluster, holders, names)
    else:
        selected = tuple(
            holder
            for holder in holders
            if holder.node in requested_ids
            and (not holder.connected or holder.node in ha_guest_ids)
        )
        selected_ids = {holder.node for holder in selected}
        not_lost_ids = (requested_ids & connected_ids) - selected_ids
        # A connected node that is not a holder may have been released a moment ago. If nothing
        # else was selected, "nothing to release" is the more accurate error.
        includes_holder = any(holder.node in not_lost_ids for holder in holders)
        if not_lost_ids and (selected or includes_holder):
            raise _not_lost_error(cluster, format_node(min(not_lost_ids), names))

    if not selected:
        raise _nothing_to_release_error(cluster, requested_ids, names)
    return selected


def _ambiguous_release_error(
    cluster: str, holders: Iterable[Holder], names: NodeNames
) -> UserError:
    nodes = " or ".join(format_node(holder.node, names) for holder in holders)
    command = format_command("thirdvote", "release", cluster, "NODE")
    return UserError(
        f"the vote of {cluster} waits because HA guests may run on {nodes}, and both are connected",
        "name the node on which no HA guest runs, because it was fenced or is powered off: "
        f"{command}",
    )


def _not_lost_error(cluster: str, node_label: str) -> UserError:
    command = format_command("thirdvote", "clusters", cluster)
    return UserError(
        f"{node_label} of {cluster} is connected: it is not lost",
        f"leave it on. `{command}` shows which node is lost, and what to do",
    )


def _nothing_to_release_error(
    cluster: str, requested_ids: frozenset[int] | None, names: NodeNames
) -> UserError:
    if requested_ids is None:
        nodes = "any lost node"
    else:
        nodes = " or ".join(format_node(node_id, names) for node_id in sorted(requested_ids))
    return UserError(
        f"the vote of {cluster} does not wait for {nodes}: there is nothing to release",
        f"`{format_command('thirdvote', 'clusters', cluster)}` shows who has the vote",
    )


def _check_not_retrying(
    lost: Iterable[Holder], contacts: Mapping[NodeId, Contact], now: float, names: NodeNames
) -> None:
    """Raise `UserError` if a node's daemon has just tried to connect.

    A confirmation can fall between two attempts, so the time since the preview is not enough.
    """
    for holder in lost:
        contact = contacts.get(NodeId(holder.node))
        if contact is None or now >= contact.at + RETRY_QUIET_S:
            continue
        # On a link that is a little better, the daemon reports its ring before it is lost again.
        # A single return can be a node that recovered briefly before it failed.
        comes_and_goes = not holder.connected and contact.quick_returns > 1
        if contact.is_attempt or comes_and_goes:
            raise UserError(
                f"{format_node(holder.node, names)} is still trying to connect, so it is not off. "
                f"If you have just unplugged it, wait {format_duration(RETRY_QUIET_S)}",
                "it may be running guests. `thirdvote history` shows the address of each attempt",
            )


def _check_still_lost(
    lost: Iterable[Holder],
    contacts: Mapping[NodeId, Contact],
    joined_at: Mapping[int, float],
    previewed_at: float,
    names: NodeNames,
) -> None:
    """Raise `UserError` if a node has connected, or has broken its silence, since the preview."""
    for holder in lost:
        if holder.connected:
            # Its heartbeats prove nothing, if the preview has already shown it as connected.
            returned_at = joined_at.get(holder.node, -inf)
        else:
            contact = contacts.get(NodeId(holder.node))
            returned_at = -inf if contact is None else contact.at
        if returned_at > previewed_at:
            node = format_node(holder.node, names)
            raise UserError(
                f"{node} has connected again in the meantime, so it was not off",
                "check again, then repeat this",
            )
