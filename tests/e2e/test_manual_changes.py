"""Tests of the manual's steps for an old backup, a new address and a new name, on real nodes.

The tests share one cluster and build on each other, so their order matters.
"""

import json

import pytest

from tests.e2e.lab.joining import joining_lab

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_200)]


@pytest.fixture(scope="module")
def lab(real_nodes, tmp_path_factory):
    """A lab whose cluster joined after the backup was made."""
    with joining_lab(tmp_path_factory.mktemp("by-hand")) as lab:
        lab.arbitrator.thirdvote("backup", backup_path(lab))
        join_cluster(lab, "office")
        yield lab


def backup_path(lab):
    return lab.arbitrator.folder / "lib" / "earlier"


def join_cluster(lab, name):
    status, output = lab.join(lab.token(name, "--replace"), "--replace")
    assert status == 0, f"{output}\n{lab.evidence()}"
    wait_for_votes(lab, 3)


def wait_for_votes(lab, votes):
    """Wait until all nodes are quorate, and count this number of votes."""

    def has_votes(quorum):
        return quorum.quorate and quorum.total_votes == votes

    lab.wait(lambda: all(has_votes(node.quorum) for node in lab.nodes), f"{votes} votes")


def connected_clusters(lab):
    clusters = json.loads(lab.arbitrator.thirdvote("clusters", "--json"))
    return [cluster["name"] for cluster in clusters]


def get_status_output(lab):
    """Return the output of `thirdvote status`, ignoring the exit status that signals problems."""
    return lab.arbitrator.run(*lab.arbitrator.program, "status", check=False)


def test_cluster_newer_than_the_backup_reconnects(lab):
    arbitrator = lab.arbitrator
    arbitrator.stop_server()
    arbitrator.run("mv", "/var/lib/thirdvote", "/var/lib/lost")
    arbitrator.run("mkdir", "/var/lib/thirdvote")

    arbitrator.thirdvote("restore", backup_path(lab))
    arbitrator.start_server()

    lab.wait(lambda: connected_clusters(lab) == ["office"], "the cluster is connected")
    wait_for_votes(lab, 3)


def test_cluster_rejoins_after_an_address_change(lab):
    arbitrator = lab.arbitrator
    old_address = arbitrator.address
    new_address = "10.91.0.99"
    arbitrator.run("ip", "address", "delete", f"{old_address}/24", "dev", "lan")
    arbitrator.run("ip", "address", "add", f"{new_address}/24", "dev", "lan")
    arbitrator.stop_server()
    arbitrator.options = tuple(
        new_address if option == old_address else option for option in arbitrator.options
    )
    arbitrator.start_server()
    wait_for_votes(lab, 2)

    join_cluster(lab, "office")

    assert f"host: {new_address}" in lab.nodes[0].conf


def test_renamed_cluster_is_rejected_until_it_rejoins(lab):
    """The nodes still see each other while only one of them has the new name."""
    for node in lab.nodes:
        renamed_conf = node.conf.replace("cluster_name: office", "cluster_name: warehouse")
        (node.etc / "corosync.conf").write_text(renamed_conf)
    for node in lab.nodes:
        node.run("systemctl", "stop", "corosync-qdevice")
        node.corosync.stop()
        node.start_corosync()
        lab.wait(lambda node=node: len(node.quorum.members) == 2, "the nodes see each other")
        node.run("systemctl", "start", "corosync-qdevice")
    lab.wait(
        lambda: "the client certificate is for 'office'" in get_status_output(lab),
        "the arbitrator reports the reason",
    )
    wait_for_votes(lab, 2)

    join_cluster(lab, "warehouse")
    lab.arbitrator.thirdvote("ca", "revoke", "office")
    lab.wait(
        lambda: get_status_output(lab).startswith("all well: 1 cluster, 2 nodes"),
        "the old name is no longer reported as offline",
    )
