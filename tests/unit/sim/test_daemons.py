"""Tests for both daemons in the simulator.

The figures for corosync-qdevice were measured with corosync-qnetd as the arbitrator.
Times are simulated seconds since the start. In the `sides` of a split, host 0 is the arbitrator.
"""

from dataclasses import replace

import pytest

from tests.support.hypothesis_examples import scale_examples
from thirdvote.sim.daemon import ProcessState
from thirdvote.sim.faults import apply, run
from thirdvote.sim.schedule import (
    HangDaemon,
    KillCorosync,
    KillDaemon,
    PowerCut,
    PowerOn,
    Schedule,
    Setup,
    Split,
    StopDaemon,
)
from thirdvote.sim.stock_daemon import MAX_RECONNECT_DELAY_RATIO, StockDaemon
from thirdvote.sim.world import World
from thirdvote.types import Algorithm, Handover, Vote

STOCK = Setup(handover=Handover.STOCK, late_answers=False)
ISOLATED = Split(at=9.0, sides=((2,), (0, 1)))
NODES_SPLIT = Split(at=9.0, sides=((1,), (2,)))


def start_world(setup=STOCK, seed=5):
    """Return a simulated cluster that has run until it is fully connected."""
    world = World(Schedule(seed, setup, faults=(), until=1_000.0), tracing=True)
    world.engine.run(4.0)
    assert world.is_fully_connected
    world.applied.append(NODES_SPLIT)  # Keep a loss of quorum from counting as a violation.
    return world


def get_stock_daemon(world, node):
    daemon = world.nodes[node].daemon
    assert isinstance(daemon, StockDaemon)
    return daemon


def get_trace_lines(world, node):
    """Return the messages about a node, without the time and the node's name."""
    return [line.split(maxsplit=3)[3].strip() for line in world.trace if f"node {node} " in line]


@pytest.mark.slow
def test_timed_out_node_loses_quorum_on_next_poll():
    setup = replace(STOCK, timeout_ms=4_000)
    loses_arbitrator = Split(at=2.0, sides=((2,), (0,)))
    loses_peer = Split(at=20.0, sides=((2,), (0, 1)))
    ring_changed_at = loses_peer.at + 2.1  # About two token timeouts.
    earliest = ring_changed_at - 0.2
    reconnect_delay_s = MAX_RECONNECT_DELAY_RATIO * setup.poll_s
    latest = ring_changed_at + reconnect_delay_s + setup.poll_s + 0.4

    for seed in range(12):
        outcome = run(Schedule(seed, setup, faults=(loses_arbitrator, loses_peer), until=40.0))

        (lost_at,) = outcome.lost_quorum(2)
        assert earliest < lost_at < latest


def test_restarted_daemon_votes_no_after_connect_timer():
    """The connect timer is one heartbeat interval. Real nodes vote that long after the restart."""
    kill = KillDaemon(at=ISOLATED.at, node=2, restart_s=0.5)

    outcome = run(Schedule(seed=5, setup=STOCK, faults=(kill, ISOLATED), until=60.0))

    (lost_at,) = outcome.lost_quorum(2)
    timer_expires_at = kill.at + kill.restart_s + STOCK.heartbeat_s
    assert timer_expires_at < lost_at < timer_expires_at + 0.3


def test_clean_stop_unregisters_and_sends_goodbye():
    world = start_world()
    apply(world, StopDaemon(at=4.0, node=2))
    world.engine.run(4.1)
    assert not world.nodes[2].corosync.registered
    assert "ends in order" in get_trace_lines(world, 2)
    assert any("goodbye" in line for line in world.trace)

    world.engine.run(60.0)
    assert world.nodes[2].daemon.process is ProcessState.OFF, "systemd does not start it again"


def test_daemon_stops_and_starts_with_corosync():
    world = start_world()
    apply(world, KillCorosync(at=4.0, node=2))
    world.engine.run(5.0)
    assert world.nodes[2].daemon.process is ProcessState.OFF

    apply(world, PowerOn(at=5.0, host=2))
    world.engine.run(30.0)
    assert world.is_fully_connected


@pytest.mark.parametrize(
    "setup",
    [
        replace(STOCK, algorithm=Algorithm.TWO_NODE_LMS),
        replace(STOCK, algorithm=Algorithm.LMS, wait_for_all=True),
    ],
)
def test_some_algorithms_keep_voting_without_arbitrator(setup):
    world = start_world(setup)
    world.network.split(((1, 2), (0,)))
    world.engine.run(60.0)
    assert world.nodes[1].corosync.casting

    world.network.split(((1,), (2,), (0,)))
    world.engine.run(150.0)
    assert not world.nodes[1].corosync.report.quorate, "a ring change ends the vote"
    assert not world.nodes[2].corosync.report.quorate


def test_hung_daemon_handles_events_after_resuming():
    world = start_world()
    apply(world, HangDaemon(at=4.0, node=1, seconds=6.0))
    apply(world, NODES_SPLIT)
    world.engine.run(9.9)
    assert get_stock_daemon(world, 1).vote is Vote.ACK
    assert world.nodes[1].daemon.hung_at == 9.9

    world.engine.run(12.0)
    assert world.nodes[1].daemon.is_connected_in_ring(world.nodes[1].corosync.ring.ring_id)
    assert world.nodes[1].corosync.report.members == {1}


def test_daemon_death_is_unseen_while_cut_off():
    world = start_world()
    world.nodes[1].daemon.kill()
    world.engine.run(4.5)
    assert not world.nodes[1].daemon.died_unseen

    world.network.split(((2,), (0,)))
    world.nodes[2].daemon.kill()
    world.engine.run(5.0)
    assert world.nodes[2].daemon.died_unseen


THIRDVOTE_NODES = Setup(thirdvote_nodes=(1, 2), token_ms=1_000)
PARTITIONS = ((1,), (2,))
SEEDS = range(scale_examples(12))


def run_all_seeds(*faults, setup=THIRDVOTE_NODES):
    """Return one outcome per seed, after checking that none violates an invariant."""
    outcomes = [run(Schedule(seed, setup, faults, until=60.0)) for seed in SEEDS]
    assert [outcome.failure for outcome in outcomes] == [None] * len(outcomes)
    return outcomes


def get_handover_s(outcome):
    """Return the duration of the only handover in a run."""
    ((seconds,),) = outcome.measurements.failover_times_s.values()
    return seconds


@pytest.mark.parametrize("host", [1, 2])
@pytest.mark.slow
def test_power_cut_survivor_waits_only_for_corosync(host):
    """Corosync takes 2.03 to 2.2 token timeouts to notice the loss."""
    times = [get_handover_s(outcome) for outcome in run_all_seeds(PowerCut(at=20.0, host=host))]
    assert max(times) < 2.9
    assert sum(times) / len(times) < 1.25 * 2.12


@pytest.mark.slow
def test_isolated_node_loses_quorum_when_lease_expires():
    for outcome in run_all_seeds(
        Split(at=20.0, sides=PARTITIONS), Split(at=30.0, sides=((1,), (2, 0)))
    ):
        assert any(30.5 < lost_at < 31.5 for lost_at in outcome.lost_quorum(1))


@pytest.mark.parametrize(
    "fault", [KillDaemon(at=30.0, node=1), HangDaemon(at=30.0, node=1, seconds=20.0)]
)
@pytest.mark.slow
def test_vote_of_dead_daemon_expires_soon(fault):
    for outcome in run_all_seeds(Split(at=20.0, sides=PARTITIONS), fault):
        assert any(30.0 <= lost_at < 32.0 for lost_at in outcome.lost_quorum(1))


@pytest.mark.slow
def test_handover_time_depends_on_lost_nodes_daemon():
    mixed = replace(THIRDVOTE_NODES, thirdvote_nodes=(1,))
    thirdvote_times = [
        get_handover_s(outcome) for outcome in run_all_seeds(PowerCut(at=20.0, host=1), setup=mixed)
    ]
    stock_times = [
        get_handover_s(outcome) for outcome in run_all_seeds(PowerCut(at=20.0, host=2), setup=mixed)
    ]

    assert max(thirdvote_times) < min(stock_times)
