"""Tests for clusters that reported their timeouts, which may since have become outdated."""

import pytest

from thirdvote.sim.faults import run
from thirdvote.sim.invariants import MAX_OVERLAP_S
from thirdvote.sim.schedule import KillArbitrator, KillDaemon, PowerCut, Schedule, Setup, Split

# Ways to lose node 2. In a split, host 0 is the arbitrator.
FAULTS = {
    "power cut": (PowerCut(at=20.3, host=2),),
    "isolated": (Split(at=20.3, sides=((2,), (0, 1))),),
    "daemon killed, then split": (KillDaemon(at=20.3, node=2), Split(at=24.0, sides=((1,), (2,)))),
    "arbitrator restarts, then power cut": (
        KillArbitrator(at=20.3, restart_s=0.3),
        PowerCut(at=24.0, host=2),
    ),
}


def measure_failover_at(faults, seed, **setup):
    outcome = run(
        Schedule(seed, setup=Setup(timeout_ms=1_250, **setup), faults=faults, until=110.0)
    )
    assert outcome.failure is None, outcome.failure
    return outcome.went_on_without(1, lost=2)


@pytest.mark.parametrize("faults", FAULTS.values(), ids=FAULTS)
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.sample("0-*")
def test_reported_short_token_timeout_changes_nothing(faults, seed):
    reported_at = measure_failover_at(faults, seed, token_ms=1_000, has_reported_timeouts=True)
    unreported_at = measure_failover_at(faults, seed, token_ms=1_000)

    assert reported_at == unreported_at


@pytest.mark.parametrize("faults", FAULTS.values(), ids=FAULTS)
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.sample("0-*")
def test_reported_long_token_timeout_shortens_no_wait(faults, seed):
    reported_at = measure_failover_at(faults, seed, token_ms=10_000, has_reported_timeouts=True)
    unreported_at = measure_failover_at(faults, seed, token_ms=10_000, has_reported_timeouts=False)

    assert reported_at >= unreported_at - 0.01


@pytest.mark.parametrize("is_reported", [False, True], ids=["unreported", "reported"])
def test_only_unreported_token_timeout_causes_overlap(is_reported):
    """An unreported token timeout can be mistaken for a shorter one.

    The manual lists this as an exception. The second fault occurs long after the ring has
    lost its token.
    """
    faults = (Split(at=27.076, sides=((1,), (0, 2))), Split(at=77.584, sides=((2,), (0, 1))))
    setup = Setup(timeout_ms=1_250, token_ms=30_000, has_reported_timeouts=is_reported)

    outcome = run(Schedule(seed=301540, setup=setup, faults=faults, until=150.0))

    has_overlap = outcome.measurements.excused_overlap_s > MAX_OVERLAP_S
    assert outcome.failure is None
    assert has_overlap == (not is_reported)
