"""The kinds of failure that `attempts.py` distinguishes.

Each is an error message for the user, whose type says what it means for a retry. A plain `str` is
an error that the message may have caused.
"""

from __future__ import annotations

import re

# No connection, or a mail server has refused the login or a recipient. The service has not seen the
# message, so a shorter form cannot help, and more attempts could get the account locked.
_NOT_CAUSED_BY_MESSAGE = re.compile(
    r"Connection refused|No route to host|unreachable|name resolution|not known|connect timeout"
    r"|certificate verify|Relay access denied|: (53[045]|5\d\d 5\.1\.\d+)\b"
)

# The HTTP statuses for a wrong login or address, or a rate limit. ntfy appends two digits to the
# status. A plain 403 is not among them, because it can be a filter that rejects the text.
_RARELY_CAUSED_BY_MESSAGE = re.compile(r"error=(401|404|429|530|(401|403|404|429)\d\d)\b")

# These are usually brief outages, so the message is only suspected when they happen again.
_LIKELY_OUTAGE = re.compile(r"error=50[234]|: 4\d\d |timed out|connection error", re.IGNORECASE)


class FinalFailure(str):
    """An error after which a message is not sent again, because it may have reached somebody.

    A retry would repeat the message for those recipients, and keep later messages from them.
    """

    __slots__ = ()


class TargetFailure(str):
    """An error that the message cannot have caused."""

    __slots__ = ()


class LikelyRefusal(str):
    """An error that probably applies to all messages, such as a rate limit."""

    __slots__ = ()


class LikelyOutage(str):
    """An error that usually ends soon."""

    __slots__ = ()


def classify_failure(apprise_reason: str, *, is_content_refused: bool = False) -> type[str]:
    """Return the type for an error, given apprise's own words without our hints or redaction."""
    # A spam filter can reply with any code and words. Trusting them would block the queue for good.
    if not is_content_refused and _NOT_CAUSED_BY_MESSAGE.search(apprise_reason):
        return TargetFailure
    if _RARELY_CAUSED_BY_MESSAGE.search(apprise_reason):
        return LikelyRefusal
    return LikelyOutage if _LIKELY_OUTAGE.search(apprise_reason) else str
