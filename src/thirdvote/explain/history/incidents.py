"""Read a cluster's record as entries: what failed, who had quorum when, and how it ended.

An *entry* is a change of state. An *incident* is a run of entries whose periods overlap. If one
node is off for a month, and the other one fails twice in that time, `list_incidents` returns two
incidents. `list_all_incidents` also counts planned shutdowns, and returns a single one.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from itertools import pairwise
from math import inf
from typing import NamedTuple

from thirdvote.core.model.event_details import OperatorAction
from thirdvote.explain.history.states import (
    IN_RING,
    MIN_REPORTED_OUTAGE_S,
    NOT_ABSENT,
    PLANNED,
    SETTLE_TIME_S,
    UNDATED_ABSENCES,
    Arbitrator,
    Bound,
    NodeState,
    Presence,
    Quorum,
    Record,
    Run,
    find_node_runs,
    find_runs,
)
from thirdvote.explain.rules.cluster_state import JOIN_GRACE_S

# While corosync.conf changes, the nodes disagree on who is configured for less than this.
MIN_REMOVAL_S = 2.0

# Nodes that change in the same way within this time share one entry. They are not missed at the
# same moment, because each has its own heartbeat.
GROUPING_WINDOW_S = 15.0

# A longer time without quorum is an outage, not a failover.
MAX_FAILOVER_S = 60.0

# After a shutdown of all nodes, the first to start may have to wait for another one. A longer wait
# than the difference between two boots is an incident.
MAX_WAIT_AFTER_START_S = 300.0

# An incident that begins within this time after an identical one is shown as its recurrence.
RECURRENCE_WINDOW_S = 3_600.0


class IncidentKind(Enum):
    """What an entry reports, and its text. Those about an absent node are named after its state."""

    LOST = "{nodes} lost power or {its} network connection"
    SHUT_DOWN = "{nodes} {was} shut down"
    CRASHED = "{nodes} stopped responding (a crash or a network fault)"
    UNSEEN = "{nodes} went offline for an unknown reason"
    NO_COROSYNC = "{nodes} lost {its} network connection, or {its} Corosync stopped"
    NO_DAEMON = "corosync-qdevice was not connected on {nodes}"
    HANGS = "corosync-qdevice did not answer on {nodes} (a hang or a network fault)"
    CUT_OFF = "{nodes} lost {its} connection to the arbitrator"
    STOPPING = "corosync-qdevice was stopped on {nodes}"
    OFF = "{nodes} {was} shut down, or {its} {daemon} {was} stopped"
    AWAY = "{nodes} could not reach the arbitrator"
    BACK = "{nodes} {is} back"
    REMOVED = "{nodes} {was} removed from the cluster"
    RECONNECTED = "{nodes} reached the arbitrator again"
    SPLIT = "{nodes} lost contact with the others"
    REUNITED = "{nodes} can reach the others again"
    # The arbitrator's absence is listed only if it may have cost quorum.
    ARBITRATOR_STOPPED = "the arbitrator was stopped"
    ARBITRATOR_PAUSED = "the arbitrator was paused"
    ARBITRATOR_FAILED = "the arbitrator failed"
    NO_QUORUM = "the cluster lost quorum"
    QUORUM_UNKNOWN = "the cluster may have lost quorum"
    WAITING = "the cluster waited for quorum"
    # A wait after a start that is too short for an incident, but may have caused a warning.
    WAITED = "{nodes} waited {length} for quorum"
    QUORATE = "{nodes} kept quorum"
    RECURRED = "the same thing happened again"
    UNRECORDED = "the record breaks off"
    RELEASED = "an administrator declared {nodes} off"
    TOOK_OVER = "an administrator completed a takeover on {nodes}"
    LINK_DOWN = "link {link} between {nodes} went down"
    LINK_BACK = "link {link} is back"
    LINK_REMOVED = "link {link} was removed"


# The ways in which a node can drop out of the ring without a clean shutdown.
FAILURES = frozenset(
    {IncidentKind.LOST, IncidentKind.UNSEEN, IncidentKind.CRASHED, IncidentKind.NO_COROSYNC}
)

_PLANNED_KINDS = frozenset(IncidentKind[state.name] for state in PLANNED)

# The ways in which a node can be absent while another one reports on it.
LOSSES = FAILURES | {IncidentKind.SHUT_DOWN} | {IncidentKind[state.name] for state in IN_RING}

QUORUM_LOSSES = frozenset(
    {IncidentKind.NO_QUORUM, IncidentKind.QUORUM_UNKNOWN, IncidentKind.WAITING}
)

_KINDS_BY_ACTION = {
    OperatorAction.RELEASE: IncidentKind.RELEASED,
    OperatorAction.TAKE_OVER: IncidentKind.TOOK_OVER,
}
INTERVENTIONS = frozenset(_KINDS_BY_ACTION.values())

_KINDS_BY_ARBITRATOR_STATE = {
    Arbitrator.STOPPED: IncidentKind.ARBITRATOR_STOPPED,
    Arbitrator.PAUSED: IncidentKind.ARBITRATOR_PAUSED,
    Arbitrator.LEADERLESS: IncidentKind.ARBITRATOR_FAILED,
    Arbitrator.CRASHED: IncidentKind.ARBITRATOR_FAILED,
}
ARBITRATOR_ABSENCES = frozenset(_KINDS_BY_ARBITRATOR_STATE.values())


class TimelineEntry(NamedTuple):
    """One line in the timeline of an incident."""

    at: float
    kind: IncidentKind
    nodes: tuple[int, ...] = ()
    # How long the state has lasted. For `QUORATE`, how long quorum had been missing.
    seconds: float = 0.0
    # When the state ended, or `inf` while it lasts. None if the entry itself reports an end.
    until: float | None = None
    # False if `seconds` is only an upper limit.
    is_exact: bool = True
    # False if the state may have begun after `at`.
    is_dated: bool = True
    # For `RECURRED`.
    occurrences: int = 1
    # For `QUORATE` and `SPLIT`: whether an earlier entry reports the loss of quorum or contact.
    follows_loss: bool = False
    # For a loss of quorum and its end: how well the failure that began it is dated. It is also
    # `LOWER` for any state whose beginning or end was not seen.
    bound: Bound = Bound.EXACT
    # Whether the state was only found at `at`, and may have begun earlier.
    was_found: bool = False
    # Whether a gap begins at `until`, so that the state may have lasted longer.
    is_cut_short: bool = False
    # Whether the absence ended because the node was removed from the cluster, and did not return.
    ends_in_removal: bool = False
    # For a shutdown that took too long: the limit at that time, and how long after `at` that was.
    exceeded_limit_s: int | None = None
    overdue_after_s: float = 0.0
    # For the entries about a link.
    link: int | None = None

    @property
    def is_planned(self) -> bool:
        return self.kind in _PLANNED_KINDS

    @property
    def is_shutdown(self) -> bool:
        """Whether this counts as one shutdown. A slow one has a further entry for its beginning."""
        return self.is_planned and (self.kind is not IncidentKind.STOPPING or self.until == inf)

    @property
    def is_problem(self) -> bool:
        return self.until is not None and not self.is_planned


@dataclass(frozen=True, slots=True)
class Incident:
    """A period during which a node was absent, the nodes were split, or none had quorum."""

    began: float
    # None while the incident is ongoing.
    ended: float | None
    timeline: tuple[TimelineEntry, ...]

    @property
    def is_planned(self) -> bool:
        """Whether nodes were only shut down, and no running node was left without quorum."""
        return not any(entry.is_problem for entry in self.timeline)

    def is_routine(self, may_be_off: Collection[int]) -> bool:
        """Return whether nothing happened except clean shutdowns of nodes that may be off."""
        if any(entry.exceeded_limit_s is not None for entry in self.timeline):
            return False
        nodes = {node for entry in self.timeline if entry.is_planned for node in entry.nodes}
        return self.is_planned and nodes.issubset(may_be_off)

    @property
    def bound(self) -> Bound:
        """How the time from `began` to `ended` relates to the true length."""
        cause = next((entry for entry in self.timeline if entry.at >= self.began), None)
        is_cut_short = any(entry.is_cut_short and entry.is_problem for entry in self.timeline)
        # The repair of a link is reported just as late as its failure.
        began_earlier = cause is not None and cause.was_found and cause.link is None
        return Bound.LOWER if is_cut_short or began_earlier else Bound.EXACT

    @property
    def main_problem(self) -> TimelineEntry:
        """The entry that names the incident: its first problem, unless that would mislead."""
        problems = [entry for entry in self.timeline if entry.is_problem]
        first = problems[0]
        if self.ended is not None and first.kind not in ARBITRATOR_ABSENCES:
            return first
        # A node can stay down for long after the first problem has ended.
        ends_at = max(entry.until or -inf for entry in problems)
        lasting = [entry for entry in problems if entry.until == ends_at]
        causes = [entry for entry in lasting if entry.kind not in QUORUM_LOSSES | INTERVENTIONS]
        if self.ended is not None:
            causes = [entry for entry in causes if entry.seconds > entry.at - self.began]
        affected = {node for entry in causes for node in entry.nodes}
        is_still_true = bool(first.nodes) and affected.issuperset(first.nodes)
        return first if is_still_true or not causes else causes[0]

    @property
    def outages(self) -> list[TimelineEntry]:
        """The losses of quorum that still last, or may have lasted longer than a failover."""
        losses = (entry for entry in self.timeline if entry.kind in QUORUM_LOSSES)
        return [entry for entry in losses if entry.until == inf or entry.seconds >= MAX_FAILOVER_S]

    @property
    def failover(self) -> TimelineEntry | None:
        """The last entry in which other nodes regained quorum by themselves after a failure."""
        failover = None
        is_node_lost = False
        for entry in self.timeline:
            is_quick = entry.is_exact and entry.seconds < MAX_FAILOVER_S
            if entry.kind is IncidentKind.QUORATE and is_quick and is_node_lost:
                failover = entry
            if entry.kind is not IncidentKind.NO_QUORUM:
                is_node_lost = entry.kind in FAILURES
        return failover


def list_entries(record: Record) -> list[TimelineEntry]:
    """Return an entry for each change and each intervention, oldest first."""
    resumptions = _list_resumptions(record)
    entries = [
        *_describe_kept_quorum(record),
        *_describe_nodes(record, resumptions),
        *_describe_splits(record, resumptions),
    ]
    for at, action, node in record.interventions:
        entries.append(TimelineEntry(at, _KINDS_BY_ACTION[action], (node,), until=at))
    for run in find_runs(record.states, lambda state: state.may_lack_quorum):
        if run.value:
            entries += _describe_quorum_loss(run, record)
    gaps_since = {state.at for state in record.states if state.is_gap}
    entries = [
        entry._replace(is_cut_short=True, bound=Bound.LOWER)
        if entry.until in gaps_since and entry.at != entry.until
        else entry
        for entry in entries
    ]
    entries += [TimelineEntry(at, IncidentKind.UNRECORDED) for at in gaps_since]
    # The sort is stable, so a cause stays ahead of its consequence.
    return sorted(
        (entry for entry in entries if _is_reliable(entry, record)), key=lambda entry: entry.at
    )


def _is_reliable(entry: TimelineEntry, record: Record) -> bool:
    """Return whether an entry is not just an effect of the events that were left out."""
    return entry.kind in INTERVENTIONS or (entry.until or entry.at) >= record.complete_since


def _list_resumptions(record: Record) -> list[float]:
    """Return the times at which a node reported after a gap, or after a long blind period."""
    return [
        run.until
        for run in find_runs(record.states, lambda state: bool(state.reports))
        if not run.value
        and (run.length_s(record.now) >= SETTLE_TIME_S or any(state.is_gap for state in run.states))
    ]


def _is_first_sight(at: float, resumptions: Sequence[float]) -> bool:
    """Return whether the nodes were still reconnecting at a time, one after the other."""
    index = bisect_right(resumptions, at)
    return index > 0 and at < resumptions[index - 1] + GROUPING_WINDOW_S


def list_all_incidents(record: Record) -> list[Incident]:
    """Return the incidents, including planned ones, oldest first."""
    return list_incidents(record, list_entries(record), with_planned=True)


def to_clock_times(record: Record, entry: TimelineEntry) -> TimelineEntry:
    """Move an entry to the time that the wall clock showed when it began."""
    shift_s = record.to_clock_time(entry.at) - entry.at
    if not shift_s:
        return entry
    until = None if entry.until is None else entry.until + shift_s
    return entry._replace(at=entry.at + shift_s, until=until)


def _describe_nodes(record: Record, resumptions: Sequence[float]) -> Iterator[TimelineEntry]:
    for node, runs in find_node_runs(record.states).items():
        overruns = [overrun for overrun in record.overruns if overrun.node == node]
        for previous, run, following in zip([None, *runs], runs, [*runs[1:], None], strict=False):
            if run.value is Presence.CONNECTED and previous and previous.value not in NOT_ABSENT:
                kind = IncidentKind.BACK if _has_rejoined(run) else IncidentKind.RECONNECTED
                was_found = kind is IncidentKind.BACK and _may_have_returned_unseen(node, previous)
                yield TimelineEntry(run.since, kind, (node,), was_found=was_found)
            elif run.value not in NOT_ABSENT:
                kind = IncidentKind[run.value.name]
                seconds = run.length_s(record.now)
                is_exact = not any(node in state.maybe_back for state in run.states)
                entry = TimelineEntry(run.since, kind, (node,), seconds, run.until, is_exact)
                was_unknown = previous is None or previous.value is Presence.UNKNOWN
                follows_gap = run.before is not None and run.before.is_gap
                if follows_gap or (was_unknown and _is_first_sight(run.since, resumptions)):
                    entry = entry._replace(was_found=True, bound=Bound.LOWER)
                for overrun in overruns:
                    if entry.is_planned and run.since <= overrun.at < run.until:
                        entry = entry._replace(
                            exceeded_limit_s=overrun.limit_s, overdue_after_s=overrun.at - run.since
                        )
                if following is not None and _is_removal(node, following):
                    yield entry._replace(ends_in_removal=True)
                    yield TimelineEntry(run.until, IncidentKind.REMOVED, (node,))
                else:
                    yield entry


def _is_removal(node: int, run: Run[NodeState]) -> bool:
    """Return whether a run begins because a witness no longer has the node in its configuration."""
    first = run.states[0]
    is_unlisted = bool(first.reports) and node not in first.nodes
    return is_unlisted and run.until - run.since >= MIN_REMOVAL_S


def _may_have_returned_unseen(node: int, absence: Run[NodeState]) -> bool:
    """Return whether the arbitrator was down since a witness last missed a node."""
    for state in reversed(absence.states):
        if state.reports and node not in state.reachable:
            return False
        if node in state.maybe_back and state.arbitrator is not Arbitrator.RUNNING:
            return True
    return False


def _has_rejoined(connection: Run[NodeState]) -> bool:
    """Return whether a node that has connected was soon in one ring with all other witnesses."""
    if connection.states[0].split:
        return False  # The end of the split has an entry of its own.
    for state in connection.states:
        rings = {report.members for report in state.reports.values()}
        if len(rings) == 1:
            return state.at < connection.since + JOIN_GRACE_S
    return False


def _describe_splits(record: Record, resumptions: Sequence[float]) -> Iterator[TimelineEntry]:
    interrupted: frozenset[int] = frozenset()
    for run in find_runs(record.states, lambda state: state.split):
        if not run.value:
            # Nodes that have not met since a split do not lose contact again when one starts.
            earlier = frozenset() if run.before is None else run.before.split
            rings = (report.members for state in run.states for report in state.reports.values())
            have_met = any(earlier <= ring and len(ring) > 1 for ring in rings)
            interrupted = frozenset() if have_met else earlier
            continue
        nodes = tuple(sorted(run.value))
        split = TimelineEntry(run.since, IncidentKind.SPLIT, nodes, until=run.until)
        were_together = run.before is not None and any(
            run.value <= report.members and len(report.members) > 1
            for report in run.before.reports.values()
        )
        was_found = not were_together and _is_first_sight(run.since, resumptions)
        yield split._replace(follows_loss=run.value == interrupted, was_found=was_found)
        # A split also ends when one side is shut down.
        if run.after is not None and not run.after.split and run.value <= run.after.reachable:
            yield TimelineEntry(run.until, IncidentKind.REUNITED, nodes)


def _describe_kept_quorum(record: Record) -> Iterator[TimelineEntry]:
    """Yield the all-clear for each time that the nodes only could not reach the arbitrator."""
    for state, following in pairwise(record.states):
        is_reconnection = following.reports and not state.reports
        if is_reconnection and state.quorate and Presence.AWAY in state.nodes.values():
            yield TimelineEntry(following.at, IncidentKind.QUORATE, tuple(sorted(state.quorate)))


def _describe_quorum_loss(run: Run[bool], record: Record) -> Iterator[TimelineEntry]:
    first = run.states[0]
    seconds = run.length_s(record.now)
    is_exact = all(state.quorum is Quorum.NO for state in run.states)
    # Longer durations are shown in minutes, which hides a few seconds of doubt.
    bound = first.bound if seconds < MAX_FAILOVER_S else Bound.EXACT
    was_seen = all(state.reports for state in run.states)
    had_quorum = frozenset() if run.before is None else run.before.quorate

    kind = IncidentKind.NO_QUORUM
    is_refused = run.after is None and run.states[-1].is_waiting
    limit_s = SETTLE_TIME_S if was_seen and not is_refused else MIN_REPORTED_OUTAGE_S
    if first.quorum is Quorum.UNKNOWN:
        kind = IncidentKind.QUORUM_UNKNOWN
    elif not had_quorum:
        kind = IncidentKind.WAITING
        needed_help = any(run.since <= at <= run.until for at, _, _ in record.interventions)
        ended_by_itself = run.after is not None and was_seen and not needed_help
        limit_s = MAX_WAIT_AFTER_START_S if ended_by_itself else MIN_REPORTED_OUTAGE_S

    is_reported = seconds >= limit_s
    if kind is IncidentKind.NO_QUORUM and _is_dropout(run):
        is_reported = True
        # Durations are shown in whole seconds, and "0 s" would deny the loss.
        seconds = max(seconds, 1.0)
    if is_reported:
        for state in run.states:
            if cause := _KINDS_BY_ARBITRATOR_STATE.get(state.arbitrator):
                is_dated = state.arbitrator is not Arbitrator.CRASHED
                yield TimelineEntry(state.at, cause, until=state.at, is_dated=is_dated)
        # A node that needs the vote loses quorum with its connection. Others may lose it later.
        needed_vote = run.before is not None and run.before.needs_vote
        is_dated = bool(first.reports) or (needed_vote and first.arbitrator not in UNDATED_ABSENCES)
        loss = TimelineEntry(
            run.since, kind, (), seconds, run.until, is_exact, is_dated, bound=bound
        )
        if run.before is not None and run.before.is_gap:
            bound = Bound.LOWER
            loss = loss._replace(was_found=True, bound=bound)
        yield loss
    elif kind is IncidentKind.WAITING and seconds >= SETTLE_TIME_S:
        yield TimelineEntry(run.since, IncidentKind.WAITED, tuple(sorted(first.reports)), seconds)

    quorate = frozenset() if run.after is None else run.after.quorate
    departed = had_quorum - quorate if was_seen else frozenset()
    if quorate and (is_reported or departed) and kind is not IncidentKind.QUORUM_UNKNOWN:
        if not is_reported and all(first.nodes.get(node) in PLANNED for node in departed):
            # After a clean shutdown, Corosync keeps its quorum while it waits for the vote.
            seconds = 0.0
        nodes = tuple(sorted(quorate))
        regained = TimelineEntry(run.until, IncidentKind.QUORATE, nodes, seconds, is_exact=is_exact)
        yield regained._replace(follows_loss=is_reported, bound=bound)


def _is_dropout(run: Run[bool]) -> bool:
    """Return whether a fault has interrupted the vote, and a node has confirmed its loss of quorum.

    Unlike a restart, such a fault is likely to recur, so it is listed however brief it was.
    """
    first = run.states[0]
    is_fault = first.noticed_at is not None or first.arbitrator in UNDATED_ABSENCES
    if not (is_fault and run.before and run.after and run.before.needs_vote):
        return False
    reports = (state.reports.get(node) for state in run.states for node in run.before.quorate)
    return any(report and report.is_quorate is False for report in reports)


def list_incidents(
    record: Record, entries: Iterable[TimelineEntry], *, with_planned: bool = False
) -> list[Incident]:
    """Group entries into incidents. Each timeline begins with the nodes that were already off."""
    # When each incident began and ended, and its entries.
    groups: list[tuple[float, float, list[TimelineEntry]]] = []
    shutdowns: dict[tuple[int, ...], TimelineEntry] = {}
    for entry in entries:
        until = entry.until if with_planned or not entry.is_planned else None
        # Quorum follows a moment after the return of a node.
        since = entry.at - entry.seconds if entry.kind is IncidentKind.QUORATE else entry.at
        if groups and since <= groups[-1][1]:
            began, ended, timeline = groups[-1]
            _add_entry(timeline, entry)
            groups[-1] = (began, max(ended, until or entry.at), timeline)
        elif until is not None:
            still_off = sorted(off for off in shutdowns.values() if (off.until or 0) > entry.at)
            groups.append((entry.at, until, [*still_off, entry]))
        if entry.is_planned:
            shutdowns[entry.nodes] = entry

    incidents = []
    for began, ended, timeline in groups:
        # Only an old intervention is left of it, and later incidents may have been left out.
        if ended < record.complete_since:
            continue
        shift_s = record.to_clock_time(began) - began
        moved = tuple(to_clock_times(record, entry) for entry in timeline)
        ended_at = None if ended == inf else ended + shift_s
        incidents.append(Incident(began + shift_s, ended_at, moved))
    return incidents


def _add_entry(timeline: list[TimelineEntry], entry: TimelineEntry) -> None:
    """Append an entry, or merge it with the same change of another node."""
    for index in reversed(range(len(timeline))):
        other = timeline[index]
        if _get_likeness(other) == _get_likeness(entry) and entry.at < other.at + GROUPING_WINDOW_S:
            if entry.kind is IncidentKind.QUORATE or not set(entry.nodes) - set(other.nodes):
                break
            timeline[index] = other._replace(nodes=tuple(sorted({*other.nodes, *entry.nodes})))
            return
        # Quorum can return between two nodes, but a loss after a failover is a separate one.
        if (other.kind, entry.kind) != (IncidentKind.QUORATE, IncidentKind.BACK):
            break
    timeline.append(entry)


def _get_likeness(entry: TimelineEntry) -> tuple[object, ...]:
    """Return what the entries of several nodes must have in common to be merged."""
    return entry.kind, entry.was_found, entry.ends_in_removal, entry.exceeded_limit_s


def merge_recurrences(
    separate: Iterable[Incident], complete_since: float = -inf
) -> tuple[Incident, ...]:
    """Merge each run of identical incidents into one. Their durations may differ.

    Incidents before the Unix time `complete_since` may be missing from `separate`.
    """
    merged: list[Incident] = []
    first_timeline: tuple[TimelineEntry, ...] = ()
    count = 0
    for incident in separate:
        follows_soon = (
            bool(merged) and incident.began < (merged[-1].ended or 0.0) + RECURRENCE_WINDOW_S
        )
        # An incident that borders on a gap is not known to be over, or to be a new one.
        has_ended = incident.ended is not None and incident.bound is Bound.EXACT
        if follows_soon and has_ended and _outline(incident.timeline) == _outline(first_timeline):
            count += 1
            recurrence = TimelineEntry(incident.began, IncidentKind.RECURRED, occurrences=count)
            if merged[-1].began < complete_since + RECURRENCE_WINDOW_S:
                recurrence = recurrence._replace(bound=Bound.LOWER)
            timeline = (*first_timeline, recurrence)
            merged[-1] = replace(merged[-1], ended=incident.ended, timeline=timeline)
        else:
            merged.append(incident)
            first_timeline = incident.timeline
            count = 1
    return tuple(merged)


def _outline(timeline: Sequence[TimelineEntry]) -> list[tuple[IncidentKind, tuple[int, ...]]]:
    """Return a timeline without its times, for comparison."""
    return [(entry.kind, entry.nodes) for entry in timeline]
