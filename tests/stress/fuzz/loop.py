"""An event loop for asynchronous targets that is reused across inputs."""

from __future__ import annotations

import asyncio
from typing import Any, TypeVar

T = TypeVar("T")

TIMEOUT_S = 60.0


class Loop:
    """Runs coroutines, and raises the exceptions that asyncio would otherwise only log."""

    def __init__(self):
        self._loop = asyncio.new_event_loop()
        self._errors: list[dict[str, Any]] = []
        self._loop.set_exception_handler(lambda _, context: self._errors.append(context))

    def run(self, coroutine):
        result = self._loop.run_until_complete(asyncio.wait_for(coroutine, TIMEOUT_S))
        errors = self._errors
        self._errors = []
        for context in errors:
            raise context.get("exception") or AssertionError(context["message"])
        return result
