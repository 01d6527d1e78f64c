"""Tests for how each report updates or invalidates the evidence about a cluster's nodes.

*Activity* is anything that may have made a node quorate. A `last_activity_at` of -inf means that
the node is known to be inquorate.
"""

from dataclasses import replace
from math import inf

import pytest

from tests.unit.core.voting.nodes import connected
from thirdvote.core.voting.evidence import ClusterEvidence, NodeEvidence, RingChange
from thirdvote.core.voting.holder import LossKind, NodeLoss, assume_lost
from thirdvote.types import NodeId, RingId, Vote

NOW = 100.0
# Seconds from the loss of the token to a new ring.
DETECTION_S = 8.0

# Corosync raises the sequence number by 4 for each ring.
RING = 40
NEXT_RING = 44
MUCH_LATER_RING = 52

# When the nodes of `Harness` were sent the vote, and when they confirmed it.
VOTE_SENT_AT = 11.0
CONFIRMED_AT = 12.0

STOPPED = NodeLoss(
    LossKind.STOPPED, at=50.0, answered_echo_at=45.0, last_echo_at=45.0, last_alive_at=50.0
)


def ring_id(sequence, node_id=1):
    return RingId(NodeId(node_id), sequence)


def settled_evidence(**overrides):
    """Return the evidence for a quorate node that has long had the vote."""
    return NodeEvidence(**({"last_activity_at": 0.0, "has_polled": True} | overrides))


class TestNodeEvidence:
    def test_new_record_has_no_fact_that_shortens_a_wait(self):
        evidence = NodeEvidence(last_activity_at=NOW)

        assert not any([evidence.has_polled, evidence.reported_no_quorum, evidence.had_no_vote])
        assert not any([evidence.lost_its_ring, evidence.is_confirmed_by_operator])
        assert evidence.no_quorum_since == evidence.together_since == inf
        assert evidence.apart_since == -inf

    def test_activity_resets_all_evidence(self):
        evidence = settled_evidence(
            reported_no_quorum=True,
            had_no_vote=True,
            is_off=True,
            has_unseen_rings=True,
            lost_its_ring=True,
            ring_changes={ring_id(NEXT_RING): RingChange(at=1.0, earliest=1.0)},
        )
        evidence.on_activity(NOW)
        assert evidence == NodeEvidence(last_activity_at=NOW)

    def test_expired_quorum_clears_activity_and_ring_changes(self):
        evidence = settled_evidence(
            ring_changes={ring_id(NEXT_RING): RingChange(at=1.0, earliest=1.0)}
        )

        evidence.on_quorum_expired()

        assert evidence.is_known_inquorate
        assert evidence.no_quorum_since == -inf
        assert evidence.ring_changes == {}

    def test_only_ack_outdates_what_was_known_of_quorum(self):
        evidence = settled_evidence(reported_no_quorum=True, no_quorum_since=0, lost_its_ring=True)
        evidence.on_no_guests_confirmed()
        expected = replace(evidence, last_activity_at=NOW)

        evidence.on_vote_sent(Vote.NACK, NOW)
        assert evidence == expected
        assert evidence.is_confirmed_by_operator

        evidence.on_vote_sent(Vote.ACK, NOW + 1)
        assert evidence == settled_evidence(last_activity_at=NOW + 1, ack_sent_at=NOW + 1)

    def test_confirming_ack_invalidates_no_quorum_report(self):
        evidence = settled_evidence(reported_no_quorum=True)
        evidence.on_vote_confirmed(Vote.NACK, NOW, had_ack=False)
        assert evidence.reported_no_quorum

        evidence.on_vote_confirmed(Vote.NACK, NOW, had_ack=True)
        assert evidence.reported_no_quorum is False

    def test_confirmation_shows_node_has_polled(self):
        evidence = settled_evidence(has_polled=False)

        evidence.on_vote_confirmed(Vote.ACK, NOW, had_ack=True)

        assert evidence.has_polled is True
        assert evidence.last_activity_at == NOW

    def test_confirmed_ack_clears_queued_vote(self):
        evidence = settled_evidence(has_queued_vote=True)
        evidence.on_vote_confirmed(Vote.NACK, NOW, had_ack=True)
        assert evidence.has_queued_vote

        evidence.on_vote_confirmed(Vote.ACK, NOW, had_ack=True)
        assert evidence.has_queued_vote is False

    def test_second_nack_clears_queued_vote(self):
        evidence = settled_evidence(has_queued_vote=True)
        evidence.on_queued_vote_revoked()
        assert evidence == settled_evidence()

    def test_rejection_turns_stopped_daemon_into_gave_up(self):
        evidence = settled_evidence(loss=STOPPED)

        evidence.on_rejected(NOW)

        assert evidence.loss.kind is LossKind.GAVE_UP
        assert evidence.loss.at == NOW

    @pytest.mark.parametrize("loss", [None, assume_lost(50.0, LossKind.KILLED)])
    def test_rejection_changes_no_other_loss(self, loss):
        evidence = settled_evidence(loss=loss)
        evidence.on_rejected(NOW)
        assert evidence.loss == loss

    def test_first_report_of_ring_wins(self):
        evidence = settled_evidence()
        evidence.on_ring_change(ring_id(NEXT_RING), RingChange(at=1.0, earliest=1.0))
        evidence.on_ring_change(ring_id(NEXT_RING), RingChange(at=2.0, earliest=2.0))

        assert evidence.ring_changes == {ring_id(NEXT_RING): RingChange(at=1.0, earliest=1.0)}

    def test_first_and_last_ring_changes_are_kept(self):
        evidence = settled_evidence()
        for sequence in range(20):
            evidence.on_ring_change(ring_id(sequence), RingChange(at=sequence, earliest=-inf))

        assert [change.at for change in evidence.ring_changes.values()] == [*range(7), 19]
        evidence.check_invariants()

    @pytest.mark.parametrize(
        ("facts", "subject"),
        [
            ({"had_no_vote": True}, "vote"),
            ({"is_off": True}, "off"),
            ({"ring_changes": {ring_id(RING): RingChange(at=1, earliest=2)}}, "ring"),
            ({"ring_changes": {ring_id(ring): RingChange(1, 1) for ring in range(9)}}, "ring"),
        ],
    )
    def test_contradictory_facts_fail_the_check(self, harness, facts, subject):
        harness.report_ring(1, NEXT_RING, members=(1, 2), sent_after=NOW)
        harness.node(1).had_no_vote = True
        harness.evidence.on_released(NodeId(4), NOW)
        harness.evidence.check_invariants()

        for name, value in facts.items():
            setattr(harness.node(3), name, value)
        with pytest.raises(AssertionError, match=subject):
            harness.evidence.check_invariants()


class Harness:
    """The evidence about three nodes that were in one ring and had the vote."""

    def __init__(self):
        self.evidence = ClusterEvidence()
        for node_id in (1, 2, 3):
            self.report_ring(node_id, RING, members=(1, 2, 3), now=10.0)
            self.node(node_id).on_vote_sent(Vote.ACK, VOTE_SENT_AT)
            self.node(node_id).on_vote_confirmed(Vote.ACK, CONFIRMED_AT, had_ack=True)

    def node(self, node_id):
        """Return the evidence about one node."""
        return self.evidence.get(NodeId(node_id))

    def report_ring(self, node_id, ring, members, *, now=NOW, answering=(), **overrides):
        answering = set(map(NodeId, answering))
        self.evidence.on_membership(
            connected(node_id, ring, members, **overrides),
            set(map(NodeId, (1, 2, 3))),
            answering,
            now,
            DETECTION_S,
        )


@pytest.fixture
def harness():
    return Harness()


class TestReportingNode:
    def test_node_has_not_polled_in_new_ring(self, harness):
        harness.node(1).loss = STOPPED
        harness.report_ring(1, NEXT_RING, members=(1, 2))
        evidence = harness.node(1)

        assert evidence.loss is None
        assert evidence.ring == NEXT_RING
        assert evidence.members == {1, 2}
        assert evidence.last_activity_at == NOW
        assert evidence.has_polled is False

    def test_new_ring_does_not_end_a_revocation(self, harness):
        harness.node(1).on_queued_vote_seen()
        harness.report_ring(1, NEXT_RING, members=(1,))
        assert harness.node(1).is_being_revoked

    # The ACK was sent at 11. It takes up to 0.5 s, and a new ring takes up to 8 s.
    @pytest.mark.parametrize(("now", "is_queued"), [(19.49, True), (19.5, False)])
    def test_vote_may_be_queued_if_ring_changes_soon_after(self, harness, now, is_queued):
        harness.report_ring(1, NEXT_RING, members=(1, 2), now=now)
        assert harness.node(1).has_queued_vote is is_queued

    def test_vote_may_be_queued_if_peer_reported_break_first(self, harness):
        harness.report_ring(1, NEXT_RING, members=(1, 2), now=15, sent_after=14)
        harness.report_ring(3, NEXT_RING, members=(3,), now=15)
        assert harness.node(3).has_queued_vote

    @pytest.mark.parametrize(("ring", "is_new"), [(RING, False), (NEXT_RING, True)])
    def test_ring_is_lost_only_for_a_newer_one(self, harness, ring, is_new):
        for _ in range(2):
            harness.report_ring(1, ring, members=(1, 2, 3))
            assert harness.node(1).lost_its_ring is is_new

    def test_growing_ring_queues_no_vote(self, harness):
        harness.node(1).members = frozenset({NodeId(1)})
        harness.report_ring(1, NEXT_RING, members=(1, 2), now=CONFIRMED_AT)
        assert not harness.node(1).has_queued_vote


class TestOtherNodes:
    def test_new_ring_counts_as_activity_of_its_members(self, harness):
        harness.report_ring(1, NEXT_RING, members=(1, 2))
        evidence = harness.node(2)

        assert evidence.last_activity_at == NOW
        assert evidence.has_polled is False
        assert evidence.ring == NEXT_RING
        assert evidence.members == {1, 2}

    def test_known_ring_is_not_activity(self, harness):
        harness.report_ring(1, RING, members=(1, 2, 3))
        assert harness.node(2).last_activity_at == CONFIRMED_AT
        assert harness.node(2).has_polled is True

    def test_ring_without_node_records_ring_change(self, harness):
        harness.report_ring(1, NEXT_RING, members=(1, 2), sent_after=NOW - 2)
        evidence = harness.node(3)

        assert evidence.ring_changes == {ring_id(NEXT_RING): RingChange(at=NOW, earliest=NOW - 2)}
        assert evidence.lost_its_ring
        assert evidence.last_activity_at == CONFIRMED_AT
        assert evidence.has_polled is True
        assert evidence.members == {3}
        assert not evidence.has_unseen_rings

    @pytest.mark.parametrize("ring", [36, RING])
    def test_ring_that_is_not_newer_is_no_change(self, harness, ring):
        harness.report_ring(1, ring, members=(1,))
        assert not harness.node(3).ring_changes
        assert not harness.node(3).lost_its_ring

    def test_unknown_ring_may_have_changed_but_need_not(self, harness):
        harness.node(3).members = frozenset()
        harness.report_ring(1, NEXT_RING, members=(1, 2))
        assert harness.node(3).ring_changes
        assert not harness.node(3).lost_its_ring

    @pytest.mark.parametrize(
        ("loss", "sent_after", "is_lost"),
        [
            (assume_lost(VOTE_SENT_AT), 10.99, False),
            (assume_lost(VOTE_SENT_AT), 11.0, True),
            (STOPPED, 10.99, True),
            (None, 10.99, True),
        ],
    )
    def test_unobserved_node_may_have_vote_in_later_ring(self, harness, loss, sent_after, is_lost):
        harness.node(3).loss = loss
        harness.report_ring(1, NEXT_RING, members=(1, 2), sent_after=sent_after)
        assert harness.node(3).lost_its_ring is is_lost

    def test_remaining_nodes_may_share_a_ring(self, harness):
        """Node 1 is alone. Nodes 2 and 3 may be in one ring."""
        harness.report_ring(1, NEXT_RING, members=(1,))
        assert harness.node(3).members == {2, 3}

    def test_change_does_not_affect_node_of_other_ring(self, harness):
        harness.report_ring(1, NEXT_RING, members=(1, 2))
        harness.report_ring(1, MUCH_LATER_RING, members=(1,))
        assert len(harness.node(3).ring_changes) == 1

    def test_sync_timeout_applies_to_all_partitions(self, harness):
        harness.report_ring(1, NEXT_RING, members=(1, 2))
        harness.evidence.on_sync_timeout(ring_id(NEXT_RING), NOW + 12)
        harness.evidence.on_sync_timeout(ring_id(RING), NOW + 13)
        assert harness.node(3).ring_changes[ring_id(NEXT_RING)].waited_until == NOW + 12


class TestReconnectedNode:
    """The node's rings were not reported while it was disconnected."""

    def test_skipped_rings_may_include_offline_node(self, harness):
        harness.report_ring(1, MUCH_LATER_RING, members=(1, 2), is_first=True)
        evidence = harness.node(3)

        assert evidence.last_activity_at == NOW
        assert evidence.has_unseen_rings is True
        assert evidence.had_no_vote is False
        assert evidence.loss is None
        assert evidence.has_polled is False
        assert evidence.ring_changes == {ring_id(MUCH_LATER_RING): RingChange(NOW, earliest=-inf)}

    @pytest.mark.parametrize(
        ("ring", "may_have_met"), [(39, True), (40, False), (47, False), (48, True)]
    )
    def test_ring_in_between_needs_two_steps(self, harness, ring, may_have_met):
        harness.report_ring(1, ring, members=(1, 2), is_first=True)
        assert harness.node(3).has_unseen_rings is may_have_met

    def test_connected_node_skips_no_rings(self, harness):
        harness.report_ring(1, MUCH_LATER_RING, members=(1, 2))
        assert not harness.node(3).has_unseen_rings

    def test_consecutive_ring_ids_rule_out_unseen_rings(self, harness):
        harness.report_ring(1, NEXT_RING, members=(1, 2), is_first=True)
        evidence = harness.node(3)

        assert evidence.last_activity_at == CONFIRMED_AT
        assert evidence.has_unseen_rings is False
        assert evidence.has_polled is True
        assert list(evidence.ring_changes.values()) == [RingChange(at=NOW, earliest=-inf)]

    def test_responsive_node_keeps_its_last_activity(self, harness):
        harness.report_ring(1, MUCH_LATER_RING, members=(1, 2), is_first=True, answering=(3,))
        assert harness.node(3).last_activity_at == CONFIRMED_AT
        assert harness.node(3).has_unseen_rings

    def test_released_node_is_not_affected(self, harness):
        harness.evidence.on_released(NodeId(3), NOW)
        harness.report_ring(1, MUCH_LATER_RING, members=(1, 2), is_first=True)
        assert harness.node(3).last_activity_at == -inf

    @pytest.mark.parametrize(
        ("ring", "is_first", "change"),
        [
            (NEXT_RING, True, RingChange(108, earliest=-inf)),
            (MUCH_LATER_RING, True, RingChange(108, earliest=-inf)),
            (NEXT_RING, False, RingChange(100, earliest=98)),
        ],
    )
    def test_peers_detect_restarted_node_later(self, harness, ring, is_first, change):
        """Its Corosync forms its first ring at once. The peers need 8 s to detect the loss."""
        node = connected(1, ring, (1,), is_first=is_first, sent_after=98)
        node.is_first_session = True

        harness.evidence.on_membership(node, {NodeId(1), NodeId(3)}, set(), NOW, DETECTION_S)

        assert harness.node(3).ring_changes == {ring_id(ring): change}

    @pytest.mark.parametrize("loss", [None, STOPPED])
    def test_node_without_vote_is_quorate_only_through_peers(self, harness, loss):
        harness.node(3).loss = loss
        harness.node(3).on_quorum_expired()
        for ring in (MUCH_LATER_RING, 64):
            harness.report_ring(1, ring, members=(1, 2), is_first=True)

            assert harness.node(3).had_no_vote
            assert harness.node(3).loss == assume_lost(NOW, LossKind.GAVE_UP)

    def test_dead_daemon_has_not_voted_no_in_unseen_rings(self, harness):
        killed = replace(STOPPED, kind=LossKind.KILLED)
        harness.node(3).loss = killed
        harness.node(3).on_quorum_expired()

        harness.report_ring(1, MUCH_LATER_RING, members=(1, 2), is_first=True)

        assert not harness.node(3).had_no_vote
        assert harness.node(3).loss == killed


class TestVotes:
    def test_moved_vote_never_lowers_a_known_ring(self, harness):
        harness.node(3).ring = MUCH_LATER_RING
        harness.evidence.on_vote_moved({NodeId(1)}, NEXT_RING, NOW)

        # Node 4 was unknown until now.
        assert [harness.node(node_id).ring for node_id in (2, 3, 4)] == [44, 52, 44]

    def test_contact_dates_from_the_first_shared_grant(self, harness):
        harness.evidence.on_vote_moved({1}, RING, now=20)
        harness.evidence.on_vote_moved({1, 2}, RING, now=30)
        assert [harness.node(node_id).together_since for node_id in (1, 2, 3)] == [20, 30, inf]

        harness.evidence.on_vote_moved({2}, RING, now=40)
        harness.evidence.on_vote_moved({1, 2}, RING, now=50)
        assert [harness.node(node_id).together_since for node_id in (1, 2)] == [50, 30]

    def test_separation_dates_from_the_first_report(self, harness):
        harness.evidence.on_vote_moved({1, 2, 3}, RING, now=20)
        harness.report_ring(1, NEXT_RING, members=(1, 2), sent_after=80)
        harness.report_ring(2, NEXT_RING, members=(1, 2), sent_after=90)

        harness.evidence.on_vote_moved({1}, MUCH_LATER_RING, NOW)

        # No report has shown when node 2 left.
        assert [harness.node(node_id).apart_since for node_id in (1, 2, 3)] == [inf, -inf, 80]

    def test_quorum_loss_dates_from_the_first_report(self, harness):
        for now, has_lost_quorum, since in [(20, True, 20), (30, True, 20), (40, False, inf)]:
            harness.evidence.on_quorum(NodeId(1), now, has_lost_quorum=has_lost_quorum)
            assert harness.node(1).no_quorum_since == since

    def test_moved_vote_clears_activity_of_other_nodes(self, harness):
        harness.evidence.on_vote_moved({NodeId(1), NodeId(2)}, NEXT_RING, NOW)

        assert harness.node(1).last_activity_at == CONFIRMED_AT
        assert harness.node(2).last_activity_at == CONFIRMED_AT
        assert harness.node(3).last_activity_at == -inf

    def test_tracking_gap_invalidates_evidence(self, harness):
        harness.evidence.on_tracking_gap({NodeId(1)}, NOW)

        assert harness.node(1).last_activity_at == NOW
        assert harness.node(1).ack_sent_at == NOW
        assert harness.node(1).has_polled is False
        assert harness.node(2).has_polled

    @pytest.mark.parametrize("has_lost_quorum", [True, False])
    def test_quorum_report_counts_as_activity(self, harness, has_lost_quorum):
        harness.evidence.on_quorum(NodeId(1), NOW, has_lost_quorum=has_lost_quorum)
        assert harness.node(1).last_activity_at == NOW
        assert harness.node(1).reported_no_quorum == has_lost_quorum

    def test_released_node_is_marked_off(self, harness):
        harness.evidence.on_released(NodeId(3), NOW)

        assert harness.node(3).last_activity_at == -inf
        assert harness.node(3).is_off is True
        assert harness.node(3).is_confirmed_by_operator
        assert harness.node(3).no_quorum_since == NOW


class TestArbitratorRestart:
    @pytest.mark.parametrize(("ring", "has_polled"), [(RING, True), (1, True), (0, False)])
    def test_ring_is_restored_from_ledger(self, ring, has_polled):
        evidence = ClusterEvidence()
        partition = frozenset({1, 2})
        loss = assume_lost(NOW)

        evidence.on_restart(dict.fromkeys((1, 2, 3), loss), partition, ring)

        outsider = NodeEvidence(last_activity_at=NOW, ack_sent_at=NOW, loss=loss)
        member = replace(outsider, ring=ring, members=partition, has_polled=has_polled)
        assert evidence.get(1) == replace(member, apart_since=inf, together_since=NOW)
        assert evidence.get(3) == outsider
        assert evidence.get(4).ring == ring

        evidence.on_vote_moved(partition, NEXT_RING, NOW + 5)
        assert evidence.get(1).together_since == NOW

    @pytest.mark.parametrize(
        ("ring", "members", "may_have_met"),
        [(0, (1, 2), False), (0, (1,), True), (8, (1, 2), True)],
    )
    def test_members_identify_ring_without_number(self, harness, ring, members, may_have_met):
        harness.evidence.on_restart({3: assume_lost(NOW)}, frozenset({1, 2}), ring)
        harness.report_ring(1, RING, members, is_first=True)
        assert harness.node(3).has_unseen_rings is may_have_met

    def test_unrecorded_node_may_have_vote(self):
        evidence = ClusterEvidence()

        evidence.on_unrecorded_vote(NodeId(1), assume_lost(NOW))

        assert evidence.get(1).last_activity_at == NOW
        assert evidence.get(1).loss == assume_lost(NOW)

    def test_unrecorded_vote_keeps_observed_loss(self):
        evidence = ClusterEvidence()
        evidence.get(1).loss = STOPPED

        evidence.on_unrecorded_vote(NodeId(1), assume_lost(NOW))

        assert evidence.get(1).last_activity_at == NOW
        assert evidence.get(1).loss == STOPPED

    def test_existing_evidence_overrides_unrecorded_vote(self, harness):
        harness.evidence.on_unrecorded_vote(NodeId(1), assume_lost(NOW))
        assert harness.node(1).last_activity_at == CONFIRMED_AT
        assert harness.node(1).loss is None

    def test_lost_nodes_exclude_those_lost_only_by_assumption(self, harness):
        harness.node(1).loss = STOPPED
        harness.node(2).loss = assume_lost(NOW)

        losses = harness.evidence.find_observed_losses()

        assert {node: loss.at for node, loss in losses.items()} == {1: STOPPED.at}


class TestRecords:
    @pytest.mark.parametrize("kind", LossKind)
    def test_losses_are_found_by_kind(self, harness, kind):
        harness.node(2).loss = assume_lost(NOW, kind)

        assert harness.evidence.has_dead_daemon is (kind in (LossKind.KILLED, LossKind.HANGS))
        assert harness.evidence.find_stopped_nodes() == ({2} if kind is LossKind.STOPPED else set())

    def test_one_dead_daemon_among_lost_nodes_is_found(self, harness):
        harness.node(1).loss = assume_lost(NOW, LossKind.SILENT)
        harness.node(2).loss = assume_lost(NOW, LossKind.KILLED)

        assert harness.evidence.has_dead_daemon

    def test_ring_is_unknown_before_any_grant(self):
        assert ClusterEvidence().get(1).ring == 0

    def test_only_unlisted_nodes_are_forgotten(self, harness):
        harness.evidence.retain({1, 3})
        assert [harness.node(node_id).has_polled for node_id in (1, 2, 3)] == [True, False, True]

    def test_newest_64_unconfigured_nodes_are_kept(self):
        evidence = ClusterEvidence()
        for node_id in range(100):
            evidence.get(node_id).loss = STOPPED

        evidence.retain_recent()

        assert evidence.find_stopped_nodes() == set(range(36, 100))
