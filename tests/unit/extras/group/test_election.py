"""Tests for the `LeaderElection` state machine.

`step` takes an event and the current time in seconds. Requests to etcd are numbered from 1, and
each reply starts with the number of its request.
"""

import pytest

from thirdvote.extras.group.election import (
    DEFAULT_HOLD_S,
    MAX_CLOCK_DRIFT,
    POLL_INTERVAL_S,
    RETRY_DELAY_S,
    SHUTDOWN_MARGIN_RATIO,
    Campaign,
    ConnectionsClosed,
    Deposed,
    Elected,
    ElectionLost,
    Finished,
    Leader,
    LeaderElection,
    LeadershipState,
    LeaseRenewed,
    RenewLease,
    RequestFailed,
    Resign,
    Resigned,
    ShutdownRequested,
    StartLeading,
    StopLeading,
    TimerExpired,
    lease_ttl_s,
)

TERM = 7
OTHER = Leader(term=3, name="arbiter-b", since="2026-01-01T00:00:00+00:00")
# A new leader waits 1 % longer than the hold time, because clocks drift.
DRIFT_FACTOR = 1.01
TAKEOVER_WAIT_S = DEFAULT_HOLD_S * DRIFT_FACTOR


def make_standby():
    """Return an election whose first campaign request is pending at time 0."""
    election = LeaderElection(now=0.0)
    assert election.step(TimerExpired(), now=0.0) == [Campaign(1)]
    return election


def make_leader():
    """Return an election that has led since time 0."""
    election = make_standby()
    effects = election.step(Elected(1, TERM, is_clean_handover=True), now=0.0)
    assert effects == [StartLeading(TERM)]
    return election


def wait_until_leading(election):
    """Fire the timers and grant each renewal. Return the time and effects of the last step."""
    while election.state is LeadershipState.ELECTED:
        now = election.deadline()
        effects = election.step(TimerExpired(), now)
        for effect in effects:
            if isinstance(effect, RenewLease):
                effects += election.step(LeaseRenewed(effect.number), now)
        if election.state is LeadershipState.ELECTED:
            assert not election.may_send(now)
    return now, effects


def test_leads_immediately_after_orderly_shutdown():
    election = make_leader()
    assert election.may_send(0.0)


def test_slow_campaign_is_followed_by_renewal_at_once():
    """The key's lease began with the campaign, and would expire during a pause."""
    election = make_standby()

    effects = election.step(Elected(1, TERM, is_clean_handover=False), now=2.0)

    assert effects == [RenewLease(2, TERM)]


def test_waits_until_lost_leader_has_stopped():
    election = make_standby()
    elected_at = 0.2
    assert election.step(Elected(1, TERM, is_clean_handover=False), elected_at) == []
    assert not election.may_send(elected_at)

    leads_at, effects = wait_until_leading(election)

    assert StartLeading(TERM) in effects
    assert leads_at == pytest.approx(elected_at + TAKEOVER_WAIT_S)


@pytest.mark.parametrize(
    ("renewal_mark", "elected_at", "starts_at"),
    [
        (40, 2.0, TAKEOVER_WAIT_S),
        (41, 2.0, 2.0 + TAKEOVER_WAIT_S),
        (0, 2.0, 2.0 + TAKEOVER_WAIT_S),
        (40, 3.0, 3.0 + TAKEOVER_WAIT_S),
    ],
    ids=["same", "later", "none", "not looked for 2 s"],
)
def test_wait_counts_from_last_renewal_seen(renewal_mark, elected_at, starts_at):
    """An unchanged `confirmation_revision` shows that the last leader has not renewed since.

    If the mark differs, it may have renewed just now. If this arbitrator has not polled for a
    while, an older version, which writes no mark, may have led in between.
    """
    election = make_standby()
    for request, now in ((1, 0.0), (2, 0.6)):
        election.step(ElectionLost(request, OTHER, confirmation_revision=40), now)
        election.step(TimerExpired(), now + POLL_INTERVAL_S)

    elected = Elected(3, TERM, is_clean_handover=False, confirmation_revision=renewal_mark)
    for renewal in election.step(elected, elected_at):
        election.step(LeaseRenewed(renewal.number), elected_at)
    leads_at, _ = wait_until_leading(election)

    assert leads_at == pytest.approx(starts_at)


def test_previous_hold_time_applies_if_deleted_from_etcd():
    """The last leader may vote for 20 s, according to its own setting."""
    election = make_standby()
    election.step(ElectionLost(1, OTHER, confirmation_revision=40, hold_s=20.0), now=0.0)
    election.step(TimerExpired(), POLL_INTERVAL_S)

    election.step(Elected(2, TERM, is_clean_handover=False, hold_s=2.0), now=1.0)
    leads_at, _ = wait_until_leading(election)

    assert leads_at == pytest.approx(1.0 + 20.0 * DRIFT_FACTOR)


def test_leaders_never_overlap_with_1_percent_clock_drift():
    """The old leader sent its last renewal just before the new key was created."""
    old = make_leader()
    new = make_standby()

    new.step(Elected(1, TERM + 1, is_clean_handover=False), now=0.0)
    leads_at, _ = wait_until_leading(new)

    # In real time, if the old leader's clock is slow and the new leader's is fast.
    old_stops_at = old.may_send_until / 0.99
    new_starts_at = leads_at / 1.01
    assert old_stops_at < new_starts_at


def test_standby_polls_while_another_leads():
    election = make_standby()
    assert election.step(ElectionLost(1, OTHER), now=0.1) == []
    assert election.leader == OTHER
    assert election.deadline() == 0.1 + POLL_INTERVAL_S
    assert election.step(TimerExpired(), election.deadline()) == [Campaign(2)]


def test_renewal_counts_from_request_time():
    election = make_leader()
    (renewal,) = election.step(TimerExpired(), now=1.0)
    election.step(LeaseRenewed(renewal.number), now=3.0)

    usable_ratio = 1 - SHUTDOWN_MARGIN_RATIO - MAX_CLOCK_DRIFT
    assert election.may_send_until == pytest.approx(1.0 + DEFAULT_HOLD_S * usable_ratio)


def test_leader_stops_when_etcd_does_not_respond():
    election = make_leader()
    (renewal,) = election.step(TimerExpired(), now=1.0)
    deadline = election.deadline()
    assert deadline == election.may_send_until
    assert election.step(TimerExpired(), deadline - 0.01) == []

    effects = election.step(TimerExpired(), deadline)
    assert effects == [StopLeading("no answer from etcd in time")]
    assert not election.may_send(election.may_send_until)

    # A late reply does not restore the leadership.
    assert election.step(LeaseRenewed(renewal.number), election.may_send_until) == []
    assert not election.may_send(election.may_send_until)


def test_stop_reason_includes_last_error():
    election = make_leader()
    (renewal,) = election.step(TimerExpired(), now=1.0)
    election.step(RequestFailed(renewal.number, "connection refused"), now=1.1)
    assert election.deadline() == 1.1 + RETRY_DELAY_S

    election.step(TimerExpired(), now=1.3)

    effects = election.step(TimerExpired(), now=100.0)

    assert effects == [StopLeading("no answer from etcd in time: connection refused")]


def test_hung_leader_may_not_send_before_timer_fires():
    election = make_leader()
    assert not election.may_send(60.0)


def test_reply_to_outdated_request_is_ignored():
    election = make_leader()
    (first,) = election.step(TimerExpired(), now=1.0)
    election.step(RequestFailed(first.number, "timed out"), now=2.0)
    election.step(TimerExpired(), now=2.2)
    until = election.may_send_until
    election.step(LeaseRenewed(first.number), now=2.3)
    assert election.may_send_until == until


def test_deposed_leader_stops_immediately():
    election = make_leader()
    (renewal,) = election.step(TimerExpired(), now=1.0)

    effects = election.step(Deposed(renewal.number), now=1.1)

    assert effects == [StopLeading("etcd has removed this arbitrator's key")]


def test_shutdown_resigns_as_silent_after_last_close():
    election = make_leader()
    assert election.step(ShutdownRequested(), now=0.5) == [
        StopLeading("the arbitrator is stopping")
    ]
    assert election.deadline() is None

    (resign,) = election.step(ConnectionsClosed(), now=0.8)
    assert resign == Resign(resign.number, TERM, is_clean_handover=True)
    assert election.step(Resigned(resign.number), now=0.9) == [Finished()]


def test_leader_that_lost_etcd_resigns_as_silent():
    election = make_leader()
    (renewal,) = election.step(TimerExpired(), now=1.0)
    election.step(TimerExpired(), election.may_send_until)
    assert election.step(ConnectionsClosed(), now=4.5) == []

    (resign,) = election.step(RequestFailed(renewal.number, "timed out"), now=4.6)
    assert resign == Resign(resign.number, TERM, is_clean_handover=True)
    assert election.step(RequestFailed(resign.number, "timed out"), now=6.0) == [Finished()]


def test_connections_may_close_before_timer_fires():
    election = make_leader()
    (resign,) = election.step(ConnectionsClosed(), now=4.45)
    assert resign == Resign(resign.number, TERM, is_clean_handover=True)


def test_elected_but_never_leading_resigns_as_not_silent():
    """The previous leader may still be sending."""
    election = make_standby()
    election.step(Elected(1, TERM, is_clean_handover=False), now=0.2)
    (resign,) = election.step(ShutdownRequested(), now=0.3)
    assert resign == Resign(resign.number, TERM, is_clean_handover=False)


def test_standby_shutdown_waits_for_pending_reply():
    election = make_standby()
    assert election.step(ShutdownRequested(), now=0.1) == []

    (resign,) = election.step(Elected(1, TERM, is_clean_handover=True), now=0.2)
    assert resign == Resign(resign.number, TERM, is_clean_handover=True)


def test_elected_member_campaigns_again_if_key_is_gone():
    election = make_standby()
    election.step(Elected(1, TERM, is_clean_handover=False), now=0.0)
    (renewal,) = election.step(TimerExpired(), now=1.0)
    assert election.step(Deposed(renewal.number), now=1.1) == [Campaign(renewal.number + 1)]


def test_elected_member_needs_fresh_renewal_to_lead():
    election = make_standby()
    election.step(Elected(1, TERM, is_clean_handover=False), now=0.0)
    (renewal,) = election.step(TimerExpired(), now=1.0)
    assert election.step(TimerExpired(), now=6.0) == []
    assert election.step(LeaseRenewed(renewal.number), now=6.0) == [
        RenewLease(renewal.number + 1, TERM)
    ]
    assert election.step(LeaseRenewed(renewal.number + 1), now=6.1) == [StartLeading(TERM)]


@pytest.mark.parametrize(("hold_s", "ttl_s"), [(DEFAULT_HOLD_S, 3), (2.0, 2), (6.5, 4)])
def test_lease_is_in_whole_seconds(hold_s, ttl_s):
    assert lease_ttl_s(hold_s) == ttl_s
