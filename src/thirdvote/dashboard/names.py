"""Fit names of any length and alphabet into texts and URL paths."""

from __future__ import annotations

import re
from collections.abc import Iterable
from hashlib import sha256
from urllib.parse import quote

from thirdvote.core.portable.quoting import escape_unprintable

# Longer names are shortened in lists. The element's tooltip shows more.
MAX_NAME_LENGTH = 80


def truncate(text: str, length: int = MAX_NAME_LENGTH) -> str:
    """Shorten a text in the middle, because names often differ at their start or end.

    Invisible characters are escaped, and an empty text becomes a pair of quotes.
    """
    if len(text) > length:
        end = length // 4
        text = f"{text[: length - end - 1]}…{text[-end:]}"
    return escape_unprintable(text) or '""'


# Cluster names may contain any characters, but only those that match are put in a URL path.
# Browsers remove `.` and `..`, and servers reject request lines of 65,535 bytes.
PATH_SAFE_RE = re.compile(r"[^~.][^\x00-\x1f]{0,199}")

HASHED_NAME_PREFIX = "~"


def cluster_key(name: str) -> str:
    """Return the URL path segment for a cluster: its quoted name, or a hash if that is unsafe."""
    if PATH_SAFE_RE.fullmatch(name):
        return quote(name, safe="")
    return HASHED_NAME_PREFIX + sha256(name.encode()).hexdigest()


def cluster_path(name: str) -> str:
    """Return the URL path of a cluster's page."""
    return f"/clusters/{cluster_key(name)}"


def resolve_cluster_key(key: str, names: Iterable[str]) -> str | None:
    """Return the name that a percent-decoded `cluster_key` stands for, or None."""
    if not key.startswith(HASHED_NAME_PREFIX):
        return key if key in names else None
    return next(
        (name for name in names if not PATH_SAFE_RE.fullmatch(name) and cluster_key(name) == key),
        None,
    )
