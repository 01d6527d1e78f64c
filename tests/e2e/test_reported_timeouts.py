"""Tests for what the arbitrator knows after a manual change, with and without nodes' reports."""

import json
import re
import time

import pytest

from tests.e2e.lab.joining import CLUSTER_NAME, joining_lab
from tests.e2e.lab.pasting import paste
from tests.e2e.lab.scene import ARBITRATOR
from tests.e2e.lab.second_link import add_second_link, count_links
from tests.e2e.lab.watch import OVERLAP_RESOLUTION_S, Watch

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

FAILOVER_TIMEOUT_S = 120

# The script reports a link's new state after this many runs.
LINK_SAMPLES = 3


@pytest.fixture
def lab(real_nodes, tmp_path):
    """A cluster with `token: 1000`."""
    with joining_lab(tmp_path) as lab:
        yield lab


@pytest.fixture
def watch(lab):
    watch = Watch()
    for node in lab.nodes:
        watch.add(node.number, node)
    yield watch
    watch.end()


def cluster_status(lab):
    (cluster,) = json.loads(lab.arbitrator.thirdvote("clusters", CLUSTER_NAME, "--json"))
    return cluster


def failover_bounds(lab):
    return cluster_status(lab)["bounds"]


def set_token_timeout(lab, token_ms):
    """Edit corosync.conf as a user would, and wait until Corosync uses the new timeout."""
    for node in lab.nodes:
        conf = re.sub(r"token: \d+", f"token: {token_ms}", node.conf)
        conf = re.sub(r"(?<=config_version: )\d+", lambda match: str(int(match[0]) + 1), conf)
        (node.etc / "corosync.conf").write_text(conf)
    lab.nodes[0].reload()

    def is_applied(node):
        return f"= {token_ms}\n" in node.run("corosync-cmapctl", "-g", "runtime.config.totem.token")

    lab.wait(lambda: all(map(is_applied, lab.nodes)), "the new token timeout applies")


def wait_for_all_votes(lab):
    lab.wait(lambda: all(node.quorum.total_votes == 3 for node in lab.nodes), "all votes are back")


def measure_failover(lab, watch):
    """Isolate node 2, check for overlap, heal the network, and return the failover time."""
    start = time.monotonic()
    lab.switch.partition(["n2"], ["n1", ARBITRATOR])
    quorate_at = watch.wait(
        lambda states: states[1].is_quorate_alone, FAILOVER_TIMEOUT_S, "node 1 is quorate alone"
    )
    watch.wait(lambda states: not states[2].quorate, FAILOVER_TIMEOUT_S, "node 2 is inquorate")
    overlap = watch.overlap(start)
    assert overlap <= OVERLAP_RESOLUTION_S, f"both had quorum for {overlap:.2f} s"
    lab.switch.heal()
    wait_for_all_votes(lab)
    return quorate_at - start


def test_manually_raised_token_causes_no_overlap(lab, watch):
    # Joining reports the timeouts, so the arbitrator has to assume nothing.
    result = paste(lab, lab.token(), "--yes")
    assert result.status == 0, result.output
    original_bounds = failover_bounds(lab)
    original_forecast_s = original_bounds["after_failure_s"]
    assert original_bounds["assumed_token_ms"] is None
    failover_s = measure_failover(lab, watch)
    print(f"token 1000: failover in {failover_s:.1f} s, forecast {original_forecast_s:.1f} s")

    # The lab's timer never reports the change, and a restarted arbitrator keeps the old timeouts.
    set_token_timeout(lab, 5_000)
    lab.arbitrator.stop_server()
    lab.arbitrator.start_server()
    wait_for_all_votes(lab)
    assert failover_bounds(lab) == original_bounds
    failover_s = measure_failover(lab, watch)
    print(f"token 5000, raised by hand: failover in {failover_s:.1f} s")

    # `tune` reports the new timeout.
    result = paste(lab, lab.token(CLUSTER_NAME, "--replace"), "tune", "--yes")
    assert result.status == 0, result.output
    assert "token timeout 5000 ms" in result.output
    assert not cluster_status(lab)["times"]["outdated"]
    forecast_s = failover_bounds(lab)["after_failure_s"]
    assert forecast_s > 2 * original_forecast_s
    failover_s = measure_failover(lab, watch)
    print(f"token 5000, tuned: failover in {failover_s:.1f} s, forecast {forecast_s:.1f} s")


def run_report_script(lab, times=1):
    """Run the installed script on all nodes, as its timer would."""
    for node in lab.nodes * times:
        assert node.run("/usr/local/sbin/thirdvote-report") == ""


def test_nodes_report_a_raised_token_and_a_dead_link(lab):
    add_second_link(lab)
    result = paste(lab, lab.token(), "--yes")
    assert result.status == 0, result.output
    original_forecast_s = failover_bounds(lab)["after_failure_s"]

    set_token_timeout(lab, 5_000)
    run_report_script(lab)
    assert cluster_status(lab)["times"]["token_ms"] == 5_000
    assert failover_bounds(lab)["after_failure_s"] > 2 * original_forecast_s

    lab.nodes[1].run("ip", "link", "set", "direct", "down")
    lab.wait(lambda: all(count_links(node) == 1 for node in lab.nodes), "link 1 is down")
    run_report_script(lab, LINK_SAMPLES)
    assert cluster_status(lab)["links"] == [
        {"node": 1, "links": [0, 1], "down": [[1, 2]]},
        {"node": 2, "links": [0, 1], "down": [[1, 1]]},
    ]
