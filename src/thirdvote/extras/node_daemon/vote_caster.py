"""Track the vote that the daemon casts, and schedule the polls that pass it to Corosync.

The arbitrator grants its vote with ACK, and denies it with NACK. A *poll* tells Corosync which of
the two applies to this node in the current *ring* (membership). Corosync counts a poll until a
timeout, so it has to be repeated. A *lease* limits an ACK: when the lease expires, the ACK becomes
a NACK, and only a new ACK from the arbitrator restores it. Without a lease, an ACK lasts until it
is replaced.
"""

from __future__ import annotations

from math import inf

from thirdvote.types import RingId, Vote

# The votes that can be passed to Corosync. The others defer the decision, or change nothing.
CASTABLE_VOTES = (Vote.ACK, Vote.NACK)


class VoteCaster:
    """Queues polls for the current vote, which the owner collects with `drain_polls`.

    Attributes:
        interval: The time between polls, in seconds.
        lease_until: When the lease expires, or infinity if there is no lease.
        paused: Whether polls are suppressed. The owner clears it to end a `pause`.
        next_poll_at: When the vote is polled again, or None if it is neither ACK nor NACK.
    """

    def __init__(self, ring_id: RingId, interval: float) -> None:
        self.ring_id = ring_id
        self.interval = interval
        self.vote = Vote.ASK_LATER
        self.lease_until = inf
        self.paused = False
        self.next_poll_at: float | None = None
        self._polls: list[tuple[RingId, bool]] = []

    @property
    def casts_vote(self) -> bool:
        return self.vote is Vote.ACK

    def deadline(self) -> float | None:
        """Return when to call `on_timer`, or None if nothing is scheduled."""
        if self.next_poll_at is None:
            return None
        if self.casts_vote:
            return min(self.next_poll_at, self.lease_until)
        return self.next_poll_at

    def update(self, vote: Vote, now: float) -> None:
        """Set the vote. Unless paused, an ACK or NACK is polled at once and every `interval`."""
        if vote is Vote.NO_CHANGE:
            return
        if vote is Vote.ACK and now >= self.lease_until:
            vote = Vote.NACK
        self.vote = vote
        if vote not in CASTABLE_VOTES:
            # Stop polling. Corosync keeps the last poll until its timeout.
            self.next_poll_at = None
            return
        if self.next_poll_at is None:
            self.next_poll_at = now + self.interval
        self._queue_poll()

    def renew_lease(self, until: float) -> None:
        """Start a lease, or extend the current one. A current lease is not shortened."""
        if self.lease_until == inf:
            self.lease_until = until
        else:
            self.lease_until = max(self.lease_until, until)

    def on_timer(self, now: float) -> bool:
        """Poll if one is due. Return True if an ACK has just expired with its lease."""
        if self.casts_vote and now >= self.lease_until:
            self.update(Vote.NACK, now)
            return True
        if self.next_poll_at is not None and now >= self.next_poll_at:
            self.repeat_poll(now)
        return False

    def repeat_poll(self, now: float) -> None:
        """Poll the current vote at once, if it is ACK or NACK."""
        if self.next_poll_at is not None:
            self.next_poll_at = now + self.interval
            self._queue_poll()

    def pause(self, ring_id: RingId) -> None:
        """Switch to a new ring, and suppress polls until the owner clears `paused`.

        The current vote belongs to the old ring, for which Corosync ignores polls.
        """
        self.ring_id = ring_id
        self.paused = True

    def drain_polls(self) -> list[tuple[RingId, bool]]:
        """Remove and return the queued polls, oldest first, as (ring ID, casts vote)."""
        polls = self._polls
        self._polls = []
        return polls

    def _queue_poll(self) -> None:
        if not self.paused:
            self._polls.append((self.ring_id, self.casts_vote))
