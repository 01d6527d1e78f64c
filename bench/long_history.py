"""Measure what a long history costs: each page, download and command that reads it, and an alert.

All events are from one cluster's bad cable, and the last one is a minute old. The benchmark fails
if Status, the alert or the dashboard's memory misses its target.

With `--nightly`, it instead compares checkouts on many clusters with nightly shutdowns. They take
turns, so that the ratio of their times holds on a busy machine too.
"""

from __future__ import annotations

import argparse
import asyncio
import compileall
import os
import shutil
import statistics
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from itertools import islice
from pathlib import Path
from unittest.mock import patch
from urllib.parse import quote

from bench.beside import fetch_status
from bench.light_node import LightNode
from bench.nightly_events import CLUSTERS, fill_nightly_histories
from bench.process import MIB, cpu_time_s, peak_resident_bytes
from bench.restart_cpu import read_total_cpu_s
from bench.servers import Server, create_thirdvote, running
from tests.support.ports import free_port
from tests.support.samples.histories import EventScript
from thirdvote.common.history.history_file import DASHBOARD_FILE, HistoryFile
from thirdvote.common.system.formatting import format_iso
from thirdvote.control_client import ControlClient
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.settings import Limits
from thirdvote.dashboard.notify.alerting.missed import REVIEW_DELAYS_S
from thirdvote.dashboard.state.store_file import ReadCursor, StoreFile
from thirdvote.types import LogLevel

COUNTS = (10_000, 100_000, 400_000)

STATUS = "Status"
ALERT = "An alert"
MEMORY = "The dashboard's peak, MiB"
TARGETS = {STATUS: 0.5, ALERT: 0.5, MEMORY: 100.0}

# One failure has eight events, so this gives 39,000 events a day.
FAILURE_INTERVAL_S = 17.7
EVENTS_PER_FAILURE = 8

# The time for the dashboard to store new events, and to review them for missed incidents.
SETTLE_S = 10.0
TIMEOUT_S = 600.0

COMMANDS = (("history",), ("history", "office"), ("history", "--events", "--since", "90d"))


def generate_events(count: int) -> Iterator[LogEvent]:
    """Yield failures and returns of node 2. Each ring has an ID, as in a real history."""
    at = time.time() - 60 - count / EVENTS_PER_FAILURE * FAILURE_INTERVAL_S
    script = EventScript(at)
    for number in range(count // EVENTS_PER_FAILURE - 1):
        at += FAILURE_INTERVAL_S
        for event in script.cut_power(at, 2).start(at + 12, 2).events:
            members = event.details.members
            ring_id = f"1.{8 * number + 4 * len(members):x}"
            reason = Reason(ReasonCode.RING, members, detail=ring_id)
            with_ring = replace(event, details=replace(event.details, reason=reason))
            yield with_ring if event.event == EventKind.CHANGED else event
        script.events.clear()


def fill_histories(data: Path, count: int) -> None:
    """Store `count` events for the dashboard, and as many as the arbitrator keeps for itself."""
    data.mkdir(mode=0o700)
    # One cluster has only a small share of the arbitrator's history, so former ones fill the rest.
    limits = Limits()
    share = list(generate_events(limits.history_per_cluster))
    removal = LogEvent(LogLevel.INFO, EventKind.REMOVED, "removed", at=time.time())
    with closing(HistoryFile(data / "history.db", 2 * count, count)) as history:
        for number in range(1, min(count, limits.history_events) // len(share)):
            history.append(
                [replace(event, cluster=f"site{number}") for event in (*share[1:], removal)]
            )
        last_id = history.append(share) + len(share) - 1

    with closing(StoreFile(data / DASHBOARD_FILE, 2 * count)) as file:
        events = generate_events(count)
        while batch := list(islice(events, 10_000)):
            file.add_events(batch, (), ReadCursor(last_id, time.time()), 0)


def download(url: str) -> None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(url, timeout=TIMEOUT_S) as response:
        while response.read(MIB):
            pass


async def time_command(server: Server, arguments: tuple[str, ...]) -> float:
    """Return the CPU time of a command, including the arbitrator's share."""

    def read_cpu_s() -> float:
        times = os.times()
        return times.children_user + times.children_system + cpu_time_s(server.pid)

    before_s = read_cpu_s()
    command = ["-m", "thirdvote", *arguments, "--control", str(server.directory / "control")]
    process = await asyncio.create_subprocess_exec(
        sys.executable, *command, stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE
    )
    _, errors = await process.communicate()
    assert process.returncode == 0, errors
    return read_cpu_s() - before_s


async def measure(directory: Path, count: int) -> dict[str, float]:
    alerted = asyncio.Event()

    async def on_webhook(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"}")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        writer.close()
        alerted.set()

    webhook_port = free_port()
    address = f"127.0.0.1:{free_port()}"
    options = ["--dashboard", address, "--dashboard-access", "open", "--notify-delay", "5"]
    options += ["--notify", f"json://127.0.0.1:{webhook_port}/"]
    server = create_thirdvote(directory, *options, tls=False)
    fill_histories(directory / "data", count)
    hour_ago = quote(format_iso(time.time() - 3_600))
    oldest_hours = quote(
        format_iso(time.time() - 0.9 * count / EVENTS_PER_FAILURE * FAILURE_INTERVAL_S)
    )
    paths = {
        STATUS: "/clusters/office",
        "History, an hour ago": f"/history?until={hour_ago}",
        "History, the oldest hours": f"/history?until={oldest_hours}",
        "Event log": "/events",
        "Event log, a search without a match": "/events?q=nothing",
        "Event log, warnings": "/events?level=warning",
        "Download CSV": "/events.csv",
        "Download JSON": "/events.json",
    }

    results = {}
    async with await asyncio.start_server(on_webhook, "127.0.0.1", webhook_port), running(server):
        nodes = [
            LightNode(server.port, "office", f"127.{node}.0.2", node, None, ("127.0.0.1",))
            for node in (1, 2)
        ]
        await asyncio.gather(*(node.join(asyncio.Semaphore(), TIMEOUT_S) for node in nodes))
        await asyncio.sleep(3 * SETTLE_S)
        # The first request loads the web server and the templates, whatever the history.
        for path in ("/clusters/office", "/history"):
            await asyncio.to_thread(download, f"http://{address}{path}")
        pid = fetch_status(server)["dashboard"]["pid"]

        alerted.clear()
        before_s = cpu_time_s(pid)
        nodes[1].disconnect()
        await nodes[0].continue_alone()
        await asyncio.wait_for(alerted.wait(), TIMEOUT_S)
        results[ALERT] = cpu_time_s(pid) - before_s
        await asyncio.sleep(SETTLE_S)

        # The failure has made the cached timeline invalid.
        for name, path in paths.items():
            before_s = cpu_time_s(pid)
            await asyncio.to_thread(download, f"http://{address}{path}")
            results[name] = cpu_time_s(pid) - before_s
        for arguments in COMMANDS:
            results[f"`thirdvote {' '.join(arguments)}`"] = await time_command(server, arguments)
        results[MEMORY] = peak_resident_bytes(pid) / MIB
    return results


def name_nodes(server: Server) -> None:
    """Name the nodes, as Proxmox VE clusters do. The arbitrator then rewords each event."""
    names = [{"node": node, "name": f"pve{node}"} for node in (1, 2)]
    with ControlClient(server.directory / "control", TIMEOUT_S) as client:
        for cluster in CLUSTERS:
            client.request({"command": "name-nodes", "cluster": cluster, "names": names})


async def measure_nightly(directory: Path, data: Path) -> dict[str, float]:
    address = f"127.0.0.1:{free_port()}"
    options = ["--dashboard", address, "--dashboard-access", "open"]
    options += ["--notify", f"json://127.0.0.1:{free_port()}/"]
    server = create_thirdvote(directory, *options, tls=False)
    shutil.copytree(data, directory / "data")

    results = {}
    async with running(server):
        nodes = [
            LightNode(server.port, cluster, f"127.{node}.0.{host}", node, None, ("127.0.0.1",))
            for host, cluster in enumerate(CLUSTERS, 2)
            for node in (1, 2)
        ]
        await asyncio.gather(*(node.join(asyncio.Semaphore(), TIMEOUT_S) for node in nodes))
        results["The arbitrator, until all nodes have the vote"] = cpu_time_s(server.pid)
        name_nodes(server)
        await asyncio.sleep(max(REVIEW_DELAYS_S) + 2 * SETTLE_S)
        results["The start"] = read_total_cpu_s(server.pid)
        results["`thirdvote history`"] = await time_command(server, ("history",))

        # The first request loads the web server and the templates, whatever the history.
        await asyncio.to_thread(download, f"http://{address}/events")
        pid = fetch_status(server)["dashboard"]["pid"]
        before_s = cpu_time_s(pid)
        await asyncio.to_thread(download, f"http://{address}/")
        # The bars of the last days are completed in the background.
        await asyncio.sleep(2 * SETTLE_S)
        results["The first list of clusters"] = cpu_time_s(pid) - before_s
    return results


def compare_nightly(directory: Path, sources: list[Path], rounds: int) -> None:
    fill_nightly_histories(directory / "data")
    runs: dict[Path, list[dict[str, float]]] = {source: [] for source in sources}
    for number, source in enumerate(sources * rounds):
        compileall.compile_dir(source, quiet=1)
        with patch.dict(os.environ, PYTHONPATH=str(source.resolve())):
            run = measure_nightly(directory / str(number), directory / "data")
            runs[source].append(asyncio.run(run))

    print("| Median CPU time |", *(f"{source} |" for source in sources))
    print("|---|" + "---:|" * len(sources))
    for name in runs[sources[0]][0]:
        medians = [statistics.median(run[name] for run in runs[source]) for source in sources]
        print(
            f"| {name} |", *(f"{median:.2f} s, {median / medians[0]:.0%} |" for median in medians)
        )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--events", type=int, nargs="+", default=COUNTS)
    parser.add_argument("--nightly", type=Path, nargs="+", metavar="SRC")
    parser.add_argument("--rounds", type=int, default=3, help="for --nightly")
    arguments = parser.parse_args()
    counts = arguments.events
    with tempfile.TemporaryDirectory() as directory:
        if arguments.nightly:
            compare_nightly(Path(directory), arguments.nightly, arguments.rounds)
            return 0
        columns = [asyncio.run(measure(Path(directory, str(count)), count)) for count in counts]
    print("| CPU time, s |", *(f"{count:,} events |" for count in counts))
    print("|---|" + "---:|" * len(counts))
    for name in columns[0]:
        print(f"| {name} |", *(f"{column[name]:.2f} |" for column in columns))
    return int(any(column[name] >= limit for column in columns for name, limit in TARGETS.items()))


if __name__ == "__main__":
    sys.exit(main())
