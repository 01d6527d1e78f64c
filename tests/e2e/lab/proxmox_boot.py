"""A Proxmox VE lab whose nodes boot and lose power, for the boot guard and `thirdvote-take-over`.

systemd, Corosync, the node daemon, curl, sqlite3 and the arbitrator are real. pmxcfs, ZFS, and
Proxmox VE's commands and services are stand-ins. There is one guest. Both HA and "Start at boot"
start it on the node that believes it is the owner.
"""

import json
import re
import shutil
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.lab.debian import ROOT
from tests.e2e.lab.namespaces import run
from tests.e2e.lab.proxmox import PVE_UNITS, WAIT_TIMEOUT_S, proxmox_lab
from tests.support.waiting import poll_until
from thirdvote.node_setup.nodes.node_files import BOOT_GUARDS, GUARD_FILES, install_commands

FILES = ROOT / "src/thirdvote/node_setup/proxmox_files"
HA_UNITS = ("pve-ha-crm", "pve-ha-lrm")
DATABASE = "/var/lib/pve-cluster/config.db"

# A takeover is refused if the other node was lost after it began. Its start is counted in whole
# seconds, and rounded to the safe side by up to this much.
TAKEOVER_START_ROUNDING_S = 3.0

# Like the real services, these fail if they start while /etc/pve is missing.
SERVICE_UNIT = """\
[Unit]
After=pve-cluster.service corosync.service {after}
Wants=pve-cluster.service {wants}
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -c 'while [ -e {exchange}/%N.late ]; do sleep 0.2; done; test -e /etc/pve/.members'
{more}
[Install]
WantedBy=multi-user.target
"""

PVE_CLUSTER_UNIT = """\
[Unit]
Wants=corosync.service
Before=corosync.service
[Service]
Type=notify
# The lab connects the network only after the boot has begun.
ExecStartPre=sh -c 'until ip route | grep -q lan; do sleep 0.1; done'
ExecStart=python3 {root}/tests/e2e/lab/fake_pmxcfs.py {exchange}
ExecStopPost=mv -T /run/pve /run/pve-unmounted
ExecStopPost=rm -f {exchange}/%H
"""

# From Proxmox VE 9.3, guests start after this unit. It waits for quorum, even without /etc/pve.
SDN_COMMIT_UNIT = """\
[Unit]
DefaultDependencies=no
After={after}
Wants=pve-cluster.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -c 'until [ -L /etc/pve/local ]; do sleep 0.2; done'
[Install]
WantedBy=multi-user.target
"""

START_GUEST_SCRIPT = """\
#!/bin/sh
until [ -L /etc/pve/local ]; do sleep 0.2; done
[ "$(cat /etc/pve/owner)" != "$(hostname)" ] || touch /run/guest
"""

# The real task has a process title of this form.
STARTALL_SCRIPT = """\
#!/bin/bash
exec -a "task UPID:$HOSTNAME:startall:" sh "$(dirname "$0")/start-guest"
"""

PVESR_SCRIPT = """\
#!/bin/sh
[ ! -e /run/pvesr-is-broken ] || exit 255
case $1 in
    list)
        echo 'JobID    Target        Schedule   Rate  Enabled'
        [ ! -e /run/has-no-jobs ] || exit 0
        echo '100-0    local/pve2    mon 21:00     -      yes'
        echo '101-0    local/pve2    */15          -       no'
        echo '102-1    local/pve2    */15          -      yes'
        echo '103-0    local/pve2    */15          -      yes' ;;
    disable) echo "$2" >> /run/disabled-jobs ;;
esac
"""

# Guest 102 is no HA guest, and guest 1000 has no replication job.
HA_MANAGER_SCRIPT = """\
#!/bin/sh
[ "$1" = config ] || exit 255
printf 'ct:101\\n\\tcomment state of the art\\n\\n\\tstate stopped\\n\\n'
printf 'vm:100\\n\\n'
printf 'vm:1000\\n\\tstate started\\n\\n'
printf 'vm:103\\n\\tstate ignored\\n\\n'
"""

# Guest 100 was last replicated completely on 2026-03-01, at 12:00 UTC.
ZFS_SCRIPT = """\
#!/bin/sh
echo rpool/data/rescued-vm-100-disk-0@__replicate_100-0_999999999__
echo rpool/data/vm-100-disk-0@__replicate_100-0_1772366400__
echo rpool/data/vm-100-disk-0@__replicate_100-0_1775000000__
echo rpool/data/vm-100-disk-1@__replicate_100-0_1770000000__
echo rpool/data/vm-100-disk-1@__replicate_100-0_1772366400__
echo rpool/data/vm-100-disk-1@before-update
echo rpool/data/vm-1100-disk-0@__replicate_1100-0_1780000000__
"""

# This comes first in the guard's PATH, so that tests can count its tries and need not sleep.
COUNTING_QUORUMTOOL_SCRIPT = """\
#!/bin/sh
if grep -qE 'pve-ha-|pve-guests' /proc/self/cgroup; then echo try >> /run/guard-tries; fi
exec /usr/sbin/corosync-quorumtool "$@"
"""

SET_UP_SCRIPT = """
hostname > /etc/hostname
ln -sfn /run/pve /etc/pve
cp "$1"/units/* /etc/systemd/system
cp "$1"/corosync-quorumtool /usr/local/sbin
"$1"/sqlite3 /var/lib/pve-cluster/config.db "
    CREATE TABLE tree (inode INTEGER PRIMARY KEY, version INTEGER, data TEXT);
    INSERT INTO tree VALUES (0, 1, 'pve1');"
# The takeover command does not search /usr/local, and /usr/bin does not survive a reboot.
for program in pvesr ha-manager zfs sqlite3; do
    echo "L /usr/bin/$program - - - - $1/$program" >> /etc/tmpfiles.d/lab.conf
done
"""


def wait_until(condition, description):
    """Poll with the lab's longer timeout, and slowly, as each check runs a command on a node."""
    poll_until(condition, description, WAIT_TIMEOUT_S, interval_s=0.5)


def read_file(node, path):
    """Return the text of a file on a node, or "" if it is missing."""
    return node.run_unchecked("cat", path).stdout


def has_file(node, path):
    return node.run_unchecked("test", "-e", path).returncode == 0


def is_running_guest(node):
    return has_file(node, "/run/guest")


def get_state(node, *units):
    """Return each unit's substate on its own line, or "" while systemd does not answer yet."""
    return node.run_unchecked(
        "systemctl", "show", "--value", "--property=SubState", *units
    ).stdout.strip()


def is_guard_waiting(node):
    return "start-pre" in get_state(node, *HA_UNITS, "pve-guests").split()


def is_waiting_for_quorum(node):
    """Return whether the guard, the task "startall" or pve-sdn-commit holds up the boot."""
    if is_guard_waiting(node) or get_state(node, "pve-guests") == "start":
        return True
    # pve-sdn-commit starts early, so it counts only once the other services have started.
    jobs = node.run_unchecked("systemctl", "list-jobs").stdout.split()
    pending = {name for name in PVE_UNITS if f"{name}.service" in jobs}
    return pending == {"pve-sdn-commit", "pve-guests"}


def wait_for_guests(node):
    """Wait until the boot has started the node's guests, if it has any."""
    wait_until(lambda: get_state(node, "pve-guests") == "exited", f"{node.name} has started guests")


def wait_until_quorate_alone(node):
    def is_quorate_alone():
        quorum = node.quorum
        return quorum.quorate and len(quorum.members) == 1

    wait_until(is_quorate_alone, f"{node.name} has quorum without the other node")


class BootLab:
    """Two nodes with the guard's files installed. Each scenario works from any earlier state."""

    def __init__(self, lab, daemon, exchange):
        self.pve1, self.pve2 = lab.nodes
        self.arbitrator = lab.arbitrator
        self.switch = lab.switch
        self.daemon = daemon
        self.wait_for_votes = lab.wait_for_votes
        self._exchange = exchange

    def delay(self, name):
        """Hold up a node's pmxcfs ("pve2") or the start of a service ("pveproxy")."""
        (self._exchange / f"{name}.late").touch()

    def end_delays(self):
        for flag in self._exchange.glob("*.late"):
            flag.unlink()

    def power_off(self, node, *, shut_down=False):
        node.power_off(shut_down=shut_down)
        (self._exchange / node.name).unlink(missing_ok=True)

    def boot_together(self):
        """Start all machines, wait for three votes, and give the guest to pve1."""
        self.end_delays()
        if self.arbitrator.server is None:
            self.arbitrator.start_server()
        # What a test has changed on a lone pve1, such as its votes, lasts until the next boot.
        if self.pve1.is_on and (self.pve1.quorum.total_votes, len(self.pve1.quorum.members)) != (
            3,
            2,
        ):
            self._switch_off_pve1(has_guard=True, has_ha=True, has_sdn_commit=True)
        for node in (self.pve1, self.pve2):
            if not node.is_on:
                node.power_on()
        for node in (self.pve1, self.pve2):
            wait_for_guests(node)
        self.wait_for_votes(3)
        self.move_guest(self.pve1)
        # The owners may have agreed before the move, so they do not show that pve2 has adopted it.
        wait_until(
            lambda: _read_version(self.pve1) == _read_version(self.pve2),
            "both nodes have the same copy",
        )
        wait_until(lambda: self.owners == ["pve1", "pve1"], "both nodes name pve1 as the owner")

    def boot_stale(self, *, has_guard=True, has_ha=True, has_sdn_commit=True):
        """Boot pve1 after pve2 has taken the guest and then failed. pve1 gets no vote."""
        self.boot_together()
        self._switch_off_pve1(has_guard=has_guard, has_ha=has_ha, has_sdn_commit=has_sdn_commit)
        wait_until_quorate_alone(self.pve2)
        self.move_guest(self.pve2)
        self.power_off(self.pve2)
        self._boot_until_waiting()
        wait_until(self._is_pve2_awaited, "the arbitrator waits for pve2")
        time.sleep(TAKEOVER_START_ROUNDING_S)

    def boot_alone(self, *, has_guard=True, has_ha=True, has_sdn_commit=True, delayed_service=None):
        """Boot pve1 while pve2 and the arbitrator are off."""
        self.end_delays()
        self.arbitrator.stop_server()
        self.power_off(self.pve2)
        self._switch_off_pve1(has_guard=has_guard, has_ha=has_ha, has_sdn_commit=has_sdn_commit)
        if delayed_service:
            self.delay(delayed_service)
        self._boot_until_waiting()
        # `thirdvote node` first waits for pve2, about as long as pve2 takes to boot. If pve2 joins
        # just as the device is registered, its Corosync fails an assertion.
        wait_until(lambda: self.pve1.quorum.device_votes is not None, "the device is registered")

    def move_guest(self, node):
        """Give the guest to a node, in that node's copy of the configuration."""
        update = f"UPDATE tree SET version = version + 1000, data = '{node.name}'"
        node.run("sqlite3", "-cmd", ".timeout 60000", DATABASE, update)

    @property
    def owners(self):
        """The guest's owner according to each node."""
        return [read_file(node, "/etc/pve/owner") for node in (self.pve1, self.pve2)]

    @property
    def cluster(self):
        """The arbitrator's view of the cluster, or {} while no node is connected."""
        clusters = json.loads(self.arbitrator.thirdvote("clusters", "--json"))
        return clusters[0] if clusters else {}

    def _is_pve2_awaited(self):
        with self.arbitrator.control_client() as client:
            clusters = client.request({"command": "snapshot"})["snapshot"]["clusters"]
        cluster = clusters[0] if clusters else {}
        connected = [node["node"] for node in cluster.get("nodes", ())]
        holders = [(holder["node"], holder["why"]) for holder in cluster.get("holders", ())]
        return connected == [1] and (2, "knows-guests") in holders

    def _switch_off_pve1(self, *, has_guard, has_ha, has_sdn_commit):
        """Switch pve1 off, and decide what its next boot runs before the guests."""
        if not self.pve1.is_on:
            self.pve1.power_on()
            wait_until(lambda: get_state(self.pve1, "pve-cluster") == "running", "pve1 is on")
        if has_guard:
            _install_files(self.pve1)
        else:
            self.pve1.run("rm", "-f", *(guard.path for guard in BOOT_GUARDS))
        self.pve1.run("systemctl", "enable" if has_ha else "disable", "--quiet", *HA_UNITS)
        self.pve1.run("systemctl", "enable" if has_sdn_commit else "disable", "pve-sdn-commit")
        # If Corosync leaves in order, pve2 need not wait for the token timeout.
        self.pve1.run("systemctl", "stop", "corosync")
        self.power_off(self.pve1)

    def _boot_until_waiting(self):
        self.pve1.power_on()
        wait_until(lambda: is_waiting_for_quorum(self.pve1), "the boot waits for quorum")


@contextmanager
def boot_lab(suite, daemon, folder):
    """Connect a cluster with the pasted command, and prepare its nodes for real boots."""
    if shutil.which("sqlite3") is None:
        pytest.skip("not installed: sqlite3")
    with proxmox_lab(suite, folder) as lab:
        lab.paste()
        yield prepare_boots(lab, daemon, folder)


def prepare_boots(lab, daemon, folder):
    """Return a `BootLab` for a connected `ProxmoxLab`, with both nodes switched off."""
    stand_ins = folder / "shared/stand-ins"
    exchange = folder / "shared/exchange"
    exchange.mkdir()
    _write_stand_ins(stand_ins, exchange)
    for node in lab.nodes:
        if daemon == "thirdvote-node":
            node.use_own_daemon()
        node.run("systemctl", "stop", "copy-conf")
        _install_files(node)
        node.run("sh", "-ec", SET_UP_SCRIPT, "sh", str(stand_ins))
    # The new units take effect at the next boot.
    for node in lab.nodes:
        node.power_off()
    return BootLab(lab, daemon, exchange)


def _read_version(node):
    """Return the version of a node's copy of the configuration."""
    return node.run("sqlite3", "-cmd", ".timeout 60000", DATABASE, "SELECT version FROM tree")


def _install_files(node):
    node.shell(" && ".join(install_commands(str(FILES), GUARD_FILES)))


def _write_stand_ins(directory, exchange):
    units = directory / "units"
    units.mkdir(parents=True)
    start_commands = {
        # The HA agent is a daemon, so its start does not wait for quorum.
        "pve-ha-lrm": f"ExecStart=sh -c '{directory}/start-guest &'",
        "pve-guests": f"ExecStart={directory}/startall",
    }
    for name, after in PVE_UNITS.items():
        if name == "pve-cluster":
            text = PVE_CLUSTER_UNIT.format(root=ROOT, exchange=exchange)
        elif name == "pve-sdn-commit":
            text = SDN_COMMIT_UNIT.format(after=after)
        else:
            wants = "pve-ha-crm.service" if name == "pve-ha-lrm" else ""
            more = start_commands.get(name, "")
            text = SERVICE_UNIT.format(after=after, wants=wants, exchange=exchange, more=more)
        (units / f"{name}.service").write_text(text)

    scripts = {
        "start-guest": START_GUEST_SCRIPT,
        "startall": STARTALL_SCRIPT,
        "pvesr": PVESR_SCRIPT,
        "ha-manager": HA_MANAGER_SCRIPT,
        "zfs": ZFS_SCRIPT,
        "corosync-quorumtool": COUNTING_QUORUMTOOL_SCRIPT,
        "sqlite3": _copy_sqlite3(directory / "lib"),
    }
    for name, text in scripts.items():
        (directory / name).write_text(text)
        (directory / name).chmod(0o755)


def _copy_sqlite3(directory):
    """Copy this machine's sqlite3 with its libraries, and return a script that runs it anywhere."""
    directory.mkdir()
    program = shutil.which("sqlite3")
    assert program is not None
    libraries = re.findall(r"(/\S+) \(0x", run(["ldd", program]))
    for path in (program, *libraries):
        shutil.copy(path, directory)
    loader = next(Path(path).name for path in libraries if "ld-linux" in path)
    command = f"{directory}/{loader} --library-path {directory} {directory}/sqlite3"
    return f'#!/bin/sh\nexec {command} "$@"\n'
