"""Decide when a leader that no node can reach should step down, so that a standby can try."""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from thirdvote.api.group import ArbitratorState
from thirdvote.extras.group.roster_entry import ObservedArbitrator, RosterEntry

# How long a leader that has lost all nodes waits before it steps down. Nodes retry within 8 s.
ISOLATED_STEP_DOWN_S = 10.0

# The minimum wait for a leader that no node has reached yet. Nodes may try other addresses first.
UNREACHED_STEP_DOWN_S = 60.0


class StepDownTimer:
    """Tracks when a node was last connected to any arbitrator.

    A standby learns that time from the roster's entries. The leader measures it, and publishes it
    in its own entry. The timer uses monotonic times, so that setting a clock does not change the
    leader. Only the entries contain Unix times.

    There is no lock. The thread that runs the election's request calls `record_entry`, the event
    loop calls `check`, and the heartbeat's thread calls `last_contact_unix_time`.
    """

    def __init__(self) -> None:
        # -inf while unknown.
        self._last_contact_at = -inf
        # The time of the first call to `check`, or inf before that call.
        self._leads_since = inf

    def record_entry(self, entry: RosterEntry, now: float, unix_now: float, is_new: bool) -> None:
        """Adopt the entry's last contact if it is later. Call this only on a standby."""
        contact_at = now - last_contact_age_s(entry, unix_now, is_new)
        self._last_contact_at = max(self._last_contact_at, contact_at)

    def last_contact_unix_time(self, now: float, unix_now: float) -> float:
        """Return the value for `reached` in an entry that is written now."""
        if self._last_contact_at == -inf:
            return 0.0
        return unix_now - (now - self._last_contact_at)

    def check(
        self, arbitrators: Iterable[ObservedArbitrator], now: float, silent_s: float | None
    ) -> bool:
        """Record the leader's contact with nodes, and return whether it should step down."""
        self._leads_since = min(self._leads_since, now)
        if silent_s is not None:
            self._last_contact_at = now - silent_s
        return should_step_down(arbitrators, now, self._leads_since, self._last_contact_at)


def last_contact_age_s(entry: RosterEntry, unix_now: float, is_new: bool) -> float:
    """Return the time since `entry.reached`, or inf. `is_new` means that it was just written."""
    if not entry.reached:
        return inf
    age_at_write_s = max(0.0, entry.at - entry.reached)
    # An entry that is not new may be days old. Then use the writer's clock, unless it is ahead.
    return age_at_write_s if is_new else max(age_at_write_s, unix_now - entry.reached)


def should_step_down(
    arbitrators: Iterable[ObservedArbitrator],
    now: float,
    leads_since: float,
    last_contact_at: float,
) -> bool:
    """Return whether a leader that no node can reach should let a standby try.

    `last_contact_at` is when a node was last connected to any arbitrator, or -inf if unknown.

    For example, if all nodes go silent at time 0 and changes of leader take no time, the leader
    steps down at 10 s, and its successors at 70 s, 140 s, 280 s and so on.
    """
    has_fit_standby = any(
        arbitrator.state is ArbitratorState.STANDS_BY and not arbitrator.entry.obstacle
        for arbitrator in arbitrators
    )
    if last_contact_at == -inf or not has_fit_standby:
        return False
    if last_contact_at >= leads_since:
        return now >= last_contact_at + ISOLATED_STEP_DOWN_S
    # No node has reached this leader yet. Wait for as long as they had been gone when it took over,
    # so that leadership changes less and less often while the nodes are off.
    return now >= leads_since + max(UNREACHED_STEP_DOWN_S, leads_since - last_contact_at)
