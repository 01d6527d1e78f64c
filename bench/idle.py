"""Measure an idle arbitrator that has the dashboard and enrolment enabled.

The results are the memory of all its processes, and the response time of the first SSH connection,
which has to start the enrolment process.
"""

from __future__ import annotations

import asyncio
import time

from bench.process import MIB, combined_bytes, command_line, process_tree, proportional_bytes
from bench.results import QNETD
from bench.run import Run
from bench.scale import REPLY_TIMEOUT_S
from bench.servers import Server, create_server, create_thirdvote, running
from tests.support.ports import free_port

# Metric names.
TOTAL_MEMORY = "memory, idle, all processes"
FIRST_SSH_RESPONSE = "first answer over SSH, while the enrolment does not run"

# The time for all processes to start and to finish their one-time work.
SETTLE_S = 15.0

MAX_LOGGED_COMMAND_CHARS = 80


async def measure(run: Run) -> None:
    """Measure corosync-qnetd, if it is installed, and thirdvote."""
    if QNETD in run.servers:
        await _measure_server(run, create_server(QNETD, run.allocate_path()))
    ports = {option: free_port() for option in ("enroll-ssh", "enroll-https", "dashboard")}
    options = [f"--{option}=127.0.0.1:{port}" for option, port in ports.items()]
    server = create_thirdvote(run.allocate_path(), *options)
    await _measure_server(run, server, ssh_port=ports["enroll-ssh"])


async def _measure_server(run: Run, server: Server, ssh_port: int | None = None) -> None:
    async with running(server):
        await asyncio.sleep(SETTLE_S)
        pids = process_tree(server.pid)
        total_bytes = combined_bytes(pids)
        run.results.add(server.name, TOTAL_MEMORY, total_bytes)
        for pid in pids:
            run.log(
                f"{combined_bytes([pid]) / MIB:.1f} MiB, "
                f"proportional {proportional_bytes(pid) / MIB:.1f} MiB: "
                f"{command_line(pid)[:MAX_LOGGED_COMMAND_CHARS]}"
            )
        run.log(f"{server.name}: {total_bytes / MIB:.1f} MiB in all processes together")

        if ssh_port is not None:
            response_s = await _time_ssh_banner(ssh_port)
            run.results.add(server.name, FIRST_SSH_RESPONSE, response_s)
            run.log(f"{server.name}: {FIRST_SSH_RESPONSE}: {response_s:.2f} s")


async def _time_ssh_banner(port: int) -> float:
    """Return the seconds from connecting until the SSH server's first line arrives."""
    started_at = time.monotonic()
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    async with asyncio.timeout(REPLY_TIMEOUT_S):
        await reader.readline()
    writer.close()
    return time.monotonic() - started_at
