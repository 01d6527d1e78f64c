"""Tests for power cuts after a change that was completed manually on a node without SSH.

Corosync must start on all nodes, even if the manual steps were incomplete.
"""

import shlex
import shutil
import subprocess
import time

import pytest

from tests.e2e.lab.joining import joining_lab
from tests.e2e.lab.pasting import paste
from tests.e2e.lab.terminal import Terminal
from thirdvote.node_setup.tasks.manual_steps import EXPORT_DIRECTORY, IMPORT_DIRECTORY

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

CONFIRM_PROMPT = "press Enter when n2 has printed 'ready'"


@pytest.fixture
def lab(real_nodes, tmp_path):
    """A cluster with a quorum device, in which n2 runs no sshd."""
    with joining_lab(tmp_path) as lab:
        result = paste(lab, lab.token(), "--yes")
        assert result.status == 0, result.output
        lab.nodes[1].sshd.stop()
        yield lab


def parse_printed_commands(screen):
    """Return the lines that the user is told to run on the other node."""
    _, _, instructions = screen.partition("all lines together")
    block, _, _ = instructions.partition(CONFIRM_PROMPT)
    _end_of_heading, *commands = block.splitlines()
    return commands


def list_file_names(node):
    return {path.name for path in node.etc.rglob("*") if path.is_file()}


def run_with_manual_steps(lab, *options, should_run=lambda command: True, subdirectory=""):
    """Run the pasted command with `--by-hand`, and return its exit status and output.

    On n2, run only the printed commands that `should_run` selects. With `subdirectory`, copy the
    files one level too deep, as a user might by mistake.
    """
    first, second = lab.nodes
    join_command = lab.create_token()["join_command"]
    arguments = f"{shlex.join(options)} --by-hand --yes --ssh {shlex.quote(lab.ssh)}"
    with Terminal(first, PATH=first.environment()["PATH"]) as terminal:
        terminal.type(f"{join_command} {arguments}\n")
        terminal.wait_for(CONFIRM_PROMPT)

        outbox = first.etc / EXPORT_DIRECTORY.removeprefix("/etc/corosync/")
        inbox = second.etc / IMPORT_DIRECTORY.removeprefix("/etc/corosync/")
        shutil.copytree(outbox, inbox / subdirectory)
        commands = filter(should_run, parse_printed_commands(terminal.screen))
        script = "\n".join(commands).removesuffix("&&")
        subprocess.run(second.command("sh", "-c", script), env=second.environment(), check=False)

        terminal.type("\n")
        status = terminal.wait_for_prompt()
        return status, terminal.screen


def assert_survives_power_cut(lab):
    """Power-cycle all nodes at once, and check that they form a cluster again.

    Corosync exits on a node whose corosync.conf is older than another node's.
    """
    for node in lab.nodes:
        node.power_off()
    for node in lab.nodes:
        node.power_on()
        node.start_corosync()
    lab.wait(
        lambda: all(len(node.quorum.members) == len(lab.nodes) for node in lab.nodes),
        "all nodes see each other",
    )
    # Give Corosync time to exit.
    time.sleep(1)
    assert all(node.corosync.running for node in lab.nodes)


def test_complete_manual_tune_survives_power_cut(lab):
    status, output = run_with_manual_steps(lab, "tune", "--timeout", "2000")
    assert status == 0, output
    assert "done: " not in output
    assert (
        "still to do on n2: check whether `cksum /etc/corosync/corosync.conf` prints the same "
        "there as on n1" in output
    )
    assert_survives_power_cut(lab)
    assert lab.nodes[0].conf == lab.nodes[1].conf
    assert "timeout: 2000" in lab.nodes[1].conf


def test_partial_manual_tune_survives_power_cut(lab):
    """The user presses Enter without having copied corosync.conf."""
    status, output = run_with_manual_steps(
        lab, "tune", "--timeout", "2000", should_run=lambda command: "cmapctl" in command
    )
    assert status == 0, output
    assert_survives_power_cut(lab)


def test_complete_manual_remove_survives_power_cut(lab):
    first, second = lab.nodes
    status, output = run_with_manual_steps(lab, "remove")
    assert status == 0, output

    _, _, remainder = output.partition("still to do on n2: delete the key and the certificates: ")
    cleanup_command = remainder.splitlines()[0]
    second.run("sh", "-c", cleanup_command)

    assert list_file_names(first) == list_file_names(second)
    assert_survives_power_cut(lab)
    assert first.conf == second.conf


def test_files_in_wrong_directory_change_nothing(lab):
    confs_before = [node.conf for node in lab.nodes]

    status, output = run_with_manual_steps(lab, "remove", subdirectory="for-other-nodes")

    assert status == 1, output
    assert [node.conf for node in lab.nodes] == confs_before
    assert_survives_power_cut(lab)


def test_skipped_manual_remove_changes_nothing(lab):
    confs_before = [node.conf for node in lab.nodes]

    status, output = run_with_manual_steps(lab, "remove", should_run=lambda command: False)

    assert status == 1, output
    assert "Corosync on n2 does not use the new file" in output
    assert [node.conf for node in lab.nodes] == confs_before
    assert_survives_power_cut(lab)
