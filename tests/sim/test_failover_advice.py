"""Tests for the steps that an owner sees during and after an ordinary failover."""

from itertools import groupby

import pytest

from thirdvote.explain.advice.steps import format_list
from thirdvote.explain.health.cluster_health import assess_cluster
from thirdvote.sim.daemon import CLUSTER
from thirdvote.sim.faults import apply
from thirdvote.sim.schedule import PowerCut, Schedule, Setup, Split
from thirdvote.sim.world import World

FAULT_AT = 30.0
WATCH_S = 45.0
LOOK_INTERVAL_S = 0.1

SETUPS = {
    "tuned": Setup(token_ms=3_000, timeout_ms=2_500, has_reported_timeouts=True, ha_guests=True),
    "default timeout": Setup(token_ms=3_000, ha_guests=True),
    "thirdvote node": Setup(token_ms=3_000, thirdvote_nodes=(1, 2), ha_guests=True),
}


def watch_steps(setup, fault, seed):
    """Return each different list of steps that is shown after the fault, in order."""
    world = World(Schedule(seed, setup, (), 0.0))
    world.engine.run(FAULT_AT)
    world.applied.append(fault)
    apply(world, fault)
    shown = []
    for look in range(round(WATCH_S / LOOK_INTERVAL_S)):
        world.engine.run(FAULT_AT + look * LOOK_INTERVAL_S)
        cluster = world.arbitrator.state_machine.snapshot(CLUSTER, world.arbitrator.clock.now())
        shown.append(assess_cluster(cluster).steps)
    return [steps for steps, _ in groupby(shown)]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("name", SETUPS)
@pytest.mark.sample("thirdvote node-2")
def test_three_steps_appear_once_after_a_power_cut(name, seed):
    before, after = watch_steps(SETUPS[name], PowerCut(FAULT_AT, 1), seed)

    assert before == ()
    assert [bool(step.caution) for step in after] == [True, False, False]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("name", SETUPS)
@pytest.mark.sample("tuned-0")
def test_steps_appear_once_after_a_split(name, seed):
    before, *undecided, after = watch_steps(SETUPS[name], Split(FAULT_AT, ((1,), (2,))), seed)

    assert before == ()
    # During the link test, it is not known yet which node goes on. Only the repair is advised.
    assert [len(steps) for steps in undecided] in ([], [1])
    assert "unreplicated changes" in after[0].caution


@pytest.mark.parametrize("has_ha", [True, False])
@pytest.mark.parametrize("fault", [PowerCut(FAULT_AT, 1), Split(FAULT_AT, ((1,), (2,)))])
@pytest.mark.sample("fault0-True", "fault1-False")
def test_only_proxmox_gets_the_rule_for_the_return(fault, has_ha):
    *_, steps = watch_steps(Setup(token_ms=3_000, ha_guests=has_ha), fault, 0)

    assert ("with HA running, for five minutes" in steps[-1].text) == has_ha


def test_steps_after_a_power_cut_have_at_most_115_words():
    *_, steps = watch_steps(SETUPS["tuned"], PowerCut(FAULT_AT, 1), 0)
    text = format_list(steps).replace("node 1", "pve1").replace("node 2", "pve2")
    assert len(text.split()) <= 115
