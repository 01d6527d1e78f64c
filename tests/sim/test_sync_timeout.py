"""Tests for nodes whose sync_timeout the arbitrator does not know.

A daemon is killed just before its node is lost.
"""

import pytest

from thirdvote.sim.faults import run
from thirdvote.sim.schedule import KillDaemon, Schedule, Setup, Split

# What `join` configures for Pacemaker's SBD, which resets a node after 9 s without quorum.
SETUP = Setup(
    timeout_ms=1_250, sync_timeout_ms=5_000, token_ms=3_000, has_sync_timeout_setting=False
)


@pytest.mark.parametrize("killed_at", [15.5, 15.9, 16.2])
def test_survivor_loses_quorum_only_briefly(killed_at):
    faults = (Split(at=10.0, sides=((1,), (2,))), KillDaemon(at=killed_at, node=2))

    outcome = run(Schedule(seed=3, setup=SETUP, faults=faults, until=60.0))

    assert outcome.failure is None

    (lost_at,) = outcome.lost_quorum(1)
    failover_at = outcome.went_on_without(1, lost=2)
    assert failover_at is not None
    # The lost node may have formed its ring late, but no later than its device timed out.
    assert failover_at - lost_at < SETUP.timeout_s + 0.25
