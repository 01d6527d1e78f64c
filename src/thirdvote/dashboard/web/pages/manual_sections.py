"""Split the manual into sections of plain text, for its search."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

from markdown_it.token import Token

from thirdvote.dashboard.web.pages.manual_markdown import parse_page

# This page sorts the others into parts, and describes each of them.
CONTENTS_PAGE = "README"

_CELL_SEPARATOR = " \N{EM DASH} "


@dataclass(slots=True)
class Section:
    """A heading, and the text up to the next heading of any level."""

    page: str
    anchor: str
    heading: str
    # The headings that it is under, starting with the page's title.
    parents: tuple[str, ...]
    # The heading under which the table of contents lists its page, such as "User guide".
    part: str = ""
    # Its paragraphs, list items, table rows and code blocks.
    passages: list[str] = field(default_factory=list)
    # What the table of contents and the links to this section call it.
    labels: list[str] = field(default_factory=list)

    @property
    def path(self) -> str:
        return f"{self.page}#{self.anchor}"


@dataclass(frozen=True, slots=True)
class _Link:
    source: Section
    target: str
    text: str
    passage: str


def load_sections(pages: Mapping[str, Path]) -> list[Section]:
    """Return the sections of all pages except the table of contents."""
    sections: list[Section] = []
    links: list[_Link] = []
    for page, path in sorted(pages.items()):
        _read_page(page, path, sections, links)

    targets = {section.path: section for section in sections}
    targets |= {section.page: section for section in sections if not section.parents}
    parts = {}
    for link in links:
        target = targets.get(link.target)
        if target is None:
            continue
        if link.source.page == CONTENTS_PAGE:
            parts[target.page] = link.source.heading
            target.labels.append(link.passage if link.source.parents else link.text)
        else:
            target.labels.append(link.text)
    for section in sections:
        section.part = parts.get(section.page, "")
    return [section for section in sections if section.page != CONTENTS_PAGE]


def _read_page(page: str, path: Path, sections: list[Section], links: list[_Link]) -> None:
    """Append the page's sections and links to the lists."""
    trail: dict[str, str] = {}
    for opening, contents in _group_passages(parse_page(path)):
        text = _CELL_SEPARATOR.join(filter(None, map(_extract_text, contents)))
        if opening.type == "heading_open":
            trail = {tag: heading for tag, heading in trail.items() if tag < opening.tag}
            sections.append(Section(page, str(opening.attrs["id"]), text, tuple(trail.values())))
            trail[opening.tag] = text
        elif text:
            sections[-1].passages.append(text)
        for content in contents:
            for token, label in pairwise(content.children or ()):
                if token.type == "link_open":
                    href = str(token.attrs["href"])
                    target = page + href if href.startswith("#") else href
                    links.append(_Link(sections[-1], target, label.content, text))


def _group_passages(tokens: Sequence[Token]) -> Iterator[tuple[Token, list[Token]]]:
    """Yield the first token of each heading or passage, and the tokens that contain its text."""
    opening = tokens[0]
    contents: list[Token] = []
    for token in tokens:
        if token.type in ("heading_open", "paragraph_open", "tr_open"):
            opening = token
            contents = []
        elif token.type == "inline":
            contents.append(token)
        elif token.type in ("heading_close", "paragraph_close", "tr_close"):
            yield opening, contents
        elif token.type == "fence":
            yield token, [token]


def _extract_text(token: Token) -> str:
    if token.children is None:
        return " ".join(token.content.split())
    visible = [child for child in token.children if child.type not in ("html_inline", "image")]
    text = "".join(" " if child.type == "softbreak" else child.content for child in visible)
    return text.strip()
