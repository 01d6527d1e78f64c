"""Tests for `thirdvote serve` with a real cluster that is enrolled by hand, as in the manual."""

import json
import signal
import sys
import time

import pytest

from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from tests.support.waiting import poll_until

pytestmark = pytest.mark.slow

# The name contains a space. The stock daemon then requests a TLS server of that name.
NAME = "home lab"


# The bound in docs/guarantees.md for a node that is lost just after its first vote.
LONE_QUORUM_TIMEOUT_S = 40
VOTE_LOSS_TIMEOUT_S = 60
NAME_LOOKUP_TIMEOUT_S = 60


@pytest.fixture(scope="module")
def shared_cluster(real_nodes, tmp_path_factory):
    """Overrides the fixture in conftest.py, whose arbitrator has the stock program names."""
    settings = Settings(cluster_name=NAME, token_ms=QUICK_TOKEN_MS)
    directory = tmp_path_factory.mktemp("serve")
    with running_cluster(settings, 2, ThirdvoteArbitrator, directory) as cluster:
        yield cluster


def test_clusters_shows_both_nodes_and_the_reason(cluster):
    status = get_cluster_status(cluster)
    assert status["name"] == NAME
    assert status["algorithm"] == "ffsplit"
    assert status["missing"] == []
    for number, node in enumerate(status["nodes"], start=1):
        assert node["node"] == number
        assert node["has_vote"] is True
        assert node["tls"] is True
        assert node["certificate_verified"] is True

    listing = cluster.arbitrator.thirdvote("clusters")
    assert "its last report includes the other node" in listing
    assert "2 nodes in 1 cluster" in cluster.arbitrator.thirdvote("status", "--verbose")


def test_clusters_shows_the_missing_node(cluster):
    cluster.cut_power(cluster.node(2))
    cluster.watch.wait(
        lambda now: now[1].is_quorate_alone, LONE_QUORUM_TIMEOUT_S, "node 1 goes on alone"
    )

    status = get_cluster_status(cluster)
    assert status["missing"] == [2]
    assert [(node["node"], node["has_vote"]) for node in status["nodes"]] == [(1, True)]

    cluster.restore()
    assert get_cluster_status(cluster)["missing"] == []


def test_reload_keeps_nodes_connected(cluster):
    start = time.monotonic()
    server = cluster.arbitrator.server
    assert server is not None

    server.signal(signal.SIGHUP)

    cluster.watch.assert_stays(cluster.all_votes, seconds=3, description="all votes")
    assert server.running
    nodes = get_cluster_status(cluster)["nodes"]
    since_reload_s = time.monotonic() - start
    assert min(node["connected_for_s"] for node in nodes) > since_reload_s


@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_arbitrator_restart_keeps_quorum(cluster, signum):
    start = time.monotonic()
    server = cluster.arbitrator.server
    assert server is not None

    server.signal(signum)
    assert server.wait() == (-signum if signum is signal.SIGKILL else 0)
    cluster.watch.wait(
        lambda now: all(state.total_votes == 2 for state in now.values()),
        VOTE_LOSS_TIMEOUT_S,
        "the vote is gone",
    )

    cluster.arbitrator.start_server()
    cluster.wait_all_votes()

    for node in cluster.nodes:
        assert cluster.watch.lost_quorum(node.number, start) == []


def test_shut_down_cluster_is_reported_as_off_not_lost(cluster):
    for node in cluster.nodes:
        cluster.arbitrator.thirdvote("may-be-off", NAME, str(node.number))
    for node in cluster.nodes:
        node.stop_qdevice()
        cluster.cut_power(node)

    assert f"off: {NAME} since 20" in cluster.arbitrator.thirdvote("status")
    listing = cluster.arbitrator.thirdvote("clusters")
    assert f"{NAME}: no node is connected, because the last one was shut down" in listing


def test_stock_nodes_are_named_from_the_hosts_file(cluster, tmp_path):
    """The stock daemon sends no names, and addresses in the file need no DNS query."""
    arbitrator = cluster.arbitrator
    hosts = tmp_path / "hosts"
    hosts.write_text(
        "".join(f"{node.address} pve{node.number}.example.com\n" for node in cluster.nodes),
        encoding="ascii",
    )
    expected = [
        {"node": node.number, "name": f"pve{node.number}", "source": "host"}
        for node in cluster.nodes
    ]

    def get_names():
        command = (sys.executable, "-m", "thirdvote", "name", NAME, "--json")
        # The command fails until a node is connected.
        return json.loads(arbitrator.run(*command, check=False) or "[]")

    arbitrator.run("mount", "--bind", hosts, "/etc/hosts")
    try:
        arbitrator.stop_server()
        arbitrator.start_server()
        poll_until(
            lambda: get_names() == expected,
            "the nodes have names",
            NAME_LOOKUP_TIMEOUT_S,
            interval_s=0.5,
        )
        cluster.wait_all_votes()
    finally:
        arbitrator.run("umount", "/etc/hosts")


def get_cluster_status(cluster):
    (status,) = json.loads(cluster.arbitrator.thirdvote("clusters", "--json"))
    assert isinstance(status, dict)
    return status
