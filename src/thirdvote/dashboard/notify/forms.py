"""The three forms in which a message can be sent. `attempts.py` chooses among them."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence
from enum import IntEnum

from thirdvote.dashboard.names import truncate
from thirdvote.dashboard.notify.messages import (
    MAX_NAME_LENGTH,
    TITLE_PREFIX,
    MessageItem,
    NotifyType,
    RenderedMessage,
    render,
)

# With these limits, the headline form fits an SMS.
MAX_TITLE_LENGTH = 52
MAX_HEADLINE_LENGTH = 119

SHORTENED_TEXT = "Shortened. See the dashboard."

# This contains nothing of the message, so a service that rejects it would reject any message.
NOTICE = RenderedMessage(
    f"{TITLE_PREFIX}A notification could not be delivered",
    "This service rejected a notification. Open the dashboard to see what happened.",
    NotifyType.WARNING,
)


class Form(IntEnum):
    """The forms of a message, in the order in which they are tried. The values are stored."""

    FULL = 0
    HEADLINE = 3
    NOTICE = 4


def render_headline(items: Sequence[MessageItem]) -> RenderedMessage:
    """Return only the headline, in ASCII and without the link, which a spam filter may reject."""
    full = render(items, "")
    title = full.title.removeprefix(TITLE_PREFIX)
    headline = _to_ascii(title)
    if items[0].has_warning:
        # The body has the whole warning. In the title, the cluster's name could displace it.
        title = title.removeprefix(f"{truncate(items[0].cluster, MAX_NAME_LENGTH)}: ")
    else:
        headline = _truncate(headline, MAX_HEADLINE_LENGTH)
    title = _truncate(TITLE_PREFIX + _to_ascii(title), MAX_TITLE_LENGTH)
    return RenderedMessage(title, f"{headline}\n{SHORTENED_TEXT}", full.tone)


def _truncate(text: str, max_length: int) -> str:
    return text if len(text) <= max_length else f"{text[: max_length - 3]}..."


def _to_ascii(text: str) -> str:
    """Remove accents, and replace other unusual characters with question marks."""
    decomposed = unicodedata.normalize("NFKD", text)
    letters = "".join(char for char in decomposed if not unicodedata.combining(char))
    return re.sub(r"[^ -~]", "?", letters)
