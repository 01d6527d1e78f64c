"""Tests that the commands which thirdvote suggests work exactly as printed.

The arbitrator has an IPv6 address and non-default ports, and the names of its data directory and
cluster contain spaces.
"""

import os
import re
import shlex
import subprocess
import sys

import pytest

from tests.support.command_check import find_command_errors, split_commands
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S, ArbitratorProcess
from thirdvote.core.portable.quoting import format_command

pytestmark = pytest.mark.slow

CLUSTER = "the branch's"
# Matches a command in backticks, or one at the start of a line or after a colon.
SUGGESTED_COMMAND_RE = re.compile(
    r"`(thirdvote [^`]+)`|(?:^ *|: )(thirdvote [a-z][^;`\n]*)", re.MULTILINE
)

# The commands whose output is searched for suggestions.
COMMANDS = (
    ("status",),
    ("status", "--verbose"),
    ("clusters",),
    ("clusters", CLUSTER),
    ("history", CLUSTER),
    ("release", CLUSTER),
    ("plan", CLUSTER),
    ("doctor", "--here"),
    ("ca", "show"),
    ("ca", "list"),
    ("ca", "revoke", CLUSTER),
    ("ca", "renew", "--finish"),
    ("ca", "sign", "none", "--name", CLUSTER),
    ("enroll", "status"),
    ("enroll", "open", "--cluster", CLUSTER),
    ("enroll", "token", CLUSTER),
    ("enroll", "close"),
    ("dashboard",),
    ("notify", "test"),
    ("no-such-command",),
    ("clusters", "--no-such-option"),
)
# The suggestions that the tests may run.
HARMLESS_COMMANDS = (
    "status",
    "clusters",
    "history",
    "ca list",
    "ca show",
    "enroll status",
    "enroll open",
    "enroll token",
    "enroll close",
    "dashboard",
)


@pytest.fixture(scope="module")
def arbitrator(tmp_path_factory):
    options = []
    for listener in ("--listen", "--enroll-ssh", "--enroll-https", "--dashboard"):
        options += [listener, f"[::1]:{free_port()}"]
    directory = tmp_path_factory.mktemp("advice") / "a b"
    process = ArbitratorProcess(directory, *options, "--enroll-address", "2001:db8::20")
    process.start()
    process.wait_for_log("ssh listens on")
    process.wait_for_log("the dashboard listens on")
    yield process
    process.stop()


@pytest.fixture(scope="module")
def suggestions(arbitrator):
    """The `thirdvote` commands that appear in the output of `COMMANDS`."""
    lines = set()
    for command, *arguments in COMMANDS:
        arguments += ["--data", str(arbitrator.data)]
        if command not in ("ca", "enroll", "notify"):
            arguments += ["--control", str(arbitrator.control_path)]
        result = run_in_shell(arbitrator, format_command("thirdvote", command, *arguments))
        matches = SUGGESTED_COMMAND_RE.findall(result.stdout + result.stderr)
        lines |= {(quoted or plain).strip() for quoted, plain in matches}
    return lines


def run_in_shell(arbitrator, line):
    """Run a line in a shell with `thirdvote` on the PATH and no THIRDVOTE_* variables."""
    bin_directory = arbitrator.data.parent / "bin"
    bin_directory.mkdir(exist_ok=True)
    program = bin_directory / "thirdvote"
    if not program.exists():
        program.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m thirdvote "$@"\n')
        program.chmod(0o755)
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith("THIRDVOTE_")
    }
    environment |= {
        "PATH": f"{bin_directory}:{os.environ['PATH']}",
        "HOME": str(bin_directory / "home"),
    }
    return subprocess.run(
        ["sh", "-c", line],
        input="",
        capture_output=True,
        text=True,
        env=environment,
        timeout=WAIT_TIMEOUT_S,
        check=False,
    )


def test_suggested_commands_parse(suggestions):
    assert len(suggestions) > 5
    assert find_command_errors(sorted(suggestions)) == []


def is_harmless(line):
    _program, *arguments = split_commands(line)[0]
    return " ".join(arguments).startswith(HARMLESS_COMMANDS) and "--help" not in line


def test_suggested_commands_reach_this_arbitrator(arbitrator, suggestions):
    harmless_lines = [line for line in sorted(suggestions) if is_harmless(line)]
    assert harmless_lines

    for line in harmless_lines:
        result = run_in_shell(arbitrator, line)

        details = f"{line}\n{result.stdout}{result.stderr}"
        assert "is running here" not in result.stderr, details
        assert "error:" not in result.stderr, details
        # A command may report problems with its exit status, but not a usage error, which is 2.
        assert result.returncode in (0, 1, 3, 4), details
