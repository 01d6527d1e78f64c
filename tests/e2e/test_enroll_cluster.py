"""Tests that enroll real clusters with `pvecm qdevice setup` and the stock tool's quick start."""

import json
import os
import re
import shutil
from datetime import UTC, datetime

import pytest

from tests.e2e.lab.bare import (
    CLUSTER_NAME,
    add_device,
    bare_cluster,
    create_fake_pvecm,
    open_enrolment_window,
)
from tests.e2e.lab.quick_nss import stock_nss
from tests.e2e.lab.ssh import PROGRAMS, SshUser, run_on
from tests.support.fakes.pvecm import PvecmError
from thirdvote.certificates import inventory

MISSING = [
    name
    for name in PROGRAMS
    if shutil.which(name, path=f"{os.environ.get('PATH', '')}:/usr/sbin") is None
]

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        bool(MISSING), reason="needs OpenSSH (Debian: openssh-client, openssh-server)"
    ),
]

NEVER = datetime.min.replace(tzinfo=UTC)


@pytest.fixture
def cluster(real_nodes, tmp_path):
    """Two nodes with two votes and no quorum device, and an arbitrator without clusters."""
    with bare_cluster(tmp_path, port=2222) as cluster:
        yield cluster


def follow_printed_instructions(user, output):
    """Use the password that `enroll open` printed, and run its line that sets the SSH port."""
    password = re.search(r"^  password +(\S+)$", output, re.MULTILINE)[1]
    set_port = re.search(r"^  (printf .*)$", output, re.MULTILINE)[1]
    user.set_password(password)
    user.check_output("sh", "-c", set_port)


def set_ssh_port(user, address, port=2222):
    user.check_output("sh", "-c", f"printf 'Host {address}\\n    Port {port}\\n' >> ~/.ssh/config")


@pytest.mark.promise
def test_pvecm_brings_a_cluster_to_three_votes(cluster, tmp_path):
    user = SshUser(cluster.node(1))
    output = cluster.arbitrator.thirdvote("enroll", "open", "--all")
    follow_printed_instructions(user, output)
    assert f"  pvecm qdevice setup {cluster.arbitrator.address}" in output.splitlines()

    create_fake_pvecm(cluster, user, tmp_path).certificates()
    add_device(cluster)

    prompts = user.prompts.read_text(encoding="utf-8")
    assert any(fingerprint in prompts for fingerprint in re.findall(r"SHA256:\S+", output)), prompts
    assert f"root@{cluster.arbitrator.address}'s password" in prompts

    (status,) = json.loads(cluster.arbitrator.thirdvote("clusters", "--json"))
    assert [node["has_vote"] for node in status["nodes"]] == [True, True]
    assert [node["certificate_verified"] for node in status["nodes"]] == [True, True]

    enrolment = json.loads(cluster.arbitrator.thirdvote("enroll", "status", "--json"))
    (window,) = enrolment["ssh"]["windows"]
    assert window["taken_by"] == CLUSTER_NAME
    assert window["done"] is True

    history = cluster.arbitrator.thirdvote("history", CLUSTER_NAME, "--events")
    assert "a certificate was signed in window 1" in history
    assert cluster.node(1).address in history


def test_pvecm_shows_why_enrolment_fails(cluster, tmp_path):
    """First enrolment is closed, then open for another cluster. The printed cleanup works."""
    user = SshUser(cluster.node(1))
    user.set_password("anything")
    set_ssh_port(user, cluster.arbitrator.address)
    pvecm = create_fake_pvecm(cluster, user, tmp_path)

    with pytest.raises(
        PvecmError,
        match="enrolment is closed: on the arbitrator, open it with `thirdvote enroll open --all`",
    ):
        pvecm.certificates()

    user.set_password(open_enrolment_window(cluster, "--cluster", "home")["password"])
    with pytest.raises(PvecmError, match="this window is for the cluster 'home', not for 'office'"):
        pvecm.certificates()

    # The window is right, but the failed attempts have left a database on the node.
    user.set_password(open_enrolment_window(cluster, "--cluster", CLUSTER_NAME)["password"])
    with pytest.raises(PvecmError, match="QDevice certificate store already initialised"):
        pvecm.certificates()

    output = cluster.arbitrator.thirdvote("enroll", "open", "--cluster", "another", "--all")
    clean_nodes(cluster, output)
    pvecm.certificates()
    assert cluster.watch.now[1].quorate
    assert cluster.watch.now[2].quorate


def clean_nodes(cluster, output):
    """On every node, run the cleanup command that `enroll open` prints for a failed setup."""
    (line,) = re.findall(r"^  (rm -rf .*)$", output, re.MULTILINE)
    for node in cluster.nodes:
        assert run_on(node, ["sh", "-c", line]).returncode == 0


def test_failed_setup_can_be_retried_in_the_same_window(cluster, tmp_path):
    """Node 2 lacks corosync-qdevice, which pvecm notices only after fetching the certificate."""
    user = SshUser(cluster.node(1))
    output = cluster.arbitrator.thirdvote("enroll", "open", "--all")
    follow_printed_instructions(user, output)
    pvecm = create_fake_pvecm(cluster, user, tmp_path)
    on_node = pvecm.on_node

    def fail_on_node_2(node_id, command):
        command_not_found = ["sh", "-c", "exit 127"]
        return on_node(node_id, command if node_id == 1 else command_not_found)

    pvecm.on_node = fail_on_node_2
    with pytest.raises(PvecmError, match="qdevice-net-certutil -m"):
        pvecm.certificates()

    pvecm.on_node = on_node
    with pytest.raises(PvecmError, match="QDevice certificate store already initialised"):
        pvecm.certificates()

    clean_nodes(cluster, output)
    with stock_nss(cluster.node(1)), stock_nss(cluster.node(2)):
        pvecm.certificates()
    add_device(cluster)


def test_removed_device_can_be_set_up_again(cluster, tmp_path):
    """`--replace` revokes the cluster's previous certificate."""
    user = SshUser(cluster.node(1))
    set_ssh_port(user, cluster.arbitrator.address)
    pvecm = create_fake_pvecm(cluster, user, tmp_path)
    user.set_password(open_enrolment_window(cluster)["password"])
    pvecm.certificates()
    pvecm.remove()

    user.set_password(open_enrolment_window(cluster, "--replace")["password"])
    pvecm.certificates()
    add_device(cluster)

    certificates = inventory.load(cluster.arbitrator.authority)
    old, new = sorted(certificates, key=lambda certificate: certificate.signed_at or NEVER)
    assert old.cluster == CLUSTER_NAME
    assert new.cluster == CLUSTER_NAME
    assert old.revoked_at is not None
    assert new.revoked_at is None


def test_quick_start_of_the_stock_node_tool(cluster):
    """Run `corosync-qdevice-net-certutil -Q` on node 1, with sshd on both nodes."""
    first, second = (SshUser(node) for node in cluster.nodes)
    first.start_sshd_for(first)
    second.start_sshd_for(first)
    window = open_enrolment_window(cluster, "--cluster", CLUSTER_NAME)
    first.set_password(window["password"])
    set_ssh_port(first, window["address"], window["port"])
    first.check_output(
        "sh", "-c", "printf 'Host *\\n    StrictHostKeyChecking accept-new\\n' >> ~/.ssh/config"
    )
    first.check_output("ssh-copy-id", f"root@{window['address']}")
    addresses = [node.address for node in cluster.nodes]
    quick_start = ["/usr/sbin/corosync-qdevice-net-certutil", "-Q", "-n", CLUSTER_NAME]

    result = first.run([*quick_start, window["address"], *addresses])

    assert result.returncode == 0, result.stdout + result.stderr
    assert "Certificate stored in /etc/corosync/qnetd/nssdb/cluster-office.crt" in result.stdout
    add_device(cluster)
