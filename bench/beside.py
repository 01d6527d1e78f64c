"""Measure whether the arbitrator's other processes, or a blocked log, slow down its votes."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench.flood import POLLING_CLIENTS, STREAMING_CLIENTS
from bench.run import Run
from bench.scale import REPLY_TIMEOUT_S, sample
from bench.servers import Server, create_thirdvote, running
from bench.worker import run_worker
from tests.support.ports import free_port
from thirdvote.control_client import ControlClient
from thirdvote.dashboard.access.credentials import ensure_token

# The time for a new process to start and to send its initial requests.
SETTLE_S = 3.0

KILL_INTERVAL_S = 0.5

# Takes the server and the dashboard's port, and disturbs the dashboard for the length of a block.
Disturbance = Callable[[Server, int], AbstractAsyncContextManager[None]]


def fetch_status(server: Server) -> dict[str, Any]:
    """Request the status of a thirdvote server through its control socket."""
    with ControlClient(server.directory / "control", REPLY_TIMEOUT_S) as client:
        status: dict[str, Any] = client.request({"command": "status"})["status"]
        return status


def _fetch_dashboard_pid(server: Server) -> int | None:
    """Return the dashboard's process ID, or None while it is being restarted."""
    dashboard = fetch_status(server)["dashboard"]
    return None if dashboard is None else dashboard["pid"]


@asynccontextmanager
async def _no_disturbance(server: Server, port: int) -> AsyncIterator[None]:
    yield


@asynccontextmanager
async def _suspend_dashboard(server: Server, port: int) -> AsyncIterator[None]:
    pid = _fetch_dashboard_pid(server)
    assert pid is not None
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@asynccontextmanager
async def _kill_dashboard_repeatedly(server: Server, port: int) -> AsyncIterator[None]:
    async def kill_forever() -> None:
        while True:
            if (pid := _fetch_dashboard_pid(server)) is not None:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            await asyncio.sleep(KILL_INTERVAL_S)

    task = asyncio.create_task(kill_forever())
    try:
        yield
    finally:
        task.cancel()


@asynccontextmanager
async def _flood_dashboard(server: Server, port: int) -> AsyncIterator[None]:
    token = ensure_token(server.directory / "data")
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "bench.flood", str(port), token
    )
    try:
        await asyncio.sleep(SETTLE_S)
        yield
    finally:
        process.kill()
        await process.wait()


@contextmanager
def _unread_pipe(path: Path) -> Iterator[None]:
    """Create a named pipe that is open for reading, but is never read."""
    os.mkfifo(path)
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        yield
    finally:
        os.close(reader)


@dataclass(frozen=True, slots=True)
class Scenario:
    """A configuration of the arbitrator, and what happens to it during the measurement."""

    name: str
    # Options of `thirdvote serve`, in which "{port}" is replaced with a free port.
    options: tuple[str, ...] = ()
    disturbance: Disturbance = _no_disturbance
    is_log_blocked: bool = False


DASHBOARD_OPTIONS = ("--dashboard", "127.0.0.1:{port}")
DEBUG_OPTIONS = ("--log-level", "debug")

SCENARIOS = (
    Scenario("the arbitrator alone"),
    Scenario("log level `warning`", ("--log-level", "warning")),
    Scenario("log level `debug`", DEBUG_OPTIONS),
    Scenario("log level `debug`, with a blocked log", DEBUG_OPTIONS, is_log_blocked=True),
    Scenario("enrolment is on", ("--enroll-ssh", "127.0.0.1:{port}")),
    Scenario("the dashboard is on", DASHBOARD_OPTIONS),
    Scenario("the dashboard is suspended", DASHBOARD_OPTIONS, _suspend_dashboard),
    Scenario(
        f"the dashboard is killed every {KILL_INTERVAL_S} s",
        DASHBOARD_OPTIONS,
        _kill_dashboard_repeatedly,
    ),
    Scenario(
        f"the dashboard has {STREAMING_CLIENTS} streaming clients, "
        f"and {POLLING_CLIENTS} that poll continuously",
        DASHBOARD_OPTIONS,
        _flood_dashboard,
    ),
)


async def measure(run: Run) -> None:
    """Measure each scenario with `--handover stock`, which never delays a vote on purpose."""
    clusters = run.plan.beside_clusters
    for scenario in SCENARIOS:
        port = free_port()
        options = [option.format(port=port) for option in scenario.options]
        server = create_thirdvote(
            run.allocate_path(), "--handover", "stock", *options, name=scenario.name
        )
        log_path = server.directory / "log"
        with _unread_pipe(log_path) if scenario.is_log_blocked else nullcontext():
            async with running(server), run_worker("crowd", server.port, server.security) as crowd:
                await crowd.call("grow", clusters - 1, timeout_s=run.plan.grow_timeout_s)
                await asyncio.sleep(SETTLE_S)
                async with scenario.disturbance(server, port):
                    await sample(run, server, clusters)
        run.log(f"beside the arbitrator: {scenario.name}: done")
