"""Drive many connections that all misbehave in the same way, from a separate process.

A *behaviour* is a generator function that takes a connection. Each `yield` lets the other
connections run. A connection that finishes or is dropped is replaced by a new one.
"""

from __future__ import annotations

import socket
import ssl
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache, partial

from thirdvote.common.net.tls import TlsStream, create_client_context
from thirdvote.core.portable.quorum_device import SERVER_NAME
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import Preinit, StartTls
from thirdvote.types import ClusterName

# Long enough to retransmit one lost SYN.
CONNECT_TIMEOUT_S = 2.0

# Extra time for a busy machine to open all connections.
MAX_OVERTIME_S = 20.0

# A loopback address that no well-behaved node uses.
DEFAULT_SOURCES = ("127.1.0.1",)

# An SO_LINGER value that makes `close` send a reset.
RESET = struct.pack("ii", 1, 0)


class Connection:
    """One non-blocking connection. `number` is its index in the attack."""

    def __init__(self, target, number, source):
        self.target = target
        self.number = number
        self.socket = socket.create_connection(
            ("127.0.0.1", target.port), CONNECT_TIMEOUT_S, source_address=(source, 0)
        )
        self.socket.setblocking(False)
        self._tls: TlsStream | None = None

    def close(self):
        """Close with a reset, so that no sockets pile up in TIME_WAIT."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        self.socket.close()

    def send_raw(self, data):
        """Yield until the kernel has accepted all of `data`. Raise OSError if the peer closed."""
        while data:
            try:
                data = data[self.socket.send(data) :]
            except BlockingIOError:
                yield

    def read_available(self):
        """Return the available bytes, which may be none. Raise at end of stream."""
        try:
            data = self.socket.recv(65_536)
        except BlockingIOError:
            return b""
        if not data:
            raise ConnectionResetError("the other side has closed")
        return data

    def send(self, *messages):
        yield from self.send_bytes(b"".join(map(encode, messages)))

    def send_bytes(self, data):
        """Send `data`, encrypted if TLS has started."""
        if self._tls is not None:
            self._tls.write(data)
            data = self._tls.data_to_send()
        yield from self.send_raw(data)

    def await_data(self):
        """Yield until any data arrives."""
        while not self.read_available():
            yield

    def start_tls(self, cluster, context):
        """Send PREINIT and STARTTLS, and perform the TLS handshake."""
        yield from self.send(Preinit(1, ClusterName(cluster)))
        yield from self.await_data()
        yield from self.send(StartTls(2))
        tls = TlsStream(context, SERVER_NAME)
        while not tls.do_handshake():
            yield from self.send_raw(tls.data_to_send())
            while not (data := self.read_available()):
                yield
            tls.feed(data)
        yield from self.send_raw(tls.data_to_send())
        self._tls = tls


@cache
def client_context(target):
    """Return the TLS context of a node of `OWN_CLUSTER`."""
    return create_client_context(target.authority, target.certificate)


Behaviour = Callable[[Connection], Iterator[None]]


def crowd(target, seconds, behaviour, size, sources=DEFAULT_SOURCES):
    """Run up to `size` connections at a time from the addresses in `sources`, and summarize that.

    On a busy machine, the attack is extended by up to `MAX_OVERTIME_S`, until `size` connections
    have been opened.
    """
    active: list[tuple[Connection, Iterator[None]]] = []
    deadline = time.monotonic() + seconds
    opened = 0
    while (now := time.monotonic()) < deadline or (
        opened < size and now < deadline + MAX_OVERTIME_S
    ):
        for _ in range(min(size - len(active), len(active) // 2 + 1)):
            with suppress(OSError):
                connection = Connection(target, opened, sources[opened % len(sources)])
                active.append((connection, behaviour(connection)))
                opened += 1
        active = [entry for entry in active if _advance(*entry)]
    for connection, _ in active:
        connection.close()
    origin = "" if len(sources) == 1 else f" from {len(sources):,} addresses"
    return f"{opened:,} connections{origin}"


def _advance(connection, behaviour):
    """Run a behaviour to its next `yield`. If it has ended, close and return False."""
    try:
        next(behaviour)
    except (StopIteration, OSError, ssl.SSLError):
        connection.close()
        return False
    return True


def address(number):
    """Return a distinct loopback address for each number."""
    return f"127.{1 + number // 62_500}.{number // 250 % 250}.{1 + number % 250}"


def attack_with(behaviour, size, sources=DEFAULT_SOURCES):
    """Return an `Attack` that runs a behaviour on `size` connections."""
    return partial(crowd, behaviour=behaviour, size=size, sources=sources)
