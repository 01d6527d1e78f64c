"""Wrap prose for a terminal, so that words, URLs and commands can still be copied."""

from __future__ import annotations

import re

# Spaces, and the word that follows them. A command in backquotes counts as one word.
_WORD_RE = re.compile(r"( *)((?:`[^`]*`|[^ ])+)")


def wrap(text: str, width: int, indent: str = "") -> list[str]:
    """Break a line between words, and indent the later parts. A longer word overflows."""
    lines = [""]
    for spaces, word in _WORD_RE.findall(text):
        if lines[-1] and len(lines[-1] + spaces + word) > width:
            lines.append(indent + word)
        else:
            lines[-1] += spaces + word
    return lines
