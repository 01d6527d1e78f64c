"""Tests for how each report updates or invalidates the evidence about a cluster's nodes.

*Activity* is anything that may have made a node quorate. A `last_activity_at` of -inf means that
the node is known to be inquorate.
"""

from math import inf

import pytest

from tests.unit.core.voting.nodes import connected
from thirdvote.core.voting.evidence import (
    MAX_RING_CHANGES,
    MAX_ROUND_TRIP_S,
    ClusterEvidence,
    NodeEvidence,
    RingChange,
)
from thirdvote.core.voting.holder import LossKind, NodeLoss, assume_lost
from thirdvote.core.voting.view import RING_SEQUENCE_STEP
from thirdvote.types import NodeId, RingId, Vote

NOW = 100.0
# Seconds from the loss of the token to a new ring.
DETECTION_S = 8.0

RING = 40
NEXT_RING = RING + RING_SEQUENCE_STEP
MUCH_LATER_RING = RING + 3 * RING_SEQUENCE_STEP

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
    def test_activity_resets_all_evidence(self):
        evidence = settled_evidence(
            reported_no_quorum=True,
            had_no_vote=True,
            is_off=True,
            ring_changes={ring_id(NEXT_RING): RingChange(at=1.0, earliest=1.0)},
        )
        evidence.on_activity(NOW)
        assert evidence == NodeEvidence(last_activity_at=NOW)

    def test_expired_quorum_clears_activity_and_ring_changes(self):
        evidence = settled_evidence(
            ring_changes={ring_id(NEXT_RING): RingChange(at=1.0, earliest=1.0)}
        )

        evidence.on_quorum_expired()

        assert evidence.last_activity_at == -inf
        assert evidence.ring_changes == {}

    def test_ack_invalidates_no_quorum_report(self):
        evidence = settled_evidence(reported_no_quorum=True)
        evidence.on_vote_sent(Vote.NACK, NOW)
        assert evidence.reported_no_quorum

        evidence.on_vote_sent(Vote.ACK, NOW + 1)
        assert evidence.reported_no_quorum is False
        assert evidence.last_activity_at == NOW + 1
        assert evidence.ack_sent_at == NOW + 1

    def test_confirming_ack_invalidates_no_quorum_report(self):
        evidence = settled_evidence(reported_no_quorum=True)
        evidence.on_vote_confirmed(Vote.NACK, NOW, had_ack=False)
        assert evidence.reported_no_quorum

        evidence.on_vote_confirmed(Vote.NACK, NOW, had_ack=True)
        assert not evidence.reported_no_quorum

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
        assert not evidence.has_queued_vote

    def test_rejection_turns_stopped_daemon_into_gave_up(self):
        evidence = settled_evidence(loss=STOPPED)

        evidence.on_rejected(NOW)

        assert evidence.loss.kind is LossKind.GAVE_UP
        assert evidence.loss.at == NOW

    def test_rejection_keeps_loss_of_killed_daemon(self):
        evidence = settled_evidence(loss=assume_lost(50.0, LossKind.KILLED))
        evidence.on_rejected(NOW)
        assert evidence.loss == assume_lost(50.0, LossKind.KILLED)

    def test_first_report_of_ring_wins(self):
        evidence = settled_evidence()
        evidence.on_ring_change(ring_id(NEXT_RING), RingChange(at=1.0, earliest=1.0))
        evidence.on_ring_change(ring_id(NEXT_RING), RingChange(at=2.0, earliest=2.0))

        assert evidence.ring_changes == {ring_id(NEXT_RING): RingChange(at=1.0, earliest=1.0)}

    def test_latest_ring_changes_are_kept(self):
        evidence = settled_evidence()
        for sequence in range(2 * MAX_RING_CHANGES):
            evidence.on_ring_change(
                ring_id(sequence), RingChange(at=float(sequence), earliest=-inf)
            )

        times = [change.at for change in evidence.ring_changes.values()]
        assert len(times) == MAX_RING_CHANGES
        assert max(times) == 2 * MAX_RING_CHANGES - 1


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

    def test_vote_may_be_queued_if_ring_changes_soon_after(self, harness):
        harness.report_ring(
            1, NEXT_RING, members=(1, 2), now=VOTE_SENT_AT + DETECTION_S + MAX_ROUND_TRIP_S - 0.1
        )
        assert harness.node(1).has_queued_vote

    def test_vote_is_not_queued_if_ring_changes_later(self, harness):
        harness.report_ring(
            1, NEXT_RING, members=(1, 2), now=VOTE_SENT_AT + DETECTION_S + MAX_ROUND_TRIP_S + 0.1
        )
        assert not harness.node(1).has_queued_vote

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

    def test_remaining_nodes_may_share_a_ring(self, harness):
        """Node 1 is alone. Nodes 2 and 3 may be in one ring."""
        harness.report_ring(1, NEXT_RING, members=(1,))
        assert harness.node(3).members == {2, 3}

    def test_change_does_not_affect_node_of_other_ring(self, harness):
        harness.report_ring(1, NEXT_RING, members=(1, 2))
        harness.report_ring(1, NEXT_RING + RING_SEQUENCE_STEP, members=(1,))
        assert len(harness.node(3).ring_changes) == 1

    def test_sync_timeout_applies_to_all_partitions(self, harness):
        harness.report_ring(1, NEXT_RING, members=(1, 2))
        harness.evidence.on_sync_timeout(ring_id(NEXT_RING), NOW + 12)
        assert harness.node(3).ring_changes[ring_id(NEXT_RING)].waited_until == NOW + 12


class TestReconnectedNode:
    """The node's rings were not reported while it was disconnected."""

    def test_skipped_rings_may_include_offline_node(self, harness):
        harness.report_ring(1, MUCH_LATER_RING, members=(1, 2), is_first=True)
        evidence = harness.node(3)

        assert evidence.last_activity_at == NOW
        assert evidence.has_unseen_rings is True
        assert evidence.has_polled is False
        assert list(evidence.ring_changes.values()) == [RingChange(at=NOW, earliest=-inf)]

    def test_consecutive_ring_ids_rule_out_unseen_rings(self, harness):
        harness.report_ring(1, NEXT_RING, members=(1, 2), is_first=True)
        evidence = harness.node(3)

        assert evidence.last_activity_at == CONFIRMED_AT
        assert evidence.has_unseen_rings is False
        assert evidence.has_polled is True
        assert list(evidence.ring_changes.values()) == [RingChange(at=NOW, earliest=-inf)]

    def test_responsive_node_is_not_affected(self, harness):
        harness.report_ring(1, MUCH_LATER_RING, members=(1, 2), is_first=True, answering=(3,))
        assert harness.node(3).last_activity_at == CONFIRMED_AT

    def test_released_node_is_not_affected(self, harness):
        harness.evidence.on_released(NodeId(3), NOW)
        harness.report_ring(1, MUCH_LATER_RING, members=(1, 2), is_first=True)
        assert harness.node(3).last_activity_at == -inf

    def test_peers_detect_restarted_node_later(self, harness):
        """Its Corosync forms a new ring at once. The peers must first detect the loss."""
        node = connected(1, NEXT_RING, (1,), is_first=True)
        node.is_first_session = True

        harness.evidence.on_membership(node, {NodeId(1), NodeId(3)}, set(), NOW, DETECTION_S)

        assert list(harness.node(3).ring_changes.values()) == [
            RingChange(at=NOW + DETECTION_S, earliest=-inf)
        ]

    def test_node_without_vote_is_quorate_only_through_peers(self, harness):
        harness.node(3).on_quorum_expired()
        harness.report_ring(1, MUCH_LATER_RING, members=(1, 2), is_first=True)

        assert harness.node(3).had_no_vote
        assert harness.node(3).loss == assume_lost(NOW, LossKind.GAVE_UP)


class TestVotes:
    def test_moved_vote_clears_activity_of_other_nodes(self, harness):
        harness.evidence.on_vote_moved({NodeId(1), NodeId(2)}, NEXT_RING, NOW)

        assert harness.node(1).last_activity_at == CONFIRMED_AT
        assert harness.node(2).last_activity_at == CONFIRMED_AT
        assert harness.node(3).last_activity_at == -inf

    def test_tracking_gap_invalidates_evidence(self, harness):
        harness.evidence.on_tracking_gap({NodeId(1)}, NOW)

        assert harness.node(1).last_activity_at == NOW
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
        assert harness.node(3).no_quorum_since == NOW


class TestArbitratorRestart:
    def test_ring_is_restored_from_ledger(self):
        evidence = ClusterEvidence()
        partition = frozenset(map(NodeId, (1, 2)))

        evidence.on_restart({node_id: assume_lost(NOW) for node_id in (1, 2, 3)}, partition, RING)

        assert evidence.get(1).ring == RING
        assert evidence.get(1).members == partition
        assert evidence.get(1).has_polled is True
        assert evidence.get(3).members == frozenset()
        assert evidence.get(3).has_polled is False
        assert {evidence.get(node_id).last_activity_at for node_id in (1, 2, 3)} == {NOW}

    def test_unrecorded_node_may_have_vote(self):
        evidence = ClusterEvidence()

        evidence.on_unrecorded_vote(NodeId(1), assume_lost(NOW))

        assert evidence.get(1).last_activity_at == NOW
        assert evidence.get(1).loss == assume_lost(NOW)

    def test_existing_evidence_overrides_unrecorded_vote(self, harness):
        harness.evidence.on_unrecorded_vote(NodeId(1), assume_lost(NOW))
        assert harness.node(1).last_activity_at == CONFIRMED_AT
        assert harness.node(1).loss is None

    def test_lost_nodes_exclude_those_lost_only_by_assumption(self, harness):
        harness.node(1).loss = STOPPED
        harness.node(2).loss = assume_lost(NOW)

        losses = harness.evidence.find_observed_losses()

        assert {node: loss.at for node, loss in losses.items()} == {1: STOPPED.at}
