"""Tests for pasting the join command into a terminal, on four Debian releases.

The nodes do not have thirdvote installed.
"""

import json
import re
import time
from itertools import pairwise

import pytest

from tests.e2e.lab.debian import ROOT
from tests.e2e.lab.joining import joining_lab
from tests.e2e.lab.terminal import Terminal

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_200)]

# Debian 13, 12 and 11 have Python 3.13, 3.11 and 3.9, and the Corosync of Proxmox VE 9, 8 and 7.
# Sid has the newest versions. test_take_over.py also pastes the command on Debian 12 and 11.
SUITES = (
    "trixie",
    pytest.param("bookworm", marks=pytest.mark.versions),
    pytest.param("bullseye", marks=pytest.mark.versions),
    pytest.param("sid", marks=pytest.mark.versions),
)

QUESTION = "Type y or n: "
WAIT_TEXT = "wait until the device's vote counts"

# Skips the lab's directory, this checkout, the shell history and the stock daemon's PID file.
LIST_FILES_SCRIPT = """
find /etc /root /run /tmp /var/lib /var/tmp ! -path "$1*" ! -path "$2*" \\
  ! -name .bash_history ! -name corosync-qdevice.pid -printf "%y %m %p\\n"
"""


@pytest.fixture(scope="module", params=SUITES)
def lab(request, real_nodes, tmp_path_factory):
    with joining_lab(tmp_path_factory.mktemp(request.param), suite=request.param) as started:
        yield started


def open_window(lab):
    """Open an enrolment window, and return its details, which include the commands to paste."""
    return json.loads(lab.arbitrator.thirdvote("enroll", "open", "--json"))


def list_files(lab):
    listings = [
        node.run("sh", "-c", LIST_FILES_SCRIPT, "sh", lab.nodes[0].folder.parent, ROOT)
        for node in lab.nodes
    ]
    return [set(listing.splitlines()) for listing in listings]


def total_votes(lab):
    return [node.quorum.total_votes for node in lab.nodes]


def read_confs(lab):
    """Return each node's corosync.conf without config_version, which only increases."""
    return [re.sub(r"config_version: \d+", "", node.conf) for node in lab.nodes]


def test_third_vote_is_added_and_removed_without_leftovers(lab):
    command = open_window(lab)["join_command"]
    files_before = list_files(lab)
    confs_before = read_confs(lab)

    with Terminal(lab.nodes[0]) as terminal:
        join_and_print_timings(terminal, command)
        assert total_votes(lab) == [3, 3]

        # Pasting the command again has nothing to do.
        status, output = terminal.run(command)
        assert status == 0, output
        assert "already" in output
        assert QUESTION not in output

        status, output = terminal.run(f"{command} remove", (QUESTION, "y\n"))
        assert status == 0, output

    assert total_votes(lab) == [2, 2]
    assert read_confs(lab) == confs_before
    assert list_files(lab) == files_before


def join_and_print_timings(terminal, command):
    """Join, and check that the command asks one question and prints no warnings.

    Print the durations of the checks, the changes, and the wait for Corosync to count the vote.
    """
    timestamps = [time.monotonic()]
    terminal.type(f"{command}\n")
    for expected_text, answer in ((QUESTION, "y\n"), (WAIT_TEXT, ""), ("done: ", "")):
        terminal.wait_for(expected_text)
        timestamps.append(time.monotonic())
        terminal.type(answer)
    status = terminal.wait_for_prompt()
    print(terminal.screen)
    check_s, change_s, wait_s = (end - start for start, end in pairwise(timestamps))
    print(f"checks: {check_s:.1f} s, changes: {change_s:.1f} s, wait for Corosync: {wait_s:.1f} s")

    assert status == 0, terminal.screen
    assert terminal.screen.count("?") == 1, terminal.screen
    assert not re.search("error|warning|undo:", terminal.screen), terminal.screen


def test_closed_terminal_leaves_nodes_unchanged(lab):
    node = lab.nodes[0]
    command = open_window(lab)["join_command"]
    files_before = list_files(lab)
    confs_before = read_confs(lab)

    # Close the terminal at the question, and then in the middle of the changes.
    for answer in ("", "y\n"):
        with Terminal(node) as terminal:
            terminal.type(f"{command}\n")
            terminal.wait_for(QUESTION)
            terminal.type(answer)
            if answer:
                lab.wait(lambda: read_confs(lab) != confs_before, "corosync.conf is written")
        lab.wait(lambda: "python3 -I -c" not in node.run("ps", "-eo", "args"), "the script exits")

        assert read_confs(lab) == confs_before
        assert list_files(lab) == files_before


def test_join_works_without_curl_and_qdevice_package(lab):
    """apt-get installs the package from a directory on the node."""
    for node in lab.nodes:
        node.run("dpkg", "--purge", "corosync-qdevice", "curl")
    command = open_window(lab)["join_command_without_curl"]

    with Terminal(lab.nodes[1]) as terminal:
        status, output = terminal.run(command, (QUESTION, "y\n"))

    assert status == 0, output
    assert "n1: set up the quorum device" in output
    assert total_votes(lab) == [3, 3]
