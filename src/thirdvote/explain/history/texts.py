"""Format the timeline of an incident, in the same words for dashboard, messages and terminal."""

from __future__ import annotations

from thirdvote.core.model.node_names import NodeNames, format_node, join_words
from thirdvote.explain.history.incidents import IncidentKind, TimelineEntry

_SINGULAR_PLURAL_TEXTS: dict[IncidentKind, tuple[str, str]] = {
    IncidentKind.LOST: (
        "{} lost power or its network connection",
        "{} lost power or their network connection",
    ),
    IncidentKind.UNSEEN: (
        "{} went offline for an unknown reason",
        "{} went offline for an unknown reason",
    ),
    IncidentKind.SHUT_DOWN: ("{} was shut down", "{} were shut down"),
    IncidentKind.CRASHED: ("{} crashed", "{} crashed"),
    IncidentKind.NO_COROSYNC: (
        "{} lost its network connection, or its Corosync stopped",
        "{} lost their network connection, or their Corosync stopped",
    ),
    IncidentKind.NO_DAEMON: (
        "corosync-qdevice was not running on {}",
        "corosync-qdevice was not running on {}",
    ),
    IncidentKind.HANGS: (
        "corosync-qdevice did not answer on {}",
        "corosync-qdevice did not answer on {}",
    ),
    IncidentKind.CUT_OFF: (
        "{} lost its connection to the arbitrator",
        "{} lost their connection to the arbitrator",
    ),
    IncidentKind.SPLIT: ("{} lost contact with the others", "{} lost contact"),
    IncidentKind.OFF: (
        "{} was shut down",
        "all nodes were shut down, or their daemons were stopped",
    ),
    IncidentKind.AWAY: ("{} could not reach the arbitrator", "no node could reach the arbitrator"),
    IncidentKind.NO_QUORUM: ("the cluster lost quorum", "the cluster lost quorum"),
    IncidentKind.WAITING: ("the cluster waited for quorum", "the cluster waited for quorum"),
    IncidentKind.QUORATE: ("{} kept quorum", "{} kept quorum"),
    IncidentKind.BACK: ("{} is back", "{} are back"),
    IncidentKind.REUNITED: ("{} can reach the others again", "{} can reach each other again"),
    IncidentKind.RECURRED: ("the same thing happened again", "the same thing happened again"),
    IncidentKind.RELEASED: ("an administrator released {}", "an administrator released {}"),
    IncidentKind.TOOK_OVER: (
        "an administrator completed a takeover on {}",
        "an administrator completed a takeover on {}",
    ),
}

# Nodes that were without quorum for less than this are said to have kept it.
IMMEDIATE_THRESHOLD_S = 2.0

# A longer time without quorum is described as downtime, not as a failover.
MAX_FAILOVER_S = 60.0


def format_entry(entry: TimelineEntry, names: NodeNames) -> str:
    """Format one timeline entry, such as "pve1 regained quorum after 9 s"."""
    singular, plural = _SINGULAR_PLURAL_TEXTS[entry.kind]
    nodes = join_words(format_node(node, names) for node in entry.nodes)
    if entry.kind is IncidentKind.QUORATE and entry.seconds >= IMMEDIATE_THRESHOLD_S:
        if entry.seconds < MAX_FAILOVER_S:
            return f"{nodes} regained quorum after {entry.seconds:.0f} s"
        return f"{nodes} regained quorum after {entry.seconds / 60:.0f} min"

    template = singular if len(entry.nodes) == 1 else plural
    text = template.format(nodes)
    if entry.kind is IncidentKind.RECURRED:
        return f"{text}, for the {_format_ordinal(entry.count)} time"
    return text


def format_title(entry: TimelineEntry, names: NodeNames) -> str:
    """Format an entry as the title of its incident, which is shorter where possible."""
    if entry.kind is IncidentKind.SPLIT and len(entry.nodes) > 1:
        return "the nodes lost contact"
    if entry.kind is IncidentKind.LOST and len(entry.nodes) == 1:
        return f"{format_node(entry.nodes[0], names)} lost power or its network"
    return format_entry(entry, names)


def _format_ordinal(number: int) -> str:
    is_teen = number % 100 in (11, 12, 13)
    suffix = "th" if is_teen else {1: "st", 2: "nd", 3: "rd"}.get(number % 10, "th")
    return f"{number}{suffix}"
