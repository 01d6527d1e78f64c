"""Tests for certificate renewal, CA rollover and revocation while real nodes are connected."""

import json
import time
from dataclasses import replace

import pytest

from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.namespaces import LabCommandError
from tests.e2e.lab.reenroll import reenroll_node
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from tests.support.waiting import poll_until

pytestmark = pytest.mark.slow


DISCONNECT_TIMEOUT_S = 60
RECONNECT_TIMEOUT_S = 60
# Long enough for several attempts: a rejected stock daemon retries about every two seconds.
RETRY_WAIT_S = 8


@pytest.fixture
def cluster(real_nodes, tmp_path_factory):
    # With a short token timeout, a second of packet loss forms a new ring. Corosync unregisters a
    # daemon that is restarted meanwhile, and the lab has no systemd to start it once more.
    settings = Settings()
    with running_cluster(
        settings, 2, ThirdvoteArbitrator, tmp_path_factory.mktemp("life")
    ) as running:
        yield running


def run_json(cluster, *arguments):
    """Run a `thirdvote` command with --json on the arbitrator, and return the parsed output."""
    return json.loads(cluster.arbitrator.thirdvote(*arguments, "--json"))


def get_connections(cluster):
    """Return the connection ID of each connected node, by node ID."""
    clusters = run_json(cluster, "clusters")
    return {node["node"]: node["connection"] for status in clusters for node in status["nodes"]}


def get_inventory(cluster):
    """Return the issued certificates by serial number."""
    return {entry["serial_number"]: entry for entry in run_json(cluster, "ca", "list")}


def get_serial_in_use(cluster, node):
    """Return the serial number of the certificate that the node presents."""
    (serial,) = [
        serial
        for serial, entry in get_inventory(cluster).items()
        if str(node) in (entry["last_used_by"] or "").split(", ")
    ]
    return serial


def read_log(cluster):
    server = cluster.arbitrator.server
    assert server is not None
    return server.log.read_text(encoding="utf-8")


def reenroll(cluster, node, cluster_name="lab"):
    """Give the node the arbitrator's current CA and a new certificate."""
    arbitrator = cluster.arbitrator
    reenroll_node(node, arbitrator, arbitrator.authority / "ca.crt", cluster_name)


def restart_daemon(node):
    node.stop_qdevice()
    node.start_qdevice()


def assert_quorum_was_kept(cluster, since):
    assert cluster.watch.lost_quorum(1, since) == []
    assert cluster.watch.lost_quorum(2, since) == []


def test_renewal_disconnects_no_node(cluster):
    start = time.monotonic()
    before = get_connections(cluster)
    old_certificate = run_json(cluster, "ca", "show")["server"]

    cluster.arbitrator.thirdvote("ca", "renew")

    new_certificate = run_json(cluster, "ca", "show")["server"]
    assert new_certificate["serial_number"] != old_certificate["serial_number"]
    cluster.watch.assert_stays(cluster.all_votes, seconds=2, description="all votes")
    assert get_connections(cluster) == before

    # A new connection accepts the new certificate.
    restart_daemon(cluster.node(1))
    cluster.wait_all_votes()
    assert_quorum_was_kept(cluster, since=start)


def test_ca_rollover_keeps_all_nodes_connected(cluster):
    """Node 1 trusts only the old CA and node 2 only the new one. Both are served until the end."""
    start = time.monotonic()
    arbitrator = cluster.arbitrator
    before = get_connections(cluster)

    arbitrator.thirdvote("ca", "renew", "--authority")
    assert get_connections(cluster) == before

    # The rollover cannot be finished while node 1 has its old certificate.
    reenroll(cluster, cluster.node(2))
    restart_daemon(cluster.node(1))
    cluster.wait_all_votes()
    ca_status = run_json(cluster, "ca", "show")
    assert ca_status["need_the_old_authority"] == {
        "lab": "node 1 still shows a certificate of the old CA"
    }
    with pytest.raises(LabCommandError, match="lab still needs the old certificate authority"):
        arbitrator.thirdvote("ca", "renew", "--finish")

    # Both CAs survive a restart.
    arbitrator.stop_server()
    arbitrator.start_server()
    cluster.wait_all_votes()

    # Once node 1 has a new certificate too, the old CA can be dropped.
    reenroll(cluster, cluster.node(1))
    cluster.wait_all_votes()
    before_finish = get_connections(cluster)
    arbitrator.thirdvote("ca", "renew", "--finish")
    assert get_connections(cluster) == before_finish

    for node in cluster.nodes:
        restart_daemon(node)
    cluster.wait_all_votes()
    assert run_json(cluster, "ca", "show").keys() == {"authority", "server"}
    assert_quorum_was_kept(cluster, since=start)


def test_revocation_closes_only_the_affected_session(cluster):
    # The nodes share a certificate until one of them is enrolled again.
    reenroll(cluster, cluster.node(2))
    cluster.wait_all_votes()
    before = get_connections(cluster)
    serial = get_serial_in_use(cluster, node=2)

    output = cluster.arbitrator.thirdvote("ca", "revoke", serial, "--reason", "stolen")

    assert "has closed 1 connection" in output
    poll_until(
        lambda: 2 not in get_connections(cluster),
        "node 2 is disconnected",
        DISCONNECT_TIMEOUT_S,
        interval_s=0.1,
    )
    assert get_connections(cluster) == {1: before[1]}
    time.sleep(RETRY_WAIT_S)
    assert get_connections(cluster) == {1: before[1]}
    assert f"its certificate {serial} for 'lab' is revoked" in read_log(cluster)
    assert get_inventory(cluster)[serial]["revoked_because"] == "stolen"

    reenroll(cluster, cluster.node(2))
    cluster.wait_all_votes()
    assert get_connections(cluster)[1] == before[1]


def test_renamed_cluster_is_rejected_until_reenrolled(cluster):
    for node in cluster.nodes:
        node.power_off()
        cluster.watch.remove(node.number)
    cluster.settings = replace(cluster.settings, cluster_name="renamed")
    cluster.configure()
    for node in cluster.nodes:
        cluster.start_node(node)

    message = "the client certificate is for 'lab'"
    poll_until(lambda: message in read_log(cluster), "a node is rejected", RECONNECT_TIMEOUT_S)
    rejection = next(line for line in read_log(cluster).splitlines() if message in line)
    assert 'cluster "renamed"' in rejection

    for node in cluster.nodes:
        reenroll(cluster, node, cluster_name="renamed")
    cluster.wait_all_votes()


def test_revoked_cluster_is_rejected_until_reenrolled(cluster):
    """Both nodes stay quorate with two of three votes. The revocation survives a restart."""
    start = time.monotonic()
    arbitrator = cluster.arbitrator

    output = arbitrator.thirdvote("ca", "revoke", "lab")
    assert "has closed 2 connections" in output
    cluster.watch.wait(
        lambda now: all(state.total_votes == 2 for state in now.values()),
        seconds=15,
        description="the vote is gone",
    )

    arbitrator.stop_server()
    arbitrator.start_server()
    time.sleep(RETRY_WAIT_S)
    assert get_connections(cluster) == {}

    for node in cluster.nodes:
        reenroll(cluster, node)
    cluster.wait_all_votes()
    assert_quorum_was_kept(cluster, since=start)


def get_problems_once_all_nodes_are_logged(cluster):
    """Return the problems in the status, or [] while a node's address is missing from the log."""
    problems = run_json(cluster, "status")["problems"]
    log = read_log(cluster)
    return problems if all(f"({node.address}:" in log for node in cluster.nodes) else []


def test_new_keys_report_clusters_that_trust_the_old_ones(real_nodes, tmp_path):
    """Both daemons abort the handshake. Restoring the old data, as advised, fixes that."""
    settings = Settings(token_ms=QUICK_TOKEN_MS, own_daemons=frozenset({2}))
    with running_cluster(settings, 2, ThirdvoteArbitrator, tmp_path) as cluster:
        arbitrator = cluster.arbitrator
        data = cluster.arbitrator.folder / "lib" / "thirdvote"

        # Without its data directory, the arbitrator creates new keys.
        arbitrator.stop_server()
        old_data = data.rename(data.with_name("earlier"))
        arbitrator.start_server()
        (problem,) = poll_until(
            lambda: get_problems_once_all_nodes_are_logged(cluster),
            "both nodes are rejected",
            RECONNECT_TIMEOUT_S,
        )
        assert " of lab is refused: " in problem
        hint = (
            "its cluster knows an earlier arbitrator. If that one's data directory is still there"
        )
        assert hint in problem

        arbitrator.stop_server()
        data.rename(data.with_name("empty"))
        old_data.rename(data)
        arbitrator.start_server()
        cluster.wait_all_votes()
        assert run_json(cluster, "status")["problems"] == []
