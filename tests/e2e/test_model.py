"""Tests that compare the simulator's nodes with real ones.

After the same fault at the same point of a heartbeat, both must lose quorum at the same time.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import pytest

from tests.e2e.lab.arbitrator import WITHOUT_HA_GUESTS, ThirdvoteArbitrator
from tests.e2e.lab.echo_timing import next_echo_time, sleep_until
from tests.e2e.lab.faults import NODE_1_WINS, NODE_2_WINS, hang_daemon, kill_daemon
from tests.e2e.lab.fleet import Plan, run_in_parallel
from tests.e2e.lab.scene import Fault, Scene
from tests.e2e.lab.settings import Settings
from thirdvote.sim.faults import run
from thirdvote.sim.schedule import Fault as SimulatedFault
from thirdvote.sim.schedule import HangDaemon, KillDaemon, Schedule, Setup, Split

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

HEARTBEAT_S = 8.0
# After this many heartbeats, both the real and the simulated arbitrator delay their echo replies.
HEARTBEATS_BEFORE = 3

TOLERANCE_S = 0.3
SEEDS = range(20)
# How long the simulation continues after the last fault.
QUIET_S = 45.0

SETTINGS = Settings()
SETUP = Setup(token_ms=SETTINGS.token_ms)

# In the simulator's partitions, the arbitrator has this ID.
SIMULATED_ARBITRATOR = 0

JOIN_TRACE_PATTERN = re.compile(r"^ *([0-9.]+) +arbitrator +joined node 1:", re.MULTILINE)


@dataclass(frozen=True)
class Step:
    """A fault in its real and simulated form, `at` seconds after an echo of node 1 was due."""

    at: float
    real: Callable[[Scene], None]
    simulated: Callable[[float], SimulatedFault]


@dataclass(frozen=True)
class Case:
    """A series of faults, after which the node `loser` must lose quorum."""

    name: str
    loser: int
    steps: tuple[Step, ...]


def split(at):
    return Step(
        at,
        real=lambda scene: scene.split((1,), (2,)),
        simulated=lambda when: Split(when, ((1,), (2,))),
    )


def isolate(at):
    """Cut node 1 off from node 2 and from the arbitrator."""
    partitions = ((1,), (SIMULATED_ARBITRATOR, 2))
    return Step(
        at, real=lambda scene: scene.isolate(1), simulated=lambda when: Split(when, partitions)
    )


def kill(at):
    """Kill the daemon of node 1."""
    return Step(at, real=kill_daemon(1), simulated=lambda when: KillDaemon(when, 1))


def hang(at):
    """Suspend the daemon of node 1."""
    return Step(at, real=hang_daemon(1), simulated=lambda when: HangDaemon(when, 1, seconds=100.0))


CASES = (
    Case("node 1 isolated while its echo is not answered yet", loser=1, steps=(isolate(at=3.0),)),
    Case("node 1 isolated when its echo has been answered", loser=1, steps=(isolate(at=7.6),)),
    Case("split", loser=2, steps=(split(at=3.0),)),
    Case("split, then node 1 falls silent", loser=1, steps=(split(at=0.5), isolate(at=11.0))),
    Case(
        "split, then the daemon of node 1 is killed", loser=1, steps=(split(at=0.5), kill(at=10.5))
    ),
    Case("split, then the daemon of node 1 hangs", loser=1, steps=(split(at=0.5), hang(at=10.5))),
    Case(
        "the daemon of node 1 is killed, then split", loser=1, steps=(kill(at=1.5), split(at=2.0))
    ),
)


def real_fault(case):
    """Return a fault that runs the case's steps, and is measured from the last of them."""

    def inject(scene):
        echo_time = next_echo_time(scene, node=1, heartbeats=HEARTBEATS_BEFORE)
        for step in case.steps:
            sleep_until(echo_time + step.at)
            step_time = time.monotonic()
            step.real(scene)
        return step_time

    return Fault(case.name, inject, NODE_2_WINS if case.loser == 1 else NODE_1_WINS)


def simulated_join_time(seed):
    """Return when node 1 first connects to the arbitrator in a simulation with this seed."""
    outcome = run(Schedule(seed, SETUP, faults=(), until=2.0), tracing=True)
    first_join_time, *_ = JOIN_TRACE_PATTERN.findall("\n".join(outcome.trace))
    return float(first_join_time)


def simulated_times(case):
    """Return for each seed the time from the last step until the loser is inquorate."""
    times = []
    for seed in SEEDS:
        echo_time = simulated_join_time(seed) + HEARTBEATS_BEFORE * HEARTBEAT_S
        faults = tuple(step.simulated(echo_time + step.at) for step in case.steps)
        last_fault_at = faults[-1].at
        outcome = run(Schedule(seed, SETUP, faults, until=last_fault_at + QUIET_S))
        assert outcome.failure is None
        inquorate_at = min(outcome.lost_quorum(case.loser, last_fault_at))
        times.append(inquorate_at - last_fault_at)
    return times


@pytest.fixture(scope="module")
def real_results(real_nodes, tmp_path_factory, certificates):
    """The result of each case by name. Each runs on its own cluster."""
    options = ("--log-level", "debug", "--config", WITHOUT_HA_GUESTS)
    create_arbitrator = partial(ThirdvoteArbitrator, options=options)
    plans = [
        Plan(case.name, SETTINGS, nodes=2, kind=create_arbitrator, faults=(real_fault(case),))
        for case in CASES
    ]
    results = run_in_parallel(plans, tmp_path_factory.mktemp("model"), certificates=certificates)
    return {result.plan.name: result for result in results}


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_real_and_simulated_nodes_lose_quorum_together(real_results, case):
    outcome = real_results[case.name].expect_safe()
    real_s = outcome.gave_up_s[case.loser]
    simulated = simulated_times(case)

    print(
        f"{case.name}: {real_s:.2f} s on real nodes, "
        f"{min(simulated):.2f} to {max(simulated):.2f} s in the model"
    )
    earliest_s = min(simulated) - TOLERANCE_S
    latest_s = max(simulated) + TOLERANCE_S
    assert earliest_s <= real_s <= latest_s, f"{simulated}\n{outcome.evidence}"
