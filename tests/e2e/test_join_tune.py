"""Tests for `thirdvote tune` on real nodes that use Corosync's default device timeout."""

from __future__ import annotations

import json
import re
import shlex
import threading
from contextlib import contextmanager

import pytest

from tests.e2e.lab.joining import CLUSTER_NAME, joining_lab
from tests.e2e.lab.ssh import HOME, SshUser, run_on
from tests.support.fakes.pvecm import FakePvecm
from thirdvote.explain.phrases.node_commands import timeout_commands
from thirdvote.node_setup.conf import conf_edit
from thirdvote.node_setup.conf.cluster import choose_device, parse_cluster

pytestmark = pytest.mark.slow


def enroll_like_pvecm(lab, shared_directory):
    """Give the nodes their certificates with the steps of `pvecm qdevice setup`."""
    user = SshUser(lab.nodes[0])
    window = json.loads(lab.arbitrator.thirdvote("enroll", "open", "--json"))
    user.set_password(window["password"])
    shared_directory.mkdir()

    def run_on_node(node_id, command):
        return user.run(command) if node_id == 1 else run_on(lab.nodes[node_id - 1], command)

    pvecm = FakePvecm(
        address=lab.arbitrator.address,
        cluster=CLUSTER_NAME,
        nodes=[node.number for node in lab.nodes],
        run=user.run,
        on_node=run_on_node,
        shared=shared_directory,
        identity=f"{HOME}/.ssh/id_rsa",
    )
    pvecm.certificates()


def add_device_with_default_timeout(lab):
    first, _ = lab.nodes
    device = choose_device(parse_cluster(first.conf), forced=False)
    conf = conf_edit.with_device(first.conf, lab.arbitrator.address, device)
    assert not re.search(r"\b(sync_)?timeout:", conf)
    for node in lab.nodes:
        (node.etc / "corosync.conf").write_text(conf)
    first.reload()
    for node in lab.nodes:
        node.run("systemctl", "enable", "corosync-qdevice")
        node.run("systemctl", "start", "corosync-qdevice")


def wait_for_device_vote(lab):
    lab.wait(
        lambda: all(node.quorum.has_device_vote for node in lab.nodes), "all nodes have the vote"
    )


@pytest.fixture(scope="module")
def lab(real_nodes, tmp_path_factory):
    """Two nodes that were set up with the steps of `pvecm qdevice setup`."""
    directory = tmp_path_factory.mktemp("tuned")
    with joining_lab(directory, ssh="22") as lab:
        enroll_like_pvecm(lab, directory / "pve")
        add_device_with_default_timeout(lab)
        wait_for_device_vote(lab)
        yield lab


@contextmanager
def sample_votes(lab):
    """Record every 0.2 s whether all nodes are quorate and any has the device's vote."""
    samples: list[tuple[bool, ...]] = []
    stop_event = threading.Event()

    def watch():
        while not stop_event.wait(0.2):
            statuses = [node.quorum for node in lab.nodes]
            are_all_quorate = all(status.quorate for status in statuses)
            has_device_vote = any(status.device_votes for status in statuses)
            samples.append((are_all_quorate, has_device_vote))

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield samples
    finally:
        stop_event.set()
        thread.join()


def assert_timeout(lab, timeout_ms):
    """Check that corosync.conf, the daemon and Corosync have this timeout on each node."""
    for node in lab.nodes:
        device = parse_cluster(node.conf).device
        assert device is not None
        assert device.timeout_ms == timeout_ms
        assert f"\nHB interval:\t\t{timeout_ms}ms\n" in node.qdevice_tool("-v")
        assert node.quorum.has_device_vote
        assert f"= {timeout_ms}\n" in node.run("corosync-cmapctl", "-g", "quorum.device.timeout")


def test_tune_shortens_timeout_without_losing_vote(lab):
    with sample_votes(lab) as samples:
        status, output = lab.on(lab.nodes[0], "tune", "--ssh", lab.ssh)

    assert status == 0, f"{output}\n{lab.evidence()}"
    assert "now knows the cluster's timeouts" in output
    (timeout_ms,) = re.findall(r"(?m)^\+ +timeout: (\d+)$", output)
    assert re.search(r"Failover will take up to [\d.]+ s", output), output
    assert_timeout(lab, int(timeout_ms))
    assert len(samples) > 5
    assert all(quorate and has_vote for quorate, has_vote in samples), samples


def run_lines(node, lines):
    for line in lines:
        node.run("sh", "-c", line)


def test_manual_commands_set_timeout_like_tune(lab):
    """These commands do not need thirdvote on the nodes."""
    node_commands, conf_commands, final_commands = (lines for _, lines in timeout_commands(2_500))

    for node in lab.nodes:
        run_lines(node, node_commands)
        wait_for_device_vote(lab)
    for node in lab.nodes:
        run_lines(node, conf_commands)
    run_lines(lab.nodes[0], final_commands)

    assert_timeout(lab, 2_500)


def test_command_in_the_status_works_as_printed(lab):
    command = json.loads(lab.arbitrator.thirdvote("status", "--json"))["tune_command"]

    run_lines(lab.nodes[0], [f"{command} --yes --timeout 3000 --ssh {shlex.quote(lab.ssh)}"])

    assert_timeout(lab, 3_000)
    assert lab.arbitrator.thirdvote("status").startswith("all well")
