"""A cluster node: a lab machine that runs real Corosync and a quorum device daemon."""

from __future__ import annotations

from pathlib import Path

from tests.e2e.lab.machine import Machine
from tests.e2e.lab.namespaces import Program
from tests.e2e.lab.settings import QUICK_TOKEN_LINK_OPTIONS, QUICK_TOKEN_MS
from thirdvote.node_setup.execution.host import LocalHost
from thirdvote.node_setup.nodes.running_cluster import reload

NSS_DATABASE = "qdevice/net/nssdb"

HEURISTICS_PATH = "/var/lib/heuristics"
# Scripts for `Node.set_heuristics`.
HEURISTICS_FAIL = "exit 1"
HEURISTICS_HANG = "sleep 600"


class MachineHost(LocalHost):
    """An adapter through which the product's node setup code runs commands on a lab machine."""

    def __init__(self, machine):
        super().__init__(machine.name)
        self._machine = machine

    def run(self, *command, **options):
        return super().run(*self._machine.command(*command), **options)


class Node(Machine):
    """A node whose node ID is `number`.

    Its daemon is `thirdvote node` if `has_own_daemon` is set, and otherwise corosync-qdevice.
    """

    def __init__(self, switch, number, folder, has_own_daemon=False, suite=""):
        super().__init__(switch, f"n{number}", number, folder, suite)
        self.number = number
        self.has_own_daemon = has_own_daemon
        self.corosync: Program | None = None
        self.qdevice: Program | None = None
        self.database = self.etc / NSS_DATABASE

    @property
    def conf(self):
        """The text of the node's corosync.conf."""
        return (self.etc / "corosync.conf").read_text()

    @property
    def is_corosync_running(self):
        return self.corosync is not None and self.corosync.running

    @property
    def own_daemon_command(self):
        """The command that runs `thirdvote node` with an ordinary priority.

        At real-time priority, two daemons that start or exit together take both CPUs of a small
        host. All clusters then pause for up to 0.5 s, which is the device timeout of a lease.
        """
        return (self.python, "-m", "thirdvote", "node", "--no-real-time")

    def configure(self, text, authkey):
        """Write corosync.conf and Corosync's shared key."""
        (self.etc / "corosync.conf").write_text(text, encoding="utf-8")
        (self.etc / "authkey").write_bytes(authkey)

    def set_heuristics(self, script):
        """Replace the shell script that the heuristics execute, from their next run."""
        (self.folder / "lib" / Path(HEURISTICS_PATH).name).write_text(script, encoding="utf-8")

    def start_corosync(self):
        self.corosync = self.start("corosync.out", "corosync", "-f")

    def start_qdevice(self):
        if self.has_own_daemon:
            command = (*self.own_daemon_command, "--log-level", "debug")
        else:
            command = ("corosync-qdevice", "-f", "-d")
        self.qdevice = self.start("qdevice", *command)

    def stop_qdevice(self):
        """Stop the daemon, and return its exit status (0 if it was not running)."""
        qdevice = self.qdevice
        self.qdevice = None
        if qdevice is None or not qdevice.running:
            return 0
        # The stock daemon fails to act on a SIGTERM that arrives while it handles a message.
        self.run("corosync-qdevice-tool", "-H")
        return qdevice.wait()

    def power_off(self):
        super().power_off()
        self.corosync = self.qdevice = None

    def reload(self):
        """Make Corosync reload its configuration on all nodes."""
        result = reload(MachineHost(self))
        assert not result.status, f"{self.name}: {result.last_line}"

    def quorumtool(self):
        # The exit status only indicates whether the node has quorum.
        return self.run("corosync-quorumtool", "-s", check=False)

    def qdevice_tool(self, *options):
        return self.run("corosync-qdevice-tool", "-s", *options)

    def certutil(self, *arguments):
        return self.run("corosync-qdevice-net-certutil", *arguments)


_NODE_TEMPLATE = """\
  node {{
    name: {node.name}
    nodeid: {node.number}
    quorum_votes: 1
    ring0_addr: {node.address}
  }}
"""

_HEURISTICS_SECTION = f"""\
    heuristics {{
      mode: on
      exec_wait: /bin/sh {HEURISTICS_PATH}
    }}
"""

_CONF_TEMPLATE = """\
logging {{
  debug: off
  to_syslog: no
  to_logfile: yes
  logfile: /var/log/corosync/corosync.log
  timestamp: hires
}}
nodelist {{
{node_list}}}
quorum {{
  provider: corosync_votequorum
  device {{
    model: net
{device_options}    net {{
      algorithm: {settings.algorithm}
      host: {host}
      tls: {settings.tls}
    }}
  }}
}}
totem {{
  cluster_name: {settings.cluster_name}
  config_version: {version}
  interface {{
    linknumber: 0
{link_options}  }}
  ip_version: ipv4-6
  link_mode: passive
  secauth: on
  token: {settings.token_ms}
  version: 2
}}
system {{
  move_to_root_cgroup: no
  sched_rr: no
}}
"""


def corosync_conf(settings, nodes, host, version):
    """Return a corosync.conf for a cluster whose arbitrator is `host`.

    It follows what `pvecm create`, `pvecm add` and `pvecm qdevice setup` write, but sets the token
    and ping timeouts, and the log file.
    """
    device_options = "".join(f"    {key}: {value}\n" for key, value in settings.device_options())
    if settings.heuristics_s is not None:
        device_options += _HEURISTICS_SECTION
    return _CONF_TEMPLATE.format(
        settings=settings,
        node_list="".join(_NODE_TEMPLATE.format(node=node) for node in nodes),
        device_options=device_options,
        link_options=QUICK_TOKEN_LINK_OPTIONS if settings.token_ms == QUICK_TOKEN_MS else "",
        host=host,
        version=version,
    )
