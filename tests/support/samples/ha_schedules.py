"""Random schedules for the usual Proxmox VE set-ups, long enough for HA to move a guest."""

from dataclasses import replace
from random import Random

from tests.support.ha_model import USUAL_SETUPS, with_aftermath
from thirdvote.sim.generate import Overrides, draw
from thirdvote.sim.schedule import (
    ARBITRATOR,
    ChangeSettings,
    HangArbitrator,
    HangDaemon,
    KillArbitrator,
    KillDaemon,
    PowerCut,
    Schedule,
    Split,
    StopDaemon,
)
from thirdvote.types import Algorithm

# By this time, the half with the vote has taken over the other half's guest. In a healthy cluster,
# the nodes have been in contact for so long that the first half minute of a split is exempt.
HISTORY_S = 200.0

MAX_REUNIONS = 4

# Each duration is drawn below one of these limits, so that short ones are common.
DURATION_LIMITS_S = (3.0, 8.0, 25.0)

OTHER_FAULT_PROBABILITY = 0.3


def draw_usual(seed):
    """Draw the simulator's own faults, and start them after minutes of health or of an outage."""
    rng = Random(f"history of {seed}")
    setup = rng.choice(USUAL_SETUPS)
    overrides = Overrides(algorithm=Algorithm.FFSPLIT, timeout_ms=setup.timeout_ms, nodes=2)
    faults = [
        replace(fault, at=round(fault.at + HISTORY_S, 3))
        for fault in draw(seed, overrides).faults
        if not isinstance(fault, ChangeSettings)
    ]
    history = rng.choice(((), (Split(5.0, ((1,), (2,))),), (Split(5.0, ((1,), (2, ARBITRATOR))),)))
    return with_aftermath(Schedule(seed, setup, (*history, *faults), until=HISTORY_S))


def draw_flapping(seed):
    """Draw links that flap after one half of the cluster has run alone."""
    rng = Random(seed)
    nodes = rng.choice((2, 2, 2, 4))
    halves = [tuple(range(1, nodes // 2 + 1)), tuple(range(nodes // 2 + 1, nodes + 1))]
    stale, current = rng.sample(halves, 2)
    reunions = ((), (), (stale + current, (ARBITRATOR,)))
    splits = ((stale, current), ((*stale, ARBITRATOR), current), (stale, (*current, ARBITRATOR)))

    faults = [Split(5.0, (stale, (*current, ARBITRATOR))), Split(30.0, rng.choice(splits[::2]))]
    at = HISTORY_S
    for _ in range(rng.randint(1, MAX_REUNIONS)):
        for choices in (reunions, splits):
            faults.append(Split(round(at, 3), rng.choice(choices)))
            at += rng.choice(DURATION_LIMITS_S) * rng.random()
    if rng.random() < OTHER_FAULT_PROBABILITY:
        other_at = round(rng.uniform(HISTORY_S, at), 3)
        faults.append(_draw_other_fault(rng, other_at, rng.randint(1, nodes)))

    setup = replace(rng.choice(USUAL_SETUPS), nodes=nodes)
    by_time = tuple(sorted(faults, key=lambda fault: fault.at))
    return with_aftermath(Schedule(seed, setup, by_time, until=at))


def _draw_other_fault(rng, at, node):
    return rng.choice(
        (
            KillArbitrator(at, restart_s=2.0),
            HangArbitrator(at, seconds=4.0),
            HangDaemon(at, node, seconds=15.0),
            KillDaemon(at, node, restart_s=0.6),
            StopDaemon(at, node, restart_s=rng.choice((0.6, 20.0))),
            PowerCut(at, node),
        )
    )
