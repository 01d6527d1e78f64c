"""Recover the details of stored events from their text. This is only for converting old data.

Version 0.1 stored no details at all, and versions up to 0.7 stored none for `operator` events.
"""

from __future__ import annotations

import re

from thirdvote.core.model.event_details import (
    NO_DETAILS,
    DisconnectKind,
    EventDetails,
    OperatorAction,
    serialize,
)
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.types import NodeId

_MEMBERS_RE = re.compile(r"reports nodes? (\d+(?:, \d+)*) in ring ")
_SILENT_RE = re.compile(r"is gone: silent for (\d+\.\d) s")
_ACTION_PATTERNS = {
    OperatorAction.MAY_BE_OFF: r"^may be off, as set by ",
    OperatorAction.MUST_BE_ON: r"^must be on, as set by ",
    OperatorAction.RELEASE: r"\. Last known state: ",
    OperatorAction.TAKE_OVER: r" has marked its configuration as the newest one$",
    OperatorAction.REVOKE: r" because theirs is revoked: [1-9]",
}


def recover_details(event: str, text: str) -> str | None:
    """Return the serialized details of an event that was stored without them, if it has any."""
    return serialize(_parse_text(event, text))


def _parse_text(event: str, text: str) -> EventDetails:
    if event == "operator":
        for action, pattern in _ACTION_PATTERNS.items():
            if re.search(pattern, text):
                return EventDetails(action=action)
    if event == "vote-sent":
        code = ReasonCode.VOTE if text.startswith("vote: ") else ReasonCode.NO_VOTE
        return EventDetails(reason=Reason(code))
    if event == "changed" and (match := _MEMBERS_RE.match(text)):
        return EventDetails(members=tuple(NodeId(int(node)) for node in match[1].split(", ")))
    if event != "left" or not text.startswith("is gone: "):
        return NO_DETAILS
    if match := _SILENT_RE.match(text):
        return EventDetails(disconnect_kind=DisconnectKind.SILENT, silent_s=float(match[1]))
    if "closed the connection" in text:
        return EventDetails(disconnect_kind=DisconnectKind.STOPPED)
    if "end of stream" in text:
        return EventDetails(disconnect_kind=DisconnectKind.KILLED)
    return EventDetails(disconnect_kind=DisconnectKind.SILENT)
