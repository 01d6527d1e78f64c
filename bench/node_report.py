"""Measure what the nodes' report costs while nothing changes.

Two nodes run a real systemd, Corosync and corosync-qdevice. For the idle day, a copy of the script
reads its uptime from a file, which advances by an hour before each run. Run this as root.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from pathlib import Path

from bench.process import combined_bytes, command_line, process_tree
from tests.e2e.lab.proxmox import ProxmoxLab, ProxmoxNode, proxmox_lab
from tests.support.waiting import poll_until
from thirdvote.node_setup.nodes.node_files import REPORT_SCRIPT, REPORT_SERVICE, REPORT_TIMER

RUNS = 15
MAX_CPU_S = 0.1
# The enrolment process exits after an idle minute.
EXIT_TIMEOUT_S = 180

# Prints the clock ticks of systemd and its children, and of the daemons that answer the script.
TICKS_SCRIPT = """
for pid in 1 $(pidof corosync corosync-qdevice); do cat /proc/$pid/stat; done |
    awk '{ ticks += $14 + $15 + $16 + $17 } END { print ticks }'
"""
TICKS_PER_S = 100


def measure_run(node: ProxmoxNode) -> tuple[float, int]:
    """Return the processor time of an idle run, and the journal lines of all `RUNS`."""
    # In the lab, systemd logs to the console. It opens a new target only at a reload.
    node.shell("systemctl log-target journal; systemctl daemon-reload")
    lines_before = len(node.run("journalctl", "--quiet").splitlines())
    first_ticks = int(node.shell(TICKS_SCRIPT))
    started_at = time.monotonic()
    # systemd allows five starts in ten seconds, and the timer may have used one.
    node.shell(f"for run in $(seq {RUNS}); do systemctl start {REPORT_SERVICE.name}; sleep 3; done")
    duration_s = time.monotonic() - started_at
    second_ticks = int(node.shell(TICKS_SCRIPT))
    lines = len(node.run("journalctl", "--quiet").splitlines()) - lines_before
    time.sleep(duration_s)
    background_ticks = int(node.shell(TICKS_SCRIPT)) - second_ticks
    return (second_ticks - first_ticks - background_ticks) / TICKS_PER_S / RUNS, lines


def find_enrolment(lab: ProxmoxLab) -> set[int]:
    pids = process_tree(lab.arbitrator.server.pid)
    return {pid for pid in pids if "thirdvote.enrolment" in command_line(pid)}


def measure_memory_mib(lab: ProxmoxLab) -> float:
    """Return the arbitrator's memory once the enrolment process has exited."""
    poll_until(lambda: not find_enrolment(lab), "enrolment exits", EXIT_TIMEOUT_S, interval_s=1)
    return combined_bytes(process_tree(lab.arbitrator.server.pid)) / 2**20


def count_starts_in_a_day(lab: ProxmoxLab) -> int:
    """Return how often the first node starts the enrolment process in 25 simulated hours."""
    node = lab.nodes[0]
    node.shell(f"sed s,/proc/uptime,/run/uptime, {REPORT_SCRIPT.path} > /run/fast-report")
    uptime_s = int(node.run("cut", "-d.", "-f1", "/proc/uptime"))
    starts = 0
    for hour in range(1, 26):
        output = node.shell(f"echo {uptime_s + hour * 3600}.0 > /run/uptime; bash /run/fast-report")
        assert not output, output
        if find_enrolment(lab):
            starts += 1
            measure_memory_mib(lab)
    return starts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--suite", default="trixie", help="the nodes' release of Debian")
    suite = parser.parse_args().suite
    with tempfile.TemporaryDirectory() as folder, proxmox_lab(suite, Path(folder)) as lab:
        lab.paste()
        # An open enrolment window would keep the process running.
        lab.arbitrator.thirdvote("enroll", "close")
        for node in lab.nodes:
            node.run("systemctl", "stop", REPORT_TIMER.name)
        cpu_s, lines = measure_run(lab.nodes[0])
        print(
            f"idle run: {cpu_s * 1000:.0f} ms, and {lines} journal lines in {RUNS} runs", flush=True
        )
        before_mib = measure_memory_mib(lab)
        starts = count_starts_in_a_day(lab)
        print(f"idle day: {starts} start of the enrolment process for one node")
        print(f"arbitrator: {before_mib:.1f} MiB before, {measure_memory_mib(lab):.1f} MiB after")
    sys.exit(cpu_s >= MAX_CPU_S or lines > 0 or starts != 1)


if __name__ == "__main__":
    main()
