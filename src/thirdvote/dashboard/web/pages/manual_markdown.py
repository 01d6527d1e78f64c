"""Convert a page of the manual to HTML, with the same anchors as on GitHub.

Links and images stay relative, so they also work under a path prefix.
"""

from __future__ import annotations

import posixpath
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from itertools import pairwise
from pathlib import Path
from urllib.parse import urlsplit

from markdown_it import MarkdownIt
from markdown_it.token import Token
from markupsafe import Markup

from thirdvote.dashboard.web.pages.rendering import render_fragment

# The dashboard serves neither the files outside docs/ nor the pages for contributors.
_UNSERVED_DIRS = ("../", "contributing/")

# A command in a console block, or else a line of output.
_CONSOLE_RE = re.compile(
    r"""
    (?P<prompt>[\w-]*[#$])[ ]
    (?P<command>
        .*<<[ ](?P<delimiter>\w+)\n(?:.*\n)*?(?P=delimiter)  # With a here-document.
        | (?:.*\\\n)*.*?  # With any continuation lines.
    )
    (?:[ ]{2,}\#[ ](?P<comment>.*))?\n
    | (?P<output>.*)\n
    """,
    re.VERBOSE,
)


@dataclass(frozen=True, slots=True)
class Heading:
    tag: str
    text: str
    anchor: str


@dataclass(frozen=True, slots=True)
class ManualPage:
    title: str
    sections: tuple[Heading, ...]
    html: Markup


def parse_page(path: Path) -> list[Token]:
    """Read a page, and return its tokens with their final anchors and links."""
    # The search calls this in another thread, and a parser is not safe to share.
    tokens = _make_parser().parse(path.read_text(encoding="utf-8"))
    _add_anchors(tokens)
    for token in tokens:
        if token.children:
            token.children = _rewrite_links(token.children)
    return tokens


@cache
def load_page(path: Path) -> ManualPage:
    """Read and convert a page. It may contain raw HTML, so it must be one of our own files."""
    tokens = parse_page(path)
    headings = [
        Heading(token.tag, text, str(token.attrs["id"])) for token, text in _find_headings(tokens)
    ]
    for index, token in enumerate(tokens):
        if token.type == "fence" and token.info not in ("", "text"):
            token.type = "html_block"
            token.content = _render_code(token, f"code-{index}")
        # This is the alignment of a table cell. The Content-Security-Policy forbids inline styles.
        token.attrs.pop("style", None)
    parser = _make_parser()
    html = parser.renderer.render(tokens, parser.options, {})
    # Wide blocks scroll sideways, which must also be possible with a keyboard.
    html = re.sub("<(pre|table)>", r'<\1 tabindex="0">', html)
    return ManualPage(
        title=headings[0].text,
        sections=tuple(heading for heading in headings if heading.tag == "h2"),
        html=Markup(html),  # noqa: S704
    )


def _make_parser() -> MarkdownIt:
    return MarkdownIt("commonmark").enable("table")


def _render_code(fence: Token, block_id: str) -> str:
    """Render a code block with Copy buttons.

    In a console block, each command gets its own button, because the commands can be alternatives
    or belong on different hosts.
    """
    if fence.info == "console":
        entries = [match.groupdict() for match in _CONSOLE_RE.finditer(fence.content)]
    else:
        entries = [{"prompt": "", "command": fence.content.rstrip(), "comment": ""}]
    return render_fragment("manual_code.html", entries=entries, block_id=block_id)


def _find_headings(tokens: Sequence[Token]) -> list[tuple[Token, str]]:
    """Return the opening token and the text of each heading."""
    return [
        (token, "".join(child.content for child in content.children or ()))
        for token, content in pairwise(tokens)
        if token.type == "heading_open"
    ]


def _add_anchors(tokens: Sequence[Token]) -> None:
    """Give each heading an ID. Repeated IDs are numbered."""
    counts = Counter[str]()
    for token, text in _find_headings(tokens):
        slug = re.sub(r"[^\w\- ]", "", text.lower()).replace(" ", "-")
        anchor = f"{slug}-{counts[slug]}" if counts[slug] else slug
        counts[slug] += 1
        token.attrs["id"] = anchor


def _rewrite_links(tokens: Sequence[Token]) -> list[Token]:
    """Remove `.md` from links between pages, and replace links that leave the manual with text."""
    rewritten = []
    source_file = ""
    for token in tokens:
        if token.type == "link_open":
            url = urlsplit(str(token.attrs["href"]))
            # The changelog is outside docs/ in the source, but among the other pages here.
            path = url.path.removeprefix("docs/").replace("../CHANGELOG.md", "CHANGELOG.md")
            if path.startswith(_UNSERVED_DIRS):
                source_file = posixpath.normpath(f"docs/{path}")
                continue
            if not url.scheme:
                token.attrs["href"] = url._replace(path=path.removesuffix(".md")).geturl()
        elif token.type == "link_close" and source_file:
            token = Token("text", "", 0, content=f" ({source_file} in the source)")
            source_file = ""
        rewritten.append(token)
    return rewritten
