"""Tests that real nodes detect an arbitrator that would fail together with one of them.

The warning appears before they join, and in `clusters`, `status` and `doctor`.
"""

import json
import re
import shlex
import subprocess
import sys

import pytest

from tests.e2e.lab.joining import CLUSTER_NAME, joining_lab
from tests.e2e.lab.pasting import paste
from thirdvote.core.portable.quorum_device import Dependency
from thirdvote.node_setup.execution.host import CommandResult
from thirdvote.node_setup.failover import dependencies
from thirdvote.node_setup.nodes.network_path import check_vote_port
from thirdvote.node_setup.nodes.running_cluster import NodeHost, RunningCluster, inspect_node

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

RUNS_ON_N1_TEXT = (
    "the arbitrator runs on n1. If that node fails, the arbitrator's vote is lost with it"
)


@pytest.fixture(scope="module")
def lab(real_nodes, tmp_path_factory):
    with joining_lab(tmp_path_factory.mktemp("dependencies")) as lab:
        yield lab


def get_findings(lab, machine):
    _, output = lab.on(machine, "doctor", "--json", "--ssh", lab.ssh)
    return {finding["id"]: finding["what"] for finding in json.loads(output)["findings"]}


class LabHost:
    """Implements `node_setup.execution.host.Host` on a machine of the lab."""

    def __init__(self, machine):
        self.name = machine.name
        self._machine = machine

    def run(self, *command, **options):
        result = subprocess.run(
            self._machine.command(*command),
            capture_output=True,
            env=dict(self._machine.environment()),
            check=False,
        )
        return CommandResult(result.returncode, result.stdout, result.stderr.decode())


def test_guest_is_recognized_by_its_mac_address(lab, tmp_path, monkeypatch):
    """The files are in Proxmox VE's format. The nodes learn the MAC address by connecting."""
    conf = tmp_path / "n2/lxc/105.conf"
    conf.parent.mkdir(parents=True)
    monkeypatch.setattr(dependencies, "GUEST_CONFIG_DIRECTORY", str(tmp_path))
    report = inspect_node(LabHost(lab.nodes[0]))
    node_hosts = tuple(map(NodeHost, report.config.nodes, map(LabHost, lab.nodes)))
    cluster = RunningCluster(
        report.config, report.conf_text, is_proxmox=True, reachable_nodes=node_hosts
    )
    check_vote_port(cluster.hosts, lab.arbitrator.address, 5403)
    links = lab.arbitrator.run("ip", "-o", "link", "show")
    arbitrator_mac = re.search(r"link/ether (\S+)", links)[1]

    def find_dependencies(guest_mac):
        network = f"name=eth0,bridge=vmbr0,hwaddr={guest_mac.upper()},ip=dhcp,type=veth"
        conf.write_text(f"hostname: nas\nnet0: {network}\n")
        return dependencies.find_dependencies(cluster, lab.arbitrator.address, 5403)

    assert find_dependencies(guest_mac=arbitrator_mac) == (Dependency("arbitrator"),)
    assert find_dependencies(guest_mac="BC:24:11:00:00:05") == ()


def is_tunnel_open(node):
    return node.run("bash", "-c", ": 3<> /dev/tcp/127.0.0.1/5403") == ""


def test_tunnelled_arbitrator_is_not_taken_for_local(lab):
    """Each node reaches the arbitrator at one of its own addresses, through `ssh -L`."""
    tunnels = []
    for node, other in zip(lab.nodes, reversed(lab.nodes), strict=True):
        forward = f"127.0.0.1:5403:{lab.arbitrator.address}:5403"
        command = (*shlex.split(lab.ssh), "-N", "-L", forward, f"root@{other.address}")
        tunnels.append(node.start("tunnel", *command))
    lab.wait(lambda: all(is_tunnel_open(node) for node in lab.nodes), "the tunnels are open")

    status, output = lab.join(lab.token(), "--host", "127.0.0.1")

    assert status == 0, f"{output}\n{lab.evidence()}"
    assert "survives the loss of either node, unless the arbitrator runs on one of them\n" in output
    for machine in (lab.nodes[0], lab.arbitrator):
        findings = get_findings(lab, machine)
        assert "arbitrator-on-its-node" not in findings
        assert "arbitrator-elsewhere" not in findings

    status, output = lab.remove("--certificates")
    assert status == 0, output
    for tunnel in tunnels:
        tunnel.stop()


def test_arbitrator_on_a_node_is_reported(lab):
    node = lab.nodes[0]
    options = ("--enroll-address", node.address, "--enroll-ssh", "off", "--dashboard", "off")
    node.start("arbitrator", sys.executable, "-m", "thirdvote", "serve", *options)
    lab.wait(lambda: lab.on(node, "enroll", "status")[0] == 0, "the arbitrator on node 1")
    _, token_json = lab.on(node, "enroll", "token", CLUSTER_NAME, "--json")

    pasted = paste(lab, json.loads(token_json)["url"], "--yes")

    assert pasted.status == 0, f"{pasted.output}\n{lab.evidence()}"
    before_warning, _, after_warning = pasted.output.partition(
        f"warning: {RUNS_ON_N1_TEXT}. Better: run the arbitrator on a host that"
    )
    assert "set up the quorum device" not in before_warning
    assert "set up the quorum device" in after_warning
    assert after_warning.endswith(
        f"done: the cluster 'office' has its third vote, but {RUNS_ON_N1_TEXT}\n"
    )

    for command in ("clusters", "status"):
        _, output = lab.on(node, command)
        assert RUNS_ON_N1_TEXT in output
    assert get_findings(lab, node)["arbitrator-on-its-node"] == RUNS_ON_N1_TEXT
