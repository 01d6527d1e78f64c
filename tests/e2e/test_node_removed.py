"""Tests for `thirdvote node` when corosync.conf loses, regains or lacks the quorum device."""

import time
from functools import partial

import pytest

from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.bare import without_device
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.joining import joining_lab
from tests.e2e.lab.node_daemon import WAIT_TIMEOUT_S, read_daemon_log, wait_until
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from thirdvote.extras.node_daemon.command import EXIT_NOT_CONFIGURED

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


UNIT = "thirdvote-node.service"
# The lab's machines do not run systemd.
FAKE_SYSTEMCTL_SCRIPT = '#!/bin/sh\necho "$*" >> /var/log/systemctl.log\n'

REMOVED_TEXT = "the quorum device was removed from corosync.conf"


@pytest.fixture(scope="module")
def shared_cluster(real_nodes, tmp_path_factory, certificates):
    settings = Settings(own_daemons=frozenset({1, 2}), token_ms=QUICK_TOKEN_MS)
    directory = tmp_path_factory.mktemp("removed")
    with running_cluster(settings, 2, ThirdvoteArbitrator, directory, certificates) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster, certificates):
    """The shared cluster, with its device, certificates and `thirdvote node` restored."""
    for node in shared_cluster.nodes:
        node.has_own_daemon = True
        if not node.database.exists():
            certificates.install(shared_cluster)
    shared_cluster.configure()
    shared_cluster.restore()
    return shared_cluster


def write_without_device(cluster):
    for node in cluster.nodes:
        conf = node.etc / "corosync.conf"
        conf.write_text(without_device(conf.read_text(encoding="utf-8")), encoding="utf-8")


def has_no_device_keys(node):
    keys = node.run("corosync-cmapctl")
    return "quorum.device." not in keys and "runtime.thirdvote" not in keys


def start_as_unit(node):
    """Start the daemon the way thirdvote-node.service does."""
    programs = node.folder / "bin"
    programs.mkdir(exist_ok=True)
    (programs / "systemctl").write_text(FAKE_SYSTEMCTL_SCRIPT, encoding="utf-8")
    (programs / "systemctl").chmod(0o755)
    node.extra_path[:] = [str(programs)]
    assert node.stop_qdevice() == 0
    node.qdevice = node.start("qdevice", "env", f"QDEVICE_UNIT={UNIT}", *node.own_daemon_command)


def start_under_stock_name(node):
    """Start the daemon the way corosync-qdevice.service does if its program is ours."""
    programs = node.folder / "stock"
    node.run(node.python, "-m", "thirdvote", "compat", "--node", programs)
    assert node.stop_qdevice() == 0
    node.qdevice = node.start("qdevice", programs / "corosync-qdevice", "-f")


def test_pvecm_removes_device_and_sets_it_up_again(cluster, certificates):
    first, second = cluster.nodes
    start_as_unit(first)
    start_under_stock_name(second)
    cluster.wait_all_votes()
    since = time.monotonic()

    # `pvecm qdevice remove`: pmxcfs writes and reloads corosync.conf on each node, and the
    # remaining steps run over SSH.
    write_without_device(cluster)
    for node in cluster.nodes:
        node.run("corosync-cfgtool", "-R")
    for node in cluster.nodes:
        node.run("rm", "-rf", "/etc/corosync/qdevice")
    first.run("systemctl", "stop", "corosync-qdevice")
    first.run("systemctl", "disable", "corosync-qdevice")
    first.run("corosync-cfgtool", "-R")

    for node in cluster.nodes:
        assert node.qdevice is not None
        assert node.qdevice.wait() == 0
        assert REMOVED_TEXT in read_daemon_log(node)
        wait_until(partial(has_no_device_keys, node), "the device's keys are removed")
    systemctl_calls = (first.logs / "systemctl.log").read_text(encoding="utf-8").splitlines()
    assert f"disable --quiet {UNIT}" in systemctl_calls
    cluster.watch.wait(
        lambda states: all(
            not state.device and state.total_votes == 2 for state in states.values()
        ),
        20,
        "two votes, no device",
    )

    # `pvecm qdevice setup` starts corosync-qdevice.
    certificates.install(cluster)
    cluster.configure()
    for node in cluster.nodes:
        node.has_own_daemon = False
        node.start_qdevice()
    cluster.wait_all_votes()
    assert not any(cluster.watch.lost_quorum(node.number, since) for node in cluster.nodes)
    for node in cluster.nodes:
        assert node.stop_qdevice() == 0


def test_daemon_keeps_running_if_device_is_restored_at_once(cluster):
    daemons = [node.qdevice for node in cluster.nodes]
    write_without_device(cluster)
    cluster.node(1).reload()
    wait_until(
        lambda: all(REMOVED_TEXT in read_daemon_log(node) for node in cluster.nodes),
        "both daemons have noticed",
    )
    cluster.configure()
    cluster.wait_all_votes()
    # Give the daemons time to exit, in case they wrongly decided to.
    time.sleep(2)

    assert [node.qdevice for node in cluster.nodes] == daemons
    assert all(daemon is not None and daemon.running for daemon in daemons)


def test_daemon_exits_if_device_removed_while_corosync_down(cluster):
    node = cluster.node(2)
    daemon = node.qdevice
    corosync = node.corosync
    assert daemon is not None
    assert corosync is not None

    corosync.stop()
    write_without_device(cluster)
    cluster.node(1).reload()
    node.start_corosync()

    assert daemon.wait() == 0
    cluster.watch.wait(
        lambda states: all(state.total_votes == 2 for state in states.values()),
        WAIT_TIMEOUT_S,
        "both nodes vote",
    )


def test_daemon_exits_if_device_removed_during_startup(cluster):
    """A lone node waits a few seconds for others before it registers the device."""
    first, second = cluster.nodes
    assert first.stop_qdevice() == 0
    cluster.cut_power(second)
    cluster.watch.wait(
        lambda states: states[1].ring == frozenset({1}), WAIT_TIMEOUT_S, "node 1 is alone"
    )

    starts_before = read_daemon_log(first).count("looks for Corosync")
    first.start_qdevice()
    wait_until(
        lambda: read_daemon_log(first).count("looks for Corosync") > starts_before,
        "the daemon starts",
    )
    # Let the daemon connect to Corosync and begin to wait.
    time.sleep(0.5)

    write_without_device(cluster)
    first.reload()
    assert first.qdevice is not None
    assert first.qdevice.wait() == 0


def test_daemon_does_not_start_without_device(cluster):
    node = cluster.node(1)
    write_without_device(cluster)
    node.reload()
    assert node.qdevice is not None
    assert node.qdevice.wait() == 0

    restarted = node.start("again", *node.own_daemon_command)
    assert restarted.wait() == EXIT_NOT_CONFIGURED
    output = (node.logs / "again.log").read_text(encoding="utf-8")
    assert "error: Corosync on this node has no quorum device\n" in output
    assert "`thirdvote doctor` shows how to load it" in output


def test_only_one_daemon_runs(cluster):
    node = cluster.node(1)

    stock_daemon = node.start("second", "corosync-qdevice", "-f")
    assert stock_daemon.wait() == 1
    assert "Another instance is running" in stock_daemon.log.read_text(encoding="utf-8")

    our_daemon = node.start("third", *node.own_daemon_command)
    assert our_daemon.wait() == 1
    assert "Another instance is running" in our_daemon.log.read_text(encoding="utf-8")

    assert "State:\t\t\tConnected" in node.qdevice_tool()


def test_remove_and_join_leave_one_daemon(real_nodes, tmp_path):
    with joining_lab(tmp_path) as lab:
        status, output = lab.join(lab.token())
        assert status == 0, output
        for node in lab.nodes:
            node.run("systemctl", "stop", "corosync-qdevice")
            node.run("systemctl", "disable", "corosync-qdevice")
            node.has_own_daemon = True
            node.start_qdevice()
        lab.wait(
            lambda: [node.quorum.total_votes for node in lab.nodes] == [3, 3], "our daemons vote"
        )

        status, output = lab.remove("--certificates")
        assert status == 0, output
        for node in lab.nodes:
            assert node.qdevice is not None
            assert node.qdevice.wait() == 0

        status, output = lab.join(lab.token())
        assert status == 0, output
        assert [node.quorum.total_votes for node in lab.nodes] == [3, 3]
