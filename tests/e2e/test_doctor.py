"""Tests for `thirdvote doctor` on real nodes.

Each test breaks one thing, checks that the doctor names it, and repairs it.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import sys
import time
from contextlib import contextmanager
from functools import partial

import pytest

from tests.e2e.lab.arbitrator import QnetdArbitrator
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.joining import joining_lab
from tests.e2e.lab.namespaces import run
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings

pytestmark = pytest.mark.slow

TIMEOUT_MS = 4_000
DOCTOR = (sys.executable, "-m", "thirdvote", "doctor", "--here", "--json")
DETECTION_TIMEOUT_S = 60

# The exit statuses of `thirdvote doctor`, and of `thirdvote status` on a node.
EXIT_WARNING = 1
EXIT_FAILURE = 2
EXIT_NO_VOTE = 3
EXIT_NO_QUORUM = 4


class DoctorRunner:
    """Runs `thirdvote doctor` and `thirdvote status` on the machines of a lab."""

    def __init__(self, lab):
        self.lab = lab

    def run(self, machine, *arguments):
        """Run the doctor. Return its exit status and the location of each finding, by ID."""
        status, output = self.lab.on(machine, "doctor", "--json", "--ssh", self.lab.ssh, *arguments)
        # With --fix, a description of the repairs follows the JSON.
        json_start = output.index("{")
        report, _ = json.JSONDecoder().raw_decode(output[json_start:])
        return status, {finding["id"]: finding["where"] for finding in report["findings"]}

    def remedies(self, machine):
        """Return the commands that the doctor suggests for this machine, by finding ID."""
        _, output = self.lab.on(machine, "doctor", "--json", "--here")
        return {finding["id"]: finding["remedy"] for finding in json.loads(output)["findings"]}

    def local_findings(self, machine, *arguments):
        _, findings = self.run(machine, "--here", *arguments)
        return findings

    def wait_for_findings(self, machine, *ids):
        """Wait for all these findings. Corosync and the daemons take time to notice a fault."""
        deadline = time.monotonic() + DETECTION_TIMEOUT_S
        while not set(ids) <= (findings := self.local_findings(machine)).keys():
            assert time.monotonic() < deadline, f"{ids} in {findings}\n{self.lab.evidence()}"
            # Each run takes about a second of processor time.
            time.sleep(2)
        return findings

    def status(self, node):
        """Run `thirdvote status`, and check that it agrees with corosync-quorumtool.

        Return its exit status, and its summary, votes and reason in one string.
        """
        status, output = self.lab.on(node, "status", "--json")
        report = json.loads(output)["node"]
        quorate = "Quorate:          Yes" in node.quorumtool()
        assert quorate is (report["answer"] in ("well", "not_everywhere", "no_vote")), output
        parts = (report["text"], report["facts"].get("votes"), report["facts"].get("why"))
        return status, "; ".join(filter(None, parts))

    def wait_for_all_votes(self):
        self.lab.wait(
            lambda: all(node.quorum.total_votes == 3 for node in self.lab.nodes),
            "all votes are there",
        )


@pytest.fixture(scope="module")
def shared_doctor(real_nodes, tmp_path_factory):
    with joining_lab(tmp_path_factory.mktemp("doctor")) as lab:
        status, output = lab.join(lab.token(), "--timeout", str(TIMEOUT_MS))
        assert status == 0, f"{output}\n{lab.evidence()}"
        yield DoctorRunner(lab)


@pytest.fixture
def doctor(shared_doctor):
    """The module's runner. The cluster must have all votes before and after each test."""
    shared_doctor.wait_for_all_votes()
    yield shared_doctor
    shared_doctor.wait_for_all_votes()


@contextmanager
def edited_conf(node, old, new):
    """Temporarily edit the file. Corosync keeps using the configuration that it has loaded."""
    original = node.conf
    assert old in original
    (node.etc / "corosync.conf").write_text(original.replace(old, new))
    try:
        yield
    finally:
        (node.etc / "corosync.conf").write_text(original)


def signal_daemon(node, signum):
    node.run("sh", "-c", f"kill -{signum.value} $(cat /run/corosync-qdevice.pid)")


def kill_daemon(node):
    """Kill the daemon, and wait until it has exited and its connection is closed."""
    wait_for_exit = "while grep -q '^State:.[^Z]' /proc/$pid/status; do sleep 0.01; done"
    node.run("sh", "-c", f"pid=$(cat /run/corosync-qdevice.pid); kill -9 $pid; {wait_for_exit}")


def shut_down_daemon(lab, node, observer):
    """Shut the daemon down, and wait until `observer` shows it as not registered (NR)."""
    node.run("corosync-qdevice-tool", "-H")
    lab.wait(lambda: "NR" in observer.quorumtool(), "corosync sees that the device is gone")


def test_healthy_cluster_has_no_problems(doctor):
    lab = doctor.lab
    status, findings = doctor.run(lab.nodes[0])
    assert status == 0, findings
    assert findings.keys() == {"device-votes", "arbitrator-reached"}
    (before,) = json.loads(lab.arbitrator.thirdvote("clusters", "--json"))

    status, summary = doctor.status(lab.nodes[0])
    assert status == 0
    assert summary == (
        "the cluster has its third vote; 3 of 3, 2 are needed, "
        "so the cluster survives the loss of one node or the arbitrator"
    )

    status, findings = doctor.run(lab.arbitrator, *(node.address for node in lab.nodes))
    assert status == 0, findings
    assert findings.keys() == {
        "arbitrator-answers",
        "ledger-incomplete",
        "device-votes",
        "arbitrator-reached",
    }

    # The doctor has not disturbed any connection.
    (after,) = json.loads(lab.arbitrator.thirdvote("clusters", "--json"))
    connections_before = [node["connection"] for node in before["nodes"]]
    assert [node["connection"] for node in after["nodes"]] == connections_before


def test_stopped_daemon_is_started_by_fix(doctor):
    first, second = doctor.lab.nodes
    shut_down_daemon(doctor.lab, second, observer=first)

    assert doctor.local_findings(first)["device-not-running"] == "n2, as n1 (this host) sees it"
    status, summary = doctor.status(first)
    assert status == EXIT_NO_VOTE, summary
    assert "its third vote, but n2 would have no quorum alone" in summary, summary
    status, summary = doctor.status(second)
    assert status == EXIT_NO_VOTE, summary
    assert "corosync-qdevice is not running" in summary, summary

    status, output = doctor.lab.on(first, "doctor", "--fix", "--ssh", doctor.lab.ssh)
    assert "repairing: n2: systemctl start corosync-qdevice" in output
    assert status == 0, output
    assert "device-not-running" not in output, output


def test_killed_daemon_is_detected(doctor):
    first, second = doctor.lab.nodes
    signal_daemon(second, signal.SIGKILL)
    # The flags mean "not alive" and "no vote".
    doctor.lab.wait(lambda: "NA,NV" in first.quorumtool(), "corosync drops the vote")

    assert doctor.local_findings(first)["device-hangs"] == "n2, as n1 (this host) sees it"
    assert "device-not-running" in doctor.local_findings(second)
    _, summary = doctor.status(second)
    assert "it probably crashed or was killed" in summary

    second.run("systemctl", "start", "corosync-qdevice")


def test_hung_daemon_is_detected(doctor):
    _, second = doctor.lab.nodes
    signal_daemon(second, signal.SIGSTOP)

    assert "device-hangs" in doctor.local_findings(second)
    _, summary = doctor.status(second)
    assert "corosync-qdevice does not answer" in summary

    signal_daemon(second, signal.SIGCONT)
    second.run("systemctl", "restart", "corosync-qdevice")


def test_stopped_arbitrator_is_detected(doctor):
    lab = doctor.lab
    lab.arbitrator.stop_server()

    findings = doctor.wait_for_findings(lab.nodes[0], "connection-refused", "device-not-connected")
    assert findings["connection-refused"] == "n1 (this host)"
    status, summary = doctor.status(lab.nodes[0])
    assert status == EXIT_NO_VOTE
    assert "is not connected to the arbitrator" in summary
    assert "2 of 3, 2 are needed, so the cluster survives no further loss" in summary

    status, findings = doctor.run(lab.arbitrator)
    assert status == EXIT_FAILURE
    assert "arbitrator-not-running" in findings
    status, output = lab.on(lab.arbitrator, "doctor", "--quick")
    assert status == 1, output
    assert output.count("\n") == 2, output
    assert "no arbitrator is running here" in output

    lab.arbitrator.start_server()


def test_hung_arbitrator_is_detected(doctor):
    server = doctor.lab.arbitrator.server
    server.signal(signal.SIGSTOP)
    try:
        status, output = doctor.lab.on(doctor.lab.arbitrator, "doctor", "--quick")
        assert status == 1
        assert "does not answer" in output
        assert "arbitrator-hangs" in doctor.local_findings(doctor.lab.arbitrator)
    finally:
        server.signal(signal.SIGCONT)


def test_unreachable_arbitrator_is_detected(doctor):
    lab = doctor.lab
    first = lab.nodes[0]
    lab.switch.partition(["n1"], ["arbitrator"])
    lab.wait(lambda: "State:\t\t\tConnected" not in first.qdevice_tool(), "the device gives up")

    findings = doctor.local_findings(first)
    assert {"connection-timed-out", "device-not-connected"} <= findings.keys()

    lab.switch.heal()


def test_split_is_reported_on_both_partitions(doctor):
    lab = doctor.lab
    lab.switch.partition(["n1"], ["n2"])

    doctor.wait_for_findings(lab.nodes[1], "vote-refused", "not-quorate", "nodes-missing")
    # n1 reconnected in the previous test. For ten seconds, a lone node counts as booting.
    doctor.wait_for_findings(lab.arbitrator, "node-without-vote")
    status, summary = doctor.status(lab.nodes[1])
    assert status == EXIT_NO_QUORUM
    assert summary.startswith("no quorum here; 1 of 3, 2 are needed; the arbitrator refuses")
    status, _ = doctor.status(lab.nodes[0])
    assert status == 0

    lab.switch.heal()


def test_wait_for_a_lost_node_is_reported(doctor):
    """The wait is long if the daemon was killed first. Corosync shows the old members meanwhile."""
    lab = doctor.lab
    first, second = lab.nodes
    kill_daemon(second)
    second.power_off()
    try:
        lab.wait(lambda: "Poll timer running:\tNo" in first.qdevice_tool("-v"), "node 1 waits")
        assert "device-waits" in doctor.local_findings(first)
        assert "vote-waits" in doctor.local_findings(lab.arbitrator)
    finally:
        second.power_on()
        second.start_corosync()
        lab.wait(lambda: len(second.quorum.members) == 2, "node 2 is back")
        second.run("systemctl", "start", "corosync-qdevice")


def test_errors_in_corosync_conf_are_detected(doctor):
    lab = doctor.lab
    first = lab.nodes[0]
    host_line = f"host: {lab.arbitrator.address}"

    with edited_conf(first, old="  provider:", new="  two_node: 1\n  provider:"):
        _, findings = doctor.run(first)
    assert {"device-excluded", "conf-differs"} <= findings.keys()

    with edited_conf(first, old=host_line, new="host: no-such-host.invalid"):
        findings = doctor.local_findings(first)
    assert {"name-unknown", "device-settings-old", "conf-not-in-force"} <= findings.keys()

    with edited_conf(first, old=host_line, new=f"host: {first.address}"):
        findings = doctor.local_findings(first)
    assert {"arbitrator-on-its-node", "connection-refused"} <= findings.keys()


def test_unloaded_conf_is_reloaded_by_fix(doctor):
    lab = doctor.lab
    for node in lab.nodes:
        (node.etc / "corosync.conf").write_text(
            node.conf.replace("config_version: 5", "config_version: 6")
        )

    status, findings = doctor.run(lab.nodes[0])
    assert status == EXIT_WARNING, findings
    assert "conf-not-in-force" in findings, findings

    status, findings = doctor.run(lab.nodes[0], "--fix")
    assert status == 0, findings
    assert "conf-not-in-force" not in findings, findings


def test_node_certificate_problems_are_detected(doctor):
    first = doctor.lab.nodes[0]

    # Everyone can read the database.
    first.database.chmod(0o775)
    findings = doctor.local_findings(first, "--fix")
    assert "node-database-open" not in findings
    assert first.database.stat().st_mode & 0o777 == 0o770

    # The database is missing. The rejection that follows from this is not reported as well.
    backup = first.database.with_name("aside")
    first.database.rename(backup)
    findings = doctor.local_findings(first)
    assert "node-database-missing" in findings
    assert "certificate-refused" not in findings

    # The database lacks the CA.
    first.database.mkdir()
    for name in ("cert9.db", "key4.db", "pkcs11.txt", "pwdfile.txt"):
        shutil.copy(backup / name, first.database)
    run(["certutil", "-D", "-d", str(first.database), "-n", "QNet CA"])
    findings = doctor.local_findings(first)
    assert "node-authority-missing" in findings or "node-certificate-missing" in findings

    shutil.rmtree(first.database)
    backup.rename(first.database)


def test_remedies_work_as_printed(doctor):
    lab = doctor.lab
    first, second = lab.nodes

    # Cause one problem for each of `expected_ids`.
    shut_down_daemon(lab, second, observer=first)
    second.database.chmod(0o775)
    for node in lab.nodes:
        (node.etc / "corosync.conf").write_text(
            node.conf.replace("config_version: ", "config_version: 1")
        )
    # The arbitrator would close its own key, but it leaves a copy that it does not know alone.
    copied_key = lab.arbitrator.folder / "lib/thirdvote/copy.key"
    copied_key.touch()
    copied_key.chmod(0o644)
    owner = copied_key.parent.stat()
    os.chown(copied_key, owner.st_uid, owner.st_gid)
    expected_ids = {"device-not-running", "node-database-open", "conf-not-in-force", "key-open"}

    remedies = {
        finding_id: lines
        for machine in (second, lab.arbitrator)
        for finding_id, lines in doctor.remedies(machine).items()
        if finding_id in expected_ids
    }
    assert remedies.keys() == expected_ids

    for finding_id, lines in remedies.items():
        machine = lab.arbitrator if finding_id == "key-open" else second
        for line in lines:
            if not line.startswith("journalctl"):  # there is no journal in the lab
                machine.run("sh", "-c", line)
    doctor.wait_for_all_votes()

    assert expected_ids.isdisjoint(doctor.local_findings(second))
    assert expected_ids.isdisjoint(doctor.local_findings(lab.arbitrator))


def test_revoked_certificates_are_detected(doctor, tmp_path):
    """The test restores the arbitrator's old files, which is faster than enrolling again."""
    lab = doctor.lab
    pki = lab.arbitrator.folder / "lib/thirdvote/pki"
    shutil.copytree(pki, tmp_path / "pki")
    lab.arbitrator.thirdvote("ca", "revoke", "office", "--reason", "a test")

    _, findings = doctor.run(lab.arbitrator, *(node.address for node in lab.nodes))
    assert {"certificate-refused", "node-certificate-revoked"} <= findings.keys()

    lab.arbitrator.stop_server()
    shutil.rmtree(pki)
    shutil.copytree(tmp_path / "pki", pki)
    lab.arbitrator.start_server()


def test_doctor_works_with_a_stock_arbitrator(real_nodes, tmp_path):
    settings = Settings(token_ms=QUICK_TOKEN_MS)
    stock_arbitrator = partial(QnetdArbitrator, server="stock")
    with running_cluster(settings, 2, stock_arbitrator, tmp_path) as cluster:
        first = cluster.node(1)
        arbitrator = cluster.arbitrator

        def finding_ids(machine):
            report = json.loads(machine.run(*DOCTOR, check=False))
            return {finding["id"] for finding in report["findings"]}

        def connections():
            """Return the client addresses. A node that has reconnected has a different port."""
            listing = arbitrator.qnetd_tool("-l", "-v")
            return [line for line in listing.splitlines() if "Client address" in line]

        before = connections()
        assert finding_ids(first) == {"hand-over-slow", "device-votes", "arbitrator-reached"}
        assert finding_ids(arbitrator) == {
            "arbitrator-answers",
            "stock-arbitrator",
            "tls-not-required",
        }
        assert connections() == before, "a live session was disturbed"

        arbitrator.stop_server()
        assert "connection-refused" in finding_ids(first)
