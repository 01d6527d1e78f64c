"""The one timer that wakes the voting state machine, on behalf of all clusters."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

# If the timer fires this late, the process was suspended or starved of CPU time.
STALL_THRESHOLD_S = 0.2

# After a stall, the event loop runs this many iterations of at least `DRAIN_STEP_S` before the
# callback is called. Each iteration reads a few KiB from every node.
DRAIN_ITERATIONS = 10
DRAIN_STEP_S = 0.001


class DeadlineTimer:
    """Calls `callback` at the earliest deadline that was passed to `arm`, and is then unarmed.

    Every heartbeat postpones a deadline, and replacing the timer each time would be expensive. So
    the timer may fire too early. The callback must check the current deadline, and call `arm`.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
        self._loop = loop
        self._callback = callback
        self._handle: asyncio.TimerHandle | None = None
        self._deadline = 0.0

    def arm(self, deadline: float | None) -> None:
        """Make sure that the timer fires no later than `deadline`, unless that is None."""
        if deadline is None:
            return
        if self._handle is not None:
            if self._deadline <= deadline:
                return
            self._handle.cancel()
        self._deadline = deadline
        self._handle = self._loop.call_at(deadline, self._on_deadline)

    def cancel(self) -> None:
        """Cancel the pending call at shutdown. Only an earlier deadline arms the timer again."""
        if self._handle is not None:
            self._handle.cancel()

    def _on_deadline(self) -> None:
        # After a stall, unread heartbeats are waiting in the sockets. Read them first, or healthy
        # nodes would time out.
        has_stalled = self._loop.time() > self._deadline + STALL_THRESHOLD_S
        self._fire_after(DRAIN_ITERATIONS if has_stalled else 0)

    def _fire_after(self, iterations: int) -> None:
        """Let the event loop run `iterations` more times, then call the callback."""
        if iterations:
            self._handle = self._loop.call_later(DRAIN_STEP_S, self._fire_after, iterations - 1)
            return
        self._handle = None
        self._callback()
