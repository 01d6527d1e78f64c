"""Tests that the third vote survives package upgrades, with a real systemd, Corosync and dpkg.

Installing the same version again runs the same maintainer scripts as an upgrade.
"""

import time

import pytest

from tests.e2e.lab.proxmox import proxmox_lab
from tests.e2e.lab.proxmox_boot import wait_until, wait_until_quorate_alone
from tests.support.openssh_client import needs_openssh

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_200), needs_openssh]

DAEMON = "corosync-qdevice"
PACKAGE = f"/srv/packages/{DAEMON}_*.deb"

# Half of the time after which HA fences a node without quorum.
MAX_QUORUM_LOSS_S = 30

# This package's preinst also runs /run/after-stop, which can delay the unpacking or make it fail.
TEST_PACKAGE = "/root/test.deb"
BUILD_SCRIPT = f"""
dpkg-deb --raw-extract {PACKAGE} /root/package
echo 'sh /run/after-stop' >> /root/package/DEBIAN/preinst
dpkg-deb -Znone --build /root/package {TEST_PACKAGE}
"""

# Like the real service, this pve-ha-lrm cannot stop without quorum.
LRM_SCRIPT = """
mkdir /run/systemd/system/pve-ha-lrm.service.d
cat > /run/systemd/system/pve-ha-lrm.service.d/stop.conf << EOF
[Service]
ExecStop=sh -c 'until corosync-quorumtool -s | grep -q "Quorate: *Yes"; do sleep 1; done'
EOF
systemctl daemon-reload
"""


@pytest.fixture(
    scope="module", params=["trixie", pytest.param("bookworm", marks=pytest.mark.versions)]
)
def lab(request, real_nodes, tmp_path_factory):
    with proxmox_lab(request.param, tmp_path_factory.mktemp("upgrade")) as started:
        started.paste()
        started.nodes[0].shell(BUILD_SCRIPT)
        yield started


@pytest.fixture
def node(lab):
    """The first node, with three votes and an intact package, whatever test ran before."""
    first = lab.nodes[0]
    if "install ok installed" not in first.run_unchecked("dpkg", "--status", DAEMON).stdout:
        first.shell(f"dpkg --install {PACKAGE}")
    for member in lab.nodes:
        member.shell(f"systemctl reset-failed; systemctl start corosync {DAEMON}")
    wait_for_hook(first)
    lab.wait_for_votes(3)
    return first


def wait_for_hook(node):
    """Wait until the hook's temporary service has ended, if there is one."""
    wait_until(
        lambda: "start-after-upgrade" not in node.run("systemctl", "list-units", "--full", "run-*"),
        "the upgrade hook has finished",
    )


def upgrade(node, *, after_stop):
    """Upgrade the package, with a command after the daemon's stop. Return dpkg's exit status."""
    node.run("tee", "/run/after-stop", text=after_stop)
    return node.run_unchecked("dpkg", "--install", TEST_PACKAGE).returncode


def assert_votes_with_installed_version(lab, node):
    wait_for_hook(node)
    assert node.property("ActiveState", DAEMON) == "active"
    program = node.run("readlink", f"/proc/{node.property('MainPID', DAEMON)}/exe")
    assert "(deleted)" not in program
    lab.wait_for_votes(3)


def assert_stays_stopped(node):
    wait_for_hook(node)
    assert node.property("MainPID", DAEMON) == "0"


def test_upgrade_of_both_nodes_ends_with_three_votes(lab, node):
    for member in lab.nodes:
        member.shell(f"dpkg --install {PACKAGE}")
        assert_votes_with_installed_version(lab, member)


def test_lone_node_regains_quorum_during_a_long_upgrade(lab, node):
    """The package stays unconfigured, and the same upgrade is stopping the HA agent."""
    lab.nodes[1].run("systemctl", "stop", "corosync")
    wait_until_quorate_alone(node)
    node.shell(LRM_SCRIPT)
    node.run("tee", "/run/after-stop", text="systemctl stop --no-block pve-ha-lrm")
    started_at = time.monotonic()

    try:
        node.run("dpkg", "--unpack", TEST_PACKAGE)
        wait_until_quorate_alone(node)
        assert time.monotonic() - started_at < MAX_QUORUM_LOSS_S
    finally:
        lab.nodes[1].run("systemctl", "start", "corosync")


def test_vote_returns_before_slow_unpacking_ends(lab, node):
    wait = "until corosync-quorumtool -s | grep -q 'Total votes: *3'; do sleep 1; done"

    assert upgrade(node, after_stop=f'timeout {MAX_QUORUM_LOSS_S} sh -c "{wait}"') == 0

    assert_votes_with_installed_version(lab, node)


def test_vote_returns_after_a_failed_upgrade(lab, node):
    assert upgrade(node, after_stop="false") != 0

    assert_votes_with_installed_version(lab, node)


def test_daemon_waits_for_corosync_to_restart(lab, node):
    assert upgrade(node, after_stop="systemctl stop corosync") == 0
    node.run("systemctl", "start", "corosync")

    assert_votes_with_installed_version(lab, node)


def test_start_is_repeated_until_the_daemon_can_run(lab, node):
    """The new version may need a library that the same upgrade unpacks later."""

    def count_failed_starts():
        log = node.run("journalctl")
        return log.count(f"Job for {DAEMON}.service failed")

    earlier_count = count_failed_starts()
    options = f"/etc/default/{DAEMON}"
    # With a slow stop, the hook's next attempt overlaps with systemd's own restart.
    slow_stop = f"/etc/systemd/system/{DAEMON}.service.d/slow-stop.conf"
    node.run("tee", slow_stop, text="[Service]\nExecStopPost=sleep 4\n")
    node.run("systemctl", "daemon-reload")
    try:
        upgrade(node, after_stop=f"echo COROSYNC_QDEVICE_OPTIONS=-X > {options}")
        wait_until(lambda: count_failed_starts() >= earlier_count + 2, "the hook has tried twice")
    finally:
        node.shell(f"rm -f {options} {slow_stop}; systemctl daemon-reload")

    assert_votes_with_installed_version(lab, node)


def test_daemon_that_was_stopped_by_hand_stays_stopped(node):
    node.shell(f"systemctl stop {DAEMON}; dpkg --install {PACKAGE}")

    assert_stays_stopped(node)


def test_daemon_can_be_stopped_after_dpkg_was_killed(lab, node):
    """The package then stays half-installed."""
    upgrade(node, after_stop="kill -KILL $(ps -o ppid= $PPID)")
    lab.wait_for_votes(3)

    node.run("systemctl", "stop", DAEMON)

    node.shell(f"dpkg --install {PACKAGE}")
    assert_stays_stopped(node)


@pytest.mark.parametrize("action", ["--remove", "--purge"])
def test_removed_daemon_stays_stopped(node, action):
    # Debian's package leaves the daemon running when it is removed.
    node.shell(f"dpkg {action} {DAEMON}; systemctl stop {DAEMON} || true")

    assert_stays_stopped(node)


def test_own_daemon_is_not_displaced(lab, node):
    node.use_own_daemon()
    try:
        # While thirdvote-node is enabled, systemd may ignore its Conflicts=. See the unit file.
        node.shell(f"systemctl disable --now thirdvote-node; systemctl start {DAEMON}")
        node.run("systemctl", "enable", "thirdvote-node")
        # In the worst case, the switch comes while the hook is waiting.
        assert upgrade(node, after_stop="systemctl start thirdvote-node") == 0

        assert_stays_stopped(node)
        assert node.property("ActiveState", "thirdvote-node") == "active"
        lab.wait_for_votes(3)
    finally:
        node.run("systemctl", "disable", "--now", "thirdvote-node")
