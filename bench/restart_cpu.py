"""Measures the processor time from the start of a restarted arbitrator to a node's first vote.

Each argument is the `src` directory of a checkout. They take turns, so that the ratio of their
times holds on a busy machine too. The time includes child processes.
"""

from __future__ import annotations

import argparse
import compileall
import os
import socket
import ssl
import statistics
import subprocess
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from bench.process import cpu_time_s, process_tree
from tests.support.ports import free_port
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.arbitrator_process import ArbitratorProcess, ring
from thirdvote.certificates import cluster_certificates
from thirdvote.types import Vote

CLUSTER = "office"

POLL_INTERVAL_S = 0.005


def create_arbitrator(folder: Path, source: Path) -> ArbitratorProcess:
    """Return a stopped arbitrator that has issued a certificate. It runs the code in `source`."""
    compileall.compile_dir(source, quiet=1)
    # As in the container, enrolment and the dashboard are on.
    options = [f"--{name}=127.0.0.1:{free_port()}" for name in ("enroll-https", "dashboard")]
    arbitrator = ArbitratorProcess(folder, *options)
    arbitrator.environment["PYTHONPATH"] = str(source.resolve())
    arbitrator.start()
    arbitrator.stop()
    del arbitrator.environment["NOTIFY_SOCKET"]
    cluster_certificates.sign(arbitrator.data, make_csr(CLUSTER), CLUSTER)
    return arbitrator


def wait_for_port(port: int, process: subprocess.Popen[bytes]) -> None:
    while process.poll() is None:
        with suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)):
            return
        time.sleep(POLL_INTERVAL_S)
    raise RuntimeError(f"the arbitrator exited with status {process.returncode}")


def read_total_cpu_s(pid: int) -> float:
    """Return the processor time of a process and its children, including those that have exited."""
    fields = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rpartition(")")[2].split()
    # These fields are `cutime` and `cstime` in proc(5).
    exited_s = (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
    return exited_s + sum(map(cpu_time_s, process_tree(pid)))


def measure(arbitrator: ArbitratorProcess, context: ssl.SSLContext) -> float:
    """Start the arbitrator, and return its processor time up to the vote."""
    with subprocess.Popen(
        arbitrator.command, env=arbitrator.environment, stderr=subprocess.DEVNULL
    ) as process:
        try:
            wait_for_port(arbitrator.port, process)
            with arbitrator.node() as node:
                node.join(CLUSTER.encode(), 1, context)
                node.send_node_lists(ring(1, 4), configured=(1,), members=(1,))
                while getattr(message := node.receive(), "vote", None) is not Vote.ACK:
                    if message is None:
                        raise RuntimeError("the connection was closed before the vote")
                return read_total_cpu_s(process.pid)
        finally:
            process.terminate()


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.restart_cpu", description=__doc__)
    parser.add_argument("sources", type=Path, nargs="+")
    parser.add_argument("--restarts", type=int, default=9)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        arbitrators = [
            create_arbitrator(Path(folder) / str(index), source)
            for index, source in enumerate(arguments.sources)
        ]
        rounds = [
            [measure(arbitrator, arbitrator.client_context(CLUSTER)) for arbitrator in arbitrators]
            for _ in range(arguments.restarts)
        ]
    medians = [statistics.median(times) for times in zip(*rounds, strict=True)]
    for source, median_s in zip(arguments.sources, medians, strict=True):
        print(f"{source}: {median_s * 1000:.0f} ms, {median_s / medians[0]:.0%} of the first")


if __name__ == "__main__":
    main()
