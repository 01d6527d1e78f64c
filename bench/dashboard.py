"""Measure the CPU time of the arbitrator process with and without a dashboard."""

from __future__ import annotations

import asyncio

from bench.beside import fetch_status
from bench.process import cpu_time_s
from bench.run import Run
from bench.scale import REPLY_TIMEOUT_S
from bench.servers import Server, create_thirdvote, running
from bench.worker import run_worker
from tests.support.ports import free_port

# Metric names.
JOIN_PHASE = "all join"
IDLE_PHASE = "idle for a minute"
DISCONNECT_PHASE = "all nodes are lost at once"

# Server names.
WITHOUT_DASHBOARD = "without a dashboard"
WITH_DASHBOARD = "with a dashboard"

# The time for the dashboard to fetch and store all events.
SETTLE_S = 5.0

POLL_INTERVAL_S = 0.5
MINUTE_S = 60.0


async def measure(run: Run) -> None:
    """Measure the CPU time while clusters join, stay idle, and disconnect."""
    addresses = {WITHOUT_DASHBOARD: "off", WITH_DASHBOARD: f"127.0.0.1:{free_port()}"}
    for name, address in addresses.items():
        server = create_thirdvote(run.allocate_path(), "--dashboard", address, name=name)
        async with running(server):
            await asyncio.sleep(SETTLE_S)
            await _measure_phases(run, server)


async def _measure_phases(run: Run, server: Server) -> None:
    clusters = run.plan.dashboard_clusters
    idle_s = run.plan.dashboard_idle_s

    def record_phase(metric: str, cpu_before_s: float, factor: float = 1.0) -> float:
        """Record the CPU time of a phase, and return the baseline for the next one."""
        cpu_now_s = cpu_time_s(server.pid)
        run.results.add(server.name, metric, (cpu_now_s - cpu_before_s) * factor, clusters)
        return cpu_now_s

    async with run_worker("crowd", server.port, server.security) as crowd:
        baseline_s = cpu_time_s(server.pid)
        await crowd.call("grow", clusters, timeout_s=run.plan.grow_timeout_s)
        await asyncio.sleep(SETTLE_S)
        baseline_s = record_phase(JOIN_PHASE, baseline_s)
        await asyncio.sleep(idle_s)
        baseline_s = record_phase(IDLE_PHASE, baseline_s, factor=MINUTE_S / idle_s)

    # Leaving the block has killed the crowd, which drops all connections at once.
    async with asyncio.timeout(REPLY_TIMEOUT_S):
        while fetch_status(server)["connections"]:  # noqa: ASYNC110  # polls another process
            await asyncio.sleep(POLL_INTERVAL_S)
    await asyncio.sleep(SETTLE_S)
    record_phase(DISCONNECT_PHASE, baseline_s)
    run.log(f"the arbitrator {server.name}: done")
