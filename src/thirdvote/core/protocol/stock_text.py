"""Text formats shared by corosync-qnetd and corosync-qdevice, which thirdvote can replace.

This covers values in their settings, and requests and replies on the local sockets that
corosync-qnetd-tool and corosync-qdevice-tool connect to.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from thirdvote.types import (
    Algorithm,
    ClusterName,
    Heuristics,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
)

# Convert a value to lower case before looking it up.
BOOLEAN_WORDS = {"on": True, "yes": True, "1": True, "off": False, "no": False, "0": False}

INT_MAX = 2**31 - 1
UINT_MAX = 2**32 - 1
SIZE_MAX = 2**63 - 1


ALGORITHM_LABELS = {
    Algorithm.TEST: "Test",
    Algorithm.FFSPLIT: "Fifty-Fifty split",
    Algorithm.TWO_NODE_LMS: "2 Node LMS",
    Algorithm.LMS: "LMS",
}
TLS_LABELS = {
    TlsSupport.UNSUPPORTED: "Unsupported",
    TlsSupport.SUPPORTED: "Supported",
    TlsSupport.REQUIRED: "Required",
}
HEURISTICS_LABELS = {
    Heuristics.UNDEFINED: "Undefined",
    Heuristics.PASS: "Pass",
    Heuristics.FAIL: "Fail",
}


def parse_permissions(text: str) -> int | None:
    """Parse octal permission bits such as 0117. Return None for any other text."""
    return int(text, 8) if re.fullmatch(r"\s*\+?0*[0-7]{1,3}", text, re.ASCII) else None


def format_tie_breaker(tie_breaker: TieBreaker) -> str:
    """Describe a tie-breaker in the words of the stock tools."""
    match tie_breaker.mode:
        case TieBreakerMode.LOWEST:
            return "Node with lowest node ID"
        case TieBreakerMode.HIGHEST:
            return "Node with highest node ID"
        case TieBreakerMode.NODE_ID:
            return f"Node with node ID {tie_breaker.node_id}"


def split_words(line: bytes) -> list[bytes]:
    """Split a request into words, as the stock server does.

    Outside double quotes, a backslash escapes any byte. Inside them, it escapes only a double
    quote or another backslash.
    """
    words: list[bytes] = []
    # None between words. An empty word is different: it is written as a pair of quotes.
    word: bytearray | None = None
    in_quotes = False
    position = 0
    while position < len(line):
        byte = line[position : position + 1]
        position += 1
        if byte.isspace() and not in_quotes:
            if word is not None:
                words.append(bytes(word))
            word = None
            continue

        if word is None:
            word = bytearray()
        next_byte = line[position : position + 1]
        if byte == b'"':
            in_quotes = not in_quotes
        elif byte == b"\\" and (next_byte in (b'"', b"\\") or not in_quotes):
            word += next_byte
            position += 1
        else:
            word += byte

    if word is not None:
        words.append(bytes(word))
    return words


_ALL_CLUSTERS = ClusterName(b"")


@dataclass(frozen=True, slots=True)
class ToolRequest:
    """A request from one of the stock tools."""

    # In lower case. Empty if the line was blank.
    command: str
    # The command as it was sent, for error messages.
    raw_command: bytes = b""
    verbose: bool = False
    # Empty to select all clusters.
    cluster: ClusterName = _ALL_CLUSTERS


def format_unknown_command(word: bytes) -> str:
    """Return the error reply. Backslashes are not escaped here, unlike in cluster names."""
    text = word.decode("utf-8", "backslashreplace")
    escaped = "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode("ascii")
        for char in text
    )
    return f"Unknown command '{escaped}'\n"


def parse_request(line: bytes) -> ToolRequest:
    """Parse a request line, ignoring everything from the first unknown argument onwards."""
    words = split_words(line)
    if not words:
        return ToolRequest("")
    command = words[0].decode("ascii", "replace").lower()
    verbose = False
    cluster = _ALL_CLUSTERS
    arguments = iter(words[1:])
    for word in arguments:
        match word.lower():
            case b"verbose":
                verbose = True
            case b"cluster" if command == "list":
                cluster = ClusterName(next(arguments, b""))
            case _:
                break
    return ToolRequest(command, words[0], verbose, cluster)
