"""Tests for a Corosync that is stopped while its daemon is still running.

Corosync unloads its services one by one. The daemon exits with the first of them, but the quorum
service goes last, and reports the node as quorate until then.
"""

from functools import partial

import pytest

from thirdvote.core.voting import release_time
from thirdvote.sim.corosync import OFFLINE_REPORT, Corosync
from thirdvote.sim.faults import run
from thirdvote.sim.invariants import Invariant
from thirdvote.sim.schedule import KillCorosync, Schedule, Setup, Split

# Measured on real nodes.
UNLOAD_S = 0.2

STOPPED_AT = 21.0
FAULTS = (Split(at=9.0, sides=((1,), (2,))), KillCorosync(at=STOPPED_AT, node=1))


@pytest.fixture(autouse=True)
def slow_shutdown(monkeypatch):
    """Delay the last report of the simulated Corosync, which otherwise stops at once."""
    publish = Corosync._publish

    def publish_late_if_stopped(self, report):
        if report is not OFFLINE_REPORT:
            return publish(self, report)
        self._clock.after(UNLOAD_S, partial(publish, self, report))
        return False

    monkeypatch.setattr(Corosync, "_publish", publish_late_if_stopped)


def stop_holder_after_split(seed):
    return run(Schedule(seed, setup=Setup(), faults=FAULTS, until=40.0))


@pytest.mark.parametrize("seed", range(5))
def test_vote_moves_after_corosync_has_shut_down(seed):
    outcome = stop_holder_after_split(seed)
    assert outcome.failure is None
    assert outcome.measurements.overlap_s == 0.0
    assert outcome.went_on_without(2, lost=1, after=STOPPED_AT) < STOPPED_AT + 1.0


def test_detects_vote_that_moves_during_shutdown(monkeypatch):
    monkeypatch.setattr(release_time, "COROSYNC_SHUTDOWN_S", 0.0)
    assert stop_holder_after_split(seed=0).failure.invariant is Invariant.OVERLAP
