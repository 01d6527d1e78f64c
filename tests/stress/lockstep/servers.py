"""The interface that scenarios are played against, and its implementation over sockets.

`SocketServer` uses echo requests to find out when a server is idle. A server handles each
connection in order, so once an echo sent after a message has returned, all effects of that message
are queued. Once an echo on every other connection has returned too, they have all arrived. A
disconnect only takes effect in the server's next loop iteration, hence two rounds of echoes. Before
INIT, an echo gets an error with the same sequence number, which serves as well.
"""

from __future__ import annotations

import socket
import subprocess
import time
from collections import defaultdict
from contextlib import suppress
from typing import Protocol

from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import EchoRequest, VoteInfoReply

STOCK_PROGRAM = "corosync-qnetd"

# The stock server re-evaluates waiting lms nodes every quarter of this interval. Both servers have
# to be configured to accept less than 1,000 ms.
HEARTBEAT_MS = 40
ALLOW_SHORT_HEARTBEAT = "heartbeat_interval_min=4"

_HEADER_SIZE = 6
_ECHO_MARK = 0xE0000000
_REPLY_TIMEOUT_S = 60.0
_START_TIMEOUT_S = 60.0


class Server(Protocol):
    """A real server or a model. A slot identifies one client connection."""

    def connect(self, slot): ...

    def send(self, slot, data): ...

    def close(self, slot): ...

    def settle(self, wait_s=0.0):
        """Wait for all pending messages, including those that timers send within `wait_s`."""

    def drain(self):
        """Return and clear the received messages by slot, in order of arrival."""


class ServerDiedError(Exception):
    """The server process has exited or stopped responding."""


def pop_messages(stream):
    """Remove the complete messages from `stream` and return them."""
    messages = []
    while len(stream) >= _HEADER_SIZE:
        size = _HEADER_SIZE + int.from_bytes(stream[2:_HEADER_SIZE], "big")
        if len(stream) < size:
            break
        messages.append(bytes(stream[:size]))
        del stream[:size]
    return messages


class Process:
    """A real server process that listens on `port` until `stop` is called."""

    def __init__(self, command, port, log, environment=None):
        self.port = port
        self.log = log
        with log.open("wb") as output:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment
            )
        self._await_start()

    def alive(self):
        return self._process.poll() is None

    def stop(self):
        self._process.terminate()
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(WAIT_TIMEOUT_S)
        self._process.kill()
        self._process.wait()

    def _await_start(self):
        deadline = time.monotonic() + _START_TIMEOUT_S
        while time.monotonic() < deadline:
            if not self.alive():
                break
            with suppress(OSError):
                socket.create_connection(("127.0.0.1", self.port), 1).close()
                return
            time.sleep(0.02)
        raise ServerDiedError(self.log.read_text(errors="replace"))


def start_stock(directory):
    """Start corosync-qnetd on a free port, without TLS or dead peer detection."""
    port = free_port()
    advanced = (
        f"dpd_enabled=off,local_socket_file={directory}/qnetd.sock,"
        f"lock_file={directory}/qnetd.pid,{ALLOW_SHORT_HEARTBEAT}"
    )
    return Process(
        [
            STOCK_PROGRAM,
            "-f",
            "-4",
            "-l",
            "127.0.0.1",
            "-p",
            str(port),
            "-s",
            "off",
            "-S",
            advanced,
        ],
        port,
        directory / "stock.log",
    )


class SocketServer:
    """The `Server` protocol over TCP connections to a real process."""

    def __init__(self, process):
        self._process = process
        self._sockets: dict[int, socket.socket] = {}
        self._streams: dict[int, bytearray] = {}
        self._outbox: dict[int, list[bytes]] = defaultdict(list)
        self._echoes = 0

    def connect(self, slot):
        connection = socket.create_connection(("127.0.0.1", self._process.port), _REPLY_TIMEOUT_S)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._sockets[slot] = connection
        self._streams[slot] = bytearray()

    def send(self, slot, data):
        try:
            self._sockets[slot].sendall(data)
        except OSError as error:
            raise ServerDiedError(str(error)) from error

    def close(self, slot):
        self._sockets.pop(slot).close()
        del self._streams[slot]

    def settle(self, wait_s=0.0):
        if wait_s:
            time.sleep(wait_s)
        for _ in range(2):
            for slot in self._sockets:
                self._echo(slot)

    def drain(self):
        received = self._outbox
        self._outbox = defaultdict(list)
        return dict(received)

    def close_all(self):
        for slot in list(self._sockets):
            self.close(slot)

    def _echo(self, slot):
        self._echoes += 1
        number = _ECHO_MARK + self._echoes
        self.send(slot, encode(EchoRequest(encode(VoteInfoReply(number))[_HEADER_SIZE:])))
        mark = encode(VoteInfoReply(number))[_HEADER_SIZE:]
        echoed = False
        while not echoed:
            self._read(slot)
            for message in pop_messages(self._streams[slot]):
                if message[_HEADER_SIZE:].startswith(mark):
                    echoed = True
                else:
                    self._outbox[slot].append(message)

    def _read(self, slot):
        """Read with TCP_QUICKACK, or the second of two messages would be delayed by 40 ms."""
        try:
            self._sockets[slot].setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
            data = self._sockets[slot].recv(65536)
        except OSError as error:
            raise ServerDiedError(f"no answer: {error}") from error
        if not data:
            raise ServerDiedError("end of stream")
        self._streams[slot] += data
