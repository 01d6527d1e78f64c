"""Measure the CPU time of pages, API lists and commands with many clusters.

Usage: ``python -m bench.many_clusters [CLUSTERS...]``
"""

from __future__ import annotations

import asyncio
import resource
import statistics
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

from bench.crowd import cluster_name
from bench.process import command_line, cpu_time_s, process_tree
from bench.servers import Server, create_thirdvote, running
from bench.worker import run_worker
from tests.support.ports import free_port
from thirdvote.dashboard.access.credentials import ensure_token

DEFAULT_CLUSTERS = (50, 500)

PATHS = (
    "/",
    "/?q=no+quorum",
    f"/clusters/{cluster_name(0)}",
    "/settings",
    "/api/v1/clusters?limit=500",
    "/api/v1/certificates",
    "/api/v1/events",
    "/metrics",
)
COMMANDS = ("status", "clusters")

# The median of this many runs hides the first, which compiles templates, and the background work.
REPEATS = 5

# The time for the dashboard to fetch and store all events.
SETTLE_S = 10.0

TIMEOUT_S = 300.0


async def measure(counts: list[int], directory: Path) -> None:
    """Print the median CPU time of each path in the dashboard, and of each command."""
    address = f"127.0.0.1:{free_port()}"
    server = create_thirdvote(directory / "server", "--dashboard", address, tls=False)
    async with running(server), run_worker("crowd", server.port, server.security) as crowd:
        for count in counts:
            await crowd.call("grow", count, timeout_s=TIMEOUT_S)
            # On a busy host, the dashboard lags behind.
            last_url = f"http://{address}/api/v1/clusters/{cluster_name(count - 1)}"
            async with asyncio.timeout(TIMEOUT_S):
                while not _is_found(server, last_url):  # noqa: ASYNC110  # polls another process
                    await asyncio.sleep(1)
            await asyncio.sleep(SETTLE_S)
            for path in PATHS:
                _report(count, path, partial(_time_request, server, f"http://{address}{path}"))
            for command in COMMANDS:
                _report(count, f"thirdvote {command}", partial(_time_command, server, command))


def _report(count: int, name: str, time_once: Callable[[], float]) -> None:
    median_s = statistics.median(time_once() for _ in range(REPEATS))
    print(f"{count:>5} clusters  {name:<30}{median_s * 1_000:6.0f} ms", flush=True)


def _is_found(server: Server, url: str) -> bool:
    try:
        _time_request(server, url)
    except HTTPError:
        return False
    return True


def _time_request(server: Server, url: str) -> float:
    (pid,) = (pid for pid in process_tree(server.pid) if "thirdvote.dashboard" in command_line(pid))
    headers = {"Authorization": f"Bearer {ensure_token(server.directory / 'data')}"}
    before_s = cpu_time_s(pid)
    request = Request(url, headers=headers)
    with build_opener(ProxyHandler({})).open(request, timeout=TIMEOUT_S) as response:
        response.read()
    return cpu_time_s(pid) - before_s


def _time_command(server: Server, command: str) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    arguments = ["-m", "thirdvote", command, "--control", str(server.directory / "control")]
    # The exit status is the arbitrator's health, which does not matter here.
    subprocess.run([sys.executable, *arguments], stdout=subprocess.DEVNULL, check=False)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


if __name__ == "__main__":
    with TemporaryDirectory() as temporary:
        asyncio.run(measure(list(map(int, sys.argv[1:] or DEFAULT_CLUSTERS)), Path(temporary)))
