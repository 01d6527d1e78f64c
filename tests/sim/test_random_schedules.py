"""Run a fixed set of random schedules for each handover policy.

For much larger sets, use `thirdvote simulate --runs 1000000`.
"""

import pytest

from tests.support.ha_model import run_with_guest
from tests.support.hypothesis_examples import scale_examples
from tests.support.samples.ha_schedules import draw_flapping, draw_usual
from thirdvote.sim.campaign import run_all, run_seeds
from thirdvote.sim.generate import Overrides
from thirdvote.sim.invariants import MAX_OVERLAP_S
from thirdvote.types import Handover

RUNS_PER_BLOCK = scale_examples(150)
# This count is not scaled, because fewer runs might contain no overlap.
STOCK_RUNS = 150


def run_campaign(handover, first_seed, runs=RUNS_PER_BLOCK):
    *_, summary = run_seeds(
        first_seed=first_seed, runs=runs, jobs=1, overrides=Overrides(handover=handover)
    )
    return summary


@pytest.mark.parametrize("block", range(scale_examples(3)))
def test_safe_handover_keeps_all_invariants(block):
    summary = run_campaign(Handover.SAFE, block * RUNS_PER_BLOCK)
    assert summary.failures == []
    assert summary.runs == RUNS_PER_BLOCK
    assert summary.overlap_s <= MAX_OVERLAP_S


@pytest.mark.parametrize("draw", [draw_usual, draw_flapping])
@pytest.mark.sample("draw_usual")
def test_guest_runs_twice_only_within_listed_limits(draw):
    *_, summary = run_all(map(draw, range(RUNS_PER_BLOCK)), jobs=1, run=run_with_guest)
    assert summary.failures == []
    assert summary.runs == RUNS_PER_BLOCK


def test_fast_handover_keeps_invariants_except_overlap():
    assert run_campaign(Handover.FAST, first_seed=0).failures == []


@pytest.mark.slow
def test_overlap_is_detected_under_stock_handover():
    summary = run_campaign(Handover.STOCK, first_seed=0, runs=STOCK_RUNS)
    assert summary.failures == []
    assert summary.overlaps > STOCK_RUNS // 20
    assert summary.overlap_s > 5.0
