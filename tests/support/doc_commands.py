"""Extract commands from the documentation, so that tests can run them.

An HTML comment before a code block or inline code either names it for a test, or explains why it
has no test:

    <!-- test: start -->
    <!-- no test: nobody here has such a device -->
"""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path
from textwrap import dedent

ROOT = Path(__file__).parents[2]
DOC_PAGES = (ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md")))

# The groups are the name (None for "no test"), the code block, and the inline code.
MARKED_BLOCK_PATTERN = re.compile(
    r"<!-- (?:test: ([\w-]+)|no test: [^\n]+?) -->(?:\n *```\w+\n(.*?) *```|`([^`\n]+)`)", re.DOTALL
)
PROMPT_PATTERN = re.compile(r"^[\w@-]*[$#] ", re.MULTILINE)


@cache
def read_marked_blocks() -> dict[str, str]:
    """Return the text of each named code block or inline code, by name."""
    matches = [
        match
        for page in DOC_PAGES
        for match in MARKED_BLOCK_PATTERN.finditer(page.read_text(encoding="utf-8"))
        if match[1]
    ]
    texts = {match[1]: dedent(match[2] or match[3]) for match in matches}
    assert len(texts) == len(matches), "two have the same name"
    return texts


def read_doc_commands(name: str) -> list[str]:
    """Return a named block's commands, without prompts and with continued lines joined."""
    return PROMPT_PATTERN.sub("", read_marked_blocks()[name].replace("\\\n", "")).splitlines()
