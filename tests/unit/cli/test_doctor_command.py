"""Tests for the options, output and exit status of `thirdvote doctor`."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from tests.support.command_line import run_thirdvote
from tests.support.samples.clusters import REJECTED_NODE
from tests.support.samples.doctor_facts import (
    make_arbitrator_facts,
    make_node_facts,
    make_observations,
    make_quorum_status,
)
from thirdvote.cli import doctor as command
from thirdvote.cli import doctor_report as report
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.doctor.checks import Observations
from thirdvote.doctor.observations import FileFacts
from thirdvote.doctor.runner import CollectedData, DoctorOptions
from thirdvote.errors import UsageError
from thirdvote.node_setup.execution.host import LocalHost

# The node sees only itself, which is a warning. "A,V,NMW" are the flags of a device that votes.
PEER_MISSING = make_observations(make_node_facts(quorum=make_quorum_status("A,V,NMW")))


class FakeExaminer:
    """Replaces `examine`. Returns `results` in order, and then repeats the last one."""

    def __init__(self, monkeypatch):
        self.results: list[Observations] = [make_observations(make_node_facts())]
        self.calls: list[DoctorOptions] = []
        monkeypatch.setattr(report, "examine", self._examine)

    def _examine(self, options, connections):
        self.calls.append(options)
        observations = self.results.pop(0) if len(self.results) > 1 else self.results[0]
        return CollectedData(observations, {"n1": LocalHost("n1")})


@pytest.fixture
def examiner(monkeypatch):
    return FakeExaminer(monkeypatch)


def run_doctor(*arguments):
    return run_thirdvote("doctor", *arguments)


def test_healthy_node_prints_all_well(examiner, capsys):
    assert run_doctor() == 0

    out = capsys.readouterr().out
    assert out == (
        "ok      n1: this node has the arbitrator's vote [device-votes]\n"
        "ok      n1: the arbitrator at 192.0.2.20:5403 answers with TLS, "
        "round trip 1.0 ms [arbitrator-reached]\n"
        "all well\n"
    )


def test_failure_has_evidence_and_a_remedy(examiner, capsys):
    node = make_node_facts(
        daemon=None, quorum=make_quorum_status("NR", "A,V,NMW"), daemon_problem="no socket"
    )
    examiner.results = [make_observations(node)]

    assert run_doctor() == 2

    out = capsys.readouterr().out
    assert out.startswith(
        "failure n1: corosync-qdevice is not running, "
        "so this node does not have the arbitrator's vote "
        "[device-not-running]\n"
        "        seen  corosync-quorumtool -s: NR; no socket\n"
        "        do    systemctl enable --now corosync-qdevice\n"
        "              journalctl -u corosync-qdevice -n 20\n"
    )
    assert out.endswith("\n1 failure\n")


def test_exit_status_reflects_worst_finding(examiner):
    examiner.results = [make_observations(make_node_facts(clock_synchronized=False))]
    assert run_doctor() == 0, "a note does not affect the exit status"
    examiner.results = [PEER_MISSING]
    assert run_doctor() == 1


def test_findings_as_json(examiner, capsys):
    examiner.results = [PEER_MISSING]
    assert run_doctor("--json") == 1

    document = json.loads(capsys.readouterr().out)
    assert document["worst"] == "warning"
    assert document["fixed"] == []
    assert document["findings"][0]["id"] == "nodes-missing"


def test_quick_check_as_json(monkeypatch, capsys):
    monkeypatch.setattr(command, "check", lambda control: "the arbitrator answers on port 5403")
    assert run_doctor("--quick", "--json") == 0

    document = json.loads(capsys.readouterr().out)
    assert document["worst"] == "ok"
    assert [finding["what"] for finding in document["findings"]] == [
        "the arbitrator answers on port 5403"
    ]


def exposed_key_facts(path):
    """Create a world-readable key file, and return observations that report it."""
    path.touch()
    path.chmod(0o644)
    key = FileFacts(str(path), mode=0o644, owner_uid=0, is_directory=False, is_secret=True)
    return make_observations(arbitrators=(make_arbitrator_facts(where="n1", files=(key,)),))


def test_fix_shows_each_step_and_checks_again(examiner, tmp_path, capsys):
    examiner.results = [
        exposed_key_facts(tmp_path / "ca.key"),
        make_observations(make_node_facts()),
    ]

    assert run_doctor("--fix") == 0
    assert capsys.readouterr().out.startswith(f"repairing: n1: chmod 600 {tmp_path}/ca.key\nok ")
    assert (tmp_path / "ca.key").stat().st_mode & 0o777 == 0o600
    assert len(examiner.calls) == 2


def test_fix_rechecks_until_problem_disappears(examiner, tmp_path, monkeypatch):
    monkeypatch.setattr(report, "RECHECK_INTERVAL_S", 0.0)
    examiner.results = [
        exposed_key_facts(tmp_path / "ca.key"),
        PEER_MISSING,
        PEER_MISSING,
        make_observations(make_node_facts()),
    ]

    assert run_doctor("--fix") == 0
    assert len(examiner.calls) == 4


def test_unfixable_problem_is_not_rechecked(examiner, tmp_path):
    exposed_key = exposed_key_facts(tmp_path / "ca.key")
    examiner.results = [replace(PEER_MISSING, arbitrators=exposed_key.arbitrators), PEER_MISSING]

    assert run_doctor("--fix") == 1
    assert len(examiner.calls) == 2


def test_nothing_is_changed_without_fix(examiner, tmp_path, capsys):
    examiner.results = [exposed_key_facts(tmp_path / "ca.key")]
    assert run_doctor() == 2

    out = capsys.readouterr().out
    assert out.endswith("\n1 failure\n`thirdvote doctor --fix` repairs 1 of them\n")
    assert (tmp_path / "ca.key").stat().st_mode & 0o777 == 0o644


def test_failed_fix_is_a_warning(examiner, tmp_path, capsys):
    examiner.results = [exposed_key_facts(tmp_path / "ca.key")]
    (tmp_path / "ca.key").unlink()
    assert run_doctor("--fix", "--json") == 2

    captured = capsys.readouterr()
    assert "warning: n1: chmod 600" in captured.err
    assert json.loads(captured.out)["fixed"][0]["problem"]


def test_options_choose_what_is_checked(examiner, tmp_path):
    run_doctor("--as", "node", "--here", "--ssh", "ssh -p 2022", "--data", str(tmp_path))
    (options,) = examiner.calls

    assert options.role == "node"
    assert options.local_only is True
    assert options.ssh == ("ssh", "-p", "2022")
    assert options.node_names == ()
    assert options.settings.data == str(tmp_path)
    assert options.settings.control == str(tmp_path / "control.sock")


def test_data_directory_follows_control_socket(examiner, tmp_path, monkeypatch):
    monkeypatch.setattr(command, "control_path", lambda resolved: str(tmp_path / "control.sock"))
    run_doctor()
    assert examiner.calls[0].settings.data == str(tmp_path)


def test_node_arguments_are_normalized(examiner):
    run_doctor("pve1,pve2", "root@[2001:db8::3]")
    assert examiner.calls[0].node_names == ("pve1", "pve2", "root@2001:db8::3")


@pytest.mark.parametrize(
    "arguments", [("n1", "--here"), ("n1", "--as", "node"), ("--ssh", ""), ("--ssh", "'")]
)
def test_conflicting_or_invalid_options_are_rejected(examiner, arguments):
    with pytest.raises(UsageError):
        run_doctor(*arguments)


def test_rejected_node_is_a_finding(examiner, capsys):
    healthy = make_arbitrator_facts()
    rejecting = replace(healthy, status={**healthy.status, "refused": [to_json(REJECTED_NODE)]})
    examiner.results = [make_observations(make_node_facts(), arbitrators=(rejecting,))]

    assert run_doctor() == 1

    out = capsys.readouterr().out
    expected = (
        f"warning cluster office: 192.0.2.3 is refused as node 1: "
        f"{REJECTED_NODE.text} [node-refused]\n"
    )
    assert expected in out
    expected = (
        "tried 120 times, last at 2026-01-31T11:59:55.000+00:00; "
        "192.0.2.1 is connected as that node\n"
    )
    assert expected in out
    assert "do    # rename one of the two clusters\n" in out
