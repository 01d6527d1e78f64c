"""Tests for the faults in which a stock server counts its vote twice.

Under `stock`, the simulated overlap lasts as long as on real nodes. Under `safe`, there is none.
An overlap is excused if it stems from a known limitation. In a split, host 0 is the arbitrator.
"""

import pytest

from thirdvote.sim.faults import run
from thirdvote.sim.invariants import MAX_OVERLAP_S
from thirdvote.sim.schedule import (
    HangDaemon,
    KillArbitrator,
    KillDaemon,
    PowerCut,
    Schedule,
    Setup,
    Shutdown,
    Split,
)
from thirdvote.types import Handover

pytestmark = pytest.mark.slow

SEEDS = range(20)
FEWER_SEEDS = range(8)
QUIET_S = 40.0

STOCK = Setup(handover=Handover.STOCK)
STOCK_SHORT = Setup(handover=Handover.STOCK, timeout_ms=1_250)
SAFE = Setup()

ISOLATED_1 = (Split(at=9.0, sides=((1,), (0, 2))),)
ISOLATED_2 = (Split(at=9.0, sides=((2,), (0, 1))),)
NODES_SPLIT = Split(at=9.0, sides=((1,), (2,)))
SILENT_HOLDER = (NODES_SPLIT, Split(at=20.0, sides=((1,), (0, 2))))
KILLED_HOLDER = (NODES_SPLIT, KillDaemon(at=16.0, node=1))
HUNG_HOLDER = (NODES_SPLIT, HangDaemon(at=22.0, node=1, seconds=25.0))
KILLED_THEN_SPLIT = (KillDaemon(at=8.0, node=1), NODES_SPLIT)
OTHER_PARTITION_FIRST = (
    NODES_SPLIT,
    KillArbitrator(at=16.0, restart_s=1.0),
    Split(at=16.0, sides=((1,), (0, 2))),
)


def longest_overlap(setup, faults, seeds=SEEDS):
    """Return the longest unexcused and the longest excused overlap across the seeds."""
    outcomes = [run(Schedule(seed, setup, faults, until=faults[-1].at + QUIET_S)) for seed in seeds]
    assert [outcome.failure for outcome in outcomes if outcome.failure] == []
    measurements = [outcome.measurements for outcome in outcomes]
    unexcused_s = max(measurement.overlap_s for measurement in measurements)
    excused_s = max(measurement.excused_overlap_s for measurement in measurements)
    return unexcused_s, excused_s


@pytest.mark.parametrize(
    ("faults", "setup", "min_s", "max_s"),
    [
        pytest.param(ISOLATED_1, STOCK, 3.0, 4.5, id="node 1 isolated"),
        pytest.param(SILENT_HOLDER, STOCK, 3.5, 4.5, id="split, then the holder falls silent"),
        pytest.param(
            KILLED_HOLDER, STOCK, 5.0, 10.1, id="split, then the daemon of the holder is killed"
        ),
        pytest.param(HUNG_HOLDER, STOCK, 0.3, 3.3, id="split, then the daemon of the holder hangs"),
        pytest.param(
            KILLED_THEN_SPLIT,
            STOCK,
            29.0,
            31.0,
            id="a daemon is killed, a second later the nodes split",
        ),
        pytest.param(ISOLATED_1, STOCK_SHORT, 0.3, 1.2, id="node 1 isolated, short timeout"),
        pytest.param(KILLED_HOLDER, STOCK_SHORT, 0.6, 1.3, id="split, then killed, short timeout"),
    ],
)
def test_stock_overlap_matches_real_nodes(faults, setup, min_s, max_s):
    overlap, _ = longest_overlap(setup, faults)
    assert min_s <= overlap <= max_s


@pytest.mark.parametrize(
    "setup",
    [SAFE, Setup(timeout_ms=1_250), Setup(token_ms=3_000)],
    ids=["default", "short timeout", "long token"],
)
@pytest.mark.parametrize(
    "faults",
    [
        pytest.param(ISOLATED_1, id="node 1 isolated"),
        pytest.param(ISOLATED_2, id="node 2 isolated"),
        pytest.param((NODES_SPLIT,), id="split"),
        pytest.param((PowerCut(at=9.0, host=2),), id="power cut"),
        pytest.param(SILENT_HOLDER, id="split, then the holder falls silent"),
        pytest.param(KILLED_HOLDER, id="split, then the daemon of the holder is killed"),
        pytest.param(HUNG_HOLDER, id="split, then the daemon of the holder hangs"),
        pytest.param(KILLED_THEN_SPLIT, id="a daemon is killed, a second later the nodes split"),
        pytest.param(
            OTHER_PARTITION_FIRST, id="split, arbitrator restarts, other partition connects first"
        ),
    ],
)
def test_safe_handover_has_no_overlap(faults, setup):
    overlap, _ = longest_overlap(setup, faults, FEWER_SEEDS)
    assert overlap <= MAX_OVERLAP_S


def test_hang_before_ring_change_causes_excused_overlap():
    """A daemon hangs before its ring changes. This is undetectable, and Corosync waits for it."""
    faults = (
        HangDaemon(at=8.5, node=1, seconds=40.0),
        NODES_SPLIT,
        Split(at=9.0, sides=((1,), (0, 2))),
    )

    _, excused = longest_overlap(SAFE, faults)

    assert excused > 10.0


def test_survivor_of_clean_shutdown_does_not_wait():
    for seed in SEEDS:
        outcome = run(
            Schedule(seed, setup=Setup(), faults=(Shutdown(at=20.0, node=2),), until=31.0)
        )
        failover_at = outcome.went_on_without(1, lost=2)
        assert outcome.failure is None
        assert failover_at - 20.0 < 2.0
        assert outcome.lost_quorum(1) == []


@pytest.mark.parametrize("token_ms", [3_000, 1_000])
def test_power_cut_failover_is_about_as_fast_as_stock(token_ms):
    def mean_failover_s(handover):
        times = []
        for seed in SEEDS:
            cut_at = 17.0 + seed * 0.4  # Cover all phases of the heartbeat.
            setup = Setup(handover=handover, token_ms=token_ms)
            faults = (PowerCut(at=cut_at, host=2),)
            outcome = run(Schedule(seed, setup, faults, until=cut_at + QUIET_S))
            failover_at = outcome.went_on_without(1, lost=2)
            times.append(failover_at - cut_at)
        return sum(times) / len(times)

    assert mean_failover_s(Handover.SAFE) <= 1.4 * mean_failover_s(Handover.STOCK)
    assert mean_failover_s(Handover.FAST) <= 2.6 * token_ms / 1_000 + 1.0


def test_thirdvote_node_fails_over_soon_after_new_ring():
    """This also holds with a long token timeout, where the silent node is disconnected first."""
    setup = Setup(token_ms=3_000, thirdvote_nodes=(1, 2))
    for seed in SEEDS:
        cut_at = 17.0 + seed * 0.4
        schedule = Schedule(
            seed,
            setup,
            faults=(Split(at=cut_at, sides=((2,), (0, 1))),),
            until=cut_at + QUIET_S,
        )
        outcome = run(schedule)
        failover_at = outcome.went_on_without(1, lost=2)
        quorum_losses = outcome.lost_quorum(2, after=cut_at)
        assert outcome.failure is None
        assert quorum_losses[0] < failover_at < cut_at + 7.8
