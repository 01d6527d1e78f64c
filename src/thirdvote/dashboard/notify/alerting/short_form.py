"""The short form of a message, for a service that refuses its full text."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence

from thirdvote.dashboard.names import truncate
from thirdvote.dashboard.notify.alerting.messages import (
    MAX_NAME_LENGTH,
    TITLE_PREFIX,
    MessageItem,
    RenderedMessage,
    render,
)

# With these limits, the headline form fits an SMS.
MAX_TITLE_LENGTH = 52
MAX_HEADLINE_LENGTH = 119

SHORTENED_TEXT = "Shortened. See the dashboard."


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
