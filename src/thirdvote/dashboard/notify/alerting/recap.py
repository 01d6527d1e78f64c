"""Pick the few entries of a cluster's history that a message mentions, and word them."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

from thirdvote.api.shapes import ClusterView
from thirdvote.core.model.node_names import format_nodes_of, names_by_id
from thirdvote.core.model.reasons import TimeFormatter
from thirdvote.core.portable.grammar import is_or_are
from thirdvote.explain.advice.offline_texts import was_or_were
from thirdvote.explain.health.cluster_health import list_nodes_by_id
from thirdvote.explain.history import incidents
from thirdvote.explain.history.incidents import IncidentKind, TimelineEntry
from thirdvote.explain.history.states import SETTLE_TIME_S
from thirdvote.explain.history.texts import IMMEDIATE_THRESHOLD_S, format_length, format_title

Timeline = Sequence[TimelineEntry]

# A Proxmox VE node with HA guests fences itself after this long without quorum.
WATCHDOG_S = 60.0

_CAUSES = incidents.LOSSES | {IncidentKind.OFF, IncidentKind.AWAY, IncidentKind.SPLIT}
_OUTAGE_CAUSES = _CAUSES | incidents.ARBITRATOR_ABSENCES
_QUORUM_CHANGES = incidents.QUORUM_LOSSES | {IncidentKind.QUORATE}
_DEPARTURES = incidents.FAILURES | {IncidentKind.SHUT_DOWN, IncidentKind.OFF, IncidentKind.SPLIT}

# History's words for these would be wrong in front of "at 03:10".
_TEXTS = {
    IncidentKind.AWAY: "the arbitrator lost contact with {}",
    IncidentKind.UNSEEN: "the arbitrator found {} offline",
    IncidentKind.BACK: "{} came back",
    IncidentKind.REUNITED: "{} regained contact",
}


def select_entries(timeline: Timeline, since: float) -> list[TimelineEntry]:
    """Return the entries that explain alerts which began at `since`, the most important first."""
    causes = [entry for entry in timeline if entry.kind in _CAUSES]
    # An incident lasts for as long as a node is off, so it can include failures of weeks ago.
    causes = [entry for entry in causes if (entry.until or inf) >= since] or causes[-1:]
    # The reboot of a fenced node is part of its split. A failure that has cost quorum is not.
    outages = (entry.at for entry in timeline if entry.kind in incidents.QUORUM_LOSSES)
    last_outage_at = max(outages, default=-inf)
    splits = [entry for entry in causes if entry.kind is IncidentKind.SPLIT]
    for split in (entry for entry in splits if entry.at >= last_outage_at):
        causes = [entry for entry in causes if not _has_ended_within(entry, split)]
    if not causes:
        return []
    latest = max(causes, key=lambda entry: (entry.is_problem, entry.at))
    lasting = [entry for entry in causes if entry.until == inf and entry is not latest]
    later = timeline[timeline.index(latest) :]
    outcomes = [entry for entry in later if entry.kind not in _OUTAGE_CAUSES | _QUORUM_CHANGES]
    # After a second loss, it would be unclear which one the duration is about.
    changes = [entry for entry in later if entry.kind in _QUORUM_CHANGES]
    regained = [entry for entry in changes if entry.kind is IncidentKind.QUORATE]
    is_clear = regained and regained == changes[-1:]
    took_time = is_clear and regained[0].seconds >= IMMEDIATE_THRESHOLD_S
    absences = _find_absences_of_arbitrator(timeline, latest)
    return [latest, *absences[-1:], *lasting[-1:], *outcomes[-1:], *(regained if took_time else [])]


def _find_absences_of_arbitrator(timeline: Timeline, entry: TimelineEntry) -> list[TimelineEntry]:
    """Return the arbitrator's absences in the outage at whose end a node was found missing."""
    if not entry.was_found and entry.kind is not IncidentKind.UNSEEN:
        return []
    outages = (other for other in timeline if other.kind in incidents.QUORUM_LOSSES)
    starts = [
        outage.at
        for outage in outages
        if outage.at <= entry.at < (outage.until or inf) + SETTLE_TIME_S
    ]
    absences = (other for other in timeline if other.kind in incidents.ARBITRATOR_ABSENCES)
    return [other for other in absences if min(starts, default=inf) <= other.at <= entry.at]


def has_reunion(timeline: Timeline, outage_at: float = inf) -> bool:
    """Return whether the nodes were probably apart, and all that left before an outage are back."""
    departures = [entry for entry in timeline if entry.kind in _DEPARTURES]
    if departures and all(entry.ends_in_removal for entry in departures):
        return False
    if any(entry.until == inf and entry.at < outage_at for entry in departures):
        return False
    # If all nodes vanish at once, only a loss of quorum shows that they were apart.
    return bool(departures) or any(entry.kind in incidents.QUORUM_LOSSES for entry in timeline)


def _has_ended_within(entry: TimelineEntry, split: TimelineEntry) -> bool:
    # A node rejoins its ring a moment before it connects.
    ends_before = (split.until or inf) + SETTLE_TIME_S
    return split.at < entry.at and (entry.until or inf) < ends_before


def describe_entry(view: ClusterView, entry: TimelineEntry, format_time: TimeFormatter) -> str:
    """Return a clause such as "pve2 crashed at 03:10", or "pve1 regained quorum after 8 s"."""
    text = format_title(entry, names_by_id(view.names))
    if entry.kind is IncidentKind.QUORATE:
        return text
    if entry.kind in _TEXTS:
        text = _TEXTS[entry.kind].format(format_nodes_of(view, entry.nodes))
    comma = "," if "," in text else ""
    doubt = "" if entry.is_dated else " or later"
    # The text for `UNSEEN` already says that this is when it was found.
    if entry.was_found and entry.kind is not IncidentKind.UNSEEN:
        doubt = " or earlier"
    return f"{text}{comma} at {format_time(entry.at)}{doubt}"


def format_past_title(name: str, view: ClusterView, entry: TimelineEntry) -> str:
    """Return the title for a failure or a loss of quorum that has ended."""
    if entry.kind in incidents.QUORUM_LOSSES:
        verb = "may have had" if entry.kind is IncidentKind.QUORUM_UNKNOWN else "had"
        return f"{name} {verb} no quorum for {format_length(entry)}"
    title = f"{name}: {format_nodes_of(view, entry.nodes)} {was_or_were(entry.nodes)} offline"
    if entry.ends_in_removal:
        return f"{title}, and {was_or_were(entry.nodes)} removed from the cluster"
    # A shared entry has the length of its first node, and an unseen failure has no known start.
    if len(entry.nodes) == 1 and entry.kind is not IncidentKind.UNSEEN:
        title += f" for {format_length(entry)}"
    is_back = all(list_nodes_by_id(view).get(node) for node in entry.nodes)
    return f"{title}, and {is_or_are(entry.nodes)} back" if is_back else title


def explain_past_entry(
    view: ClusterView, timeline: Timeline, entry: TimelineEntry, format_time: TimeFormatter
) -> list[str]:
    """Return a clause about the cause of a failure or an outage, and any about its effect."""
    if entry.kind not in (IncidentKind.NO_QUORUM, IncidentKind.QUORUM_UNKNOWN):
        return [describe_entry(view, entry, format_time)]
    near = [other for other in timeline if abs(other.at - entry.at) < SETTLE_TIME_S]
    cause = next((other for other in reversed(near) if other.kind in _OUTAGE_CAUSES), entry)
    text = describe_entry(view, cause, format_time)

    absences = incidents.FAILURES | {IncidentKind.SHUT_DOWN}
    earlier = [other for other in timeline if other.at <= cause.at < (other.until or 0.0)]
    certain = [other for other in earlier if cause.is_dated or other.is_exact]
    absent = {node for other in certain if other.kind in absences for node in other.nodes}
    if absent := absent.difference(cause.nodes):
        text += f", while {format_nodes_of(view, absent)} {was_or_were(absent)} offline"

    if view.cluster is None or not view.cluster.needs_ha_warnings or entry.seconds < WATCHDOG_S:
        return [text]
    running = list_nodes_by_id(view).keys() - absent
    if entry.is_exact and len(running) == 1 and cause.kind in incidents.ARBITRATOR_ABSENCES:
        node = format_nodes_of(view, running)
        return [text, f"if {node} has HA guests, it has probably restarted itself"]
    return [text, "nodes with HA guests may have restarted themselves"]
