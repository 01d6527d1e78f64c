"""Two nodes that systemd starts and stops like nodes of Proxmox VE.

systemd, Corosync and SSH are real. Proxmox VE's own services are stand-ins.
"""

import json
import os
import tempfile
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.debian import ROOT, Console, DebianHost, shared_root
from tests.e2e.lab.namespaces import LabCommandError, run
from tests.e2e.lab.network import Switch
from tests.support.samples.corosync_confs import PROXMOX
from thirdvote.node_setup.nodes.running_cluster import parse_quorum

CLUSTER_NAME = "office"
WAIT_TIMEOUT_S = 120

# How long an HA guest takes to shut down. Without the device's daemon, the last node loses quorum
# within a second.
GUEST_SHUTDOWN_S = 5

# Proxmox VE's units, each with its `After=`. pve-cluster also starts before Corosync.
PVE_UNITS = {
    "pve-cluster": "network.target time-sync.target",
    "watchdog-mux": "",
    "pvedaemon": "corosync.service pve-cluster.service",
    "pveproxy": "pvedaemon.service pve-storage.target ssh.service",
    "pvestatd": "pve-cluster.service",
    "spiceproxy": "pveproxy.service",
    "pve-ha-crm": "pvedaemon.service watchdog-mux.service",
    "pve-ha-lrm": "pve-ha-crm.service pveproxy.service",
    "pve-sdn-commit": "corosync.service",
    "pve-guests": (
        "pve-ha-crm.service pve-ha-lrm.service pvestatd.service spiceproxy.service "
        "pve-sdn-commit.service"
    ),
}

# The units that stop guests, for which they need quorum.
UNITS_NEEDING_QUORUM = ("pve-ha-crm", "pve-ha-lrm", "pve-guests")

# The arbitrator's address in the VPN.
VPN_ARBITRATOR = "10.92.0.100"

SERVICE_UNIT = """\
[Unit]
After={after}
{more}
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=true
ExecStop={stop}
TimeoutStopSec=infinity
[Install]
WantedBy=multi-user.target
"""

STOP_SCRIPT = """\
#!/bin/sh
# Usage: stop UNIT SECONDS. Record whether the node has quorum while the unit's guests shut down.
for second in $(seq 0 "$2"); do
    [ "$second" = 0 ] || sleep 1
    echo "$1 $(corosync-quorumtool -s | awk '/^Quorate:/ {print $2}')" >> "$0.$(hostname)"
done
"""

VPN_SCRIPT = """\
#!/bin/sh -e
# Adds the VPN's interface $1. The lab connects the network only after the boot has begun.
until ip link add "$1" link lan up type macvlan; do sleep 0.1; done
ip address add "$(hostname | sed s/pve/10.92.0./)/24" dev "$1"
"""

# The dependencies are those of the real unit.
VPN_UNIT = """\
[Unit]
After=network-online.target nss-lookup.target
Wants=network-online.target nss-lookup.target
PartOf=wg-quick.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart={vpn} %i
ExecStop=ip link delete %i
[Install]
WantedBy=multi-user.target
"""

COPY_CONF_SCRIPT = """\
#!/bin/sh
# Install a new corosync.conf, as Proxmox VE's cluster file system does.
while sleep 0.5; do
    cmp -s /etc/pve/corosync.conf /etc/corosync/corosync.conf || \
cp /etc/pve/corosync.conf /etc/corosync/corosync.conf
done
"""

# Arguments: the shared directory, the host name, and the units to enable.
SET_UP_SCRIPT = """
hostname "$2"
ln -s "$1/pve" /etc/pve
mkdir -p /var/lib/pve-cluster
cp "$1/units/"* /etc/systemd/system
install "$1/thirdvote" /usr/bin
install -m 400 "$1/authkey" /etc/corosync/authkey
install -m 600 "$1/host" /etc/ssh/ssh_host_ed25519_key
install -D -m 600 "$1/root" /root/.ssh/id_ed25519
install -m 600 "$1/root.pub" /root/.ssh/authorized_keys
SYSTEMCTL_SKIP_SYSV=1 systemctl enable --quiet corosync ssh $3
systemctl start copy-conf ssh
until cmp -s /etc/pve/corosync.conf /etc/corosync/corosync.conf; do sleep 0.1; done
systemctl start multi-user.target
"""

THIRDVOTE_SCRIPT = f"""\
#!/bin/sh
PYTHONPATH={ROOT}/src exec /usr/bin/python3 -m thirdvote "$@"
"""

# These units, and systemd's generators, do nothing that the lab needs, but run at each boot.
MASKED_UNITS = (
    "apt-daily.timer",
    "apt-daily-upgrade.timer",
    "dpkg-db-backup.timer",
    "e2scrub_all.timer",
    "e2scrub_reap.service",
    "fstrim.timer",
    "getty.target",
    "ldconfig.service",
    "systemd-journal-catalog-update.service",
    "logrotate.timer",
    "man-db.timer",
    "systemd-sysusers.service",
    "systemd-tmpfiles-clean.timer",
    "systemd-update-done.service",
)
GENERATORS_DIR = "lib/systemd/system-generators"

# What a node keeps while it is off. All other changes to its file system are lost.
PERSISTENT_PATHS = (
    "/etc",
    "/root",
    "/usr/bin/thirdvote",
    "/usr/local",
    "/var/lib/corosync",
    "/var/lib/pve-cluster",
)


class ProxmoxNode(DebianHost):
    """A node that can be rebooted. Creating it starts its first boot."""

    def __init__(self, switch, number, root, folder, shared):
        self.name = f"pve{number}"
        self.number = number
        self.address = f"10.91.0.{number}"
        self.is_on = False
        self._switch = switch
        self._root = root
        self._folder = folder
        self._shared = shared
        # The lower directories of the overlay for the next boot.
        self._layers = str(root)
        self.power_on()

    def power_on(self):
        """Start the boot, without waiting for it."""
        boot_dir = Path(tempfile.mkdtemp(prefix=f"{self.name}-", dir=self._folder))
        self._console = Console(boot_dir / "console.log")
        super().__init__(self._layers, boot_dir, self._shared, ROOT, console=self._console)
        self.is_on = True
        self._switch.connect(self.name, self, self.address, f"02:00:00:00:00:{self.number:02x}")

    def power_off(self, *, shut_down=False):
        """Cut the power, or shut down first. The next boot finds the `PERSISTENT_PATHS`."""
        if not self.is_on:
            return
        self.save_disk()
        if shut_down:
            self.shut_down()
        self.unplug()

    def save_disk(self):
        """Keep the `PERSISTENT_PATHS` for the next boot, as before a node powers itself off."""
        disk = tempfile.mkdtemp(prefix=f"{self.name}-disk-", dir=self._shared)
        Path(disk).chmod(0o755)
        self.run("cp", "--archive", "--parents", *PERSISTENT_PATHS, disk)
        self._layers = f"{disk}:{self._root}"

    def unplug(self):
        """Cut the network and the power, without saving anything."""
        # After a shutdown, the kernel may already have deleted the interface.
        with suppress(LabCommandError):
            self._switch.disconnect(self.name)
        self.end()

    def end(self):
        if self.is_on:
            self.is_on = False
            super().end()
            self._console.close()

    def find_ordering_cycles(self):
        """Return systemd's messages about ordering cycles in the last boot, and its shutdown."""
        log = self._console.read()
        assert "running in system mode" in log, "systemd has not logged its start"
        return [line for line in log.splitlines() if "ordering cycle" in line]

    def write_unit_file(self, path, text):
        """Write a file below /etc/systemd/system, and let systemd read it."""
        target = f"/etc/systemd/system/{path}"
        self.run("install", "-D", "-m", "644", "/dev/stdin", target, text=text)
        self.run("systemctl", "daemon-reload")

    def set_up(self):
        """Install the keys and the stand-in units, and start them along with Corosync."""
        self.wait_until_booted()
        units = " ".join(PVE_UNITS)
        self.run("sh", "-ec", SET_UP_SCRIPT, "sh", str(self._shared), self.name, units)

    def use_own_daemon(self):
        """Switch to `thirdvote node`, as the docs say for a node without the Debian package."""
        unit = (ROOT / "packaging/systemd/thirdvote-node.service").read_text(encoding="utf-8")
        # PrivateTmp= would hide a checkout in /tmp.
        unit += f"[Service]\nBindReadOnlyPaths={ROOT}\n"
        # A real-time priority would pause other clusters. See `Node.own_daemon_command`.
        unit += "RestrictRealtime=yes\n"
        self.run("sh", "-c", "cat > /etc/systemd/system/thirdvote-node.service", text=unit)
        self.run("systemctl", "daemon-reload")
        self.shell(
            "systemctl disable --now corosync-qdevice; systemctl enable --now thirdvote-node"
        )

    def start_vpn(self, interface):
        """Start a fake WireGuard interface, now and at each boot."""
        self.shell("hostname > /etc/hostname; systemctl start wg-quick.target")
        self.run("systemctl", "enable", "--now", f"wg-quick@{interface}")

    @property
    def quorum(self):
        return parse_quorum(self.run_unchecked("corosync-quorumtool", "-s").stdout)

    @property
    def quorum_at_shutdown(self):
        """The set of lines that `STOP_SCRIPT` has recorded, such as "pve-ha-lrm Yes"."""
        return set((self._shared / f"stop.{self.name}").read_text().splitlines())


class ProxmoxLab:
    """The two nodes and their arbitrator."""

    def __init__(self, nodes, arbitrator, switch):
        self.switch = switch
        self.nodes = nodes
        self.arbitrator = arbitrator

    def paste(self, *options):
        """Run the command that `enroll open` prints on the first node, and return its output."""
        window = json.loads(
            self.arbitrator.thirdvote(
                "enroll", "open", "--json", "--cluster", CLUSTER_NAME, "--replace"
            )
        )
        return self.nodes[0].shell(" ".join([window["join_command"], *options, "--yes"]))

    def wait_for_votes(self, votes, *nodes):
        """Wait until these nodes, or by default all nodes, count `votes` votes in total."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while any(node.quorum.total_votes != votes for node in nodes or self.nodes):
            assert time.monotonic() < deadline, [
                node.run_unchecked("corosync-quorumtool", "-s").stdout for node in self.nodes
            ]
            time.sleep(0.5)


@contextmanager
def proxmox_lab(suite, folder):
    """Yield a `ProxmoxLab` whose nodes are running, but have no third vote yet."""
    # Both nodes mount this directory. It holds /etc/pve, and the files that they install.
    shared = folder / "shared"
    _write_units(shared)
    _write_scripts(shared)
    _write_keys(shared)
    _write_corosync_conf(shared)
    with ExitStack() as cleanup:
        switch = Switch()
        cleanup.callback(switch.end)
        arbitrator = ThirdvoteArbitrator(
            switch, folder / "arbitrator", options=("--enroll-https", "*:5443")
        )
        arbitrator.options += ("--enroll-address", arbitrator.address)
        arbitrator.power_on()
        cleanup.callback(arbitrator.end)
        arbitrator.start_server()
        root = shared_root(suite)
        masks = folder / "masks"
        _write_masks(masks, root)
        nodes = []
        for node_id in (1, 2):
            node = ProxmoxNode(switch, node_id, f"{masks}:{root}", folder, shared)
            cleanup.callback(node.end)
            nodes.append(node)
        for node in nodes:
            node.set_up()
        lab = ProxmoxLab(nodes, arbitrator, switch)
        lab.wait_for_votes(2)
        yield lab


def _write_masks(layer, root):
    """Write an overlay layer that masks `MASKED_UNITS`, and all generators of `root`."""
    generators = [path.name for path in (root / GENERATORS_DIR).iterdir()]
    for directory, names in (("system", MASKED_UNITS), ("system-generators", generators)):
        masks = layer / "etc/systemd" / directory
        masks.mkdir(parents=True)
        for name in names:
            (masks / name).symlink_to("/dev/null")


def _write_units(shared):
    units = shared / "units"
    units.mkdir(parents=True)
    for name, after in PVE_UNITS.items():
        shutdown_s = GUEST_SHUTDOWN_S if name == "pve-ha-lrm" else 0
        stop = f"{shared}/stop {name} {shutdown_s}" if name in UNITS_NEEDING_QUORUM else "true"
        before = "Before=corosync.service" if name == "pve-cluster" else ""
        text = SERVICE_UNIT.format(after=after, more=before, stop=stop)
        (units / f"{name}.service").write_text(text)
    (units / "pve-storage.target").write_text("[Unit]\nAfter=remote-fs.target\n")
    (units / "copy-conf.service").write_text(f"[Service]\nExecStart={shared}/copy-conf\n")
    (units / "wg-quick.target").write_text("[Unit]\n")
    (units / "wg-quick@.service").write_text(VPN_UNIT.format(vpn=shared / "vpn"))


def _write_scripts(shared):
    scripts = {
        "stop": STOP_SCRIPT,
        "copy-conf": COPY_CONF_SCRIPT,
        "vpn": VPN_SCRIPT,
        "thirdvote": THIRDVOTE_SCRIPT,
    }
    for name, script in scripts.items():
        (shared / name).write_text(script)
        (shared / name).chmod(0o755)


def _write_keys(shared):
    (shared / "authkey").write_bytes(os.urandom(256))
    for key in ("root", "host"):
        run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(shared / key)])
    host_key = " ".join((shared / "host.pub").read_text().split()[:2])
    for name in ("pve1", "pve2"):
        known_hosts = shared / "pve/nodes" / name / "ssh_known_hosts"
        known_hosts.parent.mkdir(parents=True)
        known_hosts.write_text(f"{name} {host_key}\n")


def _write_corosync_conf(shared):
    """Adapt the sample from Proxmox VE to the lab's addresses and its single network."""
    lines = PROXMOX.replace("10.0.0.", "10.91.0.").splitlines(keepends=True)
    text = "".join(line for line in lines if "ring1" not in line)
    system_section = "system {\n  move_to_root_cgroup: no\n  sched_rr: no\n}\n"
    (shared / "pve/corosync.conf").write_text(text + system_section)
