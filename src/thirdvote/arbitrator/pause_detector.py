"""Notice that the process has not run for a while, as during `docker pause`. No vote changes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from thirdvote.common.system.wall_clock import since_boot
from thirdvote.core.model.event_details import EventDetails
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.types import LogLevel

# The start of a pause is known to within this time.
TICK_INTERVAL_S = 1.0

# The history does not report a shorter outage, and a busy host can stall for several seconds.
MIN_PAUSE_S = 8.0


class PauseDetector:
    """Publishes a `paused` event after each pause between `start` and `stop`."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, publish: Callable[[LogEvent], None]
    ) -> None:
        self._loop = loop
        self._publish = publish
        self._timer: asyncio.TimerHandle | None = None
        self._last_ran_at = 0.0

    def start(self) -> None:
        self._last_ran_at = since_boot()
        self._tick()

    def stop(self) -> None:
        self.report_pause()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def report_pause(self) -> None:
        """Publish the event now if a pause has just ended, so that it precedes its consequences."""
        if self._timer is None:
            return
        now = since_boot()
        silent_s = now - self._last_ran_at
        self._last_ran_at = now
        if silent_s >= MIN_PAUSE_S:
            text = (
                f"the arbitrator was paused for {silent_s:.0f} s, "
                "for example by a backup job or an overloaded host"
            )
            details = EventDetails(silent_s=silent_s)
            self._publish(LogEvent(LogLevel.WARNING, EventKind.PAUSED, text, details=details))

    def _tick(self) -> None:
        self._timer = self._loop.call_later(TICK_INTERVAL_S, self._tick)
        self.report_pause()
