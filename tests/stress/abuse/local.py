"""Abuse of the arbitrator's Unix sockets by buggy or hostile local programs."""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial

from tests.stress.abuse.harness import POLL_INTERVAL_S, Harness
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.errors import UserError

# More clients than either socket accepts.
CLIENTS = 100

CHUNK_BYTES = 65_536
# The pause after each round of all clients, which share their CPUs with the arbitrator.
PAUSE_S = 0.005


@dataclass(frozen=True, slots=True)
class ClientBehaviour:
    """A client's behaviour: repeat `request`, optionally read, and optionally leave at once."""

    request: bytes
    reads: bool = True
    stays: bool = True


@cache
def _fill_chunk(request):
    """Repeat a request. Without the cache, the clients of a long run would need gigabytes."""
    return request * (1 + CHUNK_BYTES // len(request))


class Client:
    """A non-blocking client. Raises OSError if the socket's backlog is full."""

    def __init__(self, path, behaviour):
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.setblocking(False)
        self._behaviour = behaviour
        self._payload = _fill_chunk(behaviour.request)
        self.bytes_sent = self.bytes_received = 0
        try:
            self.socket.connect(str(path))
        except OSError:
            self.socket.close()
            raise

    def step(self):
        """Send and receive once. If the client is finished, close it and return False."""
        try:
            is_active = self._exchange()
        except OSError:
            is_active = False
        if not is_active:
            self.socket.close()
        return is_active

    def _exchange(self):
        with suppress(BlockingIOError):
            self.bytes_sent += self.socket.send(
                self._payload[self.bytes_sent % len(self._behaviour.request) :]
            )
        if self._behaviour.reads:
            with suppress(BlockingIOError):
                received = len(self.socket.recv(CHUNK_BYTES))
                self.bytes_received += received
                return received > 0 and self._behaviour.stays
        return self._behaviour.stays


def crowd(path, behaviour, target, seconds):
    """Run `CLIENTS` clients, replacing those that are dropped, and return a summary."""
    clients: list[Client] = []
    all_clients: list[Client] = []
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with suppress(OSError):
            while len(clients) < CLIENTS:
                clients.append(Client(path, behaviour))
                all_clients.append(clients[-1])
        clients = [client for client in clients if client.step()]
        time.sleep(PAUSE_S)
    for client in clients:
        client.socket.close()
    sent_kib = sum(client.bytes_sent for client in all_clients) >> 10
    received_kib = sum(client.bytes_received for client in all_clients) >> 10
    return f"{len(all_clients):,} clients, {sent_kib:,} KiB sent, {received_kib:,} KiB received"


def _line(**request):
    return json.dumps(request).encode() + b"\n"


def socket_fault(get_path, behaviour):
    """Return a fault that runs clients against the socket at `get_path(harness)`."""

    def fault(harness, seconds):
        summary = harness.attack(partial(crowd, get_path(harness), behaviour), seconds)
        await_control_socket(harness)
        return summary

    return fault


def await_control_socket(harness):
    """Wait until the control socket responds again, as the clients are dropped one by one."""
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while True:
        try:
            harness.arbitrator.status()
        except UserError:
            assert time.monotonic() < deadline, "the control socket does not answer any more"
            time.sleep(POLL_INTERVAL_S)
        else:
            return


def control_socket(harness):
    """Return the path of the control socket."""
    return harness.arbitrator.control_path


def stock_socket(harness):
    """Return the path of the socket for corosync-qnetd-tool."""
    return harness.arbitrator.qnetd_path


STATUS = ClientBehaviour(_line(command="status"))

FAULTS: Mapping[str, Callable[[Harness, float], str]] = {
    "control socket: status without a pause": socket_fault(control_socket, STATUS),
    "control socket: snapshots without a pause": socket_fault(
        control_socket, ClientBehaviour(_line(command="snapshot"))
    ),
    "control socket: history without a pause": socket_fault(
        control_socket, ClientBehaviour(_line(command="history", limit=100_000))
    ),
    "control socket: answers that nobody reads": socket_fault(
        control_socket, ClientBehaviour(_line(command="snapshot"), reads=False)
    ),
    "control socket: a history that nobody reads": socket_fault(
        control_socket, ClientBehaviour(_line(command="history", limit=100_000), reads=False)
    ),
    "control socket: subscribers that never read": socket_fault(
        control_socket, ClientBehaviour(_line(command="subscribe", level="debug"), reads=False)
    ),
    "control socket: clients that come and go": socket_fault(
        control_socket, ClientBehaviour(_line(command="status"), stays=False)
    ),
    "control socket: half a request": socket_fault(
        control_socket, ClientBehaviour(b'{"command": ')
    ),
    "control socket: requests of 60 KiB": socket_fault(
        control_socket, ClientBehaviour(_line(command="x" * 60_000))
    ),
    "control socket: junk": socket_fault(control_socket, ClientBehaviour(bytes(range(256)))),
    "stock tool's socket: lists without a pause": socket_fault(
        stock_socket, ClientBehaviour(b"list verbose\n")
    ),
    "stock tool's socket: lists that nobody reads": socket_fault(
        stock_socket, ClientBehaviour(b"list verbose\n", reads=False)
    ),
    "stock tool's socket: half a line": socket_fault(stock_socket, ClientBehaviour(b"status ")),
    "stock tool's socket: junk": socket_fault(stock_socket, ClientBehaviour(bytes(range(256)))),
}
