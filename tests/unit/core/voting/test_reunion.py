"""Tests for a node that returns, and stays stale until it must have received /etc/pve.

Node 1 has run alone, and node 2 returns. With Corosync's default token timeout of 3 s, a ring has
lasted for 7 s if a node is still in it after 7 + 3.25 * 3 = 16.75 s.
"""

import pytest

from tests.support.fakes.world import VotingWorld, ring
from tests.support.samples.ha_pairs import (
    CLUSTER,
    LONG_WAIT_S,
    RELEASE_NODE_1,
    make_pair_after_takeover,
    make_split_pair,
    settings_with_ha_guests,
)
from thirdvote.core.protocol.messages import VoteInfo
from thirdvote.core.protocol.server_session import TlsState
from thirdvote.core.voting.interface import ConnectionEnd, RecoveredState, ReleaseNodes
from thirdvote.explain.health.cluster_health import assess_cluster
from thirdvote.types import Heuristics, NodeId, Vote


def make_reunion(settings=None, heuristics=None):
    world, node1, node2 = make_split_pair(settings=settings)
    for node in (node1, node2):
        node.echo()
        node.membership(ring(1, 18), 1, 2, heuristics=heuristics)
    assert world.votes() == {1: Vote.ACK, 2: Vote.ACK}
    return world, node1, node2


def make_reunion_of_four():
    """Return a split cluster of four nodes, in which node 2 has been with node 1 for 5 s."""
    world = VotingWorld(settings_with_ha_guests(True))
    one, two, three, four = (world.join(node_id, 1, 2, 3, 4) for node_id in (1, 2, 3, 4))
    for sequence, halves in [
        (14, [{1: one, 3: three}, {2: two, 4: four}]),
        (18, [{1: one, 2: two}, {3: three, 4: four}]),
    ]:
        for half in halves:
            for node in half.values():
                node.membership(ring(min(half), sequence), *half)
        for node in halves[1].values():
            node.quorum(*halves[1], quorate=False)
        world.pass_time(5.0, one, two, three, four)
    assert world.ledger[CLUSTER].unsynced == {2}
    return world, one, two, three, four


def make_long_unproven_reunion():
    """Return a pair that has been together for 260 s, but in no ring for more than 10 s."""
    world, node1, node2 = make_reunion()
    for sequence in range(22, 122, 4):
        world.pass_time(10.0, node1, node2)
        for node in (node1, node2):
            node.membership(ring(1, sequence), 1, 2)
    world.pass_time(10.0, node1, node2)
    return world, node1, node2


def restart(world):
    """Return the world of an arbitrator that has restarted with the same ledger."""
    recovered = RecoveredState(world.now, {CLUSTER: world.ledger[CLUSTER]})
    restarted = VotingWorld(settings_with_ha_guests(True), recovered)
    restarted.now = world.now
    restarted.ledger.update(world.ledger)
    return restarted


def assert_synced_after(world, seconds, *nodes):
    world.pass_time(seconds - 0.05, *nodes)
    assert world.ledger[CLUSTER].unsynced == {2}
    world.pass_time(0.1)
    assert not world.ledger[CLUSTER].unsynced


def does_node_2_go_on_alone(world, node2):
    node2.membership(ring(2, 22), 2)
    world.pass_time(LONG_WAIT_S, node2)
    return world.votes()[2] is Vote.ACK


class TestProof:
    def test_counts_from_the_confirmed_votes(self):
        world, node1, node2 = make_reunion()
        assert_synced_after(world, 16.75, node1, node2)

    def test_allows_for_heuristics(self):
        world, node1, node2 = make_reunion(heuristics=Heuristics.PASS)
        assert_synced_after(world, 16.75 + 15.3, node1, node2)

    def test_allows_for_heuristics_of_a_single_node(self):
        world, node1, node2 = make_split_pair()
        node1.membership(ring(1, 18), 1, 2)
        node2.membership(ring(1, 18), 1, 2, heuristics=Heuristics.PASS)
        assert_synced_after(world, 16.75 + 15.3, node1, node2)

    def test_allows_for_a_daemon_that_does_not_poll(self):
        world, node1, node2 = make_split_pair()
        node2.leave(ConnectionEnd.CLOSED)
        node1.membership(ring(1, 18), 1, 2)
        assert_synced_after(world, 30.0 + 16.75, node1)

    def test_does_not_wait_for_a_stopped_daemon(self):
        world, node1, node2 = make_split_pair()
        node1.leave()
        node2.membership(ring(1, 18), 1, 2)
        assert_synced_after(world, 16.75, node2)

    def test_waits_for_a_late_confirmation(self):
        world, node1, node2 = make_split_pair()
        node2.drain()
        node2.auto_reply = False
        node1.membership(ring(1, 18), 1, 2)
        received = node2.membership(ring(1, 18), 1, 2)
        world.pass_time(3.0, node1)
        node2.auto_reply = True
        node2.reply_to(*(m for m in (*received, *node2.drain()) if isinstance(m, VoteInfo)))
        assert_synced_after(world, 16.75, node1, node2)

    def test_starts_again_in_a_new_ring(self):
        world, node1, node2 = make_reunion()
        world.pass_time(10.0, node1, node2)
        for node in (node1, node2):
            node.membership(ring(1, 22), 1, 2)
        assert_synced_after(world, 16.75, node1, node2)

    def test_starts_again_after_a_restart(self):
        world, _, _ = make_reunion()
        world = restart(world)
        node2 = world.join(2, 1, 2)
        node2.membership(ring(1, 18), 1, 2)
        assert_synced_after(world, 30.0 + 16.75, node2)

    def test_needs_an_answer(self):
        world, node1, node2 = make_reunion()
        node1.auto_reply = node2.auto_reply = False
        world.pass_time(20.0, node1, node2)
        assert world.ledger[CLUSTER].unsynced == {2}

    def test_ignores_another_ring_with_the_same_number(self):
        world, *nodes = make_reunion_of_four()
        world.pass_time(7.0 + 3.25 * 4.3, *nodes)  # Four nodes have a token timeout of 4.3 s.
        assert not world.ledger[CLUSTER].unsynced

    def test_needs_all_nodes_to_be_in_the_ring(self):
        world, node1, node2 = make_reunion()
        node1.membership(ring(1, 22), 1)
        world.pass_time(20.0, node1, node2)
        assert world.ledger[CLUSTER].unsynced == {2}

    def test_is_not_needed_without_ha_guests(self):
        world, _, _ = make_reunion(settings_with_ha_guests(False))
        assert not world.ledger[CLUSTER].unsynced


class TestWriteback:
    """Node 2 has had the copy since 16.75 s after its return, but only in memory."""

    @pytest.fixture
    def reunion(self):
        world, node1, node2 = make_reunion()
        world.pass_time(20.0, node1, node2)
        assert world.ledger[CLUSTER].unflushed == {2}
        return world, node1, node2

    def test_copy_reaches_the_disk_after_35_s(self, reunion):
        world, node1, node2 = reunion
        world.pass_time(31.7, node1, node2)
        assert world.ledger[CLUSTER].unflushed == {2}
        world.pass_time(0.1)
        assert not world.ledger[CLUSTER].unflushed

    def test_needs_an_answer(self, reunion):
        world, node1, node2 = reunion
        world.pass_time(30.0, node1, node2)
        node1.auto_reply = node2.auto_reply = False
        world.pass_time(3.0)
        assert world.ledger[CLUSTER].unflushed == {2}

    @pytest.mark.parametrize("ending", [ConnectionEnd.LOST, ConnectionEnd.GOODBYE])
    def test_offline_cluster_names_the_other_node(self, reunion, ending):
        world, node1, node2 = reunion
        node1.leave(ending)
        node2.leave(ConnectionEnd.LOST)
        assert world.state_machine.snapshot_offline(CLUSTER, world.now).last == (1,)
        assert len(world.ledger[CLUSTER].holders) == 2

    def test_shutdown_flushes_the_copy(self, reunion):
        world, node1, node2 = reunion
        node2.leave()
        node1.leave()
        assert world.ledger[CLUSTER] is None

    @pytest.mark.parametrize("does_restart", [False, True])
    @pytest.mark.parametrize(("sequence", "has_booted"), [(22, False), (23, True), (14, True)])
    def test_ring_number_shows_a_boot(self, reunion, does_restart, sequence, has_booted):
        """A power cut can also lose the last ring numbers."""
        world, node1, node2 = reunion
        node1.leave(ConnectionEnd.LOST)
        node2.leave(ConnectionEnd.LOST)
        if does_restart:
            world = restart(world)

        node2 = world.join(2, 1, 2)
        node2.membership(ring(2, sequence), 2)
        world.pass_time(LONG_WAIT_S, node2)

        assert ("node 2 was back too briefly" in world.snapshot().waiting) is has_booted
        assert (world.votes().get(2) is Vote.ACK) is not has_booted

    def test_node_that_has_booted_needs_a_new_proof(self, reunion):
        world, node1, node2 = reunion
        node2.leave(ConnectionEnd.LOST)
        node1.membership(ring(1, 27), 1, 2)
        assert world.ledger[CLUSTER].unsynced == {2}


class TestBriefReunion:
    def test_waiting_node_is_denied_and_told_why(self):
        world, node1, node2 = make_reunion()
        node1.leave(ConnectionEnd.LOST)
        assert not does_node_2_go_on_alone(world, node2)

        snapshot = world.snapshot()
        (awaited,) = [holder for holder in snapshot.holders if holder.why == "knows-guests"]
        assert awaited.node == 1
        assert "node 2 was back too briefly" in awaited.because
        assert awaited.because in snapshot.nodes[0].because
        assert world.votes()[2] is Vote.NACK

    def test_confirmation_ends_the_wait(self):
        world, node1, node2 = make_reunion()
        node1.leave(ConnectionEnd.LOST)
        assert not does_node_2_go_on_alone(world, node2)

        world.step(RELEASE_NODE_1)

        assert world.votes()[2] is Vote.ACK
        assert world.snapshot().released == (1,)
        assert not world.ledger[CLUSTER].unsynced

    def test_long_unproven_ring_gives_no_exemption(self):
        world, node1, node2 = make_long_unproven_reunion()
        node1.leave(ConnectionEnd.LOST)
        node2.membership(ring(2, 122), 2)
        world.pass_time(LONG_WAIT_S, node2)
        assert world.votes()[2] is Vote.NACK

    def test_node_stays_stale_after_the_next_split(self):
        world, node1, node2 = make_long_unproven_reunion()
        node1.membership(ring(1, 122), 1)
        node2.membership(ring(2, 122), 2)
        node2.quorum(2, quorate=False)
        assert world.votes()[1] is Vote.ACK

        node1.leave()
        world.pass_time(LONG_WAIT_S, node2)

        assert world.votes()[2] is Vote.NACK

    def test_offline_cluster_names_the_up_to_date_node(self):
        world, node1, node2 = make_reunion()
        node2.leave(ConnectionEnd.LOST)
        node1.leave(ConnectionEnd.LOST)
        assert world.state_machine.snapshot_offline(CLUSTER, world.now).last == (1,)
        assert world.ledger[CLUSTER].unsynced == {2}

    def test_takeover_also_abandons_the_copy_of_a_node_that_had_just_rejoined(self):
        world, one, two, three, four = make_reunion_of_four()
        one.leave(ConnectionEnd.LOST)
        two.leave(ConnectionEnd.LOST)
        world.pass_time(LONG_WAIT_S, three, four)

        world.step(ReleaseNodes(CLUSTER, frozenset({NodeId(1), NodeId(2)})))

        assert world.snapshot().released == (1, 2)


class TestShutdown:
    @pytest.mark.parametrize(
        ("ending", "delivered"),
        [
            (ConnectionEnd.GOODBYE, True),
            (ConnectionEnd.GOODBYE, False),
            (ConnectionEnd.CLOSED, True),
        ],
        ids=["stopped", "stopped as a message arrives", "stopped without TLS"],
    )
    def test_hands_the_vote_over(self, ending, delivered):
        world, node1, node2 = make_reunion()
        node1.leave(ending, delivered=delivered, in_transit=not delivered)
        node2.membership(ring(2, 22), 2)
        assert world.votes()[2] is not Vote.NACK, "the node must keep its quorum"

        world.pass_time(60.0, node2)
        assert world.votes()[2] is Vote.ACK
        assert not world.snapshot().released

    def test_counts_before_the_other_daemon_has_connected(self):
        world, node1, node2 = make_split_pair()
        node2.leave()
        node1.membership(ring(1, 18), 1, 2)
        node1.leave()
        assert does_node_2_go_on_alone(world, world.join(2, 1, 2))

    def test_does_not_count_after_the_ring_has_ended(self):
        world, node1, node2 = make_reunion()
        node2.membership(ring(2, 22), 2)
        node1.leave()
        world.pass_time(LONG_WAIT_S, node2)
        assert world.votes()[2] is Vote.NACK

    def test_does_not_count_after_a_report_of_the_split(self):
        world, node1, node2 = make_reunion()
        node1.membership(ring(1, 22), 1)
        node1.leave()
        assert not does_node_2_go_on_alone(world, node2)

    def test_does_not_count_before_the_reunion(self):
        world, node1, node2 = make_split_pair()
        node1.leave()
        world.pass_time(1.0)
        node2.membership(ring(1, 18), 1, 2)
        assert not does_node_2_go_on_alone(world, node2)

    def test_does_not_count_if_the_daemon_returns(self):
        world, node1, node2 = make_reunion()
        node1.leave()
        world.join(1)
        assert not does_node_2_go_on_alone(world, node2)

    def test_does_not_count_after_a_failed_attempt(self):
        world, node1, node2 = make_reunion()
        node1.leave()
        world.join(1).leave()
        assert not does_node_2_go_on_alone(world, node2)

    def test_survives_a_restart(self):
        world, node1, _ = make_reunion()
        node1.leave()
        world = restart(world)
        assert does_node_2_go_on_alone(world, world.join(2, 1, 2))

    def test_leaves_no_record_if_both_nodes_shut_down(self):
        world, node1, node2 = make_reunion()
        node2.leave()
        node1.leave()
        assert world.ledger[CLUSTER] is None

    def test_does_not_count_for_a_later_reunion(self):
        world, node1, node2 = make_reunion()
        node1.leave()
        world.pass_time(20.0, node2)
        holders = world.state_machine.get_holders(CLUSTER)
        holders.unsynced = frozenset({2})
        assert holders.up_to_date == {1}

    @pytest.mark.parametrize("ending", [ConnectionEnd.GOODBYE, ConnectionEnd.CLOSED])
    def test_daemon_that_missed_a_reply_has_not_shut_down(self, ending):
        world, node1, node2 = make_reunion()
        node1.leave(ending, delivered=False)
        assert not does_node_2_go_on_alone(world, node2)

    def test_killed_daemon_with_tls_has_not_shut_down(self):
        world, node1, node2 = make_reunion()
        world.state_machine._peers[node1.connection].session.tls_state = TlsState.SECURED
        node1.leave(ConnectionEnd.CLOSED)
        assert not does_node_2_go_on_alone(world, node2)

    def test_daemon_that_gave_up_earlier_has_not_shut_down(self):
        """Its close arrives only now, because the link that it gave up on works for a moment."""
        world, node1, node2 = make_split_pair()
        node1.auto_reply = False
        node2.membership(ring(1, 18), 1, 2)
        world.pass_time(1.5)
        assert world.votes()[2] is Vote.ACK
        node1.leave(delivered=False, in_transit=True)
        assert not does_node_2_go_on_alone(world, node2)


class TestAfterTakeover:
    """Node 2 has taken over without marking its copy, and node 1 returns with the abandoned one."""

    @pytest.fixture
    def reunion(self):
        world, node2 = make_pair_after_takeover()
        node1 = world.join(1, 1, 2)
        for node in (node1, node2):
            node.membership(ring(1, 22), 1, 2)
        return world, node1, node2

    def test_waiting_node_is_told_to_shut_down_at_once(self, reunion):
        world, node1, node2 = reunion
        node2.leave(ConnectionEnd.LOST)
        node1.membership(ring(1, 26), 1)
        world.pass_time(60.0, node1)

        first, *_, last = assess_cluster(world.snapshot()).steps
        assert first.title == "shut down node 1 now"
        assert last.title == "look for a guest that runs on two nodes"

    def test_later_reunion_is_reported_again(self, reunion):
        world, node1, node2 = reunion
        node2.leave(ConnectionEnd.LOST)
        node1.membership(ring(1, 26), 1)
        world.pass_time(2 * LONG_WAIT_S, node1)
        node2 = world.join(2, 1, 2)
        for node in (node1, node2):
            node.membership(ring(1, 30), 1, 2)
        world.pass_time(60.0, node1, node2)

        assert world.snapshot().may_run_twice
        assert world.snapshot().rejoined == (1,)

    def test_handover_ends_the_divergence(self, reunion):
        world, node1, node2 = reunion
        node1.leave()
        node2.leave()

        assert not world.state_machine.snapshot_offline(CLUSTER, world.now).released
