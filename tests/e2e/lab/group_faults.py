"""Injects faults into a group of arbitrators, and measures the effect on their cluster."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from tests.e2e.lab.fleet import MAX_ATTEMPTS, has_corosync_stalled
from tests.e2e.lab.group import ETCD_CLIENT_PORT, GroupCluster, Host, query_arbitrator, wait
from tests.e2e.lab.leader_monitor import LeaderMonitor
from tests.e2e.lab.scene import (
    find_quorate_partition,
    is_only_quorate_partition,
    time_until_stable,
    wait_until_stable,
)
from tests.e2e.lab.watch import OVERLAP_RESOLUTION_S, Change
from thirdvote.extras.group import etcd_operations

# A change of leader takes 9 s. A stock daemon may then need 16 s to notice, and 8 s for each
# address that does not respond.
FAILOVER_TIMEOUT_S = 180.0

# The situations that the nodes can be in when the fault occurs.
TOGETHER = "together"
APART = "apart before"
SPLITTING = "apart at that moment"
ALONE = "one without power"


@dataclass(frozen=True)
class Fault:
    """A fault of a group of arbitrators."""

    name: str
    # Injects the fault, given the cluster and the leader. It may return a term that must still be
    # the current one after the recovery.
    inject: Callable[[GroupCluster, Host], int | None]
    # The situations of the nodes to which the fault applies.
    cases: tuple[str, ...] = (TOGETHER, APART, SPLITTING, ALONE)
    # If only one node reaches the next leader: its ID. It must end up as the only quorate node.
    winner: int | None = None


def _stop(cluster, leader):
    leader.server.stop()


def _kill(cluster, leader):
    leader.server.kill()


def _cut_power(cluster, leader):
    leader.power_off()


def _restart(cluster, leader):
    leader.server.kill()
    leader.start_server()


def _hang(cluster, leader):
    """Suspend the leader until it has a successor, whose term must survive its return."""
    leader.signal(signal.SIGSTOP)
    term = cluster.arbitrator.leader(but=leader).term
    leader.signal(signal.SIGCONT)
    return term


def _cut_from_etcd(cluster, leader):
    leader.block_etcd()


def _cut_from_nodes(cluster, leader):
    cluster.cut([leader], cluster.nodes)


def _break_etcd_majority(cluster, leader):
    """Kill the other two members of etcd, and restart them once the group has no leader."""
    hosts = cluster.arbitrator.hosts
    standbys = [host for host in hosts if host is not leader]
    for host in standbys:
        host.etcd.kill()
    wait(lambda: not any(host.is_leader for host in hosts), "nobody leads")
    for host in standbys:
        host.start_etcd(hosts)


def _depose(cluster, leader):
    """Force an election, and cut the leader off from etcd so that it cannot learn the result."""
    standby = next(host for host in cluster.arbitrator.hosts if host is not leader)
    key = etcd_operations.Group("default").key("leader").decode()
    endpoint = f"http://{standby.address}:{ETCD_CLIENT_PORT}"
    options = ("--endpoints", endpoint, "--command-timeout", "60s")
    assert standby.run("etcdctl", *options, "del", key).strip() == "1"
    leader.block_etcd()


def _give_each_node_a_leader(cluster, leader):
    """Cause two leaders for some seconds. Node 1 reaches only the old one, node 2 only the new."""
    node1, node2 = cluster.nodes
    cluster.cut([node1], [host for host in cluster.arbitrator.hosts if host is not leader])
    cluster.cut([node2], [leader])
    _depose(cluster, leader)


def _swap_nodes(cluster, leader):
    """Isolate node 1, which was running alone, power off the leader, and boot node 2."""
    node1, node2 = cluster.nodes
    cluster.cut([node1], [node2, *cluster.arbitrator.hosts])
    leader.power_off()
    cluster.start_node(node2)


STOPPED = Fault("the leader is stopped", _stop)
KILLED = Fault("the leader is killed", _kill)
RESTART = Fault("the leader is killed and starts again", _restart)
POWER = Fault("the leader's machine loses power", _cut_power)
HANGS = Fault("the leader hangs until another one leads", _hang)
NO_ETCD = Fault("the leader is cut from etcd", _cut_from_etcd)
NO_NODES = Fault("the leader is cut from the nodes", _cut_from_nodes)
NO_MAJORITY = Fault("etcd has no majority until nobody leads", _break_etcd_majority)
DEPOSED = Fault("two leaders: the key of one is deleted, and it is cut from etcd", _depose)
DIVIDED = Fault(
    "two leaders, and each node reaches another one",
    _give_each_node_a_leader,
    cases=(APART, SPLITTING),
    winner=2,
)
SWAPPED = Fault(
    "the leader and the node with the vote are lost, and the other node comes back",
    _swap_nodes,
    cases=(ALONE,),
    winner=2,
)
FAULTS = (
    STOPPED,
    KILLED,
    RESTART,
    POWER,
    HANGS,
    NO_ETCD,
    NO_NODES,
    NO_MAJORITY,
    DEPOSED,
    DIVIDED,
    SWAPPED,
)


def _leave_together(cluster):
    return cluster.all_votes


def _split_and_wait(cluster):
    node1, node2 = cluster.nodes
    cluster.cut([node1], [node2])
    cluster.watch.wait(find_quorate_partition, FAILOVER_TIMEOUT_S, "one side has quorum")
    return find_quorate_partition


def _split_without_waiting(cluster):
    node1, node2 = cluster.nodes
    cluster.cut([node1], [node2])
    return find_quorate_partition


def leave_node_1_alone(cluster):
    """Cut the power of node 2, and wait until node 1 is quorate alone."""
    cluster.cut_power(cluster.node(2))
    cluster.watch.wait(find_quorate_partition, FAILOVER_TIMEOUT_S, "node 1 goes on alone")
    return find_quorate_partition


# Each function sets up a situation, and returns the condition that must hold after the fault.
SETUP_BY_SITUATION = {
    TOGETHER: _leave_together,
    APART: _split_and_wait,
    SPLITTING: _split_without_waiting,
    ALONE: leave_node_1_alone,
}


@dataclass(frozen=True)
class Outcome:
    """The measurements for one fault."""

    # From the fault until all votes, or one partition's quorum, were back for good. It is 0 if
    # they were never lost.
    recovery_s: float
    overlap_s: float
    # The states in which a node was inquorate although the nodes were together.
    lost: tuple[Change, ...]
    evidence: str
    # The longest time for which the arbitrators disagreed about the leader.
    contradicted_s: float = 0.0

    def expect_safe(self):
        assert self.is_safe, f"{self}\n{self.evidence}"
        return self

    @property
    def is_safe(self):
        return self.overlap_s <= OVERLAP_RESOLUTION_S and not self.lost


def observe(cluster, fault, nodes):
    """Inject a fault with the nodes in the situation `nodes`, and return the `Outcome`.

    The cluster has all votes before and afterwards. An unsafe run is repeated if a Corosync got no
    CPU time for so long that its peer considered it dead, because that is a different fault.
    """
    for _ in range(MAX_ATTEMPTS):
        start = time.time()
        with LeaderMonitor(cluster.arbitrator.hosts) as monitor:
            outcome = _observe_once(cluster, fault, nodes)
        seconds, claims = monitor.longest_disagreement
        outcome = replace(outcome, contradicted_s=seconds, evidence=f"{claims}\n{outcome.evidence}")
        if outcome.is_safe or not has_corosync_stalled(cluster, start):
            break
    return outcome


def _observe_once(cluster, fault, situation):
    watch = cluster.watch
    start = time.monotonic()
    is_recovered = SETUP_BY_SITUATION[situation](cluster)
    # Look up the leader only now. On a busy host, etcd stalls at times, and the leader changes.
    leader = cluster.arbitrator.leader()
    if fault.winner is not None:
        is_recovered = partial(is_only_quorate_partition, partition=frozenset({fault.winner}))

    fault_at = time.monotonic()
    term = fault.inject(cluster, leader)

    node_ids = {
        node.number for node in cluster.nodes if node.on and fault.winner in (None, node.number)
    }
    wait(
        lambda: _have_reconnected(cluster, node_ids, since=fault_at),
        f"nodes {node_ids} have found an arbitrator again",
        FAILOVER_TIMEOUT_S,
    )
    wait_until_stable(watch, is_recovered, FAILOVER_TIMEOUT_S, "votes as they have to be")
    recovery_s = time_until_stable(watch.changes(fault_at), fault_at, is_recovered) or 0.0
    assert term is None or cluster.arbitrator.leader().term == term, "the leader has changed again"

    cluster.restore()
    quorum_losses = []
    if situation == TOGETHER:
        for node in cluster.nodes:
            quorum_losses += watch.lost_quorum(node.number, start)
    return Outcome(recovery_s, watch.overlap(start), tuple(quorum_losses), cluster.evidence())


def _have_reconnected(cluster, node_ids, since):
    """Return whether all these nodes have connected to one arbitrator after the time `since`."""
    for host in cluster.arbitrator.hosts:
        elapsed_s = time.monotonic() - since
        snapshot = query_arbitrator(host, "snapshot")
        clusters = snapshot["clusters"] if snapshot else ()
        nodes = [node for cluster_status in clusters for node in cluster_status["nodes"]]
        if node_ids <= {node["node"] for node in nodes if node["connected_for_s"] < elapsed_s}:
            return True
    return False
