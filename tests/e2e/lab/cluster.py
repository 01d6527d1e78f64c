"""A cluster of real Corosync nodes, with its arbitrator and the network between them.

Start with `running_cluster`. It builds a lab: a `Switch`, and a `Machine` for each node and for the
arbitrator. The cluster's `Watch` records what each node's Corosync reports about quorum.
"""

import os
import re
import shutil
import time
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Generic, TypeVar

from tests.e2e.lab.arbitrator import Arbitrator
from tests.e2e.lab.network import Switch
from tests.e2e.lab.node import Node, corosync_conf
from tests.e2e.lab.watch import Watch

# Corosync forms a ring within 7 s. It then waits up to 30 s for the daemon, which tries to reach
# its arbitrator every 8 s.
ALL_VOTES_TIMEOUT_S = 90

LOG_TAIL_LINES = 120
LOG_TAIL_BYTES = 30_000

ArbitratorT = TypeVar("ArbitratorT", bound=Arbitrator)


class Cluster(Generic[ArbitratorT]):
    """Two or more nodes that use one arbitrator. The argument `nodes` is their number."""

    def __init__(self, switch, settings, nodes, arbitrator, folder):
        self.settings = settings
        self.switch = switch
        self.watch = Watch()
        self.arbitrator = arbitrator
        self.nodes = [
            Node(
                switch,
                node_id,
                folder / f"n{node_id}",
                has_own_daemon=node_id in settings.own_daemons,
                suite=settings.suite,
            )
            for node_id in range(1, nodes + 1)
        ]
        self._authkey = os.urandom(256)
        self._config_version = 0

    def node(self, number):
        """Return the node with this node ID."""
        return self.nodes[number - 1]

    @property
    def votes(self):
        """The total number of votes, including those of the device."""
        return len(self.nodes) + self.settings.device_votes(len(self.nodes))

    def start(self, certificates=None):
        """Set up and start all machines, and wait for all votes.

        The cluster is enrolled, unless the cache `certificates` can provide its certificates.
        """
        self.arbitrator.power_on()
        for node in self.nodes:
            self.power_on(node)
        if certificates is None:
            self.enroll()
        else:
            certificates.install(self)
        self.configure()
        self.restore()

    def restore(self):
        """Repair whatever a test has broken, and wait for all votes."""
        self.switch.heal()
        for node in self.nodes:
            node.set_heuristics(self.settings.heuristics)
        for program in (self.arbitrator.server, *(node.qdevice for node in self.nodes)):
            if program is not None and program.stopped:
                program.kill()
        if not self.arbitrator.on:
            self.arbitrator.power_on()
        if self.arbitrator.server is None or not self.arbitrator.server.running:
            self.arbitrator.start_server()
        self.start_nodes()
        self.wait_all_votes()

    def start_nodes(self):
        """Start whatever is not running on any node.

        Where Corosync had to be started, the daemon starts only once all nodes have synchronized
        one ring. A daemon that registers earlier can crash Corosync 3.1.7 on another node that has
        just started: "Assertion `sender_node != NULL' failed".
        """
        newly_started = [node for node in self.nodes if self._ensure_corosync(node)]
        for node in self.nodes:
            if node not in newly_started:
                self._ensure_daemon(node)
        node_ids = frozenset(node.number for node in self.nodes)
        if newly_started:
            # Corosync reports `ring` when the synchronization starts, and `members` when it ends.
            self.watch.wait(
                lambda states: all(
                    states[node_id].ring == states[node_id].members == node_ids
                    for node_id in node_ids
                ),
                ALL_VOTES_TIMEOUT_S,
                "a synchronized ring of all nodes",
            )
        for node in newly_started:
            self._ensure_daemon(node)

    def start_node(self, node):
        """Start the node's machine, Corosync and daemon, unless they are running."""
        self._ensure_corosync(node)
        self._ensure_daemon(node)

    def _ensure_corosync(self, node):
        """Start Corosync unless it is running, and return whether it had to be started."""
        if not node.on:
            self.power_on(node)
        if node.is_corosync_running:
            return False
        if node.qdevice is not None and not node.has_own_daemon:
            # The stock daemon exits when its Corosync has, but only some seconds later.
            node.qdevice.kill()
        node.start_corosync()
        self.watch.wait(
            lambda states: states[node.number].ring != frozenset(),
            ALL_VOTES_TIMEOUT_S,
            f"corosync starts on {node.name}",
        )
        return True

    def _ensure_daemon(self, node):
        if node.qdevice is None or not node.qdevice.running:
            node.start_qdevice()

    def add_node(self):
        """Add and return a node with the same certificates and kind of daemon as the first.

        As with `pvecm add`, the other nodes load the new node list before the new node starts.
        """
        first = self.nodes[0]
        node_id = len(self.nodes) + 1
        node = Node(
            self.switch,
            node_id,
            first.folder.parent / f"n{node_id}",
            has_own_daemon=first.has_own_daemon,
            suite=first.suite,
        )
        shutil.copytree(first.database, node.database, dirs_exist_ok=True)
        self.power_on(node)
        self.nodes.append(node)
        self.configure()
        self.start_node(node)
        return node

    def remove_last_node(self):
        """Shut down the last node, and then remove it as `pvecm delnode` does."""
        node = self.nodes.pop()
        node.stop_qdevice()
        assert node.corosync is not None
        node.corosync.stop()
        self.cut_power(node)
        self.watch.forget(node.number)
        self.configure()

    def cut_power(self, node):
        node.power_off()
        self.watch.remove(node.number)

    def wait_all_votes(self):
        """Wait until every node has all votes, and return the time as `Watch.wait` does.

        From then on, the CPU time of each Corosync is limited, until `configure` reloads it.
        """
        deadline = time.monotonic() + ALL_VOTES_TIMEOUT_S
        while True:
            since = self.watch.wait(
                self.all_votes, deadline - time.monotonic(), f"all {self.votes} votes on every node"
            )
            # Confirm with Corosync. On a busy host, the watch's latest state may date from before
            # a daemon was stopped.
            pattern = rf"Total votes:\s+{self.votes}\n"
            if all(re.search(pattern, node.quorumtool()) for node in self.nodes):
                break
            time.sleep(0.05)
        for node in self.nodes:
            if node.corosync is not None:
                node.corosync.limit_cpu()
        return since

    def all_votes(self, states):
        """Return whether every node is quorate, sees all nodes and counts all votes."""
        node_ids = frozenset(node.number for node in self.nodes)
        return all(
            state.quorate and state.members == node_ids and state.total_votes == self.votes
            for state in (states[node_id] for node_id in node_ids)
        )

    def configure(self, tls=None):
        """Write corosync.conf on all nodes, and reload it wherever Corosync is running.

        A daemon reads its settings when it starts.
        """
        if tls is not None:
            self.settings = replace(self.settings, tls=tls)
        self._config_version += 1
        text = corosync_conf(
            self.settings, self.nodes, self.arbitrator.address, self._config_version
        )
        for node in self.nodes:
            node.configure(text, self._authkey)
        if running_nodes := [node for node in self.nodes if node.is_corosync_running]:
            # On a tenth of a CPU, a reload can outlast a lease's device timeout of 0.5 s. That
            # costs a node its quorum if it needs the device's vote, as when a node is removed.
            for node in running_nodes:
                node.corosync.lift_cpu_limit()
            running_nodes[0].reload()

    def enroll(self):
        enroll_nodes(self.nodes, self.arbitrator, self.settings.cluster_name)

    def evidence(self):
        """Return diagnostics for a failed test: the nodes' state changes and the log tails."""
        sections = ["\n".join(map(str, self.watch.changes()))]
        for machine in self._machines():
            for log in sorted(machine.logs.rglob("*.log")):
                sections.append(f"--- {machine.name}: {log.name}\n{_read_tail(log)}")
        return "\n".join(sections)

    def end(self):
        for machine in self._machines():
            machine.end()
        self.watch.end()

    def _machines(self):
        yield self.arbitrator
        yield from self.nodes

    def power_on(self, node):
        node.power_on()
        self.watch.add(node.number, node)


def enroll_nodes(nodes, arbitrator, name):
    """Issue certificates in the same steps as `pvecm qdevice setup`, with copies instead of scp."""
    first, *others = nodes
    ca_certificate = arbitrator.create_authority()
    for node in nodes:
        node.certutil("-i", "-c", _copy(ca_certificate, node.folder))
    first.certutil("-r", "-n", name)
    request = _copy(first.database / "qdevice-net-node.crq", arbitrator.folder)
    first.certutil("-M", "-c", _copy(arbitrator.sign(request, name), first.folder))
    for node in others:
        node.certutil("-m", "-c", _copy(first.database / "qdevice-net-node.p12", node.folder))


@contextmanager
def running_cluster(settings, nodes, kind, folder, certificates=None):
    """Yield a cluster that has all its votes. `kind(switch, folder)` creates its arbitrator."""
    switch = Switch()
    try:
        cluster = Cluster(switch, settings, nodes, kind(switch, folder / "arbitrator"), folder)
        try:
            _start_with_diagnostics(cluster, certificates)
            yield cluster
        finally:
            cluster.end()
    finally:
        switch.end()


def _start_with_diagnostics(cluster, certificates):
    try:
        cluster.start(certificates)
    except Exception as error:
        error.add_note(cluster.evidence())
        raise


def _read_tail(log):
    """Return the last lines of a log without reading all of it, as it may cover hours."""
    with log.open("rb") as file:
        file.seek(max(0, log.stat().st_size - LOG_TAIL_BYTES))
        lines = file.read().decode(errors="replace").splitlines()
    return "\n".join(lines[-LOG_TAIL_LINES:])


def _copy(source, directory):
    return Path(shutil.copy(source, directory))
