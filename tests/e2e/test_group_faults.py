"""Tests for leader failures in a group of three arbitrators, with real Corosync nodes.

Each arbitrator has its own machine and etcd member. `python -m tests.stress.faults.group` runs
every combination of fault and cluster state.
"""

import json
import time

import pytest

from tests.e2e.lab.group import Group, running_group, wait
from tests.e2e.lab.group_faults import (
    ALONE,
    APART,
    DIVIDED,
    HANGS,
    KILLED,
    POWER,
    STOPPED,
    TOGETHER,
    leave_node_1_alone,
    observe,
)
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from tests.support.servers.etcd import needs_etcd
from thirdvote.types import LONE_LEASE_MS

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), needs_etcd]

# Node 1 runs our daemon, and node 2 runs Debian's.
SETTINGS = Settings(token_ms=QUICK_TOKEN_MS, own_daemons=frozenset({1}))


@pytest.fixture(scope="module")
def cluster(real_nodes, tmp_path_factory):
    with running_group(SETTINGS, tmp_path_factory.mktemp("arbitrators")) as running:
        yield running


@pytest.mark.parametrize(
    ("fault", "cluster_state"),
    [
        pytest.param(POWER, TOGETHER, id="power"),
        pytest.param(HANGS, APART, id="hangs"),
        pytest.param(DIVIDED, APART, id="divided"),
        pytest.param(STOPPED, TOGETHER, id="stopped"),
        pytest.param(KILLED, ALONE, id="killed"),
    ],
)
def test_leader_failure_causes_no_overlap(cluster, fault, cluster_state):
    """Each new leader decides on the basis of its predecessor's ledger."""
    outcome = observe(cluster, fault, cluster_state).expect_safe()
    print(f"{fault.name}, nodes {cluster_state}: votes resumed after {outcome.recovery_s:.1f} s")


class SingleAddressGroup(Group):
    """A group with only its first address in corosync.conf. Nodes learn the others from it."""

    @property
    def address(self):
        return self.hosts[0].address


def test_lone_survivor_keeps_quorum(real_nodes, tmp_path):
    settings = Settings(token_ms=QUICK_TOKEN_MS, own_daemons=frozenset({1, 2}))
    lease_s = LONE_LEASE_MS / 1_000
    with running_group(settings, tmp_path, SingleAddressGroup) as cluster:
        node = cluster.node(1)
        group = cluster.arbitrator
        arbitrators_file = node.folder / "lib" / "thirdvote-node" / "arbitrators.json"
        log = node.logs / "qdevice.log"

        def knows_all_arbitrators():
            if not arbitrators_file.exists():
                return False
            return len(json.loads(arbitrators_file.read_text())["arbitrators"]) == len(group.hosts)

        wait(knows_all_arbitrators, "node 1 knows all arbitrators")
        leave_node_1_alone(cluster)
        wait(
            lambda: f"lasts for {lease_s:g} s" in log.read_text(),
            "node 1 has the lease of a lone node",
        )

        leader = group.leader()
        killed_at = time.monotonic()
        leader.server.kill()
        new_leader = group.leader(but=leader)
        wait(
            lambda: f"connected to the arbitrator at {new_leader.address}:" in log.read_text(),
            "node 1 has found the next arbitrator",
        )
        print(f"connected again after {time.monotonic() - killed_at:.1f} s")

        # On a busy machine, the failover may outlast the lease. Quorum must not end before that.
        time.sleep(max(0.0, killed_at + lease_s + 1.0 - time.monotonic()))
        loss_times_s = [change.at - killed_at for change in cluster.watch.lost_quorum(1, killed_at)]
        assert all(seconds > lease_s - 1.0 for seconds in loss_times_s)
