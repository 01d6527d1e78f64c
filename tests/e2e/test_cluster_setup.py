"""Tests for the stock tools' view of a healthy cluster, and for failures of the arbitrator.

The `cluster` fixture in conftest.py builds one cluster from `SETTINGS` and `NODES`.
"""

import re
import signal
import time

import pytest

from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings

pytestmark = pytest.mark.slow

SETTINGS = Settings(cluster_name="office", token_ms=QUICK_TOKEN_MS)
NODES = 2

# A daemon notices a failure when its connection closes, or when an echo gets no reply within two
# heartbeats of 8 s. The rest is a margin.
DETECTION_TIMEOUT_S = 60


def test_both_nodes_have_all_votes(cluster):
    for node in cluster.nodes:
        state = cluster.watch.now[node.number]
        assert state.total_votes == 3
        assert state.expected_votes == 3
        assert state.device is True
        assert state.cast is True


@pytest.mark.parametrize("node_id", [1, 2])
def test_quorumtool_shows_a_working_device(cluster, node_id):
    output = cluster.node(node_id).quorumtool()
    assert re.search(r"^Flags: +Quorate Qdevice *$", output, re.MULTILINE), output
    assert re.search(r"^Total votes: +3$", output, re.MULTILINE), output
    # The device is alive (A), casts its vote (V), and does not use master_wins (NMW).
    device_flags = re.findall(r"^ +\d+ +1 +(\S+) n(\d)", output, re.MULTILINE)
    assert device_flags == [("A,V,NMW", "1"), ("A,V,NMW", "2")], output
    assert re.search(r"^ +0 +1 +Qdevice$", output, re.MULTILINE), output


@pytest.mark.parametrize("node_id", [1, 2])
def test_qdevice_tool_shows_the_connection(cluster, node_id):
    status = parse_fields(cluster.node(node_id).qdevice_tool("-v"))
    assert status["State"] == "Connected"
    assert status["Cluster name"] == "office"
    assert status["QNetd host"] == f"{cluster.arbitrator.address}:5403"
    assert status["Algorithm"] == "Fifty-Fifty split"
    assert status["TLS active"] == "Yes (client certificate sent)"
    assert status["Poll timer running"] == "Yes (cast vote)"
    assert status["Membership node list"] == "1, 2"


def test_qnetd_tool_shows_both_nodes(cluster):
    status = parse_fields(cluster.arbitrator.qnetd_tool("-s"))
    assert status["Connected clients"] == "2"
    assert status["Connected clusters"] == "1"

    listing = cluster.arbitrator.qnetd_tool("-lv")
    assert listing.startswith('Cluster "office":\n')
    assert re.findall(r"Node ID (\d+):", listing) == ["1", "2"]
    assert listing.count("Yes (client certificate verified)") == 2
    assert len(re.findall(r"Vote:\t+\S.*ACK", listing)) == 2
    assert "NACK" not in listing


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGKILL])
def test_arbitrator_restart_keeps_quorum(cluster, signum):
    start = time.monotonic()
    server = cluster.arbitrator.server
    assert server is not None

    server.signal(signum)
    assert server.wait() == (0 if signum is signal.SIGTERM else -signum)
    cluster.watch.wait(
        lambda now: all(state.total_votes == 2 for state in now.values()),
        DETECTION_TIMEOUT_S,
        "the device's vote is gone",
    )

    cluster.arbitrator.start_server()
    cluster.wait_all_votes()

    assert [cluster.watch.lost_quorum(node.number, start) for node in cluster.nodes] == [[], []]


def test_arbitrator_power_cut_keeps_quorum(cluster):
    start = time.monotonic()
    cluster.arbitrator.power_off()
    cluster.watch.wait(
        lambda now: all(state.total_votes == 2 for state in now.values()),
        seconds=30,
        description="the device's vote is gone",
    )
    cluster.restore()

    assert [cluster.watch.lost_quorum(node.number, start) for node in cluster.nodes] == [[], []]


def test_stopped_daemon_unregisters_its_device(cluster):
    assert cluster.node(2).stop_qdevice() == 0
    cluster.watch.wait(
        lambda now: not now[2].device and now[2].total_votes == 2,
        DETECTION_TIMEOUT_S,
        "node 2 has no device",
    )

    # NR means "not registered".
    assert re.search(r"^ +2 +1 +NR n2", cluster.node(1).quorumtool(), re.MULTILINE)
    assert cluster.watch.now[1].quorate
    assert cluster.watch.now[2].quorate
    cluster.restore()


def parse_fields(output):
    """Parse the `Label:<tabs>value` lines of a tool's output."""
    return dict(re.findall(r"^\s*([\w ]+):\t+(.*)$", output, re.MULTILINE))
