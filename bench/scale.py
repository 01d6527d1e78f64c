"""Measure latency, CPU time and memory as the number of connected clusters grows."""

from __future__ import annotations

import asyncio

from bench.machine import keep_cpus_awake
from bench.probe import ECHO
from bench.process import cpu_time_s, resident_bytes
from bench.results import QNETD
from bench.run import Run
from bench.servers import Server, create_server, running
from bench.worker import Worker, WorkerTimeoutError, run_worker

# Metric names.
ECHO_CPU_TIME = "CPU time per echo"
MEMORY = "memory"

# The pause between a change of load and the next measurement.
SETTLE_S = 1.0

# The timeout for a reply, in addition to any time that the command is meant to take.
REPLY_TIMEOUT_S = 60.0

# From this load on, corosync-qnetd can be too slow for the timeouts of the plan.
QNETD_OVERLOAD_CLUSTERS = 1_000


def is_known_overload(server: Server, clusters: int) -> bool:
    """Return whether a timeout under this load is a known limit, rather than a fault."""
    return server.name == QNETD and clusters >= QNETD_OVERLOAD_CLUSTERS


async def measure(run: Run) -> None:
    """Measure each server at each of the plan's cluster counts."""
    for name in run.servers:
        server = create_server(name, run.allocate_path())
        async with running(server), run_worker("crowd", server.port, server.security) as crowd:
            await _measure_growing_load(run, server, crowd)


async def _measure_growing_load(run: Run, server: Server, crowd: Worker) -> None:
    for clusters, timeout_s in run.plan.scale_timeouts_s.items():
        try:
            elapsed_s = await crowd.call("grow", clusters - 1, timeout_s=timeout_s)
            run.log(
                f"{server.name}: {clusters:,} clusters, the last of them in after {elapsed_s:.1f} s"
            )
            await sample(run, server, clusters)
        except WorkerTimeoutError as error:
            message = f"{server.name}, {clusters:,} clusters: {error}"
            run.record_failure(message, is_known_limit=is_known_overload(server, clusters))
            return


async def sample(run: Run, server: Server, clusters: int) -> None:
    """Measure a server under its current load. `clusters` includes the probe's own cluster."""
    plan = run.plan
    results = run.results
    await asyncio.sleep(SETTLE_S)
    async with run_worker("probe", server.port, server.security) as probe:
        await probe.call("pair", timeout_s=REPLY_TIMEOUT_S)
        results.add(server.name, MEMORY, resident_bytes(server.pid), clusters)

        with keep_cpus_awake():
            cpu_before_s = cpu_time_s(server.pid)
            timeout_s = plan.echo_limit_s + REPLY_TIMEOUT_S
            echoes = await probe.call(
                "echoes", plan.echo_count, plan.echo_limit_s, timeout_s=timeout_s
            )
            cpu_per_echo_s = (cpu_time_s(server.pid) - cpu_before_s) / len(echoes)
            results.add(server.name, ECHO_CPU_TIME, cpu_per_echo_s, clusters)
            results.add_times(server.name, ECHO, echoes, clusters)
            await probe.call("leave", timeout_s=REPLY_TIMEOUT_S)

            timeout_s = plan.decision_limit_s + REPLY_TIMEOUT_S
            decisions = await probe.call(
                "decisions", plan.decision_count, plan.decision_limit_s, timeout_s=timeout_s
            )
        for metric, times in decisions.items():
            results.add_times(server.name, metric, times, clusters)
