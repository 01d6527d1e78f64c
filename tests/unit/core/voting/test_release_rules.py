"""Tests for which nodes may still be quorate. `scene` lists the timeouts behind the figures."""

from math import inf

import pytest

from tests.unit.core.voting.scene import Scene, make_survivor_scene
from thirdvote.core.model.reasons import Reason, ReasonCode, make_reason
from thirdvote.core.voting.evidence import RingChange
from thirdvote.core.voting.holder import Blocker, LossKind, assume_lost
from thirdvote.types import Algorithm, Handover, RingId

GAVE_UP = Reason(ReasonCode.GAVE_UP, since=1000.0)
RING_CHANGES = {RingId(1, 14): RingChange(at=1000.0, earliest=999.0)}


class TestLostNode:
    def test_blocks_until_its_expiry(self):
        scene = make_survivor_scene()
        scene.lose_holder(2)
        scene.set_time(1000.19)
        assert scene.rules.find_blocker(2) == Blocker(2, GAVE_UP, 1000.2)

        scene.set_time(1000.2)
        assert scene.rules.find_blocker(2) is None

    def test_blocks_without_limit_if_it_always_votes(self):
        scene = make_survivor_scene(algorithm=Algorithm.TWO_NODE_LMS)
        scene.lose_holder(2)
        assert scene.rules.find_blocker(2) == Blocker(2, GAVE_UP, until=None)

    def test_blocks_for_a_sync_wait_if_it_has_no_vote_to_keep(self):
        """Its daemon may never poll again: S + skew + margin + detection time = 43.41 s."""
        scene = Scene(algorithm=Algorithm.TWO_NODE_LMS, timeout_ms=2_500)
        scene.connect(1, heartbeat_ms=2_000)
        scene.update_evidence(2, last_activity_at=1000.0, loss=assume_lost(1000.0))
        assert scene.rules.find_blocker(2).until == pytest.approx(1043.41)

    def test_blocks_longer_while_another_node_is_lost(self):
        """The two may form an unseen ring: detection + skew + 1.9 C + D + margin = 23.865 s."""
        scene = make_survivor_scene(3)
        scene.lose_holder(2)
        assert scene.rules.find_blocker(2).until == pytest.approx(1023.865)
        with scene.rules.reusing_lost_nodes():
            assert scene.rules.find_blocker(2).until == pytest.approx(1023.865)

        scene.connect(3)
        assert scene.rules.find_blocker(2).until == pytest.approx(1000.2)

    def test_stays_lost_until_it_reports_a_ring(self):
        """A TCP check of its new connection would say nothing about the old one."""
        scene = make_survivor_scene()
        scene.lose_holder(2)
        scene.connect(2)
        assert scene.rules.find_blocker(2) == Blocker(2, GAVE_UP, 1000.2)

        scene.set_time(1000.2)
        assert scene.rules.find_blocker(2) is None

    def test_never_seen_counts_from_its_last_activity(self):
        scene = make_survivor_scene()
        scene.update_evidence(2, last_activity_at=990.0)
        assert scene.rules.find_blocker(2).reason == Reason(ReasonCode.NOT_HEARD, since=990.0)

        scene.set_time(1200.0)
        assert scene.rules.find_blocker(2) is None

    @pytest.mark.parametrize(
        ("is_holder", "code"),
        [(True, ReasonCode.GAVE_UP), (False, ReasonCode.MAY_HAVE_BEEN_IN_RING)],
    )
    def test_assumed_loss_is_explained_by_its_origin(self, is_holder, code):
        scene = make_survivor_scene()
        if is_holder:
            scene.add_holder(2)
        scene.update_evidence(2, last_activity_at=1000.0, loss=assume_lost(1000, LossKind.GAVE_UP))
        assert scene.rules.find_blocker(2).reason.code is code

    @pytest.mark.parametrize(
        ("handover", "facts", "is_blocking"),
        [
            (Handover.FAST, {}, True),
            (Handover.FAST, {"lost_its_ring": True}, False),
            (Handover.FAST, {"ring_changes": RING_CHANGES}, False),
            (Handover.SAFE, {"lost_its_ring": True, "ring_changes": RING_CHANGES}, True),
            (Handover.STOCK, {"lost_its_ring": True, "ring_changes": RING_CHANGES}, True),
        ],
    )
    def test_only_fast_skips_it_once_its_ring_is_gone(self, handover, facts, is_blocking):
        scene = make_survivor_scene(handover=handover)
        scene.lose_holder(2, **facts)
        assert (scene.rules.find_blocker(2) is not None) is is_blocking


class TestSilentNode:
    """Node 2 is connected, but has been silent since 980, and its ring changed at 987.

    If it is cut off, it has given up by 980 + 2 H = 996. If its daemon hangs, it can be quorate
    until 987 + 3 + S + skew + margin = 1020.25. Only a TCP check tells the two apart.
    """

    def make_scene(self):
        scene = make_survivor_scene()
        node = scene.connect_silent_holder(2, since=980.0)
        scene.update_evidence(2, ring_changes={RingId(1, 14): RingChange(987.0, 986.0)})
        return scene, node

    @pytest.mark.parametrize(
        ("checked_at", "acknowledged", "expected"),
        [
            pytest.param(-inf, False, (ReasonCode.SILENT, 996.2), id="not checked"),
            pytest.param(999.94, False, (ReasonCode.SILENT, 996.2), id="check is outdated"),
            pytest.param(999.96, False, None, id="cut off"),
            pytest.param(999.96, True, (ReasonCode.HANGS, 1020.25), id="hung"),
        ],
    )
    def test_release_needs_a_current_tcp_check(self, checked_at, acknowledged, expected):
        scene, node = self.make_scene()
        node.on_tcp_ack_checked(checked_at, acknowledged=acknowledged)
        blocker = scene.rules.find_blocker(2)

        assert (blocker and (blocker.reason.code, round(blocker.until, 6))) == expected

    def test_needs_no_check_if_it_reported_no_quorum(self):
        scene, _ = self.make_scene()
        scene.update_evidence(2, reported_no_quorum=True)
        assert scene.rules.find_blocker(2) is None


def test_responsive_node_blocks_even_under_fast():
    scene = make_survivor_scene(handover=Handover.FAST)
    scene.add_holder(2)
    scene.update_evidence(2, lost_its_ring=True)
    scene.deny(scene.connect(2))

    # Corosync may need a new ring, and then its sync wait: 13.16 + 30 s.
    assert scene.rules.find_blocker(2).until == pytest.approx(1043.16)


@pytest.mark.parametrize(("lost_within_s", "expected"), [(5.0, []), (5.01, [2]), (inf, [2, 3])])
def test_quorate_holders_are_filtered_by_time_of_loss(lost_within_s, expected):
    scene = Scene(3)
    scene.lose_holder(3, LossKind.KILLED, at=990.0)
    scene.lose_holder(2, LossKind.KILLED, at=995.0)
    scene.lose_holder(1, at=999.0, last_activity_at=-inf)  # Known to be inquorate.
    assert scene.rules.find_quorate_holders(lost_within_s) == expected


class TestQuorumLossTime:
    def test_responsive_node_may_ignore_nack_for_43_s(self):
        """Corosync may need a new ring, and then its sync wait: 13.16 + 30 s."""
        scene = make_survivor_scene()
        node = scene.connect(2)
        assert scene.rules.get_quorum_loss_time(2) == 1000.0

        scene.deny(node)
        scene.set_time(1005.0)
        assert scene.rules.get_quorum_loss_time(2) == pytest.approx(1043.16)

        scene.report_quorum(node, quorate=False)
        scene.set_time(1010.0)
        assert scene.rules.get_quorum_loss_time(2) == 1005.0

    def test_lost_node_has_quorum_until_its_expiry(self):
        scene = make_survivor_scene()
        scene.lose_holder(2, LossKind.KILLED, at=995.0)
        assert scene.rules.get_quorum_loss_time(2) == pytest.approx(1005.2)  # T + margin


class TestManualRelease:
    @pytest.mark.parametrize(
        ("proxmox", "handover", "removed"),
        [(True, Handover.SAFE, []), (True, Handover.FAST, [2]), (False, Handover.SAFE, [2])],
    )
    def test_holder_is_kept_only_in_safe_proxmox(self, proxmox, handover, removed):
        scene = make_survivor_scene(3, proxmox=proxmox, handover=handover)
        scene.lose_holder(2)
        scene.holders.safety_check.mark_quorate(2)

        assert scene.rules.release(frozenset({2, 3})) == removed
        assert (2 in scene.holders.by_node) is not bool(removed)
        assert scene.rules.find_blocker(2) is None
        assert scene.find_checked_quorum() == {}

    @pytest.mark.parametrize(
        ("algorithm", "lost_quorum_at"),
        [
            pytest.param(Algorithm.FFSPLIT, 1005.2, id="T and margin after the kill"),
            pytest.param(Algorithm.TWO_NODE_LMS, 1000.0, id="no timeout, so at the release"),
        ],
    )
    def test_remembers_when_a_running_node_loses_quorum(self, algorithm, lost_quorum_at):
        scene = make_survivor_scene(algorithm=algorithm, proxmox=True)
        scene.lose_holder(2, LossKind.KILLED, at=995.0)
        scene.rules.release(frozenset({2}))
        scene.set_time(1020.0)

        assert scene.rules.get_quorum_loss_time(2) == pytest.approx(lost_quorum_at)

    def test_node_that_is_no_holder_had_no_quorum_to_lose(self):
        scene = make_survivor_scene()
        scene.update_evidence(2, last_activity_at=1000.0)
        scene.rules.release(frozenset({2}))
        assert scene.rules.get_quorum_loss_time(2) == -inf


def test_queued_vote_matters_only_on_a_lost_node():
    scene = make_survivor_scene(3)
    for node_id in (1, 2):
        scene.update_evidence(node_id, has_queued_vote=True)
    assert list(filter(scene.rules.is_lost_with_queued_vote, (1, 2, 3))) == [2]


@pytest.mark.parametrize(
    ("kind", "now", "expected"),
    [
        # Corosync notices a dead daemon within H + T + detection time = 31.16 s.
        (LossKind.KILLED, 1031.15, True),
        (LossKind.KILLED, 1031.16, False),
        (LossKind.GAVE_UP, 1000.0, False),
    ],
)
def test_ring_times_matter_until_dead_device_times_out(kind, now, expected):
    scene = make_survivor_scene()
    scene.add_holder(1)
    scene.lose_holder(2, kind)
    scene.set_time(now)
    assert scene.rules.needs_exact_ring_times() is expected


def test_timing_is_of_holder_else_node_else_slowest_node():
    scene = Scene(4)
    scene.add_holder(1, heartbeat_ms=9000)
    for node_id, heartbeat_ms in ((1, 1000), (2, 3000), (3, 2000)):
        scene.connect(node_id, heartbeat_ms=heartbeat_ms)
    assert [scene.rules.get_timing(node_id).heartbeat for node_id in (1, 2, 3, 4)] == [9, 3, 2, 3]


@pytest.mark.parametrize(
    ("facts", "expected"),
    [
        ({}, make_reason(ReasonCode.VOTE_EXPIRED, GAVE_UP)),
        ({"lost_its_ring": True}, make_reason(ReasonCode.RING_GONE, GAVE_UP)),
        ({"reported_no_quorum": True}, Reason(ReasonCode.NACK_CONFIRMED)),
        ({"confirmed_no_guests": True}, Reason(ReasonCode.OPERATOR)),
    ],
)
def test_release_is_explained_by_its_cause(facts, expected):
    scene = make_survivor_scene(handover=Handover.FAST)
    scene.lose_holder(2, **facts)

    assert scene.rules.explain_release(2) == expected
    assert scene.rules.explain_release(1) == Reason(ReasonCode.NACK_CONFIRMED)
