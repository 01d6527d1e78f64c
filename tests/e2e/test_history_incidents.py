"""Tests for how `thirdvote history` describes faults of real nodes.

`tests/golden/incidents` has longer incidents, with simulated nodes.
"""

import random
import re
import time
from collections.abc import Callable
from dataclasses import replace

import pytest

from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.faults import cut_paths_to_arbitrator, kill_daemon, power_cut, shut_down, split
from tests.e2e.lab.scene import Scene
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from tests.support.waiting import pause_after_poll
from thirdvote.explain.history.hindsight import MAX_RECONNECT_S

pytestmark = pytest.mark.slow

SETTINGS = Settings(token_ms=QUICK_TOKEN_MS, timeout_ms=1_250)
REPORT_TIMEOUT_S = 65


def shut_down_all_nodes(scene):
    for node in scene.cluster.nodes:
        node.stop_qdevice()
        scene.cluster.cut_power(node)


# For each incident, its fault and the expected history. The last line reports the recovery.
INCIDENTS: dict[str, tuple[Callable[[Scene], object], list[str]]] = {
    "power cut": (
        power_cut(2),
        ["node 2 lost power or its network connection", "node 1 had quorum", "node 2 is back"],
    ),
    "split": (
        split((1,), (2,)),
        [
            "node 1 and node 2 lost contact",
            "node 1 had quorum",
            "node 1 and node 2 can reach each other again",
        ],
    ),
    "planned": (shut_down(2), ["node 2 was shut down", "node 1 had quorum", "node 2 is back"]),
    "site off": (
        power_cut(1, 2),
        ["no node could reach the arbitrator", "node 1 and node 2 are back"],
    ),
    "weekend": (
        shut_down_all_nodes,
        [
            "node 1 and node 2 were shut down, or their daemons were stopped",
            "node 1 and node 2 are back",
        ],
    ),
    "daemon killed": (
        kill_daemon(1),
        ["corosync-qdevice was not connected on node 1", "node 1 is back"],
    ),
    "path cut": (
        cut_paths_to_arbitrator(1),
        ["node 1 lost its connection to the arbitrator", "node 1 is back"],
    ),
}

# A stock daemon that stops when its next echo is due looks as if it had given up the connection.
# These incidents therefore start well before an echo.
CLEAN_SHUTDOWNS = frozenset({"planned", "weekend"})
# These incidents use Corosync's default device timeout, which gives this heartbeat.
DEFAULT_TIMEOUT_MS = 10_000
HEARTBEAT_S = 8.0


def wait_for_history(cluster, expected_lines):
    """Wait until the history begins with these lines."""
    deadline = time.monotonic() + REPORT_TIMEOUT_S
    while True:
        started_at = time.monotonic()
        lines = read_history(cluster)
        if lines[: len(expected_lines)] == expected_lines:
            return
        assert time.monotonic() < deadline, lines
        pause_after_poll(started_at, 1.0)


@pytest.mark.parametrize("name", INCIDENTS)
def test_history_describes_incident(name, real_nodes, certificates, tmp_path):
    inject_fault, expected_lines = INCIDENTS[name]
    *lines_before_recovery, _ = expected_lines
    is_clean_shutdown = name in CLEAN_SHUTDOWNS
    settings = replace(SETTINGS, timeout_ms=DEFAULT_TIMEOUT_MS) if is_clean_shutdown else SETTINGS
    with running_cluster(settings, 2, ThirdvoteArbitrator, tmp_path, certificates) as cluster:
        while is_clean_shutdown and not is_between_echoes(cluster):
            time.sleep(0.1)

        inject_fault(Scene(cluster, random.Random(name)))
        wait_for_history(cluster, lines_before_recovery)

        # A node that returns sooner counts as having merely reconnected.
        time.sleep(MAX_RECONNECT_S + 1)
        cluster.restore()
        wait_for_history(cluster, expected_lines)


def is_between_echoes(cluster):
    """Return whether each node has sent an echo, and its next is over two seconds away."""
    with cluster.arbitrator.control_client() as client:
        (report,) = client.request({"command": "snapshot"})["snapshot"]["clusters"]
    return all(
        node["connected_for_s"] > HEARTBEAT_S + 1 and node["last_heard_s"] < HEARTBEAT_S - 2
        for node in report["nodes"]
    )


def read_history(cluster):
    """Return the history without timestamps and the arbitrator's start.

    All ways of having quorum are reduced to "had quorum", because they depend on the machine's
    load. What is known about quorum while all nodes were away depends on whether they find each
    other or the arbitrator first, so these lines are left out.
    """
    _, *lines = cluster.arbitrator.thirdvote("history", cluster.settings.cluster_name).splitlines()
    messages = [re.sub(r"^[\d-]* *[\d:]+ +", "", line) for line in lines]
    if "no node could reach the arbitrator" in messages:
        return [line for line in messages if "quorum" not in line]
    return [re.sub("kept quorum|regained quorum after .*", "had quorum", line) for line in messages]
