"""Tests for the boot guard, `wait-for-sync.conf`, in real boots of systemd and Corosync.

The guard delays the start of guests until pmxcfs, the file system behind /etc/pve, has been
synchronized. Otherwise a node with an outdated copy could start a guest that runs elsewhere.
"""

import pytest

from tests.e2e.lab.proxmox_boot import (
    boot_lab,
    get_state,
    has_file,
    is_guard_waiting,
    is_running_guest,
    is_waiting_for_quorum,
    read_file,
    wait_for_guests,
    wait_until,
)
from tests.support.doc_commands import read_doc_commands
from tests.support.openssh_client import needs_openssh
from thirdvote.explain.advice.pmxcfs_divergence import HA_SERVICE_COMMAND

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_200), needs_openssh]

# test_take_over.py has the other two combinations. pytest groups tests by the position of their
# parameter, so each cluster is set up only once if all tests use the start of this list.
SYSTEMS = [
    "trixie thirdvote-node",
    pytest.param("bookworm corosync-qdevice", marks=pytest.mark.versions),
]
on_one_system = pytest.mark.parametrize("lab", SYSTEMS[:1], indirect=True)
on_both_systems = pytest.mark.parametrize("lab", SYSTEMS, indirect=True)
with_and_without_ha = pytest.mark.parametrize("has_ha", [True, False], ids=["HA", "no HA"])


@pytest.fixture(scope="module")
def lab(request, real_nodes, tmp_path_factory):
    suite, daemon = request.param.split()
    with boot_lab(suite, daemon, tmp_path_factory.mktemp("boot-guard")) as started:
        yield started


def count_guard_checks(node):
    """Return how often the guard has compared Corosync's members with those of pmxcfs."""
    return len(read_file(node, "/run/guard-tries").splitlines())


def boot_pve2_with_late_pmxcfs(lab):
    """Let pve2's pmxcfs join only after pve1 has had the chance to use its quorum."""

    def has_started_guests_or_waited():
        return get_state(lab.pve1, "pve-guests") == "exited" or count_guard_checks(lab.pve1) >= 3

    lab.delay("pve2")
    lab.pve2.power_on()
    wait_until(
        has_started_guests_or_waited, "pve1 has started its guests, or keeps waiting despite quorum"
    )
    lab.end_delays()
    wait_for_guests(lab.pve1)
    wait_for_guests(lab.pve2)


@on_one_system
def test_guest_starts_twice_without_the_guard(lab):
    lab.boot_stale(has_guard=False)

    boot_pve2_with_late_pmxcfs(lab)

    assert is_running_guest(lab.pve1)
    assert is_running_guest(lab.pve2)


def assert_guest_runs_only_on_pve2(lab):
    assert not is_running_guest(lab.pve1)
    assert is_running_guest(lab.pve2)


def has_passed_guard(node):
    """Return the result of the check that the manual and the dashboard advise."""
    (command,) = read_doc_commands("passed-guard")
    assert command == HA_SERVICE_COMMAND
    return node.run_unchecked(*command.split()).stdout == "active\n"


@on_both_systems
@with_and_without_ha
def test_guest_starts_only_on_its_owner_with_the_guard(lab, has_ha):
    lab.boot_stale(has_ha=has_ha)
    assert not has_passed_guard(lab.pve1)

    boot_pve2_with_late_pmxcfs(lab)

    assert_guest_runs_only_on_pve2(lab)
    assert has_passed_guard(lab.pve1) == has_ha


@on_one_system
def test_guard_outlasts_an_upgrade_of_ha(lab):
    """The package restarts both services in this order, and finishes once there is quorum."""
    lab.boot_stale()
    upgrade = "systemctl restart pve-ha-lrm; systemctl restart pve-ha-crm; touch /run/upgraded"
    lab.pve1.run("systemd-run", "sh", "-c", upgrade)

    boot_pve2_with_late_pmxcfs(lab)

    wait_until(lambda: has_file(lab.pve1, "/run/upgraded"), "the upgrade has finished")
    assert_guest_runs_only_on_pve2(lab)


@on_one_system
def test_guard_outlasts_a_stop_of_the_ha_manager(lab):
    """This cancels the job that the HA agent was waiting for."""
    lab.boot_stale()
    lab.pve1.run("systemctl", "stop", "pve-ha-crm")

    boot_pve2_with_late_pmxcfs(lab)

    assert_guest_runs_only_on_pve2(lab)


@on_one_system
def test_guard_waits_after_the_boot_and_without_etc_pve(lab):
    """A soft reboot and a boot from the emergency shell also start the services this late."""
    lab.boot_together()
    node = lab.pve1
    node.run("mv", "/etc/pve", "/etc/pve-hidden")
    try:
        node.run("systemctl", "restart", "--no-block", "pve-ha-lrm")
        # The guard sleeps only after a check has failed.
        wait_until(
            lambda: "sleep 1" in node.run_unchecked("systemctl", "status", "pve-ha-lrm").stdout,
            "the guard waits",
        )
    finally:
        node.run("mv", "/etc/pve-hidden", "/etc/pve")
    wait_until(lambda: get_state(node, "pve-ha-lrm") == "exited", "the HA agent has started")


@on_one_system
def test_guard_distrusts_a_writable_etc_pve_without_quorum(lab):
    """The kernel caches the link's mode for a second. Here, the link stays for good."""
    lab.boot_alone(has_ha=False, has_sdn_commit=False)
    node = lab.pve1
    node.run("systemctl", "kill", "--signal=STOP", "pve-cluster")
    try:
        node.run("ln", "-s", "nodes/pve1", "/etc/pve/local")
        wait_until(
            lambda: count_guard_checks(node) >= 3 or not is_guard_waiting(node),
            "the guard has asked Corosync",
        )
        assert is_guard_waiting(node)
    finally:
        node.run("systemctl", "kill", "--signal=CONT", "pve-cluster")


@on_one_system
def test_leftover_guard_does_not_wait_without_a_device(lab):
    lab.boot_alone()
    node = lab.pve1
    conf = "/etc/corosync/corosync.conf"
    node.run("sed", "--in-place=.saved", "/^  device {/,/^  }/d", conf)
    try:
        node.run("systemctl", "restart", "pve-ha-crm", "pve-ha-lrm")
    finally:
        node.run("mv", f"{conf}.saved", conf)
    assert not node.quorum.quorate


@on_one_system
def test_guard_gives_up_if_the_other_pmxcfs_is_dead(lab):
    lab.boot_alone(has_ha=False)
    lab.delay("pve2")

    lab.pve2.power_on()

    wait_for_guests(lab.pve1)
    wait_until(
        lambda: "has not joined /etc/pve" in lab.pve1.run("journalctl", "--unit=pve-guests"),
        "the guard has logged that it gave up",
    )


@on_both_systems
@with_and_without_ha
def test_guard_does_not_block_a_login_or_a_shutdown(lab, has_ha):
    lab.boot_alone(has_ha=has_ha)
    node = lab.pve1

    # Console logins wait for systemd-user-sessions, and the web interface is pveproxy.
    node.run("systemctl", "start", "ssh", "systemd-user-sessions", "pveproxy")
    node.run("ssh", "-o", "BatchMode=yes", "-o", "StrictHostKeyChecking=no", "127.0.0.1", "true")
    assert is_waiting_for_quorum(node)

    lab.power_off(node, shut_down=True)
