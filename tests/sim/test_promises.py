"""Tests that the planner correctly predicts which nodes are quorate after the next failure."""

from random import Random

import pytest

from tests.support.hypothesis_examples import scale_examples
from thirdvote.explain.plan.quorum import (
    Failure,
    apply_failure,
    model_cluster,
    quorate_nodes,
)
from thirdvote.sim.faults import inject
from thirdvote.sim.schedule import ARBITRATOR, KillDaemon, PowerCut, Schedule, Setup, Split
from thirdvote.sim.world import World
from thirdvote.types import Algorithm, ClusterName, NodeId

# Each fault is followed by more time than the longest wait for the vote with these timeouts.
FIRST_AT_S = 5.0
SECOND_AT_S = 40.0
END_S = 80.0


def draw_setup(rng):
    algorithm = rng.choice((Algorithm.FFSPLIT, Algorithm.LMS))
    return Setup(
        nodes=rng.choice((2, 2, 3, 4)),
        algorithm=algorithm,
        timeout_ms=1_250,
        sync_timeout_ms=5_000,
        token_coefficient_ms=0,
    )


def draw_fault(rng, nodes):
    """Draw a fault in which a node loses power, its daemon, its peers or the arbitrator."""
    node = rng.choice(nodes)
    rest = tuple(other for other in nodes if other != node)
    return rng.choice(
        (
            PowerCut(at=0.0, host=node),
            KillDaemon(at=0.0, node=node),
            Split(at=0.0, sides=((node,), (ARBITRATOR,))),
            Split(at=0.0, sides=((node,), rest)),
        )
    )


def draw_next_failure(rng, nodes, fault):
    """Draw the next failure, as a pair of a simulator fault and a planner `Failure`.

    A split is not drawn after a split, because the second would replace the first.
    """
    node = rng.choice(nodes)
    failed_nodes = frozenset({NodeId(node)})
    others = frozenset(map(NodeId, nodes)) - {node}
    failures = [
        (PowerCut(at=0.0, host=node), Failure(failed_nodes)),
        (PowerCut(at=0.0, host=ARBITRATOR), Failure(arbitrator_fails=True)),
    ]
    if not isinstance(fault, Split):
        failures.append(
            (Split(at=0.0, sides=((node,), tuple(others))), Failure(parts=(failed_nodes, others)))
        )
    return rng.choice(failures)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.sample("0", "1")
def test_exactly_the_predicted_nodes_are_quorate(seed):
    rng = Random(seed)
    for _ in range(scale_examples(100)):
        setup = draw_setup(rng)
        nodes = tuple(range(1, setup.nodes + 1))
        fault = draw_fault(rng, nodes)
        next_fault, failure = draw_next_failure(rng, nodes, fault)

        schedule = Schedule(
            seed=rng.randrange(1_000), setup=setup, faults=(fault, next_fault), until=END_S
        )
        world = World(schedule)
        world.engine.run(FIRST_AT_S)
        inject(world, fault)
        world.engine.run(SECOND_AT_S)

        # A cluster without a snapshot offers nothing to predict from.
        (name,) = world.arbitrator.state_machine.get_cluster_names() or (ClusterName(b""),)
        snapshot = world.arbitrator.state_machine.snapshot(name, world.engine.now)
        if snapshot is None:
            continue
        plan, state = model_cluster(snapshot)
        predicted = {
            node
            for partition in apply_failure(plan, state, failure).partitions
            for node in quorate_nodes(plan, partition)
        }

        inject(world, next_fault)
        world.engine.run(END_S)
        quorate = {node for node, report in world.reports.latest.items() if report.quorate}
        assert quorate == predicted, (world.schedule, failure)
