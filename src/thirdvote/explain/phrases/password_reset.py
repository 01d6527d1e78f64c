"""Say what a new dashboard password has done to the open enrolments."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from thirdvote.core.model.node_names import format_count, format_name

# The request to the enrolment process. Whoever knew the old password may have opened these.
CLOSE_REQUEST = {"command": "close", "from_dashboard": True}

MAY_BE_OPEN_TEXT = "enrolments and tokens from the dashboard may still be open"

# After a key theft, every cluster has a token. The text names this many, and counts the rest.
MAX_NAMED_ENROLMENTS = 20


def describe_closed(response: Mapping[str, Any]) -> str:
    """Count what `CLOSE_REQUEST` has closed, given its response. Return "" if it was nothing."""
    count = len(response["closed"]) + len(response["tokens"])
    if not count:
        return ""
    closed = format_count(count, "enrolment or token", "enrolments or tokens")
    return f"closed {closed} from the dashboard or its API"


def describe_remaining(response: Mapping[str, Any]) -> str:
    """Name what is still open after `CLOSE_REQUEST`, or return "" if nothing is."""
    # A token for an arbitrator gives access to all keys, so it must not be cut off.
    tokens = sorted(response["remaining"], key=lambda token: not token["arbitrator"])
    names = list(dict.fromkeys(map(_name_recipient, tokens)))
    if response["always_open"]:
        names.insert(0, "any cluster that has the enrolment password (enroll-always)")
    if not names:
        return ""
    text = (
        f"other enrolments or tokens are still open, for {', '.join(names[:MAX_NAMED_ENROLMENTS])}"
    )
    omitted = len(names) - MAX_NAMED_ENROLMENTS
    return f"{text} and {omitted:,} more" if omitted > 0 else text


def _name_recipient(token: Mapping[str, Any]) -> str:
    if token["arbitrator"]:
        return "another arbitrator"
    cluster = token["cluster"]
    return "the first cluster that connects" if cluster is None else format_name(cluster)
