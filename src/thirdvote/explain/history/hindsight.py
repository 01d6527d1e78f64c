"""Correct replayed states with what later states show.

Each blind period is judged by its two ends. The first row that applies gives its quorum:

    Before and after                                        Quorum
    The same ring, which has a majority or kept its vote    yes
    All nodes were shut down, and no ring is the same       not needed
    The vote was needed at both ends                        no, or partly (see `_is_certain`)
    The vote was needed at one end                          partly
    Anything else                                           unknown

Nodes that stop their daemons during a split do not count as shut down here. No node witnesses such
a stop, and restarting the daemons is an obvious attempt at a repair.

Then the states that a node merely passes through are removed. For example, a node that loses power
first seems cut off from the arbitrator, until the others notice that it is gone.

Times can be inexact. The dashboard notes only hourly that the arbitrator runs, so a crash can be
up to an hour later than recorded. A group of arbitrators is assumed to change its leader within
seconds. If the clock is set forward, the jump adds to the length of an ongoing incident.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import zip_longest

from thirdvote.core.settings import RECONNECT_GRACE_S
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
    Run,
    State,
    find_node_runs,
    find_runs,
)
from thirdvote.explain.rules.cluster_state import MAX_DAEMON_START_S, MAX_SHUTDOWN_S, OutageCause

# If all nodes are back this quickly, they have only reconnected.
MAX_RECONNECT_S = 5.0

# All running nodes connect within this time after the arbitrator starts. In a group, each may first
# try the address of a host that is off.
MAX_RECONNECT_AFTER_START_S = 120.0

# A stopped daemon that is back this quickly was only restarted, as by `tune` or an upgrade.
MAX_DAEMON_RESTART_S = 15.0

# A node usually leaves its ring within this time after the stop of its daemon. If it takes longer,
# the daemon may have been stopped for another reason, so the two are listed separately.
USUAL_SHUTDOWN_S = 100.0

# Corosync's ring number grows by 4 with each new ring, and by 1 more with a reboot.
TWO_RINGS = 8

_FAILURES = frozenset(OutageCause) - IN_RING - PLANNED

# What a state turns out to have been if the node is still in the same ring afterwards.
_STATES_OF_SURVIVORS: dict[NodeState, NodeState] = {
    Presence.UNKNOWN: Presence.RUNNING,
    Presence.OFF: Presence.STOPPING,
    OutageCause.LOST: OutageCause.CUT_OFF,
    OutageCause.NO_COROSYNC: OutageCause.CUT_OFF,
}


def correct(states: Sequence[State], now: float) -> None:
    """Correct the states in place. The first one must have a witness."""
    periods = find_runs(states, lambda state: bool(state.reports))
    for earlier, blind, seen in zip_longest(periods[:-1:2], periods[1::2], periods[2::2]):
        _judge_blind_period(earlier, blind, seen, now)

    for node, runs in find_node_runs(states).items():
        settled: NodeState = Presence.UNKNOWN
        for previous, run, following in zip([None, *runs], runs, [*runs[1:], None], strict=False):
            was_connected = previous is not None and previous.value is Presence.CONNECTED
            settled = _settle(run, settled, following, now, was_connected=was_connected)
            if settled is not run.value:
                for state in run.states:
                    state.nodes[node] = settled

    for split in find_runs(states, lambda state: state.split):
        _correct_split(split, now)


def postpone_quorum_losses(states: Sequence[State]) -> Iterator[State]:
    """Yield the states, with quorum lasting through a silence if the node has stayed in its ring.

    Such a node was running, and kept the vote until its connection timed out.
    """
    for run in find_runs(states, lambda state: state.may_lack_quorum):
        lost_at = run.states[0].noticed_at or run.since
        if not (run.value and run.before and run.after and run.since < lost_at <= run.until):
            yield from run.states
            continue
        rings = {report.ring_id for report in run.before.reports.values() if report.is_quorate}
        later = (report for state in (*run.states, run.after) for report in state.reports.values())
        if not any(report.ring_id and report.ring_id in rings for report in later):
            yield from run.states
            continue
        silent = [state for state in run.states if state.at < lost_at]
        for state in silent:
            yield replace(state, quorum=Quorum.YES, quorate=run.before.quorate, is_in_doubt=False)
        yield replace(silent[-1], at=lost_at, noticed_at=lost_at, bound=Bound.EXACT)
        yield from run.states[len(silent) :]


def _correct_split(run: Run[frozenset[int]], now: float) -> None:
    earlier = frozenset() if run.before is None else run.before.split
    follows_start = run.before is None or not run.value <= run.before.reachable
    if not run.value:
        # The side without quorum fences itself or is rebooted, which does not end the split.
        resumes = run.after is not None and run.after.split == earlier
        # After a clean shutdown, the incident was shown as over, and must stay so.
        was_stopped = any(run.states[0].nodes.get(node) in PLANNED for node in earlier)
        limit_s = SETTLE_TIME_S if was_stopped else MAX_SHUTDOWN_S
        is_reboot = resumes and run.length_s(now) < limit_s
        for state in run.states:
            absences = {state.nodes.get(node) for node in earlier - state.reachable}
            if not (absences if is_reboot else absences & _FAILURES):
                break
            state.split = earlier
    elif follows_start and run.value != earlier and run.length_s(now) < SETTLE_TIME_S:
        # Every node is briefly alone when it starts. If it is lost again instead of joining the
        # others, as on a bad link, the incident has not ended in between.
        outcomes = [] if run.after is None else [run.after.nodes.get(node) for node in run.value]
        if _FAILURES.isdisjoint(outcomes):
            for state in run.states:
                state.split = frozenset()


def _judge_blind_period(
    earlier: Run[bool], blind: Run[bool], seen: Run[bool] | None, now: float
) -> None:
    """Fill in a blind period. `earlier` and `seen` are the periods with a witness around it."""
    seen_again = [] if seen is None else seen.states
    before = blind.before
    after = blind.after
    assert before is not None
    old_rings = {(report.members, report.ring_id) for report in before.reports.values()}
    new_reports = [] if after is None else list(after.reports.values())
    survivors = frozenset(
        node
        for report in new_reports
        if report.ring_id and (report.members, report.ring_id) in old_rings
        for node in report.members
    )
    stopped = {node for node in before.reachable if blind.states[0].nodes.get(node) is Presence.OFF}
    daemonless = {node for node in stopped if _has_kept_running(node, blind, seen, now)}
    _correct_nodes(blind, survivors, daemonless, now)

    quorum = _judge_quorum(earlier, blind, seen_again, has_same_ring=bool(survivors))
    has_new_ring = bool(new_reports) and not survivors and all(ring_id for _, ring_id in old_rings)
    were_all_absent = any(NOT_ABSENT.isdisjoint(state.nodes.values()) for state in blind.states)
    # While a node is replaced, the only one left runs without the device, and its ring then grows.
    is_rebuilt = len(before.nodes) == 1 and bool(stopped)
    has_doubt = (has_new_ring or were_all_absent) and not is_rebuilt
    for state in blind.states:
        state.quorum = quorum
        state.is_in_doubt = quorum is Quorum.UNKNOWN and has_doubt
        if quorum is Quorum.YES:
            state.quorate = survivors

    if after is not None:
        # Nodes that return together connect one after the other.
        rings = (state.reachable for state in seen_again if state.at < after.at + MAX_RECONNECT_S)
        has_unseen_ring = after.sequence >= before.sequence + TWO_RINGS
        started = frozenset(before.nodes if has_unseen_ring else stopped.union(*rings))
        for state in _find_unobserved_states(blind, before):
            state.maybe_back = started - survivors


def _has_ended_in_split(seen: Run[bool]) -> bool:
    """Return whether the nodes were split when more than one was last known to be running."""
    splits = (state.split for state in reversed(seen.states) if len(state.reachable) > 1)
    return bool(next(splits, None))


def _has_kept_running(node: int, blind: Run[bool], seen: Run[bool] | None, now: float) -> bool:
    """Return whether the states after a blind period show that a node was not shut down in it."""
    later = [] if seen is None else seen.states
    rejoined = next((state for state in later if node in state.reachable), None)
    if blind.before is None or seen is None or rejoined is None:
        return False
    in_ring = find_runs(later, lambda state: state.nodes.get(node) in IN_RING)
    first_wait = next((run for run in in_ring if run.value and run.states[0] is rejoined), None)
    if first_wait and first_wait.length_s(min(seen.until, now)) > MAX_DAEMON_START_S:
        return blind.length_s(now) > SETTLE_TIME_S
    # A node that boots forms a ring of its own before it joins others.
    rings = (report for report in rejoined.reports.values() if {node} < report.members)
    has_joined_directly = any(
        0 < ring.sequence - blind.before.sequence < TWO_RINGS for ring in rings
    )
    return has_joined_directly and blind.length_s(now) > USUAL_SHUTDOWN_S


def _correct_nodes(
    blind: Run[bool], survivors: frozenset[int], daemonless: set[int], now: float
) -> None:
    grace_s = RECONNECT_GRACE_S if blind.after is None else MAX_RECONNECT_AFTER_START_S
    away = [node for node, value in blind.states[0].nodes.items() if value is Presence.AWAY]
    for run in find_runs(blind.states, lambda state: state.arbitrator):
        length_s = run.length_s(min(blind.until, now))
        is_overdue = run.value is Arbitrator.RUNNING and length_s >= grace_s
        for state in run.states:
            for node, value in state.nodes.items():
                if value is Presence.UNKNOWN and is_overdue:
                    state.nodes[node] = Presence.AWAY
                elif node in survivors:
                    revised = _STATES_OF_SURVIVORS.get(value, value)
                    state.nodes[node] = OutageCause.CUT_OFF if away == [node] else revised
                elif value is Presence.OFF and node in daemonless:
                    state.nodes[node] = OutageCause.NO_DAEMON


def _judge_quorum(
    earlier: Run[bool], blind: Run[bool], seen_again: Sequence[State], *, has_same_ring: bool
) -> Quorum:
    assert blind.before is not None
    was_needed = blind.before.needs_vote
    is_needed = blind.after is not None and blind.after.needs_vote
    if has_same_ring and (not was_needed or _has_kept_vote(blind.before, seen_again)):
        return Quorum.YES
    is_planned = PLANNED.issuperset(blind.states[0].nodes.values())
    # While the period lasts, the dashboard shows the cluster as off, and the history must agree.
    follows_split = blind.after is not None and _has_ended_in_split(earlier)
    if is_planned and not has_same_ring and not follows_split:
        return Quorum.NOT_NEEDED
    if was_needed and is_needed and _is_certain(blind):
        return Quorum.NO
    return Quorum.PARTLY if was_needed or is_needed else Quorum.UNKNOWN


def _is_certain(blind: Run[bool]) -> bool:
    """Return whether quorum was missing throughout, given that both ends needed the vote."""
    assert blind.before is not None
    assert blind.after is not None
    arbitrator = blind.states[0].arbitrator
    # The owner of a node that was already waiting may have given up, and shut it down.
    may_have_stopped = blind.before.is_waiting and arbitrator is not Arbitrator.RUNNING
    may_have_met = blind.after.sequence >= blind.before.sequence + TWO_RINGS
    return arbitrator not in UNDATED_ABSENCES and not may_have_stopped and not may_have_met


def _has_kept_vote(before: State, seen_again: Sequence[State]) -> bool:
    """Return whether a node has kept quorum without the arbitrator, as it does on a lease.

    Otherwise, its first report would be that it has none.
    """
    for state in seen_again:
        for node, report in state.reports.items():
            if node in before.quorate and report.is_quorate is not None:
                return report == before.reports.get(node)
    return False


def _find_unobserved_states(blind: Run[bool], before: State) -> Sequence[State]:
    """Return the states of a finished blind period in which a node may have started unnoticed."""
    states = blind.states
    if all(states[0].nodes.get(node) in PLANNED for node in before.reachable):
        # Nothing suggests a fault in the network, so a node connects as soon as both sides run.
        has_just_started = len(states) > 1 and blind.until - states[-1].at < SETTLE_TIME_S
        states = states[-2:] if has_just_started else []
    return states if states and blind.until - states[0].at >= SETTLE_TIME_S else []


def _settle(
    run: Run[NodeState],
    previous: NodeState,
    following: Run[NodeState] | None,
    now: float,
    *,
    was_connected: bool,
) -> NodeState:
    """Return the state to keep for one of a node's runs. `previous` is the last one kept."""
    value = run.value
    if value is Presence.CONNECTED:
        return value
    next_value = None if following is None else following.value
    length_s = run.length_s(now)
    if length_s < _get_tolerance_s(run, next_value, was_connected=was_connected):
        has_started = previous is OutageCause.SHUT_DOWN and next_value is Presence.CONNECTED
        return Presence.CONNECTED if has_started else previous
    if value is Presence.STOPPING:
        # A doubt that arises only when the last witness leaves gets an entry of its own.
        merge_s = SETTLE_TIME_S if next_value is Presence.OFF else USUAL_SHUTDOWN_S
        if next_value in PLANNED and next_value is not None and length_s < merge_s:
            return next_value
        may_be_slow = next_value in (None, *PLANNED) and length_s < MAX_SHUTDOWN_S
        return value if may_be_slow else OutageCause.NO_DAEMON

    # The first node to return does not report a new loss of those that left with it.
    is_gone = isinstance(value, OutageCause) and value not in IN_RING
    is_known_loss = is_gone and previous in (Presence.AWAY, Presence.OFF)
    is_known_stop = value is Presence.OFF and previous is OutageCause.NO_DAEMON
    return previous if is_known_loss or is_known_stop else value


def _get_tolerance_s(
    run: Run[NodeState], next_value: NodeState | None, *, was_connected: bool
) -> float:
    """Return how long a run has to last to be more than a step between two other states."""
    connects_next = next_value is Presence.CONNECTED
    if run.value in IN_RING and not was_connected:
        # The node is starting, or is reconnecting after a restart of the arbitrator. After an
        # outage, it is missed sooner, so that the incident does not seem to be over.
        is_overdue = next_value is None and run.before is not None and run.before.may_lack_quorum
        return SETTLE_TIME_S if is_overdue else MAX_DAEMON_START_S
    if run.value is Presence.STOPPING and connects_next:
        has_quorum = all(state.quorum is Quorum.YES for state in run.states)
        return MAX_DAEMON_RESTART_S if has_quorum else MIN_REPORTED_OUTAGE_S
    if run.value is Presence.AWAY and next_value is not None:
        return MAX_RECONNECT_S
    is_unnoticed_loss = run.value in IN_RING - PLANNED and next_value and not connects_next
    is_late = run.value is OutageCause.UNSEEN and (connects_next or next_value in IN_RING)
    return SETTLE_TIME_S if is_unnoticed_loss or is_late else 0.0
