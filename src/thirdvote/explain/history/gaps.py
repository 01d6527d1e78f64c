"""Remove from a record what it cannot know, because events may be missing.

The replay carries each state across a gap. But a node that was off before and after it may have run
in between, so the state is unknown there, and any incident ends where the gap begins.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import replace
from math import inf
from operator import attrgetter

from thirdvote.explain.history.states import (
    RESOLUTION_S,
    SETTLE_TIME_S,
    Arbitrator,
    Bound,
    Quorum,
    State,
)


def unknown_state(at: float, *, is_gap: bool) -> State:
    return State(at, {}, Quorum.UNKNOWN, Arbitrator.UNKNOWN, reports={}, is_gap=is_gap)


def blank_gaps(states: list[State], gaps: Iterable[tuple[float, float]], now: float) -> None:
    """Replace the states during each gap, given as its two Unix times, with an unknown one."""
    for since, until in gaps:
        first = bisect_right(states, since, key=attrgetter("at"))
        # Other times are from a wrong clock.
        is_plausible = since < until and since <= now
        if not is_plausible or first == 0 or states[first - 1].arbitrator is Arbitrator.UNKNOWN:
            continue
        # What looks like a crash is only the last event before the gap, as after a restore.
        previous = states[first - 1]
        is_crash = previous.arbitrator is Arbitrator.CRASHED
        resumes_at = max(since, _find_resumption(previous, states[first:], until))
        blank = [unknown_state(previous.at if is_crash else since, is_gap=True)]
        last = bisect_right(states, resumes_at, key=attrgetter("at"))
        if resumes_at <= now:
            resumed = replace(states[last - 1], at=resumes_at, noticed_at=None, bound=Bound.EXACT)
            blank.append(resumed)
        if is_crash:
            first -= 1
        states[first:last] = blank


def _find_resumption(previous: State, later: Sequence[State], until: float) -> float:
    """Return when the state is known again, given the states since the gap began."""
    if later and later[0].at <= until and _is_witnessed(previous, later[0]):
        # Without the state before it, a recorded loss of quorum would look like a mere wait.
        return later[0].at - RESOLUTION_S
    was_absent = previous.arbitrator is not Arbitrator.RUNNING
    for state in later:
        if was_absent and state.arbitrator is Arbitrator.RUNNING:
            # The nodes reconnect one after the other. Until then, their states are the old ones.
            return state.at + SETTLE_TIME_S
        is_known = state.reports or state.arbitrator is Arbitrator.UNKNOWN
        if is_known or (state.at > until and not was_absent):
            # A gap need not have lost all events, and those that remain are evidence.
            return state.at if was_absent else min(state.at, until)
        was_absent = state.arbitrator is not Arbitrator.RUNNING
    return inf if was_absent else until


def _is_witnessed(previous: State, state: State) -> bool:
    """Return whether a change concerns only the nodes that were already connected."""
    is_running = state.arbitrator is Arbitrator.RUNNING
    return is_running and bool(previous.reports) and state.reports.keys() <= previous.reports.keys()
