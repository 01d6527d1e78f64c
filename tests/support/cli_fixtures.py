"""Fixtures that run commands in the test's process.

A test file adopts a fixture by assignment: `status = cli_fixtures.status`. To use `enroll`, the
file must also define the fixture `enrolment`.
"""

import contextlib
import os
import pty

import pytest

from tests.support.command_line import run_thirdvote
from tests.support.fakes.control_socket import STATUS, fake_control_socket
from tests.support.samples.groups import as_standby, with_third_arbitrator
from thirdvote.common.snapshot import Snapshot
from thirdvote.core.portable.json_encoding import to_json


@pytest.fixture
def enroll(enrolment, capsys):
    """Close all windows, and return a function that runs `thirdvote enroll` and returns stdout."""
    enrolment.ask("close")

    def enroll(*arguments, data=enrolment.data):
        exit_code = run_thirdvote("enroll", *arguments, "--data", data)
        assert exit_code == 0
        return capsys.readouterr().out.replace(f" --data {data}", "")

    return enroll


@pytest.fixture
def status(tmp_path, capsys):
    """Return a function that runs `thirdvote status` and returns stdout.

    It also checks that the exit code is 1 if problems are listed, and 0 otherwise.
    """

    def status(*arguments, story=(), **overrides):
        with fake_control_socket(tmp_path / "c", story, status=overrides):
            exit_code = run_thirdvote("status", "--control", tmp_path / "c", *arguments)
        out = capsys.readouterr().out.replace(f" --control {tmp_path / 'c'}", "")
        lists_problems = "\n  - " in out
        assert exit_code == (1 if lists_problems else 0)
        return out

    return status


@pytest.fixture
def fake_standby(tmp_path):
    """Yield the control socket path of a fake standby."""
    group = to_json(as_standby(with_third_arbitrator(clock_s=4.0)))
    with fake_control_socket(tmp_path / "c", status={"group": group}):
        yield str(tmp_path / "c")


@pytest.fixture
def status_on_terminal(monkeypatch):
    """Return a function that runs `status` on a pseudo-terminal, and returns the screen."""
    monkeypatch.setenv("NO_COLOR", "1")

    def show(clusters, *arguments, encoding="utf-8", columns=80, **overrides):
        counts = {"clusters": len(clusters), "connections": 2 * len(clusters)}
        status = STATUS | counts | {"dashboard": {"pid": 7, "listen": "*:5480"}} | overrides
        snapshot = None if "group" in status else Snapshot({"clusters": to_json(clusters)})
        monkeypatch.setattr("thirdvote.cli.status._query_arbitrator", lambda _: (status, snapshot))
        monkeypatch.setenv("COLUMNS", str(columns))
        master, slave = pty.openpty()
        with (
            os.fdopen(slave, "w", encoding=encoding) as terminal,
            contextlib.redirect_stdout(terminal),
        ):
            run_thirdvote("status", "--arbitrator", *arguments)
        screen = b""
        # Linux reports the end of the output as an error.
        with contextlib.suppress(OSError):
            while chunk := os.read(master, 4096):
                screen += chunk
        os.close(master)
        return screen.decode(encoding).replace("\r\n", "\n")

    return show
