"""Recover from syntax errors in the settings file, and suggest how to fix them.

A typo in the setting of an optional feature must not stop the arbitrator from voting.
"""

from __future__ import annotations

import re
import tomllib
from typing import Any

from thirdvote.core.settings.options import (
    CLUSTER_OPTIONS_BY_NAME,
    OPTIONS_BY_NAME,
    SECRET_PARSERS,
    OptionalFeature,
)
from thirdvote.errors import UserError

# Text copied from a web page or word processor may contain these, and TOML rejects them.
LOOKALIKE_CHARACTERS = {
    "\u00a0": "a no-break space",
    "\u201c": "a curly quote",
    "\u201d": "a curly quote",
    "\u201e": "a curly quote",
    "\u2018": "a curly quote",
}

# Lines are truncated to this length, because the patterns below take quadratic time.
MAX_LINE_LENGTH = 200

# tomllib accepts both of these. Python 3.11 needs gigabytes for a key with many thousands of parts
# (ours have four), and no Python can print a number with that many hexadecimal digits.
_KEY_PART = r"""[ \t]*+(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+"""
_OVERSIZED_RE = re.compile(rf"(?:\.{_KEY_PART}){{100}}|\b0[xob][0-9A-Fa-f_]{{3000}}")

# A setting or cluster name without quotes, as other file formats would allow.
_UNQUOTED_SETTING_RE = re.compile(
    r"\s*(?P<key>[A-Za-z-]+)\s*[=:]\s*(?P<value>[^\s\"'#\[{][^\"'#;]*?)[\s,]*(?:[#;].*)?"
)
_UNQUOTED_CLUSTER_RE = re.compile(r"\s*\[\s*clusters\s*\.\s*(?P<name>[^\"'\]]+?)\s*\].*")


def parse_without_invalid_lines(
    file_name: str, content: str, feature_errors: list[tuple[OptionalFeature, UserError]]
) -> dict[str, Any]:
    """Parse the file without its invalid lines, appending their errors to `feature_errors`.

    Raises:
        UserError: If an invalid line is not recognisably the setting of an optional feature, or
            the file exceeds a limit of the parser.
    """
    limit_error = UserError(
        f"{file_name} cannot be read: a setting is nested too deeply, or has too many digits",
        "correct or remove that setting",
    )
    if _OVERSIZED_RE.search(content):
        raise limit_error

    lines = content.split("\n")
    while True:
        try:
            return tomllib.loads("\n".join(lines))
        except tomllib.TOMLDecodeError as error:
            error_text = str(error)
        except (RecursionError, ValueError):
            raise limit_error from None

        position = re.search(r"at line (\d+)", error_text)
        # An error at the end of the document has no line number.
        index = int(position[1]) - 1 if position else _find_last_nonblank(lines)
        line = lines[index][:MAX_LINE_LENGTH]
        user_error = UserError(
            f"{file_name} is not TOML: {error_text[:1].lower()}{error_text[1:]}",
            _lookalike_hint(content) or _syntax_hint(line if position else "", error_text),
        )

        key = re.match(r"\s*([a-z-]+)\s*[=:]", line)
        option = OPTIONS_BY_NAME.get(key[1]) if key else None
        if option is None or option.feature is None:
            raise user_error
        feature_errors.append((option.feature, user_error))
        # Blank the line instead of deleting it, so that later errors have the right line numbers.
        lines[index] = ""


def _find_last_nonblank(lines: list[str]) -> int:
    return max((index for index, line in enumerate(lines) if line.strip()), default=0)


def _lookalike_hint(content: str) -> str | None:
    """Return a hint about the first lookalike character outside a comment, if there is one."""
    for number, line in enumerate(content.splitlines(), start=1):
        for character in line.partition("#")[0]:
            if character in LOOKALIKE_CHARACTERS:
                description = LOOKALIKE_CHARACTERS[character]
                return f"line {number} has {description} in it. Write this line again"
    return None


def _syntax_hint(line: str, error_text: str) -> str:
    """Suggest how to write an invalid line, given the message from tomllib."""
    if "overwrite" in error_text:
        return "it is in the file twice: remove one of them"
    if match := _UNQUOTED_CLUSTER_RE.fullmatch(line):
        return f'write it like this: [clusters."{match["name"]}"]'
    match = _UNQUOTED_SETTING_RE.fullmatch(line)
    if match and _can_show_value(match["key"]):
        return f'write it like this: {match["key"]} = "{match["value"]}"'
    return 'a line looks like this: tls = "required"'


def _can_show_value(key: str) -> bool:
    """Return whether the key is a known setting whose value is not a secret."""
    if key in CLUSTER_OPTIONS_BY_NAME:
        return True
    return key in OPTIONS_BY_NAME and OPTIONS_BY_NAME[key].parse not in SECRET_PARSERS
