"""Tests that unchanged nodes move from the stock server to ours and back without losing quorum."""

import json
import sys
import time

import pytest

from tests.e2e.lab.arbitrator import (
    CONTROL_SOCKET,
    STATUS_REQUEST,
    STOCK_DATABASE,
    QnetdArbitrator,
    ThirdvoteArbitrator,
)
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.reenroll import reenroll_node
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings

pytestmark = pytest.mark.slow

THIRDVOTE = (sys.executable, "-m", "thirdvote")
# As seen from inside the arbitrator's machine.
NSSDB_PATH = "/etc/corosync/qnetd/nssdb"

SETTINGS = Settings(token_ms=QUICK_TOKEN_MS)
VOTE_LOSS_TIMEOUT_S = 60


class SwitchableServer(QnetdArbitrator):
    """A machine that runs either Debian's server or ours, on the same address."""

    def __init__(self, switch, folder):
        super().__init__(switch, folder, server="stock")
        self.is_ours = False

    def start_server(self):
        self.is_ours = False
        super().start_server()

    def sign(self, request, cluster_name):
        if not self.is_ours:
            return super().sign(request, cluster_name)
        certificate = self.folder / f"cluster-{cluster_name}.crt"
        self.thirdvote("ca", "sign", request, "--name", cluster_name, "--out", certificate)
        return certificate

    def start_ours(self):
        self.is_ours = True
        serve = [*THIRDVOTE, "serve"]
        serve += ["--enroll-ssh", "off", "--enroll-https", "off", "--dashboard", "off"]
        self._start_and_wait("thirdvote", serve, CONTROL_SOCKET, STATUS_REQUEST)

    def thirdvote(self, *arguments):
        return self.run(*THIRDVOTE, *arguments)


def assert_quorum_was_kept(cluster, since):
    for node in cluster.nodes:
        assert cluster.watch.lost_quorum(node.number, since) == []


def wait_for_vote_loss(cluster):
    cluster.watch.wait(
        lambda now: all(state.total_votes == 2 for state in now.values()),
        VOTE_LOSS_TIMEOUT_S,
        "the vote is gone",
    )


def test_migration_from_stock_and_back_keeps_quorum(real_nodes, tmp_path):
    with running_cluster(SETTINGS, 2, SwitchableServer, tmp_path) as cluster:
        arbitrator = cluster.arbitrator
        start = time.monotonic()

        # From the stock server to ours.
        arbitrator.stop_server()
        output = arbitrator.thirdvote("ca", "import-nss", NSSDB_PATH)
        assert "1 cluster with a certificate: lab" in output
        wait_for_vote_loss(cluster)
        arbitrator.start_ours()
        cluster.wait_all_votes()
        assert_quorum_was_kept(cluster, since=start)

        (certificate,) = json.loads(arbitrator.thirdvote("ca", "list", "--json"))
        assert certificate["cluster"] == "lab"
        assert certificate["way"] == "imported"
        assert certificate["in_use"] is True
        assert certificate["last_used_by"] == "1, 2"
        (status,) = json.loads(arbitrator.thirdvote("clusters", "--json"))
        assert [node["tls"] for node in status["nodes"]] == [True, True]
        assert [node["certificate_verified"] for node in status["nodes"]] == [True, True]

        # Back to the stock server, with an exported database instead of its original one.
        database = arbitrator.etc / STOCK_DATABASE
        database.rename(database.with_name("nssdb.before"))
        arbitrator.thirdvote("ca", "export-nss", NSSDB_PATH)
        arbitrator.stop_server()
        wait_for_vote_loss(cluster)
        arbitrator.start_server()
        cluster.wait_all_votes()
        assert_quorum_was_kept(cluster, since=start)
        assert "TLS active:\t\tYes (client certificate verified)" in arbitrator.qnetd_tool("-lv")


def test_rollover_from_an_imported_stock_ca(real_nodes, tmp_path):
    """Node 1 trusts only the stock tool's CA, and node 2 only ours.

    The server certificate has no extensions at first, and has ours after the renewal.
    """
    with running_cluster(SETTINGS, 2, SwitchableServer, tmp_path) as cluster:
        arbitrator = cluster.arbitrator
        start = time.monotonic()
        arbitrator.stop_server()
        arbitrator.thirdvote("ca", "import-nss", NSSDB_PATH)
        arbitrator.start_ours()

        arbitrator.thirdvote("ca", "renew", "--authority")
        new_ca = arbitrator.folder / "lib" / "thirdvote" / "pki" / "ca.crt"
        reenroll_node(cluster.node(2), arbitrator, new_ca, "lab")
        cluster.wait_all_votes()

        arbitrator.thirdvote("ca", "renew")
        for node in cluster.nodes:
            node.stop_qdevice()
            node.start_qdevice()
        cluster.wait_all_votes()

        inventory = json.loads(arbitrator.thirdvote("ca", "list", "--json"))
        ca_by_node = {entry["last_used_by"]: entry["authority"] for entry in inventory}
        assert ca_by_node == {"1": "QNet CA", "2": "QNet CA 2"}
        assert_quorum_was_kept(cluster, since=start)


def test_stock_server_works_with_our_exported_ca(real_nodes, tmp_path):
    """Our CA has a different key type than the stock tool's, but that tool can sign with it."""
    with running_cluster(SETTINGS, 2, ThirdvoteArbitrator, tmp_path) as cluster:
        arbitrator = cluster.arbitrator
        start = time.monotonic()

        arbitrator.thirdvote("ca", "export-nss", NSSDB_PATH)
        arbitrator.stop_server()
        wait_for_vote_loss(cluster)
        arbitrator.server = arbitrator.start("qnetd", "corosync-qnetd", "-f", "-d", "-s", "on")
        cluster.wait_all_votes()
        assert_quorum_was_kept(cluster, since=start)
        listing = arbitrator.run("corosync-qnetd-tool", "-lv")
        assert "TLS active:\t\tYes (client certificate verified)" in listing

        request = cluster.node(1).database / "qdevice-net-node.crq"
        arbitrator.run("corosync-qnetd-certutil", "-s", "-c", request, "-n", "lab")
        assert (arbitrator.etc / STOCK_DATABASE / "cluster-lab.crt").stat().st_size > 0
