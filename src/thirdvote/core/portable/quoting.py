"""Quote untrusted text for shell commands, messages and log lines."""

from __future__ import annotations

import shlex


def format_command(*words: object) -> str:
    """Join words into a shell command, quoting those that need it, such as paths with spaces."""
    return " ".join(shlex.quote(str(word)) for word in words)


def escape_unprintable(text: str) -> str:
    """Escape line breaks and other unprintable characters."""
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)


def quoted(text: str) -> str:
    """Return the text in single quotes, on one line.

    In a message that compares two names, use `!a` instead: it also reveals lookalike letters.
    """
    return f"'{escape_unprintable(text)}'"
