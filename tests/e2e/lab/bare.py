"""Clusters that start without a quorum device, for tests that add one as `pvecm` does."""

from __future__ import annotations

import json
import os
import re
from contextlib import contextmanager

from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.cluster import ALL_VOTES_TIMEOUT_S, Cluster
from tests.e2e.lab.network import Switch
from tests.e2e.lab.node import corosync_conf
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from tests.e2e.lab.ssh import HOME, run_on
from tests.support.fakes.pvecm import FakePvecm

CLUSTER_NAME = "office"


@contextmanager
def bare_cluster(folder, port, **settings):
    """Yield two nodes without a device, and a new arbitrator with SSH enrolment on `port`.

    `settings` are fields of `Settings`.
    """

    def create_arbitrator(switch):
        return ThirdvoteArbitrator(switch, folder / "arbitrator", ("--enroll-ssh", str(port)))

    with bare_cluster_with(folder, create_arbitrator, **settings) as cluster:
        yield cluster


@contextmanager
def bare_cluster_with(folder, arbitrator, **settings):
    """Like `bare_cluster`, but `arbitrator(switch)` creates the arbitrator."""
    settings = {"cluster_name": CLUSTER_NAME, "token_ms": QUICK_TOKEN_MS, **settings}
    switch = Switch()
    try:
        cluster = Cluster(
            switch, Settings(**settings), nodes=2, arbitrator=arbitrator(switch), folder=folder
        )
        try:
            _start_without_device(cluster)
            yield cluster
        finally:
            cluster.end()
    finally:
        switch.end()


def _start_without_device(cluster):
    cluster.arbitrator.power_on()
    cluster.arbitrator.start_server()
    text = without_device(_build_conf(cluster, version=1))
    authkey = os.urandom(256)
    for node in cluster.nodes:
        cluster.power_on(node)
        node.configure(text, authkey)
        node.start_corosync()

    def have_two_votes(states):
        return all(
            state.quorate and len(state.members) == 2 and state.total_votes == 2
            for state in states.values()
        )

    cluster.watch.wait(have_two_votes, ALL_VOTES_TIMEOUT_S, "two votes without a device")


def _build_conf(cluster, version):
    return corosync_conf(cluster.settings, cluster.nodes, cluster.arbitrator.address, version)


def without_device(text):
    """Return the text of a corosync.conf without its `device` section."""
    stripped = re.sub(r"  device \{.*?\n  \}\n", "", text, flags=re.DOTALL)
    assert stripped != text
    return stripped


def open_enrolment_window(cluster, *options):
    """Open an enrolment window, and return the command's JSON output."""
    return json.loads(cluster.arbitrator.thirdvote("enroll", "open", "--json", *options))


def add_device(cluster):
    """Finish a setup: configure the device, start the daemons, and wait for all votes."""
    # On Proxmox VE, the cluster file system distributes the file and triggers the reload.
    for node in cluster.nodes:
        (node.etc / "corosync.conf").write_text(_build_conf(cluster, version=2), encoding="utf-8")
    cluster.nodes[0].reload()
    for node in cluster.nodes:
        node.start_qdevice()
    cluster.wait_all_votes()


def create_fake_pvecm(cluster, user, folder):
    """Return a fake `pvecm` that runs as the `SshUser`. It reaches other nodes without SSH."""
    pve_dir = folder / "pve"
    pve_dir.mkdir(exist_ok=True)

    def run_on_node(node_id, command):
        node = cluster.node(node_id)
        return user.run(command) if node is user.machine else run_on(node, command)

    node_ids = [node.number for node in cluster.nodes]
    key_path = f"{HOME}/.ssh/id_rsa"
    return FakePvecm(
        cluster.arbitrator.address, CLUSTER_NAME, node_ids, user.run, run_on_node, pve_dir, key_path
    )
