"""Tests a split while a node's link is too slow for its daemon to finish connecting.

The daemon's INIT reaches the arbitrator, but the daemon gives up before the reply arrives, and
tries again for ever. These attempts must not keep the vote from the other node.
"""

import time

import pytest

from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.packet_delay import TUN_PATH
from tests.e2e.lab.settings import Settings
from tests.e2e.lab.slow_link import delay_packets
from tests.e2e.lab.watch import OVERLAP_RESOLUTION_S
from tests.support.waiting import poll_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not TUN_PATH.exists(), reason=f"a slow link needs {TUN_PATH}"),
]

SETTINGS = Settings(token_ms=3000, timeout_ms=2500, sync_timeout_ms=12_000)
NODES = 2

# The daemon allows 2 s for connecting. Only the arbitrator's encrypted messages are delayed, and
# the first of them is the reply to INIT. So INIT is always in time, and the reply never is.
REPLY_DELAY_S = 3

# The longest wait is for Corosync's `sync_timeout`. The rest is a margin for a busy machine.
FAILOVER_TIMEOUT_S = 45

# This covers one more attempt: 2 s for connecting, and a sleep of up to 1.8 s.
OBSERVATION_S = 4


@pytest.fixture
def cluster(real_nodes, tmp_path, certificates):
    with running_cluster(SETTINGS, NODES, ThirdvoteArbitrator, tmp_path, certificates) as cluster:
        yield cluster


def count_joins(cluster, node):
    """Return how often the arbitrator has accepted an INIT of the node."""
    log = cluster.arbitrator.server.log.read_text(encoding="utf-8")
    return log.count(f'joined: cluster "{SETTINGS.cluster_name}" node {node.number} ')


def is_only_node_2_quorate(states):
    return states[2].is_quorate_alone and not states[1].quorate


def test_failing_attempts_do_not_block_the_vote(cluster):
    # Node 1 would win the tie if it could connect.
    slow_node = cluster.node(1)
    start = time.monotonic()
    slow_node.stop_qdevice()
    delay_packets(cluster.arbitrator, slow_node, REPLY_DELAY_S, only_encrypted=True)
    earlier_joins = count_joins(cluster, slow_node)
    slow_node.start_qdevice()
    poll_until(lambda: count_joins(cluster, slow_node) >= earlier_joins + 2, "node 1 tries again")

    cluster.switch.partition([slow_node.name], [cluster.node(2).name])
    joins_at_split = count_joins(cluster, slow_node)
    cluster.watch.wait(is_only_node_2_quorate, FAILOVER_TIMEOUT_S, "node 2 goes on alone")

    assert count_joins(cluster, slow_node) >= joins_at_split + 2
    cluster.watch.assert_stays(is_only_node_2_quorate, OBSERVATION_S, "only node 2 is quorate")
    assert cluster.watch.overlap(start) < OVERLAP_RESOLUTION_S
