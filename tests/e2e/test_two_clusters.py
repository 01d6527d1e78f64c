"""Tests for two clusters with the same name at one arbitrator, as crmsh creates them.

The second cluster must never replace a node of the first.
"""

import os
import re
import shutil
import time
from pathlib import Path

import pytest

from tests.e2e.lab.arbitrator import SERVER_UNDER_TEST
from tests.e2e.lab.node import Node, corosync_conf
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        SERVER_UNDER_TEST == "stock", reason="corosync-qnetd lets the second cluster in"
    ),
]

SETTINGS = Settings(cluster_name="hacluster", token_ms=QUICK_TOKEN_MS)
NODES = 2

# The stock daemon retries every few seconds.
RETRY_WAIT_S = 12.0


@pytest.fixture
def other_nodes(cluster, tmp_path):
    """A second cluster with the same node IDs, and its own certificate for the same name."""
    nodes = [Node(cluster.switch, number, tmp_path / f"n{number}") for number in (3, 4)]
    try:
        conf = corosync_conf(SETTINGS, nodes, cluster.arbitrator.address, version=1)
        conf = conf.replace("nodeid: 3", "nodeid: 1").replace("nodeid: 4", "nodeid: 2")
        authkey = os.urandom(256)
        for node in nodes:
            node.power_on()
            node.configure(conf, authkey)
        enroll(nodes, cluster.arbitrator)
        for node in nodes:
            node.start_corosync()
        for node in nodes:
            wait_for_quorumtool(node, r"Nodes: +2")
        yield nodes
    finally:
        for node in nodes:
            node.end()


def wait_for_quorumtool(node, pattern):
    deadline = time.monotonic() + 60
    while not re.search(pattern, node.quorumtool()):
        assert time.monotonic() < deadline, f"{pattern}: {node.quorumtool()}"
        time.sleep(0.5)


def copy_to(machine, path):
    return Path(shutil.copy(path, machine.folder))


def enroll(nodes, arbitrator):
    """Issue a certificate from the arbitrator's existing CA, and install it on both nodes."""
    first, second = nodes
    for node in nodes:
        node.certutil("-i", "-c", copy_to(node, arbitrator.authority / "qnetd-cacert.crt"))
    first.certutil("-r", "-n", SETTINGS.cluster_name)
    request = copy_to(arbitrator, first.database / "qdevice-net-node.crq")
    certificate = arbitrator.sign(request, SETTINGS.cluster_name)
    first.certutil("-M", "-c", copy_to(first, certificate))
    second.certutil("-m", "-c", copy_to(second, first.database / "qdevice-net-node.p12"))


def test_first_cluster_keeps_its_vote(cluster, other_nodes):
    for node in other_nodes:
        node.start_qdevice()
    time.sleep(RETRY_WAIT_S)

    # The second cluster must not get in even when a node ID becomes free.
    cluster.cut_power(cluster.node(1))
    cluster.watch.wait(lambda states: states[2].is_quorate_alone, 60, "node 2 is quorate alone")
    alone_since = time.monotonic()
    time.sleep(2 * RETRY_WAIT_S)

    assert cluster.watch.lost_quorum(2, alone_since) == []
    log = (cluster.arbitrator.logs / "qnetd.log").read_text()
    rejections = re.findall(r"refused: .*10\.91\.0\.[34].*another cluster with the same name", log)
    assert len(rejections) > 2
    connected_clients = cluster.arbitrator.qnetd_tool("-l", "-v")
    for node in other_nodes:
        assert node.address not in connected_clients
    cluster.restore()


def test_second_cluster_gets_vote_after_first_disconnects(cluster, other_nodes):
    for node in cluster.nodes:
        node.stop_qdevice()
    for node in other_nodes:
        node.start_qdevice()
    wait_for_quorumtool(other_nodes[0], r"Total votes: +3")
    for node in other_nodes:
        node.stop_qdevice()
