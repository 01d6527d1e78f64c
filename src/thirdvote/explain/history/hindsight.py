"""Correct replayed states with what later states show.

Each blind period is judged by its two ends. The first row that applies gives its quorum:

    Before and after                                        Quorum
    The same ring, which has a majority or kept its vote    yes
    All nodes were shut down, and no ring is the same       not needed
    The vote was needed at both ends                        no, or partly (see `_is_certain`)
    The vote was needed at one end                          partly
    Anything else                                           unknown

Then the states that a node merely passes through are removed. For example, a node that loses power
first seems cut off from the arbitrator, until the others notice that it is gone.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import zip_longest

from thirdvote.core.settings import RECONNECT_GRACE_S
from thirdvote.explain.cluster_state import MAX_DAEMON_START_S, MAX_SHUTDOWN_S, OutageCause
from thirdvote.explain.history.states import (
    IN_RING,
    MIN_REPORTED_OUTAGE_S,
    PLANNED,
    SETTLE_TIME_S,
    Arbitrator,
    NodeState,
    Presence,
    Quorum,
    Run,
    State,
    find_node_runs,
    find_runs,
)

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
    for blind, seen in zip_longest(periods[1::2], periods[2::2]):
        _judge_blind_period(blind, [] if seen is None else seen.states, now)

    for node, runs in find_node_runs(states).items():
        settled: NodeState = Presence.UNKNOWN
        for previous, run, following in zip([None, *runs], runs, [*runs[1:], None], strict=False):
            was_connected = previous is not None and previous.value is Presence.CONNECTED
            settled = _settle(run, settled, following, now, was_connected=was_connected)
            if settled is not run.value:
                for state in run.states:
                    state.nodes[node] = settled

    for split in find_runs(states, lambda state: state.split):
        # Every node is briefly alone when it starts.
        follows_start = split.before is None or not split.value <= split.before.reachable
        if follows_start and split.length_s(now) < SETTLE_TIME_S:
            for state in split.states:
                state.split = frozenset()


def _judge_blind_period(blind: Run[bool], seen_again: Sequence[State], now: float) -> None:
    """Fill in a blind period. `seen_again` are the states from its end to the next such period."""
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
    _correct_nodes(blind, survivors, _find_daemonless(seen_again, now), now)

    quorum = _judge_quorum(blind, seen_again, has_same_ring=bool(survivors))
    has_new_ring = bool(new_reports) and not survivors and all(ring_id for _, ring_id in old_rings)
    for state in blind.states:
        state.quorum = quorum
        state.has_new_ring_after = has_new_ring
        if quorum is Quorum.YES:
            state.quorate = survivors

    if after is not None:
        for state in _find_unobserved_states(blind, before):
            started = frozenset(state.nodes) if _has_unseen_ring(before, after) else after.reachable
            state.maybe_back = started - survivors


def _has_unseen_ring(before: State, after: State) -> bool:
    last_seen = max(report.sequence for report in before.reports.values())
    return any(report.sequence >= last_seen + TWO_RINGS for report in after.reports.values())


def _find_daemonless(seen_again: Sequence[State], now: float) -> frozenset[int]:
    """Return the nodes that run after a blind period, but do not connect as they would at boot."""
    due_at = seen_again[0].at + MAX_DAEMON_START_S if seen_again else now
    if now <= due_at:
        return frozenset()
    witnesses = (state.reports for state in seen_again if state.at < due_at)
    return seen_again[0].reachable.difference(*witnesses)


def _correct_nodes(
    blind: Run[bool], survivors: frozenset[int], daemonless: frozenset[int], now: float
) -> None:
    grace_s = RECONNECT_GRACE_S if blind.after is None else MAX_RECONNECT_AFTER_START_S
    for run in find_runs(blind.states, lambda state: state.arbitrator):
        length_s = run.length_s(min(blind.until, now))
        is_overdue = run.value is Arbitrator.RUNNING and length_s >= grace_s
        for state in run.states:
            for node, value in state.nodes.items():
                if value is Presence.UNKNOWN and is_overdue:
                    state.nodes[node] = Presence.AWAY
                elif node in survivors:
                    state.nodes[node] = _STATES_OF_SURVIVORS.get(value, value)
                elif value is Presence.OFF and node in daemonless:
                    state.nodes[node] = OutageCause.NO_DAEMON


def _judge_quorum(blind: Run[bool], seen_again: Sequence[State], *, has_same_ring: bool) -> Quorum:
    assert blind.before is not None
    was_needed = blind.before.needs_vote
    is_needed = blind.after is not None and blind.after.needs_vote
    if has_same_ring and (not was_needed or _has_kept_vote(blind.before, seen_again)):
        return Quorum.YES
    if not has_same_ring and PLANNED.issuperset(blind.states[0].nodes.values()):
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
    may_have_stopped = not blind.before.quorate and arbitrator is not Arbitrator.RUNNING
    may_have_met = _has_unseen_ring(blind.before, blind.after)
    return arbitrator is not Arbitrator.CRASHED and not may_have_stopped and not may_have_met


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
    if all(states[0].nodes.get(witness) in PLANNED for witness in before.reports):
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
        return previous
    if value is Presence.STOPPING:
        if next_value in PLANNED and next_value is not None and length_s < USUAL_SHUTDOWN_S:
            return next_value
        may_be_slow = next_value in (None, OutageCause.SHUT_DOWN) and length_s < MAX_SHUTDOWN_S
        return value if may_be_slow else OutageCause.NO_DAEMON
    was_alone = was_connected and run.before is not None and len(run.before.split) == 2
    if value is OutageCause.SHUT_DOWN and was_alone:
        # The other side of a split cannot tell whether the node has followed its daemon.
        return Presence.OFF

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
        # The node is starting, or is reconnecting after a restart of the arbitrator.
        return MAX_DAEMON_START_S
    if run.value is Presence.STOPPING and connects_next:
        has_quorum = all(state.quorum is Quorum.YES for state in run.states)
        return MAX_DAEMON_RESTART_S if has_quorum else MIN_REPORTED_OUTAGE_S
    if run.value is Presence.AWAY and next_value is not None:
        return MAX_RECONNECT_S
    is_unnoticed_loss = run.value in IN_RING - PLANNED and next_value and not connects_next
    is_late = run.value is OutageCause.UNSEEN and connects_next
    return SETTLE_TIME_S if is_unnoticed_loss or is_late else 0.0
