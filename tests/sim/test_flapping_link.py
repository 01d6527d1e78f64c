"""Tests that one bad link leaves no healthy node waiting for a person, after the pasted command.

The simulator's `wait` invariant excuses a node that the arbitrator considers stale. Here, the
faults alone say who must have quorum in the end: every node that is not cut off.

With the heartbeat that `pvecm` sets, the arbitrator misses some outages. That is a listed limit.
"""

from random import Random

import pytest

from tests.support.ha_model import PASTED_SETUP, run_with_guest, with_aftermath
from tests.support.hypothesis_examples import scale_examples
from thirdvote.core.voting.holder_registry import HolderRegistry
from thirdvote.sim.schedule import ARBITRATOR, Schedule, Split

NODES = (1, 2)
HOSTS = (ARBITRATOR, *NODES)

# The rule for HA guests treats nodes differently once they have been in contact for three minutes.
HEALTHY_S = 200.0

# On real nodes, Corosync's link returns this much later than TCP, so an outage of 5 s causes a
# split. The simulated Corosync has no such delay.
COROSYNC_LAG_RANGE_S = (1.2, 2.2)

# After a repair, this is enough to get three votes, and for the 20 s that the manual asks for.
RECOVERY_S = 30.0

# A node that has no quorum this long after the last fault waits for a person.
MAX_WAIT_S = 45.0


def build_schedule(seed, host, is_repaired):
    """Let one host's link flap. It then dies, or it is repaired and another one dies later."""
    rng = Random(seed)
    at = HEALTHY_S + rng.uniform(0.0, PASTED_SETUP.heartbeat_s)
    faults = []
    for _ in range(rng.randint(1, 3)):
        faults.append(cut_off(host, at))
        at += rng.uniform(3.0, 8.0)
        if host != ARBITRATOR:
            faults.append(Split(at, ((1,), (2,))))
            at += rng.uniform(*COROSYNC_LAG_RANGE_S)
        faults.append(Split(at))
        at += rng.uniform(0.0, 12.0)

    if is_repaired:
        faults.append(cut_off(2 if host == 1 else 1, at + RECOVERY_S))
    else:
        faults.append(cut_off(host, at))
    return with_aftermath(Schedule(seed, PASTED_SETUP, tuple(faults), until=at))


def cut_off(host, at):
    return Split(at, ((host,), tuple(other for other in HOSTS if other != host)))


def find_waiting_nodes(outcome):
    """Return the nodes that the last fault has not cut off, but that are left without quorum."""
    last_fault = outcome.schedule.faults[-1]
    _, healthy_hosts = last_fault.sides
    deadline = last_fault.at + MAX_WAIT_S
    reports = {change.node: change.report for change in outcome.changes if change.at < deadline}
    return [node for node in NODES if node in healthy_hosts and not reports[node].quorate]


@pytest.mark.parametrize("is_repaired", [False, True], ids=["dies", "is repaired"])
@pytest.mark.parametrize("host", HOSTS, ids=["arbitrator", "tie-breaker", "other node"])
def test_healthy_nodes_go_on(host, is_repaired):
    for seed in range(scale_examples(40)):
        outcome = run_with_guest(build_schedule(seed, host, is_repaired))

        assert outcome.failure is None, outcome.schedule
        assert find_waiting_nodes(outcome) == [], outcome.schedule


def test_node_that_stays_stale_is_noticed(monkeypatch):
    monkeypatch.setattr(HolderRegistry, "on_synced", lambda *_: None)

    outcome = run_with_guest(build_schedule(seed=0, host=1, is_repaired=True))

    assert find_waiting_nodes(outcome) == [1]
