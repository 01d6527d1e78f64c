"""Tests for the time at which a node can no longer report quorum.

They cover each case of the rule in `release_time`, and the formula for each kind of loss. That
module's docstring explains the terms, and its notation is used here too. Times are in seconds.

`tests.properties.test_release_model.py` checks the formulas against a model of the node.
"""

from dataclasses import replace
from math import inf

import pytest

from tests.unit.core.voting.nodes import connected, with_nack, with_vote
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.protocol.messages import EchoRequest
from thirdvote.core.voting.evidence import NodeEvidence, RingChange
from thirdvote.core.voting.holder import Blocker, LossKind, NodeLoss, assume_lost
from thirdvote.core.voting.interface import ConnectionEnd
from thirdvote.core.voting.release_time import (
    LostNode,
    OtherLostNodes,
    classify_disconnect,
    classify_silence,
    compute_quorum_expiry,
    compute_release_time,
    find_responsive_blocker,
    worst_case_expiry,
)
from thirdvote.core.voting.timing import NodeTiming
from thirdvote.types import Lease, NodeId, RingId, Vote

# The defaults of corosync-qdevice. The token timeout is 3 s.
H = 8.0  # Heartbeat
T = 10.0  # Device timeout
S = 30.0  # Sync timeout

# When the lost node's last answered echo arrived.
A = 100.0
LONG_AGO = 0.0

LEASE = Lease(lease_ms=1_000, timeout_ms=500, sync_timeout_ms=1_000)

# The tables use these timeouts, and show their arithmetic with the following figures:
#   0.05    skew                       0.2     safety margin
#   0.573   D = 0.191 * 3              5.623   skew + C + D: from R to the first poll
#   1.146   a queued vote, 2 D         10.073  0.9 C + C + D: from giving up to the first poll
#   7.896   detection, 2.25 * 3 + 2 D  13.519  7.896 + 5.623: an unseen ring and its first poll
#   3       how much later a node with a dead daemon may form its ring, on a one-way link
STOCK = NodeTiming(H, T, S, heuristics=0, token=3, token_known=True, votes_without_arbitrator=False)
HEURISTICS = replace(STOCK, heuristics=2)
GUESSED_TOKEN = replace(STOCK, token_known=False)
ONE_WAY = replace(STOCK, one_way_delay=3)
ALWAYS_VOTING = replace(STOCK, votes_without_arbitrator=True)
# L = 3, so g = 103. P = 2.
LEASED = replace(HEURISTICS, lease=3, heartbeat=1, timeout=0.5, sync_timeout=2, is_pair=True)


def make_loss(kind, at, *, answered=A, echoed=A, alive=A):
    return NodeLoss(kind, at, answered_echo_at=answered, last_echo_at=echoed, last_alive_at=alive)


def release_time(loss, change=None, timing=STOCK, others_lost=OtherLostNodes.NONE):
    """Return the release time. `change` may be a `RingChange`, or just its time."""
    if isinstance(change, int | float):
        change = ring_change(change)
    return compute_release_time(loss, change, others_lost, timing)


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


def quorum_expiry(node, *others, timing=STOCK):
    return compute_quorum_expiry(node, others, timing)


POWER_CUT = make_loss(LossKind.SILENT, A)
HANGS = make_loss(LossKind.HANGS, A)
KILLED = make_loss(LossKind.KILLED, A + 3, alive=A + 3)
STOPPED = make_loss(LossKind.STOPPED, A + 3, alive=A + 3)
GAVE_UP = make_loss(LossKind.GAVE_UP, A + 16, alive=A + 16)
DROPPED = make_loss(LossKind.DROPPED, A + 12)


class TestResponsiveNode:
    """A responsive node must report that it is inquorate."""

    def find_blocker(self, node, *, now=A + 1, members=(1, 2), timing=STOCK, **overrides):
        fields = {"last_activity_at": A, "has_polled": True} | overrides
        evidence = NodeEvidence(members=frozenset(map(NodeId, members)), **fields)
        return find_responsive_blocker(node, evidence, timing, now)

    def blocker(self, code, until=None):
        return Blocker(NodeId(2), Reason(code), until and pytest.approx(until))

    def test_node_with_vote_blocks(self):
        node = with_vote(connected(2), Vote.ACK)
        expected = self.blocker(ReasonCode.NACK_NOT_SENT)
        assert self.find_blocker(node) == expected
        assert self.find_blocker(node, reported_no_quorum=True) == expected

    def test_node_in_old_ring_blocks(self):
        node = with_vote(connected(2), Vote.ACK)
        node.behind_since = A
        assert self.find_blocker(node) == self.blocker(ReasonCode.RING_AWAITED)

    def test_unconfirmed_nack_blocks(self):
        node = with_nack(connected(2))
        expected = self.blocker(ReasonCode.NACK_UNCONFIRMED)
        assert self.find_blocker(node) == expected
        assert self.find_blocker(node, reported_no_quorum=True, has_queued_vote=True) == expected

    def test_inquorate_node_is_released(self):
        node = with_nack(connected(2), answered_at=A, quorate=False)
        assert self.find_blocker(node, reported_no_quorum=True) is None

    def test_queued_vote_is_revoked_twice(self):
        node = with_nack(connected(2), answered_at=A, quorate=False)
        blocker = self.find_blocker(node, reported_no_quorum=True, has_queued_vote=True)
        assert blocker == self.blocker(ReasonCode.REVOKED_TWICE, 101.146)

    # 100 + S, plus 7.896 unless the node is known to be alone in its ring.
    @pytest.mark.parametrize(
        ("reported", "members", "until"),
        [
            ((1, 2), (1, 2), 137.896),
            ((2,), (), 137.896),
            ((1, 2), (2,), 137.896),
            ((2,), (2,), 130),
        ],
    )
    def test_missing_quorum_report_gets_longest_wait(self, reported, members, until):
        node = with_nack(connected(2, members=reported), answered_at=A)
        blocker = self.find_blocker(node, members=members)
        assert blocker == self.blocker(ReasonCode.COROSYNC_AWAITED, until)

    def test_node_must_send_a_message_after_the_wait(self):
        node = with_nack(connected(2, members=(2,)), answered_at=0.0)
        setup = {"members": (2,), "timing": replace(STOCK, sync_timeout=0.5)}
        awaited = self.blocker(ReasonCode.COROSYNC_AWAITED, 0.5)
        unconfirmed = self.blocker(ReasonCode.RING_UNCONFIRMED)

        assert self.find_blocker(node, now=0.49, **setup) == awaited
        assert self.find_blocker(node, now=0.5, **setup) == unconfirmed
        node.session.last_message_at = 0.49
        assert self.find_blocker(node, now=1000, **setup) == unconfirmed
        node.session.last_message_at = 0.5
        assert self.find_blocker(node, now=0.5, **setup) is None

    def test_quorate_node_is_never_released_by_timeout(self):
        node = with_nack(connected(2), answered_at=A, quorate=True)
        node.session.last_message_at = 1000
        assert self.find_blocker(node, now=1000) == self.blocker(ReasonCode.FINAL_CHECK)


class TestInquorateNode:
    def test_node_without_activity_is_inquorate(self):
        assert quorum_expiry(lost_node(POWER_CUT, last_activity_at=-inf)) == -inf

    def test_node_that_reported_no_quorum_is_inquorate(self):
        assert quorum_expiry(lost_node(POWER_CUT, reported_no_quorum=True)) == -inf

    def test_report_is_outdated_if_another_node_is_silent(self):
        """The two nodes may have formed a quorate ring."""
        node = lost_node(POWER_CUT, reported_no_quorum=True)
        expiry = quorum_expiry(node, lost_node(POWER_CUT, node_id=3))
        assert expiry == pytest.approx(129.719)  # g + 13.519 + 0.2


class TestNodeWithoutVote:
    """A node that certainly had no vote can be quorate only through the nodes in its ring."""

    def make_node(self, loss, **facts):
        return lost_node(loss, ring_change(109), had_no_vote=True, has_polled=False, **facts)

    def test_only_retrying_node_gets_the_worst_case(self):
        assert quorum_expiry(self.make_node(POWER_CUT)) == pytest.approx(116.2)  # g + 0.2

        node = self.make_node(POWER_CUT, is_retrying=True)
        assert quorum_expiry(node) == pytest.approx(139.25)  # R + S + 0.25

    def test_retrying_does_not_shorten_the_wait(self):
        """The node was slow to notice a ring change, so its token timeout may be 30 s."""
        node = self.make_node(replace(POWER_CUT, behind_since=90), is_retrying=True)
        assert quorum_expiry(node) == pytest.approx(169.16)  # 90 + 78.96 + 0.2


class TestReconnectingDaemon:
    """A daemon that fails to connect may fall asleep just as its ring changes."""

    def make_node(self, changed_at):
        return replace(lost_node(POWER_CUT, ring_change(changed_at)), may_be_reconnecting=True)

    def test_sleep_delays_first_poll_in_new_ring(self):
        assert quorum_expiry(self.make_node(109)) == pytest.approx(119.323)  # R + 10.123 + 0.2

    def test_vote_still_lasts_until_daemon_gives_up(self):
        """The attempt may have come from another node, so the poll at 114.123 proves nothing."""
        assert quorum_expiry(self.make_node(104)) == pytest.approx(116.2)  # g + 0.2


class TestSettled:
    """The formulas apply only to a settled node, whose vote was in effect before it was lost."""

    @pytest.mark.parametrize(
        ("node", "is_settled"),
        [
            # Without a ring change, the last sign of life at 100 counts.
            (lost_node(POWER_CUT, last_activity_at=90), True),
            (lost_node(POWER_CUT, last_activity_at=90.01), False),
            (lost_node(DROPPED, last_activity_at=90.01), False),
            (lost_node(assume_lost(A)), False),
            (lost_node(POWER_CUT, has_polled=False), False),
            (lost_node(POWER_CUT, has_polled=False, last_activity_at=-inf), True),
            # A ring of one node cannot break, but an unknown ring can.
            (lost_node(POWER_CUT, members=(2,), last_activity_at=A), True),
            (lost_node(POWER_CUT, members=(), last_activity_at=A), False),
            # The earliest time of the first change counts, even if the node is alone by now.
            (lost_node(POWER_CUT, ring_change(109, earliest=10), ring_change(110)), True),
            (lost_node(POWER_CUT, ring_change(109, earliest=9.9), ring_change(110)), False),
            (lost_node(POWER_CUT, ring_change(109, earliest=-inf), members=(2,)), False),
        ],
    )
    def test_ring_must_outlast_last_activity(self, node, is_settled):
        assert node.was_settled_for(10) is is_settled

    @pytest.mark.parametrize(
        ("timing", "last_activity_at", "expiry"),
        [
            # The token was lost up to 7.896 s before R = 109, and a vote takes 0.5 s: 100.604.
            (STOCK, 100.6, 116.2),
            (STOCK, 100.61, 122.346),  # A queued vote adds C + 1.146.
            # Heuristics delay the report of the ring by 2 s.
            (HEURISTICS, 98.6, 116.2),
            (HEURISTICS, 98.61, 122.346),
        ],
    )
    def test_vote_must_take_effect_before_token_loss(self, timing, last_activity_at, expiry):
        node = lost_node(POWER_CUT, ring_change(109), last_activity_at=last_activity_at)
        assert quorum_expiry(node, timing=timing) == pytest.approx(expiry)

    def test_queued_vote_outlives_last_activity(self):
        node = lost_node(STOPPED, members=(2,), last_activity_at=103)
        assert quorum_expiry(node) == pytest.approx(104.146)

    def test_other_silent_nodes_must_also_be_settled(self):
        node = lost_node(POWER_CUT, ring_change(109), members=(1, 2, 3))
        other = lost_node(POWER_CUT, ring_change(109), node_id=3, members=(1, 2, 3))
        assert quorum_expiry(node, other) == pytest.approx(129.719)  # g + 13.519 + 0.2

        other.evidence.last_activity_at = 102
        assert quorum_expiry(node, other) == pytest.approx(140.315)  # See TestWorstCase.

    # Node 3's device times out at 103 + H + T + 7.896 = 128.896. Before that, the worst case
    # applies: 128.89 + T + S + 7.896 + 0.2. From then on, it is 128.896 + 18.019 + 0.2.
    @pytest.mark.parametrize(("lost_at", "expiry"), [(128.89, 176.986), (121 + 7.896, 147.115)])
    def test_ring_may_wait_for_dead_daemon_of_other_node(self, lost_at, expiry):
        node = lost_node(replace(GAVE_UP, at=lost_at))
        assert quorum_expiry(node, lost_node(KILLED, node_id=3)) == pytest.approx(expiry)

    def test_one_dead_daemon_among_others_prolongs_the_wait(self):
        others = [lost_node(POWER_CUT, node_id=3), lost_node(KILLED, node_id=4)]
        expiry = quorum_expiry(lost_node(GAVE_UP), *others)
        assert expiry == pytest.approx(164.096)  # 116 + T + S + 7.896 + 0.2

    # 103 + 7.896 if node 3 or 4 may have been in the ring, and otherwise 103 + C + D.
    @pytest.mark.parametrize(
        ("members", "expiry"), [((2, 3), 110.896), ((), 110.896), ((1, 2), 108.573)]
    )
    def test_other_lost_nodes_may_be_in_the_ring(self, members, expiry):
        others = [lost_node(POWER_CUT, node_id=node_id, members=(3, 4)) for node_id in (3, 4)]
        assert quorum_expiry(lost_node(STOPPED, members=members), *others) == pytest.approx(expiry)

    @pytest.mark.parametrize(
        ("loss", "changes", "expiry"),
        [
            (GAVE_UP, (140, 109), 150.323),  # The latest change counts: 140 + 10.123 + 0.2
            (GAVE_UP, (), 140.323),  # It has not polled in its ring of 130: 130 + 10.123 + 0.2
            (KILLED, (), 160.25),  # That ring may predate the timeout: 130 + S + 0.25
        ],
    )
    def test_node_without_vote_may_be_quorate_through_ring(self, loss, changes, expiry):
        facts = {"had_no_vote": True, "has_polled": False, "last_activity_at": 130}
        node = lost_node(loss, *map(ring_change, changes), **facts)

        assert quorum_expiry(node) == pytest.approx(expiry)
        assert quorum_expiry(node, timing=ALWAYS_VOTING) == pytest.approx(expiry)

    def test_last_change_is_the_one_that_may_be_latest(self):
        changes = [ring_change(109), ring_change(140, earliest=-inf)]
        node = lost_node(GAVE_UP, *changes, had_no_vote=True, has_polled=False)
        assert quorum_expiry(node) == pytest.approx(150.323)  # 140 + 10.123 + 0.2

    @pytest.mark.parametrize(
        ("changed_at", "others", "expiry"),
        [
            (109, (), 142.25),  # Hung: R + 3 + S + 0.25
            (109, (lost_node(POWER_CUT, node_id=3),), 172.25),  # One more S
            (160.9, (), 171.88),  # Silent, with a token of 60.9 / 2.03 = 30: R + C + 5.73 + 0.25
        ],
    )
    def test_later_expiry_applies_behind_possible_proxy(self, changed_at, others, expiry):
        node = lost_node(replace(HANGS, loss_if_proxied=POWER_CUT), ring_change(changed_at))
        assert quorum_expiry(node, *others, timing=GUESSED_TOKEN) == pytest.approx(expiry)


@pytest.mark.parametrize(
    ("loss", "changes", "facts", "expiry"),
    [
        # Case 6: a running daemon overrides a queued vote within C + 1.146.
        (POWER_CUT, (109,), {}, 122.346),  # g + 0.2 + 6.146
        (DROPPED, (109,), {}, 122.346),
        (GAVE_UP, (109,), {}, 132.419),  # 116 + 10.073 + 0.2 + 6.146
        (POWER_CUT, (), {}, 124.346),  # e + H + T + 0.2 + 6.146
        (STOPPED, (104,), {}, 104.623),  # It does not poll: R + 0.05 + D
        # Case 7. TestWorstCase has the arithmetic.
        (POWER_CUT, (109,), {"has_polled": False}, 132.419),
        (POWER_CUT, (109,), {"has_unseen_rings": True}, 132.419),
        (POWER_CUT, (104, 109), {}, 132.419),
        (POWER_CUT, (104, 109), {"last_activity_at": LONG_AGO}, 132.419),
        (POWER_CUT, (109,), {"is_retrying": True}, 139.25),  # It may not poll: R + S + 0.25
        (KILLED, (109,), {}, 142.25),
        (KILLED, (130,), {"last_activity_at": 125}, 163.25),
        (HANGS, (130,), {"last_activity_at": 125}, 163.25),
        # Case 7 is never earlier than case 6: 90 + 78.96 + 0.2 + 6.146
        (replace(POWER_CUT, behind_since=90), (104, 109), {}, 175.306),
    ],
)
def test_unsettled_node_may_have_a_queued_vote(loss, changes, facts, expiry):
    node = lost_node(loss, *map(ring_change, changes), **({"last_activity_at": 102} | facts))
    assert quorum_expiry(node) == pytest.approx(expiry)


def test_queued_vote_adds_a_poll_even_with_a_lease():
    node = lost_node(POWER_CUT, ring_change(107), last_activity_at=100)
    # R + D + 0.1, plus C = 0.25 and 1.146 for the queued vote.
    assert quorum_expiry(node, timing=LEASED) == pytest.approx(109.069)


class TestVotesWithoutArbitrator:
    """Under `2nodelms`, and `lms` with `wait_for_all`, a node votes without an arbitrator."""

    @pytest.mark.parametrize("loss", [POWER_CUT, HANGS, KILLED, DROPPED, GAVE_UP])
    def test_quorum_expires_only_after_ring_change(self, loss):
        assert quorum_expiry(lost_node(loss), timing=ALWAYS_VOTING) == inf

        expiry = quorum_expiry(lost_node(loss, ring_change(109)), timing=ALWAYS_VOTING)
        assert expiry == pytest.approx(139.25)  # R + S + 0.25

    def test_node_that_cannot_send_starts_its_wait_later(self):
        timing = replace(ALWAYS_VOTING, one_way_delay=3)
        expiry = quorum_expiry(lost_node(POWER_CUT, ring_change(109)), timing=timing)
        assert expiry == pytest.approx(142.25)  # R + 3 + S + 0.25

    def test_ring_change_that_may_precede_vote_is_ignored(self):
        node = lost_node(POWER_CUT, ring_change(109), lost_its_ring=False)
        assert quorum_expiry(node, timing=ALWAYS_VOTING) == inf

    @pytest.mark.parametrize(
        ("has_unseen_rings", "others"), [(True, ()), (False, (lost_node(POWER_CUT, node_id=3),))]
    )
    def test_unseen_rings_allow_one_more_ring_change(self, has_unseen_rings, others):
        node = lost_node(POWER_CUT, ring_change(109), has_unseen_rings=has_unseen_rings)
        expiry = quorum_expiry(node, *others, timing=ALWAYS_VOTING)
        assert expiry == pytest.approx(177.146)  # 139.25 + 7.896 + S

    @pytest.mark.parametrize(
        ("loss", "facts", "expiry"),
        [
            # It may wait for our reply without polling: g + T + 0.2 + 7.896
            (POWER_CUT, {}, 134.096),
            # Its sync wait is not cut short by a poll: 110 + S + 0.25 + 7.896
            (POWER_CUT, {"last_activity_at": 110}, 148.146),
            (POWER_CUT, {"has_unseen_rings": True}, 171.992),  # 134.096 + S + 7.896
            # Its token timeout may be 30 s, which outlasts T and S: 90 + 78.96 + 0.2
            (replace(POWER_CUT, behind_since=90), {}, 169.16),
        ],
    )
    def test_non_holder_expires_without_ring_change(self, loss, facts, expiry):
        node = replace(lost_node(loss, **facts), is_holder=False)
        assert quorum_expiry(node, timing=ALWAYS_VOTING) == pytest.approx(expiry)

    def test_non_holder_that_lost_its_ring_expires_with_s(self):
        node = replace(lost_node(POWER_CUT, ring_change(90)), is_holder=False)
        expiry = quorum_expiry(node, timing=ALWAYS_VOTING)
        assert expiry == pytest.approx(120.25)  # R + S + 0.25, although g + T is 126.

    def test_stopped_daemon_casts_no_vote(self):
        assert quorum_expiry(lost_node(STOPPED), timing=ALWAYS_VOTING) == pytest.approx(103.3)


class TestWorstCase:
    """A running daemon sleeps, polls, and polls again for a queued vote: 10.073 + 6.146 s."""

    @pytest.mark.parametrize(
        ("loss", "last_activity_at", "changes", "timing", "expiry"),
        [
            (KILLED, 0, (60,), STOCK, 113.2),  # c + T + 0.2
            (KILLED, 105, (60,), STOCK, 115.2),  # 105 + T + 0.2
            (KILLED, 0, (104, 109), STOCK, 142.25),  # R + 3 + S + 0.25
            (KILLED, 0, (), STOCK, 121.096),  # c + T + 0.2 + 7.896
            (KILLED, 100, (), STOCK, 138.146),  # 100 + S + 0.25 + 7.896
            (HANGS, 0, (60,), STOCK, 126.2),  # g + T + 0.2
            (POWER_CUT, 0, (60,), STOCK, 126.2),
            (POWER_CUT, 0, (109,), STOCK, 132.419),  # g + 16.219 + 0.2
            (POWER_CUT, 0, (109,), HEURISTICS, 134.419),
            (POWER_CUT, 0, (109, 130), STOCK, 146.469),  # R + 16.219 + 0.25
            (POWER_CUT, 120, (), STOCK, 144.365),  # 120 + 16.219 + 0.25 + 7.896
            (replace(DROPPED, at=120), 0, (109,), STOCK, 136.419),  # 120 + 16.219 + 0.2
            (replace(GAVE_UP, at=103), 0, (100,), STOCK, 119.419),  # 103 + 16.219 + 0.2
            (STOPPED, 0, (100,), STOCK, 119.419),
            # A node that cannot send forms its ring 3 s later.
            (KILLED, 0, (109,), ONE_WAY, 142.25),  # R + 3 + S + 0.25
            (POWER_CUT, 0, (130,), ONE_WAY, 149.469),  # R + 3 + 16.219 + 0.25
            # With a lease, only the second poll waits for C = 0.25: R + P + D + C + 1.146 + 0.25
            (POWER_CUT, 0, (109,), replace(LEASED, sync_timeout=5), 113.219),
        ],
    )
    def test_expiry_of_only_lost_node(self, loss, last_activity_at, changes, timing, expiry):
        node = lost_node(loss, *map(ring_change, changes), last_activity_at=last_activity_at)
        assert worst_case_expiry(node, (), timing) == pytest.approx(expiry)

    @pytest.mark.parametrize(
        ("loss", "other_loss", "changed_at", "expiry"),
        [
            (POWER_CUT, POWER_CUT, 109, 140.315),  # g + 16.219 + 0.2 + 7.896
            # A new ring waits for the daemons of all its members.
            (POWER_CUT, KILLED, 109, 164.096),  # g + T + S + 0.2 + 7.896
            (KILLED, POWER_CUT, 109, 151.096),  # c + T + S + 0.2 + 7.896
            (KILLED, POWER_CUT, 120, 158.146),  # R + S + 0.25 + 7.896
        ],
    )
    def test_expiry_with_another_lost_node(self, loss, other_loss, changed_at, expiry):
        node = lost_node(loss, ring_change(changed_at))
        other = lost_node(other_loss, node_id=3)
        assert worst_case_expiry(node, [other], STOCK) == pytest.approx(expiry)

    def test_wait_counts_from_latest_time_of_ring_change(self):
        node = lost_node(POWER_CUT, ring_change(130, earliest=101))
        assert worst_case_expiry(node, (), STOCK) == pytest.approx(146.469)  # R + 16.219 + 0.25

    def test_observed_sync_timeout_shortens_only_its_own_wait(self):
        observed = RingChange(109, 109, waited_until=124)
        node = lost_node(KILLED, ring_change(104), observed)
        assert quorum_expiry(node) == pytest.approx(137.25)  # 104 + 3 + S + 0.25


class TestFormulas:
    """The release time of a settled node. Unless a row changes them, a = e = 100 and g = 116."""

    @pytest.mark.differs("S41")
    def test_giving_up_is_first_poll_after_early_ring_change(self):
        assert release_time(POWER_CUT, 109) == pytest.approx(116.2)

    @pytest.mark.parametrize(
        ("facts", "changed_at", "expiry"),
        [
            # In an unchanged ring, the daemon may be hung: e + H + T + 0.2
            ({}, None, 118.2),
            ({"last_echo_at": 104}, None, 122.2),
            # It gives up in the new ring: g + 0.2
            ({"last_echo_at": 108}, 109, 116.2),
            ({"last_echo_at": 108, "answered_echo_at": 108}, 109, 124.2),
            ({"last_echo_at": 110}, 109, 118.2),
            ({"may_vote_until": 120}, 109, 120.2),
            # From R = g - 0.1, it may give up in the old ring, and then sleep.
            ({}, 115.89, 116.713),  # R + D + 0.25
            ({}, 115.91, 126.273),  # g + 10.073 + 0.2
            ({}, 130, 135.823),  # R + 5.623 + 0.2
            # Without our last reply, it gives up at 108.
            ({"echo_reply_unconfirmed": True}, 107, 116.2),
            ({"echo_reply_unconfirmed": True}, 111, 118.273),  # 108 + 10.073 + 0.2
            ({"echo_reply_unconfirmed": True}, 117, 126.273),
            # The answered echo was 3 s late. The next one was not, and times out at 113.
            ({"last_echo_at": 105}, 112.89, 116.2),
            ({"last_echo_at": 105}, 114, 123.273),  # 113 + 10.073 + 0.2
            # After a delayed echo, it gives up at any time from 113.
            ({"echo_delay": 3}, 112.95, 116.2),
            ({"echo_delay": 3}, 112.96, 123.333),  # R + 0.1 + 10.073 + 0.2
            # It was still in a superseded ring more than 7.896 s later, so its token may be 30 s.
            ({"behind_since": 92.1}, 109, 171.26),  # 92.1 + (2.25 + 2 * 0.191) * 30 + 0.2
            ({"behind_since": 10}, 109, 116.2),
            ({"behind_since": 92.104}, 109, 116.2),
            ({"behind_since": 90, "last_alive_at": None}, 109, 116.2),
        ],
    )
    def test_silent_node(self, facts, changed_at, expiry):
        assert release_time(replace(POWER_CUT, **facts), changed_at) == pytest.approx(expiry)

    @pytest.mark.parametrize(
        ("loss", "change", "expiry"),
        [
            (HANGS, None, 118.2),  # e + H + T + 0.2
            (replace(HANGS, may_vote_until=120), None, 120.2),
            (HANGS, 109, 142.25),  # R + 3 + S + 0.25
            (HANGS, 160, 170.323),  # It may have resumed, and be asleep: R + 10.123 + 0.2
            (KILLED, None, 113.2),  # c + T + 0.2
            (KILLED, 102, 135.25),  # R + 3 + S + 0.25
            (KILLED, 112, 143.2),  # A late ring waits only if it forms by c + T: 113 + S + 0.2
            # Its ring may change 3.05 s before the survivor's, and so before c + T = 113.
            (KILLED, 116.04, 146.29),
            (KILLED, 116.05, 126.373),  # It may have been restarted: R + 10.123 + 0.2
            (KILLED, ring_change(130, earliest=116), 160.25),
            # The survivor's sync wait shows S to be shorter, but T still applies.
            (KILLED, RingChange(104, 104, waited_until=116), 119.25),
            (KILLED, RingChange(102, 102, waited_until=106), 113.2),
            (KILLED, RingChange(104, 104, waited_until=140), 137.25),
            (GAVE_UP, None, 116.2),
            (GAVE_UP, 115, 126.273),  # 116 + 10.073 + 0.2
            (GAVE_UP, 130, 140.323),  # It may be asleep after a later attempt: R + 10.123 + 0.2
            (STOPPED, None, 103.3),  # Corosync may be shutting down: c + 0.3
            (STOPPED, 102, 103.3),
            (STOPPED, 104.99, 105.613),  # R + 0.05 + D
            (STOPPED, 105, 115.123),  # After 2 s, it may have been restarted: R + 10.123
            # We closed the connection at 112, so it gives up between then and g.
            (DROPPED, None, 118.2),
            (DROPPED, 111.95, 116.2),
            (DROPPED, 111.96, 122.283),  # R + 0.05 + 10.073 + 0.2
            (DROPPED, 117, 126.273),  # g + 10.073 + 0.2
            (replace(DROPPED, at=100), 101, 116.2),
            # After a restart of the arbitrator, the daemon may be hung: 100 + H + T + 0.2
            (assume_lost(100), None, 118.2),
            (assume_lost(100), 101, 118.2),
            (replace(assume_lost(100), may_vote_until=120), 99, 120.2),
            (assume_lost(100), 115, 125.323),  # R + 0.05 + 10.073 + 0.2
        ],
    )
    def test_other_kinds_of_loss(self, loss, change, expiry):
        assert release_time(loss, change) == pytest.approx(expiry)

    @pytest.mark.parametrize(
        ("loss", "changed_at", "timing", "expiry"),
        [
            # Heuristics delay the first poll and the survivor's report by 2 s.
            (POWER_CUT, 117, HEURISTICS, 128.273),
            (GAVE_UP, 130, HEURISTICS, 142.323),
            (KILLED, 118.04, HEURISTICS, 148.29),
            (KILLED, 118.05, HEURISTICS, 130.373),
            (KILLED, 104, replace(STOCK, sync_timeout=60), 167.25),
            # A dead daemon's late ring counts with the token timeout, but with at most 3 s.
            (KILLED, 104, replace(STOCK, token=1), 135.25),
            (KILLED, 104, replace(STOCK, token=5), 137.25),
            (KILLED, 104, replace(STOCK, token=5, one_way_delay=5), 139.25),
            (KILLED, 130, replace(STOCK, timeout=1), 133.823),  # R + 3 + D + 0.25
            # A node that cannot send forms its ring 3 s later.
            (KILLED, 104, ONE_WAY, 137.25),
            (POWER_CUT, 113, ONE_WAY, 126.273),
            (DROPPED, 109, ONE_WAY, 122.323),
            (STOPPED, 104, ONE_WAY, 107.623),
            (GAVE_UP, 130, ONE_WAY, 143.323),  # R + 3 + 10.123 + 0.2
            # Giving up at 108 leads to a poll before g, but it may not have given up then.
            (
                replace(POWER_CUT, echo_reply_unconfirmed=True),
                109,
                replace(STOCK, timeout=2),
                116.2,
            ),
            # 20.3 s of silence before R suggest a token of 10 s, so D = 1.91.
            (POWER_CUT, 120.3, GUESSED_TOKEN, 127.61),  # g + 4.5 + C + 1.91 + 0.2
            (DROPPED, 120.3, GUESSED_TOKEN, 127.61),
            (replace(DROPPED, at=121), 120.3, GUESSED_TOKEN, 127.61),
            (replace(POWER_CUT, last_alive_at=95), 115.3, GUESSED_TOKEN, 117.46),  # R + 1.91 + 0.25
            # Nothing is inferred if another fault broke the ring, and never a shorter token.
            (KILLED, 130, GUESSED_TOKEN, 140.323),
            (KILLED, 116.05, GUESSED_TOKEN, 126.373),
            (assume_lost(100), 130, GUESSED_TOKEN, 135.823),
            (replace(POWER_CUT, last_alive_at=127), 130, GUESSED_TOKEN, 135.823),
        ],
    )
    def test_other_timeouts(self, loss, changed_at, timing, expiry):
        assert release_time(loss, changed_at, timing) == pytest.approx(expiry)

    @pytest.mark.parametrize(
        ("loss", "changed_at", "timing", "expiry"),
        [
            (POWER_CUT, 130, STOCK, 135.823),  # R + 5.623 + 0.2
            (STOPPED, 104, STOCK, 104.623),  # R + 0.05 + D
            (STOPPED, 105, STOCK, 115.123),  # R + 10.123
            (DROPPED, 113, STOCK, 123.323),  # R + 0.05 + 10.073 + 0.2
            # 20.3 s of silence suggest D = 1.91: R + 0.05 + 4.5 + C + 1.91 + 0.2
            (replace(DROPPED, last_alive_at=95), 115.3, GUESSED_TOKEN, 126.96),
        ],
    )
    def test_wait_counts_from_latest_time_of_ring_change(self, loss, changed_at, timing, expiry):
        change = ring_change(changed_at, earliest=101)
        assert release_time(loss, change, timing) == pytest.approx(expiry)

    @pytest.mark.parametrize(
        ("loss", "changed_at", "timing", "if_in_its_ring", "if_elsewhere"),
        [
            # An unseen ring adds 13.519 s for a running daemon.
            (POWER_CUT, None, STOCK, 129.719, 129.719),
            (POWER_CUT, 109, STOCK, 129.719, 129.719),
            (DROPPED, None, STOCK, 129.719, 129.719),
            (DROPPED, 113, STOCK, 136.842, 136.842),
            # It adds 4.5 s more if the daemon may be asleep after a failed attempt to connect.
            (GAVE_UP, None, STOCK, 134.219, 134.219),
            (HANGS, 160, STOCK, 188.342, 188.342),
            (KILLED, 160, STOCK, 188.342, 188.342),
            (STOPPED, 105, STOCK, 133.142, 133.142),
            # With C = 10, it is still asleep when that ring forms: 116 + 9 + 10 + D + 0.2
            (POWER_CUT, 109, replace(STOCK, timeout=20), 135.773, 135.773),
            # For a dead daemon, it adds S or 7.896 s, whichever is longer.
            (HANGS, None, STOCK, 148.2, 148.2),
            (KILLED, None, STOCK, 143.2, 143.2),
            (KILLED, 109, STOCK, 172.25, 172.25),
            (KILLED, None, replace(STOCK, sync_timeout=5), 121.219, 121.219),
            # A stopped node loses its members within 7.896 s. New members poll within P + C + D.
            (STOPPED, None, STOCK, 110.896, 108.573),
            (STOPPED, None, replace(STOCK, heuristics=15), 123.573, 123.573),
            (STOPPED, None, LEASED, 110.896, 105.573),  # With a lease, only P + D
            (STOPPED, 104, STOCK, 112.519, 104.623),
            # An expired lease keeps the full margin: 107.623 + 7.896 + 0.05 + D + 0.2
            (POWER_CUT, 107, LEASED, 116.342, 116.342),
        ],
    )
    def test_other_lost_nodes(self, loss, changed_at, timing, if_in_its_ring, if_elsewhere):
        places = (OtherLostNodes.IN_ITS_RING, OtherLostNodes.ELSEWHERE)
        expiries = [release_time(loss, changed_at, timing, place) for place in places]
        assert expiries == pytest.approx([if_in_its_ring, if_elsewhere])

    @pytest.mark.parametrize(
        ("loss", "changed_at", "expiry"),
        [
            (POWER_CUT, None, 103.7),  # a + L + T + 0.2
            (replace(KILLED, at=100.2), None, 103.7),
            (replace(KILLED, at=104), None, 104.7),  # c + T + 0.2
            (replace(POWER_CUT, last_echo_at=105), None, 106.7),  # e + H + T + 0.2
            (replace(assume_lost(100), may_vote_until=120), None, 120.7),
            (POWER_CUT, 101, 103.2),  # a + L + 0.2
            (replace(POWER_CUT, last_echo_at=105), 101, 103.2),
            (HANGS, 103, 106.823),  # R + 3 + D + 0.25
            # A lease that expired more than 0.1 s before R saves P, and most of the margin.
            (POWER_CUT, 103.1, 105.923),
            (POWER_CUT, 103.11, 103.783),  # R + D + 0.1
            (replace(DROPPED, at=104), 107, 107.673),
            (replace(POWER_CUT, last_echo_at=105), 107, 107.673),
            # This needs a silence that we have observed.
            (assume_lost(100), 107, 109.823),
            (replace(GAVE_UP, at=104), 107, 109.823),
        ],
    )
    def test_lease(self, loss, changed_at, expiry):
        assert release_time(loss, changed_at, LEASED) == pytest.approx(expiry)

    def test_expired_lease_saves_time_only_in_a_pair(self):
        expiry = release_time(POWER_CUT, 107, replace(LEASED, is_pair=False))
        assert expiry == pytest.approx(109.823)  # R + P + D + 0.25


class TestClassification:
    def make_node(self, lease=None, **state):
        """Return a node whose last echo was due at 96, arrived at 100, and is unanswered."""
        node = connected(2, ring=8, members=(1, 2), sent_after=95.0, lease=lease)
        node.session.last_message_at = 101.0
        echoes = {"answered_echo_at": 88.0, "last_echo_at": 100.0, "echo_expected_at": 96.0}
        for name, value in ({"membership_list": (), "behind_since": 99.0} | echoes | state).items():
            setattr(node, name, value)
        return node

    @pytest.mark.parametrize(
        ("state", "now", "kind"),
        [
            # Its echo was sent at 95 or later, and times out 0.05 s and a round trip before 95 + H.
            ({}, 102.94, LossKind.STOPPED),
            ({}, 102.95, LossKind.GAVE_UP),
            ({"round_trip": 0.5}, 102.44, LossKind.STOPPED),
            ({"round_trip": 0.5}, 102.45, LossKind.GAVE_UP),
            # With a lease, it waits for three leases, but at most for 3 s.
            ({"lease": replace(LEASE, lease_ms=500)}, 96.44, LossKind.STOPPED),
            ({"lease": replace(LEASE, lease_ms=500)}, 96.45, LossKind.GAVE_UP),
            ({"lease": replace(LEASE, lease_ms=2000)}, 97.94, LossKind.STOPPED),
            ({"lease": replace(LEASE, lease_ms=2000)}, 97.95, LossKind.GAVE_UP),
            ({"errors_sent": 1}, 102, LossKind.GAVE_UP),
            ({"membership_list": None}, 102, LossKind.GAVE_UP),
        ],
    )
    def test_goodbye_is_a_stop_only_without_other_cause(self, state, now, kind):
        node = self.make_node(**state)
        assert classify_disconnect(node, ConnectionEnd.GOODBYE, True, now).kind is kind

    @pytest.mark.parametrize(
        ("end", "kind"),
        [(ConnectionEnd.GOODBYE, LossKind.GAVE_UP), (ConnectionEnd.CLOSED, LossKind.KILLED)],
    )
    def test_close_without_acknowledgement_is_not_a_stop(self, end, kind):
        loss = classify_disconnect(self.make_node(), end, is_acknowledged=False, now=102)
        assert loss == NodeLoss(kind, 102, 88, 100, last_alive_at=102, behind_since=99)

    silent = NodeLoss(LossKind.SILENT, 101, 88, 100, last_alive_at=101, echo_delay=4.08)

    @pytest.mark.parametrize(
        "state", [{"unanswered_since": 101}, {"is_tcp_acknowledged": True}, {"through_proxy": True}]
    )
    def test_node_is_silent_without_acknowledged_probe(self, state):
        node = self.make_node(**state)
        dropped = replace(self.silent, kind=LossKind.DROPPED, at=110, behind_since=99)

        assert classify_silence(node) == self.silent
        assert classify_disconnect(node, ConnectionEnd.LOST, True, now=110) == dropped

    @pytest.mark.parametrize("through_proxy", [False, True])
    def test_acknowledged_probe_means_hung_daemon_or_proxy(self, through_proxy):
        node = self.make_node(
            unanswered_since=101, is_tcp_acknowledged=True, through_proxy=through_proxy
        )
        silent = self.silent if through_proxy else None
        dropped = replace(self.silent, kind=LossKind.DROPPED, at=110) if through_proxy else None
        hangs = replace(self.silent, kind=LossKind.HANGS)

        assert classify_silence(node) == replace(hangs, loss_if_proxied=silent)
        loss = classify_disconnect(node, ConnectionEnd.LOST, True, now=110)
        assert loss == replace(hangs, loss_if_proxied=dropped, behind_since=99)

    @pytest.mark.parametrize(
        ("was_unconfirmed", "answered_echo_at", "is_unconfirmed"),
        [(True, 100, True), (True, 88, False), (False, 100, False)],
    )
    def test_later_echo_confirms_reply(self, was_unconfirmed, answered_echo_at, is_unconfirmed):
        node = self.make_node(
            echo_reply_unconfirmed=was_unconfirmed, answered_echo_at=answered_echo_at
        )
        assert classify_silence(node).echo_reply_unconfirmed is is_unconfirmed

    def test_round_trip_counts_as_echo_delay(self):
        assert classify_silence(self.make_node(round_trip=1.5)).echo_delay == 4.08 + 1.5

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
