"""Tests for `bench.steps`."""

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


def test_one_broken_failover_fails_the_run(monkeypatch):
    def run_in_parallel(plans, directory, on_result):
        plan = next(plans)
        return [
            Result(plan, plan.faults[0], OUTCOME, error=None, logs=""),
            Result(plan, plan.faults[0], None, error=TimeoutError("no quorum"), logs=""),
        ]

    monkeypatch.setattr(steps, "get_nodes_skip_reason", lambda: None)
    monkeypatch.setattr(steps, "run_in_parallel", run_in_parallel)
    monkeypatch.setattr("sys.argv", ["steps"])

    with pytest.raises(TimeoutError, match="no quorum"):
        steps.main()
