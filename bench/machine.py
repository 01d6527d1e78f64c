"""Describe the machine that a benchmark runs on, and measure its baseline latency."""

from __future__ import annotations

import os
import platform
import shlex
import shutil
import socket
import ssl
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path

from bench.process import KIB
from thirdvote import __version__

GIB = 1 << 30

INVOCATION_FIELDS = ("command", "version", "date", "machine", "system")

# While this file is open, the kernel limits the CPUs' wake-up latency to the value written to it.
CPU_LATENCY_PATH = "/dev/cpu_dma_latency"

ROUND_TRIP_COUNT = 1_000
ROUND_TRIP_MESSAGE = bytes(20)

# The same pause as between the probe's echoes, because an idle virtual CPU is slow to wake up.
ROUND_TRIP_INTERVAL_S = 0.001


def describe_environment(command: str, directory: Path) -> dict[str, str]:
    """Describe a run's date, hardware and software. `directory` is on the servers' disk."""
    cpu_model = _read_field(Path("/proc/cpuinfo"), "model name")
    memory_kib = int(_read_field(Path("/proc/meminfo"), "MemTotal").split()[0])
    memory_gib = memory_kib * KIB / GIB
    disk = _describe_file_system(directory)
    distribution = platform.freedesktop_os_release().get("PRETTY_NAME", "?")
    openssl = " ".join(ssl.OPENSSL_VERSION.split()[:2])
    return {
        "version": __version__,
        "date": f"{datetime.now(UTC):%Y-%m-%d}",
        "command": f"`{command}`",
        "machine": f"{os.cpu_count()} cores of {cpu_model}, {memory_gib:.0f} GiB; {disk}",
        "system": f"{distribution}, Linux {platform.release()}",
        "thirdvote": f"Python {platform.python_version()}, {openssl}, {_describe_uvloop()}",
        "corosync-qnetd": _query_qnetd_version(),
    }


def describe_invocation(module: str) -> str:
    """Return a line with this process's command (without `--write`), version, date and machine."""
    arguments = [argument for argument in sys.argv[1:] if argument != "--write"]
    details = describe_environment(shlex.join(["python", "-m", module, *arguments]), Path("/"))
    return format_invocation(details)


def format_invocation(details: Mapping[str, str]) -> str:
    """Join the `INVOCATION_FIELDS` of a result of `describe_environment`."""
    command, *conditions = (details[name] for name in INVOCATION_FIELDS)
    return f"{command}, thirdvote {', '.join(conditions)}"


def extract_version(invocation: str) -> str:
    """Return thirdvote's version in a line from `describe_invocation`."""
    _, _, details = invocation.partition("`, thirdvote ")
    return details.partition(",")[0]


def extract_command(invocation: str) -> str:
    """Return the quoted command in a line from `describe_invocation`."""
    command, _, _ = invocation.partition("`, ")
    return f"{command}`"


@contextmanager
def keep_cpus_awake() -> Iterator[bool]:
    """Keep the CPUs from sleeping, and yield whether that was possible. It requires root.

    A virtual CPU takes longer to wake up than a server takes to reply.
    """
    try:
        descriptor = os.open(CPU_LATENCY_PATH, os.O_WRONLY)
    except OSError:
        yield False
        return
    try:
        os.write(descriptor, bytes(4))  # a 32-bit zero, which allows no latency
        yield True
    finally:
        os.close(descriptor)


def measure_loopback_round_trip_s() -> float:
    """Return the median round-trip time to a trivial echo server, which no real server can beat."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        child_pid = os.fork()
        if child_pid == 0:
            _serve_echoes_and_exit(server)
        with socket.create_connection(server.getsockname()) as client:
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            median_s = statistics.median(_time_round_trip(client) for _ in range(ROUND_TRIP_COUNT))
    os.waitpid(child_pid, 0)
    return median_s


def _time_round_trip(client: socket.socket) -> float:
    time.sleep(ROUND_TRIP_INTERVAL_S)
    started_at = time.perf_counter()
    client.sendall(ROUND_TRIP_MESSAGE)
    client.recv(len(ROUND_TRIP_MESSAGE))
    return time.perf_counter() - started_at


def _serve_echoes_and_exit(server: socket.socket) -> None:
    try:
        connection, _ = server.accept()
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := connection.recv(len(ROUND_TRIP_MESSAGE)):
            connection.sendall(data)
    finally:
        os._exit(0)


def _read_field(path: Path, name: str) -> str:
    for line in path.read_text(encoding="utf-8").splitlines():
        key, _, value = line.partition(":")
        if key.strip() == name:
            return value.strip()
    return "unknown"


def _describe_file_system(directory: Path) -> str:
    """Return the type and device of the innermost mount that contains the directory."""
    mounts = []
    for line in Path("/proc/mounts").read_text(encoding="utf-8").splitlines():
        device, mount_point, file_system = line.split()[:3]
        if directory.is_relative_to(mount_point):
            mounts.append((mount_point, f"{file_system} on {device}"))
    _, description = max(mounts, key=lambda mount: len(mount[0]))
    return description


def _describe_uvloop() -> str:
    try:
        return f"uvloop {version('uvloop')}"
    except PackageNotFoundError:
        return "no uvloop"


def _query_qnetd_version() -> str:
    """Query the package manager, because corosync-qnetd does not print its version."""
    if shutil.which("dpkg-query") is None:
        return "unknown"
    command = ["dpkg-query", "-W", "-f", "${Version}", "corosync-qnetd"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    return result.stdout or "not installed"
