"""The HTTP and HTTPS server of the dashboard and of the enrolment process.

Its ports are open to unauthenticated clients, so it limits the connections, memory and time that
they can use. `http_connection.py` handles the requests on each connection.
"""

from __future__ import annotations

import asyncio
import math
import re
import socket
import ssl
import time
from asyncio import sslproto
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING

from thirdvote.common.children.child_process import EventReporter
from thirdvote.common.http.http_connection import (
    REQUEST_TIMEOUT_S,
    WRITE_TIMEOUT_S,
    HttpConnection,
    HttpError,
)
from thirdvote.common.net.accept_queue import AcceptQueue
from thirdvote.common.net.tcp import suppress_duplicate_close_errors
from thirdvote.common.system.rate_limit import ConnectionLimiter, ConnectionSlot, get_source_key
from thirdvote.common.system.tasks import wait_readable
from thirdvote.common.system.tracebacks import report_exception

if TYPE_CHECKING:
    from starlette.types import ASGIApp

# The receive buffer holds one TLS record. By default, asyncio would allocate 256 KiB for each
# connection, for as long as a browser tab stays open.
TLS_BUFFER_BYTES = 16_384

# A connection is dropped if sent data stays unacknowledged for this long.
TCP_USER_TIMEOUT_MS = 30_000

# Connections over the limit get an error response. These bound their number and their lifetime.
MAX_REJECTED_CONNECTIONS = 16
REJECTED_CONNECTION_TIMEOUT_S = 5.0

# How often the server checks whether it has been idle for long enough to stop.
IDLE_CHECK_INTERVAL_S = 60.0

# How much is read of a plain HTTP request on the HTTPS port.
DISCARD_CHUNK_BYTES = 65_536

_HTTPS_ONLY_BODY = b"""<!DOCTYPE html>
<html lang="en">
<meta name="viewport" content="width=device-width">
<title>HTTPS only</title>
<h1>This port accepts only HTTPS</h1>
<p>If you connect to the arbitrator directly, put https:// in front of the address.</p>
<p>If you use a reverse proxy or a tunnel, it connects to the arbitrator over plain HTTP.
Change one of these:</p>
<ul>
<li>In the proxy, set the scheme of the target to <code>https</code>. Turn off certificate
verification there, because the arbitrator signs its own certificate.</li>
<li>Or, for the dashboard, set <code>dashboard-tls = "off"</code> on the arbitrator (in a container:
<code>THIRDVOTE_DASHBOARD_TLS=off</code>). Passwords then reach the arbitrator unencrypted.</li>
</ul>
<p>In both cases, set <code>dashboard-url</code> (<code>THIRDVOTE_DASHBOARD_URL</code>) to the
address at which you open the dashboard.</p>
"""

# Reloads the error page over HTTPS, except in two cases. A browser that already uses https: is
# behind a proxy, and would reload forever. And without a port in the address, the switch would lead
# from port 80 to port 443, not to this port.
_SWITCH_TO_HTTPS_SCRIPT = b"""<script>
if (location.protocol === "http:" && location.port) location.protocol = "https:"
</script>
"""

_PROXY_HEADER_RE = re.compile(
    rb"^(x-forwarded-[a-z]+|forwarded|via):", re.IGNORECASE | re.MULTILINE
)


@dataclass(slots=True)
class _AcceptedSocket:
    """A client's socket, which is ours until an asyncio transport takes it over."""

    sock: socket.socket
    has_transport: bool = False

    def disconnect(self) -> None:
        """End the connection without waiting for the client."""
        if not self.has_transport:
            self.sock.close()
            return
        # The transport may still be waiting for the end of TLS. Only it may close the socket, or
        # asyncio would confuse it with the next one that gets the same descriptor.
        with suppress(OSError):  # Usually, it has done so already.
            self.sock.shutdown(socket.SHUT_RDWR)


class HttpServer:
    """Serves an ASGI application, with one task per connection.

    Args:
        app: The application. `http_connection.py` describes how it is called.
        get_tls_context: Returns the context for the next connection, or None for plain HTTP.
        max_connections: The total limit. One source may use half of it, because a proxy or a whole
            office may share an address.
    """

    def __init__(
        self,
        app: ASGIApp,
        get_tls_context: Callable[[], ssl.SSLContext | None],
        reporter: EventReporter,
        max_connections: int,
    ) -> None:
        self._app = app
        self._get_tls_context = get_tls_context
        self._reporter = reporter
        self._limiter = ConnectionLimiter(max_connections, max_connections // 2)
        # For connections that stay open only to receive an error response.
        self._rejected_limiter = ConnectionLimiter(
            MAX_REJECTED_CONNECTIONS, MAX_REJECTED_CONNECTIONS
        )
        self._tasks: set[asyncio.Task[None]] = set()
        self._last_used_at = 0.0

    @property
    def is_busy(self) -> bool:
        """Whether any client is connected."""
        return bool(self._tasks)

    async def run(self, queue: AcceptQueue, idle_timeout_s: float = math.inf) -> None:
        """Serve until cancelled, or until there has been no connection for `idle_timeout_s`."""
        # asyncio has no public setting for this size. A test fails if the attribute stops working.
        sslproto.SSLProtocol.max_size = TLS_BUFFER_BYTES
        suppress_duplicate_close_errors(asyncio.get_running_loop())
        self._last_used_at = time.monotonic()
        try:
            while self.is_busy or time.monotonic() < self._last_used_at + idle_timeout_s:
                with suppress(TimeoutError):
                    async with asyncio.timeout(min(idle_timeout_s, IDLE_CHECK_INTERVAL_S)):
                        self._start_connection(*await queue.accept())
        finally:
            queue.stop()
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)

    def _start_connection(self, sock: socket.socket, host: str, port: int) -> None:
        """Give a new connection a slot in a limiter, and start the task that serves it.

        At a limit, the connection takes the slot of one that is waiting for its client. If there
        is no such connection, it gets a slot in `_rejected_limiter` instead, and a 503 response.
        """
        address = f"{host}:{port}"
        accepted = _AcceptedSocket(sock)

        def evict() -> None:
            message = "connection closed: the slowest makes room for others"
            self._reporter.info(message, None, address)
            task.cancel()

        def on_done(_: asyncio.Task[None]) -> None:
            accepted.disconnect()
            limiter.release(slot)
            self._tasks.discard(task)
            self._last_used_at = time.monotonic()

        slot = ConnectionSlot(get_source_key(host), time.monotonic(), evict)
        limiter = self._limiter
        rejection = None
        if not limiter.acquire(slot):
            message = "connection refused: too many others are being served"
            self._reporter.info(message, None, address)
            rejection = HttpError(
                "the arbitrator is busy: too many others are connected",
                "try the same again in a minute",
                HTTPStatus.SERVICE_UNAVAILABLE,
            )
            limiter = self._rejected_limiter
            limiter.acquire(slot)
        task = asyncio.create_task(self._serve(accepted, (host, port), slot, rejection))
        self._tasks.add(task)
        task.add_done_callback(on_done)

    async def _serve(
        self,
        accepted: _AcceptedSocket,
        client: tuple[str, int],
        slot: ConnectionSlot,
        rejection: HttpError | None,
    ) -> None:
        sock = accepted.sock
        loop = asyncio.get_running_loop()
        reader = asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(reader)
        log_error = partial(self._log_internal_error, client)
        lifetime_s = None if rejection is None else REJECTED_CONNECTION_TIMEOUT_S
        try:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, TCP_USER_TIMEOUT_MS)
            async with asyncio.timeout(lifetime_s):
                async with asyncio.timeout(REQUEST_TIMEOUT_S):
                    tls_context = self._get_tls_context()
                    if tls_context is not None and await reject_plain_http(sock):
                        return
                    accepted.has_transport = True
                    transport, _ = await loop.connect_accepted_socket(
                        lambda: protocol,
                        sock,
                        ssl=tls_context,
                        ssl_shutdown_timeout=None if tls_context is None else WRITE_TIMEOUT_S,
                    )
                writer = asyncio.StreamWriter(transport, protocol, reader, loop)
                connection = HttpConnection(
                    self._app, reader, writer, client, slot, log_error, rejection
                )
                await connection.serve()
        except OSError:
            # A failed TLS handshake or a timeout. Like bad requests, these are not logged.
            pass
        except Exception as error:
            log_error(error)

    def _log_internal_error(self, client: tuple[str, int], error: Exception) -> None:
        host, port = client
        self._reporter.warning(report_exception(error), None, f"{host}:{port}")


async def reject_plain_http(sock: socket.socket) -> bool:
    """Wait for the first byte on an HTTPS port. If it is plain HTTP, respond and return True.

    Browsers send plain HTTP when a user omits https://. The response is an error page whose script
    switches to HTTPS, because only the browser knows the right address if the port is forwarded.
    Other programs see the error instead of following a redirect, which would hide that they may
    have sent their token unencrypted.

    Raises:
        OSError: If the connection fails.
    """
    await wait_readable(sock)
    first_byte = sock.recv(1, socket.MSG_PEEK)
    # An HTTP method starts with an uppercase letter, and a TLS handshake with 0x16.
    if not re.match(rb"[A-Z]", first_byte):
        return False
    # Closing a socket with unread data resets the connection, which could lose the response.
    request = sock.recv(DISCARD_CHUNK_BYTES)
    sock.send(_plain_http_response(request))
    return True


def _plain_http_response(request: bytes) -> bytes:
    """Return the error page for a request that was sent without TLS."""
    page = _HTTPS_ONLY_BODY
    # A proxy's own port may not accept HTTPS, and a browser error would replace the explanation.
    if not _PROXY_HEADER_RE.search(request):
        page += _SWITCH_TO_HTTPS_SCRIPT
    return (
        b"HTTP/1.1 400 Bad Request\r\n"
        b"Content-Type: text/html; charset=utf-8\r\n"
        b"Content-Length: %d\r\n"
        b"Cache-Control: no-store\r\n"
        b"Connection: close\r\n"
        b"\r\n"
        b"%b"
    ) % (len(page), page)
