"""Separate the planned shutdowns in a cluster's incidents from the unplanned *episodes*.

An `Incident` lasts until all nodes are back. If one node is off for a month, and the other one
fails twice in that time, that is a single `Incident`, but one shutdown and two episodes. The pages
call each episode an incident.

This module does no I/O.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf

from thirdvote.explain.history.incidents import (
    CAUSES,
    INTERVENTIONS,
    LOSSES,
    NON_RING_CAUSES,
    SETTLE_TIME_S,
    Incident,
    IncidentKind,
    TimelineEntry,
)
from thirdvote.explain.history.texts import MAX_FAILOVER_S


@dataclass(slots=True)
class Period:
    """A period in Unix time, and the nodes that it concerns. It ends at `inf` while it lasts."""

    since: float
    until: float = inf
    nodes: tuple[int, ...] = ()

    def length_s(self, now: float) -> float:
        return max(0.0, min(self.until, now) - self.since)

    def overlaps(self, other: Period) -> bool:
        return self.since < other.until and self.until >= other.since


@dataclass(slots=True, kw_only=True)
class Shutdown(Period):
    """The time from a clean stop until the last of its nodes is back."""

    # The latest evidence. It may show only that a daemon is not running.
    last_entry: TimelineEntry


@dataclass(slots=True, kw_only=True)
class Episode(Period):
    """The time from an unplanned cause until all failed nodes are back, with quorum."""

    cause: TimelineEntry
    # These begin with the shutdowns of the nodes that were already off.
    entries: list[TimelineEntry]
    # When each node was lost, or cut off from the others.
    failures: list[Period] = field(default_factory=list)
    without_quorum: list[Period] = field(default_factory=list)
    # When no node could reach the arbitrator.
    offline: list[Period] = field(default_factory=list)

    def find_outages(self, now: float) -> list[Period]:
        """Return when the cluster was offline, or lacked quorum for longer than a failover."""
        return self.offline + [
            period
            for period in self.without_quorum
            if period.until == inf or period.length_s(now) >= MAX_FAILOVER_S
        ]

    def find_failover(self) -> TimelineEntry | None:
        """Return the last entry in which other nodes regained quorum by themselves after a loss."""
        failover = None
        is_node_lost = False
        for entry in self.entries:
            is_quick_return = entry.kind is IncidentKind.QUORATE and entry.seconds < MAX_FAILOVER_S
            if is_quick_return and is_node_lost:
                failover = entry
            if entry.kind is not IncidentKind.NO_QUORUM:
                is_node_lost = entry.kind in _FAILOVER_CAUSES
        return failover


_FAILOVER_CAUSES = LOSSES - NON_RING_CAUSES - {IncidentKind.SHUT_DOWN}

# After an entry of one of these kinds, the earlier cause no longer describes its nodes.
_NODE_CHANGES = CAUSES | {IncidentKind.BACK, IncidentKind.REUNITED}


def find_shutdowns(incident: Incident) -> list[Shutdown]:
    """Return the clean shutdowns of an incident, oldest first."""
    shutdowns: list[Shutdown] = []
    latest: dict[int, Shutdown] = {}
    off_until: dict[int, float] = {}
    for index, entry in enumerate(incident.timeline):
        if not _is_shutdown(incident, entry):
            continue
        # A slow shutdown or start has several entries.
        nodes = tuple(node for node in entry.nodes if off_until.get(node, -inf) <= entry.at)
        if nodes:
            for node in nodes:
                off_until[node] = _find_end(incident, index, frozenset({IncidentKind.BACK}), node)
            until = max(off_until[node] for node in nodes)
            shutdowns.append(Shutdown(entry.at, until, nodes, last_entry=entry))
            latest |= dict.fromkeys(nodes, shutdowns[-1])
        else:
            for node in entry.nodes:
                latest[node].last_entry = entry
    return shutdowns


def find_episodes(incident: Incident) -> list[Episode]:
    """Return the unplanned parts of an incident, oldest first."""
    if incident.is_planned:
        return []
    episodes: list[Episode] = []
    shutdowns: dict[int, TimelineEntry] = {}
    for index, entry in enumerate(incident.timeline):
        is_shutdown = _is_shutdown(incident, entry)
        is_failure = entry.kind in CAUSES and not is_shutdown
        is_unplanned = is_failure or entry.kind in {IncidentKind.NO_QUORUM, *INTERVENTIONS}
        if episodes and _belongs_to(episodes[-1], entry):
            episodes[-1].entries.append(entry)
            _extend(episodes[-1], incident, index, is_failure=is_failure)
        elif is_unplanned:
            entries = [*dict.fromkeys(shutdowns.values()), entry]
            episodes.append(Episode(entry.at, entry.at, cause=entry, entries=entries))
            _extend(episodes[-1], incident, index, is_failure=is_failure)

        for node in entry.nodes:
            if is_shutdown:
                shutdowns[node] = entry
            elif entry.kind is IncidentKind.BACK:
                shutdowns.pop(node, None)
    return episodes


def _is_shutdown(incident: Incident, entry: TimelineEntry) -> bool:
    return entry.kind is IncidentKind.OFF or incident.is_part_of_power_cycle(entry)


def _belongs_to(episode: Episode, entry: TimelineEntry) -> bool:
    # Quorum follows a moment after the return of a node.
    delay_s = SETTLE_TIME_S if entry.kind is IncidentKind.QUORATE else 0.0
    return entry.at <= episode.until + delay_s


def _extend(episode: Episode, incident: Incident, index: int, *, is_failure: bool) -> None:
    """Add the periods that an entry reports to an episode, which lasts until all of them end."""
    entry = incident.timeline[index]
    periods = []
    if is_failure or entry.kind is IncidentKind.RELEASED:
        periods = [
            Period(entry.at, _find_end(incident, index, _NODE_CHANGES, node), (node,))
            for node in _find_affected_nodes(incident, index)
        ]
        episode.failures += periods
    if entry.kind is IncidentKind.AWAY:
        episode.offline.append(Period(entry.at, min(period.until for period in periods)))
    elif entry.kind is IncidentKind.NO_QUORUM:
        ends = frozenset({IncidentKind.QUORATE, IncidentKind.OFF})
        periods = [Period(entry.at, _find_end(incident, index, ends))]
        episode.without_quorum += periods
    elif entry.kind is IncidentKind.QUORATE:
        episode.without_quorum.append(
            Period(max(episode.since, entry.at - entry.seconds), entry.at)
        )
    episode.until = max(episode.until, entry.at, *(period.until for period in periods))


def _find_affected_nodes(incident: Incident, index: int) -> tuple[int, ...]:
    """Return the nodes of a cause. For a split, leave out the side that continued with quorum."""
    entry, *following = incident.timeline[index : index + 2]
    if entry.kind is not IncidentKind.SPLIT or not following:
        return entry.nodes
    quorate = following[0].nodes if following[0].kind is IncidentKind.QUORATE else ()
    return tuple(node for node in entry.nodes if node not in quorate) or entry.nodes


def _find_end(
    incident: Incident, index: int, kinds: frozenset[IncidentKind], node: int | None = None
) -> float:
    """Return the time of the next entry of one of `kinds` about `node`, or the incident's end."""
    for position in range(index + 1, len(incident.timeline)):
        entry = incident.timeline[position]
        if entry.kind in kinds and (node is None or node in entry.nodes):
            return entry.at
    return inf if incident.ended is None else max(incident.ended, incident.timeline[-1].at)
