"""Tests for features that interact with safe handover.

These are the ledger, late echo replies, duplicate connections, manual release and policy changes.

`make_settled_pair` returns two nodes that have long had the vote in ring 10. In `make_split_pair`,
each has just reported a ring of its own, and node 2, the loser, has yet to confirm its NACK.
`world.join(node_id, *configured)` connects a node, and `membership(ring, *members)` reports a ring.
"""

from dataclasses import replace
from math import nextafter

import pytest

from tests.support.fakes.world import (
    ECHO_INTERVAL_S,
    SAFE_SETTINGS,
    VotingWorld,
    make_cluster_record,
    make_settled_pair,
    make_split_pair,
    ring,
    with_limits,
)
from thirdvote.core.model.events import EventKind
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.errors import ReplyCode
from thirdvote.core.protocol.messages import EchoReply, InitReply, Preinit, StartTls
from thirdvote.core.settings import ClusterSettings
from thirdvote.core.voting.holder_registry import LEDGER_RETRY_S
from thirdvote.core.voting.interface import (
    CheckTcpAck,
    ConnectionEnd,
    ForgetCluster,
    HolderRecord,
    Received,
    Reconfigure,
    RecoveredState,
    ReleaseNodes,
    StartHandshake,
    TcpAckChecked,
    TimerExpired,
)
from thirdvote.types import Algorithm, ClusterName, Handover, NodeId, TlsSupport, Vote

ACK = Vote.ACK
NACK = Vote.NACK
WAIT = Vote.WAIT_FOR_REPLY
FAST = replace(SAFE_SETTINGS, handover=Handover.FAST)
STOCK = replace(SAFE_SETTINGS, handover=Handover.STOCK)
CLUSTER = ClusterName(b"c")
# The operator's confirmation that node 2 is off.
RELEASE_NODE2 = ReleaseNodes(CLUSTER, frozenset({NodeId(2)}))

HEARTBEAT_S = 8.0


def error_code(messages):
    """Return the error code of the only message, which must be an INIT_REPLY."""
    (message,) = messages
    assert isinstance(message, InitReply)
    return message.error_code


def settings_with(**cluster_settings):
    return replace(SAFE_SETTINGS, clusters={CLUSTER: ClusterSettings(**cluster_settings)})


class TestLedger:
    """A node gets the vote only after the ledger has recorded it as a holder."""

    @pytest.mark.differs("L4")
    def test_ack_waits_until_holder_is_persisted(self):
        world = VotingWorld(SAFE_SETTINGS)
        world.is_disk_blocked = True
        node1 = world.join(1, 1, 2)
        node1.membership(ring(1, 10), 1, 2)
        (persist,) = world.persists
        assert persist.record is not None
        assert persist.record.holders == (
            HolderRecord(NodeId(1), heartbeat_ms=8000, ring=10),
            HolderRecord(NodeId(2), heartbeat_ms=8000, presumed=True, ring=10),
        )
        assert world.votes() == {1: WAIT}

        world.complete_writes(persist)
        assert world.votes() == {1: ACK}

    def test_each_ring_is_written_once(self):
        world, node1, node2 = make_settled_pair()
        write_count = len(world.persists)

        for sequence in (14, 18):
            for client in (node1, node2):
                client.membership(ring(1, sequence), 1, 2)
                client.quorum(1, 2)
                client.echo()

        assert world.votes() == {1: ACK, 2: ACK}
        assert len(world.persists) == write_count + 2
        assert world.ledger[CLUSTER] == make_cluster_record(1, 2, ring=18)

    def test_release_is_written_with_new_holder(self):
        world, _, node2 = make_split_pair()

        node2.reply_to(*node2.drain_vote_infos())
        node2.quorum(2, quorate=False)

        assert world.ledger[CLUSTER] == make_cluster_record(1, ring=14)

    @pytest.mark.differs("L4")
    def test_write_failure_blocks_only_new_holders(self):
        world = VotingWorld(SAFE_SETTINGS)
        node1 = world.join(1, 1, 2)
        node1.membership(ring(1, 10), 1, 2)
        world.is_disk_blocked = True
        node2 = world.join(2, 1, 2)
        node2.membership(ring(1, 10), 1, 2)
        world.complete_writes(world.persists[-1], problem="the disk is full")
        assert world.votes() == {1: ACK, 2: WAIT}

        node1.membership(ring(1, 14), 1, 2)
        node2.membership(ring(1, 14), 1, 2)
        assert world.votes() == {1: ACK, 2: WAIT}
        assert "the disk is full" in world.snapshot().nodes[1].because
        assert len(world.event_reasons(EventKind.LEDGER)) == 1

    def test_failed_write_is_retried(self):
        world = VotingWorld(SAFE_SETTINGS)
        world.is_disk_blocked = True
        node1 = world.join(1, 1, 2)
        node1.membership(ring(1, 10), 1, 2)
        world.complete_writes(*world.persists, problem="the disk is full")
        write_count = len(world.persists)
        world.pass_time(LEDGER_RETRY_S - 0.1)
        assert len(world.persists) == write_count

        world.pass_time(0.2)
        assert len(world.persists) == write_count + 1

        world.complete_writes(world.persists[-1])
        assert world.votes() == {1: ACK}

    @pytest.mark.parametrize(
        ("settings", "killed"),
        [(SAFE_SETTINGS, (1, 2)), (STOCK, (2,))],
        ids=["offline cluster", "stock policy"],
    )
    def test_killed_daemon_is_recorded_once_the_disk_recovers(self, settings, killed):
        """No further message arrives. Without the record, a restart would wait too briefly."""
        world = VotingWorld(settings)
        clients = {node_id: world.join(node_id, 1, 2) for node_id in (1, 2)}
        for client in clients.values():
            client.membership(ring(1, 10), 1, 2)
        world.is_disk_blocked = True
        for node_id in killed:
            clients[node_id].leave(ConnectionEnd.CLOSED)
        world.complete_writes(world.persists[-1], problem="the disk is full")
        world.pass_time(5.1)
        world.complete_writes(world.persists[-1], problem="the disk is full")
        world.is_disk_blocked = False

        world.pass_time(5.1)

        holders = world.ledger[CLUSTER].holders
        assert tuple(holder.node_id for holder in holders if holder.unattended) == killed

    def test_older_write_does_not_persist_newer_holder(self):
        world = VotingWorld(SAFE_SETTINGS)
        world.is_disk_blocked = True
        node1 = world.join(1, 1, 2)
        node1.membership(ring(1, 10), 1, 2)
        node2 = world.join(2, 1, 2)
        node2.membership(ring(1, 10), 1, 2)
        first, second = world.persists
        world.complete_writes(first)
        assert world.votes() == {1: ACK, 2: WAIT}

        world.complete_writes(second)
        assert world.votes() == {1: ACK, 2: ACK}

    def test_writes_may_complete_together(self):
        world = VotingWorld(SAFE_SETTINGS)
        world.is_disk_blocked = True
        for node_id in (1, 2):
            world.join(node_id, 1, 2).membership(ring(1, 10), 1, 2)
        world.complete_writes(*world.persists)

        assert world.votes() == {1: ACK, 2: ACK}

    def test_node_lost_before_write_still_blocks(self):
        world = VotingWorld(SAFE_SETTINGS)
        world.is_disk_blocked = True
        node2 = world.join(2, 1, 2)
        node2.membership(ring(2, 10), 2)
        node2.leave(ConnectionEnd.CLOSED)
        world.is_disk_blocked = False
        world.complete_writes(*world.persists)
        node1 = world.join(1, 1, 2)
        node1.membership(ring(1, 14), 1)

        assert world.votes() == {1: WAIT}

    @pytest.mark.differs("L4")
    def test_stock_votes_do_not_wait_for_ledger(self):
        """All configured nodes are recorded, so a restart under another policy expects holders."""
        world = VotingWorld(STOCK)
        world.is_disk_blocked = True

        world.connect_settled_cluster(1, 2)

        assert world.votes() == {1: ACK, 2: ACK}
        assert world.persists[-1].record.holders == make_cluster_record(1, 2).holders

    def test_switch_to_safe_before_config_waits(self):
        world = VotingWorld(STOCK)
        node1 = world.join(1)
        world.step(Reconfigure(SAFE_SETTINGS))
        node1.config(1, 2)
        node1.membership(ring(1, 10), 1)

        assert world.votes() == {1: WAIT}

    def test_stock_records_every_configured_node(self):
        world = VotingWorld(STOCK)
        node1 = world.join(1, 1, 2, 3)
        node1.membership(ring(1, 10), 1, 2)
        assert world.votes() == {1: ACK}

        holders = world.persists[-1].record.holders
        presumed = [(holder.node_id, holder.presumed) for holder in holders]
        assert presumed == [(1, False), (2, True), (3, True)]


class TestLateEchoReplies:
    """Echo replies are delayed, so that a node that is cut off gives up sooner."""

    def connect_cluster(self, settings=SAFE_SETTINGS):
        world = VotingWorld(settings)
        node1, node2 = world.connect_cluster(1, 2)
        return world, node1, node2

    @pytest.mark.parametrize(("token_ms", "delay_s"), [(None, 1.2), (1_000, 4.7), (10_000, 0.0)])
    @pytest.mark.differs("L10")
    def test_echo_reply_is_delayed_by_token_timeout(self, token_ms, delay_s):
        """A node that gets no reply must give up only after its ring has changed.

        The reply leaves 2.25 token timeouts (3 s each by default) until the next echo.
        """
        world, node1, node2 = self.connect_cluster(settings_with(token_ms=token_ms))
        world.pass_time(3.0, node2)
        replies = node1.echo()
        if delay_s:
            assert replies == []
            world.pass_time(delay_s - 0.02)
            assert node1.drain() == []
            world.pass_time(0.03)
            replies = node1.drain()

        assert replies[-1].type is EchoReply.type

    def test_echo_reply_waits_for_probe_reply(self):
        """If the node is lost, the arbitrator then knows that it has not received the reply."""
        world, node1, node2 = self.connect_cluster()
        world.pass_time(3.0, node2)
        node1.echo()
        node1.auto_reply = False
        world.pass_time(7.0)
        (probe,) = node1.drain()
        (reply,) = node1.reply_to(probe)

        assert isinstance(reply, EchoReply)

    def test_delayed_echo_is_timed_by_node_clock(self):
        """The node's next tick is one heartbeat after it sent the echo, not after it arrived."""
        world, node1, node2 = self.connect_cluster()
        world.pass_time(HEARTBEAT_S)
        node1.echo()
        node2.echo()
        world.pass_time(HEARTBEAT_S + 0.5, node2)
        node1.drain()
        node1.echo()
        world.pass_time(1.2 - 0.5 + 0.01)  # The usual delay, less the echo's lateness.

        assert node1.drain()[-1].type is EchoReply.type

    def test_degraded_cluster_gets_immediate_reply(self):
        _, node1, node2 = self.connect_cluster()
        node2.leave()
        assert len(node1.echo()) == 1

    def test_pending_reply_is_sent_when_cluster_degrades(self):
        _, node1, node2 = self.connect_cluster()
        node1.echo()
        node2.leave()

        assert EchoReply.type in [message.type for message in node1.drain()]

    @pytest.mark.differs("L11")
    def test_node_in_old_ring_must_answer_probe_first(self):
        world, node1, node2 = self.connect_cluster()
        node2.echo()
        world.pass_time(0.1)
        node2.auto_reply = False
        node1.membership(ring(1, 14), 1)
        probe = node2.drain_vote_infos()

        assert len(probe) == 1
        assert EchoReply.type in [message.type for message in node2.reply_to(*probe)]

    def test_setting_disables_late_replies(self):
        _, node1, _ = self.connect_cluster(replace(SAFE_SETTINGS, late_answers=False))
        assert len(node1.echo()) == 1

    def test_long_round_trip_disables_late_replies(self):
        world = VotingWorld(SAFE_SETTINGS)
        clients = [world.join(node_id, 1, 2) for node_id in (1, 2)]
        for client in clients:
            client.auto_reply = False
            client.membership(ring(1, 10), 1, 2)
        world.pass_time(0.5)
        for client in clients:
            client.reply_to(*client.drain_vote_infos())

        assert world.votes() == {1: ACK, 2: ACK}
        assert len(clients[0].echo()) == 1

    @pytest.mark.parametrize("acknowledged", [True, False])
    def test_tcp_ack_of_late_reply_rules_out_early_give_up(self, acknowledged):
        """Otherwise the node may have given up right after its echo, and poll late on its timer."""
        world, node1, node2 = self.connect_cluster()
        world.pass_time(HEARTBEAT_S)
        node1.echo()
        node2.echo()
        world.pass_time(1.1 * HEARTBEAT_S, node1)
        node2.acks_tcp = acknowledged
        node2.auto_reply = False
        node1.membership(ring(1, 14), 1)
        node2.acks_tcp = False
        world.pass_time(1.1, node1)
        since_echo_s = 1.1 * HEARTBEAT_S + 1.1
        wait_if_received_s = 2 * HEARTBEAT_S - since_echo_s
        reply_was_received = abs(world.remaining_wait_s() - wait_if_received_s) < 0.5

        assert reply_was_received is acknowledged

    def test_overdue_reply_disables_delay_for_a_minute(self):
        world, node1, node2 = self.connect_cluster()
        node1.echo()
        world.now += HEARTBEAT_S
        world.step(TimerExpired())
        assert node1.drain()[-1].type is EchoReply.type
        assert len(node1.echo()) == 1

        world.pass_time(61.0, node2, node1)
        world.pass_time(HEARTBEAT_S)
        node1.drain()
        assert node1.echo() == []

    def test_stock_cluster_gets_immediate_reply(self):
        _, node1, _ = self.connect_cluster(STOCK)
        assert len(node1.echo()) == 1


class TestDuplicateConnection:
    @pytest.mark.differs("L12")
    def test_second_is_rejected_if_first_responds(self):
        world = VotingWorld(SAFE_SETTINGS)
        world.connect_settled_cluster(1, 2)
        second = world.connect()
        second.preinit()

        assert error_code(second.init(1)) == ReplyCode.DUPLICATE_NODE_ID
        assert world.votes() == {1: ACK, 2: ACK}

    @pytest.mark.differs("L12")
    def test_second_replaces_unresponsive_first(self):
        world, first, _ = make_settled_pair()
        first.auto_reply = False
        second = world.connect()
        second.preinit()
        assert second.init(1) == []

        world.pass_time(1.01)
        assert first.closed is not None
        assert error_code(second.drain()) == ReplyCode.NO_ERROR

        second.config(1, 2)
        second.membership(ring(1, 10), 1, 2)
        assert world.votes() == {1: ACK, 2: ACK}

    def test_second_is_accepted_if_first_closes(self):
        world, first, _ = make_settled_pair()
        first.auto_reply = False
        second = world.connect()
        second.preinit()
        second.init(1, ring_id=ring(1, 10))
        first.leave(ConnectionEnd.CLOSED)

        assert error_code(second.drain()) == ReplyCode.NO_ERROR

    def test_third_is_rejected_while_second_waits(self):
        world, first, _ = make_settled_pair()
        first.auto_reply = False
        second = world.connect()
        third = world.connect()

        for client in (second, third):
            client.preinit()

        assert second.init(1) == []
        assert error_code(third.init(1)) == ReplyCode.DUPLICATE_NODE_ID

    def test_second_closing_leaves_first_open(self):
        world, first, _ = make_settled_pair()
        first.auto_reply = False
        second = world.connect()
        second.preinit()
        second.init(1)
        second.leave()
        world.pass_time(2.0)
        assert first.closed is None

        third = world.connect()
        third.preinit()
        third.init(1)
        world.pass_time(2.0)
        assert first.closed is not None

    def test_waiting_connection_may_send_no_requests(self):
        world, first, _ = make_settled_pair()
        first.auto_reply = False
        second = world.connect()
        second.preinit()
        second.init(1)
        (error,) = second.config(1, 2)

        assert error.error_code == ReplyCode.UNEXPECTED_MESSAGE


class TestManualRelease:
    def with_unresponsive_node(self):
        """Return the world and node 2, which is connected but has not replied in time."""
        world, node1, node2 = make_settled_pair()
        node2.auto_reply = False
        node1.membership(ring(1, 14), 1)
        world.pass_time(1.5)
        return world, node2

    def test_releases_unresponsive_connected_node(self):
        world, _ = self.with_unresponsive_node()
        assert world.votes()[1] is not ACK

        world.step(RELEASE_NODE2)
        assert world.votes()[1] is ACK

    def test_ignores_node_that_sent_anything_since_probe(self):
        world, node2 = self.with_unresponsive_node()
        node2.echo()
        world.step(RELEASE_NODE2)

        assert world.votes()[1] is not ACK

    def test_releases_lost_node(self):
        world, node1, node2 = make_settled_pair()

        node2.leave(ConnectionEnd.CLOSED)
        node1.membership(ring(1, 14), 1)
        world.step(RELEASE_NODE2)

        assert world.votes() == {1: ACK}
        assert any("an admin" in text for text in world.event_reasons(EventKind.RELEASED))

    def test_ignores_connected_node(self):
        world, _, _ = make_split_pair()

        world.step(ReleaseNodes(CLUSTER, frozenset({NodeId(1), NodeId(2)})))

        assert world.votes() == {1: WAIT, 2: NACK}
        assert world.holders() == [1, 2]

    def test_releases_node_of_offline_cluster(self):
        world = VotingWorld(SAFE_SETTINGS)
        for client in world.connect_settled_cluster(1, 2):
            client.leave(ConnectionEnd.CLOSED)
        world.step(RELEASE_NODE2)
        assert world.state_machine.get_offline_holders(CLUSTER) == (1,)

        stored = world.ledger[CLUSTER]
        assert stored is not None
        assert [holder.node_id for holder in stored.holders] == [1]

        node1 = world.join(1, 1, 2)
        node1.membership(ring(1, 14), 1)
        assert world.votes() == {1: ACK}

    def test_ignores_unknown_cluster(self):
        world = VotingWorld(SAFE_SETTINGS)
        world.step(ReleaseNodes(ClusterName(b"nobody"), frozenset({NodeId(2)})))
        assert world.persists == []


class TestPolicyChange:
    def test_stock_does_not_wait(self):
        world, node1, node2 = make_settled_pair()

        world.step(Reconfigure(STOCK))
        node2.leave(ConnectionEnd.CLOSED)
        node1.membership(ring(1, 14), 1)

        assert world.votes() == {1: ACK}

    def test_stock_to_safe_waits_for_current_holders(self):
        world, node1, node2 = make_settled_pair(STOCK)
        world.step(Reconfigure(SAFE_SETTINGS))
        assert world.votes() == {1: ACK, 2: ACK}
        assert world.holders() == [1, 2]
        assert world.ledger[CLUSTER] == make_cluster_record(1, 2, ring=10)

        node2.leave(ConnectionEnd.CLOSED)
        node1.membership(ring(1, 14), 1)
        assert world.votes() == {1: WAIT}

    def test_stock_to_safe_waits_for_recently_lost_node(self):
        world, node1, node2 = make_settled_pair(STOCK)

        node2.leave(ConnectionEnd.CLOSED)
        world.step(Reconfigure(SAFE_SETTINGS))
        node1.membership(ring(1, 14), 1)

        assert world.votes() == {1: WAIT}

    def test_stock_to_safe_does_not_move_vote(self):
        """Node 1 is the tie-breaker, but it joined after node 2."""
        world = VotingWorld(STOCK)
        node2 = world.join(2, 1, 2, algorithm=Algorithm.LMS)
        node2.membership(ring(2, 10), 2)
        node1 = world.join(1, 1, 2, algorithm=Algorithm.LMS)
        node1.membership(ring(1, 4), 1)
        before = world.votes()
        world.step(Reconfigure(SAFE_SETTINGS))
        world.pass_time(3.0, node1, node2)

        assert world.votes() == before == {1: NACK, 2: ACK}

    def test_probe_answered_under_stock_counts_as_answered(self):
        world, node1, node2 = make_settled_pair()
        node2.auto_reply = False
        for client in (node1, node2):
            client.membership(ring(1, 14), 1, 2)
        probes = node2.drain_vote_infos()
        world.step(Reconfigure(STOCK))
        node2.reply_to(*probes)
        world.step(Reconfigure(SAFE_SETTINGS))
        world.pass_time(3.0)
        node1.membership(ring(1, 18), 1)

        assert len(node2.drain_vote_infos()) == 1, "node 2 must be probed again"

    def test_safe_to_fast_ends_wait(self):
        world, node1, node2 = make_settled_pair()
        node2.leave(ConnectionEnd.CLOSED)
        node1.membership(ring(1, 14), 1)
        assert world.votes() == {1: WAIT}

        world.step(Reconfigure(FAST))
        assert world.votes() == {1: ACK}

    def test_safe_to_stock_ends_wait_at_next_change(self):
        world, node1, node2 = make_settled_pair()

        node2.leave(ConnectionEnd.CLOSED)
        node1.membership(ring(1, 14), 1)
        world.step(Reconfigure(STOCK))
        node1.membership(ring(1, 18), 1)

        assert world.votes() == {1: ACK}

    def test_policy_flips_during_reconnect(self):
        """The new connection waits until the previous one has been probed."""
        world, node1, node2 = make_settled_pair()
        node2.auto_reply = False
        reconnected = world.join(2)
        for settings in (STOCK, SAFE_SETTINGS):
            world.step(Reconfigure(settings))
            world.pass_time(0.05)
        world.pass_time(5.0, node1)
        assert node2.closed == "it does not answer, and the node has connected again"

        reconnected.config(1, 2)
        reconnected.membership(ring(1, 10), 1, 2)
        assert world.votes() == {1: ACK, 2: ACK}

    def test_shortened_timeouts_do_not_apply_to_lost_node(self):
        def wait_after(*changes):
            """Lose a node with a 60 s sync timeout, change the settings, and return the wait."""
            world, node1, node2 = make_settled_pair(settings_with(sync_timeout_ms=60_000))
            node2.leave(ConnectionEnd.CLOSED)
            node1.membership(ring(1, 14), 1)
            for settings in changes:
                world.step(Reconfigure(settings))
            return world.remaining_wait_s()

        shorter = settings_with(sync_timeout_ms=5_000)
        longer = settings_with(sync_timeout_ms=90_000)

        assert wait_after(shorter) == wait_after() > 60.0
        assert wait_after(STOCK, shorter) > 60.0
        assert wait_after(longer) > 90.0

    def test_old_timeouts_outlast_restart_and_new_algorithm(self):
        world, node1, node2 = make_settled_pair(
            settings_with(sync_timeout_ms=60_000),
            Algorithm.TWO_NODE_LMS,
        )

        node2.leave(ConnectionEnd.CLOSED)
        node1.leave()
        restarted = VotingWorld(SAFE_SETTINGS, RecoveredState(world.now, world.ledger))
        node1 = restarted.join(1, 1, 2)
        node1.membership(ring(1, 14), 1)
        restarted.pass_time(60.0, node1)

        assert restarted.votes() == {1: WAIT}

    def test_repeated_policy_changes_keep_votes(self):
        world, node1, node2 = make_settled_pair()
        for settings in (STOCK, FAST, SAFE_SETTINGS, STOCK, SAFE_SETTINGS):
            world.step(Reconfigure(settings))
            for client in (node1, node2):
                client.membership(ring(1, 14), 1, 2)
            assert world.votes() == {1: ACK, 2: ACK}


def test_deadline_does_not_repeat_after_rounding_error():
    world, _, node2 = make_split_pair()
    deadline = world.state_machine.deadline()
    effects = world.state_machine.step(TimerExpired(), deadline)
    assert CheckTcpAck(node2.connection) in effects

    just_before_deadline = nextafter(deadline, 0.0)
    world.state_machine.step(TcpAckChecked(node2.connection, False), just_before_deadline)

    assert world.state_machine.deadline() > deadline


def test_power_cut_after_late_reply_is_not_a_hang():
    """The node is probed every second, which leaves no time to check its TCP acknowledgment."""
    world, node1, node2 = make_settled_pair()
    node2.auto_reply = False
    node2.acks_tcp = True
    node1.membership(ring(1, 14), 1)
    world.pass_time(1.5, node1)
    assert "its daemon has not answered" in world.snapshot().waiting

    node2.reply_to(*node2.drain_vote_infos())
    node2.acks_tcp = False
    world.pass_time(3.0, node1)
    assert "silent since" in world.snapshot().waiting


def test_offline_cluster_reports_that_it_needed_vote():
    world = VotingWorld(SAFE_SETTINGS)
    node1, node2 = world.connect_settled_cluster(1, 2)
    node2.leave(ConnectionEnd.CLOSED)
    assert list(world.state_machine.iter_offline_clusters()) == []

    node1.membership(ring(1, 14), 1)
    world.pass_time(60.0, node1)
    assert world.votes() == {1: ACK}

    node1.leave(ConnectionEnd.CLOSED)
    assert list(world.state_machine.iter_offline_clusters()) == [CLUSTER]
    assert world.state_machine.snapshot_offline(CLUSTER, world.now).needed_vote


def test_forgotten_cluster_is_hidden_but_keeps_holders():
    world = VotingWorld(SAFE_SETTINGS)
    node1, node2 = world.connect_settled_cluster(1, 2)
    for client in (node1, node2):
        client.leave(ConnectionEnd.CLOSED)
    assert list(world.state_machine.iter_offline_clusters()) == [CLUSTER]

    world.step(ForgetCluster(CLUSTER))
    assert list(world.state_machine.iter_offline_clusters()) == []

    restarted = VotingWorld(SAFE_SETTINGS, RecoveredState(world.now, world.ledger))
    assert list(restarted.state_machine.iter_offline_clusters()) == []

    for instance in (world, restarted):
        node1 = instance.join(1, 1, 2)
        node1.membership(ring(1, 14), 1)
        assert instance.votes() == {1: WAIT}
        assert "node 2" in instance.snapshot().waiting


def test_evicted_cluster_is_treated_as_unknown():
    world = VotingWorld(with_limits(settings_with(ha_guests=False), clusters=1))
    node1, node2 = world.connect_settled_cluster(1, 2)
    for client in (node1, node2):
        client.leave(ConnectionEnd.CLOSED)
    other = world.join(1, 1, cluster=b"d")
    other.membership(ring(1, 4), 1)
    other.leave(ConnectionEnd.CLOSED)
    assert world.state_machine.get_offline_holders(CLUSTER) == ()
    assert world.state_machine.get_offline_holders(ClusterName(b"d")) == (1,)
    assert list(world.state_machine.iter_offline_clusters()) == [b"d"]

    node1 = world.join(1, 1, 2)
    node1.membership(ring(1, 14), 1)
    world.pass_time(29.0, node1)
    assert world.votes() == {1: WAIT}  # Corosync waits this long for a killed daemon.
    assert "node 2" in world.snapshot().waiting

    world.pass_time(4.0 + 7.5 + 3.0, node1)  # Node 2 may detect the loss of node 1 later.
    assert world.votes() == {1: ACK}


TLS_SETTINGS = replace(SAFE_SETTINGS, tls=TlsSupport.SUPPORTED)


def is_urgent(world, cluster=b"c"):
    """Return whether a TLS handshake that starts now gets priority."""
    client = world.connect(cluster)
    data = encode(Preinit(1, ClusterName(cluster))) + encode(StartTls(2))
    effects = world.state_machine.step(Received(client.connection, data), world.now)
    client.leave()
    (urgent,) = (effect.urgent for effect in effects if isinstance(effect, StartHandshake))
    return urgent


@pytest.mark.parametrize(
    ("record", "cluster", "expected"),
    [
        pytest.param(make_cluster_record(1), b"c", True, id="lone holder"),
        pytest.param(make_cluster_record(1, 2), b"c", False, id="both nodes"),
        pytest.param(make_cluster_record(1, nodes=0), b"c", False, id="unknown node count"),
        pytest.param(make_cluster_record(1), b"another", False, id="other cluster"),
    ],
)
def test_handshake_priority_is_restored_from_ledger(record, cluster, expected):
    world = VotingWorld(TLS_SETTINGS, RecoveredState(1000.0, {CLUSTER: record}))
    assert is_urgent(world, cluster) is expected


def test_lone_holder_gets_handshake_priority():
    world = VotingWorld(TLS_SETTINGS)
    node1, node2 = world.connect_settled_cluster(1, 2)
    assert not is_urgent(world)

    node2.leave()
    world.pass_time(ECHO_INTERVAL_S, node1)
    node1.membership(ring(1, 14), 1)
    world.pass_time(6 * ECHO_INTERVAL_S, node1)
    assert is_urgent(world)
    assert world.ledger[CLUSTER] == make_cluster_record(1, ring=14)


class TestDeletedNode:
    """The node was removed from corosync.conf while running, and still has the old file."""

    def split_with_configs(self, config1, config2):
        """Split two nodes. Each argument is a config version followed by the configured IDs."""
        world, node1, node2 = make_settled_pair()
        for client, (version, *ids) in ((node1, config1), (node2, config2)):
            client.config(*ids, changed=True, version=version)
        node1.membership(ring(1, 14), 1)
        node2.membership(ring(2, 14), 2)
        node2.quorum(2, quorate=False)
        world.pass_time(3.0, node1, node2)
        return world, node1, node2

    def test_remaining_node_keeps_vote(self):
        world, node1, node2 = self.split_with_configs((6, 1), (5, 1, 2))
        assert world.votes() == {1: ACK, 2: NACK}

        node2.leave(ConnectionEnd.CLOSED)
        world.pass_time(30.0, node1)
        assert world.votes() == {1: ACK}

    @pytest.mark.parametrize(
        ("config1", "config2"), [((6, 1), (6, 1, 2)), ((None, 1), (None, 1, 2))]
    )
    def test_no_vote_if_deletion_is_ambiguous(self, config1, config2):
        world, *_ = self.split_with_configs(config1, config2)
        assert ACK not in world.votes().values()


class TestUnreportedSyncTimeout:
    """The survivor reveals when Corosync stops waiting for a device.

    The same timeout applies on the lost node, whose daemon was killed.
    """

    def kill_node2(self, *, is_polled):
        """Kill the daemon of node 2 and remove the node from the ring.

        With `is_polled`, node 1 had a vote in the previous ring, so its Corosync also waits for its
        device.
        """
        world, node1, node2 = make_settled_pair()
        node1.auto_reply = is_polled
        for client in (node1, node2):
            client.membership(ring(1, 14), 1, 2)
            client.quorum(1, 2)
        pending_vote_infos = node1.drain_vote_infos()
        if is_polled:
            world.pass_time(12.0, node1, node2)
        node2.leave(ConnectionEnd.CLOSED)
        node1.membership(ring(1, 18), 1)
        node1.auto_reply = True
        node1.reply_to(*pending_vote_infos)
        return world, node1

    @pytest.mark.parametrize(("is_polled", "vote"), [(True, ACK), (False, WAIT)])
    def test_vote_moves_after_survivor_sync_timeout(self, is_polled, vote):
        world, node1 = self.kill_node2(is_polled=is_polled)
        world.pass_time(12.0, node1)
        assert world.votes() == {1: WAIT}

        node1.quorum(1, quorate=False)
        world.pass_time(3.0, node1)  # On a one-way link, node 2 began to wait that much later.
        assert world.votes() == {1: WAIT}

        world.pass_time(0.5, node1)
        assert world.votes() == {1: vote}

    def test_configured_sync_timeout_applies_otherwise(self):
        world, node1 = self.kill_node2(is_polled=True)
        world.pass_time(32.0, node1)
        assert world.votes() == {1: WAIT}

        world.pass_time(2.0, node1)
        assert world.votes() == {1: ACK}


def test_changing_node_ids_do_not_grow_memory():
    world, node1, node2 = make_settled_pair()
    for first in range(10, 500, 10):
        for node in (node1, node2):
            node.config(1, 2, *range(first, first + 10), changed=True)
            node.membership(ring(1, first), 1, 2)
    (cluster,) = world.state_machine._clusters.values()

    assert len(cluster.holders.evidence._by_node) <= 12  # The size of one configuration.
