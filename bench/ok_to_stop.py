"""Measure the arbitrator's CPU time for `ok-to-stop`, and for a snapshot, with many clusters.

Usage: ``python -m bench.ok_to_stop``
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.crowd import cluster_name
from bench.process import cpu_time_s
from bench.servers import create_thirdvote, running
from bench.worker import run_worker
from thirdvote.control_client import ControlClient

CLUSTERS = 500
MAX_CPU_S = 0.1
COMMANDS = ("ok-to-stop", "snapshot")
TIMES = {"token": 3_000, "timeout": 10_000, "sync_timeout": 30_000}

# The fastest run counts, because heartbeats and other programs only add time.
REPEATS = 5
TIMEOUT_S = 300.0


def time_request(client: ControlClient, pid: int, command: str) -> float:
    before_s = cpu_time_s(pid)
    client.request({"command": command})
    return cpu_time_s(pid) - before_s


async def measure(directory: Path) -> dict[str, float]:
    server = create_thirdvote(directory / "server", tls=False)
    async with running(server), run_worker("crowd", server.port, server.security) as crowd:
        await crowd.call("grow", CLUSTERS, timeout_s=TIMEOUT_S)
        with ControlClient(server.directory / "control", TIMEOUT_S) as client:
            for index in range(CLUSTERS):
                request = {"command": "tell-times", "cluster": cluster_name(index), "times": TIMES}
                client.request(request)
            return {
                command: min(time_request(client, server.pid, command) for _ in range(REPEATS))
                for command in COMMANDS
            }


def main() -> int:
    with TemporaryDirectory() as directory:
        costs_s = asyncio.run(measure(Path(directory)))
    for command, cost_s in costs_s.items():
        print(f"{CLUSTERS} clusters  {command:<12}{cost_s * 1000:6.1f} ms")
    return int(costs_s["ok-to-stop"] >= MAX_CPU_S)


if __name__ == "__main__":
    sys.exit(main())
