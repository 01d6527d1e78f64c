"""Accept TCP connections from nodes, and limit their number."""

from __future__ import annotations

import asyncio
import resource
import socket
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from thirdvote.arbitrator.network.connection import configure_socket
from thirdvote.common.net.tcp import Acceptor, format_listen_address
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.settings import Limits

# Accepting a connection costs about 0.2 ms, and so do its first messages. A batch of this size
# delays connected nodes by 3 ms.
ACCEPT_BATCH_SIZE = 8

# Accepting pauses while less memory is free. The reserve covers the messages of connected nodes and
# a hundred TLS handshakes.
MEMORY_RESERVE_BYTES = 8 << 20

# For standard streams, the lock, the event loop, listening sockets, databases, certificate files
# and libraries.
RESERVED_FDS = 40

# How long a new connection is safe from eviction. The period restarts with its TLS handshake, which
# can be delayed under load. A node needs a round trip or two for each of these phases.
EVICTION_GRACE_S = 2.0


def raise_fd_limit() -> int:
    """Raise the limit on open files as far as possible, and return it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return hard if hard != resource.RLIM_INFINITY else 1 << 20


def compute_max_connections(fd_limit: int, local_clients: int) -> int:
    """Return how many nodes can connect within `fd_limit`.

    Descriptors are reserved for `local_clients`, so that `thirdvote status` works on a full server.
    """
    reserved = RESERVED_FDS + local_clients
    return max(fd_limit - reserved, fd_limit // 2)


class Listener:
    """Accepts connections on a listening socket, and configures them.

    Args:
        on_accept: Called with the socket, host and port of each new connection.
        on_exhausted: Called with a reason when accepting pauses for lack of resources.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        listening_socket: socket.socket,
        on_accept: Callable[[socket.socket, str, int], None],
        on_exhausted: Callable[[str], object],
    ) -> None:
        self._loop = loop
        self._socket = listening_socket
        self._on_accept = on_accept
        self._on_exhausted = on_exhausted
        self._acceptor: Acceptor | None = None

    @property
    def address(self) -> str:
        host, port = self._socket.getsockname()[:2]
        return format_listen_address(host, port)

    def start(self) -> None:
        self._acceptor = Acceptor(
            self._loop,
            self._socket,
            self._handle_connection,
            self._on_exhausted,
            ACCEPT_BATCH_SIZE,
            MEMORY_RESERVE_BYTES,
        )

    def close(self) -> None:
        if self._acceptor is not None:
            self._acceptor.stop()
        self._socket.close()

    def _handle_connection(self, sock: socket.socket, address: tuple[str, int]) -> None:
        try:
            configure_socket(sock)
        except OSError:
            sock.close()
            return
        self._on_accept(sock, address[0], address[1])


@dataclass(frozen=True, slots=True)
class LimitReached:
    """The result of `AdmissionControl.check_limits` when a new connection does not fit."""

    reason: Reason
    # The ID of the connection to evict, or None if the new connection must be rejected.
    evict_id: int | None


class AdmissionControl:
    """Enforces the limits on connections, both in total and per source.

    A *source* is an IPv4 address or an IPv6 /64 network. A connection is *pending* until it joins
    a cluster, and pending connections have limits of their own.

    When a limit is reached, the oldest pending connection is evicted, so that idle peers cannot
    lock nodes out by occupying every slot. Joined nodes are never evicted. New connections have a
    grace period: without it, a crowd of nodes would keep evicting each other and none would get in.
    """

    def __init__(self, limits: Limits, max_connections: int) -> None:
        self.limits = limits
        # The overall limit, which follows from the settings and the limit on open files.
        self.max_connections = max_connections
        self.connection_count = 0
        self._count_by_source: Counter[str] = Counter()
        # When the grace period of each pending connection started, oldest first.
        self._pending: OrderedDict[int, float] = OrderedDict()
        # The same connections as an ordered set for each source.
        self._pending_by_source: dict[str, OrderedDict[int, None]] = {}
        self._handshaking: set[int] = set()

    @property
    def pending_count(self) -> int:
        return len(self._pending)

    def check_limits(self, source: str, now: float) -> LimitReached | None:
        """Return the limit that a new connection from `source` would exceed, if any."""
        source_pending = self._pending_by_source.get(source, OrderedDict())
        source_count = self._count_by_source[source]
        if len(source_pending) >= self.limits.before_init_per_address:
            return self._choose_eviction(
                now, ReasonCode.ADDRESS_WAITS, len(source_pending), source_pending
            )
        if source_count >= self.limits.connections_per_address:
            return self._choose_eviction(
                now, ReasonCode.ADDRESS_IS_FULL, source_count, source_pending
            )
        if self.connection_count >= self.max_connections:
            return self._choose_eviction(
                now, ReasonCode.IS_FULL, self.connection_count, self._pending
            )
        if self.pending_count >= self.limits.connections_before_init:
            return self._choose_eviction(
                now, ReasonCode.TOO_MANY_WAIT, self.pending_count, self._pending
            )
        return None

    def _choose_eviction(
        self, now: float, code: ReasonCode, count: int, candidates: Iterable[int]
    ) -> LimitReached:
        """Choose the first of `candidates`, unless it is still in its grace period."""
        reason = Reason(code, figures=(count,))
        oldest_id = next(iter(candidates), None)
        if oldest_id is None or now < self._pending[oldest_id] + EVICTION_GRACE_S:
            return LimitReached(reason, None)
        return LimitReached(reason, oldest_id)

    def on_connected(self, connection_id: int, source: str, now: float) -> None:
        self.connection_count += 1
        self._count_by_source[source] += 1
        self._pending[connection_id] = now
        self._pending_by_source.setdefault(source, OrderedDict())[connection_id] = None

    def on_handshake_started(self, connection_id: int, source: str, now: float) -> None:
        """Restart the grace period, but only once: a peer must not hold a slot by trickling."""
        if connection_id in self._pending and connection_id not in self._handshaking:
            self._handshaking.add(connection_id)
            self._pending[connection_id] = now
            self._pending.move_to_end(connection_id)
            self._pending_by_source[source].move_to_end(connection_id)

    def remove_pending(self, connection_id: int, source: str) -> None:
        """Stop counting a connection as pending, because it has joined or is closing."""
        if self._pending.pop(connection_id, None) is None:
            return
        self._handshaking.discard(connection_id)
        source_pending = self._pending_by_source[source]
        del source_pending[connection_id]
        if not source_pending:
            del self._pending_by_source[source]

    def on_disconnected(self, connection_id: int, source: str) -> None:
        self.remove_pending(connection_id, source)
        self.connection_count -= 1
        self._count_by_source[source] -= 1
        if not self._count_by_source[source]:
            del self._count_by_source[source]
