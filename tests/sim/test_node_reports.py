"""Tests for a `timeout` that a reload has raised, and that only the nodes' reports reveal."""

import pytest

from tests.sim.search.late_reports import run_random_world, run_with_reports
from thirdvote.sim.invariants import Invariant
from thirdvote.sim.schedule import KillArbitrator, KillDaemon, Schedule, Setup, Split


@pytest.mark.parametrize("restart", [(), (KillArbitrator(at=20.0, restart_s=0.3),)])
@pytest.mark.parametrize("is_reported", [False, True], ids=["unreported", "reported"])
def test_raised_timeout_overlaps_only_if_unreported(restart, is_reported):
    split = (Split(at=40.0, sides=((1,), (2,))), KillDaemon(at=48.0, node=1))
    schedule = Schedule(1, setup=Setup(timeout_ms=2_500), faults=restart + split, until=100.0)

    outcome = run_with_reports(schedule, is_reload_reported=is_reported)

    if is_reported:
        assert outcome.failure is None
        assert outcome.went_on_without(2, lost=1) < schedule.until
    else:
        assert outcome.failure.invariant is Invariant.OVERLAP


@pytest.mark.slow
def test_badly_delivered_reports_cause_no_overlap():
    assert [seed for seed in range(30) if run_random_world(seed).failure] == []
