"""Format the timeline of an incident, in the same words for dashboard, messages and terminal."""

from __future__ import annotations

from thirdvote.core.model.node_names import NodeNames, format_node, join_words
from thirdvote.explain.history.incidents import IncidentKind, TimelineEntry
from thirdvote.explain.history.states import Bound

_SINGULAR_WORDS = {"its": "its", "is": "is", "was": "was", "daemon": "daemon"}
_PLURAL_WORDS = {"its": "their", "is": "are", "was": "were", "daemon": "daemons"}
_PLURAL_TEXTS = {
    IncidentKind.AWAY: "no node could reach the arbitrator",
    IncidentKind.SPLIT: "{nodes} lost contact",
    IncidentKind.REUNITED: "{nodes} can reach each other again",
}

# Nodes that were without quorum for less than this are said to have kept it.
IMMEDIATE_THRESHOLD_S = 2.0


def format_entry(entry: TimelineEntry, names: NodeNames) -> str:
    """Format one timeline entry, such as "pve1 regained quorum after 9 s"."""
    nodes = join_words(format_node(node, names) for node in entry.nodes)
    was_missing = entry.follows_loss or entry.seconds >= IMMEDIATE_THRESHOLD_S
    if entry.kind is IncidentKind.QUORATE and was_missing:
        return f"{nodes} regained quorum after {format_length(entry)}"
    if entry.kind is IncidentKind.SPLIT and entry.follows_loss:
        return f"{nodes} still had no contact"

    template = entry.kind.value
    words = _SINGULAR_WORDS
    if len(entry.nodes) > 1:
        template = _PLURAL_TEXTS.get(entry.kind, template)
        words = _PLURAL_WORDS
    text = template.format(nodes=nodes, length=format_length(entry), link=entry.link, **words)
    if entry.kind is IncidentKind.RECURRED:
        return f"{text}, for {entry.bound}the {_format_ordinal(entry.occurrences)} time"
    if entry.was_found:
        return f"{text}, at this time or earlier"
    return text if entry.is_dated else f"{text}, at this time or later"


def format_length(entry: TimelineEntry) -> str:
    """Format an entry's duration, such as "9 s" or "up to 2 h 5 min"."""
    return (entry.bound if entry.is_exact else Bound.UPPER) + format_seconds(entry.seconds)


def format_seconds(seconds: float) -> str:
    """Format a duration in its two largest units, but without seconds from one minute on."""
    if round(seconds) < 60:
        return f"{seconds:.0f} s"
    hours, minutes = divmod(round(seconds / 60), 60)
    days, hours = divmod(hours, 24)
    parts = ((days, "d"), (hours, "h")) if days else ((hours, "h"), (minutes, "min"))
    return " ".join(f"{count} {unit}" for count, unit in parts if count)


def format_title(entry: TimelineEntry, names: NodeNames) -> str:
    """Format an entry as the title of its incident, which is shorter where possible."""
    if entry.kind is IncidentKind.SPLIT and len(entry.nodes) > 1 and not entry.follows_loss:
        return "the nodes lost contact"
    if entry.kind is IncidentKind.LOST and len(entry.nodes) == 1:
        return f"{format_node(entry.nodes[0], names)} lost power or its network"
    return format_entry(entry._replace(is_dated=True, was_found=False), names)


def _format_ordinal(number: int) -> str:
    is_teen = number % 100 in (11, 12, 13)
    suffix = "th" if is_teen else {1: "st", 2: "nd", 3: "rd"}.get(number % 10, "th")
    return f"{number}{suffix}"
