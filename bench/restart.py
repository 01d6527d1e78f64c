"""Measure the start time, and a restart after which many clusters reconnect at once."""

from __future__ import annotations

import time
from contextlib import closing

from bench.run import Run
from bench.scale import REPLY_TIMEOUT_S, is_known_overload
from bench.servers import Server, create_server, running
from bench.worker import Worker, WorkerTimeoutError, run_worker
from tests.support.fakes.systemd import FakeSystemd

# Metric names.
START_TIME = "start"
TOTAL_RECOVERY = "time until all votes are back"
DEGRADED_RECOVERY = "vote back, one node up"
HEALTHY_RECOVERY = "vote back, both nodes up"
ECHO_DURING_RECOVERY = "echo while the nodes reconnect"

# The key of each metric in the result of `Crowd.wait_for_votes`.
CROWD_KEYS = {DEGRADED_RECOVERY: "degraded", HEALTHY_RECOVERY: "whole"}

ECHO_INTERVAL_S = 0.01


async def measure(run: Run) -> None:
    """Measure how long nodes wait for their vote after each server is restarted."""
    for name in run.servers:
        with closing(FakeSystemd(run.allocate_path())) as manager:
            server = create_server(name, run.allocate_path())
            server.manager = manager
            async with running(server), run_worker("crowd", server.port, server.security) as crowd:
                try:
                    await _measure_restart(run, server, crowd)
                except WorkerTimeoutError as error:
                    run.record_failure(
                        f"{name}, a restart with {run.plan.restart_clusters:,} clusters: {error}"
                    )


async def _measure_restart(run: Run, server: Server, crowd: Worker) -> None:
    plan = run.plan
    await crowd.call("grow", plan.restart_clusters, timeout_s=plan.grow_timeout_s)
    await crowd.call("degrade", plan.restart_degraded_clusters, timeout_s=REPLY_TIMEOUT_S)
    await server.stop()
    await crowd.call("lost", timeout_s=REPLY_TIMEOUT_S)

    started_at = time.monotonic()
    await server.spawn()
    async with run_worker("probe", server.port, server.security) as probe:
        probe.send_command("watch", ECHO_INTERVAL_S)
        timestamps = await crowd.call(
            "back", plan.restart_timeout_s, timeout_s=plan.restart_timeout_s + REPLY_TIMEOUT_S
        )
        maxima = []
        for metric, key in CROWD_KEYS.items():
            times = [None if at is None else at - started_at for at in timestamps[key]]
            maxima.append(_record_recovery(run, server, metric, times))
        run.results.add(server.name, TOTAL_RECOVERY, max(maxima), plan.restart_clusters)
        run.log(f"{server.name}: all back {max(maxima):.1f} s after a restart")

        # The next command ends "watch", which then prints its result.
        probe.send_command("leave")
        echoes = await probe.read_result("watch", REPLY_TIMEOUT_S)
        run.results.add_times(server.name, ECHO_DURING_RECOVERY, echoes, plan.restart_clusters)


def _record_recovery(run: Run, server: Server, metric: str, times: list[float | None]) -> float:
    """Record the nodes' recovery times, and return the longest.

    A node that timed out (None) counts as recovering at the timeout, so the true time is worse.
    """
    timeout_s = run.plan.restart_timeout_s
    if timeout_count := times.count(None):
        run.record_failure(
            f"{server.name}: {metric}: {timeout_count:,} of {len(times):,} were not back "
            f"{timeout_s:.0f} s after a restart",
            is_known_limit=is_known_overload(server, run.plan.restart_clusters),
        )
    capped_times = [timeout_s if seconds is None else seconds for seconds in times]
    run.results.add_times(server.name, metric, capped_times, run.plan.restart_clusters)
    run.results.add_curve(server.name, metric, times)
    return max(capped_times)


async def measure_start(run: Run) -> None:
    """Measure how long each server takes to start with an existing data directory."""
    for name in run.servers:
        server = create_server(name, run.allocate_path())
        times = []
        try:
            for _ in range(run.plan.start_count + 1):
                times.append(await server.start())
                await server.stop()
        finally:
            await server.stop()
        # The first start does not count, because it creates the data directory.
        run.results.add_times(name, START_TIME, times[1:])
