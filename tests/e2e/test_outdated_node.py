"""Tests for a node whose corosync.conf is outdated, with a real systemd and Corosync.

Its Corosync exits when it meets the other node. Each such attempt blocks that node for seconds.
"""

import time

import pytest

from tests.e2e.lab.proxmox_boot import boot_lab, get_state, wait_until, wait_until_quorate_alone
from tests.support.openssh_client import needs_openssh
from tests.support.waiting import poll_until
from thirdvote.node_setup.nodes.node_files import TAKE_OVER, UPGRADE_HOOK, delete_commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_200), needs_openssh]

DAEMON = "corosync-qdevice"
CONF = "/etc/corosync/corosync.conf"
# The hook's temporary unit, which exists while the daemon's restarts are suspended.
PATH_UNIT = f"{DAEMON}.path"

# systemd would restart the daemon after 3 s.
RESTART_WAIT_S = 5
# A hook that hangs, and so would delay a shutdown, is killed only after 90 s.
SUSPEND_TIMEOUT_S = 60


@pytest.fixture(
    scope="module", params=["trixie", pytest.param("bookworm", marks=pytest.mark.versions)]
)
def lab(request, real_nodes, tmp_path_factory):
    with boot_lab(request.param, DAEMON, tmp_path_factory.mktemp("outdated")) as started:
        started.boot_together()
        yield started


@pytest.fixture
def outdated_node(lab):
    """pve2, after it has missed a change of the file, has booted, and has tried to rejoin."""
    wait_for_vote(lab, lab.pve2)
    lab.pve2.run("systemctl", "stop", "corosync")
    lab.power_off(lab.pve2)
    wait_until_quorate_alone(lab.pve1)
    raise_config_version(lab.pve1, by=1)
    lab.pve2.power_on()
    wait_until_suspended(lab.pve2)
    return lab.pve2


def raise_config_version(node, *, by):
    version = int(node.run("corosync-cmapctl", "-g", "totem.config_version").split()[-1])
    node.run("sed", "-i", f"s/config_version: .*/config_version: {version + by}/", CONF)
    node.run("corosync-cfgtool", "-R")


def copy_conf(source, target):
    target.run("tee", CONF, text=source.run("cat", CONF))


def count_attempts(node):
    return node.run("journalctl", "--unit=corosync").count("Received config version")


def wait_until_suspended(node):
    def is_suspended():
        return get_state(node, PATH_UNIT) == "waiting"

    poll_until(is_suspended, "the restarts are suspended", SUSPEND_TIMEOUT_S, interval_s=0.5)


def wait_for_vote(lab, node):
    """Wait for three votes, and for the daemon itself, whose vote outlasts it for a while."""
    wait_until(lambda: get_state(node, DAEMON) == "running", "the daemon runs")
    lab.wait_for_votes(3)
    assert node.property("LoadState", PATH_UNIT) == "not-found"


def assert_attempts_end(node, count):
    time.sleep(RESTART_WAIT_S)
    assert node.property("MainPID", "corosync") == "0"
    assert count_attempts(node) == count


def test_attempts_end_until_the_file_is_copied(lab, outdated_node):
    assert_attempts_end(outdated_node, 1)

    outdated_node.run("systemctl", "start", "corosync")
    wait_until(lambda: count_attempts(outdated_node) > 1, "Corosync has exited again")
    wait_until_suspended(outdated_node)
    assert_attempts_end(outdated_node, 2)

    copy_conf(lab.pve1, outdated_node)
    wait_for_vote(lab, outdated_node)


@pytest.mark.parametrize("unit", [DAEMON, "corosync"])
def test_crashed_service_returns_by_itself(lab, unit):
    """The journal still has the failed attempts of the test above."""
    node = lab.pve2
    run_id = node.property("InvocationID", DAEMON)

    node.run("kill", "-KILL", node.property("MainPID", unit))

    wait_until(lambda: node.property("InvocationID", DAEMON) != run_id, "the daemon has restarted")
    wait_for_vote(lab, node)


def test_advice_of_the_takeover_works(lab, outdated_node):
    """test_take_over.py covers the takeover itself. pve1 then returns as the manual describes."""
    wait_until_quorate_alone(lab.pve1)
    lab.power_off(lab.pve1)
    refusal = outdated_node.run_unchecked(TAKE_OVER.path).stderr
    assert "the other node has a newer corosync.conf" in refusal
    assert "run 'systemctl start corosync'" in refusal

    outdated_node.run("systemctl", "start", "corosync")
    wait_until(
        lambda: "will make pve2 take over" in outdated_node.run_unchecked(TAKE_OVER.path).stdout,
        "the takeover passes its checks",
    )

    raise_config_version(outdated_node, by=2)
    lab.pve1.power_on()
    wait_until_suspended(lab.pve1)
    assert count_attempts(outdated_node) == 1
    copy_conf(outdated_node, lab.pve1)
    wait_for_vote(lab, lab.pve1)


def test_deleted_hook_no_longer_starts_the_daemon(lab, outdated_node):
    outdated_node.shell(" && ".join(delete_commands(UPGRADE_HOOK)))

    copy_conf(lab.pve1, outdated_node)
    assert_attempts_end(outdated_node, 1)
