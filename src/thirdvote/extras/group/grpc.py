"""A minimal blocking gRPC client for etcd: one request at a time, from one thread.

gRPC is HTTP/2 with a path for each method. Every message has a five-byte prefix, which holds a
compression flag and the length. The status of a call follows the response, in trailers.
"""

from __future__ import annotations

import socket
import ssl
import struct
import time
from collections.abc import Iterable
from contextlib import suppress
from errno import ECONNABORTED
from urllib.parse import unquote

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import (
    ConnectionTerminated,
    DataReceived,
    Event,
    ResponseReceived,
    StreamEnded,
    StreamReset,
    TrailersReceived,
)
from h2.exceptions import ProtocolError, StreamClosedError
from h2.settings import SettingCodes

from thirdvote.common.net import resolver
from thirdvote.core.portable.parsing import join_host_port

# How much etcd may send before it has to wait for our acknowledgement.
WINDOW_BYTES = 8 << 20

READ_BYTES = 256 << 10
MESSAGE_HEADER = struct.Struct("!BL")

# The status code of a successful call.
OK = 0

# The server's timeout as a fraction of ours. It gives up first, so that it can still report why.
SERVER_TIMEOUT_RATIO = 0.9


class GrpcError(Exception):
    """The server responded with an error. `code` is the gRPC status code."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code


class _Http2Connection(H2Connection):
    # With h2's default, the finished requests would take several megabytes within hours.
    MAX_CLOSED_STREAMS = 16


class GrpcConnection:
    """A connection to one server. It must be closed after an `OSError` or `ValueError`."""

    def __init__(
        self, host: str, port: int, context: ssl.SSLContext | None, deadline: float
    ) -> None:
        self._socket = resolver.connect(host, port, deadline)
        try:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if context is not None:
                self._socket.settimeout(_remaining_s(deadline))
                self._socket = context.wrap_socket(self._socket, server_hostname=host)
        except BaseException:
            self._socket.close()
            raise
        self._headers = [
            (":method", "POST"),
            (":scheme", "http" if context is None else "https"),
            (":authority", join_host_port(host, port)),
            ("te", "trailers"),
            ("content-type", "application/grpc"),
            ("user-agent", "thirdvote"),
        ]
        self._has_answered = False
        self._http = _Http2Connection(H2Configuration(header_encoding="utf-8"))
        self._http.initiate_connection()
        self._http.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES})
        self._http.increment_flow_control_window(WINDOW_BYTES)

    @property
    def local_address(self) -> str:
        """The local IP address of the connection."""
        return str(self._socket.getsockname()[0])

    def close(self) -> None:
        with suppress(OSError):
            self._socket.close()

    def call(
        self,
        method: str,
        message: bytes,
        deadline: float,
        max_bytes: int,
        headers: Iterable[tuple[str, str]] = (),
    ) -> bytes:
        """Call `method`, given as a path without the leading slash, and return the response.

        Raises:
            GrpcError: If the server reports an error.
            OSError: If the connection fails or the deadline passes.
            ValueError: If the response is not valid gRPC, or is larger than `max_bytes`.
        """
        try:
            response = self._exchange(method, message, deadline, max_bytes, headers)
        except (ConnectionResetError, ProtocolError) as error:
            # h2 treats frames after the server's GOAWAY as a protocol error. If the server has
            # responded before, it does speak gRPC and is just shutting down.
            if self._has_answered:
                raise ConnectionAbortedError(ECONNABORTED, "it was stopped") from None
            if isinstance(error, ProtocolError):
                raise ValueError(str(error) or type(error).__name__) from None
            raise
        self._has_answered = True
        return response

    def _exchange(
        self,
        method: str,
        message: bytes,
        deadline: float,
        max_bytes: int,
        headers: Iterable[tuple[str, str]],
    ) -> bytes:
        stream_id = self._http.get_next_available_stream_id()
        timeout_ms = max(1, int(SERVER_TIMEOUT_RATIO * 1_000 * _remaining_s(deadline)))
        timeout_header = ("grpc-timeout", f"{timeout_ms}m")
        self._http.send_headers(
            stream_id, [(":path", f"/{method}"), *self._headers, timeout_header, *headers]
        )
        response = _Response(max_bytes)
        unsent = memoryview(MESSAGE_HEADER.pack(0, len(message)) + message)
        while not response.has_ended:
            unsent = self._send(stream_id, unsent)
            for event in self._receive(deadline):
                response.handle_event(event, stream_id)
                if isinstance(event, DataReceived) and event.flow_controlled_length:
                    self._http.acknowledge_received_data(
                        event.flow_controlled_length, event.stream_id
                    )
        if unsent:
            # etcd rejected the request before it had all of it, and may have reset the stream too.
            with suppress(StreamClosedError):
                self._http.reset_stream(stream_id, ErrorCodes.CANCEL)
        return response.message()

    def _send(self, stream_id: int, unsent: memoryview) -> memoryview:
        """Queue as much as flow control allows, and return the rest."""
        while unsent:
            window = self._http.local_flow_control_window(stream_id)
            size = min(window, self._http.max_outbound_frame_size)
            # The window can be negative after etcd has shrunk it.
            if size <= 0:
                break
            self._http.send_data(stream_id, bytes(unsent[:size]), end_stream=len(unsent) <= size)
            unsent = unsent[size:]
        return unsent

    def _receive(self, deadline: float) -> list[Event]:
        """Send the queued frames, then wait for data from the server."""
        self._socket.settimeout(_remaining_s(deadline))
        if data := self._http.data_to_send():
            self._socket.sendall(data)
        data = self._socket.recv(READ_BYTES)
        if not data:
            raise ConnectionResetError("the connection was closed")
        return self._http.receive_data(data)


class _Response:
    """Collects the HTTP/2 events of one call."""

    def __init__(self, max_bytes: int) -> None:
        self.has_ended = False
        self._max_bytes = max_bytes
        self._headers: dict[str, str] = {}
        self._data = bytearray()

    def handle_event(self, event: Event, stream_id: int) -> None:
        if getattr(event, "stream_id", stream_id) != stream_id:
            return
        match event:
            case ConnectionTerminated():
                raise ConnectionResetError("the connection is being closed")
            case StreamReset() if not self.has_ended:
                # Newer versions of etcd reset the stream when the timeout expires.
                raise TimeoutError
            case ResponseReceived(headers=headers) | TrailersReceived(headers=headers):
                self._headers |= {str(name): str(text) for name, text in headers or ()}
            case DataReceived(data=data):
                self._data += data or b""
                if len(self._data) > self._max_bytes:
                    raise ValueError(f"its answer has more than {self._max_bytes} bytes")
            case StreamEnded():
                self.has_ended = True

    def message(self) -> bytes:
        """Return the response message, or raise `GrpcError` or `ValueError`."""
        status = self._headers.get("grpc-status", "")
        if not status.isdecimal():
            raise ValueError(
                f"HTTP status {self._headers.get(':status', 'unknown')} without a result"
            )
        if int(status) != OK:
            raise GrpcError(int(status), unquote(self._headers.get("grpc-message", "")))
        if len(self._data) < MESSAGE_HEADER.size:
            raise ValueError("its answer is empty")
        is_compressed, length = MESSAGE_HEADER.unpack_from(self._data)
        if is_compressed or MESSAGE_HEADER.size + length > len(self._data):
            raise ValueError("its answer is cut off")
        return bytes(self._data[MESSAGE_HEADER.size : MESSAGE_HEADER.size + length])


def _remaining_s(deadline: float) -> float:
    remaining_s = deadline - time.monotonic()
    if remaining_s <= 0:
        raise TimeoutError
    return remaining_s
