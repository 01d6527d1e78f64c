"""Draw cluster diagrams as inline SVG.

A cluster diagram looks like this. `cli/clusters.py` draws the same in the terminal.

        ◆        The arbitrator, filled while a node has its vote.
      ╱   ╲      Thick: the vote. Thin: only a connection. Dashed: no connection.
     ●━━━━━●     Filled: quorate. Pause sign: inquorate. Cross: offline.
    pve1   pve2  Moon: off as planned.

Elements have CSS classes, and get their colours from the stylesheet. The images are hidden from
screen readers, because the adjacent text says the same. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import pairwise

from markupsafe import Markup, escape

from thirdvote.api.shapes import NodeName, Partition
from thirdvote.common.system.formatting import truncate_middle
from thirdvote.core.model.node_names import NodeNames, format_node, names_by_id
from thirdvote.dashboard.web.pages.cluster import ClusterDiagram


def element(tag: str, *children: str, **attributes: str | float | None) -> Markup:
    """Build an SVG element, escaping children that are not already `Markup`.

    The keyword `stroke_width` becomes the attribute `stroke-width`, and `class_` becomes `class`.
    Attributes that are None are omitted.
    """
    attribute_text = "".join(
        f' {name.rstrip("_").replace("_", "-")}="{escape(_format_value(value))}"'
        for name, value in attributes.items()
        if value is not None
    )
    # For speed, the parts are escaped individually and joined as plain strings.
    content = "".join(map(escape, children))
    return Markup(f"<{tag}{attribute_text}>{content}</{tag}>")  # noqa: S704


def _format_value(value: str | float) -> str:
    return value if isinstance(value, str) else f"{round(value, 1):g}"


def image(
    width: float, height: float, *children: str, class_: str, stretched: bool = False
) -> Markup:
    """Build the root element.

    A stretched image fills the available width. Its lines keep their thickness, but it cannot
    contain text.
    """
    return element(
        "svg",
        *children,
        class_=class_,
        viewBox=f"0 0 {_format_value(width)} {_format_value(height)}",
        preserveAspectRatio="none" if stretched else None,
        focusable="false",
        aria_hidden="true",
    )


MIN_WIDTH = 200.0
HEIGHT = 120.0
ARBITRATOR_Y = 16.0
NODES_Y = 82.0
CAPTION_Y = 115.0
NODE_RADIUS = 15.0
ARBITRATOR_RADIUS = 12.0

# The distance between the centres of adjacent nodes. A caption may be almost as wide.
PAIR_SPACING = 112.0
SPACING = 72.0
NUMBERED_SPACING = 48.0

# Longer captions get a monospace font, in which their width is known.
MAX_SHORT_CAPTION_LENGTH = 6
CHAR_WIDTH = 7.2

# The symbol in each kind of node: its CSS class, and its path from the centre.
SIGNS = {
    "lost": ("sign", "m-4.5-4.5 9 9m0-9-9 9"),
    "stopped": ("sign", "m-3.5-5v10m7-10v10"),
    "off": ("moon", "m-1-7a7.1 7.1 0 1 0 8 8 5.8 5.8 0 0 1-8-8z"),
}

# The small diagram has room for four nodes, and is scaled down if there are more.
MIN_SMALL_WIDTH = 88.0

# A diagram with more nodes is scaled down so far that names would be illegible.
MAX_LABELLED_NODES = 8

# A small cache is enough for a thousand clusters, because most of them look the same.
CACHE_SIZE = 200


@dataclass(frozen=True, slots=True)
class _NodeGlyph:
    """A node, laid out for drawing."""

    node: int
    # The text below the node.
    caption: str
    # The tooltip, with the full name and the ID.
    title: str
    x: float
    partition: Partition | None
    # The CSS class: "quorate", "stopped" (running, but inquorate), "lost", "off" or "unknown".
    kind: str


@lru_cache(CACHE_SIZE)
def draw(diagram: ClusterDiagram, names: tuple[NodeName, ...] = ()) -> Markup:
    """Draw the full diagram of a cluster, with the arbitrator above its nodes."""
    glyphs = _lay_out_nodes(diagram, names_by_id(names))
    # The right margin equals the left one, which is the position of the first node.
    width = max(MIN_WIDTH, glyphs[0].x + glyphs[-1].x) if glyphs else MIN_WIDTH
    middle = width / 2
    has_vote = any(partition.has_vote for partition in diagram.partitions)
    classes = ["diagram"]
    if len(glyphs) > 2:
        classes.append("wide")
    if any(len(glyph.caption) > MAX_SHORT_CAPTION_LENGTH for glyph in glyphs):
        classes.append("long-names")
    return image(
        width,
        HEIGHT,
        *(
            _draw_arbitrator_link(glyph, middle, diagram)
            for glyph in glyphs
            if glyph.kind not in ("lost", "off")
        ),
        *(_draw_link(left, right, NODES_Y, NODE_RADIUS) for left, right in pairwise(glyphs)),
        _draw_arbitrator(middle, has_vote),
        element("text", "arbitrator", x=middle + ARBITRATOR_RADIUS + 7, y=ARBITRATOR_Y + 4),
        *(element("g", *_draw_node(glyph)) for glyph in glyphs),
        class_=" ".join(classes),
    )


@lru_cache(CACHE_SIZE)
def draw_small(diagram: ClusterDiagram) -> Markup:
    """Draw only the nodes and their links, for a row in a list."""
    glyphs = [
        replace(glyph, x=8.0 + 22.0 * index) for index, glyph in enumerate(_order_nodes(diagram))
    ]
    links = (_draw_link(left, right, y=8.0, radius=6.0) for left, right in pairwise(glyphs))
    dots = (element("circle", cx=glyph.x, cy=8.0, r=5.0, class_=glyph.kind) for glyph in glyphs)
    width = max(MIN_SMALL_WIDTH, 22.0 * len(glyphs))
    return image(width, 16.0, *links, *dots, class_="mini")


def _lay_out_nodes(diagram: ClusterDiagram, names: NodeNames) -> list[_NodeGlyph]:
    """Position the nodes from left to right, with the members of a partition next to each other."""
    glyphs = _order_nodes(diagram)
    spacing = PAIR_SPACING if len(glyphs) <= 2 else SPACING
    captions = {glyph.node: format_node(glyph.node, names) for glyph in glyphs}
    if len(glyphs) > MAX_LABELLED_NODES:
        spacing = NUMBERED_SPACING
        captions = {glyph.node: str(glyph.node) for glyph in glyphs}
    first_x = max(MIN_WIDTH - spacing * (len(glyphs) - 1), spacing) / 2
    max_caption_length = int(spacing / CHAR_WIDTH) - 1
    return [
        replace(
            glyph,
            caption=truncate_middle(captions[glyph.node], max_caption_length),
            title=f"{names[glyph.node]} (node {glyph.node})" if glyph.node in names else "",
            x=first_x + spacing * index,
        )
        for index, glyph in enumerate(glyphs)
    ]


def _order_nodes(diagram: ClusterDiagram) -> list[_NodeGlyph]:
    """Return unpositioned glyphs, grouped by partition and sorted by each group's lowest ID."""

    def make_glyph(node: int, partition: Partition | None, kind: str) -> _NodeGlyph:
        if node in diagram.stopped:
            kind = "stopped"
        elif node in diagram.off:
            kind = "off"
        return _NodeGlyph(node, caption="", title="", x=0.0, partition=partition, kind=kind)

    groups = []
    for partition in diagram.partitions:
        kind = "quorate" if partition.quorate else "stopped"
        groups.append([make_glyph(node, partition, kind) for node in partition.nodes])
    groups += [[make_glyph(node, None, "lost")] for node in diagram.lost]
    groups += [[make_glyph(node, None, "unknown")] for node in diagram.unknown]
    groups.sort(key=lambda group: min(glyph.node for glyph in group))
    return [glyph for group in groups for glyph in group]


def _draw_link(left: _NodeGlyph, right: _NodeGlyph, y: float, radius: float) -> Markup:
    is_linked = left.partition is not None and left.partition is right.partition
    kind = "link" if is_linked else "cut"
    return element("line", x1=left.x + radius, y1=y, x2=right.x - radius, y2=y, class_=kind)


def _draw_arbitrator_link(glyph: _NodeGlyph, middle: float, diagram: ClusterDiagram) -> Markup:
    if glyph.node in diagram.away:
        kind = "cut"
    elif glyph.partition and glyph.partition.has_vote and glyph.node not in diagram.voteless:
        kind = "vote"
    else:
        kind = "connection"

    # End the line at the edge of the node's circle.
    dy = NODES_Y - ARBITRATOR_Y
    dx = glyph.x - middle
    length = (dy**2 + dx**2) ** 0.5
    return element(
        "line",
        x1=middle,
        y1=ARBITRATOR_Y,
        x2=glyph.x - dx * NODE_RADIUS / length,
        y2=NODES_Y - dy * NODE_RADIUS / length,
        class_=kind,
    )


def _draw_arbitrator(x: float, has_vote: bool) -> Markup:
    corners = (
        (x, ARBITRATOR_Y - ARBITRATOR_RADIUS),
        (x + ARBITRATOR_RADIUS, ARBITRATOR_Y),
        (x, ARBITRATOR_Y + ARBITRATOR_RADIUS),
        (x - ARBITRATOR_RADIUS, ARBITRATOR_Y),
    )
    points = " ".join(f"{x:g},{y:g}" for x, y in corners)
    return element("path", d=f"M{points}z", class_="voting" if has_vote else "idle")


def _draw_node(glyph: _NodeGlyph) -> Iterator[Markup]:
    if glyph.title:
        yield element("title", glyph.title)
    yield element("circle", cx=glyph.x, cy=NODES_Y, r=NODE_RADIUS, class_=glyph.kind)
    if glyph.kind in SIGNS:
        class_, path = SIGNS[glyph.kind]
        yield element("path", d=f"M{glyph.x:g} {NODES_Y:g}{path}", class_=class_)
    yield element("text", glyph.caption, x=glyph.x, y=CAPTION_Y, class_="caption")
