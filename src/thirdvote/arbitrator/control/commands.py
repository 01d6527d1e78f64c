"""The control socket, through which the command line and the child processes reach the arbitrator.

Requests and responses are JSON objects, one per line. docs/api.md lists the commands. There
may be thousands of clusters, so long responses are written in pieces, and the event loop serves
nodes in between.

Cluster names come in two forms. The state machine uses the raw bytes (`ClusterName`), while events,
node names and JSON use the escaped text from `format_cluster_name`. A cluster is *offline* if it is
known but has no connected node. A peer is *rejected* if it tried to connect and was turned away.

`codec.py` parses the fields that commands share, and encodes responses. The `release`
command has a module of its own, `release.py`.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any

from thirdvote.arbitrator.certificate_watch import CertificateManager
from thirdvote.arbitrator.cluster_batches import batch_clusters
from thirdvote.arbitrator.clusters.cluster_records import is_off_limit
from thirdvote.arbitrator.clusters.fault_watch import FaultWatcher
from thirdvote.arbitrator.clusters.guest_results import NO_FIELD
from thirdvote.arbitrator.clusters.offline_clusters import OfflineClusters
from thirdvote.arbitrator.clusters.rejected_peers import (
    OWN_CA_REASONS,
    RejectedPeer,
    summarize_unauthenticated,
)
from thirdvote.arbitrator.clusters.reported_timeouts import parse_node_report, parse_timeouts
from thirdvote.arbitrator.control.codec import (
    ClockReading,
    describe_client,
    describe_requester,
    encode_items,
    encode_json,
    is_int,
    match_clusters,
    parse_cluster_filter,
    parse_cluster_name,
    parse_time,
    resolve_cluster_name,
)
from thirdvote.arbitrator.control.ok_to_stop import OkToStopCommand
from thirdvote.arbitrator.control.release import ReleaseCommand
from thirdvote.arbitrator.history import History
from thirdvote.arbitrator.server import Server
from thirdvote.common.history.history_file import HistoryQuery
from thirdvote.common.net.unix_socket import (
    CommandHandler,
    Request,
    UnixConnection,
    UnixServer,
    control_socket_limits,
    encode_error,
    serve_json,
)
from thirdvote.common.system.log import LEVELS
from thirdvote.common.system.tasks import run_in_thread
from thirdvote.core.model.cluster import Absent, Cluster, Refused
from thirdvote.core.model.event_details import NO_DETAILS, EventDetails, OperatorAction
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.node_names import (
    SOURCE_ADMINISTRATOR,
    SOURCE_CLUSTER,
    authoritative_names,
    format_node,
)
from thirdvote.core.model.reasons import ReasonCode
from thirdvote.core.settings import Limits
from thirdvote.core.voting.interface import ForgetCluster, Marked
from thirdvote.errors import UserError
from thirdvote.explain.phrases.may_be_off import describe_excess
from thirdvote.explain.phrases.rejections import UNKNOWN_MACHINE_HINT
from thirdvote.explain.rules.cluster_state import OfflineState, classify_offline_cluster
from thirdvote.types import ClusterName, LogLevel, NodeId, escape_cluster_name, format_cluster_name

if TYPE_CHECKING:
    from thirdvote.explain.status_response import StatusResponse

# How many offline clusters or events are encoded before yielding to the event loop.
ITEMS_PER_BATCH = 32

# The limit for each of a snapshot's summary lists: "away", "stopped" and "off".
MAX_OFFLINE_CLUSTERS_LISTED = 20

# The number of events that a `history` request returns by default.
DEFAULT_HISTORY_LIMIT = 1_000

# Rejections that indicate an outdated certificate, or one from another CA.
FOREIGN_CERTIFICATE_REASONS = OWN_CA_REASONS | {
    ReasonCode.SERVER_NOT_TRUSTED,
    ReasonCode.CERTIFICATE_NOT_ACCEPTED,
}

# Just after a restart, `status` waits this long for the details of the certificates, and then
# responds without them. The health check gives up after 4 s.
FIRST_CHECK_TIMEOUT_S = 3.0

_TOO_MANY_CLIENTS = UserError(
    "too many clients of the control socket",
    "close one, such as a `thirdvote watch` or a dashboard that nobody needs any more",
)


class ControlServer(UnixServer):
    """Serves the commands of the control socket.

    Args:
        status: Returns the status of the process.
        shutdown: Asks the process to stop.
        history: None if the history is disabled.
        forget_arbitrator: Removes the arbitrator with the given ID from the group, and may block.
            None if this arbitrator is not in a group.
        revoke: Handles a `revoke` request, and may block. None without our own CA's files.
    """

    def __init__(
        self,
        server: Server,
        status: Callable[[], StatusResponse],
        shutdown: Callable[[], None],
        certificates: CertificateManager,
        history: History | None = None,
        forget_arbitrator: Callable[[str], None] | None = None,
        *,
        revoke: Callable[[Request], dict[str, Any]] | None = None,
    ) -> None:
        self._server = server
        self._records = server.records
        self._get_status = status
        self._shutdown = shutdown
        self._certificates = certificates
        self._history = history
        self._forget_arbitrator = forget_arbitrator
        self._revoke = revoke
        # Each revocation starts a process.
        self._revoke_lock = asyncio.Lock()
        self._offline_clusters = OfflineClusters(server, history)
        self._release_command = ReleaseCommand(server, self._offline_clusters)
        ok_to_stop = OkToStopCommand(
            server, self._offline_clusters, partial(self._snapshot_clusters, rejected=())
        )
        self.fault_watcher = FaultWatcher(server, self._offline_clusters)

        commands: Mapping[str, CommandHandler] = {
            "snapshot": self._handle_snapshot,
            "status": self._handle_status,
            "shutdown": self._handle_shutdown,
            "release": self._handle_release,
            "marked": self._handle_marked,
            "history": self._handle_history,
            "certificates": self._handle_certificates,
            "reload-certificates": self._handle_reload_certificates,
            "revoke": self._handle_revoke,
            "dismiss": self._handle_dismiss,
            "addresses": self._handle_addresses,
            "name-nodes": self._handle_name_nodes,
            "may-be-off": self._handle_may_be_off,
            "ok-to-stop": ok_to_stop.handle,
            "tell-times": self._handle_reported_timeouts,
            "node-report": self._handle_node_report,
            "forget-names": self._handle_forget_cluster,
            "forget-arbitrator": self._handle_forget_arbitrator,
            "subscribe": self._handle_subscribe,
        }

        super().__init__(
            partial(serve_json, commands=commands),
            lambda: control_socket_limits(server.limits),
            encode_error(_TOO_MANY_CLIENTS),
            server.on_resources_exhausted,
        )

    def _read_clock(self) -> ClockReading:
        return ClockReading(self._server.now(), datetime.now(UTC))

    async def _handle_status(self, request: Request, client: UnixConnection) -> None:
        await self._certificates.wait_for_first_check(FIRST_CHECK_TIMEOUT_S)
        clock = self._read_clock()
        unauthenticated = self._server.rejections.list_unauthenticated(clock.now)
        summary = None
        if unauthenticated:
            latest = self._describe_rejected_peer(unauthenticated[-1], clock)
            summary = summarize_unauthenticated(unauthenticated, clock.format_iso, latest)
        status = {
            **self._get_status(),
            "refused": self._list_rejected_peers(clock),
            "strangers": summary,
        }
        await client.write(encode_json({"ok": True, "status": status}) + b"\n")

    async def _handle_shutdown(self, request: Request, client: UnixConnection) -> None:
        await client.send_json({"ok": True})
        self._shutdown()

    async def _handle_snapshot(self, request: Request, client: UnixConnection) -> None:
        """Send the state of one cluster, or of all.

        The response is written in pieces. In it, "absent" lists the offline clusters, and "refused"
        the rejected peers:

            {"ok": true, "snapshot": {"connections": 2, "clusters": [...], "absent": [...],
                                      "refused": [...], "away": [...]}}

        Three short lists summarize the offline clusters:

            away      Those that are expected back. Empty if the request names a cluster.
            stopped   Those in "away" that had quorum only through the vote. This is unrelated to
                      `Absent.stopped`. Omitted if the request names a cluster.
            off       Those that were shut down cleanly. Omitted unless the request has "off": true.
        """
        voting = self._server.voting
        requested = request.get("cluster")
        name_filter = parse_cluster_filter(requested)
        rejected = self._list_rejected_peers(self._read_clock())
        # This is slow just after startup, while clusters are still connecting. It comes first, so
        # that a cluster that connects in the meantime is not missing from both lists.
        offline = await self._offline_clusters.find(rejected, name_filter)
        if requested is None:
            names = voting.get_cluster_names()
        else:
            names = match_clusters(voting, requested)

        connection_count, _ = voting.get_counts()
        await client.write(
            b'{"ok": true, "snapshot": {"connections": %d, "clusters": [' % connection_count
        )
        await self._write_clusters(client, names, rejected)
        await client.write(b'], "absent": [')
        await _write_in_batches(client, offline)

        if name_filter is not None:
            rejected = [peer for peer in rejected if peer.cluster in name_filter]
        trailer: dict[str, Any] = {"refused": rejected, "away": []}
        if requested is None:
            trailer |= _summarize_missing_clusters(offline)
        if request.get("off") is True:
            trailer["off"] = _list_switched_off_clusters(offline)
        # Without its opening brace, the trailer continues and closes the "snapshot" object.
        await client.write(b"], %b}\n" % encode_json(trailer)[1:])

    async def _write_clusters(
        self, client: UnixConnection, names: Iterable[ClusterName], rejected: Sequence[Refused]
    ) -> None:
        separator = b""
        for batch in batch_clusters(self._server.voting, names):
            clusters = self._snapshot_clusters(batch, rejected)
            if clusters:
                # Encoding a large cluster takes as long as its snapshot did.
                await client.yield_turn()
                await client.write(separator + encode_items(clusters))
                separator = b", "

    def _snapshot_clusters(
        self, names: Iterable[ClusterName], rejected: Sequence[Refused]
    ) -> list[Cluster]:
        """Return snapshots of the clusters that are still connected, with their rejected nodes."""
        server = self._server
        clock = self._read_clock()
        clusters = []
        for name in names:
            node_names = self._records.names.get(format_cluster_name(name)).by_node
            format_reason = clock.make_reason_formatter(node_names)
            cluster = server.voting.snapshot(
                name, clock.now, clock.format_iso, format_reason, server.is_ledger_failing()
            )
            if cluster is None:
                continue
            rejected_nodes = tuple(
                peer for peer in rejected if peer.cluster == cluster.name and peer.node is not None
            )
            if rejected_nodes:
                cluster = replace(cluster, refused=rejected_nodes)
            clusters.append(self._records.annotate(cluster, name, clock.now))
        return clusters

    def _list_rejected_peers(self, clock: ClockReading) -> list[Refused]:
        peers = self._server.rejections.list_peers(clock.now)
        return [self._describe_rejected_peer(peer, clock) for peer in peers]

    def _describe_rejected_peer(self, peer: RejectedPeer, clock: ClockReading) -> Refused:
        description = self._records.names.annotate_rejected_peer(peer, clock.format_iso)
        is_revoked = description.why == ReasonCode.CERTIFICATE_REVOKED
        if is_revoked and self._records.is_dismissed(description.cluster, description.address):
            return replace(description, dismissed=True)
        if description.why in FOREIGN_CERTIFICATE_REASONS:
            cluster = ClusterName((description.cluster or "").encode())
            # If all of the cluster's nodes are connected, this peer is not one of them, and the
            # usual advice to issue a new certificate would be wrong.
            if self._server.voting.is_fully_connected(cluster):
                return replace(description, remedy=UNKNOWN_MACHINE_HINT, offer=None)
        return description

    async def _handle_certificates(self, request: Request, client: UnixConnection) -> None:
        """Send the certificates of connected nodes, and on request those of departed ones."""
        requested = request.get("cluster")
        names = None if requested is None else match_clusters(self._server.voting, requested)
        await client.write(b'{"ok": true, "certificates": [')
        separator = b""
        async for certificate in self._certificates.iter_peer_certificates(names):
            await client.write(separator + encode_json(certificate))
            separator = b", "
        if request.get("departed") is True:
            departed = self._certificates.list_departed_certificates()
            await client.write(b'], "departed": [' + encode_items(departed))
        await client.write(b"]}\n")

    async def _handle_reload_certificates(self, request: Request, client: UnixConnection) -> None:
        """Reload the certificates, and close revoked connections before responding."""
        try:
            closed_count = await self._certificates.reload()
        except UserError as error:
            raise UserError(
                "the certificates cannot be read again, "
                f"and the ones from before are used: {error}",
                error.hint or "see the arbitrator's log",
            ) from None

        level = LogLevel.WARNING if closed_count else LogLevel.DEBUG
        text = (
            f"{describe_client(client)} had the certificates read again; "
            f"connections closed because theirs is revoked: {closed_count}"
        )
        details = EventDetails(action=OperatorAction.REVOKE) if closed_count else NO_DETAILS
        self._server.emit(LogEvent(level, EventKind.OPERATOR, text, details=details))
        if self._certificates.sync_group is not None:
            await self._certificates.sync_group()
        await client.send_json({"ok": True, "ended": closed_count})

    async def _handle_revoke(self, request: Request, client: UnixConnection) -> None:
        if self._revoke is None:
            raise UserError(
                "nothing was revoked: this arbitrator uses the certificates of corosync-qnetd",
                "`thirdvote ca revoke` says what to do",
            )
        async with self._revoke_lock:
            response = await run_in_thread(partial(self._revoke, request))
        await client.send_json({"ok": True, **response})

    async def _handle_dismiss(self, request: Request, client: UnixConnection) -> None:
        """Stop warning about the addresses that now present a retired cluster's certificate."""
        await self._offline_clusters.load_history()
        cluster = resolve_cluster_name(self._server.voting, request.get("cluster"))
        label = format_cluster_name(cluster)
        is_connected = self._server.voting.get_cluster_size(cluster) > 0
        is_offline = bool(await self._offline_clusters.find((), {label}))
        if (is_connected or is_offline) and self._records.get(label).retirement is None:
            raise UserError(
                f"nothing was dismissed: the cluster {label} still uses this arbitrator",
                "find the machines that are refused, and reconnect them or shut them down",
            )
        if hosts := self._list_revoked_hosts(label):
            self._records.dismiss(label, hosts)
        await client.send_json({"ok": True})

    def _list_revoked_hosts(self, cluster: str) -> list[str]:
        """Return the addresses that now present a revoked certificate of a cluster."""
        return [
            peer.address
            for peer in self._list_rejected_peers(self._read_clock())
            if peer.cluster == cluster and peer.why == ReasonCode.CERTIFICATE_REVOKED
        ]

    def _dismiss_own_nodes(self, cluster: str, *, only_if_rejected: bool) -> None:
        """Stop warning when a removed cluster's own nodes present a revoked certificate."""
        hosts = set(self._records.known.get_node_addresses(cluster).values())
        if only_if_rejected:
            hosts.intersection_update(self._list_revoked_hosts(cluster))
        if hosts:
            self._records.dismiss(cluster, sorted(hosts))

    async def _handle_release(self, request: Request, client: UnixConnection) -> None:
        await self._release_command.handle(request, client, self._read_clock())

    async def _handle_marked(self, request: Request, client: UnixConnection) -> None:
        """Record that a node has marked its copy of /etc/pve as the newest one.

        When two copies of Proxmox VE's /etc/pve have diverged, the copy with more changes wins. To
        *mark* a copy is to raise its version so that it wins. The state machine ignores a mark that
        does not apply, so the snapshot is checked afterwards. With "early", the node need not have
        the vote yet.
        """
        server = self._server
        cluster = resolve_cluster_name(server.voting, request.get("cluster"))
        node_id = request.get("node")
        if type(node_id) is not int:
            raise UserError(
                "the node is not a number",
                'for example {"command": "marked", "cluster": "c", "node": 2}',
            )
        has_replication = request.get("has_replication")
        if not isinstance(has_replication, bool | None):
            raise UserError("has_replication is not true, false or null", "omit it if in doubt")
        is_early = request.get("early") is True
        node_label = format_node(
            node_id,
            authoritative_names(self._records.names.get(format_cluster_name(cluster)).current),
        )
        hint = "`thirdvote status` shows who has the vote, and what to do"

        before = server.voting.snapshot(cluster, server.now())
        if before is None or not (is_early or _has_vote(before, node_id)):
            message = f"{node_label} does not have the vote, so its mark does not count"
            raise UserError(message, hint)

        server.feed(Marked(cluster, NodeId(node_id), has_replication, is_early))
        after = server.voting.snapshot(cluster, server.now())
        if after is None or not (after.marked or after.marked_early):
            message = "no node is away with a stale configuration, so there is no mark to record"
            raise UserError(message, hint)

        if (before.marked, before.marked_early) != (after.marked, after.marked_early):
            # The event also refreshes the dashboard, so later notifications have the new advice.
            text = f"{node_label} has marked its configuration as the newest one"
            server.emit(
                LogEvent(
                    LogLevel.WARNING,
                    EventKind.OPERATOR,
                    text,
                    format_cluster_name(cluster),
                    node_id,
                    details=EventDetails(action=OperatorAction.TAKE_OVER),
                )
            )
        await client.send_json({"ok": True})

    async def _handle_history(self, request: Request, client: UnixConnection) -> None:
        if self._history is None:
            raise UserError(
                "no history is kept",
                'it was disabled with --history off (history = "off", THIRDVOTE_HISTORY=off)',
            )
        query = parse_history_query(request, self._server.limits)
        pages = self._history.iter_pages(query, self._records.names.annotate_event)
        # Read the first page before writing anything, so that a failure gets an error response.
        first_page = await anext(pages, "")
        await client.write(f'{{"ok": true, "events": [{first_page}'.encode())
        if first_page:
            while (page := await _fetch_next_page(pages)) is not None:
                await client.write(f", {page}".encode())
        await client.write(b"]}\n")

    async def _handle_addresses(self, request: Request, client: UnixConnection) -> None:
        """Send the current or last known address of each node in a cluster."""
        await self._offline_clusters.load_history()
        cluster = parse_cluster_name(request.get("cluster"))
        nodes = self._records.known.get(format_cluster_name(cluster)).nodes
        addresses = [
            {"node": node_id, "address": node.host, "connected": node.ring is not None}
            for node_id, node in sorted(nodes.items())
            if node.host
        ]
        await client.send_json({"ok": True, "nodes": addresses})

    async def _handle_name_nodes(self, request: Request, client: UnixConnection) -> None:
        """Update node names, and respond with those in effect. The cluster need not be connected.

        In the response, "certain" lists the names that are reliable enough to select a node by.
        """
        cluster = resolve_cluster_name(self._server.voting, request.get("cluster"))
        registry = self._records.names
        source, new_names = registry.parse_request(format_cluster_name(cluster), request)
        if source == SOURCE_CLUSTER:
            self._records.on_config_reported(cluster, new_names, version=None)
        else:
            # A colon follows the requester in the event, so drop the closing comma.
            requester = describe_requester(request, client).rstrip(",")
            self._records.set_node_names(cluster, source, new_names, requester)

        response: dict[str, Any] = {
            "ok": True,
            "names": registry.get(format_cluster_name(cluster)).current,
            "certain": registry.get_authoritative_names(format_cluster_name(cluster)),
        }
        if new_names and source == SOURCE_ADMINISTRATOR:
            warning = await self._records.save()
            if warning:
                response["warnings"] = [warning]
        await client.write(encode_json(response) + b"\n")

    async def _handle_may_be_off(self, request: Request, client: UnixConnection) -> None:
        """Set whether a node may be off, if the request has one, and respond with all that may."""
        server = self._server
        cluster = resolve_cluster_name(server.voting, request.get("cluster"))
        label = format_cluster_name(cluster)
        await self._offline_clusters.load_history()
        configured = self._records.known.get(label).configured
        if not configured and not self._records.get(label).may_be_off:
            raise UserError(
                f"the nodes of the cluster {label} are not known",
                "check the name with `thirdvote clusters`, or wait until a node has connected",
            )

        response: dict[str, Any] = {"ok": True}
        if "node" in request:
            node_id = request["node"]
            allowed = request.get("allowed", True)
            if not is_int(node_id) or not isinstance(allowed, bool):
                raise UserError(
                    "node is not a number, or allowed is neither true nor false",
                    'for example {"command": "may-be-off", "cluster": "c", "node": 2}',
                )
            for_s = request.get("for_s")
            if for_s is not None and not is_off_limit(for_s):
                raise UserError(
                    "the limit is not a whole number of seconds between one second and a year",
                    "choose another one, or omit it to let the node stay off for any time",
                )
            # The switch of a node that has been deleted can still be turned off.
            if allowed and node_id not in configured:
                raise UserError(
                    f"the cluster {label} has no node {node_id}",
                    "`thirdvote clusters` lists the clusters and their nodes",
                )
            requester = describe_requester(request, client).rstrip(",")
            self._records.set_may_be_off(cluster, node_id, requester, allowed=allowed, for_s=for_s)
            snapshot = server.voting.snapshot(cluster, server.now())
            allowed_ids = sorted(self._records.get(label).may_be_off)
            excess = describe_excess(snapshot, allowed_ids) if snapshot and allowed else ""
            if warnings := list(filter(None, [excess, await self._records.save()])):
                response["warnings"] = warnings
        response["may_be_off"] = sorted(self._records.get(label).may_be_off)
        response["off_limits"] = self._records.check_off_limits(label)
        await client.write(encode_json(response) + b"\n")

    async def _handle_reported_timeouts(self, request: Request, client: UnixConnection) -> None:
        """Record a cluster's timeouts and node names. The cluster need not be connected.

        If "times" is null, the timeouts are forgotten.
        """
        cluster = resolve_cluster_name(self._server.voting, request.get("cluster"))
        fields = request.get("times")
        timeouts = None
        config_version = None
        raw_names = []
        if fields is not None:
            today = datetime.now(UTC).date().isoformat()
            timeouts = replace(parse_timeouts(fields), reported_on=today)
            config_version = timeouts.config_version
            raw_names = fields.get("names", [])

        names_request = {"source": SOURCE_CLUSTER, "names": raw_names}
        _, names = self._records.names.parse_request(format_cluster_name(cluster), names_request)
        self._records.on_config_reported(cluster, names, config_version)
        self._records.set_reported_timeouts(cluster, timeouts)
        await client.send_json({"ok": True})

    async def _handle_node_report(self, request: Request, client: UnixConnection) -> None:
        cluster = resolve_cluster_name(self._server.voting, request.get("cluster"))
        report = parse_node_report(request.get("report"), time.time())
        self._records.on_node_report(cluster, report, request["report"].get("guests", NO_FIELD))
        self.fault_watcher.check_links(cluster)
        self.fault_watcher.check_guests(cluster)
        await client.send_json({"ok": True})

    async def _handle_forget_cluster(self, request: Request, client: UnixConnection) -> None:
        """Forget a cluster's names and timeouts, and stop expecting it until a node connects.

        In the request, "removed": true means that the cluster's certificates were revoked. The
        names and timeouts are then kept if a node is still connected or the cluster is listed as
        revoked, and "removed" in the response says whether they were forgotten.
        """
        cluster = parse_cluster_name(request.get("cluster"))
        label = format_cluster_name(cluster)
        await self._offline_clusters.load_history()
        was_revoked = request.get("removed") is True
        if was_revoked and self._records.is_revoked(label):
            # Neither a repeated revocation nor a failed attempt to reconnect may remove it.
            await client.send_json({"ok": True, "removed": False})
            return

        self._server.feed(ForgetCluster(cluster))
        was_expected = not self._records.is_removed(label)
        is_offline = self._server.voting.get_cluster_size(cluster) == 0

        if is_offline and was_expected:
            if was_revoked:
                cause = "all of its certificates were revoked"
            else:
                cause = "it was removed from the list"
            # `ClusterRecords` stores the removal when it sees this event.
            text = (
                f"the cluster '{escape_cluster_name(cluster)}' "
                f"does not use this arbitrator any more: {cause}"
            )
            self._server.emit(LogEvent(LogLevel.INFO, EventKind.REMOVED, text, label))
            # A cluster that was revoked while it was off may be meant to return. Its owner then
            # needs the warning, because nobody has asked for the removal.
            self._dismiss_own_nodes(label, only_if_rejected=was_revoked)
        if is_offline or not was_revoked:
            self._records.forget(cluster)

        response = {"ok": True}
        if was_revoked:
            response["removed"] = is_offline
        await client.send_json(response)

    async def _handle_forget_arbitrator(self, request: Request, client: UnixConnection) -> None:
        if self._forget_arbitrator is None:
            raise UserError("this arbitrator is alone", "there is nothing to remove")
        await asyncio.to_thread(self._forget_arbitrator, str(request.get("id")))
        await client.send_json({"ok": True})

    async def _handle_subscribe(self, request: Request, client: UnixConnection) -> None:
        """Stream events until the client disconnects or falls too far behind."""
        server = self._server
        subscription = Subscription(
            request, server.limits.control_queue, self._records.names.annotate_event
        )
        # No further requests are read from this connection.
        client.is_done = True
        server.events.subscribe(subscription.push, subscription.level)
        disconnected = asyncio.ensure_future(_wait_for_disconnect(client))
        try:
            await client.send_json({"ok": True})
            while not subscription.has_overflowed:
                next_lines = asyncio.ensure_future(subscription.read_lines())
                await asyncio.wait({next_lines, disconnected}, return_when=asyncio.FIRST_COMPLETED)
                if not next_lines.done():
                    next_lines.cancel()
                    return
                await client.write(next_lines.result())

            error = UserError(
                f"more than {server.limits.control_queue} events waited to be read",
                "read faster, or ask for one cluster, or for a higher level",
            )
            await client.write(encode_error(error))
        finally:
            disconnected.cancel()
            server.events.unsubscribe(subscription.push)


async def _write_in_batches(client: UnixConnection, items: Sequence[object]) -> None:
    separator = b""
    for start in range(0, len(items), ITEMS_PER_BATCH):
        await client.write(separator + encode_items(items[start : start + ITEMS_PER_BATCH]))
        separator = b", "


def _summarize_missing_clusters(offline: Iterable[Absent]) -> dict[str, list[str]]:
    """Name the offline clusters that are expected back, and those of them that needed the vote."""
    expected = [
        cluster for cluster in offline if classify_offline_cluster(cluster) is not OfflineState.OFF
    ]
    expected = expected[:MAX_OFFLINE_CLUSTERS_LISTED]
    return {
        "away": [cluster.name for cluster in expected],
        "stopped": [cluster.name for cluster in expected if cluster.needed_vote],
    }


def _list_switched_off_clusters(offline: Iterable[Absent]) -> list[dict[str, str]]:
    """List the clusters that were switched off, most recent first."""
    entries = [
        (str(cluster.since), cluster.name)
        for cluster in offline
        if classify_offline_cluster(cluster) is OfflineState.OFF
    ]
    most_recent = sorted(entries, reverse=True)[:MAX_OFFLINE_CLUSTERS_LISTED]
    return [{"cluster": name, "since": since} for since, name in most_recent]


def _has_vote(cluster: Cluster, node_id: int) -> bool:
    return any(node.node == node_id and node.has_vote for node in cluster.nodes)


async def _fetch_next_page(pages: AsyncIterator[str]) -> str | None:
    try:
        return await anext(pages, None)
    except UserError as error:
        # The response has started and cannot become an error. An OSError closes the connection.
        raise OSError(str(error)) from None


class Subscription:
    """A bounded queue of events for one client. `annotate` adds node names as events are read."""

    def __init__(
        self, request: Request, max_queued: int, annotate: Callable[[LogEvent], LogEvent]
    ) -> None:
        level = request.get("level", "info")
        if not isinstance(level, str) or level not in LEVELS:
            raise UserError(
                f"unknown level {json.dumps(level)[:80]}", f"known are {', '.join(LEVELS)}"
            )
        self.level: LogLevel = LEVELS[level]
        self.has_overflowed = False
        self._name_filter = parse_cluster_filter(request.get("cluster"))
        self._max_queued = max_queued
        self._annotate = annotate
        self._events: list[LogEvent] = []
        self._has_events = asyncio.Event()

    def push(self, event: LogEvent) -> None:
        """Queue a matching event without blocking, or set `has_overflowed`."""
        if self._name_filter is not None and event.cluster not in self._name_filter:
            return
        if len(self._events) >= self._max_queued:
            self.has_overflowed = True
        else:
            self._events.append(event)
        self._has_events.set()

    async def read_lines(self) -> bytes:
        """Wait for events, then empty the queue and return them as lines of JSON."""
        await self._has_events.wait()
        self._has_events.clear()
        events = self._events
        self._events = []
        lines = []
        for count, event in enumerate(events, start=1):
            lines.append(encode_json({"event": self._annotate(event).as_json()}) + b"\n")
            if count % ITEMS_PER_BATCH == 0:
                await asyncio.sleep(0)
        return b"".join(lines)


async def _wait_for_disconnect(client: UnixConnection) -> None:
    """Discard the client's input until it disconnects."""
    with suppress(OSError):
        while await client.read():
            pass


def parse_history_query(request: Request, limits: Limits) -> HistoryQuery:
    """Convert a `history` request to a query, or raise `UserError` if it is invalid."""
    limit = request.get("limit", DEFAULT_HISTORY_LIMIT)
    if not is_int(limit) or limit < 1:
        raise UserError(
            "the limit is not a number above 0", 'for example {"command": "history", "limit": 100}'
        )
    after_id = request.get("after")
    # Event IDs are SQLite integers, which have 64 bits.
    if after_id is not None and (not is_int(after_id) or abs(after_id) >= 1 << 63):
        raise UserError(
            "after is not the id of an event",
            'for example {"command": "history", "after": 1769860800000}',
        )
    cluster_filter = _build_cluster_filter(request.get("cluster"))
    since = request.get("since")
    since_s = -inf if since is None else parse_time(since, "since")
    limit = min(limit, limits.history_events)
    return HistoryQuery(limit, **cluster_filter, since=since_s, after=after_id)


def _build_cluster_filter(requested: object) -> dict[str, Any]:
    """Return the `HistoryQuery` arguments for a cluster name that may already be escaped."""
    if requested is None:
        return {}
    escaped = format_cluster_name(parse_cluster_name(requested))
    may_be_escaped = isinstance(requested, str) and requested.isprintable()
    return {"cluster": escaped, "spelling": requested if may_be_escaped else escaped}
