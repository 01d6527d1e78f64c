"""Load a local dashboard with many HTTP clients, until this process is killed.

Usage: ``python -m bench.flood PORT TOKEN``
"""

from __future__ import annotations

import asyncio
import os
import sys
from contextlib import suppress

from bench.crowd import run_event_loop

# Clients that follow the event stream.
STREAMING_CLIENTS = 200

# Clients that request the list of clusters in a tight loop.
POLLING_CLIENTS = 50

# Run at the lowest priority, because real clients would not compete for the arbitrator's CPU.
NICENESS = 19

READ_BYTES = 1 << 16


async def main(port: int, token: str) -> None:
    streaming = [
        _request_forever(port, token, "/api/v1/stream", "keep-alive")
        for _ in range(STREAMING_CLIENTS)
    ]
    polling = [
        _request_forever(port, token, "/api/v1/clusters", "close") for _ in range(POLLING_CLIENTS)
    ]
    await asyncio.gather(*streaming, *polling)


async def _request_forever(port: int, token: str, path: str, connection_header: str) -> None:
    request = (
        f"GET {path} HTTP/1.1\r\n"
        f"Host: 127.0.0.1:{port}\r\n"
        f"Authorization: Bearer {token}\r\n"
        f"Connection: {connection_header}\r\n\r\n"
    )
    while True:
        with suppress(OSError):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(request.encode())
            while await reader.read(READ_BYTES):
                pass
            writer.close()


if __name__ == "__main__":
    os.nice(NICENESS)
    run_event_loop(main(int(sys.argv[1]), sys.argv[2]))
