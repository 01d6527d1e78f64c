"""Start the enrolment process on demand, in the manner of systemd's socket activation.

That process issues certificates to clusters, and exits when it is idle. The arbitrator owns its
listening sockets, watches them while it is not running, and passes them on when a client connects.
The sockets stay open throughout, so a connection that arrives while the process is exiting waits in
the backlog and starts the next one.
"""

from __future__ import annotations

import asyncio
import math
import socket
from collections.abc import Callable
from dataclasses import replace

from thirdvote.common.children.enrolment_settings import EnrolmentSettings
from thirdvote.common.children.enrolment_sockets import (
    CONTROL_SOCKET_NAME,
    get_listen_address,
    list_socket_names,
    open_socket,
)
from thirdvote.common.children.supervisor import SpawnOptions
from thirdvote.common.net.unix_socket import close_and_unlink
from thirdvote.common.system.tasks import wait_readable
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.errors import UserError
from thirdvote.types import LogLevel

# The time between attempts to open a socket, for example while its port is in use.
BIND_RETRY_S = 5.0

# If the process is needed again within this time after it exits, its idle timeout doubles.
BACKOFF_WINDOW_S = 3_600.0

# With this cap, clients that keep connecting start the process about 30 times a day.
MAX_IDLE_TIMEOUT_S = 3_600.0


class SocketActivator:
    """Owns the enrolment sockets, and tells the `ChildSupervisor` when to start the process.

    `get_idle_timeout` returns the configured idle timeout, which a reload can change.
    """

    def __init__(
        self,
        settings: EnrolmentSettings,
        get_idle_timeout: Callable[[], float],
        emit: Callable[[LogEvent], object],
    ) -> None:
        self._settings = settings
        self._get_idle_timeout = get_idle_timeout
        self._emit = emit
        self._sockets: dict[str, socket.socket] = {}
        # The error message for each socket that could not be opened.
        self._errors: dict[str, str] = {}
        self._has_started = False
        # How many starts in a row came within `BACKOFF_WINDOW_S` of the previous exit.
        self._quick_restarts = 0

    async def wait_until_needed(self) -> SpawnOptions:
        """Wait until the process is needed, and return the options to start it with.

        Call this at startup, and again whenever the process exits.
        """
        loop = asyncio.get_running_loop()
        exited_at = loop.time() if self._has_started else -math.inf
        while True:
            await self._open_missing_sockets()
            # The process reads the password file. Start it once right away, so that an error in
            # that file is logged before a cluster tries to enroll.
            if self._settings.enroll_password_file and not self._has_started:
                break
            timeout_s = BIND_RETRY_S if self._errors else None
            if await wait_readable(*self._sockets.values(), timeout_s=timeout_s):
                break

        self._has_started = True
        if loop.time() < exited_at + BACKOFF_WINDOW_S:
            self._quick_restarts += 1
        else:
            self._quick_restarts = 0
        return self._build_spawn_options()

    def close(self) -> None:
        """Close the sockets. Call this after the process has exited."""
        control_socket = self._sockets.pop(CONTROL_SOCKET_NAME, None)
        if control_socket is not None:
            close_and_unlink(control_socket)
        for sock in self._sockets.values():
            sock.close()

    def _build_spawn_options(self) -> SpawnOptions:
        fds = {name: sock.fileno() for name, sock in self._sockets.items()}
        idle_s = compute_idle_timeout(self._get_idle_timeout(), self._quick_restarts)
        settings = replace(self._settings, sockets=fds, problems=self._errors, idle_s=idle_s)
        return SpawnOptions(settings, tuple(fds.values()))

    async def _open_missing_sockets(self) -> None:
        for name in list_socket_names(self._settings):
            if name in self._sockets:
                continue
            try:
                self._sockets[name] = await asyncio.to_thread(open_socket, name, self._settings)
            except UserError as error:
                self._record_error(name, error.with_hint)
            else:
                self._errors.pop(name, None)
                self._log_listening(name)

    def _record_error(self, name: str, message: str) -> None:
        if self._errors.get(name) != message:
            self._errors[name] = message
            self._log(LogLevel.WARNING, f"{name} cannot be used: {message}. Votes are not affected")

    def _log_listening(self, name: str) -> None:
        if name not in ("ssh", "https"):
            return
        text = f"{name} listens on {get_listen_address(name, self._settings)}"
        if name == "https":
            self._log(LogLevel.INFO, text)
        elif self._settings.enroll_always:
            self._log(LogLevel.INFO, f"{text}; open all the time")
            self._log(
                LogLevel.WARNING,
                "enroll-always is on: any cluster can connect at any time, "
                "with the password in the settings",
            )
        else:
            self._log(LogLevel.INFO, f"{text}; closed until `thirdvote enroll open`")

    def _log(self, level: LogLevel, text: str) -> None:
        self._emit(LogEvent(level, EventKind.ENROLMENT, text))


def compute_idle_timeout(configured_s: float, quick_restarts: int) -> float:
    """Return the idle timeout for the next process, doubled for each quick restart.

    A client that keeps connecting then finds the process running, instead of restarting it.
    """
    backed_off_s = configured_s * float(1 << min(quick_restarts, 20))
    return max(configured_s, min(backed_off_s, MAX_IDLE_TIMEOUT_S))
