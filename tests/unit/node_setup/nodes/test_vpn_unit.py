"""Tests for how long `thirdvote-vpn@.service` delays the stop of a VPN, with a fake systemctl."""

import os
import subprocess

import pytest

from scripts.check_shell import extract_shell_code
from thirdvote.node_setup.nodes import node_files

VPN = r"my\x2dvpn.service"
UNIT = f"thirdvote-vpn@{VPN}"
GUESTS = "pve-guests.service"
DAEMON = "corosync-qdevice.service"

# Time advances only by `sleep`. The file "jobs.N" has the jobs after N calls of it. Without that
# file, systemd does not answer.
FAKE_PROGRAMS = {
    "sleep": "echo $(($(cat round) + 1)) > round",
    "systemctl": r"""
[ "$2" != list-jobs ] || exec cat "jobs.$(cat round)"
[ ! -e broken ] || exit 1
shift 5
for unit; do
    printf '%s\n' "$unit"
    [ ! -e "after.$unit" ] || sed 's/^/  /' "after.$unit"
done
""",
}


@pytest.fixture
def run_stop(tmp_path):
    """Return a function that runs the unit's stop command, and returns how often that slept."""
    for name, script in FAKE_PROGRAMS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)

    def run(*rounds, after=None):
        (tmp_path / "round").write_text("0")
        for number, jobs in enumerate(rounds):
            if jobs is not None:
                lines = [f"{UNIT} stop running", f"{VPN} stop waiting", *jobs]
                (tmp_path / f"jobs.{number}").write_text("".join(f"7 {line}\n" for line in lines))
        for unit, earlier in {UNIT: VPN, **(after or {})}.items():
            (tmp_path / f"after.{unit}").write_text(f"basic.target\n{earlier}\n")
        code = extract_shell_code(node_files.read_sources()["thirdvote-vpn@.service"].decode())
        subprocess.run(
            ["bash", "-c", code, "thirdvote-vpn", UNIT],
            cwd=tmp_path,
            env={"PATH": f"{tmp_path}{os.pathsep}{os.environ['PATH']}"},
            check=False,
        )
        return int((tmp_path / "round").read_text())

    return run


@pytest.mark.parametrize(
    "unit", ["pve-guests", "pve-ha-lrm", "pve-ha-crm", "corosync-qdevice", "thirdvote-node"]
)
def test_vpn_waits_for_each_unit_that_needs_it(run_stop, unit):
    assert run_stop([f"{unit}.service stop waiting"], [f"{unit}.service stop running"], []) == 2


def test_vpn_does_not_wait_for_other_jobs(run_stop):
    assert run_stop([f"{GUESTS} start running", f"my-{GUESTS} stop running"]) == 0


def test_guests_never_wait_for_a_vpn_that_waits_for_them(run_stop, capfd):
    jobs = [f"{GUESTS} stop waiting", "late.service stop waiting", "hung.service stop running"]
    assert run_stop(jobs, after={VPN: "late.service", "late.service": GUESTS}) == 0
    assert f"are ordered before it:\n{GUESTS}\n" in capfd.readouterr().out


def test_order_through_a_stopped_service_does_not_count(run_stop):
    after = {VPN: "stopped.service", "stopped.service": GUESTS}
    assert run_stop([f"{GUESTS} stop waiting"], [], after=after) == 1


def test_vpn_ordered_after_the_daemon_waits_for_guests(run_stop):
    daemon = f"{DAEMON} stop waiting"
    assert run_stop([daemon, f"{GUESTS} stop waiting"], [daemon], after={VPN: DAEMON}) == 1


def test_one_missing_answer_does_not_end_the_wait(run_stop):
    assert run_stop(None, [f"{GUESTS} stop running"], []) == 2


def test_wait_ends_if_systemd_does_not_answer(run_stop):
    assert run_stop(None, None) == 1


def test_wait_ends_if_the_order_is_unknown(run_stop, tmp_path):
    (tmp_path / "broken").touch()
    assert run_stop(*[[f"{GUESTS} stop waiting"]] * 5) == 1
