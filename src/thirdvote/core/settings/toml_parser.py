"""Parse TOML, and reject the texts that tomllib cannot cope with."""

from __future__ import annotations

import re
import tomllib
from bisect import bisect_left
from typing import Any

# Our keys have at most four parts. The memory that tomllib needs grows with their square.
MAX_KEY_PARTS = 100

# Python converts at most 4,300 decimal digits, but parses any number of them in other bases.
MAX_DIGITS = 3_000

_TOO_DEEP_TEXT = "arrays or tables are nested too deeply"
_TOO_LONG_TEXT = "a number has too many digits"

_KEY_PART = r"""[ \t]*+(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+"""
_TEXTS_BY_PATTERN = {
    rf"(?:\.{_KEY_PART}){{{MAX_KEY_PARTS}}}": _TOO_DEEP_TEXT,
    rf"\b0[xob][0-9A-Fa-f_]{{{MAX_DIGITS}}}": _TOO_LONG_TEXT,
}


class TomlLimitError(ValueError):
    """A text exceeds a limit of the parser. As in tomllib, the message ends with the position."""

    def __init__(self, problem: str, line: int) -> None:
        super().__init__(f"{problem} (at line {line})")


def parse_toml(text: str) -> dict[str, Any]:
    """Parse a TOML document, or raise a `ValueError`."""
    for pattern, problem in _TEXTS_BY_PATTERN.items():
        if match := re.search(pattern, text):
            raise TomlLimitError(problem, text.count("\n", 0, match.start()) + 1)
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        raise
    except (RecursionError, ValueError) as error:
        problem = _TOO_DEEP_TEXT if isinstance(error, RecursionError) else _TOO_LONG_TEXT
    # These errors have no position, so find the fewest lines that cause one.
    lines = text.split("\n")
    line = bisect_left(range(len(lines)), True, key=lambda count: _exceeds_limit(lines[:count]))
    raise TomlLimitError(problem, line)


def _exceeds_limit(lines: list[str]) -> bool:
    try:
        tomllib.loads("\n".join(lines))
    except (RecursionError, ValueError) as error:
        return not isinstance(error, tomllib.TOMLDecodeError)
    return False
