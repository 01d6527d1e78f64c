"""Tests for `bench.steps`."""

from dataclasses import replace

import pytest

from bench import steps
from tests.e2e.lab.fleet import Result
from tests.e2e.lab.scene import Outcome

pytestmark = pytest.mark.slow

OUTCOME = Outcome(
    start=0.0,
    winners=frozenset({2}),
    detected_s=6.0,
    handover_s=8.0,
    overlap_s=0.0,
    lost=(),
    gave_up_s={1: 7.0},
    ring_s={1: 6.0, 2: 6.0},
    evidence="",
)


def run_steps(monkeypatch, outcome, error=None):
    """Run the benchmark with this fake result between two good ones, and return its status."""

    def run_in_parallel(plans, directory, on_result):
        plan = next(plans)
        good = Result(plan, plan.faults[0], OUTCOME, error=None, logs="")
        return [good, Result(plan, plan.faults[0], outcome, error, logs=""), good]

    monkeypatch.setattr(steps, "get_nodes_skip_reason", lambda: None)
    monkeypatch.setattr(steps, "run_in_parallel", run_in_parallel)
    monkeypatch.setattr("sys.argv", ["steps"])
    return steps.main()


def test_safe_failovers_pass(monkeypatch):
    assert run_steps(monkeypatch, OUTCOME) == 0


def test_one_broken_failover_fails_the_run(monkeypatch):
    with pytest.raises(TimeoutError, match="no quorum"):
        run_steps(monkeypatch, None, TimeoutError("no quorum"))


def test_one_overlap_fails_the_run(monkeypatch):
    with pytest.raises(AssertionError, match="two sides had quorum"):
        run_steps(monkeypatch, replace(OUTCOME, overlap_s=0.5))
