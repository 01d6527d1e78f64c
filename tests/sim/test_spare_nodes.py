"""Tests for stopping and waking a node while other nodes stay off.

Corosync delivers no message in a new ring until all its members have their answer from the
arbitrator. A wait for the nodes that are still off would therefore freeze the running ones.
"""

from itertools import permutations

import pytest

from thirdvote.sim.faults import run
from thirdvote.sim.schedule import PowerOn, Schedule, Setup, Shutdown, Split
from thirdvote.types import Algorithm

pytestmark = pytest.mark.slow

# The time between two shutdowns or starts, as the manual asks for.
STEP_S = 30.0

# How long a woken node stays in its own ring. As on real nodes, its daemon connects meanwhile.
ALONE_S = 3.0

# Rings merge within 1.5 s. The rest is for the vote.
MAX_JOIN_S = 2.5

# A node needs half a second to shut down, and the others then wait for their token.
MAX_SHUTDOWN_S = 4.0

# The number of nodes, the algorithm, and the spare nodes in the order of their shutdown.
CLUSTERS = [
    (4, Algorithm.FFSPLIT, (4, 3)),
    (5, Algorithm.FFSPLIT, (5, 4)),
    (5, Algorithm.LMS, (5, 4, 3)),
    (6, Algorithm.FFSPLIT, (6, 5, 4)),
]


@pytest.mark.parametrize(
    ("nodes", "algorithm", "spares", "wake_order"),
    [
        pytest.param(nodes, algorithm, spares, order, id=f"{nodes} {algorithm.name} {order}")
        for nodes, algorithm, spares in CLUSTERS
        for order in permutations(spares)
    ],
)
def test_woken_node_joins_without_a_wait(nodes, algorithm, spares, wake_order):
    node_ids = range(1, nodes + 1)
    faults = [Shutdown(at=step * STEP_S, node=node) for step, node in enumerate(spares, 1)]
    reachable_at = {}
    for step, node in enumerate(wake_order, len(spares) + 1):
        at = step * STEP_S
        others = tuple(other for other in node_ids if other != node)
        reachable_at[node] = at + ALONE_S
        faults += [PowerOn(at, node), Split(at, ((node,), others)), Split(reachable_at[node])]
    setup = Setup(nodes=nodes, algorithm=algorithm, token_ms=3_000)

    outcome = run(Schedule(seed=0, setup=setup, faults=tuple(faults), until=faults[-1].at + STEP_S))

    assert outcome.failure is None
    woken_at = min(reachable_at.values()) - ALONE_S
    for node in set(node_ids) - set(spares):
        assert outcome.lost_quorum(node, after=woken_at) == []
        for spare, at in reachable_at.items():
            assert find_join_time(outcome, node, spare, after=at) < at + MAX_JOIN_S


@pytest.mark.parametrize("timeout_ms", [2_500, 10_000])
@pytest.mark.parametrize(("nodes", "algorithm", "spares"), CLUSTERS)
def test_shutdowns_30_s_apart_stall_no_node(nodes, algorithm, spares, timeout_ms):
    # A stop just before a heartbeat looks like a failure. The added second keeps clear of them.
    faults = [Shutdown(at=step * STEP_S + 1, node=node) for step, node in enumerate(spares, 1)]
    setup = Setup(nodes=nodes, algorithm=algorithm, token_ms=3_000, timeout_ms=timeout_ms)

    outcome = run(Schedule(seed=0, setup=setup, faults=tuple(faults), until=faults[-1].at + STEP_S))

    assert outcome.failure is None
    for fault in faults:
        continued_at = outcome.went_on_without(1, lost=fault.node, after=fault.at)
        assert continued_at < fault.at + MAX_SHUTDOWN_S


def find_join_time(outcome, node, spare, after):
    """Return when the node first reported quorum in a ring with the spare node."""
    return min(
        change.at
        for change in outcome.changes
        if change.node == node and change.at > after
        if change.report.quorate and spare in change.report.members
    )
