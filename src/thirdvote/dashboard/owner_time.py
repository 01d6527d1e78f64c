"""Format the times in notifications in the owner's time zone.

That is the zone in TZ, or else the browser's at the last login. Without either, times are in this
host's zone and name it, because a container usually runs in UTC wherever its owner lives.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from datetime import UTC, datetime, tzinfo
from pathlib import Path
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from thirdvote.certificates import files
from thirdvote.common.storage.hangs import get_disk_watch
from thirdvote.common.system.time_zone import check_time_zone
from thirdvote.core.model.reasons import TimeFormatter
from thirdvote.errors import UserError

ZONE_FILE = "dashboard.zone"

_FILE_LABEL = "time zone of the last login"

# A name comes from a browser, and `ZoneInfo` uses it as a path.
_ZONE_NAME_RE = re.compile(r"[\w+-]{1,30}(/[\w+-]{1,30}){0,2}", re.ASCII)


def record_login_zone(data: Path, name: str) -> None:
    """Store a browser's time zone. Neither an unknown zone nor a full disk fails the login."""
    if _find_zone(name) not in (None, _read_zone(data)):
        with suppress(UserError):
            get_disk_watch(data).run_blocking(
                files.write, data / ZONE_FILE, f"{name}\n".encode(), files.KEY_MODE, _FILE_LABEL
            )


def load_time_formatter(data: Path, now: float, with_seconds: bool = False) -> TimeFormatter:
    """Return a function that formats a Unix time as "03:10", with a date unless it is today's."""
    zone, is_fallback = _choose_zone(data)
    pattern = "%H:%M:%S" if with_seconds else "%H:%M"
    today = datetime.fromtimestamp(now, zone).date()

    def format_time(at: float) -> str:
        moment = datetime.fromtimestamp(at, UTC).astimezone(zone)
        text = moment.strftime(f"{pattern} %Z" if is_fallback else pattern)
        return text if moment.date() == today else f"{text} on {moment.day} {moment:%b}"

    return format_time


def _choose_zone(data: Path) -> tuple[tzinfo | None, bool]:
    """Return the zone, or None for this process's own, and whether it is only a fallback."""
    configured = os.environ.get("TZ")
    if configured and check_time_zone(configured) is None:
        return None, False
    if zone := _read_zone(data):
        # Browsers that resist fingerprinting claim to be in one of these.
        return zone, zone.key in ("UTC", "Etc/UTC", "Atlantic/Reykjavik")
    # With an invalid or empty TZ, the C library can show UTC under that name, or as "Universal".
    return (None if configured is None else UTC), True


def _read_zone(data: Path) -> ZoneInfo | None:
    try:
        return _find_zone(files.read_text(data / ZONE_FILE, _FILE_LABEL).strip())
    except UserError:
        return None


def _find_zone(name: str) -> ZoneInfo | None:
    try:
        return ZoneInfo(name) if _ZONE_NAME_RE.fullmatch(name) else None
    except (ZoneInfoNotFoundError, ValueError, TypeError, OSError):
        return None
