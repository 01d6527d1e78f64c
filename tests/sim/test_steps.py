"""Compare the simulated Corosync with measurements of real nodes (bench/steps.py).

Both must take equally long from a ring change to the quorum decision.
"""

import json

import pytest

from bench.measurements import STEPS_PATH
from thirdvote.sim.faults import inject
from thirdvote.sim.schedule import ARBITRATOR, Schedule, Setup, Split
from thirdvote.sim.world import World

MEASURED = json.loads(STEPS_PATH.read_text(encoding="utf-8"))

# Real nodes may be this much slower, because their host was also running other work.
TOLERANCE_S = 0.25


def measure_decision_delay_s(seed, setup):
    """Return the seconds from isolated node 2's new ring until it becomes inquorate."""
    fault = Split(at=20 + seed / 20, sides=((2,), (ARBITRATOR, 1)))
    world = World(Schedule(seed, setup, faults=(fault,), until=100.0))
    world.engine.at(fault.at, lambda: inject(world, fault))
    while world.reports.latest[2].quorate or world.engine.now <= fault.at:
        assert world.failure is None
        assert world.engine.now < 100.0, "node 2 is still quorate"
        world.engine.run(world.engine.now + 1.0)
    ring = world.nodes[2].corosync.ring
    return next(
        change.at - ring.since
        for change in world.changes
        if change.node == 2 and change.at > fault.at
    )


@pytest.mark.parametrize(
    ("token_ms", "timeout_ms"), [(10_000, 1_250), (3_000, 1_250), (3_000, 2_500)]
)
@pytest.mark.sample("3000-2500")
def test_quorum_decision_delay_matches_real_nodes(token_ms, timeout_ms):
    """The lost node decides when the token reaches it."""
    measured = MEASURED[f"token {token_ms}, timeout {timeout_ms}, 2 nodes"]["lost"]
    simulated = [
        measure_decision_delay_s(seed, Setup(token_ms=token_ms, timeout_ms=timeout_ms))
        for seed in range(60)
    ]

    def is_reproduced(measured_s):
        excesses_s = (measured_s - simulated_s for simulated_s in simulated)
        # Real nodes may also appear up to 10 ms faster.
        return any(0 <= excess_s + 0.01 <= TOLERANCE_S for excess_s in excesses_s)

    outliers = sorted(seconds for seconds in measured if not is_reproduced(seconds))
    reproduced = len(measured) - len(outliers)
    assert reproduced >= 0.95 * len(measured), f"{outliers} are not in {sorted(simulated)}"
