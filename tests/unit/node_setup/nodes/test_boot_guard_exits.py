"""Tests for when the boot guard's shell code ends, with a fake Corosync and /etc/pve."""

import subprocess

import pytest

from scripts.check_shell import extract_shell_code
from thirdvote.node_setup.nodes.node_files import BOOT_GUARDS

# A state has the mode of /etc/pve/local, and corosync-quorumtool's node count, exit status and
# remark on the quorum. Only this node has joined /etc/pve.
QUORATE_ALONE = "lrwx 1 0"
PEER_NOT_JOINED = "lrwx 2 0"
QUORUM_JUST_LOST = "lrwx 1 2"
QUORUM_LOST_DURING_QUERY = "lrwx 1 0 Activity blocked"
NO_QUORUM = "lr-x 1 2"
COROSYNC_DOWN = "lrwx - 1"
COROSYNC_HANGS = "lrwx - 124"

STILL_WAITING = 99

# Each sleep moves on to the next state.
FAKES_SCRIPT = f"""
sleep() {{ read -r fake_mode fake_nodes fake_status fake_remark || exit {STILL_WAITING}; }}
ls() {{ echo "$fake_mode"; }}
timeout() {{
    printf '%s\\n' "Nodes:   $fake_nodes" "Quorum:  2 $fake_remark" "Flags:   Qdevice"
    return "$fake_status"
}}
sleep
"""


@pytest.fixture
def pve(tmp_path):
    directory = tmp_path / "pve"
    directory.mkdir()
    (directory / "local").symlink_to("nodes/pve1")
    (directory / "corosync.conf").touch()
    (directory / ".members").write_text('"pve1": { "online": 1},\n"pve2": { "online": 0}\n')
    return directory


def run_guard(pve, states):
    guard = extract_shell_code(BOOT_GUARDS[0].content.decode()).replace("/etc/", f"{pve.parent}/")
    command = ["sh", "-c", FAKES_SCRIPT + guard]
    lines = "".join(f"{state}\n" for state in states)
    return subprocess.run(command, input=lines, text=True, check=False).returncode


def test_guard_ends_only_if_corosync_has_quorum(pve):
    assert run_guard(pve, [QUORATE_ALONE]) == 0
    assert run_guard(pve, [QUORUM_JUST_LOST] * 31) == STILL_WAITING
    assert run_guard(pve, [QUORUM_LOST_DURING_QUERY] * 31) == STILL_WAITING


@pytest.mark.parametrize("state", [QUORUM_JUST_LOST, COROSYNC_DOWN, COROSYNC_HANGS])
def test_guard_does_not_give_up_as_quorum_is_lost(pve, state):
    assert run_guard(pve, [PEER_NOT_JOINED] * 29 + [state, NO_QUORUM]) == STILL_WAITING


@pytest.mark.parametrize("state", [QUORUM_JUST_LOST, NO_QUORUM])
def test_each_return_of_quorum_gets_all_tries(pve, state):
    reunion = [PEER_NOT_JOINED] * 29
    assert run_guard(pve, [*reunion, state, *reunion]) == STILL_WAITING


@pytest.mark.parametrize("state", [PEER_NOT_JOINED, COROSYNC_DOWN, COROSYNC_HANGS])
def test_guard_gives_up_right_after_the_last_try(pve, state):
    """Quorum could be lost during one more sleep."""
    assert run_guard(pve, [state] * 30) == 0


def test_stopped_pve_cluster_is_not_taken_for_no_cluster(pve):
    (pve / "corosync.conf").unlink()
    assert run_guard(pve, [COROSYNC_DOWN]) == 0

    (pve / "local").unlink()
    (pve / ".members").unlink()
    assert run_guard(pve, [PEER_NOT_JOINED]) == STILL_WAITING
