"""Draw cluster diagrams, timelines and round-trip plots as inline SVG.

A cluster diagram looks like this. `cli/clusters.py` draws the same in the terminal.

        ◆        The arbitrator, filled while a node has its vote.
      ╱   ╲      Thick: the vote. Thin: only a connection. Dashed: no connection.
     ●━━━━━●     Filled: quorate. Hollow: inquorate. Dashed outline: offline.
    pve1   pve2  Grey: off as planned. An unnamed node has its ID inside the circle.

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
from thirdvote.core.model.node_names import NodeNames, names_by_id
from thirdvote.dashboard.pages.cluster import ClusterDiagram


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


MIN_WIDTH = 240.0
HEIGHT = 128.0
ARBITRATOR_Y = 22.0
NODES_Y = 92.0
NODE_RADIUS = 17.0
ARBITRATOR_RADIUS = 13.0
# From the centre of the outermost node to the edge of the image.
MARGIN = 28.0

# The distance between the centres of adjacent nodes, by the number of nodes.
SPACING_BY_NODE_COUNT = {1: 0.0, 2: 120.0, 3: 84.0, 4: 60.0}
DEFAULT_SPACING = 48.0

# Names and longer IDs are drawn below the node. IDs derived from an address have up to ten digits.
MAX_INLINE_ID_DIGITS = 3
# The minimum distance between nodes that have captions below them.
CAPTIONED_SPACING = 72.0

# The width of a character in a caption: three fifths of the font size, as in a monospace font.
CHAR_WIDTH = 7.2

# A diagram with more nodes is scaled down so far that names would be illegible.
MAX_LABELLED_NODES = 8

# A small cache is enough for a thousand clusters, because most of them look the same.
CACHE_SIZE = 200


@dataclass(frozen=True, slots=True)
class _NodeGlyph:
    """A node, laid out for drawing."""

    node: int
    # The text below the node. If it is empty, the ID is drawn inside the circle.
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
    return image(
        width,
        HEIGHT,
        *(
            _draw_arbitrator_link(glyph, middle, diagram)
            for glyph in glyphs
            if glyph.kind not in ("lost", "off")
        ),
        *(_draw_link(left, right) for left, right in pairwise(glyphs)),
        _draw_arbitrator(middle, diagram.arbitrator, has_vote),
        element(
            "text",
            "arbitrator",
            x=middle + ARBITRATOR_RADIUS + 6,
            y=ARBITRATOR_Y + 4,
            class_="below",
        ),
        *(element("g", *_draw_node(glyph), class_=f"node {glyph.kind}") for glyph in glyphs),
        class_="cluster-picture",
    )


@lru_cache(CACHE_SIZE)
def draw_small(diagram: ClusterDiagram) -> Markup:
    """Draw only the nodes and their links, for a row in a list."""
    glyphs = [
        replace(glyph, x=8.0 + 22.0 * index)
        for index, glyph in enumerate(_lay_out_nodes(diagram, {}))
    ]
    links = (
        element(
            "line", x1=left.x + 6, y1=8.0, x2=right.x - 6, y2=8.0, class_=_link_class(left, right)
        )
        for left, right in pairwise(glyphs)
    )
    dots = (
        element("circle", cx=glyph.x, cy=8.0, r=5.0, class_=f"node {glyph.kind}")
        for glyph in glyphs
    )
    return image(glyphs[-1].x + 8 if glyphs else 16.0, 16.0, *links, *dots, class_="small-picture")


def _lay_out_nodes(diagram: ClusterDiagram, names: NodeNames) -> list[_NodeGlyph]:
    """Position the nodes from left to right, with the members of a partition next to each other."""
    glyphs = _order_nodes(diagram)
    if len(glyphs) > MAX_LABELLED_NODES:
        names = {}

    spacing = SPACING_BY_NODE_COUNT.get(len(glyphs), DEFAULT_SPACING)
    margin = MARGIN
    if any(_caption(glyph.node, names) for glyph in glyphs):
        spacing = max(spacing, CAPTIONED_SPACING)
        margin = spacing / 2
    first_x = max((MIN_WIDTH - spacing * (len(glyphs) - 1)) / 2, margin)
    caption_width = spacing if len(glyphs) > 1 else MIN_WIDTH
    max_caption_length = int(caption_width / CHAR_WIDTH) - 1
    return [
        replace(
            glyph,
            caption=truncate_middle(_caption(glyph.node, names), max_caption_length),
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


def _caption(node: int, names: NodeNames) -> str:
    return names.get(node) or (str(node) if len(str(node)) > MAX_INLINE_ID_DIGITS else "")


def _draw_link(left: _NodeGlyph, right: _NodeGlyph) -> Markup:
    return element(
        "line",
        x1=left.x + NODE_RADIUS,
        y1=NODES_Y,
        x2=right.x - NODE_RADIUS,
        y2=NODES_Y,
        class_=_link_class(left, right),
    )


def _link_class(left: _NodeGlyph, right: _NodeGlyph) -> str:
    if left.partition is not None and left.partition is right.partition:
        return f"link {left.kind}"
    return "link quiet" if {"lost", "off", "unknown"} & {left.kind, right.kind} else "link cut"


def _draw_arbitrator_link(glyph: _NodeGlyph, middle: float, diagram: ClusterDiagram) -> Markup:
    is_connected = diagram.arbitrator and glyph.node not in diagram.away
    has_vote = (
        is_connected
        and glyph.partition is not None
        and glyph.partition.has_vote
        and glyph.node not in diagram.voteless
    )
    if has_vote:
        kind = "vote"
    elif is_connected:
        kind = "connection"
    else:
        kind = "connection none"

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


def _draw_arbitrator(x: float, is_up: bool, has_vote: bool) -> Markup:
    corners = (
        (x, ARBITRATOR_Y - ARBITRATOR_RADIUS),
        (x + ARBITRATOR_RADIUS, ARBITRATOR_Y),
        (x, ARBITRATOR_Y + ARBITRATOR_RADIUS),
        (x - ARBITRATOR_RADIUS, ARBITRATOR_Y),
    )
    if not is_up:
        kind = "lost"
    elif has_vote:
        kind = "voting"
    else:
        kind = "idle"
    return element(
        "polygon", points=" ".join(f"{x:g},{y:g}" for x, y in corners), class_=f"arbitrator {kind}"
    )


def _draw_node(glyph: _NodeGlyph) -> Iterator[Markup]:
    if glyph.title:
        yield element("title", glyph.title)
    yield element("circle", cx=glyph.x, cy=NODES_Y, r=NODE_RADIUS)
    y = NODES_Y + (NODE_RADIUS + 14 if glyph.caption else 5)
    yield element(
        "text",
        glyph.caption or str(glyph.node),
        x=glyph.x,
        y=y,
        text_anchor="middle",
        class_="below" if glyph.caption else None,
    )
