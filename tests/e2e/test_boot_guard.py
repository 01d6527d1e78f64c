"""Tests for the boot guard, `wait-for-sync.conf`, in real boots of systemd and Corosync.

The guard delays the start of guests until pmxcfs, the file system behind /etc/pve, has been
synchronized. Otherwise a node with an outdated copy could start a guest that runs elsewhere.
"""

import pytest

from tests.e2e.lab.proxmox_boot import (
    boot_lab,
    get_state,
    is_guard_waiting,
    is_running_guest,
    read_file,
    wait_for_guests,
    wait_until,
)
from tests.support.openssh_client import needs_openssh

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_200), needs_openssh]

# test_take_over.py has the other two combinations. pytest groups tests by the position of their
# parameter, so each cluster is set up only once if all tests use the start of this list.
SYSTEMS = ["trixie thirdvote-node", "bookworm corosync-qdevice"]
on_one_system = pytest.mark.parametrize("lab", SYSTEMS[:1], indirect=True)
on_both_systems = pytest.mark.parametrize("lab", SYSTEMS, indirect=True)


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


@on_both_systems
def test_guest_starts_only_on_its_owner_with_the_guard(lab):
    lab.boot_stale()

    boot_pve2_with_late_pmxcfs(lab)

    assert not is_running_guest(lab.pve1)
    assert is_running_guest(lab.pve2)


@on_one_system
def test_guard_gives_up_if_the_other_pmxcfs_is_dead(lab):
    lab.boot_alone()
    lab.delay("pve2")

    lab.pve2.power_on()

    wait_for_guests(lab.pve1)
    wait_until(
        lambda: "has not joined /etc/pve" in lab.pve1.run("journalctl", "--unit=pve-ha-crm"),
        "the guard has logged that it gave up",
    )


@on_both_systems
def test_guard_does_not_block_a_login_or_a_shutdown(lab):
    lab.boot_alone()
    node = lab.pve1

    # Console logins wait for systemd-user-sessions, and the web interface is pveproxy.
    node.run("systemctl", "start", "ssh", "systemd-user-sessions", "pveproxy")
    node.run("ssh", "-o", "BatchMode=yes", "-o", "StrictHostKeyChecking=no", "127.0.0.1", "true")
    assert is_guard_waiting(node)

    lab.power_off(node, shut_down=True)


@on_both_systems
@pytest.mark.parametrize("service", ["pve-ha-crm", "pve-ha-lrm"])
def test_guard_does_not_block_a_restart_of_ha(lab, service):
    """A package upgrade restarts these services, even on a node without quorum."""
    lab.boot_alone()

    lab.pve1.run("systemctl", "restart", service)

    assert get_state(lab.pve1, service) == "exited"
    assert get_state(lab.pve1, "pve-ha-crm") == "exited"
    assert not lab.pve1.quorum.quorate
