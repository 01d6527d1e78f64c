"""Serve one HTTP/1.1 connection, with h11 for the protocol and an ASGI application for responses.

Each request is read completely before the application is called. A request that is rejected here
also goes to the application, with an `HttpError` in `scope["refused"]`, so that the error is sent
in the format that the application's clients expect.

h11 does no I/O. It turns received bytes into events, and keeps a state for each side: `our_state`
for the server and `their_state` for the client. Both start as IDLE, and are DONE after a complete
request and response, at which point the connection can be reused. A side is in MUST_CLOSE instead
if it has finished its message but the connection cannot be reused.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote

import h11

from thirdvote.common.net.tcp import abort_transport
from thirdvote.common.system.rate_limit import ConnectionSlot
from thirdvote.errors import UserError

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Message, Receive, Scope, Send

# Authenticating proxies forward their own cookies, which take up to 8 KiB.
MAX_HEADER_BYTES = 16_384

# Enough for a 16 KiB certificate request in base64, a name and a token. The dashboard's largest
# form takes a few hundred bytes.
MAX_BODY_BYTES = 65_536

# The time for a complete request to arrive, from connecting or from the previous response.
REQUEST_TIMEOUT_S = 10.0

# The time for the client to read a response, or one part of a streamed response. Downloading the
# setup script for a node takes this long at 27 kbit/s.
WRITE_TIMEOUT_S = 60.0

# The time for the client to notice that its request was rejected, and to stop sending.
DISCARD_TIMEOUT_S = 2.0

# Responses are written in chunks, so that a slow reader does not tie up several copies in memory.
WRITE_CHUNK_BYTES = 16_384


class HttpError(UserError):
    """The reason for rejecting a request, with the status code of the response."""

    def __init__(
        self, message: str, hint: str | None = None, status: HTTPStatus = HTTPStatus.BAD_REQUEST
    ) -> None:
        super().__init__(message, hint)
        self.status = status


@dataclass(frozen=True, slots=True)
class SimpleResponse:
    """An ASGI application that sends a fixed, uncacheable response."""

    status: HTTPStatus
    content_type: str
    body: bytes
    extra_headers: tuple[tuple[str, str], ...] = ()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        headers = {
            "Content-Type": self.content_type,
            "Content-Length": str(len(self.body)),
            "Cache-Control": "no-store",
            **dict(self.extra_headers),
        }
        raw_headers = [(name.encode(), value.encode()) for name, value in headers.items()]
        await send({"type": "http.response.start", "status": self.status, "headers": raw_headers})
        await send({"type": "http.response.body", "body": self.body})


class HttpConnection:
    """Serves the requests on one connection, one at a time.

    Args:
        client: The peer's host and port.
        slot: The connection's entry in the server's limiter. It is marked as evictable while the
            server waits for the client to send or to read.
        on_app_error: Called with any unexpected exception from the application.
        rejection: If given, the first request is rejected with this error.
    """

    def __init__(
        self,
        app: ASGIApp,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        client: tuple[str, int],
        slot: ConnectionSlot,
        on_app_error: Callable[[Exception], object],
        rejection: HttpError | None = None,
    ) -> None:
        self._app = app
        self._reader = reader
        self._writer = writer
        self._client = client
        self._slot = slot
        self._on_app_error = on_app_error
        # Once this is set, the response reports the error and the connection is closed.
        self._rejection = rejection
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEADER_BYTES - 1)
        # The head of the current request, or None until it has been parsed.
        self._request: h11.Request | None = None
        self._body = bytearray()
        self._send_failed = False
        writer.transport.set_write_buffer_limits(WRITE_CHUNK_BYTES)

    async def serve(self) -> None:
        """Serve requests until either side ends the connection, and then close it."""
        try:
            while self._http.our_state is h11.IDLE and await self._read_request():
                self._slot.is_being_served = True
                await self._run_app()
                self._mark_waiting_for_client()
                if self._http.our_state is self._http.their_state is h11.DONE:
                    self._http.start_next_cycle()
            # Unless the client is in MUST_CLOSE, it may still be sending the rejected request.
            if self._rejection is not None and self._http.their_state is not h11.MUST_CLOSE:
                await self._discard_request()
            self._writer.close()
            async with asyncio.timeout(WRITE_TIMEOUT_S):
                await self._writer.wait_closed()
        except OSError:
            # The client has disconnected or is too slow. TimeoutError is an OSError, too.
            pass
        finally:
            abort_transport(self._writer.transport)

    @property
    def _unparsed_data(self) -> bytes:
        data, _is_closed = self._http.trailing_data
        return data

    def _mark_waiting_for_client(self) -> None:
        self._slot.is_being_served = False
        self._slot.idle_since = time.monotonic()

    async def _discard_request(self) -> None:
        """Read and drop the rest of a rejected request.

        Closing a socket with unread data resets the connection, which could lose the response.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(DISCARD_TIMEOUT_S):
                if self._writer.can_write_eof():
                    self._writer.write_eof()
                while await self._reader.read(WRITE_CHUNK_BYTES):
                    pass

    async def _read_request(self) -> bool:
        """Read the next request, and set `_rejection` if it is invalid.

        Returns False if the client disconnected or stayed idle, so that no response is due.
        """
        self._request = None
        self._body.clear()
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                while not isinstance(event := await self._next_event(), h11.EndOfMessage):
                    if isinstance(event, h11.ConnectionClosed):
                        return False
                    self._handle_event(event)
        except TimeoutError:
            if self._request is None and not self._unparsed_data:
                return False
            message = f"the request was not complete within {REQUEST_TIMEOUT_S:.0f} s"
            self._rejection = HttpError(message, "try again", HTTPStatus.REQUEST_TIMEOUT)
        except h11.RemoteProtocolError as error:
            self._rejection = _translate_protocol_error(error)
        except HttpError as error:
            self._rejection = error
        return True

    def _handle_event(self, event: h11.Request | h11.Data) -> None:
        """Store a request's head or a chunk of its body, or raise `HttpError` to reject it."""
        declared_length = 0
        if isinstance(event, h11.Data):
            self._body += event.data
        else:
            self._request = event
            declared_length = int(dict(event.headers).get(b"content-length", 0))
            # A successful response to CONNECT would turn the connection into a tunnel.
            if event.method == b"CONNECT":
                raise HttpError("this is not a proxy", status=HTTPStatus.METHOD_NOT_ALLOWED)
        if max(declared_length, len(self._body)) > MAX_BODY_BYTES:
            raise HttpError(
                f"the request has more than {MAX_BODY_BYTES} bytes",
                "send less",
                HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
            )

    async def _next_event(self) -> Any:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            if self._http.they_are_waiting_for_100_continue:
                await self._write(
                    h11.InformationalResponse(status_code=100, reason="Continue", headers=[])
                )
            await self._read()
        return event

    async def _read(self) -> bool:
        """Pass the next chunk to h11. Return False if the connection was closed or has failed."""
        data = b""
        with suppress(OSError):
            # h11 limits only incomplete heads, so an oversized one must not reach it in one piece.
            data = await self._reader.read(MAX_HEADER_BYTES - len(self._unparsed_data))
        self._http.receive_data(data)
        return bool(data)

    async def _wait_for_disconnect(self) -> Message:
        """Implement the application's `receive` once it has been given the request's body."""
        if self._unparsed_data or await self._read():
            # The client has already sent its next request, so stop reading and wait until
            # cancelled. If it disconnects now, the next write fails.
            await asyncio.Event().wait()
        return {"type": "http.disconnect"}

    async def _run_app(self) -> None:
        scope = self._build_scope()
        pending: list[Message] = [
            {"type": "http.request", "body": bytes(self._body), "more_body": False}
        ]

        async def receive() -> Message:
            return pending.pop() if pending else await self._wait_for_disconnect()

        try:
            await self._app(scope, receive, self._send)
        except Exception as error:
            if self._send_failed:
                # The exception results from the lost connection, and is not a bug.
                raise ConnectionResetError from None
            self._on_app_error(error)
            # An error response is possible only if no response has been started.
            if self._http.our_state is h11.SEND_RESPONSE:
                self._rejection = HttpError(
                    "a fault of the arbitrator's program",
                    "its log says more",
                    HTTPStatus.INTERNAL_SERVER_ERROR,
                )
                await self._app({**scope, "refused": self._rejection}, receive, self._send)

    def _build_scope(self) -> Scope:
        # Use a placeholder if the request was rejected before its head could be parsed.
        request = self._request or h11.Request(method="GET", target="/", headers=[("Host", "")])
        path, _, query = request.target.partition(b"?")
        tls = self._writer.get_extra_info("ssl_object")
        return {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.3"},
            "http_version": request.http_version.decode("ascii"),
            "client": self._client,
            "scheme": "http" if tls is None else "https",
            "tls": tls,
            "method": request.method.decode("ascii"),
            "root_path": "",
            "path": unquote(path.decode("ascii")),
            "raw_path": path,
            "query_string": query,
            "headers": list(request.headers),
            "state": {},
            "refused": self._rejection,
        }

    async def _send(self, message: Message) -> None:
        """Send an ASGI message. Raise OSError if the client disconnects or reads too slowly."""
        try:
            async with asyncio.timeout(WRITE_TIMEOUT_S):
                for event in self._to_h11_events(message):
                    await self._write(event)
        except OSError:
            self._send_failed = True
            raise
        self._slot.is_being_served = True

    def _to_h11_events(self, message: Message) -> Iterator[h11.Event]:
        if message["type"] == "http.response.start":
            status = HTTPStatus(message["status"])
            date = time.strftime("%a, %d %b %Y %H:%M:%S GMT", time.gmtime())
            headers = [("Date", date), *message["headers"]]
            if self._rejection is not None:
                headers.append(("Connection", "close"))
            yield h11.Response(status_code=status, reason=status.phrase, headers=headers)
            return
        is_head = self._request is not None and self._request.method == b"HEAD"
        body = b"" if is_head else message.get("body", b"")
        for start in range(0, len(body), WRITE_CHUNK_BYTES):
            yield h11.Data(data=body[start : start + WRITE_CHUNK_BYTES])
        if not message.get("more_body", False):
            yield h11.EndOfMessage()

    async def _write(self, event: h11.Event) -> None:
        self._writer.write(self._http.send(event) or b"")
        if self._writer.transport.get_write_buffer_size() > WRITE_CHUNK_BYTES:
            self._mark_waiting_for_client()
        # `drain` notices a lost connection only after the event loop has run. Without this, we
        # would keep writing, and asyncio would log a warning for each further chunk.
        await asyncio.sleep(0)
        await self._writer.drain()


def _translate_protocol_error(error: h11.RemoteProtocolError) -> HttpError:
    status = HTTPStatus(error.error_status_hint)
    if status is HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE:
        message = f"the request's head has more than {MAX_HEADER_BYTES} bytes"
    else:
        reason = str(error).partition(":")[0].lower()
        message = f"this is not a request of HTTP/1.1: {reason}"
    return HttpError(message, status=status)
