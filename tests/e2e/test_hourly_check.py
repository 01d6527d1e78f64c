"""Tests for `thirdvote-cluster` and the hourly guest check, on nodes with a real systemd.

`pvesh`, `zfs` and /etc/pve are stand-ins. The tests run the report themselves, and move its clock.
"""

import json
import re
import time
from functools import partial

import pytest

from tests.e2e.lab.hourly_check import (
    PROMPT_S,
    STATE_PATH,
    UNIT,
    get_result,
    is_idle,
    report,
    run_hourly_check,
)
from tests.e2e.lab.proxmox import GUEST_SHUTDOWN_S, proxmox_lab
from tests.e2e.lab.proxmox_boot import has_file, read_file, wait_until
from tests.support.doc_commands import read_marked_blocks
from tests.support.openssh_client import needs_openssh
from tests.support.samples.guests import make_files, make_resources
from thirdvote.node_setup.nodes.node_files import (
    CLUSTER_COMMAND,
    PROXMOX_FILES,
    REPORT_DIRECTORY,
    REPORT_TIMER,
)

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_200), needs_openssh]

# Unlike a login, the lab does not search this directory.
ROOT_PATH = f"PATH={CLUSTER_COMMAND.directory}:$PATH"
HEALTHY = ("done", ["ok"])
FAILED = ("failed", ["ok"])

PVESH_SCRIPT = f"""\
#!/bin/sh
[ ! -e /run/pvesh-hangs ] || exec sleep 1000
echo '{json.dumps(make_resources())}'
"""

# A real unkillable process would outlive the lab. Instead, this keeps systemd from killing any.
NO_KILL_DROP_IN = "[Service]\nKillMode=process\n"


@pytest.fixture
def lab(real_nodes, tmp_path):
    """Connected nodes with one healthy HA guest."""
    with proxmox_lab("trixie", tmp_path) as started:
        # The nodes have neither KVM nor a bridge.
        for name, text in make_files(ct="").items():
            path = tmp_path / "shared/pve" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(re.sub("net0: .*\\n", "", text))
        for node in started.nodes:
            node.run("install", "/dev/stdin", "/usr/bin/pvesh", text=PVESH_SCRIPT)
        started.paste()
        for node in started.nodes:
            node.run("systemctl", "stop", REPORT_TIMER.name)
            wait_until(partial(is_idle, node), "the setup's report and check have ended")
        # This stands for the timer's next run.
        report(started.nodes[0])
        yield started


def get_sent_at(node):
    return node.run("grep", "sent_at=", STATE_PATH)


def start_hanging_check(node):
    node.run("touch", "/run/pvesh-hangs")
    report(node, "check_at=0")
    wait_until(lambda: count_hanging(node) == 1, "pvesh hangs")


def count_hanging(node):
    commands = node.shell("cat /proc/[0-9]*/cmdline 2> /dev/null || true")
    return commands.count("sleep\0" + "1000\0")


def test_check_is_quiet_fails_safely_and_can_be_removed(lab):
    first, second = lab.nodes
    commands = read_marked_blocks()
    tune = commands["cluster-tune"]
    remove = commands["cluster-remove"]

    # The setup's check has been reported. Later checks send and log nothing.
    assert get_result(lab) == HEALTHY, first.run_unchecked(CLUSTER_COMMAND.path, "check")
    check = commands["check-guests"].removeprefix("node1# ")
    assert "no obstacle found" in second.shell(f"{ROOT_PATH} {check}")
    sent_at = get_sent_at(first)
    assert run_hourly_check(first) == []
    assert get_sent_at(first) == sent_at
    report(second, "check_at=0")
    assert not has_file(second, f"{REPORT_DIRECTORY}/guests")

    # A check that hangs delays no report, and does not count as failed while it runs.
    start_hanging_check(first)
    report(first, "last_connection=")
    assert get_sent_at(first) != sent_at
    assert get_result(lab) == HEALTHY
    wait_until(lambda: is_idle(first), "the check has timed out")
    report(first, "check_ends_at=0")
    assert get_result(lab) == FAILED
    assert count_hanging(first) == 0
    first.run("rm", "/run/pvesh-hangs")

    for node, fault, repair in (
        (second, "systemctl stop ssh", "systemctl start ssh"),
        (first, f"mv {CLUSTER_COMMAND.path} /root", f"mv /root/thirdvote-* {CLUSTER_COMMAND.path}"),
    ):
        run_hourly_check(first)
        assert get_result(lab) == HEALTHY
        node.shell(fault)
        assert 1 <= len(run_hourly_check(first)) <= 2
        assert get_result(lab) == FAILED
        node.shell(repair)

    # A bad file does not cost the rest of the report.
    run_hourly_check(first)
    first.shell(f"cd {REPORT_DIRECTORY} && rm guests && mkfifo guests")
    report(first, "last_connection=")
    assert get_result(lab) == FAILED
    assert has_file(first, f"{REPORT_DIRECTORY}/delivered")

    # The command reinstalls itself on the other node, and leaves the check turned off.
    for node in lab.nodes:
        node.shell(commands["turn-off-guest-check"].removeprefix("node1# "))
    first.run("rm", CLUSTER_COMMAND.path)
    timeout = second.run("corosync-cmapctl", "-g", "quorum.device.timeout").split()[-1]
    second.shell(f"{ROOT_PATH} {tune} --yes --timeout {timeout}")
    assert read_file(first, CLUSTER_COMMAND.path) == CLUSTER_COMMAND.content.decode()
    assert "nothing to change" in first.run("thirdvote", "tune", "--timeout", timeout)
    assert run_hourly_check(first) == []
    assert get_result(lab) == ("off", [])

    lab.arbitrator.stop_server()
    assert "could not be informed" in first.shell(f"{ROOT_PATH} {remove} --yes")
    for node in lab.nodes:
        paths = [REPORT_DIRECTORY, *(file.path for file in PROXMOX_FILES)]
        assert [path for path in paths if has_file(node, path)] == []
        assert node.property("LoadState", UNIT) == "masked"


def test_surviving_process_blocks_checks_but_no_shutdown(lab):
    first = lab.nodes[0]
    first.write_unit_file(f"{UNIT}.d/no-kill.conf", NO_KILL_DROP_IN)
    start_hanging_check(first)
    # The check's own time limit must not end the process either.
    processes = f"/sys/fs/cgroup{first.property('ControlGroup', UNIT)}/cgroup.procs"
    first.shell(f"kill -STOP $(cat {processes}) && systemctl stop {UNIT}")

    for _ in range(2):
        assert len(run_hourly_check(first)) == 1
        assert count_hanging(first) == 1
    assert get_result(lab) == FAILED

    first.shell(f"kill -KILL $(cat {processes}) || true; rm -r /etc/systemd/system/{UNIT}.d")
    first.run("systemctl", "daemon-reload")
    wait_until(lambda: first.property("LoadState", UNIT) == "not-found", "the unit is gone")
    start_hanging_check(first)
    started_at = time.monotonic()
    first.shut_down()
    assert time.monotonic() - started_at < GUEST_SHUTDOWN_S + PROMPT_S
    assert first.find_ordering_cycles() == []
