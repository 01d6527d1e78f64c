"""Tests for the invariant checks and the simulated arbitrator host.

`tests/sim/test_mutations.py` shows that the checks detect injected bugs.
`engine.run(t)` advances the simulated clock to time `t`, and `start_world()` leaves it at 4 s.
"""

from random import Random

import pytest

from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import NodeListReply, SetOptionReply, VoteInfo
from thirdvote.core.voting.interface import ClusterRecord, HolderRecord, Persist
from thirdvote.core.voting.node import Node
from thirdvote.sim.arbitrator import Disk, build_settings
from thirdvote.sim.corosync import QuorumReport
from thirdvote.sim.daemon import CLUSTER
from thirdvote.sim.engine import Engine
from thirdvote.sim.faults import apply, run
from thirdvote.sim.invariants import Invariant, grants_vote
from thirdvote.sim.schedule import (
    HangArbitrator,
    Heal,
    JumpClock,
    KillArbitrator,
    Schedule,
    Setup,
    SlowArbitrator,
    Split,
)
from thirdvote.sim.world import World
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Handover,
    NodeId,
    NodeListType,
    RingId,
    TlsSupport,
    Vote,
)

NODE_1_QUORATE = QuorumReport(quorate=True, members=frozenset((1,)))
NODE_2_QUORATE = QuorumReport(quorate=True, members=frozenset((2,)))


SETUP = Setup()
RING = RingId(NodeId(1), 4)
NAME = ClusterName(b"pair")


def start_world(setup=SETUP, *, tracing=False):
    """Return a simulated cluster that has run until it is fully connected."""
    world = World(Schedule(seed=5, setup=setup, faults=(), until=1_000.0), tracing)
    world.engine.run(4.0)
    assert world.is_fully_connected
    return world


def force_overlap(world):
    """Make each node report that it is quorate on its own."""
    for node, report in ((1, NODE_1_QUORATE), (2, NODE_2_QUORATE)):
        world.nodes[node].corosync.report = report
        world._on_quorum_report(node)


def test_long_overlap_is_a_failure():
    world = start_world()
    force_overlap(world)
    world.engine.run(10.0)

    assert world.failure.invariant is Invariant.OVERLAP
    assert world.engine.now == pytest.approx(4.1, abs=0.01)


def test_short_overlap_is_only_measured():
    world = start_world()
    world.applied.append(Split(at=4.0, sides=((1,), (2,))))
    force_overlap(world)
    world.engine.run(4.05)
    world.nodes[2].corosync.report = QuorumReport(quorate=False, members=frozenset((2,)))
    world._on_quorum_report(2)
    world.engine.run(6.0)

    assert world.failure is None
    assert world.measurements.overlap_s == pytest.approx(0.05)


def test_stock_handover_allows_overlap():
    world = start_world(Setup(handover=Handover.STOCK))
    force_overlap(world)
    world.engine.run(4.5)
    world.update_overlap()

    assert world.failure is None
    assert world.measurements.overlap_s == pytest.approx(0.5)


def test_stalled_simulation_time_is_a_failure(monkeypatch):
    def reschedule_forever(world, fault):
        world.engine.after(0.0, lambda: reschedule_forever(world, fault))

    monkeypatch.setattr("thirdvote.sim.faults.apply", reschedule_forever)
    failure = run(Schedule(seed=5, setup=SETUP, faults=(Heal(at=4.0),), until=20.0)).failure
    assert failure.invariant == Invariant.TIME
    assert failure.at == 4.0


def test_grant_is_detected_in_any_message():
    grant = encode(VoteInfo(1, Vote.ACK, RING))
    denial = encode(VoteInfo(1, Vote.NACK, RING))
    other = encode(SetOptionReply(sequence_number=1, heartbeat_ms=None, keep_active_partition=True))

    assert grants_vote(grant)
    assert grants_vote(other + encode(NodeListReply(1, NodeListType.MEMBERSHIP, RING, Vote.ACK)))
    assert not grants_vote(denial + other)
    assert not grants_vote(b"")


def test_settings_supply_timeouts_nodes_do_not_send():
    setup = Setup(timeout_ms=1_250, sync_timeout_ms=9_000, has_token_setting=True)

    policy = build_settings(setup).get_policy(CLUSTER)

    assert policy.timeout_ms == 1_250
    assert policy.sync_timeout_ms == 9_000
    assert policy.token_ms == 1_000


def test_default_timeout_is_left_to_the_heartbeat():
    assert build_settings(SETUP).get_policy(CLUSTER).timeout_ms is None


def test_settings_follow_tls_and_handover_of_setup():
    settings = build_settings(Setup(handover=Handover.FAST, tls=False))

    assert settings.tls is TlsSupport.UNSUPPORTED
    assert settings.handover is Handover.FAST


def test_lost_disk_is_remembered_across_restarts():
    world = start_world(tracing=True)
    apply(world, KillArbitrator(at=4.0, restart_s=1.0, disk_lost=True))
    world.engine.run(6.0)
    apply(world, KillArbitrator(at=6.0, restart_s=1.0))
    world.engine.run(30.0)

    # At each start, the trace has "starts with N records, " and whether the ledger is complete.
    complete = "all that were made"
    incomplete = "not all that were made"
    starts = [line.split("starts with ")[1] for line in world.trace if "starts with" in line]
    ledger_states = [start.split(" records, ")[1] for start in starts]
    assert ledger_states == [complete, incomplete, incomplete]


def test_received_data_is_handled_before_timers():
    """The nodes disconnect during the hang. The arbitrator must see that, not time them out."""
    world = start_world(tracing=True)
    apply(world, HangArbitrator(at=4.0, seconds=14.0))
    world.engine.run(60.0)

    assert world.is_fully_connected
    timeout_lines = [line for line in world.trace if "silent for" in line]
    assert timeout_lines == []


def test_slow_arbitrator_keeps_cluster_connected():
    world = start_world(tracing=True)
    apply(world, SlowArbitrator(at=4.0, seconds=20.0, late_s=0.3))
    apply(world, JumpClock(at=4.0, seconds=-5_000.0))
    world.engine.run(60.0)

    assert world.is_fully_connected
    assert world.failure is None


def make_record(*holders):
    return ClusterRecord(
        Algorithm.FFSPLIT,
        frozenset(),
        tuple(HolderRecord(NodeId(node), heartbeat_ms=8_000) for node in holders),
    )


def test_disk_crash_may_lose_unconfirmed_writes():
    stored_records = []
    for seed in range(20):
        engine = Engine()
        disk = Disk(engine, Random(seed), write_s=0.02)
        confirmations = []
        disk.submit(Persist(1, NAME, make_record(1)), confirmations.append)
        disk.submit(Persist(2, NAME, make_record(2)), confirmations.append)
        disk.crash()
        engine.run(1.0)
        assert confirmations == []
        stored_records.append(disk.records.get(NAME))

    assert set(stored_records) == {None, make_record(1)}


def test_inconsistent_node_state_is_a_failure(monkeypatch):
    def answer_future_echo(node, due):
        node.answered_echo_at = node.last_echo_at + 1.0

    monkeypatch.setattr(Node, "on_echo_delayed", answer_future_echo)

    failure = run(Schedule(seed=1, setup=SETUP, faults=(), until=60.0)).failure

    assert failure.invariant is Invariant.PROGRAM
    assert "an echo is answered that has not come" in failure.text
