"""Decide which Apprise URLs may be entered in the browser.

The dashboard's password must not give access to the arbitrator's host or its files, which include
the CA's key. URLs in the settings are not restricted, because their author has that access already.
Private addresses are allowed, since services such as ntfy often run on the same host.

This module imports Apprise, so only the sending process may import it.
"""

from __future__ import annotations

import re
from fnmatch import fnmatchcase

from apprise.plugins import url_to_dict

from thirdvote.dashboard.notify.targets.url_hints import UNPARSABLE_TEXT, suggest_url_format
from thirdvote.errors import UsageError

try:
    from apprise.utils.parse import parse_urls
except ImportError:  # In Debian 12's version, `utils` is a single module.
    from apprise.utils import parse_urls  # type: ignore[attr-defined, no-redef]

# These services notify the local desktop or log, or use a local device or printer.
LOCAL_SCHEMES = frozenset(
    {
        "blink1",
        "cups",
        "cupss",
        "dbus",
        "gio",
        "glib",
        "gnome",
        "kde",
        "macosx",
        "qt",
        "syslog",
        "windows",
    }
)

# These services read their keys from a file.
FILE_SCHEMES = frozenset({"fcm", "vapid"})

# Glob patterns for the options that can name a file.
FILE_OPTIONS = ("template", "pgp*", "*file")

USE_SETTING_HINT = "if you need it, put the URL into the `notify` setting on the arbitrator's host"


def check_url(url: str) -> None:
    """Raise `UsageError` if `url` may not be entered in the browser.

    The checks use Apprise's own parser, because it decodes names (`TEMPL%41TE`) and splits URLs in
    ways that a check of the text would miss. Nothing is instantiated, as that can open files.
    """
    urls = parse_urls(url)  # type: ignore[no-untyped-call]
    # Older versions of Apprise do not split at a semicolon, but an upgrade would.
    if len(urls) > 1 or re.search(r";\w+://", url):
        raise UsageError("this is more than one URL", "add one service at a time")
    if urls != [url]:
        # Apprise would use only a part of the text, such as `fcm://...` of `x-fcm://...`.
        raise UsageError(UNPARSABLE_TEXT, suggest_url_format(url))

    # Apprise cannot parse some of these schemes where their libraries are missing.
    written_scheme = url.partition("://")[0].lower()
    try:
        parsed = url_to_dict(url) or {}  # type: ignore[no-untyped-call]
    except Exception:
        # The exception's text may contain the URL, so it must not reach the log.
        raise UsageError(UNPARSABLE_TEXT, suggest_url_format(url)) from None
    for scheme in (written_scheme, parsed.get("schema")):
        if scheme in LOCAL_SCHEMES:
            message = f"{scheme}:// cannot be added here, because it acts on the arbitrator's host"
            raise UsageError(message, USE_SETTING_HINT)
        if scheme in FILE_SCHEMES:
            message = f"{scheme}:// cannot be added here, because it reads a file"
            raise UsageError(message, USE_SETTING_HINT)

    if not parsed:
        raise UsageError(UNPARSABLE_TEXT, suggest_url_format(url))
    # These prefixes mark custom headers and fields, which Apprise only passes on.
    options = [
        name.lower() for name in parsed.get("qsd") or () if not name.startswith(("+", "-", ":"))
    ]
    for pattern in FILE_OPTIONS:
        if any(fnmatchcase(option, pattern) for option in options):
            message = f"the option `{pattern}` cannot be used here, because it can name a file"
            raise UsageError(message, USE_SETTING_HINT)
