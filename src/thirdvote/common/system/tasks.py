"""Helpers for asyncio: background tasks, daemon threads and waiting with a timeout."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future
from typing import Any, TypeVar

from thirdvote.errors import TransientError

T = TypeVar("T")


async def run_in_thread(function: Callable[[], T]) -> T:
    """Call `function` in a daemon thread, and return its result.

    Unlike with `asyncio.to_thread`, a cancelled call delays neither the shutdown of the event loop
    nor the exit of the process. Use this for work that may wait for a child process.
    """
    return await asyncio.wrap_future(start_daemon_thread(function))


def spawn_task(tasks: set[asyncio.Task[T]], coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Start a task, and store it in `tasks` until it is done.

    The event loop holds only weak references, so an unreferenced task may be garbage-collected.
    """
    task = asyncio.get_running_loop().create_task(coroutine)
    tasks.add(task)
    task.add_done_callback(tasks.discard)
    return task


def start_daemon_thread(function: Callable[[], T]) -> Future[T]:
    """Call `function` in a new daemon thread. The future also reports a failure to start it."""
    future: Future[T] = Future()

    def run() -> None:
        future.set_running_or_notify_cancel()
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)

    try:
        threading.Thread(target=run, name="call", daemon=True).start()
    except RuntimeError:
        future.set_exception(
            TransientError(
                "the system gives this process no more threads",
                "the host may be short of memory: `free`",
                command="free",
            )
        )
    return future


async def wait_with_timeout(awaitable: Awaitable[object], timeout_s: float | None) -> bool:
    """Wait for `awaitable` and return True, or cancel it after `timeout_s` and return False."""
    try:
        async with asyncio.timeout(timeout_s):
            await awaitable
            return True
    except TimeoutError:
        return False


async def wait_readable(*sources: socket.socket | int, timeout_s: float | None = None) -> bool:
    """Wait until a source has data or a connection to accept. Return False on a timeout."""
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    for source in sources:
        loop.add_reader(source, readable.set)
    try:
        return await wait_with_timeout(readable.wait(), timeout_s)
    finally:
        for source in sources:
            loop.remove_reader(source)
