"""Tests for a lost node whose daemon tries to connect. `scene` lists the timeouts."""

import pytest

from tests.support.fakes.world import make_settled_pair, ring
from tests.unit.core.voting.scene import make_survivor_scene
from thirdvote.core.model.event_details import DisconnectKind
from thirdvote.core.model.events import EventKind
from thirdvote.core.model.reasons import ReasonCode
from thirdvote.core.protocol.messages import Preinit
from thirdvote.core.voting.evidence import Contact, RingChange
from thirdvote.core.voting.interface import ConnectionEnd
from thirdvote.types import Algorithm, RingId


@pytest.mark.parametrize("had_no_vote", [False, True])
def test_only_sync_timeout_ends_the_quorum_of_a_retrying_node(had_no_vote):
    scene = make_survivor_scene()
    change = {RingId(1, 14): RingChange(at=1000.0, earliest=999.0)}
    scene.lose_holder(2, ring_changes=change, is_retrying=True, had_no_vote=had_no_vote)

    assert scene.rules.find_blocker(2).until == pytest.approx(1030.25)


def wait_after_shutdown(world, node1, node2):
    node2.leave()
    node1.membership(ring(1, 14), 1)
    return world.remaining_wait_s()


class TestAttemptWithoutNodeId:
    def test_lengthens_the_wait_while_it_is_open(self):
        world, *nodes = make_settled_pair()
        world.connect().preinit()
        assert wait_after_shutdown(world, *nodes) > wait_after_shutdown(*make_settled_pair()) + 9

    @pytest.mark.parametrize("last_name", [b"c", b"another"])
    def test_is_forgotten_once_the_node_has_been_heard_again(self, last_name):
        world, *nodes = make_settled_pair()
        stranger = world.connect()
        stranger.preinit()
        stranger.send(Preinit(sequence_number=2, cluster_name=last_name))
        stranger.leave()
        world.pass_time(9.0, *nodes)

        usual_world, *usual_nodes = make_settled_pair()
        usual_world.pass_time(9.0, *usual_nodes)
        assert wait_after_shutdown(world, *nodes) == wait_after_shutdown(usual_world, *usual_nodes)


def test_slower_daemon_is_recorded_before_it_reports_a_ring():
    world, _, node2 = make_settled_pair()
    node2.leave()

    client = world.connect()
    client.preinit()
    client.init(2, heartbeat_ms=20_000)

    heartbeats = {holder.node_id: holder.heartbeat_ms for holder in world.ledger[b"c"].holders}
    assert heartbeats[2] == 20_000


class TestLastContact:
    @pytest.fixture
    def world(self):
        """Node 2 was lost without a word five seconds ago."""
        world, node1, node2 = make_settled_pair()
        node2.leave(ConnectionEnd.LOST)
        world.pass_time(5.0, node1)
        return world

    def test_failed_attempt_shows_that_the_node_is_running(self, world):
        (before,) = (holder for holder in world.snapshot().holders if holder.node == 2)
        assert before.why == ReasonCode.DROPPED
        assert world.snapshot().unsure == (2,)

        world.join(2).leave()

        (after,) = (holder for holder in world.snapshot().holders if holder.node == 2)
        assert after.why == ReasonCode.RETRYING
        assert world.snapshot().unsure == ()
        assert world.state_machine.get_last_contacts(b"c")[2] == Contact(world.now, True)

    @pytest.mark.parametrize(
        ("messages_before", "gap_s", "returns"), [(50, 10, 2), (50, 31, 0), (0, 10, 0)]
    )
    def test_only_the_same_daemon_comes_and_goes(self, world, messages_before, gap_s, returns):
        for _ in range(2):
            world.now += gap_s
            client = world.join(2, 1, 2, messages_before=messages_before)
            client.membership(ring(1, 10), 1, 2)
            client.leave()

        assert world.state_machine.get_last_contacts(b"c")[2].quick_returns == returns

    def test_rejected_daemon_is_contact(self, world):
        world.join(2, algorithm=Algorithm.LMS)

        assert world.state_machine.get_last_contacts(b"c")[2] == Contact(world.now, True)

    def test_other_clusters_daemon_is_no_contact(self, world):
        holders = world.state_machine.get_holders(b"c")
        holders.certificates.foreign[b"other"] = None

        holders.record_rejected_contact(2, b"other", world.now)

        assert not world.state_machine.get_last_contacts(b"c")[2].is_attempt

    def test_silent_connection_does_not_hide_a_later_attempt(self):
        world, _, _ = make_settled_pair()
        world.now += 1.0
        world.join(2, algorithm=Algorithm.LMS)

        assert world.state_machine.get_last_contacts(b"c")[2] == Contact(world.now, True)

    def test_unconfigured_node_is_not_remembered(self, world):
        world.join(9, algorithm=Algorithm.LMS)

        assert 9 not in world.state_machine.get_last_contacts(b"c")


@pytest.mark.parametrize(
    ("unreachable_s", "reported"), [(0.0, DisconnectKind.KILLED), (12.0, DisconnectKind.SILENT)]
)
def test_reset_after_a_dropout_is_not_reported_as_a_kill(unreachable_s, reported):
    world, node1, node2 = make_settled_pair()
    node2.auto_reply = False
    world.pass_time(unreachable_s, node1)

    node2.leave(ConnectionEnd.CLOSED)

    (left,) = (event for event in world.events if event.kind is EventKind.LEFT)
    assert left.fact.disconnect_kind is reported
    assert world.ledger[b"c"].holders[1].unattended
