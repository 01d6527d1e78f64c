"""Compare the wall and processor time of the guest check for 300 guests with that for 30.

The task runs its real shell scripts, but `pvesh`, `zfs` and `ssh` are stand-ins.
"""

from __future__ import annotations

import resource
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from tests.support.fakes.guest_cluster import FakeGuestCluster
from tests.support.samples.guests import make_crowd, run_check
from thirdvote.node_setup.guests.guest_check import format_report
from thirdvote.node_setup.guests.guest_task import check_guests

COUNTS = (30, 300)
MAX_RATIO = 10
# The sizes take turns, and the fastest round of each counts, because other programs only add time.
ROUNDS = 9


def read_cpu_s() -> float:
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


def compare(name: str, jobs: list[Callable[[], object]]) -> float:
    """Print the cost of a job for each of `COUNTS`, and return the ratio of the CPU times."""
    wall_times_s: list[list[float]] = [[] for _ in jobs]
    cpu_times_s: list[list[float]] = [[] for _ in jobs]
    for _ in range(ROUNDS):
        for index, job in enumerate(jobs):
            started_at = time.monotonic()
            before_s = read_cpu_s()
            job()
            cpu_times_s[index].append(read_cpu_s() - before_s)
            wall_times_s[index].append(time.monotonic() - started_at)
    print_ratio(f"{name}, wall time", wall_times_s)
    return print_ratio(f"{name}, CPU time", cpu_times_s)


def print_ratio(name: str, times_s: list[list[float]]) -> float:
    few_s, many_s = map(min, times_s)
    print(f"{name}: {few_s * 1000:.1f} ms and {many_s * 1000:.1f} ms, ratio {many_s / few_s:.1f}")
    return many_s / few_s


def run_task(cluster: FakeGuestCluster) -> None:
    with cluster.activate():
        check_guests(["ssh"], lambda _: None)


def make_unpinned_crowd(count: int) -> dict[str, str]:
    """Return files without HA rules, because the task looks for nothing of a pinned guest."""
    return make_crowd(count) | {"ha/rules.cfg": ""}


def analyse(files: dict[str, str]) -> None:
    format_report(run_check(files))


def main() -> int:
    crowds = [make_crowd(count) for count in COUNTS]
    with tempfile.TemporaryDirectory() as directory:
        clusters = [
            FakeGuestCluster(Path(directory, str(count)), make_unpinned_crowd(count))
            for count in COUNTS
        ]
        for cluster in clusters:
            cluster.report_directory.mkdir()  # The task then takes its locks, and saves its result.
        ratio = compare("the whole task", [partial(run_task, cluster) for cluster in clusters])
    compare("the analysis alone", [partial(analyse, files) for files in crowds])
    return int(ratio > MAX_RATIO)


if __name__ == "__main__":
    sys.exit(main())
