"""Regression tests: minimized schedules that once violated a simulator invariant.

Each schedule runs with its original seed and a few others.
"""

from dataclasses import replace

import pytest

from tests.support.hypothesis_examples import scale_examples
from tests.support.samples.regression_schedules import REGRESSION_SCHEDULES
from thirdvote.sim.faults import run
from thirdvote.sim.schedule import (
    KillDaemon,
    OneWayLoss,
    Schedule,
    Setup,
    Split,
)

OTHER_SEEDS = range(scale_examples(5))

for_each_schedule = pytest.mark.parametrize(
    "schedule", REGRESSION_SCHEDULES.values(), ids=REGRESSION_SCHEDULES
)


def replay(schedule, seed):
    # The schedules were found with a token coefficient of 0.
    setup = replace(schedule.setup, token_coefficient_ms=0)
    return run(replace(schedule, seed=seed, setup=setup))


@for_each_schedule
def test_regression_schedule_keeps_invariants(schedule):
    assert replay(schedule, schedule.seed).failure is None


@pytest.mark.slow
@for_each_schedule
def test_other_seeds_keep_invariants(schedule):
    for seed in OTHER_SEEDS:
        assert replay(schedule, seed).failure is None


def test_killed_daemon_that_could_only_send_is_awaited():
    """Node 2 forms its ring first, and is then killed. `is_excused` could hide the overlap."""
    schedule = Schedule(
        seed=1,
        setup=Setup(token_ms=10_000, timeout_ms=2_500, has_reported_timeouts=True),
        faults=(OneWayLoss(at=20.0, source=1, target=2), KillDaemon(at=40.0, node=2)),
        until=100.0,
    )

    outcome = run(schedule)

    assert outcome.failure is None
    assert outcome.measurements.excused_overlap_s == 0


def test_whole_delay_of_the_last_echo_is_allowed_for():
    """Node 2's last echo is 1.4 s late, and its daemon gives up 0.02 s before its ring changes."""
    faults = (
        Split(at=31.5, sides=((2,), (0,))),
        Split(at=33.2),
        Split(at=39.7, sides=((2,), (0,))),
        Split(at=41.7, sides=((2,), (0, 1))),
    )
    schedule = Schedule(281857, Setup(token_ms=3_000, extreme=True), faults, until=80.0)

    assert run(schedule).failure is None
