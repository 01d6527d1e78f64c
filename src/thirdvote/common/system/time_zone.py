"""Detect an unknown time zone in TZ, for which the C library silently falls back to UTC."""

from __future__ import annotations

import time
from pathlib import Path

from thirdvote.core.settings.invalid_setting import WrongSetting

ZONEINFO_DIR = Path("/usr/share/zoneinfo")


def check_time_zone(name: str) -> WrongSetting | None:
    """Return a warning if `name`, the value of TZ at startup, had no effect, or else None."""
    # For an unknown zone, the C library uses an offset of 0, but takes the zone's abbreviation from
    # the text of TZ. An abbreviation of "UTC" or "GMT" is therefore accepted as intended.
    is_utc = not time.timezone and not time.daylight
    if not is_utc or time.tzname[0] in ("UTC", "GMT"):
        return None
    # A value with digits, such as "WET0", specifies its own offset.
    if any(character.isdigit() for character in name):
        return None
    hint = f"write TZ={_suggest_zone(name)}"
    if not ZONEINFO_DIR.is_dir():
        hint = "install the package tzdata, which has the time zones"
    return WrongSetting(
        effect="times are in UTC", text=f"TZ is {name!a}, which is not a time zone", hint=hint
    )


def _suggest_zone(name: str) -> str:
    """Return the zone whose full name or city resembles `name`, or else an example."""
    normalized = _normalize(name)
    for path in sorted(ZONEINFO_DIR.glob("[A-Z]*/**/*")):
        if not path.is_file():
            continue
        zone = path.relative_to(ZONEINFO_DIR)
        if normalized in (_normalize(str(zone)), _normalize(zone.name)):
            return str(zone)
    return "Europe/Berlin, for example"


def _normalize(name: str) -> str:
    return name.strip(" \"':").replace(" ", "_").casefold()
