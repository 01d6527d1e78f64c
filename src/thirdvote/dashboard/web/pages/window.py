"""The time window of the history, and its axis.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

# The window lengths that the user can choose, in hours.
WINDOW_LABELS = {6: "6 hours", 24: "24 hours", 168: "7 days", 2160: "90 days"}
DEFAULT_WINDOW_H = 168

EPOCH = datetime.fromtimestamp(0, UTC)
MINUTE = timedelta(minutes=1)
DAY = timedelta(days=1)

# The axis uses the shortest of these intervals that gives at most `MAX_TICKS` ticks.
TICK_INTERVALS = (
    *(minutes * MINUTE for minutes in (1, 5, 15, 60, 240, 360)),
    *(days * DAY for days in (1, 2, 7, 14)),
)
MAX_TICKS = 7


@dataclass(frozen=True, slots=True)
class TimeWindow:
    """The period that the timeline displays. If `is_now`, it ends now and follows the clock."""

    since: datetime
    until: datetime
    hours: int
    is_now: bool = True

    @property
    def is_short(self) -> bool:
        """Whether the window was trimmed, because the history starts later."""
        return self.until - self.since < timedelta(hours=self.hours)

    def position(self, time: datetime | str) -> float:
        """Return the position of a time in the window, clamped to between 0.0 and 1.0."""
        at = datetime.fromisoformat(time) if isinstance(time, str) else time
        return min(1.0, max(0.0, (at - self.since) / (self.until - self.since)))

    @property
    def tick_interval(self) -> timedelta:
        length = self.until - self.since
        return next(interval for interval in TICK_INTERVALS if length <= MAX_TICKS * interval)

    @property
    def ticks(self) -> list[datetime]:
        """Round times in UTC. page.js replaces them with round local times."""
        interval = self.tick_interval
        first = self.since + (EPOCH - self.since) % interval
        ticks = (first + number * interval for number in range(MAX_TICKS))
        return [tick for tick in ticks if tick < self.until]

    def trim(self, known_since: datetime) -> TimeWindow:
        """Return the window without the time before the history begins, if that is inside it."""
        if not self.since < known_since <= self.until:
            return self
        # Positions in an empty window would be undefined.
        return replace(self, since=min(known_since, self.until - timedelta(seconds=1)))


def parse_window(query: Mapping[str, str], now: datetime) -> TimeWindow:
    """Parse the time window from query parameters, ignoring invalid values."""
    requested_hours = query.get("hours", "")
    hours = next(
        (length for length in WINDOW_LABELS if str(length) == requested_hours), DEFAULT_WINDOW_H
    )
    until = parse_until(query)
    if until is not None and until < now:
        return TimeWindow(until - timedelta(hours=hours), until, hours, is_now=False)
    return TimeWindow(now - timedelta(hours=hours), now, hours)


def parse_until(query: Mapping[str, str]) -> datetime | None:
    """Return the end of the chosen period in UTC, or None if it is missing or invalid."""
    try:
        until = datetime.fromisoformat(query.get("until", ""))
        return until.astimezone(UTC) if until.tzinfo is not None and until > EPOCH else None
    except (ValueError, OverflowError):
        return None
