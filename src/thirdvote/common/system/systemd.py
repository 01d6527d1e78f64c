"""Communicate with systemd: readiness, the watchdog and the file descriptor store.

The store keeps the arbitrator's listening socket open during a restart. See sd_notify(3) and
sd_listen_fds(3) for the protocols.
"""

from __future__ import annotations

import os
import select
import socket
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

# The arbitrator opens its port before it loads asyncio.
if TYPE_CHECKING:
    import asyncio

# The first file descriptor that systemd passes.
LISTEN_FDS_START = 3

# The name of the listening socket in the file descriptor store.
FD_STORE_NAME = "port"

# How long to wait for systemd to confirm that it has processed our messages.
BARRIER_TIMEOUT_S = 5.0


def notify(message: str, *descriptors: int) -> None:
    """Send `message`, such as "READY=1", to the service manager, if there is one."""
    with suppress(OSError), _open_notify_socket() as notify_socket:
        _send(notify_socket, message, *descriptors)


def _open_notify_socket() -> socket.socket:
    return socket.socket(
        socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
    )


def _send(notify_socket: socket.socket, message: str, *descriptors: int) -> None:
    path = os.environ.get("NOTIFY_SOCKET", "")
    if not path.startswith(("/", "@")):
        return
    # "@" stands for the null byte that starts an address in the abstract namespace.
    address = "\0" + path[1:] if path.startswith("@") else path
    with suppress(OSError):
        notify_socket.connect(address)
        socket.send_fds(notify_socket, [message.encode()], descriptors)


def store_socket(listener: socket.socket) -> None:
    """Ask systemd to keep `listener` open during restarts.

    Nodes that connect in the meantime wait in its backlog instead of being refused. The unit must
    set FileDescriptorStoreMax.
    """
    notify(f"FDSTORE=1\nFDNAME={FD_STORE_NAME}", listener.fileno())


def remove_stored_socket() -> None:
    """Ask systemd to close the stored socket, and wait for it to free the address."""
    with suppress(OSError):
        read_end, write_end = os.pipe()
        try:
            notify(f"FDSTOREREMOVE=1\nFDNAME={FD_STORE_NAME}")
            # systemd closes its copy of the pipe once it has processed all earlier messages.
            notify("BARRIER=1", write_end)
        finally:
            os.close(write_end)
        select.select([read_end], [], [], BARRIER_TIMEOUT_S)
        os.close(read_end)


def iter_passed_sockets() -> Iterator[socket.socket]:
    """Yield the sockets that systemd stored or opened for this process.

    This works once, because it consumes the environment variables. The caller must close the
    sockets that it does not need.
    """
    count = os.environ.pop("LISTEN_FDS", "")
    recipient_pid = os.environ.pop("LISTEN_PID", "")
    if not count.isdigit() or recipient_pid != str(os.getpid()):
        return
    for descriptor in range(LISTEN_FDS_START, LISTEN_FDS_START + int(count)):
        with suppress(OSError):  # The descriptor is not a socket.
            sock = socket.socket(fileno=descriptor)
            sock.set_inheritable(False)
            yield sock


def get_watchdog_interval_s() -> float | None:
    """Return half of systemd's watchdog timeout, or None if it does not watch this process."""
    watched_pid = os.environ.get("WATCHDOG_PID")
    if watched_pid and watched_pid != str(os.getpid()):
        return None
    timeout_us = os.environ.get("WATCHDOG_USEC", "")
    if not timeout_us.isdigit() or int(timeout_us) == 0:
        return None
    timeout_s = int(timeout_us) / 1_000_000
    return timeout_s / 2


def start_watchdog(loop: asyncio.AbstractEventLoop) -> asyncio.Task[None]:
    """Start a task that pings the watchdog, if enabled. Without pings, systemd restarts us."""
    return loop.create_task(_ping_watchdog(get_watchdog_interval_s()))


async def _ping_watchdog(interval_s: float | None) -> None:
    from asyncio import sleep

    # Reuse one socket, so that running out of file descriptors does not look like a hang.
    with _open_notify_socket() as notify_socket:
        while interval_s is not None:
            _send(notify_socket, "WATCHDOG=1")
            await sleep(interval_s)
