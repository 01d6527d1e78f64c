"""Turn dead links, overdue nodes and the obstacles of guests into events, once for each change.

`metadata_file.py` saves what has been recorded, so that neither a restart nor a group's new leader
repeats an event or forgets a dead link, even without a history. Nothing here affects the vote.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace

from thirdvote.arbitrator.clusters.guest_results import GuestResults
from thirdvote.core.model.cluster import Cluster, DeadLink, Guest, GuestCheck, OffLimit
from thirdvote.core.model.event_details import EventDetails
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.node_names import format_node, join_words, names_by_id
from thirdvote.core.portable import guest_states
from thirdvote.explain.phrases.guest_lists import describe_obstacles, format_guests
from thirdvote.explain.phrases.may_be_off import format_limit
from thirdvote.explain.rules import link_state
from thirdvote.explain.rules.cluster_state import LastKnownCluster
from thirdvote.types import LogLevel, NodeId

# After a restart, the time of a shutdown comes from the history, and differs by less than this.
SAME_SHUTDOWN_S = 1.0

_REPAIRED_TEXT = "the guest check no longer finds an obstacle for {}"
_EXEMPT_TEXT = "the guest check found that HA is no longer meant to fail over {}"
_UNCHECKED_TEXT = "the hourly guest check no longer runs, so the obstacle for {} may remain"


@dataclass(frozen=True, slots=True, kw_only=True)
class OverdueNode:
    """The last shutdown in which a node exceeded its limit. `off_since` is a Unix time."""

    node: int
    off_since: float
    for_s: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordedFaults:
    """The faults of one cluster that have an event. The fields are stored under these names."""

    dead_links: tuple[DeadLink, ...] = ()
    overdue_nodes: tuple[OverdueNode, ...] = ()
    obstructed_guests: tuple[Guest, ...] = ()


NO_FAULTS = RecordedFaults()


def update_links(
    faults: RecordedFaults, cluster: Cluster, now: float
) -> tuple[RecordedFaults, list[LogEvent]]:
    """Return the faults after the cluster's current reports, and the events for the changes."""
    cluster = replace(cluster, dead_links=faults.dead_links)
    dead_links = {dead.link: dead for dead in link_state.list_unrepaired(cluster)}
    previous = {dead.link: dead for dead in faults.dead_links}
    for link, ends in link_state.find_reported_dead(cluster).items():
        dead_links[link] = DeadLink(
            link=link,
            nodes=tuple(sorted(ends)),
            ring_id=link_state.find_shared_ring(cluster, ends) or "",
            reported_at=previous[link].reported_at if link in previous else now,
        )
    current = tuple(dead_links[link] for link in sorted(dead_links))
    events = [_describe_dead(cluster, dead) for dead in current if dead.link not in previous]
    events += [
        _describe_end(cluster, dead, now)
        for link, dead in previous.items()
        if link not in dead_links
    ]
    return replace(faults, dead_links=current), events


def _describe_dead(cluster: Cluster, dead: DeadLink) -> LogEvent:
    text = f"{_format_link(cluster, dead)} is down"
    details = EventDetails(link=dead.link, members=tuple(map(NodeId, dead.nodes)))
    return LogEvent(LogLevel.WARNING, EventKind.LINK_DOWN, text, cluster.name, details=details)


def _describe_end(cluster: Cluster, dead: DeadLink, now: float) -> LogEvent:
    kind = EventKind.LINK_BACK
    text = f"{_format_link(cluster, dead)} is back"
    if link_state.is_removed(cluster, dead):
        kind = EventKind.LINK_REMOVED
        text = f"{_format_link(cluster, dead)} was removed"
    details = EventDetails(
        link=dead.link,
        members=tuple(map(NodeId, dead.nodes)),
        down_s=max(0.0, now - dead.reported_at),
    )
    return LogEvent(LogLevel.INFO, kind, text, cluster.name, details=details)


def _format_link(cluster: Cluster, dead: DeadLink) -> str:
    names = names_by_id(cluster.names)
    return f"link {dead.link} between {join_words(format_node(node, names) for node in dead.nodes)}"


def update_overdue_nodes(
    faults: RecordedFaults, name: str, limits: Iterable[OffLimit], last_known: LastKnownCluster
) -> tuple[RecordedFaults, list[LogEvent]]:
    """Return the faults after a check of the limits, and an event for each newly exceeded one."""
    by_node = {overdue.node: overdue for overdue in faults.overdue_nodes}
    events = []
    for limit in limits:
        if not limit.exceeded:
            continue
        off_since = last_known.nodes[limit.node].off_since
        overdue = OverdueNode(node=limit.node, off_since=off_since, for_s=limit.for_s)
        if _is_news(overdue, by_node.get(overdue.node)):
            by_node[overdue.node] = overdue
            text = f"has been off for more than {format_limit(overdue.for_s)}"
            details = EventDetails(limit_s=overdue.for_s)
            kind = EventKind.OFF_TOO_LONG
            events.append(
                LogEvent(LogLevel.WARNING, kind, text, name, overdue.node, details=details)
            )
    return replace(faults, overdue_nodes=tuple(by_node.values())), events


def _is_news(overdue: OverdueNode, recorded: OverdueNode | None) -> bool:
    if recorded is None or abs(overdue.off_since - recorded.off_since) > SAME_SHUTDOWN_S:
        return True
    # Raising the limit ends the alert, and exceeding the new one causes another.
    return overdue.for_s > recorded.for_s


def update_obstacles(
    faults: RecordedFaults, name: str, results: GuestResults
) -> tuple[RecordedFaults, list[LogEvent]]:
    """Return the faults after the last guest check, and an event for each kind of change."""
    if results.check in (GuestCheck.OFF, GuestCheck.UNAVAILABLE):
        kind = EventKind.GUEST_UNCHECKED
        events = _describe_ended(name, kind, _UNCHECKED_TEXT, faults.obstructed_guests)
        return replace(faults, obstructed_guests=()), events
    if results.guests is None:
        return faults, []

    recorded = {guest.vmid: guest for guest in faults.obstructed_guests}
    obstructed = []
    repaired = []
    for guest in results.guests:
        if guest.state in guest_states.OBSTACLES:
            obstructed.append(guest)
        elif guest.vmid in recorded and guest.state == guest_states.UNKNOWN:
            obstructed.append(recorded[guest.vmid])
        elif guest.vmid in recorded and guest.state != guest_states.EXEMPT:
            repaired.append(guest)
    # The others are exempt, or have left HA.
    exempt_ids = recorded.keys() - {guest.vmid for guest in (*obstructed, *repaired)}
    exempt = [recorded[vmid] for vmid in sorted(exempt_ids)]

    events = _describe_ended(name, EventKind.GUEST_CLEARED, _REPAIRED_TEXT, repaired)
    events += _describe_ended(name, EventKind.GUEST_CLEARED, _EXEMPT_TEXT, exempt)
    found = (guest for guest in obstructed if guest != recorded.get(guest.vmid))
    for sentence in describe_obstacles(found):
        text = f"the guest check found that in a failover, {sentence}"
        events.append(LogEvent(LogLevel.WARNING, EventKind.GUEST_OBSTACLE, text, name))
    return replace(faults, obstructed_guests=tuple(obstructed)), events


def _describe_ended(
    name: str, kind: EventKind, template: str, guests: Collection[Guest]
) -> list[LogEvent]:
    if not guests:
        return []
    return [LogEvent(LogLevel.INFO, kind, template.format(format_guests(guests)), name)]
