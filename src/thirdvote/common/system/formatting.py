"""Format times, durations and long texts for display."""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta
from itertools import dropwhile


def utc_datetime(seconds: int) -> datetime:
    """Convert a Unix timestamp that may be far in the future, such as a certificate's expiry.

    On 32-bit systems, `datetime.fromtimestamp` fails after January 2038. The certificates of
    corosync-qnetd are valid for 100 years.
    """
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(seconds=seconds)


def format_iso(timestamp: float) -> str:
    """Format a Unix timestamp as ISO 8601 in UTC, to the second."""
    return datetime.fromtimestamp(timestamp, UTC).isoformat(timespec="seconds")


def parse_iso(iso_time: str) -> float:
    """Convert a time in ISO 8601 to a Unix time."""
    return datetime.fromisoformat(iso_time).timestamp()


def format_iso_ms(timestamp: float) -> str:
    """Format a Unix timestamp as ISO 8601 in UTC, to the millisecond."""
    return datetime.fromtimestamp(timestamp, UTC).isoformat(timespec="milliseconds")


def get_zone_suffix() -> str:
    """Return " UTC" in a container whose local time is UTC, and otherwise an empty string.

    A container usually runs in UTC wherever its users are, so its times need the label. A host is
    assumed to be in its users' time zone.
    """
    # Imported here, because the health check loads this module but prints no times.
    from thirdvote.common.system.deployment import runs_on_host

    return " UTC" if not runs_on_host() and not time.localtime().tm_gmtoff else ""


def format_time(timestamp: float) -> str:
    """Format a Unix timestamp as the local time of day."""
    return f"{datetime.fromtimestamp(timestamp):%H:%M:%S}{get_zone_suffix()}"


def format_iso_as_time(iso_time: str) -> str:
    """Format an ISO 8601 time as the local time of day."""
    return format_time(datetime.fromisoformat(iso_time).timestamp())


def format_time_or_date(iso_time: str) -> str:
    """Format an ISO 8601 time as local time, with the date unless it is today."""
    date = datetime.fromisoformat(iso_time).astimezone().date()
    today = datetime.now().astimezone().date()
    return format_iso_as_time(iso_time) if date == today else format_datetime(iso_time)


def format_datetime(iso_time: str) -> str:
    """Format an ISO 8601 time as the local date and time."""
    return f"{datetime.fromisoformat(iso_time).astimezone():%Y-%m-%d %H:%M:%S}{get_zone_suffix()}"


def display_width(text: str) -> int:
    """Return the number of terminal columns that `text` occupies.

    Chinese, Japanese and Korean characters and emoji take two columns. Combining marks take none.
    """
    return len(text) if text.isascii() else sum(map(_char_width, text))


def truncate(text: str, max_width: int) -> str:
    """Return the longest prefix of `text` that fits into `max_width` columns."""
    remaining = max_width
    for index, character in enumerate(text):
        remaining -= _char_width(character)
        if remaining < 0:
            return text[:index]
    return text


def truncate_middle(text: str, max_width: int) -> str:
    """Shorten `text` to `max_width` columns by replacing its middle with an ellipsis.

    Both ends are preserved, because that is where similar names often differ.
    """
    if display_width(text) <= max_width:
        return text
    available = max_width - 1  # The ellipsis takes one column.
    tail = truncate(text[::-1], available // 4)[::-1]
    # Drop combining marks whose base character was cut off.
    tail = "".join(dropwhile(lambda character: not _char_width(character), tail))
    head = truncate(text, available - display_width(tail))
    return f"{head}…{tail}"


def _char_width(character: str) -> int:
    # Imported here, because the arbitrator loads this module but does not need the Unicode tables.
    from unicodedata import category, east_asian_width

    # Nonspacing marks, enclosing marks and format characters.
    if category(character) in ("Mn", "Me", "Cf"):
        return 0
    # Wide or fullwidth.
    return 2 if east_asian_width(character) in "WF" else 1
