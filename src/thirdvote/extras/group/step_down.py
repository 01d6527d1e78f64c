"""Decide when a leader that no node can reach should step down, so that a standby can try."""

from __future__ import annotations

from collections.abc import Iterable

from thirdvote.api.group import ArbitratorState
from thirdvote.extras.group.roster_entry import ObservedArbitrator, RosterEntry

# How long a leader that has lost all nodes waits before it steps down. Nodes retry within 8 s.
ISOLATED_STEP_DOWN_S = 10.0

# The minimum wait for a leader that no node has reached yet. Nodes may try other addresses first.
UNREACHED_STEP_DOWN_S = 60.0


class StepDownTimer:
    """Tracks when a node was last connected to any arbitrator. All times are Unix times.

    A standby learns that time from the roster's entries. The leader measures it, and publishes it
    in its own entry.

    There is no lock. The thread that runs the election's request calls `record_entry`, the event
    loop calls `check`, and the heartbeat's thread reads `last_contact_at`.
    """

    def __init__(self) -> None:
        # 0 while unknown.
        self.last_contact_at = 0.0
        # The time of the first call to `check`, or 0 before that call.
        self._leads_since = 0.0

    def record_entry(self, entry: RosterEntry, now: float, is_new: bool) -> None:
        """Adopt the entry's last contact if it is later. Call this only on a standby."""
        contact_at = last_contact_time(entry, now, is_new)
        self.last_contact_at = max(self.last_contact_at, contact_at)

    def check(
        self, arbitrators: Iterable[ObservedArbitrator], now: float, silent_s: float | None
    ) -> bool:
        """Record the leader's contact with nodes, and return whether it should step down."""
        self._leads_since = self._leads_since or now
        if silent_s is not None:
            self.last_contact_at = now - silent_s
        return should_step_down(arbitrators, now, self._leads_since, self.last_contact_at)


def last_contact_time(entry: RosterEntry, now: float, is_new: bool) -> float:
    """Convert `entry.reached` to our clock. `is_new` means that the entry was just written."""
    if not entry.reached:
        return 0.0
    estimate = now - max(0.0, entry.at - entry.reached)
    # An entry that is not new may be days old. Then use the writer's clock, unless it is ahead.
    return estimate if is_new else min(estimate, entry.reached)


def should_step_down(
    arbitrators: Iterable[ObservedArbitrator],
    now: float,
    leads_since: float,
    last_contact_at: float,
) -> bool:
    """Return whether a leader that no node can reach should let a standby try.

    `last_contact_at` is when a node was last connected to any arbitrator, or 0 if that is unknown.

    For example, if all nodes go silent at time 0 and changes of leader take no time, the leader
    steps down at 10 s, and its successors at 70 s, 140 s, 280 s and so on.
    """
    has_fit_standby = any(
        arbitrator.state is ArbitratorState.STANDS_BY and not arbitrator.entry.obstacle
        for arbitrator in arbitrators
    )
    if not last_contact_at or not has_fit_standby:
        return False
    if last_contact_at >= leads_since:
        return now >= last_contact_at + ISOLATED_STEP_DOWN_S
    # No node has reached this leader yet. Wait for as long as they had been gone when it took over,
    # so that leadership changes less and less often while the nodes are off.
    return now >= leads_since + max(UNREACHED_STEP_DOWN_S, leads_since - last_contact_at)
