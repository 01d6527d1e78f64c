"""Write shorter forms of a message for a service that rejects the full text."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence
from enum import IntEnum
from itertools import dropwhile

from thirdvote.dashboard.notify.messages import (
    MAX_DETAILED_ITEMS,
    MAX_NAME_LENGTH,
    TO_DO_PREFIX,
    MessageItem,
    NotifyType,
    RenderedMessage,
    worst_first,
)
from thirdvote.dashboard.pages.text import truncate


class Form(IntEnum):
    """The forms of a message, in the order in which they are tried. The values are stored."""

    FULL = 0
    # The title and the advice, without the history and the link.
    SHORT = 1
    # The same, but shorter and in ASCII.
    PLAIN = 2
    # Only the title, in ASCII.
    HEADLINE = 3
    # A fixed text that refers to the dashboard.
    NOTICE = 4


# The longest title and body of each form. With the note about a delay, SHORT fits Pushover's
# 1,024 characters, PLAIN fits 500, and HEADLINE fits an SMS.
MAX_LENGTHS = {Form.SHORT: (200, 900), Form.PLAIN: (90, 420), Form.HEADLINE: (40, 150)}

SHORTENED_TEXT = "(shortened: see the dashboard)"

# This contains nothing of the message, so a service that rejects it would reject any message.
NOTICE = RenderedMessage(
    "a notification was rejected", "see the dashboard for the news", NotifyType.WARNING
)

# The end of a line or a sentence. A line that ends with a colon does not count, because it
# introduces a command and makes no sense without it.
_BOUNDARY_RE = re.compile(r"(?<!:)\n|(?<=\.) (?=[A-Z])")


def shorten(full: RenderedMessage, items: Sequence[MessageItem], form: Form) -> RenderedMessage:
    """Return the headline and as much advice as fits. Only SHORT keeps non-ASCII characters."""
    max_title, max_body = MAX_LENGTHS[form]
    encode = str if form is Form.SHORT else _to_ascii
    headline = encode(full.title)
    title = _truncate(headline, max_title)
    if title != headline and items[0].has_warning:
        # The cluster's name could push the warning out of the title. The body still has the name.
        warning = full.title.removeprefix(f"{truncate(items[0].cluster, MAX_NAME_LENGTH)}: ")
        title = _truncate(encode(warning), max_title)
    space = max_body - len(SHORTENED_TEXT) - 1

    if form is Form.HEADLINE:
        lines = [_truncate(headline, space)]
    elif len(items) > MAX_DETAILED_ITEMS:
        # As in the full message, there is only room for one line about each item.
        titles = "\n".join(item.title for item in worst_first(items))
        lines = [_truncate_at_sentence(encode(titles), space)]
    else:
        lines = []
        space_per_item = space // len(items) - 1
        needs_headings = len(items) > 1 or title != headline
        for item in worst_first(items):
            advice = encode(_extract_advice(item))
            if needs_headings:
                heading = _truncate(encode(item.title), space_per_item // 2)
                advice = f"{heading}\n{advice}".rstrip()
            lines.append(_truncate_at_sentence(advice, space_per_item))

    lines.append(SHORTENED_TEXT)
    return RenderedMessage(title, "\n".join(line for line in lines if line), full.tone)


def _extract_advice(item: MessageItem) -> str:
    """Return an item's lines from the first one that says what to do."""
    return "\n".join(dropwhile(lambda line: not line.startswith(TO_DO_PREFIX), item.lines))


def _truncate_at_sentence(text: str, max_length: int) -> str:
    """Return the leading sentences and lines that fit. Half a command could do harm."""
    if len(text) <= max_length:
        return text
    for boundary in reversed(list(_BOUNDARY_RE.finditer(text))):
        prefix = text[: boundary.start()]
        is_line_end = boundary[0] == "\n"
        if len(prefix) <= max_length and (is_line_end or not _ends_inside_command(prefix)):
            return prefix
    return ""


def _ends_inside_command(text: str) -> bool:
    """Return whether the last line has an unclosed backtick, or follows a line with a colon."""
    last_line = text.rpartition("\n")[2]
    return last_line.count("`") % 2 == 1 or text.removesuffix(last_line).endswith(":\n")


def _truncate(text: str, max_length: int) -> str:
    return text if len(text) <= max_length else f"{text[: max_length - 3]}..."


def _to_ascii(text: str) -> str:
    """Remove accents, and replace other unusual characters with question marks."""
    decomposed = unicodedata.normalize("NFKD", text)
    letters = "".join(char for char in decomposed if not unicodedata.combining(char))
    return re.sub(r"[^\n -~]", "?", letters)
