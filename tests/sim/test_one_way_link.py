"""A node can receive but not send, so it forms its ring late, and its daemon is dead as well."""

from dataclasses import replace

import pytest

from tests.support.ha_model import PASTED_SETUP, PVECM_SETUP
from thirdvote.sim.faults import run
from thirdvote.sim.invariants import MAX_OVERLAP_S
from thirdvote.sim.schedule import HangDaemon, KillDaemon, OneWayLoss, Schedule, Setup

LOSS_AT = 30.0

SBD_SETUP = Setup(
    timeout_ms=1_250, sync_timeout_ms=5_000, token_ms=3_000, has_sync_timeout_setting=False
)
SETUPS = {
    "pasted": PASTED_SETUP,
    "pvecm": PVECM_SETUP,
    "sbd": SBD_SETUP,
    "own daemon": replace(PVECM_SETUP, thirdvote_nodes=(1, 2)),
}

# From the loss until the daemon dies. The survivor forms its ring after about 6.4 s, and the other
# node after 9.4 s.
DELAYS_S = (-20.0, 1.0, 5.0, 7.5, 9.0)

# The survivor's HA watchdog can end it if Corosync stalls for longer.
MAX_HA_STALL_S = 50.0


def kill(at):
    return KillDaemon(at, node=2)


def hang(at):
    return HangDaemon(at, node=2, seconds=100.0)


def run_with_dead_daemon(setup, make_fault, delay_s, *, sender=2, receiver=1):
    faults = (OneWayLoss(LOSS_AT, sender, receiver), make_fault(LOSS_AT + delay_s))
    in_order = tuple(sorted(faults, key=lambda fault: fault.at))
    outcome = run(Schedule(seed=1, setup=setup, faults=in_order, until=LOSS_AT + 55.0))
    assert outcome.failure is None
    return outcome


@pytest.mark.parametrize("setup", SETUPS.values(), ids=SETUPS)
@pytest.mark.parametrize("make_fault", [kill, hang])
@pytest.mark.parametrize("delay_s", DELAYS_S)
@pytest.mark.sample("*-pasted", "9.0-kill-*", "7.5-hang-*")
def test_dead_daemon_causes_no_overlap(setup, make_fault, delay_s):
    outcome = run_with_dead_daemon(setup, make_fault, delay_s)

    assert outcome.measurements.overlap_s <= MAX_OVERLAP_S
    assert outcome.measurements.excused_overlap_s == 0.0
    assert outcome.went_on_without(1, lost=2) is not None


@pytest.mark.parametrize("make_fault", [kill, hang])
def test_survivor_with_sbd_lacks_quorum_only_briefly(make_fault):
    """The shortest usual watchdog timeout is 5 s."""
    outcome = run_with_dead_daemon(SBD_SETUP, make_fault, delay_s=9.0)

    (lost_at,) = outcome.lost_quorum(1)
    assert outcome.went_on_without(1, lost=2) - lost_at < 3.5


@pytest.mark.parametrize("make_fault", [kill, hang])
def test_late_survivor_gets_the_vote_before_ha_resets_it(make_fault):
    """Here it is the survivor that cannot send, so its own ring is late as well."""
    setup = replace(PVECM_SETUP, token_ms=5_000, has_reported_timeouts=True)

    outcome = run_with_dead_daemon(setup, make_fault, delay_s=10.0, sender=1, receiver=2)

    assert outcome.went_on_without(1, lost=2) - LOSS_AT < MAX_HA_STALL_S
