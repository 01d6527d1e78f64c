"""Write shorter forms of a message for a service that rejects the full text."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence
from enum import IntEnum
from itertools import accumulate, dropwhile, groupby

from thirdvote.dashboard.notify.messages import (
    MAX_DETAILED_ITEMS,
    MAX_NAME_LENGTH,
    TITLE_PREFIX,
    TO_DO_PREFIX,
    MessageItem,
    NotifyType,
    RenderedMessage,
    build_link,
    format_heading,
    render,
    worst_first,
)
from thirdvote.dashboard.pages.text import truncate


class Form(IntEnum):
    """The forms of a message, in the order in which they are tried. The values are stored."""

    FULL = 0
    # The title, the advice and the link, without the timeline.
    SHORT = 1
    # The same, but shorter and in ASCII.
    PLAIN = 2
    # Only the title, in ASCII. It has no link, which may be what a spam filter has rejected.
    HEADLINE = 3
    # A fixed text that refers to the dashboard.
    NOTICE = 4


# The longest title and body of each form. With the note about a delay, SHORT fits Pushover's
# 1,024 characters, PLAIN fits 500, and HEADLINE fits an SMS.
MAX_LENGTHS = {Form.SHORT: (200, 900), Form.PLAIN: (90, 420), Form.HEADLINE: (52, 150)}

SHORTENED_TEXT = "Shortened. See the dashboard."

# This contains nothing of the message, so a service that rejects it would reject any message.
NOTICE = RenderedMessage(
    f"{TITLE_PREFIX}A notification could not be delivered",
    "This service rejected a notification. Open the dashboard to see what happened.",
    NotifyType.WARNING,
)


def shorten(items: Sequence[MessageItem], dashboard_url: str, form: Form) -> RenderedMessage:
    """Return the headline and as much advice as fits. Only SHORT keeps non-ASCII characters."""
    full = render(items, dashboard_url)
    full_headline = full.title.removeprefix(TITLE_PREFIX)
    max_title, max_body = MAX_LENGTHS[form]
    max_title -= len(TITLE_PREFIX)
    encode = str if form is Form.SHORT else _to_ascii
    headline = encode(full_headline)
    title = _truncate(headline, max_title)
    if title != headline and items[0].has_warning:
        # The cluster's name could push the warning out of the title. The body still has the name.
        warning = full_headline.removeprefix(f"{truncate(items[0].cluster, MAX_NAME_LENGTH)}: ")
        title = _truncate(encode(warning), max_title)
    footer = _build_footer(build_link(items, dashboard_url), form)
    space = max_body - len(footer) - 1

    if form is Form.HEADLINE:
        lines = [_truncate(headline, space)]
    elif len(items) > MAX_DETAILED_ITEMS:
        # As in the full message, there is only room for one line about each item.
        titles = [encode(format_heading(item)) for item in worst_first(items)]
        lines = [_join_fitting(titles, space)]
    else:
        lines = []
        space_per_item = space // len(items) - 1
        needs_headings = len(items) > 1 or title != headline
        for item in worst_first(items):
            advice = [encode(entry) for entry in _extract_advice(item)]
            if needs_headings:
                heading = _truncate(encode(format_heading(item)), space_per_item // 2)
                advice.insert(0, heading)
            lines.append(_join_fitting(advice, space_per_item))

    lines.append(footer)
    body = "\n".join(line for line in lines if line)
    # The link may be what the service has rejected, so the later forms go without it.
    link = full.link if form is Form.SHORT else ""
    return RenderedMessage(TITLE_PREFIX + title, body, full.tone, link)


def _build_footer(link: str, form: Form) -> str:
    """Return the last line. It has the link if that leaves most of the space for the advice."""
    _, max_body = MAX_LENGTHS[form]
    is_allowed = form is Form.SHORT or (form is Form.PLAIN and link.isascii())
    if is_allowed and 0 < len(link) <= max_body // 3:
        return f"Shortened. See {link}"
    return SHORTENED_TEXT


def _extract_advice(item: MessageItem) -> list[str]:
    """Return the lines that say what to do, each with the rest of its paragraph."""
    # Earlier versions have queued the prefix in lower case.
    prefixes = (TO_DO_PREFIX, TO_DO_PREFIX.lower())
    advice: list[str] = []
    for _, paragraph in groupby(item.lines, key=bool):
        advice += dropwhile(lambda line: not line.startswith(prefixes), paragraph)
    return advice


def _join_fitting(entries: Sequence[str], max_length: int) -> str:
    """Join the leading entries that fit. Part of one could have an action without its warning."""
    fitting = ""
    for text in accumulate(entries, "{}\n{}".format):
        if len(text) > max_length:
            break
        # An entry that ends with a colon makes no sense without the command that follows.
        if not text.endswith(":"):
            fitting = text
    return fitting


def _truncate(text: str, max_length: int) -> str:
    return text if len(text) <= max_length else f"{text[: max_length - 3]}..."


def _to_ascii(text: str) -> str:
    """Remove accents, and replace other unusual characters with question marks."""
    decomposed = unicodedata.normalize("NFKD", text)
    letters = "".join(char for char in decomposed if not unicodedata.combining(char))
    return re.sub(r"[^\n -~]", "?", letters)
