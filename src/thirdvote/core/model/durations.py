"""Format lengths of time for people."""

from __future__ import annotations

_DURATION_UNITS = ((86_400, "d"), (3_600, "h"), (60, "min"), (1, "s"))


def format_duration(seconds: float, max_units: int = 2) -> str:
    """Format a duration in its largest units, such as "3 h 12 min" or "45 s"."""
    remainder = int(seconds)
    parts: list[tuple[int, str]] = []
    for unit_s, unit in _DURATION_UNITS:
        count, remainder = divmod(remainder, unit_s)
        # A zero after the first unit counts as a unit, so 1 d 0 h 5 min becomes "1 d".
        if count or parts:
            parts.append((count, unit))
    return " ".join(f"{count} {unit}" for count, unit in parts[:max_units] if count) or "0 s"


def duration(seconds: float | None) -> str:
    """Format a duration as "3 h 12 min" or, below ten seconds, "9.5 s". None is "unlimited"."""
    if seconds is None:
        return "unlimited"
    return f"{round(seconds, 1):g} s" if seconds < 10 else format_duration(seconds)
