"""Outages of a cluster of two real nodes, and the moments at which the reports are captured.

A *scene* is a function that injects faults into a `Stage` and takes captures.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace

from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.cluster import ALL_VOTES_TIMEOUT_S, running_cluster
from tests.e2e.lab.faults import kill_daemon, power_cut, shut_down, split
from tests.e2e.lab.scene import Scene
from tests.e2e.lab.settings import Settings
from tests.stress.outages.home import Home, start_module
from tests.stress.outages.reports import OPTIONS, Report, ReportCollector

CLUSTER = "office"
NEW_NAME = "headquarters"
NEIGHBOUR = "branch"
NEIGHBOUR_ADDRESSES = ("10.91.0.111", "10.91.0.112")

# Shorter than the default of 5 min, so that the mail arrives before the second capture.
NOTIFY_DELAY = "20s"

LATER_S = 60.0
# Time for a change to reach the dashboard and Home Assistant.
PROPAGATION_S = 1.0

# Compresses ten minutes into four. The flapping threshold is not configurable, so only the pauses
# are shorter.
PULLS = 3
PULLED_S = 30.0
PLUGGED_S = 30.0

POLL_S = 0.25


@dataclass(frozen=True)
class Capture:
    """All reports at one moment. `started_at` is the monotonic time of the outage's start."""

    moment: str
    started_at: float
    reports: Mapping[str, Report]


class Stage:
    """A real cluster with all votes, its arbitrator, and the receiver of notifications."""

    def __init__(self, cluster, home):
        self.cluster = cluster
        self.home = home
        self.captures: list[Capture] = []
        self._collector = ReportCollector(cluster, home)
        self._started_at = time.monotonic()
        self._scene = Scene(cluster, random.Random(0))

    def happen(self, fault):
        """Inject one of the lab's faults, and record the time as the start of the outage."""
        self._started_at = time.monotonic()
        fault(self._scene)

    def capture(self, moment, sources=None):
        """Capture the reports of these sources, by default of all, under the label `moment`."""
        reports = self._collector.collect(sources)
        self.captures.append(Capture(moment, self._started_at, reports))

    def capture_twice(self):
        """Capture once the arbitrator has noticed the outage, and again a minute later."""
        self.wait(lambda: not self.is_fully_connected(), "the arbitrator notices")
        time.sleep(PROPAGATION_S)
        self.capture("noticed")
        time.sleep(LATER_S)
        self.capture("a minute later")

    def is_fully_connected(self):
        """Return whether the arbitrator sees all nodes in one ring, each with the vote."""
        snapshot = self.clusters().get(CLUSTER)
        size = len(self.cluster.nodes)
        if snapshot is None or len(snapshot["nodes"]) != size:
            return False
        return all(
            node["has_vote"] and len(node["membership_list"]) == size for node in snapshot["nodes"]
        )

    def clusters(self):
        """Return the arbitrator's cluster snapshots by name."""
        with self.cluster.arbitrator.control_client() as client:
            snapshot = client.request({"command": "snapshot"})["snapshot"]
        return {cluster["name"]: cluster for cluster in snapshot["clusters"]}

    def wait(self, condition, description):
        deadline = time.monotonic() + ALL_VOTES_TIMEOUT_S
        while not condition():
            assert time.monotonic() < deadline, f"not within {ALL_VOTES_TIMEOUT_S} s: {description}"
            time.sleep(POLL_S)


def power_cut_scene(stage):
    """Cut the power of node 2."""
    stage.happen(power_cut(2))
    stage.capture_twice()


def isolation_scene(stage):
    """Disconnect node 2 from the network."""
    stage.happen(lambda scene: scene.isolate(2))
    stage.capture_twice()


def split_scene(stage):
    """Separate the nodes from each other."""
    stage.happen(split((1,), (2,)))
    stage.capture_twice()


def killed_daemon_scene(stage):
    """Kill the quorum device daemon on node 2."""
    stage.happen(kill_daemon(2))
    stage.capture_twice()


def arbitrator_off_scene(stage):
    """Stop the arbitrator for a minute."""
    stage.happen(lambda scene: scene.cluster.arbitrator.stop_server())
    time.sleep(PROPAGATION_S)
    stage.capture("noticed")
    time.sleep(LATER_S)
    stage.cluster.arbitrator.start_server()
    time.sleep(PROPAGATION_S)
    stage.capture("just started again")
    time.sleep(LATER_S)
    stage.capture("a minute later")


def node_shutdown_scene(stage):
    """Shut down node 2 cleanly."""
    stage.happen(_clean_power_off(2))
    stage.capture_twice()


def cluster_shutdown_scene(stage):
    """Shut down both nodes cleanly."""
    stage.happen(_clean_power_off(2))
    stage.happen(_clean_power_off(1))
    stage.capture_twice()


def _clean_power_off(number):
    def fault(scene):
        shut_down(number)(scene)
        scene.cluster.cut_power(scene.node(number))

    return fault


def flapping_scene(stage):
    """Unplug the network cable of node 2 repeatedly."""
    switch = stage.cluster.switch
    for number in range(1, PULLS + 1):
        stage.happen(lambda _: switch.pull("n2"))
        stage.wait(lambda: not stage.is_fully_connected(), "the arbitrator notices")
        time.sleep(PULLED_S)
        if number == PULLS:
            stage.capture("pulled for the third time")
        switch.plug("n2")
        stage.wait(stage.is_fully_connected, "the cluster is whole again")
        time.sleep(PLUGGED_S if number < PULLS else LATER_S)
    stage.capture("a minute after it is in again")


def rename_scene(stage):
    """Rename the cluster and restart both nodes, which still have the old name's certificate."""

    def fault(scene):
        cluster = scene.cluster
        for node in cluster.nodes:
            shut_down(node.number)(scene)
        cluster.settings = replace(cluster.settings, cluster_name=NEW_NAME)
        cluster.configure()
        cluster.start_nodes()

    stage.happen(fault)
    stage.capture_twice()


SCENES: dict[str, Callable[[Stage], None]] = {
    "power cut of one node": power_cut_scene,
    "isolated node": isolation_scene,
    "split": split_scene,
    "killed device daemon": killed_daemon_scene,
    "arbitrator off for a minute": arbitrator_off_scene,
    "orderly shutdown of one node": node_shutdown_scene,
    "orderly shutdown of both nodes": cluster_shutdown_scene,
    "plug pulled three times": flapping_scene,
    "renamed cluster": rename_scene,
}


@contextmanager
def running_stage(
    directory, certificates=None, has_neighbour=False, notify_delay=NOTIFY_DELAY, **settings
):
    """Yield a running `Stage`. `settings` are fields of `Settings`.

    The neighbour is a second cluster, of simulated nodes, that stays healthy.
    """
    homes: list[Home] = []

    def arbitrator(switch, machine_directory):
        home = Home(switch, directory / "home")
        homes.append(home)
        home.power_on()
        enrolment_options = ("--enroll-ssh", "*:2222", "--enroll-https", "*:5443")
        return ThirdvoteArbitrator(
            switch,
            machine_directory,
            (*enrolment_options, *OPTIONS, *home.options, "--notify-delay", notify_delay),
        )

    try:
        with running_cluster(
            Settings(cluster_name=CLUSTER, **settings), 2, arbitrator, directory, certificates
        ) as cluster:
            stage = Stage(cluster, *homes)
            cluster.arbitrator.thirdvote(
                "name", CLUSTER, *(f"{node.number}={node.name}" for node in cluster.nodes)
            )
            if has_neighbour:
                _connect_neighbour(stage)
            yield stage
    finally:
        for home in homes:
            home.end()


def _connect_neighbour(stage):
    arbitrator = stage.cluster.arbitrator
    for address in NEIGHBOUR_ADDRESSES:
        arbitrator.run("ip", "address", "add", f"{address}/32", "dev", "lan")
    start_module(arbitrator, "tests.stress.outages.neighbour", NEIGHBOUR, *NEIGHBOUR_ADDRESSES)
    stage.wait(
        lambda: len(stage.clusters().get(NEIGHBOUR, {"nodes": ()})["nodes"]) == 2,
        "the neighbour is connected",
    )
    arbitrator.thirdvote("name", NEIGHBOUR, "1=b1", "2=b2")
