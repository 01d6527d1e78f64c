"""Let asyncssh serve the connections that an `AcceptQueue` accepts."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Self

import asyncssh

from thirdvote.common.net.accept_queue import AcceptQueue
from thirdvote.common.system.tasks import spawn_task


class SshServer:
    """An adapter that poses as an asyncssh tunnel.

    asyncssh 2.10, which Debian 12 ships, cannot use an existing listening socket. But if it is
    given a `tunnel`, it asks that object to listen instead of opening a port itself.
    """

    def __init__(self, listener: AcceptQueue) -> None:
        self._listener = listener
        self._accept_task: asyncio.Task[None] | None = None
        self._attach_tasks: set[asyncio.Task[None]] = set()

    async def start(self, server_factory: Callable[[], asyncssh.SSHServer], **options: Any) -> None:
        await asyncssh.create_server(server_factory, tunnel=self, **options)

    async def create_server(
        self, protocol_factory: Callable[[str, int], asyncio.Protocol], host: str, port: int
    ) -> Self:
        """Start accepting. asyncssh calls this; its factory ignores the client's address."""
        self._accept_task = asyncio.get_running_loop().create_task(self._accept(protocol_factory))
        return self

    @property
    def is_busy(self) -> bool:
        """Whether an accepted connection has not yet been passed to asyncssh."""
        return bool(self._attach_tasks)

    def stop(self) -> None:
        """Stop accepting. Open connections are not affected."""
        if self._accept_task is not None:
            self._accept_task.cancel()

    async def _accept(self, protocol_factory: Callable[[str, int], asyncio.Protocol]) -> None:
        while True:
            sock, host, port = await self._listener.accept()
            spawn_task(self._attach_tasks, _attach(sock, partial(protocol_factory, host, port)))


async def _attach(sock: socket.socket, protocol_factory: Callable[[], asyncio.Protocol]) -> None:
    # The client may already have disconnected.
    with suppress(OSError):
        await asyncio.get_running_loop().connect_accepted_socket(protocol_factory, sock)
