"""Turn an operation that never returns into an error.

A disk that hangs raises no error, and the thread that waits for it can report nothing. So threads
note when each operation begins, and the event loop checks how long ago that was. This causes no
access to the disk, which may therefore sleep.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent import futures
from contextlib import contextmanager
from functools import cache, partial
from math import inf
from pathlib import Path
from typing import TypeVar

from thirdvote.common.system.tasks import start_daemon_thread
from thirdvote.errors import UserError

T = TypeVar("T")

# An operation that takes longer counts as hung. A hard disk spins up within 20 s.
HANG_TIMEOUT_S = 30.0

# How often a hang is checked for. Each check wakes up an idle process.
POLL_INTERVAL_S = 5.0

DISK_HINT = (
    "check the disk or its file server. Do not restart the arbitrator until the disk works again"
)


class HangError(UserError):
    """An operation has not returned in time. It may still complete later."""


class HangWatch:
    """Times the operations that any thread runs on one disk or service."""

    def __init__(self, text: str, hint: str) -> None:
        self.text = text
        self.hint = hint
        self._start_times: dict[object, float] = {}
        self._gave_up_at = -inf

    @property
    def is_hung(self) -> bool:
        # An abandoned operation counts until it ends, so that a newer one cannot overtake it.
        limit = max(time.monotonic() - HANG_TIMEOUT_S, self._gave_up_at)
        return min(self._start_times.copy().values(), default=inf) <= limit

    @contextmanager
    def operation(self) -> Iterator[None]:
        """Time the block, which may block its thread."""
        key = object()
        self._start_times[key] = time.monotonic()
        try:
            yield
        finally:
            del self._start_times[key]

    def check(self) -> None:
        """Raise `HangError` during a hang, so that the caller does not block yet another thread."""
        if self.is_hung:
            self._gave_up_at = time.monotonic()
            raise HangError(self.text, self.hint)

    async def wait(self, awaitable: Awaitable[T]) -> T:
        """Return the result of `awaitable`, or cancel it and raise `HangError` during a hang."""
        future = asyncio.ensure_future(awaitable)
        try:
            while not future.done():
                self.check()
                await asyncio.wait([future], timeout=POLL_INTERVAL_S)
            return future.result()
        finally:
            future.cancel()

    async def run(self, function: Callable[..., T], *arguments: object) -> T:
        """Call `function` in a thread as one operation, and `wait` for its result."""
        return await self.wait(asyncio.to_thread(self.operation()(function), *arguments))

    def run_blocking(self, function: Callable[..., T], *arguments: object) -> T:
        """Like `run`, for code that cannot await. Only the start of a hang delays the caller."""
        self.check()
        future = start_daemon_thread(partial(self.operation()(function), *arguments))
        while futures.wait([future], POLL_INTERVAL_S).not_done:
            self.check()
        return future.result()

    async def report_changes(self, on_change: Callable[[bool], None]) -> None:
        """Call `on_change` with `is_hung` when a hang begins or ends, until cancelled."""
        was_hung = False
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            if self.is_hung and not was_hung:
                # If the whole process was paused, the thread has had no chance to finish yet.
                await asyncio.sleep(POLL_INTERVAL_S)
            if self.is_hung != was_hung:
                was_hung = not was_hung
                on_change(was_hung)


def get_disk_watch(directory: Path) -> HangWatch:
    """Return this process's watch for a directory. If one of its files hangs, they all do."""
    return _create_disk_watch(directory.absolute())


@cache
def _create_disk_watch(directory: Path) -> HangWatch:
    return HangWatch(f"the disk of {directory} hangs", DISK_HINT)
