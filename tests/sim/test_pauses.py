"""Tests that a pause of the arbitrator does not move the vote."""

import pytest

from thirdvote.sim.faults import run
from thirdvote.sim.schedule import HangArbitrator, Schedule, Setup, Split

SPLIT = Split(at=20.0, sides=((1,), (2,)))


@pytest.mark.parametrize(("seed", "pause_s"), [(8, 7.0), (13, 12.0), (37, 8.0), (46, 10.0)])
def test_previous_holder_regains_vote_after_pause(seed, pause_s):
    """Both daemons time out. With these seeds, the daemon of node 2 reconnects first."""
    setup = Setup(timeout_ms=2_500, token_ms=3_000, has_reported_timeouts=True)
    pause = HangArbitrator(at=50.0, seconds=pause_s)
    schedule = Schedule(seed, setup, faults=(SPLIT, pause), until=90.0)

    outcome = run(schedule)

    assert outcome.failure is None
    assert outcome.lost_quorum(1, after=pause.at)
    later_changes = [change for change in outcome.changes if pause.at < change.at < schedule.until]
    quorate_nodes = [change.node for change in later_changes if change.report.quorate]
    assert quorate_nodes == [1]
