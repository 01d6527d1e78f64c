"""Tests for recovering after the arbitrator's data was stolen.

One command on the arbitrator, and one pasted line per cluster, must make the copy useless.
"""

import json
import re
import shlex
import shutil
import sys
import time
from contextlib import contextmanager, suppress

import pytest

from tests.e2e.lab.arbitrator import CONTROL_SOCKET
from tests.e2e.lab.group import Group, running_group, wait
from tests.e2e.lab.joining import CLUSTER_NAME, joining_lab
from tests.e2e.lab.namespaces import LabCommandError
from tests.e2e.lab.pasting import paste
from tests.e2e.lab.reenroll import reenroll_node
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_200)]

# A stock daemon retries about every two seconds.
RECONNECT_WAIT_S = 10


class Thief:
    """An attacker with root on the arbitrator's host, and an earlier copy of its data."""

    def __init__(self, lab, folder):
        self.machine = lab.arbitrator
        self.folder = folder
        self.data = folder / "stolen"
        original = self.machine.folder / "lib" / "thirdvote"
        shutil.copytree(original, self.data, ignore=shutil.ignore_patterns("*.sock"))

    def thirdvote(self, *arguments):
        return self.machine.run(sys.executable, "-m", "thirdvote", *arguments, "--data", self.data)

    def sign(self, request):
        certificate = self.folder / "forged.crt"
        self.thirdvote("ca", "sign", request, "--name", CLUSTER_NAME, "--out", certificate)
        return certificate

    @contextmanager
    def impersonate_arbitrator(self):
        """Run an arbitrator with the stolen data in place of the real one, and yield its log."""
        machine = self.machine
        options = machine.options
        machine.stop_server()
        machine.options = (*options, "--data", str(self.data), "--control", CONTROL_SOCKET)
        machine.start_server()
        try:
            yield machine.server.log
        finally:
            machine.stop_server()
            machine.options = options
            machine.start_server()


@pytest.fixture(scope="module")
def lab(real_nodes, tmp_path_factory):
    with joining_lab(tmp_path_factory.mktemp("stolen"), ssh="*:2222") as lab:
        result = paste(lab, lab.token(), "--yes")
        assert result.status == 0, result.output
        yield lab


def run_json(arbitrator, *arguments):
    """Run a `thirdvote` command with `--json`, and return its parsed output."""
    return json.loads(arbitrator.thirdvote(*arguments, "--json"))


def get_ssh_host_keys(arbitrator):
    status = run_json(arbitrator, "enroll", "status")
    return set(status["ssh"]["host_keys"].values())


def total_votes(lab):
    return [node.quorum.total_votes for node in lab.nodes]


def run_pasted(lab, node, line):
    """Run a pasted command with `--yes`, and return its output."""
    return node.run(
        "sh", "-c", f"{{ {line} --yes --ssh {shlex.quote(lab.ssh)}; }} 2>&1", check=False
    )


def curl_commands(text):
    return re.findall(r"^  (curl .*)$", text, re.MULTILINE)


def install_certificate(node, authority, sign_request):
    """Make the node trust `authority`, and use the certificate from `sign_request`."""
    node.run("systemctl", "stop", "corosync-qdevice")
    shutil.rmtree(node.database)
    node.certutil("-i", "-c", shutil.copy(authority, node.folder))
    node.certutil("-r", "-n", CLUSTER_NAME)
    certificate = sign_request(node.database / "qdevice-net-node.crq")
    node.certutil("-M", "-c", shutil.copy(certificate, node.folder))
    node.run("systemctl", "start", "corosync-qdevice")


def connected_nodes(lab):
    clusters = run_json(lab.arbitrator, "clusters")
    return {node["node"] for cluster in clusters for node in cluster["nodes"]}


def test_renewal_makes_stolen_data_useless(lab, tmp_path):
    arbitrator = lab.arbitrator
    first, second = lab.nodes
    old_line = lab.create_token("branch")["join_command"]
    old_url = lab.token(CLUSTER_NAME, "--replace")
    old_host_keys = get_ssh_host_keys(arbitrator)
    thief = Thief(lab, tmp_path)

    renewal = arbitrator.thirdvote("ca", "renew", "--all")
    assert total_votes(lab) == [3, 3]
    (line,) = curl_commands(renewal)
    output = run_pasted(lab, first, line)
    assert "done: " in output, f"{output}\n{lab.evidence()}"
    assert total_votes(lab) == [3, 3]
    ca_status = run_json(arbitrator, "ca", "show")
    assert ca_status["need_the_old_authority"] == {}

    # Earlier join commands, tokens and SSH host keys are no longer valid. curl reports that the
    # server's key is not the pinned one.
    assert "pinned" in run_pasted(lab, first, old_line)
    assert "fingerprint" in paste(lab, old_url, "--replace", "--yes").output
    assert old_host_keys.isdisjoint(get_ssh_host_keys(arbitrator))

    # A certificate that the thief signs is rejected.
    saved_database = shutil.copytree(second.database, tmp_path / "kept")
    install_certificate(second, thief.data / "pki" / "ca.crt", thief.sign)
    lab.wait(
        lambda: f"for '{CLUSTER_NAME}' is revoked" in arbitrator.server.log.read_text(),
        "the forged certificate is rejected",
    )
    assert connected_nodes(lab) == {1}
    second.run("systemctl", "stop", "corosync-qdevice")
    shutil.rmtree(second.database)
    shutil.copytree(saved_database, second.database)
    second.run("systemctl", "start", "corosync-qdevice")
    lab.wait(lambda: total_votes(lab) == [3, 3], "all votes are back")

    # At the arbitrator's address, the thief can neither serve the nodes nor run code on them.
    new_line = run_json(arbitrator, "enroll", "open")["join_command"]
    with thief.impersonate_arbitrator() as log:
        lab.wait(lambda: "alert" in log.read_text(), "a node rejects the thief's certificate")
        time.sleep(RECONNECT_WAIT_S)
        assert connected_nodes(lab) == set()
        output = run_pasted(lab, first, new_line)
        assert "pinned" in output
        assert "checking the cluster" not in output
    lab.wait(lambda: total_votes(lab) == [3, 3], "all votes are back")


def test_renewal_works_after_restore_on_new_host(lab, tmp_path):
    """The host itself was stolen, and its replacement gets its address and its backup."""
    arbitrator = lab.arbitrator
    backup = tmp_path / "backup.tar.gz"
    arbitrator.thirdvote("backup", backup)
    arbitrator.stop_server()
    shutil.rmtree(arbitrator.folder / "lib" / "thirdvote")
    arbitrator.thirdvote("restore", backup)
    arbitrator.start_server()

    renewal = arbitrator.thirdvote("ca", "renew", "--all")
    (line,) = curl_commands(renewal)
    output = run_pasted(lab, lab.nodes[0], line)

    assert "done: " in output, f"{output}\n{lab.evidence()}"
    assert run_json(arbitrator, "ca", "show")["need_the_old_authority"] == {}
    lab.wait(lambda: total_votes(lab) == [3, 3], "all votes are back")


def test_revocation_is_repeated_as_restore_advises(lab, tmp_path):
    """A cluster's key was stolen and replaced after the backup, so the restore makes it valid."""
    arbitrator = lab.arbitrator
    backup = tmp_path / "backup.tar.gz"
    arbitrator.thirdvote("backup", backup)
    stolen = valid_serial_numbers(arbitrator)
    reconnect(lab, "enroll", "open", "--cluster", CLUSTER_NAME, "--replace")
    arbitrator.stop_server()
    shutil.rmtree(arbitrator.folder / "lib" / "thirdvote")
    advice = arbitrator.thirdvote("restore", backup).replace("CLUSTER", CLUSTER_NAME)
    arbitrator.start_server()
    lab.wait(lambda: len(connected_nodes(lab)) == 2, "the nodes are back")
    assert stolen & valid_serial_numbers(arbitrator)
    revoke, enroll = re.findall(r"^  .*thirdvote ((?:ca revoke|enroll) .*)$", advice, re.MULTILINE)

    arbitrator.thirdvote(*shlex.split(revoke))
    lab.wait(lambda: total_votes(lab) == [2, 2], "the nodes lose the third vote")
    reconnect(lab, *shlex.split(enroll))

    assert not stolen & valid_serial_numbers(arbitrator)


def valid_serial_numbers(arbitrator):
    certificates = run_json(arbitrator, "ca", "list")
    return {entry["serial_number"] for entry in certificates if entry["state"] == "valid"}


def reconnect(lab, *enroll_command):
    """Paste the line that this command prints, and wait for three votes."""
    line = run_json(lab.arbitrator, *enroll_command)["join_command"]
    output = run_pasted(lab, lab.nodes[0], line)
    assert "done: " in output, f"{output}\n{lab.evidence()}"
    lab.wait(lambda: total_votes(lab) == [3, 3], "all votes are back")


def read_ca_key(host):
    return (host.data / "pki" / "ca.key").read_bytes()


class EnrollingGroup(Group):
    """A group whose arbitrators accept enrolments over HTTPS."""

    def __init__(self, switch, folder):
        super().__init__(switch, folder)
        for host in self.hosts:
            host.options += ("--enroll-https", "*:5443", "--enroll-address", host.address)


def test_renewal_locks_out_stolen_group_member(real_nodes, tmp_path):
    """The thief can read and write etcd with that arbitrator's access."""
    with running_group(Settings(token_ms=QUICK_TOKEN_MS), tmp_path, EnrollingGroup) as cluster:
        group = cluster.arbitrator
        start = time.monotonic()
        leader = group.leader()
        other, stolen = (host for host in group.hosts if host is not leader)
        wait(lambda: (stolen.data / "pki" / "ca.key").exists(), "the CA key is replicated")
        old_key = read_ca_key(stolen)
        stolen.power_off()

        # The renewal prints a command with which the remaining member joins again.
        renewal = leader.thirdvote("ca", "renew", "--all")
        command_pattern = rf"^.*{re.escape(other.address)}.*\n  (.* --join -)$"
        match = re.search(command_pattern, renewal, re.MULTILINE)
        assert match, renewal
        command = match[1].replace("thirdvote", f"{sys.executable} -m thirdvote")
        output = other.run("sh", "-c", command)
        assert "can take over" in output
        wait(lambda: read_ca_key(other) == read_ca_key(leader), "the member has the new key")
        for node in cluster.nodes:
            reenroll_node(node, leader, leader.data / "pki" / "ca.crt", "lab")
            cluster.wait_all_votes()

        # The stolen member cannot obtain the new key.
        stolen.power_on()
        stolen.start_etcd(group.hosts)
        # The stolen arbitrator may respond briefly before it exits.
        with suppress(LabCommandError):
            stolen.start_server()
        wait(lambda: not stolen.server.running, "the stolen arbitrator exits")
        assert "cannot be opened with" in stolen.server.log.read_text()
        with pytest.raises(LabCommandError):
            stolen.thirdvote("enroll", "arbitrator")
        assert read_ca_key(stolen) == old_key
        assert read_ca_key(leader) != old_key

        # The remaining member can still take over.
        leader.stop_server()
        assert group.leader(but=leader) is other
        cluster.wait_all_votes()
        for node in cluster.nodes:
            assert cluster.watch.lost_quorum(node.number, start) == []
