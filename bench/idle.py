"""Measure the memory of an idle arbitrator, alone and with the dashboard and enrolment enabled.

The first HTTP request loads the dashboard's web server, and the first SSH connection starts the
enrolment process. The memory is measured again after each, as is the SSH response time, and after
a series of logins. The peak is measured last, while a command runs as well.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection
from urllib.parse import urlencode

from bench import scale
from bench.image import get_thirdvote_command
from bench.process import (
    MIB,
    combined_bytes,
    command_line,
    process_tree,
    proportional_bytes,
    resident_bytes,
)
from bench.results import QNETD
from bench.run import Run
from bench.servers import BenchError, Server, create_server, create_thirdvote, running
from tests.support.ports import free_port
from thirdvote.dashboard.access import credentials

# Metric names.
IDLE_MEMORY = "memory, idle"
IDLE_PROPORTIONAL_MEMORY = "memory, idle, proportional"
TOTAL_MEMORY = "memory, idle, all processes"
TOTAL_MEMORY_WITH_WEB_SERVER = "memory, all processes, dashboard in use"
TOTAL_MEMORY_AFTER_LOGINS = "memory, all processes, after twenty logins"
TOTAL_MEMORY_WITH_ENROLMENT = "memory, all processes, dashboard and enrolment in use"
PEAK_MEMORY = "memory, all processes, dashboard and enrolment in use, peak during a command"
FIRST_SSH_RESPONSE = "first SSH response, which starts the enrolment process"

# The time for all processes to start and to finish their one-time work.
SETTLE_S = 15.0

LOGINS = 20
PASSWORD = "only for the benchmark"

# A command runs for about half a second, so this gives several samples.
PEAK_POLL_INTERVAL_S = 0.01

MAX_LOGGED_COMMAND_CHARS = 80


async def measure(run: Run) -> None:
    """Measure corosync-qnetd, if it is installed, and thirdvote."""
    for name in run.servers:
        async with running(create_server(name, run.allocate_path())) as server:
            await asyncio.sleep(scale.SETTLE_S)
            run.results.add(name, IDLE_MEMORY, resident_bytes(server.pid))
            run.results.add(name, IDLE_PROPORTIONAL_MEMORY, proportional_bytes(server.pid))

    if QNETD in run.servers:
        async with running(create_server(QNETD, run.allocate_path())) as server:
            await _record_total_memory(run, server, TOTAL_MEMORY, SETTLE_S)
    await _measure_all_processes(run)


async def _measure_all_processes(run: Run) -> None:
    ports = {option: free_port() for option in ("enroll-ssh", "enroll-https", "dashboard")}
    options = [f"--{option}=127.0.0.1:{port}" for option, port in ports.items()]
    async with running(create_thirdvote(run.allocate_path(), *options)) as server:
        await _record_total_memory(run, server, TOTAL_MEMORY, SETTLE_S)

        await _request_login_page(ports["dashboard"])
        await _record_total_memory(run, server, TOTAL_MEMORY_WITH_WEB_SERVER, scale.SETTLE_S)

        credentials.set_password(server.directory / "data", PASSWORD)
        for number in range(1, LOGINS + 1):
            # The dashboard limits the logins from each address.
            await asyncio.to_thread(_log_in, ports["dashboard"], f"127.0.0.{number}")
        await _record_total_memory(run, server, TOTAL_MEMORY_AFTER_LOGINS, scale.SETTLE_S)

        response_s = await _time_ssh_banner(ports["enroll-ssh"])
        run.results.add(server.name, FIRST_SSH_RESPONSE, response_s)
        run.log(f"{server.name}: {FIRST_SSH_RESPONSE}: {response_s:.2f} s")
        await _record_total_memory(run, server, TOTAL_MEMORY_WITH_ENROLMENT, scale.SETTLE_S)

        peak_bytes = await measure_peak_during_command(server)
        run.results.add(server.name, PEAK_MEMORY, peak_bytes)
        run.log(f"{server.name}: {PEAK_MEMORY}: {peak_bytes / MIB:.1f} MiB")


async def measure_peak_during_command(server: Server) -> float:
    """Run `thirdvote clusters`, and return the peak memory of it and the server's processes."""
    arguments = ["clusters", "--control", str(server.directory / "control")]
    command = await asyncio.create_subprocess_exec(
        *get_thirdvote_command(), *arguments, stdout=asyncio.subprocess.DEVNULL
    )
    peak_bytes = 0.0
    while command.returncode is None:
        with suppress(OSError):  # the command may have just exited
            peak_bytes = max(peak_bytes, combined_bytes([*process_tree(server.pid), command.pid]))
        await asyncio.sleep(PEAK_POLL_INTERVAL_S)
    if command.returncode:
        raise BenchError(f"`thirdvote clusters` exited with status {command.returncode}")
    return peak_bytes


async def _record_total_memory(run: Run, server: Server, metric: str, settle_s: float) -> None:
    await asyncio.sleep(settle_s)
    pids = process_tree(server.pid)
    total_bytes = combined_bytes(pids)
    run.results.add(server.name, metric, total_bytes)
    for pid in pids:
        run.log(
            f"{combined_bytes([pid]) / MIB:.1f} MiB, "
            f"proportional {proportional_bytes(pid) / MIB:.1f} MiB: "
            f"{command_line(pid)[:MAX_LOGGED_COMMAND_CHARS]}"
        )
    run.log(f"{server.name}: {metric}: {total_bytes / MIB:.1f} MiB")


async def _request_login_page(port: int) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    request = f"GET /login HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\n\r\n"
    writer.write(request.encode())
    async with asyncio.timeout(scale.REPLY_TIMEOUT_S):
        response = await reader.read()
    writer.close()
    if not response.startswith(b"HTTP/"):
        raise BenchError("the dashboard did not respond")


def _log_in(port: int, source: str) -> None:
    headers = {"Content-Type": "application/x-www-form-urlencoded"}
    connection = HTTPConnection("127.0.0.1", port, scale.REPLY_TIMEOUT_S, (source, 0))
    with closing(connection):
        connection.request("POST", "/login", urlencode({"password": PASSWORD}), headers)
        status = connection.getresponse().status
    if status != HTTPStatus.SEE_OTHER:
        raise BenchError(f"the login failed with status {status}")


async def _time_ssh_banner(port: int) -> float:
    """Return the seconds from connecting until the SSH server's first line arrives."""
    started_at = time.monotonic()
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    async with asyncio.timeout(scale.REPLY_TIMEOUT_S):
        await reader.readline()
    writer.close()
    return time.monotonic() - started_at
