"""Return free heap memory to the system after many connections have ended.

The allocator retains freed blocks that lie between used ones, about 50 KiB per TLS handshake. After
a few thousand failed connections, the process would stay at 250 MiB. Trimming takes about 0.2 ms
per MiB.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sized
from contextlib import suppress

# When the number of connections is this far below its peak, free memory (about 10 MiB) is returned
# to the system after the delay.
MALLOC_TRIM_THRESHOLD = 500
MALLOC_TRIM_DELAY_S = 2.0


class MemoryTrimmer:
    """Watches the size of `connections`, and trims the heap once it is far below its peak."""

    def __init__(self, loop: asyncio.AbstractEventLoop, connections: Sized) -> None:
        self._loop = loop
        self._connections = connections
        self._peak_count = 0
        self._is_scheduled = False

    def on_connected(self) -> None:
        self._peak_count = max(self._peak_count, len(self._connections))

    def on_disconnected(self) -> None:
        drop_from_peak = self._peak_count - len(self._connections)
        if drop_from_peak >= MALLOC_TRIM_THRESHOLD and not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_later(MALLOC_TRIM_DELAY_S, self._trim)

    def _trim(self) -> None:
        self._is_scheduled = False
        self._peak_count = len(self._connections)
        trim_memory()


def trim_memory() -> None:
    """Return free heap memory to the system, if the C library has `malloc_trim`."""
    # Imported here because few arbitrators ever need it.
    import ctypes

    with suppress(AttributeError):
        ctypes.CDLL(None).malloc_trim(0)
