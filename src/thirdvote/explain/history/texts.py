"""Format the timeline of an incident, in the same words for dashboard, messages and terminal."""

from __future__ import annotations

from thirdvote.core.model.node_names import NodeNames, format_node, join_words
from thirdvote.explain.history.incidents import IncidentKind, TimelineEntry

# A pair has the texts for one node and for several.
_TEXTS: dict[IncidentKind, str | tuple[str, str]] = {
    IncidentKind.LOST: (
        "{} lost power or its network connection",
        "{} lost power or their network connection",
    ),
    IncidentKind.UNSEEN: "{} went offline for an unknown reason",
    IncidentKind.SHUT_DOWN: ("{} was shut down", "{} were shut down"),
    IncidentKind.CRASHED: "{} crashed",
    IncidentKind.NO_COROSYNC: (
        "{} lost its network connection, or its Corosync stopped",
        "{} lost their network connection, or their Corosync stopped",
    ),
    IncidentKind.NO_DAEMON: "corosync-qdevice was not running on {}",
    IncidentKind.HANGS: "corosync-qdevice did not answer on {}",
    IncidentKind.CUT_OFF: (
        "{} lost its connection to the arbitrator",
        "{} lost their connection to the arbitrator",
    ),
    IncidentKind.SPLIT: ("{} lost contact with the others", "{} lost contact"),
    IncidentKind.STOPPING: "corosync-qdevice was stopped on {}",
    IncidentKind.OFF: (
        "{} was shut down, or its daemon was stopped",
        "{} were shut down, or their daemons were stopped",
    ),
    IncidentKind.AWAY: ("{} could not reach the arbitrator", "no node could reach the arbitrator"),
    IncidentKind.NO_QUORUM: "the cluster lost quorum",
    IncidentKind.QUORUM_UNKNOWN: "the cluster may have lost quorum",
    IncidentKind.ARBITRATOR_STOPPED: "the arbitrator was stopped",
    IncidentKind.ARBITRATOR_FAILED: "the arbitrator failed",
    IncidentKind.WAITING: "the cluster waited for quorum",
    IncidentKind.QUORATE: "{} kept quorum",
    IncidentKind.BACK: ("{} is back", "{} are back"),
    IncidentKind.REUNITED: ("{} can reach the others again", "{} can reach each other again"),
    IncidentKind.RECURRED: "the same thing happened again",
    IncidentKind.RELEASED: "an administrator released {}",
    IncidentKind.TOOK_OVER: "an administrator completed a takeover on {}",
}

# Nodes that were without quorum for less than this are said to have kept it.
IMMEDIATE_THRESHOLD_S = 2.0


def format_entry(entry: TimelineEntry, names: NodeNames) -> str:
    """Format one timeline entry, such as "pve1 regained quorum after 9 s"."""
    nodes = join_words(format_node(node, names) for node in entry.nodes)
    if entry.kind is IncidentKind.QUORATE and entry.seconds >= IMMEDIATE_THRESHOLD_S:
        return f"{nodes} regained quorum after {format_length(entry)}"

    template = _TEXTS[entry.kind]
    if isinstance(template, tuple):
        singular, plural = template
        template = singular if len(entry.nodes) == 1 else plural
    text = template.format(nodes)
    if entry.kind is IncidentKind.RECURRED:
        return f"{text}, for the {_format_ordinal(entry.occurrences)} time"
    return text if entry.is_dated else f"{text}, at this time or later"


def format_length(entry: TimelineEntry) -> str:
    """Format an entry's duration, such as "9 s" or "up to 2 h 5 min"."""
    return (
        format_seconds(entry.seconds)
        if entry.is_exact
        else f"up to {format_seconds(entry.seconds)}"
    )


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
    if entry.kind is IncidentKind.SPLIT and len(entry.nodes) > 1:
        return "the nodes lost contact"
    if entry.kind is IncidentKind.LOST and len(entry.nodes) == 1:
        return f"{format_node(entry.nodes[0], names)} lost power or its network"
    return format_entry(entry._replace(is_dated=True), names)


def _format_ordinal(number: int) -> str:
    is_teen = number % 100 in (11, 12, 13)
    suffix = "th" if is_teen else {1: "st", 2: "nd", 3: "rd"}.get(number % 10, "th")
    return f"{number}{suffix}"
