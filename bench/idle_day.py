"""Measure what the hourly guest check costs the arbitrator on a day on which nothing changes.

The nodes are those of `node_report`, with a stand-in for `pvesh`. The script's uptime advances by
an hour before each run, and the arbitrator's clock is real. Run this as root.
"""

from __future__ import annotations

import json
import re
import sys
import tempfile
import time
from collections import Counter
from functools import partial
from itertools import count
from pathlib import Path
from typing import NamedTuple

from tests.e2e.lab.hourly_check import STATE_PATH, UNIT, get_result, is_idle
from tests.e2e.lab.proxmox import ProxmoxLab, proxmox_lab
from tests.e2e.lab.proxmox_boot import wait_until
from tests.support.samples.guests import make_files, make_resources
from thirdvote.node_setup.nodes.node_files import REPORT_SCRIPT, REPORT_TIMER

HOURS = 24
# After a change, the check waits for one run, starts in the next, and is reported in the third.
WARM_UP_HOURS = 3
# The arbitrator delays its writes by less than this.
WRITE_DELAY_S = 4
# The setup's last writes to the history and the certificate inventory come within this time.
SETUP_WRITES_S = 150
MAX_REPORTS = 2


class Day(NamedTuple):
    # The most reports of one node.
    reports: int
    writes: int


class SimulatedClock:
    """Runs a copy of the script on both nodes, once for each simulated hour."""

    def __init__(self, lab: ProxmoxLab) -> None:
        self._nodes = lab.nodes
        uptime_s = int(lab.nodes[0].run("cut", "-d.", "-f1", "/proc/uptime"))
        self._uptimes_s = count(uptime_s + 3600, 3600)
        for node in lab.nodes:
            node.shell(f"sed s,/proc/uptime,/run/uptime, {REPORT_SCRIPT.path} > /run/fast-report")

    def pass_hour(self) -> list[str]:
        """Return the names of the nodes that have sent a report."""
        uptime_s = next(self._uptimes_s)
        senders = []
        for node in self._nodes:
            output = node.shell(f"echo {uptime_s}.0 > /run/uptime; bash /run/fast-report")
            assert not output, output
            if str(uptime_s) in node.run("grep", "sent_at=", STATE_PATH):
                senders.append(node.name)
        wait_until(partial(is_idle, self._nodes[0]), "the check has ended")
        return senders


def stat_files(lab: ProxmoxLab) -> set[tuple[str, int]]:
    paths = lab.arbitrator.authority.parent.rglob("*")
    return {(path.name, path.stat().st_mtime_ns) for path in paths if path.is_file()}


def measure_day(lab: ProxmoxLab, clock: SimulatedClock, label: str) -> Day:
    """Print a day's figures, and return their totals."""
    for _ in range(WARM_UP_HOURS):
        clock.pass_hour()
    time.sleep(WRITE_DELAY_S)
    reports = Counter[str]()
    writes = Counter[str]()
    before = stat_files(lab)
    for hour in range(HOURS):
        if senders := clock.pass_hour():
            reports.update(senders)
            time.sleep(WRITE_DELAY_S)
        after = stat_files(lab)
        if senders or after != before:
            print(f"  hour {hour}: {senders}, {sorted(name for name, _ in after - before)}")
        writes.update(name for name, _ in after - before)
        before = after
    print(f"{label} {get_result(lab)}: reports {dict(reports)}, writes {dict(writes)}", flush=True)
    return Day(max(reports.values()), writes.total())


def add_ha_guest(lab: ProxmoxLab, pve_directory: Path) -> None:
    # The nodes have neither KVM nor a bridge.
    for name, text in make_files(ct="").items():
        path = pve_directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(re.sub("net0: .*\n", "", text))
    script = f"#!/bin/sh\necho '{json.dumps(make_resources())}'\n"
    lab.nodes[0].run("install", "/dev/stdin", "/usr/bin/pvesh", text=script)


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, proxmox_lab("trixie", Path(folder)) as lab:
        lab.paste()
        lab.arbitrator.thirdvote("enroll", "close")
        for node in lab.nodes:
            node.run("systemctl", "stop", REPORT_TIMER.name)
            wait_until(partial(is_idle, node), "the setup's report and check have ended")
        time.sleep(SETUP_WRITES_S)
        clock = SimulatedClock(lab)
        first = lab.nodes[0]
        days = [measure_day(lab, clock, "no HA")]
        first.run("systemctl", "mask", UNIT)
        days.append(measure_day(lab, clock, "no HA, no check"))
        add_ha_guest(lab, Path(folder) / "shared/pve")
        first.run("systemctl", "unmask", UNIT)
        days.append(measure_day(lab, clock, "one HA guest"))
    no_ha, no_check, with_ha = days
    # Each report starts the enrolment process at most once.
    has_many_starts = any(day.reports > MAX_REPORTS for day in days)
    sys.exit(has_many_starts or no_ha.writes > no_check.writes or with_ha.writes > 0)


if __name__ == "__main__":
    main()
