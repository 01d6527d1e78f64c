"""Tests for `--by-hand`: the printed commands are run verbatim on a node without SSH.

The tests share one cluster and build on each other, so their order matters.
"""

import os
import pty
import shutil
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.lab.joining import joining_lab
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.cli.output import EXIT_INTERRUPTED
from thirdvote.node_setup.tasks.manual_steps import EXPORT_DIRECTORY, IMPORT_DIRECTORY

pytestmark = pytest.mark.slow

OUTPUT_TIMEOUT_S = 120


def host_path(node, path):
    """Return where the test host sees a path below the node's /etc/corosync."""
    return node.etc / path.removeprefix("/etc/corosync/")


class InteractiveRun:
    """A thirdvote command in a terminal on node 1, whose manual steps are followed on node 2."""

    def __init__(self, lab, *arguments):
        self.lab = lab
        self.output = ""
        self._master_fd, slave_fd = pty.openpty()
        node = lab.nodes[0]
        command = node.command(
            sys.executable, "-m", "thirdvote", *arguments, "--ssh", lab.ssh, "--by-hand"
        )
        environment = {**node.environment(), "NO_COLOR": "1", "TERM": "dumb"}
        self.program = subprocess.Popen(
            command,
            stdin=slave_fd,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=environment,
        )
        os.close(slave_fd)
        assert self.program.stdout is not None
        os.set_blocking(self.program.stdout.fileno(), False)

    def read_until(self, condition):
        """Collect output until `condition` is true. Fail if the program exits first."""
        assert self.program.stdout is not None
        deadline = time.monotonic() + OUTPUT_TIMEOUT_S
        while not condition():
            ended = self.program.poll() is not None
            self.output += (self.program.stdout.read() or b"").decode()
            assert time.monotonic() < deadline, self.output
            assert not ended or condition(), self.output
            time.sleep(0.1)

    def follow_instructions(self, node):
        """Copy the exported files to `node`, run the printed commands there, and press Enter."""
        self.read_until(lambda: "press Enter" in self.output)
        exported_files = host_path(self.lab.nodes[0], EXPORT_DIRECTORY)
        shutil.copytree(exported_files, host_path(node, IMPORT_DIRECTORY))
        _, _, instructions = self.output.partition("all lines together:\n")
        commands, _, _ = instructions.partition("press Enter")
        output = node.run("sh", "-c", commands)
        assert output.endswith("ready\n")
        os.write(self._master_fd, b"\n")

    def wait_for_exit(self):
        self.read_until(lambda: self.program.poll() is not None)
        assert self.program.stdout is not None
        self.output += (self.program.stdout.read() or b"").decode()
        os.close(self._master_fd)
        return self.program.wait(WAIT_TIMEOUT_S)


@pytest.fixture(scope="module")
def lab(real_nodes, tmp_path_factory):
    """Two nodes without a quorum device, of which node 2 runs no sshd."""
    with joining_lab(tmp_path_factory.mktemp("hand")) as lab:
        lab.nodes[1].sshd.stop()
        yield lab


@contextmanager
def run_interactively(lab, *arguments):
    terminal = InteractiveRun(lab, *arguments)
    try:
        yield terminal
    finally:
        if terminal.program.poll() is None:
            terminal.program.terminate()
            terminal.program.wait(WAIT_TIMEOUT_S)


@pytest.mark.parametrize("options", [(), ("--replace",)], ids=["first", "again"])
def test_join_with_manual_steps(lab, options):
    node = lab.nodes[1]
    with run_interactively(lab, "join", lab.token("office", *options), *options) as terminal:
        terminal.follow_instructions(node)
        prompt = "n2: now run there, as root: "
        terminal.read_until(lambda: prompt in terminal.output)
        _, _, after_prompt = terminal.output.partition(prompt)
        command = after_prompt.splitlines()[0]
        node.run("sh", "-c", command)
        assert terminal.wait_for_exit() == 0, terminal.output

    for member in lab.nodes:
        assert member.quorum.total_votes == 3
        assert member.quorum.has_device_vote
    assert lab.nodes[0].conf == node.conf
    assert not host_path(lab.nodes[0], EXPORT_DIRECTORY).exists()


def test_remove_with_manual_steps(lab):
    node = lab.nodes[1]
    with run_interactively(lab, "remove") as terminal:
        terminal.follow_instructions(node)
        assert terminal.wait_for_exit() == 0, terminal.output
    assert not node.is_daemon_running

    for member in lab.nodes:
        quorum = member.quorum
        assert quorum.quorate
        assert quorum.total_votes == 2
        assert quorum.expected_votes == 2
    assert lab.nodes[0].conf == node.conf


def test_ctrl_c_during_manual_steps_undoes_changes(lab):
    before = lab.nodes[0].conf
    with run_interactively(lab, "join", lab.token(), "--replace") as terminal:
        terminal.read_until(lambda: "press Enter" in terminal.output)
        os.kill(child_pid(terminal.program), signal.SIGINT)
        assert terminal.wait_for_exit() == EXIT_INTERRUPTED, terminal.output

    assert "undoing all changes" in terminal.output
    _, _, undo_instructions = terminal.output.partition("if you have already run something on n2")
    for line in undo_instructions.splitlines():
        if line.startswith("  "):
            # The undo commands must also work if none of the manual steps were run.
            lab.nodes[1].run("sh", "-c", line)
    assert lab.nodes[0].conf == before


def child_pid(program):
    """Return the PID of the program that nsenter runs."""
    return int(Path(f"/proc/{program.pid}/task/{program.pid}/children").read_text().split()[0])
