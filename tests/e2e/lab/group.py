"""A group of three arbitrators that share one vote through etcd.

Each arbitrator has its own machine, which also runs a member of etcd. The nodes find all three
through one DNS name.
"""

from __future__ import annotations

import shutil
import signal
import sys
from contextlib import contextmanager, suppress
from itertools import product
from pathlib import Path

from tests.e2e.lab.arbitrator import (
    ARBITRATOR_NUMBER,
    WITHOUT_HA_GUESTS,
    ThirdvoteArbitrator,
)
from tests.e2e.lab.cluster import Cluster
from tests.e2e.lab.network import Switch
from tests.e2e.lab.settled_group import wait_until_settled
from tests.support.waiting import poll_until
from thirdvote.errors import UserError

GROUP_DNS_NAME = "arbitrators.lab"
NAME_SERVER_PATH = Path(__file__).with_name("name_server.py")
GROUP_SIZE = 3
ETCD_CLIENT_PORT = 2379
ETCD_PEER_PORT = 2380

# A change of leader takes 9 s. The rest is a margin for a busy host.
START_TIMEOUT_S = 120.0
# Most polls ask all three arbitrators for their status.
POLL_INTERVAL_S = 0.2


class Host(ThirdvoteArbitrator):
    """A machine that runs one arbitrator and one member of etcd."""

    def __init__(self, switch, folder, index):
        name = f"arbitrator{index + 1}"
        super().__init__(switch, folder, name=name, number=ARBITRATOR_NUMBER + index)
        self.data = folder / "lib" / "thirdvote"
        self.etcd = None

    def power_off(self):
        super().power_off()
        self.etcd = None

    def start_etcd(self, hosts):
        """Start etcd as a member of a cluster of `hosts`, unless it is running."""
        if self.etcd is not None and self.etcd.running:
            return
        client_url = f"http://{self.address}:{ETCD_CLIENT_PORT}"
        peer_url = f"http://{self.address}:{ETCD_PEER_PORT}"
        members = ",".join(f"{host.name}=http://{host.address}:{ETCD_PEER_PORT}" for host in hosts)
        command = ["etcd", "--name", self.name, "--data-dir", "/var/lib/etcd"]
        command += ["--log-level", "error", "--pre-vote"]
        command += ["--listen-client-urls", client_url, "--advertise-client-urls", client_url]
        command += ["--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url]
        command += ["--initial-cluster", members]
        self.etcd = self.start("etcd", *command)

    def start_server(self):
        """Start the arbitrator, unless it is running."""
        if self.server is None or not self.server.running:
            super().start_server()

    def signal(self, number):
        """Send a signal to both the arbitrator and etcd."""
        for program in (self.server, self.etcd):
            if program is not None:
                program.signal(number)

    def block_etcd(self):
        """Drop all etcd traffic, including that between the arbitrator and the local member."""
        ports = f"{{ {ETCD_CLIENT_PORT}, {ETCD_PEER_PORT} }}"
        commands = ["add table inet etcd"]
        for hook in ("input", "output"):
            commands += [
                f"add chain inet etcd {hook} {{ type filter hook {hook} priority 0; }}",
                f"add rule inet etcd {hook} tcp sport {ports} drop",
                f"add rule inet etcd {hook} tcp dport {ports} drop",
            ]
        self.run("nft", "; ".join(commands))

    def heal(self):
        """Undo `block_etcd`, if it was called."""
        self.run("nft", "add table inet etcd; delete table inet etcd")

    def status(self):
        """Return the arbitrator's status, or raise `UserError`."""
        with self.control_client() as client:
            return client.request({"command": "status"})["status"]

    @property
    def is_leader(self):
        status = query_arbitrator(self, "status")
        return status is not None and status["group"]["leads"]

    @property
    def term(self):
        """The current leader's term, according to this arbitrator."""
        # An arbitrator is briefly unresponsive when it becomes the leader.
        status = wait(lambda: query_arbitrator(self, "status"), f"{self.name} answers")
        return status["group"]["term"]


class Group:
    """Three hosts, with the interface that a `Cluster` expects of its arbitrator."""

    address = GROUP_DNS_NAME
    # The class of the hosts.
    kind = Host
    # With None, `Cluster.restore` always calls `start_server`, which starts whatever is missing.
    server = None

    def __init__(self, switch, folder):
        self.folder = folder
        self.hosts = [
            self.kind(switch, folder / f"{index + 1}", index) for index in range(GROUP_SIZE)
        ]
        ledger_url = f"etcd://{','.join(host.address for host in self.hosts)}"
        for host in self.hosts:
            host.options += ("--config", WITHOUT_HA_GUESTS, "--ledger", ledger_url)

    @property
    def on(self):
        return all(host.on for host in self.hosts)

    def power_on(self):
        for host in self.hosts:
            if not host.on:
                host.power_on()

    @property
    def authority(self):
        return self.hosts[0].authority

    def create_authority(self):
        self.start_server()
        return self.authority / "ca.crt"

    def sign(self, request, cluster_name):
        return self.leader().sign(request, cluster_name)

    def start_server(self):
        """Start or resume etcd and the arbitrator on all hosts, and wait until they settle."""
        first, *others = self.hosts
        for host in self.hosts:
            host.heal()
            host.signal(signal.SIGCONT)
            host.start_etcd(self.hosts)
        first.start_server()
        for host in others:
            # A new member needs the group's key, which `thirdvote serve --join` would fetch.
            if not host.data.exists():
                wait((first.data / "group.files").exists, "the first arbitrator shares its files")
                host.data.mkdir()
                shutil.copy(first.data / "group.key", host.data)
            host.start_server()
        wait_until_settled(*self.hosts)

    def leader(self, but=None):
        """Wait until a host other than `but` is the leader, and return that host."""

        def find_leader():
            return next((host for host in self.hosts if host is not but and host.is_leader), None)

        return wait(find_leader, "an arbitrator leads")


class SingleArbitrator(ThirdvoteArbitrator):
    """A standalone arbitrator with a `Group`'s `hosts` and `leader`, to compare a group with."""

    @property
    def hosts(self):
        return [self]

    def leader(self):
        return self


class GroupCluster(Cluster[Group]):
    """A cluster whose arbitrator is a `Group`."""

    def __init__(self, switch, settings, nodes, group, folder):
        super().__init__(switch, settings, nodes, group, folder)
        self._cut_links = []

    def cut(self, machines, peers):
        """Drop all packets between `machines` and `peers`, in addition to earlier cuts."""
        links = [(machine.name, peer.name) for machine, peer in product(machines, peers)]
        self._cut_links += links
        self._cut_links += [(receiver, sender) for sender, receiver in links]
        self.switch.partition(lost=self._cut_links)

    def restore(self):
        self._cut_links = []
        super().restore()

    def power_on(self, node):
        """Power on a node, with a local name server that resolves the group's name."""
        super().power_on(node)
        addresses = [host.address for host in self.arbitrator.hosts]
        node.start("names", sys.executable, "-I", "-S", NAME_SERVER_PATH, *addresses)
        resolv_conf = node.folder / "resolv.conf"
        resolv_conf.write_text("nameserver 127.0.0.1\noptions timeout:1\n", encoding="ascii")
        node.run("mount", "--bind", resolv_conf, "/etc/resolv.conf")

    def _machines(self):
        yield from self.arbitrator.hosts
        yield from self.nodes


@contextmanager
def running_group(settings, folder, kind=Group):
    """Yield a `GroupCluster` of two nodes that has all its votes."""
    switch = Switch()
    try:
        group = kind(switch, folder / "arbitrators")
        cluster = GroupCluster(switch, settings, nodes=2, group=group, folder=folder)
        try:
            cluster.start()
            yield cluster
        except Exception as error:
            error.add_note(cluster.evidence())
            raise
        finally:
            cluster.end()
    finally:
        switch.end()


def query_arbitrator(arbitrator, command):
    """Send a command to an arbitrator's control socket, and return the result.

    Return None if the arbitrator does not respond, or is a standby that cannot serve the command.
    """
    server = arbitrator.server
    if server is None or not server.running or server.stopped:
        return None
    with suppress(UserError), arbitrator.control_client() as client:
        return client.request({"command": command})[command]
    return None


def wait(condition, description, seconds=START_TIMEOUT_S):
    """Poll `condition` until it returns a true value, and return that value."""
    return poll_until(condition, description, seconds, POLL_INTERVAL_S)
