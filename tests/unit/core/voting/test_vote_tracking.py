"""Tests for how votes and reports change what is known about a node's quorum.

`scene` lists the timeouts behind the figures.
"""

from math import inf

import pytest

from tests.support.fakes.world import make_node_infos, ring
from tests.unit.core.voting.scene import DENIAL, GRANT, Scene
from thirdvote.core.voting.holder import assume_lost
from thirdvote.types import Heuristics, Lease

LEASE = Lease(lease_ms=3000, timeout_ms=2000, sync_timeout_ms=4000)


def make_granted_pair(**session):
    """Return a scene and node 2. Both nodes have just confirmed an ACK in ring 10."""
    scene = Scene()
    for node_id in (1, 2):
        node = scene.connect(node_id, 1, 2, ring=10, **session)
        scene.holders.add(node)
        scene.tracker.record_membership(node)
        scene.tracker.send_vote(node, GRANT)
        scene.confirm(node)
    return scene, node


def report_own_ring(scene, node):
    node.on_membership(make_node_infos(node.node_id), ring(node.node_id, 14), Heuristics.UNDEFINED)
    scene.tracker.record_membership(node)


def test_safety_check_follows_each_step_of_a_revocation():
    scene, node = make_granted_pair()
    assert scene.find_checked_quorum() == {1: inf, 2: inf}

    report_own_ring(scene, node)
    scene.tracker.send_vote(node, DENIAL)
    assert scene.find_checked_quorum() == {1: inf, 2: 1030.0}  # S

    scene.confirm(node)
    scene.report_quorum(node, quorate=True)
    assert scene.find_checked_quorum() == {1: inf, 2: 1001.91}  # 2 D

    scene.report_quorum(node, quorate=False)
    assert scene.find_checked_quorum() == {1: inf}


@pytest.mark.parametrize(
    ("is_holder", "has_ring", "expected"),
    [(True, True, {2: inf}), (False, True, {}), (True, False, {})],
)
def test_quorate_holder_in_a_ring_counts_for_the_check(is_holder, has_ring, expected):
    scene = Scene()
    node = scene.connect(2)
    if is_holder:
        scene.holders.add(node)
    if not has_ring:
        node.membership_list = None
    scene.report_quorum(node, quorate=True)

    assert scene.find_checked_quorum() == expected


class TestReportOfNoQuorum:
    def test_counts_only_after_ack_is_revoked(self):
        """An earlier report may have been sent before the ACK took effect."""
        scene, node = make_granted_pair()
        scene.tracker.send_vote(node, DENIAL)
        scene.report_quorum(node, quorate=False)
        assert scene.rules.find_blocker(2) is not None

        scene.confirm(node)
        assert scene.rules.find_blocker(2) is not None

        scene.report_quorum(node, quorate=True)
        assert scene.rules.find_blocker(2) is not None

        scene.report_quorum(node, quorate=False)
        assert scene.rules.find_blocker(2) is None

        # A NACK is repeated if the ACK was queued, and so may have taken effect since.
        scene.deny(node)
        assert scene.rules.find_blocker(2) is not None

    @pytest.mark.parametrize("has_ring", [True, False])
    def test_counts_at_once_in_a_ring_without_ack(self, has_ring):
        scene = Scene()
        node = scene.connect(2)
        if not has_ring:
            node.membership_list = None
        scene.report_quorum(node, quorate=False)
        scene.deny(node)

        assert scene.holders.evidence.get(2).reported_no_quorum is has_ring

    def test_is_outdated_by_an_ack(self):
        scene = Scene()
        node = scene.connect(2)
        scene.report_quorum(node, quorate=False)
        scene.tracker.send_vote(node, GRANT)
        del scene.context.nodes[2]
        scene.connect(1)

        assert scene.rules.find_blocker(2) is not None


@pytest.mark.parametrize(("verdict", "is_queued"), [(GRANT, False), (DENIAL, True)])
def test_queued_ack_stays_a_danger_after_a_nack(verdict, is_queued):
    scene, node = make_granted_pair()
    report_own_ring(scene, node)
    scene.tracker.send_vote(node, verdict)
    scene.confirm(node)

    assert scene.holders.evidence.get(2).has_queued_vote is is_queued


def test_longer_lease_counts_when_sent_shorter_when_confirmed():
    scene, node = make_granted_pair(lease=LEASE)
    scene.tracker.send_vote(node, GRANT, is_lone=True)
    assert scene.rules.get_timing(2).lease == 20.0

    scene.confirm(node)
    scene.tracker.send_vote(node, DENIAL)
    assert scene.rules.get_timing(2).lease == 20.0

    scene.confirm(node)
    assert scene.rules.get_timing(2).lease == 3.0


def test_slower_daemon_counts_from_its_ring_report():
    scene, _ = make_granted_pair()
    scene.tracker.record_membership(scene.connect(2, heartbeat_ms=9000))
    assert scene.rules.get_timing(2).heartbeat == 9.0


@pytest.mark.parametrize("is_responsive", [True, False])
def test_only_a_lost_peer_may_have_been_in_skipped_rings(is_responsive):
    scene = Scene()
    if is_responsive:
        scene.connect(2)
    scene.tracker.record_membership(scene.connect(1, ring=30))

    assert scene.holders.evidence.get(2).is_known_inquorate is is_responsive


class TestSpareNodes:
    """Nodes 1 and 2 have the vote. Node 3 is woken, and node 4 stays off."""

    @pytest.fixture
    def scene(self):
        scene = Scene(node_count=4)
        scene.holders.partition = frozenset({1, 2})
        scene.holders.evidence.on_vote_moved({1, 2}, 30, 0.0)
        scene.connect(1, 1, 2, ring=30).on_quorum(True)
        return scene

    def may_node_4_have_met_node_3(self, scene):
        scene.tracker.record_membership(scene.connect(3, ring=14))
        return scene.holders.evidence.get(4).has_unseen_rings

    @pytest.mark.parametrize(
        ("members", "quorate", "may_have_met"),
        [((1, 2), True, False), ((1, 2), False, True), ((1, 2), None, True), ((2,), True, True)],
    )
    def test_all_winners_must_report_quorum_together(self, scene, members, quorate, may_have_met):
        scene.connect(2, *members, ring=30).on_quorum(quorate)
        assert self.may_node_4_have_met_node_3(scene) is may_have_met

    def test_lost_winner_may_have_joined_the_spare_nodes(self, scene):
        assert self.may_node_4_have_met_node_3(scene)

    def test_winner_with_an_overdue_echo_may_have_joined_them(self, scene):
        winner = scene.connect(2, 1, 2, ring=30)
        winner.on_quorum(True)
        winner.echo_expected_at -= winner.session.echo_interval_s
        assert self.may_node_4_have_met_node_3(scene)

    def test_node_that_may_be_quorate_is_not_exempt(self, scene):
        scene.connect(2, 1, 2, ring=30).on_quorum(True)
        scene.holders.evidence.get(4).on_activity(0.0)
        assert self.may_node_4_have_met_node_3(scene)


class TestSyncTimeout:
    """Node 2 forms its own ring at 1000, and reports the loss of quorum at 1012.

    If that shows the end of its sync wait, then the sync wait of node 1 has ended as well.
    """

    def find_end_of_wait(self, scene, node):
        """Return the time according to the evidence, and according to the safety check."""
        scene.set_time(1012.0)
        scene.report_quorum(node, quorate=False)
        change = scene.holders.evidence.get(1).ring_changes[ring(2, 14)]
        return change.waited_until, scene.find_checked_quorum()[1]

    def test_ends_the_wait_for_nodes_outside_the_ring(self):
        scene, node = make_granted_pair()
        report_own_ring(scene, node)
        assert self.find_end_of_wait(scene, node) == (1012.0, 1012.05)

    def test_does_not_affect_the_members_of_the_ring(self):
        scene, node = make_granted_pair()
        node.on_membership(make_node_infos(1, 2), ring(1, 14), Heuristics.UNDEFINED)
        scene.tracker.record_membership(node)
        scene.report_quorum(node, quorate=False)

        assert scene.find_checked_quorum() == {1: inf}

    def test_is_not_inferred_after_a_vote(self):
        scene, node = make_granted_pair()
        report_own_ring(scene, node)
        scene.tracker.send_vote(node, DENIAL)
        assert self.find_end_of_wait(scene, node) == (None, inf)

    @pytest.mark.parametrize("cause", ["lease", "not polled", "lost", "first report"])
    def test_is_not_inferred_if_corosync_may_not_wait(self, cause):
        scene, node = make_granted_pair(lease=LEASE if cause == "lease" else None)
        scene.update_evidence(2, has_polled=cause != "not polled")
        if cause == "lost":
            scene.update_evidence(2, loss=assume_lost(1000.0))
        if cause == "first report":
            node = scene.connect(2)
            node.membership_list = None
        report_own_ring(scene, node)

        assert self.find_end_of_wait(scene, node) == (None, inf)
