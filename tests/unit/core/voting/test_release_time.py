"""Tests for the time at which a node can no longer report quorum.

They cover each case of the rule in `release_time`, and the formula for each kind of loss. That
module's docstring explains the terms, and its notation is used here too. Times are in seconds.

`tests.properties.test_release_model.py` checks the formulas against a model of the node.
"""

from dataclasses import replace
from math import inf

import pytest

from tests.unit.core.voting.nodes import connected, with_nack, with_vote
from thirdvote.core.model.reasons import ReasonCode
from thirdvote.core.protocol.messages import EchoRequest
from thirdvote.core.settings import ClusterPolicy
from thirdvote.core.voting.evidence import MAX_ROUND_TRIP_S, NodeEvidence, RingChange
from thirdvote.core.voting.holder import LossKind, NodeLoss, assume_lost
from thirdvote.core.voting.interface import ConnectionEnd
from thirdvote.core.voting.release_time import (
    COROSYNC_SHUTDOWN_S,
    LEASE_SAFETY_MARGIN_S,
    SAFETY_MARGIN_S,
    LostNode,
    OtherLostNodes,
    classify_disconnect,
    classify_silence,
    compute_quorum_expiry,
    compute_release_time,
    find_responsive_blocker,
    worst_case_expiry,
)
from thirdvote.core.voting.timing import RING_CHANGE_SKEW_S, TOKEN_HOLD_RATIO, derive_timing
from thirdvote.types import Algorithm, Handover, Lease, NodeId, RingId, Vote

SAFE = ClusterPolicy(Handover.SAFE, late_answers=True)

# The defaults of corosync-qdevice. The token timeout is 3 s.
H = 8.0  # Heartbeat
T = 10.0  # Device timeout
C = 5.0  # Poll interval
S = 30.0  # Sync timeout
# The longest time for which the daemon sleeps after it gives up.
SLEEP_S = 0.9 * C

# When the lost node's last answered echo arrived.
A = 100.0
LONG_AGO = 0.0

LEASE = Lease(lease_ms=1_000, timeout_ms=500, sync_timeout_ms=1_000)


def make_timing(
    algorithm=Algorithm.FFSPLIT, heartbeat_ms=8000, *, heuristics=False, policy=SAFE, nodes=2
):
    return derive_timing(heartbeat_ms, algorithm, nodes, heuristics, policy)


DETECTION_S = make_timing().detection_time
TOKEN_HOLD_S = make_timing().token_hold
QUEUED_VOTE_S = make_timing().queued_vote_lifetime
# How much token holds and safety margins may add to a poll after a ring change.
SLACK_S = 1.56 + 2 * SAFETY_MARGIN_S


def make_loss(kind, at, *, answered=A, echoed=A, alive=A):
    return NodeLoss(kind, at, answered_echo_at=answered, last_echo_at=echoed, last_alive_at=alive)


def release_time(loss, change=None, timing=None, others_lost=OtherLostNodes.NONE):
    return compute_release_time(loss, change, others_lost, timing or make_timing())


def ring_change(at, *, earliest=None):
    return RingChange(at, at if earliest is None else earliest)


def lost_node(loss, *changes, node_id=2, members=(1, 2), **overrides):
    """Return a lost node that has long had the vote, unless `overrides` say otherwise."""
    fields = {
        "last_activity_at": LONG_AGO,
        "has_polled": True,
        "lost_its_ring": bool(changes),
    } | overrides
    evidence = NodeEvidence(members=frozenset(map(NodeId, members)), **fields)
    evidence.ring_changes = {
        RingId(NodeId(1), number): change for number, change in enumerate(changes)
    }
    return LostNode(NodeId(node_id), evidence, loss)


def quorum_expiry(node, *others, timing=None):
    return compute_quorum_expiry(node, others, timing or make_timing())


POWER_CUT = make_loss(LossKind.SILENT, A)
KILLED = make_loss(LossKind.KILLED, A + 3, alive=A + 3)


class TestResponsiveNode:
    """A responsive node must report that it is inquorate."""

    def find_blocker(self, node, *, now=A + 1, members=(1, 2), **overrides):
        fields = {"last_activity_at": A, "has_polled": True} | overrides
        evidence = NodeEvidence(members=frozenset(map(NodeId, members)), **fields)
        return find_responsive_blocker(node, evidence, make_timing(), now)

    def test_node_with_vote_blocks(self):
        blocker = self.find_blocker(with_vote(connected(2), Vote.ACK))
        assert blocker.reason.code is ReasonCode.NACK_NOT_SENT

    def test_node_in_old_ring_blocks(self):
        node = with_vote(connected(2), Vote.ACK)
        node.behind_since = A
        assert self.find_blocker(node).reason.code is ReasonCode.RING_AWAITED

    def test_unconfirmed_nack_blocks(self):
        assert self.find_blocker(with_nack(connected(2))).reason.code is ReasonCode.NACK_UNCONFIRMED

    def test_inquorate_node_is_released(self):
        node = with_nack(connected(2), answered_at=A, quorate=False)
        assert self.find_blocker(node, reported_no_quorum=True) is None

    def test_queued_vote_is_revoked_twice(self):
        blocker = self.find_blocker(
            with_nack(connected(2), answered_at=A, quorate=False),
            reported_no_quorum=True,
            has_queued_vote=True,
        )
        assert blocker.reason.code is ReasonCode.REVOKED_TWICE
        assert blocker.until == A + QUEUED_VOTE_S

    def test_missing_quorum_report_gets_longest_wait(self):
        blocker = self.find_blocker(with_nack(connected(2), answered_at=A))
        assert blocker.reason.code is ReasonCode.COROSYNC_AWAITED
        assert blocker.until == pytest.approx(A + S + DETECTION_S)

    def test_single_node_ring_needs_no_detection_time(self):
        node = with_nack(connected(2), answered_at=A)
        assert self.find_blocker(node, members=(2,)).until == A + S

    def test_node_must_send_a_message_after_the_wait(self):
        node = with_nack(connected(2), answered_at=A)
        after_wait = A + S + DETECTION_S + 1

        node.session.last_message_at = A + S
        assert self.find_blocker(node, now=after_wait).reason.code is ReasonCode.RING_UNCONFIRMED

        node.session.last_message_at = after_wait
        assert self.find_blocker(node, now=after_wait) is None

    def test_quorate_node_is_never_released_by_timeout(self):
        node = with_nack(connected(2), answered_at=A, quorate=True)
        assert self.find_blocker(node, now=A + 1000).until is None


class TestInquorateNode:
    def test_node_without_activity_is_inquorate(self):
        assert quorum_expiry(lost_node(POWER_CUT, last_activity_at=-inf)) == -inf

    def test_node_that_reported_no_quorum_is_inquorate(self):
        assert quorum_expiry(lost_node(POWER_CUT, reported_no_quorum=True)) == -inf

    def test_report_is_outdated_if_another_node_is_silent(self):
        """The two nodes may have formed a quorate ring."""
        expiry = quorum_expiry(
            lost_node(POWER_CUT, reported_no_quorum=True), lost_node(POWER_CUT, node_id=3)
        )
        assert expiry > A + 2 * H


class TestSettled:
    """The formulas apply only to a settled node, whose vote was in effect before it was lost."""

    def test_release_follows_formulas(self):
        change = ring_change(A + 9)
        assert quorum_expiry(lost_node(POWER_CUT, change)) == release_time(POWER_CUT, change)

    def test_vote_must_take_effect_before_token_loss(self):
        """The token was lost up to DETECTION_S before the change, and a vote takes time."""
        change = ring_change(A + 9)
        cutoff = change.at - DETECTION_S - MAX_ROUND_TRIP_S
        settled = lost_node(POWER_CUT, change, last_activity_at=cutoff - 0.01)
        unsettled = lost_node(POWER_CUT, change, last_activity_at=cutoff + 0.01)

        assert quorum_expiry(settled) == release_time(POWER_CUT, change)
        assert quorum_expiry(unsettled) > release_time(POWER_CUT, change)

    def test_node_that_has_not_polled_is_not_settled(self):
        change = ring_change(A + 9)
        node = lost_node(POWER_CUT, change, has_polled=False)
        assert quorum_expiry(node) > release_time(POWER_CUT, change)

    def test_undated_ring_change_may_precede_vote(self):
        change = ring_change(A + 9, earliest=-inf)
        assert quorum_expiry(lost_node(POWER_CUT, change)) > release_time(POWER_CUT, change)

    def test_unchanged_ring_settles_after_detection_time(self):
        settled = lost_node(POWER_CUT, last_activity_at=A - DETECTION_S - MAX_ROUND_TRIP_S - 0.01)
        unsettled = lost_node(POWER_CUT, last_activity_at=A - DETECTION_S)

        assert quorum_expiry(settled) == release_time(POWER_CUT)
        assert quorum_expiry(unsettled) > release_time(POWER_CUT)

    def test_assumed_loss_is_not_settled_in_unchanged_ring(self):
        loss = assume_lost(A)
        assert quorum_expiry(lost_node(loss)) > release_time(loss)

    def test_heuristics_may_delay_reports(self):
        change = ring_change(A + 9)
        timing = make_timing(heuristics=True)
        cutoff = change.at - DETECTION_S - MAX_ROUND_TRIP_S - timing.heuristics
        settled = lost_node(POWER_CUT, change, last_activity_at=cutoff - 0.01)
        unsettled = lost_node(POWER_CUT, change, last_activity_at=cutoff + 0.01)

        assert quorum_expiry(settled, timing=timing) == release_time(POWER_CUT, change, timing)
        assert quorum_expiry(unsettled, timing=timing) > release_time(POWER_CUT, change, timing)

    def test_single_node_ring_is_always_settled(self):
        node = lost_node(POWER_CUT, members=(2,), last_activity_at=A)
        assert quorum_expiry(node) == release_time(POWER_CUT)

    def test_queued_vote_outlives_last_activity(self):
        node = lost_node(make_loss(LossKind.STOPPED, A), members=(2,), last_activity_at=A)
        assert quorum_expiry(node) == A + QUEUED_VOTE_S

    def test_other_silent_nodes_must_also_be_settled(self):
        change = ring_change(A + 9)
        node = lost_node(POWER_CUT, change, members=(1, 2, 3))
        other = lost_node(POWER_CUT, change, node_id=3, members=(1, 2, 3))
        if_settled = release_time(POWER_CUT, change, others_lost=OtherLostNodes.IN_ITS_RING)
        assert quorum_expiry(node, other) == if_settled

        other.evidence.last_activity_at = A + 2
        assert quorum_expiry(node, other) > if_settled

    def test_silent_node_of_other_ring_may_join(self):
        outsider = lost_node(POWER_CUT, node_id=3, members=(3, 4))
        gave_up = make_loss(LossKind.GAVE_UP, A + 16, alive=A + 16)
        expiry = quorum_expiry(lost_node(gave_up), outsider)

        assert expiry == release_time(gave_up, others_lost=OtherLostNodes.ELSEWHERE)

    def test_node_without_vote_may_be_quorate_through_ring(self):
        gave_up = make_loss(LossKind.GAVE_UP, A)
        change = ring_change(A, earliest=-inf)
        node = lost_node(gave_up, change, had_no_vote=True, has_polled=False, last_activity_at=A)

        assert quorum_expiry(node) == release_time(gave_up, change)


class TestQueuedVote:
    """The vote may still have been queued in Corosync.

    It then takes effect in the new ring and lasts until the next poll.
    """

    @pytest.mark.parametrize("kind", [LossKind.SILENT, LossKind.DROPPED, LossKind.GAVE_UP])
    def test_queued_vote_adds_poll_interval_and_lifetime(self, kind):
        loss = make_loss(kind, A + 2)
        change = ring_change(A + 9)
        expiry = quorum_expiry(lost_node(loss, change, last_activity_at=A + 2))

        assert expiry == pytest.approx(release_time(loss, change) + C + QUEUED_VOTE_S, abs=0.01)

    def test_stopped_daemon_does_not_poll(self):
        loss = make_loss(LossKind.STOPPED, A + 2, alive=A + 2)
        change = ring_change(A + 2.01)
        expiry = quorum_expiry(lost_node(loss, change, last_activity_at=A + 2))

        assert expiry == pytest.approx(A + 2 + QUEUED_VOTE_S, abs=0.1)

    @pytest.mark.parametrize(
        ("loss", "overrides"),
        [(POWER_CUT, {"has_polled": False}), (POWER_CUT, {"has_unseen_rings": True}), (KILLED, {})],
        ids=["it has not polled", "it may have been in other rings", "its daemon was killed"],
    )
    def test_worst_case_applies_otherwise(self, loss, overrides):
        node = lost_node(loss, ring_change(A + 9), last_activity_at=A + 2, **overrides)
        assert quorum_expiry(node) == worst_case_expiry(node, (), make_timing())


class TestVotesWithoutArbitrator:
    """Under `2nodelms`, and `lms` with `wait_for_all`, a node votes without an arbitrator."""

    timing = make_timing(Algorithm.TWO_NODE_LMS)

    @pytest.mark.parametrize(
        "kind", [LossKind.SILENT, LossKind.KILLED, LossKind.DROPPED, LossKind.GAVE_UP]
    )
    def test_quorum_never_expires_in_unchanged_ring(self, kind):
        assert quorum_expiry(lost_node(make_loss(kind, A + 5)), timing=self.timing) == inf

    @pytest.mark.parametrize(
        "kind", [LossKind.SILENT, LossKind.KILLED, LossKind.DROPPED, LossKind.GAVE_UP]
    )
    def test_quorum_expires_sync_timeout_after_ring_change(self, kind):
        expiry = quorum_expiry(
            lost_node(make_loss(kind, A + 5), ring_change(A + 9)), timing=self.timing
        )
        assert A + 9 + S < expiry <= A + 9 + S + 0.5

    def test_ring_change_that_may_precede_vote_is_ignored(self):
        node = lost_node(POWER_CUT, ring_change(A + 9), lost_its_ring=False)
        assert quorum_expiry(node, timing=self.timing) == inf

    def test_unseen_rings_allow_one_more_ring_change(self):
        seen = lost_node(POWER_CUT, ring_change(A + 9), has_unseen_rings=False)
        unseen = lost_node(POWER_CUT, ring_change(A + 9), has_unseen_rings=True)

        seen_expiry = quorum_expiry(seen, timing=self.timing)
        unseen_expiry = quorum_expiry(unseen, timing=self.timing)

        assert unseen_expiry == pytest.approx(seen_expiry + S + DETECTION_S)

    def test_stopped_daemon_casts_no_vote(self):
        stopped = make_loss(LossKind.STOPPED, A + 3, alive=A + 3)
        expiry = quorum_expiry(lost_node(stopped), timing=self.timing)
        assert expiry == release_time(stopped, timing=self.timing)


class TestWorstCase:
    def test_killed_daemon_counts_until_sync_timeout(self):
        early = quorum_expiry(lost_node(KILLED, ring_change(A + 4), ring_change(A + 5)))
        late = quorum_expiry(lost_node(KILLED, ring_change(A + 4), ring_change(A + 9)))

        assert early == pytest.approx(A + 5 + S + RING_CHANGE_SKEW_S + SAFETY_MARGIN_S)
        assert late == pytest.approx(early + 4)

    def test_running_daemon_polls_before_sync_timeout(self):
        """The daemon gives up at A + 2H, sleeps, and polls in its new ring.

        It polls once more for a vote from Corosync's queue.
        """
        gives_up_at = A + 2 * H
        first_poll_at = gives_up_at + SLEEP_S + C
        second_poll_at = first_poll_at + TOKEN_HOLD_S + C

        expiry = quorum_expiry(lost_node(POWER_CUT, ring_change(A + 4), ring_change(A + 5)))

        assert expiry == pytest.approx(second_poll_at + QUEUED_VOTE_S + SAFETY_MARGIN_S, abs=0.01)

    def test_killed_daemon_on_other_node_extends_wait(self):
        """A new ring waits for the daemons of all its members."""
        overrides = {"last_activity_at": A, "members": (1, 2, 3)}
        node = lost_node(POWER_CUT, ring_change(A + 9), **overrides)

        running = quorum_expiry(node, lost_node(POWER_CUT, node_id=3, **overrides))
        killed = quorum_expiry(node, lost_node(KILLED, node_id=3, **overrides))

        assert killed > running
        assert killed == pytest.approx(A + 2 * H + T + S + DETECTION_S + SAFETY_MARGIN_S, abs=0.01)

    def test_observed_sync_timeout_shortens_wait(self):
        observed = replace(ring_change(A + 9), waited_until=A + 24)
        expiry = quorum_expiry(lost_node(KILLED, ring_change(A + 4), observed))
        assert expiry < quorum_expiry(lost_node(KILLED, ring_change(A + 4), ring_change(A + 9)))


class TestSilent:
    @pytest.mark.differs("S41")
    def test_giving_up_is_first_poll_after_early_ring_change(self):
        expiry = release_time(POWER_CUT, ring_change(A + 9))
        assert expiry == pytest.approx(A + 2 * H + SAFETY_MARGIN_S)

    def test_late_echo_reply_may_not_have_arrived(self):
        """The node may give up as early as A + 8, sleep until A + 12.5, and poll on its timer."""
        late = replace(POWER_CUT, echo_reply_unconfirmed=True)
        assert release_time(late, ring_change(A + 7)) == pytest.approx(A + 2 * H + SAFETY_MARGIN_S)
        assert A + H + SLEEP_S + C < release_time(late, ring_change(A + 11)) < A + 20

    def test_delayed_echo_means_node_may_give_up_earlier(self):
        delayed = replace(POWER_CUT, echo_delay=3.0)

        # The ring changes before the node can have given up, so the delay makes no difference.
        expiry = release_time(delayed, ring_change(A + 12))
        assert expiry == release_time(POWER_CUT, ring_change(A + 12))
        assert expiry == pytest.approx(A + 2 * H + SAFETY_MARGIN_S)

        # The node may have given up at A + 13, and be asleep when the ring changes.
        assert release_time(delayed, ring_change(A + 14)) > A + 14 + SLEEP_S + C

    def test_timer_drift_does_not_accumulate_as_echo_delay(self):
        node = connected(1)
        now = 0.0
        for _ in range(1_000):
            now += 1.009 * H
            node.on_echo(EchoRequest(0), now)
        node.session.last_message_at = now
        assert classify_silence(node).echo_delay == pytest.approx(0, abs=1e-6)

        node.on_echo(EchoRequest(0), now + H + 3)
        assert classify_silence(node).echo_delay == pytest.approx(3, abs=0.1)

    def test_daemon_may_be_asleep_at_ring_change(self):
        """It gave up at A + 16, sleeps until at most A + 20.5, and polls 5 s after heuristics."""
        latest_poll_at = A + 2 * H + SLEEP_S + C
        expiry = release_time(POWER_CUT, ring_change(A + 16.5))
        assert latest_poll_at < expiry <= latest_poll_at + SLACK_S

    def test_daemon_is_awake_long_after_giving_up(self):
        latest_poll_at = A + 60 + RING_CHANGE_SKEW_S + C
        token_hold_s = 5.65  # So late a ring change implies a token timeout of almost 30 s.

        expiry = release_time(POWER_CUT, ring_change(A + 60))

        assert latest_poll_at < expiry <= latest_poll_at + token_hold_s + SAFETY_MARGIN_S + 0.01

    def test_hung_daemon_times_out_in_unchanged_ring(self):
        expiry = release_time(make_loss(LossKind.SILENT, A + 4, echoed=A + 4))
        assert expiry == pytest.approx(A + 4 + H + T + SAFETY_MARGIN_S, abs=0.01)

    def test_unanswered_echo_saves_one_heartbeat(self):
        answered = release_time(
            make_loss(LossKind.SILENT, A + 8, answered=A + 8, echoed=A + 8), ring_change(A + 9)
        )
        unanswered = release_time(
            make_loss(LossKind.SILENT, A + 8, answered=A, echoed=A + 8), ring_change(A + 9)
        )
        assert answered - unanswered == pytest.approx(H)

    @pytest.mark.parametrize("others_lost", [OtherLostNodes.IN_ITS_RING, OtherLostNodes.ELSEWHERE])
    @pytest.mark.parametrize("kind", [LossKind.SILENT, LossKind.DROPPED, LossKind.GAVE_UP])
    def test_other_silent_nodes_allow_one_more_ring_change(self, kind, others_lost):
        alone = release_time(make_loss(kind, A + 4), ring_change(A + 6))
        expiry = release_time(make_loss(kind, A + 4), ring_change(A + 6), others_lost=others_lost)
        assert expiry > alone + DETECTION_S + C

    @pytest.mark.parametrize("told_token_ms", [None, 10_000])
    def test_early_ring_change_does_not_shorten_token_timeout(self, told_token_ms):
        """The ring changes 3 s after the last sign of life, as with `token: 1500`.

        However, another fault may have broken the ring earlier.
        """
        quick = make_timing(heartbeat_ms=1000, policy=replace(SAFE, told_token_ms=told_token_ms))
        expiry = release_time(POWER_CUT, ring_change(A + 3), quick)
        assert expiry == pytest.approx(
            A + 3 + RING_CHANGE_SKEW_S + quick.poll_interval + quick.token_hold + SAFETY_MARGIN_S
        )


class TestKilled:
    def test_vote_times_out_in_unchanged_ring(self):
        assert release_time(KILLED) == pytest.approx(A + 3 + T + SAFETY_MARGIN_S, abs=0.01)

    @pytest.mark.parametrize("at", [A + 2, A + 5, A + 12.9])
    def test_ring_change_adds_sync_timeout(self, at):
        assert at + S < release_time(KILLED, ring_change(at)) <= at + S + 1.2 + SAFETY_MARGIN_S

    def test_daemon_may_restart_before_late_ring_change(self):
        expiry = release_time(KILLED, ring_change(A + 30))
        assert expiry == pytest.approx(
            A + 30 + TOKEN_HOLD_S + C + RING_CHANGE_SKEW_S + SAFETY_MARGIN_S, abs=0.01
        )

    def test_undated_ring_change_may_have_been_early(self):
        assert release_time(KILLED, ring_change(A + 30, earliest=-inf)) >= A + 30 + S

    def test_other_silent_nodes_allow_unseen_ring_change(self):
        expiry = release_time(KILLED, others_lost=OtherLostNodes.IN_ITS_RING)
        assert expiry == pytest.approx(A + 3 + T + S + SAFETY_MARGIN_S, abs=0.01)

    def test_token_loss_may_outlast_short_sync_timeout(self):
        """With `token: 10000`, Corosync needs 26 s to form a new ring."""
        slow = make_timing(policy=replace(SAFE, sync_timeout_ms=12_000, token_ms=10_000))
        expiry = release_time(KILLED, timing=slow, others_lost=OtherLostNodes.IN_ITS_RING)
        assert expiry == pytest.approx(A + 3 + T + slow.detection_time + SAFETY_MARGIN_S, abs=0.01)

    def test_longer_sync_timeout_extends_wait(self):
        longer = make_timing(policy=replace(SAFE, sync_timeout_ms=60_000))

        with_default = release_time(KILLED, ring_change(A + 4))
        with_longer = release_time(KILLED, ring_change(A + 4), longer)

        assert with_longer - with_default == pytest.approx(60 - S)

    def test_observed_sync_timeout_shortens_wait(self):
        expiry = release_time(KILLED, replace(ring_change(A + 4), waited_until=A + 16))
        assert expiry == pytest.approx(A + 16 + RING_CHANGE_SKEW_S + SAFETY_MARGIN_S)

    def test_ring_may_lose_token_again_after_ring_change(self):
        """Corosync dropped the vote long ago, but the ring's own votes kept the node quorate."""
        expiry = release_time(
            make_loss(LossKind.HANGS, A),
            ring_change(A + 60),
            others_lost=OtherLostNodes.IN_ITS_RING,
        )
        assert expiry > A + 60 + RING_CHANGE_SKEW_S + TOKEN_HOLD_S + DETECTION_S + SAFETY_MARGIN_S


class TestHangs:
    """The node's kernel acknowledges TCP segments, but its daemon does nothing."""

    def test_daemon_may_have_resumed_while_unreachable(self):
        expiry = release_time(make_loss(LossKind.HANGS, A), ring_change(A + 60))
        assert expiry == pytest.approx(
            A + 60 + RING_CHANGE_SKEW_S + C + TOKEN_HOLD_S + SAFETY_MARGIN_S, abs=0.01
        )

    def test_vote_times_out_in_unchanged_ring(self):
        expiry = release_time(make_loss(LossKind.HANGS, A + 4, echoed=A + 4))
        assert expiry == pytest.approx(A + 4 + H + T + SAFETY_MARGIN_S, abs=0.01)

    def test_ring_change_adds_sync_timeout(self):
        expiry = release_time(make_loss(LossKind.HANGS, A + 4, echoed=A + 4), ring_change(A + 9))
        assert A + 9 + S < expiry <= A + 9 + S + 1.2


class TestStopped:
    stopped = make_loss(LossKind.STOPPED, A + 3, alive=A + 3)

    def test_release_allows_for_corosync_shutdown(self):
        assert release_time(self.stopped) == A + 3 + COROSYNC_SHUTDOWN_S

    def test_shutdown_changes_ring_right_after_daemon_stops(self):
        """Corosync leaves 10 ms after the daemon. A ring that was lost earlier looks the same."""
        expiry = release_time(self.stopped, ring_change(A + 3.01))
        assert expiry == pytest.approx(A + 3.01 + TOKEN_HOLD_S, abs=0.1)

    def test_silent_ring_members_may_have_been_lost_earlier(self):
        expiry = release_time(self.stopped, others_lost=OtherLostNodes.IN_ITS_RING)
        assert expiry == A + 3 + DETECTION_S

    def test_silent_nodes_of_other_ring_may_have_just_joined(self):
        """In the new ring, Corosync waits until their daemons have polled."""
        expiry = release_time(self.stopped, others_lost=OtherLostNodes.ELSEWHERE)
        assert expiry == pytest.approx(A + 3 + TOKEN_HOLD_S + C, abs=0.01)

    def test_other_ring_is_irrelevant_after_shutdown(self):
        change = ring_change(A + 3.01)
        expiry = release_time(self.stopped, change, others_lost=OtherLostNodes.ELSEWHERE)
        assert expiry == release_time(self.stopped, change)

    def test_daemon_may_restart_before_late_ring_change(self):
        assert A + 30 + C < release_time(self.stopped, ring_change(A + 30)) < A + 30 + C + 2

    @pytest.mark.parametrize("others_lost", [OtherLostNodes.IN_ITS_RING, OtherLostNodes.ELSEWHERE])
    def test_other_silent_nodes_allow_one_more_ring_change(self, others_lost):
        alone = release_time(self.stopped, ring_change(A + 30))
        with_others = release_time(self.stopped, ring_change(A + 30), others_lost=others_lost)
        assert with_others > alone + DETECTION_S + C


class TestGaveUp:
    def test_node_has_already_withdrawn_its_vote(self):
        expiry = release_time(make_loss(LossKind.GAVE_UP, A + 16))
        assert expiry == pytest.approx(A + 16 + SAFETY_MARGIN_S)

    def test_timer_polls_after_ring_change(self):
        expiry = release_time(make_loss(LossKind.GAVE_UP, A + 16), ring_change(A + 17))
        assert A + 16 + SLEEP_S + C < expiry <= A + 16 + SLEEP_S + C + SLACK_S

    def test_heuristics_delay_poll(self):
        loss = make_loss(LossKind.GAVE_UP, A + 16)
        change = ring_change(A + 60)

        without_heuristics = release_time(loss, change)
        with_heuristics = release_time(loss, change, make_timing(heuristics=True))

        # Heuristics may run for half of S.
        assert with_heuristics - without_heuristics >= S / 2 - 1.1

    def test_silent_ring_members_may_have_been_lost_earlier(self):
        expiry = release_time(
            make_loss(LossKind.GAVE_UP, A + 16), others_lost=OtherLostNodes.IN_ITS_RING
        )
        assert expiry > A + 16 + DETECTION_S + C


class TestDropped:
    def test_daemon_may_hang_after_arbitrator_restart(self):
        assert release_time(assume_lost(A)) == pytest.approx(A + H + T + SAFETY_MARGIN_S, abs=0.01)

    def test_daemon_needs_two_heartbeats_after_restart(self):
        assert release_time(assume_lost(A), ring_change(A + 1)) >= A + 2 * H

    def test_daemon_may_give_up_just_before_ring_change(self):
        expiry = release_time(make_loss(LossKind.DROPPED, A + 12), ring_change(A + 13))
        assert A + 12 + SLEEP_S + C < expiry <= A + 13 + SLEEP_S + C + SLACK_S
        assert release_time(assume_lost(A), ring_change(A + 15)) >= A + 15 + SLEEP_S + C

    def test_node_with_earlier_ring_change_counts_as_silent(self):
        """Closing the connection can only make the daemon give up sooner."""
        expiry = release_time(make_loss(LossKind.DROPPED, A + 12), ring_change(A + 9))
        assert expiry == pytest.approx(A + 2 * H + SAFETY_MARGIN_S)


class TestToken:
    def test_known_token_timeout_delays_ring_change(self):
        policy = replace(SAFE, token_ms=2000)
        expiry = release_time(KILLED, ring_change(A + 4), make_timing(policy=policy))
        assert expiry >= A + 4 + 2.0 + S

    def test_short_heartbeat_still_waits_for_token_holds(self):
        """With H = 1 s, the node gives up long before two holds of a long token timeout end."""
        timing = make_timing(heartbeat_ms=1000, policy=replace(SAFE, token_ms=10_000))
        expiry = release_time(POWER_CUT, ring_change(A + 1.5), timing)
        assert expiry >= A + 1.5 + 3.6


class TestLease:
    """`thirdvote node` has the lease L instead of 2H, no sleep, and short timeouts."""

    L = 1.0
    T = 0.5
    S = 1.0

    def lease_timing(self, *, nodes=2, heuristics=False, policy=SAFE, lease=LEASE):
        return derive_timing(
            heartbeat_ms=8000,
            algorithm=Algorithm.LMS,
            node_count=nodes,
            uses_heuristics=heuristics,
            policy=policy,
            lease=lease,
        )

    def test_only_configured_token_timeout_delays_ring_change(
        self,
    ):
        """A node whose packets are lost changes its ring one token timeout later.

        A node without power looks the same and must not take longer, so the lease alone does not
        add that time.
        """
        lease = replace(LEASE, token_ms=1_000)
        at = A + 2.1
        loss = make_loss(LossKind.SILENT, at, echoed=A)
        reported = self.lease_timing(lease=lease)
        configured = self.lease_timing(lease=lease, policy=replace(SAFE, token_ms=1000))

        assert release_time(loss, ring_change(at), reported) < at + 0.4
        assert release_time(loss, ring_change(at), configured) > at + 1.0 + TOKEN_HOLD_RATIO

    def test_silent_node_times_out_after_lease(self):
        expiry = release_time(make_loss(LossKind.SILENT, A + 3), timing=self.lease_timing())
        assert expiry == pytest.approx(A + self.L + self.T + SAFETY_MARGIN_S)

    def test_killed_daemon_times_out_after_lease(self):
        expiry = release_time(make_loss(LossKind.KILLED, A + 0.2), timing=self.lease_timing())
        assert expiry == pytest.approx(A + self.L + self.T + SAFETY_MARGIN_S)

    def test_ring_change_adds_sync_timeout_for_killed_daemon(self):
        expiry = release_time(
            make_loss(LossKind.KILLED, A + 0.2), ring_change(A + 0.3), self.lease_timing()
        )
        assert expiry == pytest.approx(
            A + 0.3 + RING_CHANGE_SKEW_S + self.S + SAFETY_MARGIN_S, abs=0.2
        )

    @pytest.mark.parametrize("token", [3.0, 10.0])
    def test_expired_lease_needs_one_token_hold(self, token):
        at = A + 2.1 * token
        expiry = release_time(
            make_loss(LossKind.SILENT, at, echoed=A), ring_change(at), self.lease_timing()
        )

        wait_s = expiry - at - RING_CHANGE_SKEW_S - LEASE_SAFETY_MARGIN_S
        token_holds = wait_s / (TOKEN_HOLD_RATIO * token)
        assert 0.999 < token_holds < 1.06

    def test_active_lease_needs_two_token_holds(self):
        at = A + self.L
        expiry = release_time(
            make_loss(LossKind.SILENT, at, echoed=A), ring_change(at), self.lease_timing()
        )
        assert expiry >= at + RING_CHANGE_SKEW_S + TOKEN_HOLD_RATIO * 1.0 + SAFETY_MARGIN_S

    def test_more_than_two_nodes_need_two_token_holds(self):
        at = A + 2.1
        expiry = release_time(
            make_loss(LossKind.SILENT, at, echoed=A), ring_change(at), self.lease_timing(nodes=3)
        )
        assert expiry >= at + RING_CHANGE_SKEW_S + TOKEN_HOLD_RATIO * 1.0 + SAFETY_MARGIN_S

    def test_heuristics_delay_is_capped_by_lease(self):
        slow = self.lease_timing(heuristics=True, lease=replace(LEASE, sync_timeout_ms=20_000))
        assert slow.heuristics_delay == self.L

        at = A + 2.1
        loss = make_loss(LossKind.SILENT, at, echoed=A)
        expiry = release_time(loss, ring_change(at), slow)
        assert expiry == release_time(loss, ring_change(at), self.lease_timing())


@pytest.mark.parametrize(("lease", "kind"), [(None, LossKind.GAVE_UP), (LEASE, LossKind.STOPPED)])
def test_only_stock_daemon_gives_up_when_echo_is_due(lease, kind):
    node = connected(2, ring=8, members=(1, 2), heartbeat_ms=1_000, lease=lease)
    node.membership_list = ()
    due = node.session.echo_interval_s

    def classify_goodbye(now):
        return classify_disconnect(node, ConnectionEnd.GOODBYE, is_acknowledged=True, now=now).kind

    assert classify_goodbye(now=due / 2) is LossKind.STOPPED
    assert classify_goodbye(now=due - 0.01) is kind
