"""Generate schedules by mutating those that have failed in the past, and some ties with HA guests.

A bug in the voting rules often has another one nearby.
"""

from dataclasses import replace
from itertools import count
from random import Random

from tests.support.samples.regression_schedules import REGRESSION_SCHEDULES
from tests.support.samples.tie_schedules import TIES
from thirdvote.core.portable.quorum_device import DEFAULT_TOKEN_MS
from thirdvote.sim.generate_faults import draw_fault
from thirdvote.sim.schedule import ChangeSettings, Schedule
from thirdvote.types import Algorithm, TieBreakerMode

CORPUS = (*REGRESSION_SCHEDULES.values(), *(tie.schedule for tie in TIES.values()))

# No fault is injected before this time, by which all nodes have their votes.
EARLIEST_FAULT_S = 2.0

# The probability that a schedule has latencies and phases near their limits.
EXTREME_PROBABILITY = 0.4


def neighbours(first=0):
    """Return an endless, reproducible iterator of mutated schedules."""
    return map(make_neighbour, count(first))


def make_neighbour(seed):
    """Return a schedule from the corpus with one to three mutations."""
    rng = Random(seed)
    schedule = rng.choice(CORPUS)
    # If the arbitrator does not know a long token timeout, two faults may cause an overlap.
    has_token_setting = (
        schedule.setup.has_token_setting or schedule.setup.token_ms > DEFAULT_TOKEN_MS
    )
    setup = replace(
        schedule.setup,
        token_coefficient_ms=0,
        extreme=rng.random() < EXTREME_PROBABILITY,
        has_token_setting=has_token_setting,
    )
    faults = schedule.faults
    for _ in range(rng.choice((1, 1, 2, 3))):
        # None stands for changing a setting instead of the faults.
        (mutate,) = rng.choices(
            (_move_fault, _add_fault, _remove_fault, None), weights=(45, 30, 7, 18)
        )
        if mutate is None:
            setup = _change_setting(rng, setup, faults)
        else:
            faults = mutate(rng, setup, faults)
    faults = tuple(sorted(faults, key=lambda fault: fault.at))
    until = max(schedule.until, faults[-1].at + rng.choice((8.0, 36.0)))
    return Schedule(rng.randrange(1_000_000), setup, faults, round(until, 3))


def _move_fault(rng, setup, faults):
    """Shift one fault in time, either alone or with all later faults."""
    index = rng.randrange(len(faults))
    shift_s = rng.choice((0.05, 0.3, 1.0, 3.0)) * rng.uniform(-1, 1)
    end = rng.choice((index + 1, len(faults)))
    moved = (
        replace(fault, at=round(max(fault.at + shift_s, EARLIEST_FAULT_S), 3))
        for fault in faults[index:end]
    )
    return (*faults[:index], *moved, *faults[end:])


def _add_fault(rng, setup, faults):
    """Add a fault near the time when another one happens or takes effect."""
    delay_s = rng.choice((0.0, 0.05, 0.5, 2.2 * setup.token_s, 4.0)) + rng.uniform(-0.1, 0.3)
    at = max(rng.choice(faults).at + delay_s, EARLIEST_FAULT_S)
    return (*faults, draw_fault(rng, setup, at))


def _remove_fault(rng, setup, faults):
    """Remove one fault, unless it is the only one."""
    index = rng.randrange(len(faults))
    remaining = faults[:index] + faults[index + 1 :]
    return remaining or faults


def _change_setting(rng, setup, faults):
    changes = [
        {"timeout_ms": rng.choice((1_250, 2_500, 10_000))},
        {"heuristics_s": 0.0 if setup.heuristics_s else 0.3},
        {"latency_s": rng.choice((0.0005, 0.03))},
        {"tie_breaker": rng.choice((TieBreakerMode.LOWEST, TieBreakerMode.HIGHEST))},
        {"late_answers": not setup.late_answers},
        {"keep_active_partition": not setup.keep_active_partition},
    ]
    if setup.algorithm is not Algorithm.TWO_NODE_LMS:
        changes.append({"thirdvote_nodes": rng.choice(((), tuple(range(1, setup.nodes + 1))))})
    # A `ChangeSettings` fault could leave the arbitrator with a shorter timeout than the nodes use.
    if not any(isinstance(fault, ChangeSettings) for fault in faults):
        changes.append({"token_ms": rng.choice((1_000, 3_000, 5_000)), "has_token_setting": True})
    return replace(setup, **rng.choice(changes))
