"""Tests that no granted vote is forgotten when the settings change.

`ChangeSettings` switches to the `safe` handover unless it names another. Host 0 is the arbitrator.
"""

from dataclasses import replace

import pytest

from thirdvote.sim.faults import run
from thirdvote.sim.schedule import (
    ChangeSettings,
    KillDaemon,
    PowerOn,
    Schedule,
    Setup,
    Split,
    StopDaemon,
)
from thirdvote.types import Handover

STOCK = Setup(handover=Handover.STOCK)
FAST = Setup(handover=Handover.FAST)
NODE_1_IS_KILLED_AND_CUT_OFF = (KillDaemon(at=8.0, node=1), Split(at=9.0, sides=((1,), (0, 2))))

# Values of `restart_s`: the arbitrator reloads its settings, or is down for this many seconds.
RELOADED = None
RESTARTED = 0.3
SEEDS = range(3)


@pytest.mark.parametrize("restart_s", [RELOADED, RESTARTED], ids=["reloaded", "restarted"])
@pytest.mark.parametrize(
    ("setup", "faults"),
    [
        pytest.param(
            STOCK,
            (StopDaemon(at=9.2, node=2), ChangeSettings(at=9.5), PowerOn(at=9.7, host=2)),
            id="while no node is connected",
        ),
        pytest.param(STOCK, (ChangeSettings(at=9.5),), id="while a node is connected"),
        pytest.param(
            Setup(),
            (ChangeSettings(at=9.2, handover=Handover.STOCK), ChangeSettings(at=9.4)),
            id="to stock and back",
        ),
        pytest.param(
            FAST,
            (StopDaemon(at=20.0, node=2), ChangeSettings(at=20.5), PowerOn(at=20.7, host=2)),
            id="from fast",
        ),
    ],
)
@pytest.mark.sample(
    "*no node*-restarted", "*a node*-reloaded", "to stock*-restarted", "from fast-reloaded"
)
def test_change_to_safe_waits_for_killed_daemon(setup, faults, restart_s):
    changed = [
        replace(fault, restart_s=restart_s) if isinstance(fault, ChangeSettings) else fault
        for fault in faults
    ]
    for seed in SEEDS:
        schedule = Schedule(
            seed, setup, faults=(*NODE_1_IS_KILLED_AND_CUT_OFF, *changed), until=70.0
        )
        outcome = run(schedule)
        assert outcome.failure is None
        assert outcome.went_on_without(2, lost=1, after=9.0)
