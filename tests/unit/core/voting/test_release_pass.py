"""Tests for releasing the nodes outside the winning partition, which is node 1 alone.

`scene` lists the timeouts behind the figures.
"""

from math import inf

import pytest

from tests.unit.core.voting.scene import DENIAL, make_survivor_scene
from thirdvote.core.model.events import EventKind
from thirdvote.core.model.reasons import Reason, ReasonCode, make_reason
from thirdvote.core.voting.handover_report import HandoverReporter
from thirdvote.core.voting.holder import Blocker, HolderKind, LossKind, assume_lost
from thirdvote.core.voting.interface import EmitEvent
from thirdvote.core.voting.release_pass import ReleasePass
from thirdvote.types import Algorithm, Handover, Vote

WINNERS = frozenset({1})


def make_pass(scene):
    parts = (scene.context, scene.holders, scene.rules, scene.ha_rules)
    return ReleasePass(*parts, scene.tracker, HandoverReporter(*parts))


def run_pass(scene, now=1000.0):
    """Return the blockers at this time, just after a message from the winner."""
    scene.set_time(now)
    scene.context.nodes[1].session.last_message_at = now
    return make_pass(scene).run(WINNERS)


def drain_releases(scene):
    """Return the node and the reason of each release that was logged."""
    events = [effect for effect in scene.outbox.drain() if isinstance(effect, EmitEvent)]
    return [(event.node, event.why) for event in events if event.kind is EventKind.RELEASED]


def test_holders_and_configured_nodes_both_block():
    """Node 2 never had the vote, and node 4 is no longer configured. Node 3 is long gone."""
    scene = make_survivor_scene(3)
    scene.update_evidence(2, last_activity_at=1000.0)
    scene.add_holder(3)
    scene.lose_holder(4)

    assert [blocker.node_id for blocker in run_pass(scene)] == [2, 4]
    assert list(scene.holders.by_node) == [4]


def test_each_partition_has_its_own_blockers():
    scene = make_survivor_scene()
    scene.lose_holder(2)
    release_pass = make_pass(scene)

    assert release_pass.run(frozenset({1, 2})) == []
    assert [blocker.node_id for blocker in release_pass.run(WINNERS)] == [2]


def test_longer_of_quorum_and_ha_wait_is_reported():
    scene = make_survivor_scene(ha_guests=True)
    scene.lose_holder(2)
    assert [blocker.until for blocker in run_pass(scene)] == [None]


def test_ha_wait_is_reported_if_neither_wait_has_an_end():
    """Otherwise, the operator would not be offered the takeover."""
    scene = make_survivor_scene(ha_guests=True, algorithm=Algorithm.TWO_NODE_LMS)
    scene.lose_holder(2)

    assert scene.rules.find_blocker(2).until is None
    assert run_pass(scene) == [scene.ha_rules.find_blocker(2, WINNERS)]


@pytest.mark.parametrize(
    ("heard_at", "facts", "is_probed"),
    [(999.5, {}, True), (999.51, {}, False), (990.0, {"last_activity_at": -inf}, False)],
)
def test_timed_release_needs_a_report_of_last_half_second(heard_at, facts, is_probed):
    scene = make_survivor_scene()
    scene.context.nodes[1].session.last_message_at = heard_at
    scene.lose_holder(2, at=900.0, **facts)
    blockers = make_pass(scene).run(WINNERS)

    assert blockers == ([Blocker(2, Reason(ReasonCode.WINNER_PROBED), None)] if is_probed else [])
    assert scene.drain_votes() == ([(1, Vote.NO_CHANGE)] if is_probed else [])
    assert (2 in scene.holders.by_node) is is_probed


class TestResponsiveLoser:
    def make_scene(self, **settings):
        """Return a scene and node 2, which has just confirmed its NACK."""
        scene = make_survivor_scene(**settings)
        scene.add_holder(2)
        scene.update_evidence(2, members=frozenset({2}), lost_its_ring=True)
        node = scene.connect(2)
        scene.deny(node)
        return scene, node

    @pytest.mark.parametrize("handover", [Handover.SAFE, Handover.FAST])
    def test_its_own_report_releases_it(self, handover):
        """The winner's report is old, but the release does not rely on it."""
        scene, node = self.make_scene(handover=handover)
        scene.set_time(1005.0)
        scene.report_quorum(node, quorate=False)

        assert make_pass(scene).run(WINNERS) == []
        assert not scene.holders.by_node
        assert not node.timed_out
        reason = make_reason(ReasonCode.RELEASED, Reason(ReasonCode.NACK_CONFIRMED))
        assert drain_releases(scene) == [(2, reason)]

    @pytest.mark.parametrize(("now", "votes"), [(1029.9, []), (1030.0, [(2, Vote.NO_CHANGE)])])
    def test_is_probed_after_its_sync_wait(self, now, votes):
        scene, _ = self.make_scene()
        assert run_pass(scene, now)
        assert scene.drain_votes() == votes

    @pytest.mark.parametrize(
        ("now", "quorate", "is_repeated"),
        [(1001.9, False, False), (1001.91, False, True), (1000.1, True, True)],
    )
    def test_queued_ack_is_revoked_after_it_applies(self, now, quorate, is_repeated):
        scene, node = self.make_scene()
        scene.update_evidence(2, has_queued_vote=True)
        scene.report_quorum(node, quorate=quorate)

        assert run_pass(scene, now)
        assert scene.drain_votes() == ([(2, Vote.NACK)] if is_repeated else [])
        assert scene.holders.evidence.get(2).has_queued_vote is not is_repeated

    def test_queued_ack_outlasts_an_unconfirmed_nack(self):
        scene, node = self.make_scene()
        scene.update_evidence(2, has_queued_vote=True)
        scene.tracker.send_vote(node, DENIAL)
        scene.report_quorum(node, quorate=True)

        assert run_pass(scene)
        assert scene.holders.evidence.get(2).has_queued_vote

    def test_nack_is_not_repeated_without_queued_ack(self):
        scene, node = self.make_scene()
        scene.report_quorum(node, quorate=True)
        assert run_pass(scene)
        assert scene.drain_votes() == []


class TestReleasedHolder:
    @pytest.mark.parametrize(("last_winners", "diverged"), [({2}, {2}), ({1, 2}, set())])
    def test_has_diverged_if_it_had_the_vote_alone(self, last_winners, diverged):
        scene = make_survivor_scene(proxmox=True, ha_guests=False)
        scene.holders.partition = frozenset(last_winners)
        scene.lose_holder(2, at=900.0)

        assert run_pass(scene) == []
        assert scene.holders.diverged_nodes == diverged

    @pytest.mark.parametrize(
        ("handover", "kinds", "log_count"),
        [
            (Handover.SAFE, [], 1),
            (Handover.FAST, [HolderKind.OVERTAKEN], 1),
            (Handover.STOCK, [HolderKind.GRANTED], 0),
        ],
    )
    def test_policy_decides_if_it_stays_on_record(self, handover, kinds, log_count):
        scene = make_survivor_scene(handover=handover)
        scene.lose_holder(2, at=900.0, lost_its_ring=True)

        assert run_pass(scene) == run_pass(scene) == []
        assert [holder.kind for holder in scene.holders.by_node.values()] == kinds
        assert len(drain_releases(scene)) == log_count

    @pytest.mark.parametrize("handover", [Handover.SAFE, Handover.FAST])
    def test_expired_holder_is_dropped_unless_overtaken(self, handover):
        """Under `safe`, it does not matter that an earlier `fast` handover has overtaken it."""
        scene = make_survivor_scene(handover=handover)
        scene.lose_holder(2, at=900.0)
        if handover is Handover.SAFE:
            scene.holders.overtake(2)

        assert run_pass(scene) == []
        assert not scene.holders.by_node

    @pytest.mark.parametrize(
        ("handover", "loss", "is_closed"),
        [
            (Handover.SAFE, None, True),
            (Handover.FAST, None, False),
            pytest.param(Handover.SAFE, assume_lost(900.0), False, id="new connection"),
        ],
    )
    def test_silent_connection_is_closed_under_safe(self, handover, loss, is_closed):
        scene = make_survivor_scene(handover=handover)
        node = scene.connect_silent_holder(2, since=900.0)
        node.on_tcp_ack_checked(1000.0, acknowledged=False)
        scene.update_evidence(2, loss=loss)

        assert run_pass(scene) == []
        assert node.timed_out is is_closed


class TestReconnectingWinner:
    """Node 2 had the vote, and gave up at 1000. It sleeps for up to 0.9 C, and needs 1 s more."""

    def make_scene(self, partition=(2,), kind=LossKind.GAVE_UP, **settings):
        scene = make_survivor_scene(**settings)
        scene.holders.partition = frozenset(partition)
        scene.lose_holder(2, kind, reported_no_quorum=True)
        scene.connect(2)  # It stays lost until its ring report is recorded.
        return scene

    def test_is_awaited_for_its_sleep_and_1_s(self):
        scene = self.make_scene()
        reason = Reason(ReasonCode.RETURNS, since=1000.0)
        assert run_pass(scene, 1005.49) == [Blocker(2, reason, 1005.5)]
        assert run_pass(scene, 1005.5) == []

    @pytest.mark.parametrize(
        "difference",
        [
            {"handover": Handover.FAST},
            {"algorithm": Algorithm.LMS},
            {"partition": (1, 2)},
            {"kind": LossKind.STOPPED},
        ],
    )
    def test_is_not_awaited_otherwise(self, difference):
        assert run_pass(self.make_scene(**difference)) == []

    @pytest.mark.parametrize("loss", [None, assume_lost(1000.0, LossKind.GAVE_UP)])
    def test_only_nodes_seen_to_give_up_are_awaited(self, loss):
        scene = make_survivor_scene(3)
        scene.holders.partition = frozenset({2, 3})
        scene.update_evidence(2, loss=loss)
        scene.lose_holder(3, last_activity_at=-inf)

        assert [blocker.node_id for blocker in run_pass(scene)] == [3]
