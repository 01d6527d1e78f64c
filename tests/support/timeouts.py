"""Expire the product's timeouts on demand.

Short real timeouts would expire too early on a busy machine.
"""

from __future__ import annotations

import asyncio


class ManualTimeouts:
    """Patches `asyncio.timeout` to record each timeout, so that a test can expire it."""

    def __init__(self, monkeypatch):
        self._timeouts = []
        self._real_timeout = asyncio.timeout
        monkeypatch.setattr(asyncio, "timeout", self._create_timeout)

    def _create_timeout(self, seconds):
        timeout = self._real_timeout(seconds)
        self._timeouts.append((seconds, timeout, asyncio.get_running_loop()))
        return timeout

    def expire(self, seconds):
        """Expire the most recent timeout of this duration. This method is thread-safe."""
        timeout, loop = next(
            (timeout, loop)
            for duration_s, timeout, loop in reversed(self._timeouts)
            if duration_s == seconds
        )
        loop.call_soon_threadsafe(timeout.reschedule, 0)
