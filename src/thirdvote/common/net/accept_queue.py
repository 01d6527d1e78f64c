"""An awaitable `accept` for a listening socket that is already open."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable

from thirdvote.common.net.tcp import Acceptor
from thirdvote.common.system.log import WarnOnce
from thirdvote.types import unmap_ipv4


class AcceptQueue:
    """Accepts connections from the first call of `accept` until `stop`.

    Before and after that, new connections wait in the kernel's backlog.

    Args:
        on_connect: Called with "host:port" for each accepted connection.
        on_exhausted: Called with the reason when the host runs out of file descriptors or memory.
    """

    def __init__(
        self,
        listener: socket.socket,
        on_connect: Callable[[str], object] = lambda _address: None,
        on_exhausted: Callable[[str], object] = lambda _reason: None,
    ) -> None:
        self._listener = listener
        self._on_connect = on_connect
        self._exhaustion_warning = WarnOnce(on_exhausted)
        self._accepted: asyncio.Queue[tuple[socket.socket, str, int]] = asyncio.Queue()
        self._acceptor: Acceptor | None = None

    @property
    def port(self) -> int:
        """The bound port, which the kernel chose if the configured port is 0."""
        port: int = self._listener.getsockname()[1]
        return port

    @property
    def is_busy(self) -> bool:
        """Whether an accepted connection has yet to be returned by `accept`."""
        return not self._accepted.empty()

    async def accept(self) -> tuple[socket.socket, str, int]:
        """Wait for the next connection, and return it with the client's host and port."""
        if self._acceptor is None:
            loop = asyncio.get_running_loop()
            self._acceptor = Acceptor(
                loop, self._listener, self._on_accept, self._exhaustion_warning.warn
            )
        return await self._accepted.get()

    def stop(self) -> None:
        """Stop accepting. The socket stays open, so new connections wait for the next process."""
        if self._acceptor is not None:
            self._acceptor.stop()

    def _on_accept(self, connection: socket.socket, address: tuple[str, int]) -> None:
        self._exhaustion_warning.clear()
        connection.setblocking(False)
        host = unmap_ipv4(address[0])
        port = address[1]
        self._on_connect(f"{host}:{port}")
        self._accepted.put_nowait((connection, host, port))
