"""Serve the same Unix socket as corosync-qdevice.

This keeps Debian's corosync-qdevice-tool and the Proxmox VE web interface working.

A client sends one line, such as `status verbose`. The reply is a line "OK" or "Error", followed by
the text for the user.
"""

from __future__ import annotations

import grp
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path

from thirdvote.common.net.unix_socket import (
    SocketLimits,
    UnixConnection,
    UnixServer,
    listen_unix,
    serve_one_line,
)
from thirdvote.common.qdevice.advanced import AdvancedSettings
from thirdvote.core.protocol.stock_text import format_unknown_command
from thirdvote.errors import UserError

# No access for others, because anybody who can write to the socket can shut the daemon down.
SOCKET_MODE = 0o770

REQUEST_TIMEOUT_S = 10.0


class ToolSocket:
    """Handles the `status` and `shutdown` commands.

    Args:
        get_status: Takes a `verbose` flag and returns the status text, or None if the daemon has
            not started yet.

    Raises:
        UserError: If the socket cannot be created.
    """

    def __init__(
        self,
        advanced: AdvancedSettings,
        get_status: Callable[[bool], str | None],
        shutdown: Callable[[], None],
    ) -> None:
        self._advanced = advanced
        self._get_status = get_status
        self._shutdown = shutdown
        limits = SocketLimits(
            advanced.ipc_max_clients, advanced.ipc_max_receive_size, REQUEST_TIMEOUT_S
        )
        handler = partial(serve_one_line, handler=self._handle_request)
        self._server = UnixServer(handler, lambda: limits)

        path = Path(advanced.local_socket_file)
        group_id = _resolve_group(advanced.local_socket_gid)
        umask = advanced.local_socket_umask
        mode = SOCKET_MODE if umask is None else 0o777 & ~umask
        path.parent.mkdir(mode=0o770, parents=True, exist_ok=True)
        self._listener = listen_unix(path, mode, advanced.local_socket_backlog)
        os.chown(path, -1, group_id)  # An ID of -1 is left unchanged.

    def start(self) -> None:
        self._server.start(self._listener)

    async def stop(self) -> None:
        await self._server.stop()

    async def _handle_request(self, line: bytes, client: UnixConnection) -> None:
        match line.lower().split():
            case []:
                reply = "Error\nNo command specified\n"
            case [b"status", *options]:
                verbose = options[:1] == [b"verbose"]
                text = self._get_status(verbose)
                reply = "Error\nCan't get QDevice status\n" if text is None else f"OK\n{text}"
            case [b"shutdown", *_]:
                reply = "OK\n"
                self._shutdown()
            case _:
                reply = f"Error\n{format_unknown_command(line.split()[0])}"
        if len(reply) > self._advanced.ipc_max_send_size:
            reply = "Error\nInternal IPC buffer too small\n"
        await client.write(reply.encode())


def _resolve_group(name_or_id: str) -> int:
    if name_or_id.lstrip("-").isdigit():
        return int(name_or_id)
    try:
        return grp.getgrnam(name_or_id).gr_gid
    except KeyError:
        raise UserError(
            f"there is no group '{name_or_id}' for the local socket",
            "give another one with -S local_socket_gid=GROUP",
        ) from None
