"""Leader election: decide when one arbitrator of a group may vote.

The leader is the arbitrator that created the key `leader` in etcd. The revision at which it did so
is its *term*. Owning the key is not enough to vote, because a leader that is cut off from etcd does
not notice when the key expires. Two rules keep two arbitrators from voting at once:

1. The leader keeps *confirming* its term with a write, which a majority of etcd's members must
   accept. If a successful confirmation was sent at time t, no later term had begun at t. The leader
   may then send to nodes until t + `hold_s`, and no longer.
2. Every confirmation rewrites the key `hold`. A new leader waits for `hold_s` from the moment when
   it first saw the previous leader's last confirmation or, if it has not seen that, from its own
   election. It skips the wait after a *clean handover*, in which the previous leader recorded that
   it had sent its last byte. The `hold_s` to wait for comes from etcd, which has the longest one of
   all leaders that may still vote: the setting can differ between arbitrators, for example while it
   is being changed on one after the other.

Each arbitrator measures these times with its own clock, which may be off by 1 %.

As long as all arbitrators write `hold`, the rules do not depend on when etcd removes a dead
leader's key. That matters because an etcd member that resumes after hanging may confirm a lease
that the other members have ended, or end one that they have renewed:
https://github.com/etcd-io/etcd/issues/15247.

This module does no I/O. `member.py` feeds it etcd's responses and the time, and executes the
effects that it returns. The `number` of a response is that of the request it belongs to.

For example, with the default `hold_s` of 5 s, a leader confirms once a second. Suppose that it is
cut off just after the confirmation that it sent at time 0, and that requests take no time:

    by 0.5 s        A standby, which polls twice a second, sees that confirmation.
    3 s             etcd removes the leader key. The standby is elected at its next poll.
    4.45 s          The old leader stops sending: 5 s, less 1 % for drift and 10 % for closing.
    5.05 to 5.55 s  The successor starts voting: 5 s plus 1 % after it saw the confirmation.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from math import ceil, inf
from typing import assert_never

from thirdvote.core.settings.etcd_url import DEFAULT_HOLD_S

# The largest fraction by which a clock may run fast or slow.
MAX_CLOCK_DRIFT = 0.01

# The fraction of `hold_s` that a leader reserves for closing its connections.
SHUTDOWN_MARGIN_RATIO = 0.1

# The time between confirmations, as a fraction of `hold_s`.
RENEW_INTERVAL_RATIO = 0.2

# The time without a renewal after which etcd removes the leader key, as a fraction of `hold_s`.
LEASE_TTL_RATIO = 0.6

# A leader key lasts at least this long for any `hold_s`, unless etcd ends its lease early or an
# administrator deletes it.
MIN_LEASE_TTL_S = 2

# How often a standby checks whether the leader is gone.
POLL_INTERVAL_S = 0.5

# The delay after a failed request.
RETRY_DELAY_S = 0.2


@dataclass(frozen=True, slots=True)
class Leader:
    """The owner of the leader key, as recorded in etcd."""

    term: int
    # `name` and `since` are for display and monitoring.
    name: str
    since: str
    id: str = ""
    # The owner has closed the group to vote alone. The group has no leader and cannot elect one.
    has_left: bool = False
    # The owner was elected, but does not vote until its predecessor has certainly stopped.
    is_waiting: bool = False

    @property
    def leads(self) -> bool:
        return not self.has_left and not self.is_waiting


@dataclass(frozen=True, slots=True)
class Elected:
    """Input: this arbitrator has created the leader key.

    Unless `is_clean_handover` is true, an earlier leader may vote for `hold_s` after the last
    confirmation. `confirmation_revision` identifies that confirmation, and is 0 if it is unknown.
    """

    number: int
    term: int
    is_clean_handover: bool
    hold_s: float = DEFAULT_HOLD_S
    confirmation_revision: int = 0


@dataclass(frozen=True, slots=True)
class ElectionLost:
    """Input: another arbitrator owns the leader key.

    `confirmation_revision` identifies its last confirmation, and is 0 if it writes none. `hold_s`
    is the time recorded in the key `hold`.
    """

    number: int
    leader: Leader
    confirmation_revision: int = 0
    hold_s: float = 0.0


@dataclass(frozen=True, slots=True)
class LeaseRenewed:
    """Input: etcd has accepted the confirmation, so our term is still the current one."""

    number: int


@dataclass(frozen=True, slots=True)
class Deposed:
    """Input: the leader key of our term is gone. The term cannot be resumed."""

    number: int


@dataclass(frozen=True, slots=True)
class Resigned:
    """Input: etcd has executed `Resign`."""

    number: int


@dataclass(frozen=True, slots=True)
class RequestFailed:
    """Input: a request failed or timed out. etcd may have executed it, or may still do so."""

    number: int
    error: str


@dataclass(frozen=True, slots=True)
class ShutdownRequested:
    """Input: the process is about to exit or restart."""


@dataclass(frozen=True, slots=True)
class ConnectionsClosed:
    """Input: the last byte was sent to a node, and all connections are closed.

    This is the response to `StopLeading`, but may also arrive before it.
    """


@dataclass(frozen=True, slots=True)
class TimerExpired:
    """Input: the time returned by `LeaderElection.deadline` has come."""


Input = (
    Elected
    | ElectionLost
    | LeaseRenewed
    | Deposed
    | Resigned
    | RequestFailed
    | ShutdownRequested
    | ConnectionsClosed
    | TimerExpired
)


@dataclass(frozen=True, slots=True)
class Campaign:
    """Effect: create the leader key if it is free. Respond with `Elected` or `ElectionLost`.

    If an attempt succeeds but its response is lost, the next attempt finds our own key.
    """

    number: int


@dataclass(frozen=True, slots=True)
class RenewLease:
    """Effect: renew the lease and confirm the term. Respond with `LeaseRenewed` or `Deposed`.

    `leads` is true once the wait for earlier leaders is over.
    """

    number: int
    term: int
    leads: bool = False


@dataclass(frozen=True, slots=True)
class Resign:
    """Effect: delete our leader key, if it exists. Respond with `Resigned`.

    If `is_clean_handover` is true, also record that no leader is sending, which lets the successor
    vote without waiting.
    """

    number: int
    term: int
    is_clean_handover: bool


@dataclass(frozen=True, slots=True)
class StartLeading:
    """Effect: read the ledger, open the port and start voting."""

    term: int


@dataclass(frozen=True, slots=True)
class StopLeading:
    """Effect: stop sending and close all connections. Respond with `ConnectionsClosed`."""

    reason: str


@dataclass(frozen=True, slots=True)
class Finished:
    """Effect: the election is over, and its `LeaderElection` must not be used again."""


Effect = Campaign | RenewLease | Resign | StartLeading | StopLeading | Finished


class LeadershipState(Enum):
    """The stages that an arbitrator passes through. Only ELECTED can go back, to STANDBY.

    The transitions are:

        STANDBY           -> ELECTED     It has created the leader key.
        ELECTED           -> STANDBY     The key is gone before it has voted.
        ELECTED           -> LEADING     The wait is over, and its own confirmation is still valid.
        LEADING           -> CLOSING     The key is gone, the confirmation has expired, a shutdown
                                         is requested, or the connections are already closed.
        CLOSING           -> RESIGNING   The connections are closed.
        STANDBY, ELECTED  -> RESIGNING   A shutdown is requested.
        RESIGNING         -> OVER        The request to resign has succeeded or failed.
    """

    STANDBY = auto()
    # Owns the leader key, but waits until the previous leader has certainly stopped.
    ELECTED = auto()
    LEADING = auto()
    # Has stopped voting. It resigns once its connections are closed.
    CLOSING = auto()
    RESIGNING = auto()
    OVER = auto()


@dataclass(frozen=True, slots=True)
class _Request:
    number: int
    sent_at: float


class LeaderElection:
    """The state machine of an arbitrator that stands by, is elected, leads and stops.

    An instance leads at most once. Standing by again after `Finished` takes a new one.

    `now` must keep counting while the host is suspended, as CLOCK_BOOTTIME does. Otherwise a
    resumed leader would go on voting next to its successor.

    At most one request is in flight. The caller must respond to every request, with `RequestFailed`
    if it times out.
    """

    def __init__(self, now: float, hold_s: float = DEFAULT_HOLD_S) -> None:
        self.state = LeadershipState.STANDBY
        self.term = 0
        # The last leader seen, if that is another arbitrator.
        self.leader: Leader | None = None
        # Rule 1: the time until which this arbitrator may send, if it leads.
        self.may_send_until = -inf
        # Why the last request failed. Empty if it succeeded.
        self.last_error = ""
        self._hold_s = hold_s

        # Rule 2: the time until which an earlier leader may vote. -inf before our first election,
        # and once the wait is over.
        self._predecessor_until = -inf
        # The other leader's last confirmation, when we first saw it, and when we last asked for it.
        self._confirmation_revision = 0
        self._confirmation_seen_at = now
        self._polled_at = now
        # The time last seen in the key `hold`. It still counts if that key is deleted.
        self._predecessor_hold_s = 0.0

        self._last_number = 0
        self._request: _Request | None = None
        self._next_request_at = now
        self._shutdown_requested = False
        self._connections_closed = False
        self._effects: list[Effect] = []

    def may_send(self, now: float) -> bool:
        """Return whether this arbitrator may send to a node. Check this before every message."""
        # The state is not enough: after a stall, `TimerExpired` may not have been delivered yet.
        return self.state is LeadershipState.LEADING and now < self.may_send_until

    def deadline(self) -> float | None:
        """Return when `TimerExpired` is due, or None if only another input can make progress."""
        is_closing = self.state is LeadershipState.CLOSING and not self._connections_closed
        is_blocked = self._request is not None or self.state is LeadershipState.OVER or is_closing
        deadlines = [] if is_blocked else [self._next_request_at]
        if self.state is LeadershipState.LEADING:
            # A leader must stop on time even while a request to etcd hangs.
            deadlines.append(self.may_send_until)
        if self.state is LeadershipState.ELECTED and self._predecessor_until > -inf:
            deadlines.append(self._predecessor_until)
        return min(deadlines, default=None)

    def step(self, event: Input, now: float) -> list[Effect]:
        """Process an input, and return the effects in the order in which to execute them."""
        match event:
            case TimerExpired():
                pass
            case ShutdownRequested():
                self._shutdown_requested = True
            case ConnectionsClosed():
                self._on_connections_closed()
            case _:
                self._on_response(event, now)
        self._update_leadership(now)
        self._send_next_request(now)
        effects = self._effects
        self._effects = []
        return effects

    def _on_response(
        self,
        response: Elected | ElectionLost | LeaseRenewed | Deposed | Resigned | RequestFailed,
        now: float,
    ) -> None:
        request = self._request
        if request is None or response.number != request.number:
            # A late response must not be credited with the send time of a newer request, which
            # would extend `may_send_until` too far.
            return
        self._request = None
        self.last_error = response.error if isinstance(response, RequestFailed) else ""
        match response:
            case RequestFailed():
                # `may_send_until` is unchanged, so a leader stops unless a retry succeeds in time.
                self._next_request_at = now + RETRY_DELAY_S
            case Elected():
                self._on_elected(response, request.sent_at, now)
            case ElectionLost():
                self._on_election_lost(response, request.sent_at, now)
            case LeaseRenewed():
                self._extend_hold(request.sent_at)
                self._schedule_renewal(request.sent_at, now)
            case Deposed():
                self._on_deposed(now)
            case Resigned():
                pass
            case _:
                assert_never(response)
        if self.state is LeadershipState.RESIGNING:
            # A failed resignation needs no retry, because the key expires with its lease.
            self.state = LeadershipState.OVER
            self._effects.append(Finished())

    def _on_election_lost(self, lost: ElectionLost, sent_at: float, now: float) -> None:
        self.leader = lost.leader
        self._polled_at = sent_at
        if lost.confirmation_revision != self._confirmation_revision:
            # The leader sent this confirmation before we saw it, so counting from now is safe.
            self._confirmation_revision = lost.confirmation_revision
            self._confirmation_seen_at = now
        # If the key `hold` was deleted, the leader still votes for the time that it had recorded.
        self._predecessor_hold_s = lost.hold_s or self._predecessor_hold_s
        self._next_request_at = now + POLL_INTERVAL_S

    def _on_elected(self, elected: Elected, sent_at: float, now: float) -> None:
        self.state = LeadershipState.ELECTED
        self.term = elected.term
        self.leader = None
        self._predecessor_until = self._predecessor_deadline(elected, now)
        # Creating the key was a write, so it counts as the first confirmation.
        self._extend_hold(sent_at)
        self._schedule_renewal(sent_at, now)

    def _schedule_renewal(self, sent_at: float, now: float) -> None:
        # Count from the request: on a slow disk, much of the lease is over when etcd responds.
        self._next_request_at = max(now, sent_at + RENEW_INTERVAL_RATIO * self._hold_s)

    def _predecessor_deadline(self, elected: Elected, now: float) -> float:
        """Return the time by which every earlier leader has certainly stopped (rule 2)."""
        if elected.is_clean_handover:
            return now
        # We may count from the confirmation that we saw only if it really was the last one.
        saw_last_confirmation = 0 < elected.confirmation_revision == self._confirmation_revision
        # A member that confirms without writing `hold` could have led unnoticed since our last
        # poll, and nothing keeps such a member out. That takes at least one lease TTL.
        polled_recently = now < self._polled_at + MIN_LEASE_TTL_S * (1 - MAX_CLOCK_DRIFT)
        wait_from = self._confirmation_seen_at if saw_last_confirmation and polled_recently else now
        hold_s = max(elected.hold_s, self._predecessor_hold_s)
        # Wait a little longer, in case our clock is fast.
        return wait_from + hold_s * (1 + MAX_CLOCK_DRIFT)

    def _extend_hold(self, sent_at: float) -> None:
        """Allow sending for another `hold_s`, less clock drift and the time to close (rule 1)."""
        # Count from the request, not the response: a successor may have been elected while the
        # response was on its way.
        self.may_send_until = sent_at + self._hold_s * (1 - MAX_CLOCK_DRIFT - SHUTDOWN_MARGIN_RATIO)

    def _on_deposed(self, now: float) -> None:
        self._next_request_at = now
        if self.state is LeadershipState.LEADING:
            self._stop_leading("etcd has removed this arbitrator's key")
        elif self.state is LeadershipState.ELECTED:
            # We have not voted yet, so there is nothing to close, and we can campaign again.
            self.state = LeadershipState.STANDBY
            self.term = 0

    def _on_connections_closed(self) -> None:
        if self.state is LeadershipState.LEADING:
            # The process can close its connections on a timer of its own, before `StopLeading`.
            self.state = LeadershipState.CLOSING
        # Only a former leader can vouch for silence. In earlier states, another one may be sending.
        if self.state is LeadershipState.CLOSING:
            self._connections_closed = True

    def _update_leadership(self, now: float) -> None:
        """Start or stop leading if it is time to."""
        if self.state is LeadershipState.ELECTED and self._predecessor_until <= now:
            self._predecessor_until = -inf
            # If our own confirmation expired during the wait, we may have a successor already. Stay
            # ELECTED until a new confirmation succeeds.
            if now < self.may_send_until and not self._shutdown_requested:
                self.state = LeadershipState.LEADING
                self._effects.append(StartLeading(self.term))
                # Confirm soon, because that is how the others learn that we lead.
                self._next_request_at = min(self._next_request_at, now + RETRY_DELAY_S)
        if self.state is LeadershipState.LEADING and now >= self.may_send_until:
            # We cannot tell whether we still own the key, and a successor's wait may end soon.
            details = f": {self.last_error}" if self.last_error else ""
            self._stop_leading(f"no answer from etcd in time{details}")
        if self.state is LeadershipState.LEADING and self._shutdown_requested:
            self._stop_leading("the arbitrator is stopping")

    def _send_next_request(self, now: float) -> None:
        is_due = (
            now >= self._next_request_at or self._shutdown_requested or self._connections_closed
        )
        if self._request is not None or not is_due:
            return
        match self.state:
            case LeadershipState.STANDBY | LeadershipState.ELECTED if self._shutdown_requested:
                # A standby resigns too: a campaign that seemed to fail may have created the key.
                self._resign(now)
            case LeadershipState.STANDBY:
                self._effects.append(Campaign(self._start_request(now)))
            case LeadershipState.ELECTED | LeadershipState.LEADING:
                leads = self.state is LeadershipState.LEADING
                self._effects.append(RenewLease(self._start_request(now), self.term, leads))
            case LeadershipState.CLOSING if self._connections_closed:
                # Resign only after the last byte, because the successor may then vote at once.
                self._resign(now)
            case _:
                pass

    def _stop_leading(self, reason: str) -> None:
        self.state = LeadershipState.CLOSING
        self._effects.append(StopLeading(reason))

    def _resign(self, now: float) -> None:
        # An arbitrator that is still waiting must not report a clean handover. It has sent nothing
        # itself, but its predecessor may still be sending, and its successor would skip the wait.
        has_waited = self.state is LeadershipState.ELECTED and self._predecessor_until == -inf
        is_clean_handover = self._connections_closed or has_waited
        self.state = LeadershipState.RESIGNING
        self._effects.append(Resign(self._start_request(now), self.term, is_clean_handover))

    def _start_request(self, now: float) -> int:
        """Record a request as in flight, and return its number."""
        self._last_number += 1
        self._request = _Request(self._last_number, now)
        return self._last_number


def lease_ttl_s(hold_s: float) -> int:
    """Return the TTL for the leader key's lease. etcd only supports whole seconds."""
    return ceil(LEASE_TTL_RATIO * hold_s)
