"""A lab for `thirdvote join`: nodes without a quorum device, and an arbitrator that enrolls them.

Corosync, corosync-qdevice and sshd are real. A shell script stands in for `systemctl`.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from contextlib import contextmanager

import pytest

from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.machine import SYSTEM_PATH
from tests.e2e.lab.namespaces import LabCommandError, run
from tests.e2e.lab.network import Switch
from tests.e2e.lab.node import Node
from tests.e2e.lab.settings import QUICK_TOKEN_LINK_OPTIONS
from tests.e2e.lab.ssh import QUICK_KEY_EXCHANGE
from tests.support.waiting import pause_after_poll
from thirdvote.node_setup.nodes import running_cluster

CLUSTER_NAME = "office"
REQUIRED_PROGRAMS = ("sshd", "ssh", "ssh-keygen", "openssl")

WAIT_TIMEOUT_S = 120
# A join takes 4 s on an idle host, but has taken more than 60 s alongside the other tests.
COMMAND_TIMEOUT_S = 180
# Polling is costly, because it starts a program on each node.
POLL_INTERVAL_S = 0.3

FAKE_SYSTEMCTL_SCRIPT = """\
#!/bin/sh
# Starts and stops the real daemon. Verbs that are listed in /etc/corosync/systemctl.fails fail.
# The report's timer is only a flag, and never fires.
case "$*" in
    enable*thirdvote-report.timer) exec touch /run/report-timer ;;
    disable*thirdvote-report.timer) exec rm -f /run/report-timer ;;
    is-*thirdvote-report.timer) exec test -e /run/report-timer ;;
    "start thirdvote-report.service") exec /usr/local/sbin/thirdvote-report ;;
    *thirdvote-report*) exit 0 ;;
esac
echo "$*" >> /var/log/systemctl.log
case "$*" in is-*thirdvote-node) exit 3 ;; esac
while [ $# -gt 0 ] && [ "$1" != enable ] && [ "$1" != disable ] && [ "$1" != start ] &&
    [ "$1" != restart ] && [ "$1" != try-restart ] && [ "$1" != stop ] &&
    [ "$1" != is-active ] && [ "$1" != is-enabled ] && [ "$1" != show ]; do shift; done
[ $# -gt 0 ] || exit 0
pid=/run/corosync-qdevice.pid
now=; case "$*" in *--now*) now=1 ;; esac
# The machine's init process reaps no children, so a daemon that has exited remains as a zombie.
alive() { [ -s $pid ] && grep -qs '^State:.[^Z]' "/proc/$(cat $pid)/status"; }
stop() {
    alive && corosync-qdevice-tool -H > /dev/null; while alive; do sleep 0.1; done; rm -f $pid;
}
if [ "$1" = show ]; then
    for unit; do case $unit in
        corosync) printf 'Id=corosync.service\\nLoadState=loaded\\nActiveState=active\\n\
UnitFileState=enabled\\n\\n' ;;
        corosync-qdevice)
            active=inactive; alive && active=active
            enabled=disabled; [ -e /etc/corosync/enabled ] && enabled=enabled
            printf 'Id=%s.service\\nLoadState=loaded\\nActiveState=%s\\nUnitFileState=%s\\n' \\
                $unit $active $enabled ;;
    esac; done
    exit 0
fi
if [ "$*" = "start corosync" ]; then
    setsid corosync -f > /dev/null 2>&1 < /dev/null &
    exit 0
fi
if grep -qsx "$1" /etc/corosync/systemctl.fails; then echo "$1 failed" >&2; exit 1; fi
case $1 in
    is-active) alive ;;
    is-enabled) [ -e /etc/corosync/enabled ] ;;
    enable) touch /etc/corosync/enabled; [ -z "$now" ] || exec "$0" start corosync-qdevice ;;
    disable) rm -f /etc/corosync/enabled; [ -z "$now" ] || stop ;;
    stop) stop; exit 0 ;;
    start | restart | try-restart)
        stop
        unset THIRDVOTE_RUN  # systemd gives a daemon its own environment
        setsid sh -c 'echo $$ > /run/corosync-qdevice.pid; exec corosync-qdevice -f -d' \\
            > /var/log/qdevice.log 2>&1 < /dev/null &
        for attempt in 1 2 3 4 5 6 7 8 9 10; do
            corosync-qdevice-tool -s > /dev/null 2>&1 && exit 0; sleep 0.3;
        done
        alive ;;
esac
"""

_NODE_TEMPLATE = """\
  node {{
    name: n{number}
    nodeid: {number}
    ring0_addr: {address}
  }}
"""

_CONF_TEMPLATE = """\
# kept as it is
totem {{
  version: 2
  cluster_name: {cluster_name}
  config_version: 4
  token: 1000
  secauth: on
  interface {{
    linknumber: 0
{link_options}  }}
}}

nodelist {{
{node_list}}}

quorum {{
  # votes
  provider: corosync_votequorum
{quorum_options}}}

logging {{
  to_syslog: no
  to_logfile: yes
  logfile: /var/log/corosync/corosync.log
}}
system {{
  move_to_root_cgroup: no
  sched_rr: no
}}
"""


class JoiningNode(Node):
    """A node with the fake `systemctl`, and an sshd that accepts root's key from `keys_dir`."""

    def __init__(self, switch, number, folder, keys_dir, suite=""):
        super().__init__(switch, number, folder, suite=suite)
        self._keys_dir = keys_dir
        bin_dir = folder / "bin"
        bin_dir.mkdir()
        (bin_dir / "systemctl").write_text(FAKE_SYSTEMCTL_SCRIPT)
        (bin_dir / "systemctl").chmod(0o755)
        # Debian's package does not create these directories.
        (self.etc / "qdevice/net").rmdir()
        (self.etc / "qdevice").rmdir()
        self.extra_path.append(str(bin_dir))

    def power_on(self):
        super().power_on()
        self.run("mkdir", "-p", "/run/systemd/system", "/run/sshd", "/run/lock")
        # Without a suite, /root and /usr are the test host's, and must not be changed.
        if self.suite:
            self._install_system_files()
        else:
            self._mount_helper_directories()
        self.start_sshd()

    def _mount_helper_directories(self):
        """Give the node its own directories for the files that the setup installs."""
        for mount_point in ("/etc/systemd/system", "/usr/local/sbin"):
            directory = self.folder / f"helper-files{mount_point}"
            directory.mkdir(parents=True, exist_ok=True)
            self.run("mount", "--bind", directory, mount_point)

    def _install_system_files(self):
        """Let root reach the other nodes with plain `ssh`, and install the fake in /usr/bin."""
        files = [
            ("600", self._keys_dir / "root", "/root/.ssh/id_ed25519"),
            ("644", self._keys_dir / "known_hosts", "/root/.ssh/known_hosts"),
            ("755", self.folder / "bin/systemctl", "/usr/bin/systemctl"),
        ]
        for mode, source, destination in files:
            self.run("install", "-D", "-m", mode, source, destination)

    def start_sshd(self):
        path = os.pathsep.join([*self.extra_path, *SYSTEM_PATH])
        lines = (
            f"HostKey {self._keys_dir / 'host'}",
            f"AuthorizedKeysFile {self._keys_dir / 'root.pub'}",
            "PermitRootLogin prohibit-password",
            "StrictModes no",
            QUICK_KEY_EXCHANGE,
            "UsePAM no",
            "PidFile none",
            # Without SHLVL, bash would read the test host's /root/.bashrc for each command.
            f"SetEnv PATH={path} SHLVL=1",
        )
        config = self.folder / "sshd_config"
        config.write_text("".join(f"{line}\n" for line in lines))
        self.sshd = self.start("sshd", "/usr/sbin/sshd", "-D", "-e", "-f", config)

    def configure_without_device(self, nodes, authkey, quorum_options, cluster_name):
        node_list = "".join(
            _NODE_TEMPLATE.format(number=node.number, address=node.address) for node in nodes
        )
        text = _CONF_TEMPLATE.format(
            link_options=QUICK_TOKEN_LINK_OPTIONS,
            cluster_name=cluster_name,
            node_list=node_list,
            quorum_options=quorum_options,
        )
        self.configure(text, authkey)

    @property
    def quorum(self):
        return running_cluster.parse_quorum(self.quorumtool())

    @property
    def is_enabled(self):
        """Whether the daemon's unit is enabled in the fake `systemctl`."""
        return (self.etc / "enabled").exists()

    @property
    def is_daemon_running(self):
        try:
            self.qdevice_tool()
        except LabCommandError:
            return False
        return True


class JoiningLab:
    """The nodes and their arbitrator. See `joining_lab` for the arguments."""

    def __init__(
        self, switch, nodes, folder, quorum, suite="", name=CLUSTER_NAME, ssh="off", arbitrator=None
    ):
        keys_dir = folder / "keys"
        keys_dir.mkdir()
        for key in ("root", "host"):
            run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(keys_dir / key)])

        self.switch = switch
        if arbitrator:
            self.arbitrator = arbitrator(switch)
        else:
            self.arbitrator = _create_arbitrator(switch, folder, ssh)
        self.nodes = [
            JoiningNode(switch, node_id, folder / f"n{node_id}", keys_dir, suite)
            for node_id in range(1, nodes + 1)
        ]

        host_key = " ".join((keys_dir / "host.pub").read_text().split()[:2])
        known_hosts = keys_dir / "known_hosts"
        known_hosts.write_text("".join(f"{node.address} {host_key}\n" for node in self.nodes))
        # The command with which one node reaches another.
        self.ssh = (
            f"ssh -F none -i {keys_dir / 'root'} -o IdentitiesOnly=yes "
            f"-o UserKnownHostsFile={known_hosts} -o GlobalKnownHostsFile=none"
        )

        authkey = os.urandom(256)
        for node in self.nodes:
            node.configure_without_device(self.nodes, authkey, quorum, name)

    def start(self):
        self.arbitrator.power_on()
        self.arbitrator.start_server()
        for node in self.nodes:
            node.power_on()
            node.start_corosync()
        self.wait(
            lambda: all(len(node.quorum.members) == len(self.nodes) for node in self.nodes),
            "all nodes see each other",
        )
        for node in self.nodes:
            assert node.corosync is not None
            node.corosync.limit_cpu()

    def token(self, cluster=CLUSTER_NAME, *options):
        """Create an enrolment token, and return its URL."""
        return str(self.create_token(cluster, *options)["url"])

    def create_token(self, cluster=CLUSTER_NAME, *options):
        """Create an enrolment token, and return the command's JSON output."""
        return json.loads(self.arbitrator.thirdvote("enroll", "token", cluster, "--json", *options))

    def on(self, node, *arguments):
        """Run `thirdvote` on a node, and return its exit status and all its output."""
        result = subprocess.run(
            node.command(node.python, "-m", "thirdvote", *arguments),
            capture_output=True,
            text=True,
            env=dict(node.environment()),
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        return result.returncode, result.stdout + result.stderr

    def join(self, *arguments, node=1):
        return self.on(self.nodes[node - 1], "join", *arguments, "--ssh", self.ssh)

    def remove(self, *arguments, node=1):
        return self.on(self.nodes[node - 1], "remove", *arguments, "--ssh", self.ssh)

    def wait(self, condition, description):
        """Poll until `condition` is true. An exception counts as false, and is shown on timeout."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while True:
            started_at = time.monotonic()
            last_error = None
            try:
                if condition():
                    return
            except Exception as error:
                last_error = error
            assert time.monotonic() < deadline, f"{description}: {last_error}\n{self.evidence()}"
            pause_after_poll(started_at, POLL_INTERVAL_S)

    def evidence(self):
        """Return the tails of all logs, as diagnostics for a failed test."""
        sections = []
        for machine in (self.arbitrator, *self.nodes):
            for log in sorted(machine.logs.rglob("*.log")):
                tail = log.read_text(errors="replace")[-3_000:]
                sections.append(f"--- {machine.name}: {log.name}\n{tail}")
        return "\n".join(sections)

    def end(self):
        for machine in (self.arbitrator, *self.nodes):
            machine.end()


def _create_arbitrator(switch, folder, ssh):
    options = ("--enroll-https", "*:5443", "--enroll-ssh", ssh)
    arbitrator = ThirdvoteArbitrator(switch, folder / "arbitrator", options=options)
    arbitrator.options += ("--enroll-address", arbitrator.address)
    return arbitrator


def require_openssh():
    """Skip the test unless OpenSSH and OpenSSL are installed."""
    path = os.pathsep.join(SYSTEM_PATH)
    missing = [program for program in REQUIRED_PROGRAMS if shutil.which(program, path=path) is None]
    if missing:
        pytest.skip(
            f"not installed: {', '.join(missing)} (Debian: openssh-server, openssh-client, openssl)"
        )


@contextmanager
def joining_lab(
    folder, nodes=2, quorum="", suite="", name=CLUSTER_NAME, ssh="off", arbitrator=None
):
    """Yield a running `JoiningLab` in which all nodes see each other.

    Args:
        quorum: Extra lines for the `quorum` section of corosync.conf.
        name: The cluster's name.
        ssh: The value of the default arbitrator's `--enroll-ssh`.
        arbitrator: A function that takes the switch, and creates a different arbitrator.
    """
    require_openssh()
    switch = Switch()
    try:
        lab = JoiningLab(switch, nodes, folder, quorum, suite, name, ssh, arbitrator)
        try:
            lab.start()
            yield lab
        finally:
            lab.end()
    finally:
        switch.end()
