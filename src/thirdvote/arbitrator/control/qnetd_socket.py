"""Emulate the local socket of corosync-qnetd, so that corosync-qnetd-tool works with thirdvote.

The output matches that of corosync-qnetd byte for byte, with one exception: cluster names are
escaped, so that they cannot inject line breaks or terminal control sequences.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial

from thirdvote.arbitrator.cluster_batches import batch_clusters
from thirdvote.arbitrator.server import Server
from thirdvote.common.net.unix_socket import (
    SocketLimits,
    UnixConnection,
    UnixServer,
    serve_one_line,
)
from thirdvote.core.model.cluster import Cluster, Node, Peer
from thirdvote.core.protocol.stock_text import (
    ALGORITHM_LABELS,
    TLS_LABELS,
    ToolRequest,
    format_unknown_command,
    parse_request,
)
from thirdvote.core.settings import Settings
from thirdvote.types import ALGORITHM_NAMES, TlsSupport

_ALGORITHM_LABELS_BY_NAME = {
    ALGORITHM_NAMES[algorithm]: label for algorithm, label in ALGORITHM_LABELS.items()
}
_VOTE_LABELS = {
    "ack": "ACK",
    "nack": "NACK",
    "ask-later": "Ask later",
    "wait-for-reply": "Wait for reply",
    "no-change": "No change",
}


class QnetdSocket(UnixServer):
    """Serves the commands `status`, `list` and `shutdown`, one per connection."""

    def __init__(
        self, server: Server, get_settings: Callable[[], Settings], shutdown: Callable[[], None]
    ) -> None:
        def get_limits() -> SocketLimits:
            limits = server.limits
            return SocketLimits(limits.ipc_clients, limits.ipc_receive_size, limits.ipc_idle_s)

        super().__init__(
            partial(serve_one_line, handler=self._handle_request),
            get_limits,
            on_exhausted=server.on_resources_exhausted,
        )
        self._server = server
        self._get_settings = get_settings
        self._shutdown = shutdown

    async def _handle_request(self, line: bytes, client: UnixConnection) -> None:
        request = parse_request(line)
        match request.command:
            case "":
                await client.write(b"Error\nNo command specified\n")
            case "status":
                counts = self._server.voting.get_counts()
                status = format_status(self._get_settings(), counts, request.verbose)
                await client.write(f"OK\n{status}".encode())
            case "list":
                await self._handle_list(request, client)
            case "shutdown":
                await client.write(b"OK\n")
                self._shutdown()
            case _:
                await client.write(f"Error\n{format_unknown_command(request.raw_command)}".encode())

    async def _handle_list(self, request: ToolRequest, client: UnixConnection) -> None:
        voting = self._server.voting
        names = (request.cluster,) if request.cluster else voting.get_cluster_names()
        response = bytearray(b"OK\n")
        for batch in batch_clusters(voting, names):
            for name in batch:
                cluster = voting.snapshot(name, self._server.now())
                if cluster is not None:
                    response += format_cluster(cluster, request.verbose).encode()
            if len(response) > self._server.limits.ipc_send_size:
                await client.write(b"Error\nInternal IPC buffer too small\n")
                return
            await client.yield_turn()
        await client.write(bytes(response))


def format_status(settings: Settings, counts: tuple[int, int], verbose: bool) -> str:
    """Format the output of `status`. `counts` has the numbers of connections and clusters."""
    connection_count, cluster_count = counts
    tls = TLS_LABELS[settings.tls]
    if settings.tls is not TlsSupport.UNSUPPORTED and settings.client_certificate:
        tls += " (client certificate required)"
    lines = [
        # crmsh copies this port into corosync.conf.
        f"QNetd address:\t\t\t{settings.listen_host or '*'}:{settings.vote_port}",
        f"TLS:\t\t\t\t{tls}",
        f"Connected clients:\t\t{connection_count}",
        f"Connected clusters:\t\t{cluster_count}",
    ]
    if verbose:
        if settings.max_clients:
            lines.append(f"Maximum allowed clients:\t{settings.max_clients}")
        limits = settings.limits
        lines.append(f"Maximum send/receive size:\t{limits.send_size}/{limits.receive_size} bytes")
    return _join_lines(lines)


def format_cluster(cluster: Cluster, verbose: bool) -> str:
    """Format one cluster for the output of `list`."""
    name = cluster.name.replace('"', '\\"')
    algorithm = _ALGORITHM_LABELS_BY_NAME[cluster.algorithm]
    if cluster.keep_active_partition:
        algorithm += " (KAP Tie-breaker)"
    if cluster.tie_breaker.isdigit():
        tie_breaker = f"node ID {cluster.tie_breaker}"
    else:
        tie_breaker = f"{cluster.tie_breaker} node ID"

    lines = [
        f'Cluster "{name}":',
        f"    Algorithm:\t\t{algorithm}",
        f"    Tie-breaker:\tNode with {tie_breaker}",
    ]
    for node in cluster.nodes:
        lines.append(f"    Node ID {node.node}:")
        lines.extend(f"        {line}" for line in _format_node(node, verbose))
    return _join_lines(lines)


def _format_node(node: Node, verbose: bool) -> Iterator[str]:
    yield f"Client address:\t\t{node.address}"
    if verbose:
        yield f"HB interval:\t\t{node.heartbeat_ms}ms"
    if node.config_version is not None:
        yield f"Configuration version:\t{node.config_version}"
    if node.config_list:
        yield f"Configured node list:\t{_format_node_list(node.config_list)}"
    if verbose:
        yield f"Ring ID:\t\t{node.ring_id}"
    if node.membership_list:
        yield f"Membership node list:\t{_format_node_list(node.membership_list)}"
    if verbose or node.heuristics != "undefined":
        yield f"Heuristics:\t\t{_format_heuristics(node, verbose)}"
    if verbose:
        tls = "Yes" if node.tls else "No"
        if node.certificate_verified:
            tls += " (client certificate verified)"
        yield f"TLS active:\t\t{tls}"
    if node.last_vote is not None:
        vote = _VOTE_LABELS[node.last_vote]
        if node.last_ack_or_nack is not None:
            vote += f" ({_VOTE_LABELS[node.last_ack_or_nack]})"
        yield f"Vote:\t\t\t{vote}"


def _format_heuristics(node: Node, verbose: bool) -> str:
    result = node.heuristics.capitalize()
    if not verbose:
        return result
    membership = node.heuristics_membership.capitalize()
    regular = node.heuristics_regular.capitalize()
    return f"{result} (membership: {membership}, regular: {regular})"


def _format_node_list(nodes: Sequence[Peer]) -> str:
    return ", ".join(
        f"{node.node} ({node.data_center})" if node.data_center else str(node.node)
        for node in nodes
    )


def _join_lines(lines: Sequence[str]) -> str:
    return "".join(f"{line}\n" for line in lines)
