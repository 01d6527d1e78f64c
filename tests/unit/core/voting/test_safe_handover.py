"""Tests for when the vote moves and what it waits for.

Clusters have two nodes and use ffsplit unless stated otherwise. `make_settled_pair` returns nodes
that have long had the vote in ring 10. In `make_split_pair`, each has just reported a ring of its
own, and node 2, the loser, has yet to confirm its NACK.
`world.join(node_id, *configured)` connects a node, and `membership(ring, *members)` reports a ring.

The tests that use a `Scene` call `SafeHandover` directly. `test_release_time` covers how long a
lost node can stay quorate.
"""

from dataclasses import replace

import pytest

from tests.support.fakes.world import (
    SAFE_SETTINGS,
    VotingWorld,
    format_plain_reason,
    make_cluster_record,
    make_connected_pair,
    make_settled_pair,
    make_split_pair,
    ring,
)
from tests.unit.core.voting.scene import DENIAL, GRANT, Scene
from thirdvote.core.model.events import EventKind
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.protocol.messages import EchoReply, NodeListReply, VoteInfo
from thirdvote.core.settings import ClusterSettings
from thirdvote.core.voting.holder import LossKind
from thirdvote.core.voting.interface import ConnectionEnd, RecoveredState, ReleaseNodes
from thirdvote.core.voting.safe_handover import SafeHandover
from thirdvote.core.voting.timing import MIN_DETECTION_TOKENS
from thirdvote.types import Algorithm, ClusterName, Handover, Heuristics, Lease, LogLevel, Vote

ACK = Vote.ACK
NACK = Vote.NACK
WAIT = Vote.WAIT_FOR_REPLY
FAST = replace(SAFE_SETTINGS, handover=Handover.FAST)
CLUSTER = ClusterName(b"c")
# The time at which the clock of a `VotingWorld` starts.
STARTED_AT = 1000.0
WITHOUT_GUESTS = replace(SAFE_SETTINGS, clusters={CLUSTER: ClusterSettings(ha_guests=False)})

# The defaults of corosync-qdevice.
HEARTBEAT_S = 8.0
DEVICE_TIMEOUT_S = 10.0
SYNC_TIMEOUT_S = 30.0
# Two token holds at Corosync's default token timeout.
TWO_TOKEN_HOLDS_S = 1.08

# The longest time that Corosync takes from losing a node to quorum in the new ring.
DETECTION_S = 7.83


def confirm_votes(client):
    """Reply to the VOTE_INFOs that the client has held back."""
    client.reply_to(*client.drain_vote_infos())


def restart_with(record, settings=SAFE_SETTINGS):
    """Return an arbitrator that has just started with this record in its ledger."""
    return VotingWorld(settings, RecoveredState(STARTED_AT, {CLUSTER: record}))


class TestTwoQueuedVotes:
    @staticmethod
    def split_between_votes():
        """Split just after a grant. One queued ACK has come and gone, and another may follow."""
        world, node1, node2 = make_connected_pair(SAFE_SETTINGS)
        node2.auto_reply = False
        node2.membership(ring(2, 14), 2)
        node1.membership(ring(1, 14), 1)
        messages = node2.drain()
        for quorate in (False, True, False):
            messages += node2.quorum(2, quorate=quorate)
        votes = [message for message in messages if isinstance(message, VoteInfo)]
        return world, node1, node2, votes

    def test_only_the_answer_to_the_second_nack_releases(self):
        world, _, node2, (first_nack, second_nack) = self.split_between_votes()
        assert world.votes()[1] is not ACK

        node2.reply_to(first_nack)
        assert world.votes()[1] is not ACK

        node2.reply_to(second_nack)
        assert world.votes()[1] is ACK

    def test_second_queued_vote_is_revoked_too(self):
        world, _, node2, nacks = self.split_between_votes()
        messages = node2.quorum(2, quorate=True)
        nacks += [message for message in messages if isinstance(message, VoteInfo)]
        for nack in nacks:
            node2.reply_to(nack)
        assert world.votes()[1] is not ACK

        node2.quorum(2, quorate=False)
        assert world.votes()[1] is ACK

    def test_missing_answer_does_not_block_the_failover(self):
        world, node1, _, _ = self.split_between_votes()
        world.pass_time(1.1, node1)
        assert world.votes()[1] is ACK


class TestConnectedLoser:
    @pytest.mark.differs("L6", "L7")
    def test_released_after_nack_reply_and_quorum_report(self):
        world, _, node2 = make_split_pair()
        assert world.votes() == {1: WAIT, 2: NACK}

        confirm_votes(node2)
        assert world.votes() == {1: WAIT, 2: NACK}

        node2.quorum(2, quorate=False)
        assert world.votes() == {1: ACK, 2: NACK}
        assert world.holders() == [1]

    @pytest.mark.differs("L7")
    def test_missing_quorum_report_waits_for_sync_timeout(self):
        world, _, node2 = make_split_pair()
        confirm_votes(node2)
        assert world.remaining_wait_s() == pytest.approx(SYNC_TIMEOUT_S)

    def test_quorate_loser_blocks_until_inquorate(self):
        world, _, node2 = make_split_pair()
        confirm_votes(node2)
        node2.quorum(2, quorate=True)
        assert world.remaining_wait_s() == pytest.approx(SYNC_TIMEOUT_S)

        world.pass_time(TWO_TOKEN_HOLDS_S)
        assert world.votes()[1] is WAIT

        node2.quorum(2, quorate=False)
        assert world.votes()[1] is ACK

    def test_loser_quorate_without_vote_logs_error(self):
        """No timeout ends this wait, so the operator must be informed."""
        world, _, node2 = make_split_pair()
        confirm_votes(node2)
        node2.quorum(2, quorate=True)
        for _ in range(12):
            world.pass_time(5.0, *world.clients.values())
            confirm_votes(node2)
        assert world.votes()[1] is WAIT

        (event,) = [event for event in world.events if event.level is LogLevel.ERROR]
        assert event.kind is EventKind.HELD_BACK
        assert "Either that node has quorum without the vote" in format_plain_reason(event.why)
        assert "Either that node has quorum without the vote" in world.snapshot().waiting

    def test_inquorate_report_in_latest_ring_needs_no_reply(self):
        """The node was never granted the vote in that ring."""
        world, node1, node2 = make_settled_pair()
        node2.auto_reply = False
        node2.membership(ring(2, 14), 2)
        node1.membership(ring(1, 14), 1)
        old_vote_infos = node2.drain_vote_infos()
        node2.membership(ring(2, 18), 2)
        node2.reply_to(*old_vote_infos)
        assert world.votes()[1] is WAIT

        node2.quorum(2, quorate=False)
        assert world.votes()[1] is ACK

    @pytest.mark.differs("S13", "L11")
    def test_unresponsive_loser_gets_no_echo_replies(self):
        world, node1, node2 = make_split_pair()
        assert node2.echo()[-1].type == EchoReply.type

        world.pass_time(1.1, node1)
        assert node2.echo() == []
        assert world.votes()[1] is WAIT
        assert world.remaining_wait_s() is not None

    @pytest.mark.differs("S13")
    def test_unresponsive_loser_is_closed_on_release(self):
        """Traffic flows only from the node to the arbitrator.

        Its next echo gets no reply, and it gives up one heartbeat later.
        """
        world, node1, node2 = make_settled_pair(replace(SAFE_SETTINGS, late_answers=False))
        node2.auto_reply = False
        node2.echo()
        node1.membership(ring(1, 14), 1)
        world.pass_time(HEARTBEAT_S, node1)
        replies = node2.echo()
        assert EchoReply.type not in [message.type for message in replies]

        world.pass_time(HEARTBEAT_S, node1)
        assert node2.closed is None

        world.pass_time(0.5, node1)
        assert node2.closed is not None
        assert "given up" in node2.closed
        assert world.votes() == {1: ACK}

    def test_hung_daemon_blocks_until_sync_timeout(self):
        world, node1, node2 = make_split_pair()
        node2.acks_tcp = True
        world.pass_time(2.0, node1)
        assert "its daemon has not answered" in world.snapshot().waiting

        wait_s = world.remaining_wait_s()
        assert wait_s is not None
        assert SYNC_TIMEOUT_S - 3 < wait_s < SYNC_TIMEOUT_S + DEVICE_TIMEOUT_S

        world.pass_time(SYNC_TIMEOUT_S - 3, node1)
        assert world.votes()[1] is WAIT

    def test_released_loser_stays_released_after_disconnect(self):
        world, _, node2 = make_split_pair()

        confirm_votes(node2)
        node2.quorum(2, quorate=False)
        node2.leave(ConnectionEnd.CLOSED)

        assert world.votes() == {1: ACK}

    def test_killed_loser_blocks_from_its_own_ring_report(self):
        world, node1, node2 = make_split_pair()
        node2.leave(ConnectionEnd.CLOSED)
        world.pass_time(SYNC_TIMEOUT_S - 0.1, node1)
        assert world.votes() == {1: WAIT}

        world.pass_time(DETECTION_S + 1.0, node1)
        assert world.votes() == {1: ACK}

    def test_late_reply_is_accepted(self):
        world, node1, node2 = make_split_pair()
        nack = node2.drain_vote_infos()
        world.pass_time(4.0, node1)
        assert node2.echo() == []
        assert world.remaining_wait_s() is not None

        messages = node2.reply_to(*nack)
        assert EchoReply.type in [message.type for message in messages]

        node2.quorum(2, quorate=False)
        assert world.votes() == {1: ACK, 2: NACK}
        assert node2.closed is None

    @pytest.mark.differs("L8")
    def test_nack_is_sent_once(self):
        world, node1, node2 = make_split_pair()
        assert len(node2.drain_vote_infos()) == 1

        node1.quorum(1, quorate=False)
        node1.echo()
        world.pass_time(0.1)
        assert node2.drain_vote_infos() == []


class TestLostNode:
    @pytest.mark.parametrize("after", [1.0, 4.0])
    @pytest.mark.differs("L5")
    def test_killed_daemon_blocks_until_sync_timeout(self, after):
        world, node1, node2 = make_settled_pair()
        node2.leave(ConnectionEnd.CLOSED)
        world.pass_time(after, node1)
        node1.membership(ring(1, 14), 1)
        wait_s = SYNC_TIMEOUT_S + 3.0  # On a one-way link, node 2 forms its ring that much later.
        assert world.remaining_wait_s() == pytest.approx(wait_s, abs=1.5)

        world.pass_time(wait_s, node1)
        assert world.votes() == {1: WAIT}

        world.pass_time(2.0, node1)
        assert world.votes() == {1: ACK}

    def test_daemon_killed_long_ago_blocks_for_one_poll(
        self,
    ):
        """The device has timed out since the kill, so the sync timeout does not apply.

        The daemon may have restarted, so the wait lasts until it would have slept and polled.
        """
        world, node1, node2 = make_settled_pair()
        node2.leave(ConnectionEnd.CLOSED)
        world.pass_time(20.0, node1)
        node1.membership(ring(1, 14), 1)
        world.pass_time(9.5, node1)
        assert world.votes() == {1: WAIT}

        world.pass_time(2.0, node1)
        assert world.votes() == {1: ACK}

    def test_survivor_is_probed_until_device_times_out(
        self,
    ):
        """Frequent probes date the survivor's next ring report."""
        world, node1, node2 = make_settled_pair()
        node2.leave(ConnectionEnd.CLOSED)
        world.pass_time(2.0)
        assert 8 <= len(node1.drain_vote_infos()) <= 10

        world.pass_time(40.0, node1)
        node1.drain()
        world.pass_time(2.0)
        assert node1.drain_vote_infos() == []

    @pytest.mark.differs("L5")
    def test_clean_shutdown_between_echoes_barely_blocks(self):
        world, node1, node2 = make_settled_pair()

        node2.echo()
        world.pass_time(3.0)
        node2.leave(ConnectionEnd.GOODBYE)
        world.pass_time(0.02)
        node1.membership(ring(1, 14), 1)
        world.pass_time(1.2)

        assert world.votes() == {1: ACK}

    @pytest.mark.parametrize(
        ("seconds", "delivered"),
        [
            pytest.param(HEARTBEAT_S, True, id="when its next echo was due"),
            pytest.param(3.0, False, id="before our replies were delivered"),
        ],
    )
    def test_ambiguous_goodbye_counts_as_giving_up(self, seconds, delivered):
        world, node1, node2 = make_settled_pair()

        node2.echo()
        world.pass_time(seconds, node1)
        node2.leave(ConnectionEnd.GOODBYE, delivered=delivered)
        world.pass_time(0.02)
        node1.membership(ring(1, 14), 1)

        assert world.remaining_wait_s() == pytest.approx(10, abs=1.0)

    def test_goodbye_after_error_reply_counts_as_giving_up(self):
        """After an error, the daemon reconnects under lms, and is restarted under ffsplit."""
        world, node1, node2 = make_settled_pair()

        node2.ask_for_vote()
        node2.leave(ConnectionEnd.GOODBYE)
        node1.membership(ring(1, 14), 1)

        assert world.remaining_wait_s() is not None

    def test_does_not_block_its_own_ring(self):
        world, node1, node2 = make_settled_pair()
        node2.leave(ConnectionEnd.CLOSED)
        assert world.votes() == {1: ACK}

        node1.membership(ring(1, 14), 1, 2)
        assert world.votes() == {1: ACK}

    def test_rejoining_ring_needs_no_wait(self):
        world, node1, node2 = make_settled_pair()
        node2.leave(ConnectionEnd.LOST)
        node1.membership(ring(1, 14), 1)
        assert world.votes() == {1: WAIT}

        node2 = world.join(2, 1, 2)
        for client in (node1, node2):
            client.membership(ring(1, 18), 1, 2)
        assert world.votes() == {1: ACK, 2: ACK}

    def test_reconnected_node_reports_its_own_quorum(self):
        world, node1, node2 = make_settled_pair()
        node2.leave(ConnectionEnd.LOST)
        node1.membership(ring(1, 14), 1)
        node2 = world.join(2, 1, 2)
        node2.membership(ring(2, 14), 2)
        assert world.votes() == {1: WAIT, 2: NACK}

        node2.quorum(2, quorate=False)
        assert world.votes() == {1: ACK, 2: NACK}


class TestUnseenRings:
    """The daemon of node 2 was killed. The wait depends on when its ring changed."""

    def test_survivor_was_disconnected_during_ring_change(self):
        world, node1, node2 = make_settled_pair()

        node2.leave(ConnectionEnd.CLOSED)
        world.pass_time(0.5)
        node1.leave()
        world.pass_time(11.0)
        node1 = world.join(1, 1, 2)
        node1.membership(ring(1, 14), 1)
        world.pass_time(3.0, node1)

        assert world.votes() == {1: WAIT}

    def test_flapping_link_restarts_wait(self):
        world, node1, node2 = make_settled_pair()
        node2.leave(ConnectionEnd.CLOSED)
        for seconds, members in ((2.0, (1,)), (3.0, (1, 2)), (10.0, (1,))):
            world.pass_time(seconds, node1)
            node1.membership(ring(1, int(world.now)), *members)
        world.pass_time(SYNC_TIMEOUT_S - 1.0, node1)
        assert world.votes() == {1: WAIT}

        world.pass_time(DETECTION_S + 3.0, node1)
        assert world.votes() == {1: ACK}


class TestWinner:
    @pytest.mark.differs("L9")
    def test_winner_is_probed_before_timed_release(self):
        """Only the winner reports on the lost node's ring, and it may have been unreachable too."""
        world, node1, node2 = make_settled_pair()
        node2.auto_reply = False
        world.pass_time(1.0)
        node1.membership(ring(1, 14), 1)
        node1.auto_reply = False
        while (wait := world.remaining_wait_s()) is None or wait > 2.0:
            world.pass_time(1.0, node1)
        world.pass_time(3.0)
        assert world.votes()[1] is not ACK

        confirm_votes(node1)
        assert world.votes()[1] is ACK

    def test_node_is_not_probed_before_first_report(self):
        world, node1, node2 = make_settled_pair()

        node1.leave(ConnectionEnd.CLOSED)
        node1 = world.connect()
        node1.preinit()
        node1.init(1, ring_id=ring(1, 6))
        node2.quorum(1, 2)
        world.pass_time(5.0, node2)

        assert not node1.drain_vote_infos()


class TestVotesWithoutArbitrator:
    @pytest.mark.differs("L13")
    def test_2nodelms_waits_for_sync_timeout(self):
        world, node1, node2 = make_settled_pair(algorithm=Algorithm.TWO_NODE_LMS)
        node2.leave(ConnectionEnd.LOST)
        node1.membership(ring(1, 14), 1)
        world.pass_time(SYNC_TIMEOUT_S, node1)
        assert world.votes() == {1: WAIT}

        world.pass_time(1.0, node1)
        assert world.votes() == {1: ACK}

    def test_2nodelms_does_not_wait_after_clean_shutdown(self):
        world, node1, node2 = make_settled_pair(algorithm=Algorithm.TWO_NODE_LMS)

        world.pass_time(1.0, node1)
        node2.leave(ConnectionEnd.GOODBYE)
        world.pass_time(0.03)
        node1.membership(ring(1, 14), 1)
        world.pass_time(1.2, node1)

        assert world.votes() == {1: ACK}

    def test_2nodelms_waits_from_ring_report_of_loser(self):
        world, node1, node2 = make_split_pair(algorithm=Algorithm.TWO_NODE_LMS)
        node2.leave(ConnectionEnd.LOST)
        world.pass_time(SYNC_TIMEOUT_S - 0.1, node1)
        assert world.votes() == {1: WAIT}

        world.pass_time(1.0, node1)
        assert world.votes() == {1: ACK}

    @pytest.mark.parametrize("wait_for_all", [True, False])
    @pytest.mark.differs("L13")
    def test_lms_waits_for_sync_timeout_with_wait_for_all(self, wait_for_all):
        world, node1, node2 = make_settled_pair(
            replace(SAFE_SETTINGS, clusters={CLUSTER: ClusterSettings(wait_for_all=wait_for_all)}),
            algorithm=Algorithm.LMS,
        )
        node2.leave(ConnectionEnd.LOST)
        node1.membership(ring(1, 14), 1)
        wait_s = world.remaining_wait_s()

        assert wait_s is not None
        assert (wait_s >= SYNC_TIMEOUT_S) is wait_for_all


class TestFast:
    def test_node_that_left_ring_does_not_block(self):
        world, node1, node2 = make_settled_pair(FAST)

        node2.leave(ConnectionEnd.CLOSED)
        node1.membership(ring(1, 14), 1)

        assert world.votes() == {1: ACK}

    @pytest.mark.differs("S41", "L9")
    def test_silent_node_blocks_for_one_probe(self):
        world, node1, node2 = make_settled_pair(FAST)
        node2.auto_reply = False

        node1.membership(ring(1, 14), 1)
        (probe,) = node2.drain_vote_infos()
        assert probe.vote is Vote.NO_CHANGE
        assert world.votes()[1] is WAIT

        world.pass_time(1.01)
        assert world.votes()[1] is ACK

    def test_responsive_loser_is_denied_first(self):
        world, node1, node2 = make_settled_pair(FAST)
        node1.membership(ring(1, 14), 1)
        world.pass_time(0.9)
        assert world.votes()[1] is WAIT

        node2.membership(ring(2, 14), 2)
        node2.quorum(2, quorate=False)
        assert world.votes() == {1: ACK, 2: NACK}

    def test_node_lost_in_unchanged_ring_blocks(self):
        """Nodes 3 and 4 have the vote. Node 4 is lost, but no node reports a change of its ring."""
        world = VotingWorld(FAST)
        clients = dict(zip((1, 2, 3, 4), world.connect_settled_cluster(1, 2, 3, 4), strict=True))
        for node_id in (3, 4):
            clients[node_id].membership(ring(3, 14), 3, 4)
            clients[node_id].heuristics(Heuristics.PASS)
        for node_id in (1, 2):
            clients[node_id].membership(ring(1, 14), 1, 2)
            clients[node_id].quorum(1, 2, quorate=False)
        world.pass_time(2.0)
        assert world.votes() == {1: NACK, 2: NACK, 3: ACK, 4: ACK}

        clients[4].leave(ConnectionEnd.LOST)
        clients[3].heuristics(Heuristics.FAIL)
        clients[3].quorum(3, 4, quorate=False)
        assert world.votes() == {1: NACK, 2: NACK, 3: NACK}
        assert world.snapshot().waiting.startswith("until")

    def test_missing_quorum_reports_get_longest_wait(self):
        world = VotingWorld(SAFE_SETTINGS)
        clients = dict(zip((1, 2, 3, 4), world.connect_settled_cluster(1, 2, 3, 4), strict=True))
        for node_id in (1, 2):
            clients[node_id].membership(ring(1, 14), 1, 2, heuristics=Heuristics.FAIL)
        for node_id in (3, 4):
            clients[node_id].membership(ring(3, 14), 3, 4)
        world.pass_time(SYNC_TIMEOUT_S - 1.0, *clients.values())
        assert world.votes() == {1: NACK, 2: NACK, 3: WAIT, 4: WAIT}

        world.pass_time(14.0, *clients.values())
        assert world.votes() == {1: NACK, 2: NACK, 3: ACK, 4: ACK}

    @pytest.mark.differs("L8")
    def test_vote_just_before_ring_change_is_revoked_twice(self):
        """The vote was queued in Corosync and takes effect after the first NACK."""
        world, node1, node2 = make_connected_pair(SAFE_SETTINGS)
        node2.auto_reply = False
        node2.membership(ring(2, 14), 2)
        node1.membership(ring(1, 14), 1)
        for _ in range(2):
            assert world.votes()[1] is WAIT
            confirm_votes(node2)
            node2.quorum(2, quorate=False)
            world.pass_time(TWO_TOKEN_HOLDS_S + 0.01)

        assert world.votes() == {1: ACK, 2: NACK}


class TestVoteInFlight:
    def test_winner_is_denied_until_vote_expires(self):
        """The silent node's vote takes effect when it polls in its new ring.

        The other partition stays frozen until it receives a verdict.
        """
        world, node1, node2 = make_connected_pair(SAFE_SETTINGS)
        node2.auto_reply = False
        node2.membership(ring(2, 14), 2)
        node2.leave(ConnectionEnd.LOST)
        node1.membership(ring(1, 14), 1)
        assert world.votes() == {1: NACK}

        while world.remaining_wait_s() is not None:
            world.pass_time(1.0, node1)
        assert world.votes() == {1: ACK}


class TestAfterRestart:
    def test_previous_holder_gets_vote_immediately(self):
        world = restart_with(make_cluster_record(2))
        node2 = world.join(2, 1, 2)

        node2.membership(ring(2, 14), 2)

        assert world.votes() == {2: ACK}

    @pytest.mark.differs("S40")
    def test_other_partition_waits_for_previous_holder(self):
        world = restart_with(make_cluster_record(2, ring=14), WITHOUT_GUESTS)
        node1 = world.join(1, 1, 2)
        node1.membership(ring(1, 14), 1)
        assert world.votes() == {1: WAIT}

        world.pass_time(2 * HEARTBEAT_S - 0.1, node1)
        assert world.votes() == {1: WAIT}

        world.pass_time(8.0, node1)
        assert world.votes() == {1: ACK}

    def test_wait_counts_from_startup(self):
        world = restart_with(make_cluster_record(2, heartbeat_ms=1000, ring=14), WITHOUT_GUESTS)
        world.pass_time(60.0)
        node1 = world.join(1, 1, 2, messages_before=7)
        node1.membership(ring(1, 14), 1)
        world.pass_time(5.0, node1)

        assert world.votes() == {1: ACK}

    def test_peers_detect_restarted_node_later(self):
        """Its Corosync forms a new ring before the peers detect the end of the old one."""
        world = restart_with(make_cluster_record(2, heartbeat_ms=1000))
        world.pass_time(60.0)
        node1 = world.join(1, 1, 2)
        node1.membership(ring(1, 14), 1)

        assert world.remaining_wait_s() > MIN_DETECTION_TOKENS * 3.0

    @pytest.mark.parametrize(("started_before_s", "nack_count"), [(0.0, 2), (60.0, 1)])
    def test_vote_just_before_restart_is_revoked_twice(self, started_before_s, nack_count):
        """The previous arbitrator may have granted the vote just as the nodes lost contact."""
        world = restart_with(make_cluster_record(1, 2))
        world.pass_time(started_before_s)
        node1, node2 = (world.join(node_id, 1, 2) for node_id in (1, 2))
        node2.auto_reply = False
        node2.membership(ring(2, 14), 2)
        node1.membership(ring(1, 14), 1)
        for _ in range(nack_count):
            assert world.votes()[1] is WAIT
            confirm_votes(node2)
            node2.quorum(2, quorate=False)
            world.pass_time(TWO_TOKEN_HOLDS_S + 0.01, node1)

        assert world.votes() == {1: ACK, 2: NACK}

    @pytest.mark.differs("S40")
    def test_keep_active_partition_survives_restart(self):
        world = restart_with(make_cluster_record(2))
        clients = [world.join(node_id) for node_id in (1, 2)]
        for node_id, client in enumerate(clients, 1):
            client.keep_active_partition(True)
            client.config(1, 2)
            client.membership(ring(node_id, 14), node_id)
            client.quorum(node_id, quorate=False)
        world.pass_time(2.0)

        assert world.votes() == {1: NACK, 2: ACK}

    @pytest.mark.parametrize(
        "recovered",
        [
            RecoveredState(STARTED_AT, {CLUSTER: make_cluster_record(1, 2)}),
            RecoveredState(STARTED_AT, {}, complete=False),
        ],
        ids=["recorded holders", "incomplete ledger"],
    )
    def test_fully_connected_cluster_does_not_wait(self, recovered):
        world = VotingWorld(SAFE_SETTINGS, recovered)
        clients = [world.join(node_id, 1, 2) for node_id in (1, 2)]

        for client in clients:
            client.membership(ring(1, 10), 1, 2)

        assert world.votes() == {1: ACK, 2: ACK}

    def test_incomplete_ledger_presumes_all_nodes_hold_vote(self):
        world = VotingWorld(WITHOUT_GUESTS, RecoveredState(STARTED_AT, {}, complete=False))
        node1 = world.join(1, 1, 2)
        node1.membership(ring(1, 14), 1)
        assert world.votes() == {1: WAIT}

        world.pass_time(2 * HEARTBEAT_S + 0.1, node1)
        assert world.votes() == {1: WAIT}

        world.pass_time(40.0 - 2 * HEARTBEAT_S, node1)
        assert world.votes() == {1: ACK}

    @pytest.mark.parametrize(
        ("recovered", "vote"),
        [
            ({}, WAIT),
            ({CLUSTER: make_cluster_record(1, ring=6)}, WAIT),
            ({CLUSTER: make_cluster_record(1, ring=10)}, ACK),
            ({CLUSTER: make_cluster_record(1, ring=14)}, ACK),
            ({CLUSTER: make_cluster_record(1)}, ACK),
        ],
        ids=[
            "unknown cluster",
            "rings between",
            "next ring",
            "same ring",
            "record of an early version",
        ],
    )
    def test_skipped_rings_cause_wait(self, recovered, vote):
        """Nodes of a skipped ring report its quorum until their daemons poll."""
        world = VotingWorld(SAFE_SETTINGS, RecoveredState(STARTED_AT, recovered))
        node1 = world.join(1, 1, 2)
        node1.membership(ring(1, 14), 1)
        assert world.votes() == {1: vote}

        for _ in range(3):
            world.pass_time(0.9 * DEVICE_TIMEOUT_S, node1)
        assert world.votes() == {1: ACK}

    def test_lms_does_not_treat_holder_as_newcomer(self):
        """Node 2 was the only holder. Node 1, the tie-breaker, is new but connects first."""
        world = restart_with(make_cluster_record(2, algorithm=Algorithm.LMS))
        node1 = world.join(1, 1, 2, algorithm=Algorithm.LMS)
        node1.membership(ring(1, 4), 1)
        node2 = world.join(2, 1, 2, algorithm=Algorithm.LMS)
        node2.membership(ring(2, 14), 2)
        node1.quorum(1, quorate=False)
        world.pass_time(2.0)

        assert world.votes() == {1: NACK, 2: ACK}

    def test_holders_of_offline_cluster_are_remembered(self):
        world, node1, node2 = make_settled_pair()
        for client in (node1, node2):
            client.leave(ConnectionEnd.CLOSED)
        assert world.state_machine.get_offline_holders(CLUSTER) == (1, 2)

        node1 = world.join(1, 1, 2)
        node1.membership(ring(1, 14), 1)
        assert world.votes() == {1: WAIT}


class TestMessages:
    def test_wait_names_node_time_and_reason(self):
        world, node1, node2 = make_settled_pair()
        node2.leave(ConnectionEnd.CLOSED)
        node1.membership(ring(1, 14), 1)

        snapshot = world.snapshot()

        reason = "for node 2, which may still report quorum: its connection ended abruptly at 1012"
        assert snapshot.waiting.startswith("until 104")  # About 30 s after the kill.
        assert reason in snapshot.waiting
        (survivor,) = snapshot.nodes
        assert "Then it gets the vote: the other half is not connected" in survivor.because

    def test_each_event_is_logged_once(self):
        world, node1, node2 = make_settled_pair()

        node2.membership(ring(2, 14), 2)
        world.events.clear()
        node1.membership(ring(1, 14), 1)
        node1.quorum(1, quorate=False)
        node2.quorum(2, quorate=False)
        world.pass_time(4.0, node1)

        assert len(world.event_reasons(EventKind.DECIDED)) == 1
        # The vote waits first for node 2's reply, and then for its quorum report.
        assert len(world.event_reasons(EventKind.HELD_BACK)) == 2
        assert len(world.event_reasons(EventKind.RELEASED)) == 1
        assert world.votes()[1] is ACK

    def test_release_event_repeats_reason_of_wait(self):
        world, node1, node2 = make_settled_pair()
        node2.ask_for_vote()
        node2.leave(ConnectionEnd.GOODBYE)
        node1.membership(ring(1, 14), 1)
        assert "its daemon gave up the connection at" in world.snapshot().waiting

        world.pass_time(60.0, node1)
        (released,) = world.event_reasons(EventKind.RELEASED)
        assert "its daemon gave up the connection at" in released

    def test_immediate_vote_has_no_wait_text(self):
        world = VotingWorld(SAFE_SETTINGS)

        world.connect_settled_cluster(1, 2)

        assert world.snapshot().waiting == ""
        assert world.snapshot().waiting_until is None
        assert world.event_reasons(EventKind.HELD_BACK) == []


class TestFullPartition:
    @pytest.mark.parametrize(
        "algorithm", [Algorithm.FFSPLIT, Algorithm.LMS, Algorithm.TWO_NODE_LMS]
    )
    def test_never_waits(self, algorithm):
        world, node1, node2 = make_settled_pair(algorithm=algorithm)
        node2.leave(ConnectionEnd.CLOSED)
        node1.membership(ring(1, 14), 1)
        node1.membership(ring(1, 18), 1, 2)
        assert world.votes() == {1: ACK}

        node2 = world.join(2, 1, 2, algorithm=algorithm)
        node2.membership(ring(1, 18), 1, 2)
        assert world.votes() == {1: ACK, 2: ACK}

    @pytest.mark.parametrize("algorithm", [Algorithm.FFSPLIT, Algorithm.LMS])
    @pytest.mark.differs("L6")
    def test_node_list_reply_carries_no_vote(self, algorithm):
        """A vote that needs confirmation is sent in a VOTE_INFO."""
        world = VotingWorld(SAFE_SETTINGS)
        node1 = world.join(1, 1, 2, algorithm=algorithm)
        messages = node1.membership(ring(1, 10), 1, 2)
        votes = {
            type(message): message.vote
            for message in messages
            if isinstance(message, VoteInfo | NodeListReply)
        }

        assert votes[VoteInfo] is ACK
        assert votes[NodeListReply] in (Vote.NO_CHANGE, WAIT)


class TestLmsRequests:
    """Node 2 has the vote. Node 1 would win the tie, but is a newcomer, in a ring of its own."""

    def make_world(self):
        world, node1, node2 = make_connected_pair(SAFE_SETTINGS, Algorithm.LMS)
        node1.leave()
        node2.membership(ring(2, 14), 2)
        world.step(ReleaseNodes(CLUSTER, frozenset({1})))
        world.join(1, 1, 2, algorithm=Algorithm.LMS).membership(ring(1, 14), 1)
        return world, node2

    @pytest.mark.parametrize(
        ("send", "vote"),
        [
            pytest.param(lambda node: node.config(1, 2, changed=True), ACK, id="config"),
            pytest.param(lambda node: node.membership(ring(2, 18), 2), NACK, id="membership"),
            pytest.param(lambda node: node.quorum(2), NACK, id="quorum"),
            pytest.param(lambda node: node.ask_for_vote(), NACK, id="ask for vote"),
        ],
    )
    def test_holder_loses_vote_only_by_its_own_request(self, send, vote):
        world, node2 = self.make_world()
        send(node2)
        assert world.votes()[2] is vote

    def test_first_report_of_another_node_is_a_request(self):
        """A node that was told to wait is no longer a newcomer, so it wins the tie."""
        world = restart_with(make_cluster_record(2, algorithm=Algorithm.LMS, ring=14))
        world.join(2, 1, 2, algorithm=Algorithm.LMS).membership(ring(2, 14), 2)
        node1 = world.join(1, 1, 2, algorithm=Algorithm.LMS)
        node1.membership(ring(1, 10), 1, 2)
        node1.membership(ring(1, 14), 1)

        assert world.votes() == {1: WAIT, 2: NACK}

    def test_presumed_holder_is_a_newcomer(self):
        record = make_cluster_record(1, 2, partition=(2,), algorithm=Algorithm.LMS, ring=14)
        holders = (replace(record.holders[0], presumed=True), record.holders[1])
        world = restart_with(replace(record, holders=holders))
        for node_id in (2, 1):
            node = world.join(node_id, 1, 2, algorithm=Algorithm.LMS)
            node.membership(ring(node_id, 14), node_id)
        node.quorum(1, quorate=False)

        assert world.votes() == {1: NACK, 2: ACK}

    def test_first_reports_after_reconnect_are_no_request(self):
        world = restart_with(make_cluster_record(2, algorithm=Algorithm.LMS, ring=14))
        node2 = world.join(2, 1, 2, algorithm=Algorithm.LMS)
        node1 = world.join(1, 1, 2, algorithm=Algorithm.LMS)
        node1.membership(ring(1, 14), 1)
        node1.quorum(1, quorate=False)
        node2.quorum(2)
        node2.membership(ring(2, 14), 2)

        assert world.votes() == {1: NACK, 2: ACK}


LEASE = Lease(lease_ms=3000, timeout_ms=2000, sync_timeout_ms=4000)


def make_handover(node_count=2, **settings):
    scene = Scene(node_count, **settings)
    return scene, SafeHandover(scene.context, scene.holders)


def finish_write(scene, handover, error=""):
    """Complete the pending ledger writes, if there are any, and evaluate."""
    if scene.holders.pending_writes:
        scene.holders.on_persisted(max(scene.holders.pending_writes), error, scene.outbox.now)
    handover.on_persisted()


def evaluate(scene, handover):
    """Evaluate, and let the ledger record what that has changed."""
    handover.on_persisted()
    finish_write(scene, handover)


class TestSafetyCheck:
    """The evidence wrongly says that node 2 is inquorate, so only the safety check blocks."""

    @pytest.mark.parametrize(
        ("policy", "votes"), [(Handover.SAFE, []), (Handover.FAST, [(1, ACK)])]
    )
    def test_withholds_vote_under_safe(self, policy, votes):
        scene, handover = make_handover(handover=policy)
        scene.connect(1)
        scene.holders.safety_check.mark_quorate(2)
        evaluate(scene, handover)

        assert scene.drain_votes() == votes

    @pytest.mark.parametrize(
        ("quorate", "is_confirmed", "is_responsive", "until"),
        [
            (True, True, True, None),
            # Otherwise two heartbeats after its last answered echo.
            (False, True, True, 1006.0),
            (True, False, True, 1006.0),
            (True, True, False, 1006.0),
        ],
    )
    def test_quorum_despite_nack_has_no_time_limit(
        self, quorate, is_confirmed, is_responsive, until
    ):
        scene, handover = make_handover()
        scene.connect(1)
        node2 = scene.connect(2)
        node2.answered_echo_at = 990.0
        scene.tracker.send_vote(node2, DENIAL)
        if is_confirmed:
            scene.confirm(node2)
        if not is_responsive:
            node2.on_vote_info_sent(Vote.NO_CHANGE, 995.0)
        node2.on_quorum(quorate)
        scene.update_evidence(2, reported_no_quorum=True)
        scene.holders.safety_check.mark_quorate(2)
        scene.holders.safety_check.expire_at(2, 1020.0)
        evaluate(scene, handover)

        reason, wait_until = handover.longest_wait
        assert (reason.parts[0].code, wait_until) == (ReasonCode.FINAL_CHECK, until)


class TestLoneLease:
    def connect_node1(self, scene, *members, supports_lone_lease=True):
        node = scene.connect(1, *members, lease=LEASE)
        node.session.supports_lone_lease = supports_lone_lease
        return node

    def test_lasts_from_ledger_write_until_a_rival_connects(self):
        scene, handover = make_handover()
        node1 = self.connect_node1(scene)
        evaluate(scene, handover)
        assert scene.drain_votes("lone_lease_ms") == [(1, None)]

        scene.set_time(1000.1)
        finish_write(scene, handover)
        assert scene.drain_votes("lone_lease_ms") == [(1, 20_000)]
        assert scene.holders.evidence.get(1).ack_sent_at == 1000.0, "the vote is not new"

        # Neither a new vote nor an unwritten change of the record interrupts it.
        node1.session.lease = replace(LEASE, token_ms=4000)
        scene.holders.on_config(node1, has_version=False)
        assert handover.on_ask_for_vote(node1).vote is ACK
        assert scene.drain_votes("lone_lease_ms") == [(1, 20_000)]

        scene.connect(2)
        handover.on_persisted()
        assert scene.drain_votes("lone_lease_ms") == [(2, None), (1, None)]

    @pytest.mark.parametrize("cause", ["unsupported", "fast", "complete"])
    def test_is_not_offered_otherwise(self, cause):
        scene, handover = make_handover(handover=Handover("fast" if cause == "fast" else "safe"))
        members = (1, 2) if cause == "complete" else (1,)
        self.connect_node1(scene, *members, supports_lone_lease=cause != "unsupported")
        evaluate(scene, handover)
        evaluate(scene, handover)

        assert scene.drain_votes("lone_lease_ms") == [(1, None)]


class TestEvaluation:
    @pytest.mark.parametrize("policy", [Handover.SAFE, Handover.FAST])
    def test_only_safe_grant_proves_others_inquorate(self, policy):
        scene, handover = make_handover(handover=policy)
        scene.connect(1)
        scene.lose_holder(2, at=900.0)
        evaluate(scene, handover)

        assert scene.drain_votes() == [(1, ACK)]
        assert scene.holders.evidence.get(2).is_known_inquorate is (policy is Handover.SAFE)

    def test_waiting_winner_is_told_why(self):
        scene, handover = make_handover()
        node1 = scene.connect(1)
        scene.lose_holder(2)
        verdict = handover.on_config_changed(node1)
        assert (verdict.vote, verdict.reason.code) == (WAIT, ReasonCode.THEN_VOTE)
        codes = [part.code for part in verdict.reason.parts]
        assert codes == [ReasonCode.WAITS_FOR, ReasonCode.ONLY_HALF]

        scene.set_time(1000.2)
        handover.on_timer()
        assert handover.get_delay_reason(node1) == Reason(ReasonCode.NOT_IN_LEDGER)

        finish_write(scene, handover, error="full")
        assert handover.get_delay_reason(node1) == Reason(ReasonCode.LEDGER_FAILS, detail="full")
        assert scene.drain_votes() == []

    def test_undecided_node_is_told_why(self):
        scene, handover = make_handover()
        scene.connect(2, 1, 2, ring=10)
        verdict = handover.on_heuristics_changed(scene.connect(1))
        assert (verdict.vote, verdict.reason.code) == (WAIT, ReasonCode.OLD_RING)

    def test_unresponsive_node_in_an_old_ring_has_to_wait(self):
        scene, handover = make_handover()
        scene.connect(1)
        node2 = scene.connect(2, 1, 2, ring=10)
        node2.on_vote_info_sent(Vote.NO_CHANGE, 990.0)
        verdict = handover.on_config_changed(node2)

        assert (verdict.vote, verdict.reason.code) == (WAIT, ReasonCode.UNDECIDED)

    def test_removed_node_gets_no_nack_before_its_ring(self):
        scene, handover = make_handover()
        scene.connect(1).config_version = 2
        scene.connect(3).membership_list = None
        evaluate(scene, handover)

        assert scene.drain_votes() == [(1, ACK)]

    def test_contact_counts_from_the_grant(self):
        scene, handover = make_handover()
        scene.connect(1, 1, 2)
        scene.holders.add_diverged_node(2)
        evaluate(scene, handover)

        assert scene.holders.evidence.get(2).together_since == 1000.0
        assert scene.holders.rejoined_at == {2: 1000.0}

    def test_expired_lease_needs_a_new_grant(self):
        scene, handover = make_handover()
        node1 = scene.connect(1, lease=LEASE)
        evaluate(scene, handover)
        assert scene.drain_votes() == [(1, ACK)]

        # A blocker does not revoke the vote, but it delays the next one.
        scene.lose_holder(2)
        evaluate(scene, handover)
        assert handover.get_delay_reason(node1) is None
        assert handover.on_ask_for_vote(node1).vote is WAIT
        assert scene.drain_votes() == []

    @pytest.mark.parametrize(
        ("has_queued_vote", "votes"), [(True, [(1, NACK)]), (False, [])], ids=["queued", "none"]
    )
    def test_queued_vote_of_lost_node_denies_winner_once(self, has_queued_vote, votes):
        scene, handover = make_handover(3, algorithm=Algorithm.LMS)
        scene.connect(1)
        scene.lose_holder(2, has_queued_vote=has_queued_vote)
        scene.lose_holder(3)
        evaluate(scene, handover)

        assert scene.drain_votes() == votes

    def test_reasons_change_only_with_new_information(self):
        scene, handover = make_handover()
        nodes = [scene.connect(1), scene.connect(2)]
        scene.deny(nodes[1])
        scene.report_quorum(nodes[1], quorate=False)
        evaluate(scene, handover)
        verdicts = [node.sent_verdict for node in nodes]
        assert verdicts[1] == DENIAL

        nodes[0].on_new_reason(GRANT)
        evaluate(scene, handover)
        assert [node.sent_verdict for node in nodes] == [GRANT, DENIAL]

        handover.on_config_changed(nodes[0])
        assert nodes[0].sent_verdict == verdicts[0] != GRANT
        assert nodes[1].sent_verdict.reason != DENIAL.reason

    def test_tcp_checks_are_evaluated_after_the_last_result(self):
        scene, handover = make_handover(3, algorithm=Algorithm.LMS)
        nodes = [scene.connect(node_id, 1, 2, 3) for node_id in (1, 2, 3)]
        for node in nodes[1:]:
            node.on_tcp_ack_check_started()

        # The first evaluation makes the nodes holders.
        for node, is_evaluated in ((nodes[1], False), (nodes[2], True)):
            node.on_tcp_ack_checked(1000.0, acknowledged=False)
            handover.on_tcp_ack_checked(node)
            assert bool(scene.holders.by_node) is is_evaluated


class TestProbes:
    @pytest.mark.parametrize(
        ("now", "has_ring", "is_probed"),
        [(1000.04, True, False), (1000.05, True, True), (1001.0, False, False)],
    )
    def test_delayed_echo_reply_needs_a_sign_of_life(self, now, has_ring, is_probed):
        scene, handover = make_handover()
        node = scene.connect(1)
        if not has_ring:
            node.membership_list = None
        node.on_echo_delayed(now)
        scene.set_time(now)

        assert handover.on_echo_reply_due(node) is not is_probed
        assert node.echo_reply_due_at is None
        assert scene.drain_votes() == ([(1, Vote.NO_CHANGE)] if is_probed else [])

    @pytest.mark.parametrize("event", ["new policy", "overdue echo"])
    def test_probe_is_sent_and_timed(self, event):
        scene, handover = make_handover()
        node = scene.connect(1)
        if event == "new policy":
            handover.on_policy_changed()
        else:
            handover.on_echo_overdue(node)

        assert scene.drain_votes() == [(1, Vote.NO_CHANGE)]
        assert handover.deadline == 1001.0

    def test_survivor_is_probed_while_a_dead_daemon_may_vote(self):
        scene, handover = make_handover()
        scene.connect(1)
        scene.lose_holder(2, LossKind.KILLED)
        handover.on_persisted()

        assert scene.drain_votes() == [(1, Vote.NO_CHANGE)]


class TestAdoption:
    """The policy changes from `stock`, which keeps no evidence."""

    def test_any_node_may_just_have_been_granted_the_vote(self):
        scene, handover = make_handover()
        node1 = scene.connect(1)
        scene.outbox.send_vote(node1, GRANT)
        handover.adopt_nodes()

        assert handover.get_delay_reason(node1).code is ReasonCode.THEN_VOTE

    def test_denied_node_stays_a_newcomer_under_lms(self):
        """Node 1 would win the tie."""
        scene, handover = make_handover(algorithm=Algorithm.LMS)
        scene.outbox.send_vote(scene.connect(1), DENIAL)
        scene.outbox.send_vote(scene.connect(2), GRANT)
        scene.outbox.drain()
        handover.adopt_nodes()

        assert scene.drain_votes() == [(1, NACK)]


def test_node_that_has_only_joined_may_be_quorate():
    scene, handover = make_handover()
    handover.on_joined(scene.connect(2))
    del scene.context.nodes[2]
    scene.connect(1)
    evaluate(scene, handover)

    assert scene.drain_votes() == []


def test_release_confirms_only_the_named_live_node():
    """No partition is on record, so each node waits for the guests of the other."""
    scene, handover = make_handover(proxmox=True)
    for node_id in (1, 2):
        scene.add_holder(node_id)
        scene.report_quorum(scene.connect(node_id), quorate=False)
    evaluate(scene, handover)
    handover.release(frozenset({2}))

    evidence = [scene.holders.evidence.get(node_id) for node_id in (1, 2)]
    assert [facts.confirmed_no_guests for facts in evidence] == [False, True]
    assert not evidence[1].is_off


def test_release_of_live_node_needs_a_wait_for_its_guests():
    """Otherwise the confirmation would also cover guests that the node starts later."""
    scene, handover = make_handover(proxmox=True)
    scene.connect(1)
    evaluate(scene, handover)
    handover.release(frozenset({1}))

    assert not scene.holders.evidence.get(1).is_confirmed_by_operator


def test_manual_release_is_logged_with_its_node():
    scene, handover = make_handover()
    scene.lose_holder(2)
    handover.release(frozenset({2}))

    (event,) = scene.outbox.drain()
    assert (event.node, event.why.parts) == (2, (Reason(ReasonCode.OPERATOR),))
