"""Tests for which half of a cluster with HA guests wins a tie."""

from dataclasses import replace

import pytest

from tests.support.ha_model import run_with_guest
from tests.support.samples.tie_schedules import SPLIT, TIES
from thirdvote.sim.schedule import HangArbitrator


def find_winners(schedule):
    outcome = run_with_guest(schedule)
    assert outcome.failure is None
    changes = [change for change in outcome.changes if change.at < schedule.until]
    reports = {change.node: change.report for change in changes}
    return {node for node, report in reports.items() if report.quorate}


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("winners", "schedule"), TIES.values(), ids=TIES)
@pytest.mark.sample("*-0")
def test_tie_breaker_wins_unless_its_link_is_worse(winners, schedule, seed):
    assert find_winners(replace(schedule, seed=seed)) == winners


@pytest.mark.parametrize("tenths", range(12))
def test_pause_of_the_arbitrator_does_not_decide(tenths):
    """The nodes report 6 to 7 s after the split, and node 2 is soon far ahead in the link test."""
    winners, schedule = TIES["tie-breaker has a long path"]
    pause = HangArbitrator(SPLIT.at + 6 + tenths / 10, seconds=0.6)

    assert find_winners(replace(schedule, faults=(*schedule.faults, pause))) == winners
