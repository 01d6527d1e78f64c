"""Measures how long a lone Corosync node has no quorum when a slow arbitrator restarts.

A CPU quota on one core imitates the host. With a factor of 12, the arbitrator and its children
together get 1 ms of every 12 ms.
"""

from __future__ import annotations

import argparse
import compileall
import os
import shlex
import sys
import sysconfig
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import thirdvote
from tests.e2e.lab.arbitrator import Arbitrator, QnetdArbitrator, ThirdvoteArbitrator
from tests.e2e.lab.cluster import Cluster, running_cluster
from tests.e2e.lab.requirements import get_nodes_skip_reason
from tests.e2e.lab.settings import Settings

# The smallest quota that the kernel accepts.
QUOTA_US = 1_000

# As in the container: enrolment and the dashboard are on.
OPTIONS = ("--enroll-ssh", "*:2222", "--enroll-https", "*:5443", "--dashboard", "*:5480")

# Several times as long as the slowest restart.
QUORUM_TIMEOUT_S = 240


def compile_bytecode() -> None:
    """Compile thirdvote and its libraries, as every installation does."""
    for directory in (Path(thirdvote.__file__).parent, sysconfig.get_path("purelib")):
        compileall.compile_dir(directory, quiet=2)


@contextmanager
def create_cgroup() -> Iterator[Path]:
    """Yield a new cgroup of the `cpu` controller, with cgroup v1 or v2."""
    version_1 = Path("/sys/fs/cgroup/cpu")
    parent = version_1 if version_1.exists() else version_1.parent
    cgroup = parent / f"thirdvote-slow-{os.getpid()}"
    cgroup.mkdir()
    try:
        yield cgroup
    finally:
        cgroup.rmdir()


def slow_down(cgroup: Path, factor: int) -> None:
    """Set the quota, and a weight with which the cgroup gets all of it on a busy machine."""
    period_us = factor * QUOTA_US
    if (cgroup / "cpu.max").exists():
        values = {"cpu.weight": "2000", "cpu.max": f"{QUOTA_US} {period_us}"}
    else:
        values = {
            "cpu.shares": "20000",
            "cpu.cfs_period_us": str(period_us),
            "cpu.cfs_quota_us": str(QUOTA_US),
        }
    for name, value in values.items():
        (cgroup / name).write_text(value, encoding="ascii")


def build_confinement(cgroup: Path) -> list[str]:
    """Return the prefix that runs a command in the cgroup, on one core."""
    core = max(os.sched_getaffinity(0))
    return ["sh", "-c", f'echo 0 > {cgroup}/cgroup.procs && exec taskset -c {core} "$@"', "sh"]


def restart(cluster: Cluster[Arbitrator], command: list[str]) -> str:
    """Restart the arbitrator. Return how long node 1 had no quorum, and the share of the stop."""
    host, watch = cluster.arbitrator, cluster.watch
    stopping_at = time.monotonic()
    host.stop_server()
    stop_s = time.monotonic() - stopping_at
    host.server = host.start("slow", *command)
    watch.wait(lambda states: not states[1].quorate, QUORUM_TIMEOUT_S, "node 1 loses quorum")
    watch.wait(lambda states: states[1].quorate, QUORUM_TIMEOUT_S, "node 1 has quorum again")
    changes = [change for change in watch.changes(stopping_at) if change.node == 1]
    lost_at = next(change.at for change in changes if not change.state.quorate)
    return f"{changes[-1].at - lost_at:.1f} (stop {stop_s:.1f})"


def measure(label: str, arguments: argparse.Namespace, cgroup: Path, folder: Path) -> None:
    confine = build_confinement(cgroup)
    if label == "corosync-qnetd":
        factory = partial(QnetdArbitrator, server="stock")
        command = [*confine, "corosync-qnetd", "-f"]
    else:
        factory = ThirdvoteArbitrator
        command = [*confine, *shlex.split(label), "serve", *OPTIONS]
    with running_cluster(Settings(timeout_ms=arguments.timeout), 2, factory, folder) as cluster:
        second = cluster.node(2)
        second.stop_qdevice()
        second.corosync.stop()
        cluster.cut_power(second)
        cluster.watch.wait(lambda states: states[1].is_quorate_alone, 60, "node 1 is alone")
        for factor in arguments.factors:
            slow_down(cgroup, factor)
            results = []
            # The first restart is not counted, because it stops a process that was not slow yet.
            uncounted = 1 if factor == arguments.factors[0] else 0
            for _ in range(uncounted + arguments.restarts):
                results.append(restart(cluster, command))
                # Let the children finish starting, so that the next stop is a typical one.
                time.sleep(2 + 0.8 * factor)
            print(f"{label}, {factor}x: {', '.join(results[uncounted:])}", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.slow_host", description=__doc__)
    default_programs = ["corosync-qnetd", f"{sys.executable} -m thirdvote"]
    parser.add_argument("programs", nargs="*", default=default_programs)
    parser.add_argument("--factors", type=int, nargs="+", default=[4, 12, 50])
    parser.add_argument("--restarts", type=int, default=3)
    parser.add_argument("--timeout", type=int, default=2_500, help="quorum.device.timeout")
    arguments = parser.parse_args()
    if reason := get_nodes_skip_reason():
        print(f"error: {reason}", file=sys.stderr)
        return 1
    compile_bytecode()
    print("Seconds without quorum:")
    for label in arguments.programs:
        with create_cgroup() as cgroup, tempfile.TemporaryDirectory() as folder:
            measure(label, arguments, cgroup, Path(folder))
    return 0


if __name__ == "__main__":
    sys.exit(main())
