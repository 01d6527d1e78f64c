"""Tests for nodes behind a proxy or NAT.

A proxy acknowledges everything that the arbitrator sends, even when the node is off.
"""

from dataclasses import replace

import pytest

from tests.support.hypothesis_examples import scale_examples
from tests.support.samples.regression_schedules import REGRESSION_SCHEDULES
from thirdvote.sim.faults import run
from thirdvote.sim.generate import DaemonMix, Overrides, draw
from thirdvote.sim.invariants import MAX_OVERLAP_S
from thirdvote.sim.schedule import HangDaemon, PowerCut, Schedule, Setup, Split

PROXY = Setup(through_proxy=True)
NAT = Setup(behind_nat=True)
REPORTED_DIRECT = {"has_reported_timeouts": True, "has_reported_no_proxy": True}
FAULT_AT_S = 20.0


@pytest.mark.parametrize(("timeout_ms", "within_s"), [(1_250, 4.0), (10_000, 17.0)])
def test_power_cut_is_not_mistaken_for_hung_daemon(timeout_ms, within_s):
    setup = replace(PROXY, timeout_ms=timeout_ms)
    power_cut = PowerCut(at=FAULT_AT_S, host=2)

    for seed in range(5):
        outcome = run(Schedule(seed, setup, faults=(power_cut,), until=FAULT_AT_S + 20.0))

        failover_at = outcome.went_on_without(1, lost=2, after=FAULT_AT_S)
        assert outcome.failure is None
        assert failover_at is not None
        assert failover_at < FAULT_AT_S + within_s


@pytest.mark.parametrize(
    ("setup", "has_overlap"),
    [
        (Setup(), False),
        (PROXY, True),
        (NAT, True),
        (replace(NAT, **REPORTED_DIRECT), False),
        (replace(PROXY, **REPORTED_DIRECT), False),
    ],
    ids=["direct", "proxy", "NAT", "reported NAT", "proxy reported as NAT"],
)
def test_hung_daemon_in_split_overlaps_only_if_proxied(setup, has_overlap):
    """docs/guarantees.md lists this overlap as an exception.

    It occurs behind a proxy or NAT, unless the cluster reported that it has no proxy.
    """
    split = Split(at=FAULT_AT_S, sides=((1,), (2,)))
    hang = HangDaemon(at=FAULT_AT_S + 1.0, node=1, seconds=60.0)

    outcome = run(Schedule(seed=1, setup=setup, faults=(split, hang), until=FAULT_AT_S + 40.0))

    assert outcome.failure is None
    assert (outcome.measurements.excused_overlap_s > MAX_OVERLAP_S) == has_overlap


@pytest.mark.slow
@pytest.mark.parametrize(
    "connection_options",
    [
        {"through_proxy": True},
        {"behind_nat": True, **REPORTED_DIRECT},
        {"through_proxy": True, **REPORTED_DIRECT},
    ],
    ids=["proxy", "reported NAT", "proxy reported as NAT"],
)
def test_invariants_hold_behind_proxy_or_nat(connection_options):
    random_schedules = [
        draw(seed, Overrides(daemons=DaemonMix.ANY)) for seed in range(scale_examples(150))
    ]
    for schedule in (*random_schedules, *REGRESSION_SCHEDULES.values()):
        outcome = run(replace(schedule, setup=replace(schedule.setup, **connection_options)))
        assert outcome.failure is None, schedule
