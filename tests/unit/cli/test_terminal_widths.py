"""Tests that output fits narrow terminals, and that the commands in it can still be copied."""

import re
import subprocess
import sys
from functools import partial

import pytest

from tests.support.command_line import run_thirdvote
from tests.support.fakes.control_socket import fake_control_socket
from tests.support.fakes.node_scripts import NODE_FILES
from tests.support.ports import free_port
from tests.support.servers.enrolment_process import enrolment_thread
from tests.support.terminal_screen import assert_fits, show
from thirdvote.cli import output
from thirdvote.cli.main import MODULES
from thirdvote.core.settings import OFF
from thirdvote.node_setup import standalone
from thirdvote.node_setup.execution.console import Console
from thirdvote.node_setup.guests.guest_check import format_report

pytestmark = pytest.mark.slow

STORY = (
    "names pve1 pve2",
    "cluster ffsplit of nodes 1 2, tie-breaker lowest",
    "nodes 1 2 start together in ring 1.a",
    "node 2 leaves",
    "node 1 reports ring 1.e with 1",
)


def command_line(*arguments):
    return partial(output.run, partial(run_thirdvote, *arguments))


def without_numbers(text):
    return re.sub(r"\d+", "0", text)


@pytest.mark.parametrize(
    "line",
    [
        "status",
        "status --verbose",
        "clusters",
        "clusters story",
        "clusters nowhere",
        "history",
        "history --events",
        "history --since 2026",
        "release story pve2 --yes",
        "release story pve3",
        "plan --cluster story",
        "config",
    ],
)
def test_command_fits(line, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("THIRDVOTE_DATA", "data")
    with fake_control_socket(tmp_path / "data" / "control.sock", STORY):
        assert_fits(command_line(*line.split()), without_numbers)


@pytest.mark.parametrize(
    "name", ["", *sorted(MODULES.keys() - {"demo", "group", "node", "simulate"})]
)
def test_help_fits(name):
    assert_fits(command_line(*name.split(), "--help"))


def test_enroll_open_fits(tmp_path):
    def without_secrets(text):
        return without_numbers(re.sub(r"TOKEN=\S+", "TOKEN=secret", text))

    address = f"127.0.0.1:{free_port()}"
    with enrolment_thread(tmp_path, enroll_ssh=OFF, enroll_https=address) as enrolment:
        enrolment.wait_for("https listens on")

        def open_window():
            enrolment.ask("close")
            assert command_line("enroll", "open", "--data", enrolment.data)() == 0

        assert_fits(open_window, without_secrets)


@pytest.mark.parametrize("arguments", [["--help"], ["--no-such-option"], ["join"]], ids=str)
def test_pasted_program_fits(arguments, monkeypatch):
    """Without a token, `join` fails before it contacts anything."""
    monkeypatch.delenv("THIRDVOTE_TOKEN", raising=False)
    assert_fits(partial(standalone.main, f"https://127.0.0.1:{free_port()}/join", arguments))


def test_guest_report_is_wrapped_once():
    finding = "  ! VM 100 stays down:" + " its disk is local," * 9 + " see `qm config 100`"

    def print_report():
        Console(assume_yes=True).print_line(format_report({"If pve1 fails:": [finding]}))

    assert_fits(print_report)
    _, *wrapped, _, _, _ = show(print_report, 60).splitlines()
    assert min(map(len, wrapped)) > 45


def test_diff_is_not_wrapped():
    line = "+" + " word" * 20
    assert show(partial(Console(assume_yes=True).print_diff, [line]), 60) == f"{line}\n"


def test_take_over_help_fits():
    command = ["bash", NODE_FILES / "thirdvote-take-over", "--help"]
    assert_fits(lambda: subprocess.run(command, stdout=sys.stdout, stderr=sys.stderr, check=True))
