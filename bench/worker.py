"""Run a load generator (`bench.crowd` or `bench.probe`) in a child process.

The parent writes each command to the worker's stdin as a line of JSON, `[name, *arguments]`. The
worker prints the result as another line of JSON.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Any

from bench.servers import BenchError

# Enough for a result with ten thousand durations.
MAX_LINE_BYTES = 1 << 22


class WorkerTimeoutError(BenchError):
    """A command timed out, usually because the server under test is too slow."""


class Worker:
    """The parent's handle on a worker process."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    async def call(self, command: str, *arguments: object, timeout_s: float) -> Any:
        """Run a command and return its result.

        Raises:
            WorkerTimeoutError: No result arrived in time. The worker is unusable afterwards.
        """
        self.send_command(command, *arguments)
        return await self.read_result(command, timeout_s)

    def send_command(self, command: str, *arguments: object) -> None:
        """Start a command without waiting. Collect its result with `read_result`."""
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps([command, *arguments]).encode() + b"\n")

    async def read_result(self, command: str, timeout_s: float) -> Any:
        """Return the next result. `command` is used only in error messages."""
        assert self._process.stdout is not None
        try:
            line = await asyncio.wait_for(self._process.stdout.readline(), timeout_s)
        except TimeoutError:
            raise WorkerTimeoutError(f"{command}: not done within {timeout_s:.0f} s") from None
        if not line:
            raise BenchError(f"{command}: the generator ended by itself")
        return json.loads(line)


@asynccontextmanager
async def run_worker(module: str, *arguments: object) -> AsyncIterator[Worker]:
    """Run `python -m bench.<module>`, and kill it at the end of the block."""
    pipe = asyncio.subprocess.PIPE
    command = [sys.executable, "-m", f"bench.{module}", *map(str, arguments)]
    process = await asyncio.create_subprocess_exec(
        *command, stdin=pipe, stdout=pipe, limit=MAX_LINE_BYTES
    )
    try:
        yield Worker(process)
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


def serve_commands(handlers: Mapping[str, Callable[..., object]]) -> None:
    """Execute commands from stdin until it is closed. This is a synchronous worker's main loop."""
    while line := sys.stdin.readline():
        command, *arguments = json.loads(line)
        print(json.dumps(handlers[command](*arguments)), flush=True)
