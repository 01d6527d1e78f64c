"""Faults on the arbitrator's host: disk, clock, resource limits and stalled processes.

Each fault takes the harness and a duration, and returns a summary for the table. `FAULTS` pairs it
with the setup that it needs.
"""

from __future__ import annotations

import asyncio
import os
import resource
import shlex
import signal
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path

from tests.stress.abuse import unauthenticated
from tests.stress.abuse.bystanders import HEARTBEAT_MS, NODE_IDS, tls_context
from tests.stress.abuse.harness import (
    POLL_INTERVAL_S,
    Harness,
    count_descriptors,
    memory_kib,
    running_harness,
)
from tests.stress.abuse.local import STATUS, await_control_socket, crowd
from tests.support.fakes.nodes import ArbitratorAddress, FakeNode, FakeNodeError
from tests.support.ports import free_port
from tests.support.rights import CAN_MOUNT
from tests.support.samples.ledgers import mount_tmpfs
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.arbitrator.network.listener import MEMORY_RESERVE_BYTES
from thirdvote.common.history.history_file import HistoryFile
from thirdvote.core.model.events import LogEvent
from thirdvote.types import ClusterName, LogLevel, NodeId, RingId, Vote

# The size of the data directory's own file system: enough for certificates, ledger and history.
DISK_SIZE = "24m"

# The layout of `struct trouble` in trouble.c.
FAULT_SETTINGS = struct.Struct("=qq")

FSYNC_MS = 700
DAY_S = 86_400
# Wall clock offsets: before all certificates are valid, after all have expired, and smaller ones.
JUMPS_S = (-50 * 365 * DAY_S, 15 * 365 * DAY_S, -DAY_S, 3_600)

JUMP_INTERVAL_S = 0.05

STALL_S = 0.8

# SS_CONNECTED from linux/net.h, as it appears in /proc/net/unix.
CONNECTED = "03"

# A connection that lasts this long is the dashboard's subscription, not a single request.
MIN_SUBSCRIPTION_S = 0.5

# The number of events in the history when the arbitrator starts.
HISTORY_EVENTS = 20_000

# Shortens the waits of clusters whose vote moves or that have to reconnect.
SHORT_HEARTBEAT_MS = 1_000

# The longest time from a ring change until Corosync has polled the daemon: half of
# quorum.device.timeout, plus a margin.
POLL_DELAY_S = 0.3 + SHORT_HEARTBEAT_MS * 1.25 / 2_000

# The ring of node 1 after it has lost node 2.
LONE_RING = RingId(NodeId(1), 5)

WAITING_NODES = 20

_numbers = count(1)

Fault = Callable[[Harness, float], object]


class FaultInjector:
    """Fakes a slow disk and a wrong clock for the arbitrator in a directory; see trouble.c."""

    def __init__(self, directory):
        self._library = directory / "trouble.so"
        self._path = directory / "trouble"

    def prepare(self):
        """Compile the library, and return the command prefix that preloads it."""
        source = Path(__file__).with_suffix("").with_name("trouble.c")
        subprocess.run(
            ["cc", "-O2", "-shared", "-fPIC", "-o", str(self._library), str(source)], check=True
        )
        self.inject()
        return ("env", f"LD_PRELOAD={self._library}", f"TROUBLE={self._path}")

    def inject(self, fsync_ms=0, clock_s=0):
        """Set the extra delay of each fsync, and the offset of the wall clock."""
        with self._path.open("r+b" if self._path.exists() else "wb") as file:
            file.write(FAULT_SETTINGS.pack(fsync_ms, clock_s))


@contextmanager
def with_fault_injection(directory):
    """Start an arbitrator with fault injection, a long history and, as root, its own disk."""
    with ExitStack() as stack:
        data = directory / "data"
        data.mkdir()
        if CAN_MOUNT:
            stack.enter_context(mount_tmpfs(data, DISK_SIZE))
        history = HistoryFile(data / "history.db", HISTORY_EVENTS, HISTORY_EVENTS)
        history.append(
            [LogEvent(LogLevel.INFO, "started", "a long time ago", at=time.time())] * HISTORY_EVENTS
        )
        history.close()
        yield stack.enter_context(
            running_harness(directory, prefix=FaultInjector(directory).prepare())
        )


@contextmanager
def with_dashboard(directory):
    """Start an arbitrator with a dashboard."""
    with running_harness(directory, "--dashboard", f"127.0.0.1:{free_port()}") as harness:
        await_dashboard(harness, set())
        yield harness


@contextmanager
def with_unread_log(directory):
    """Start an arbitrator whose debug log goes to a pipe that is never read."""
    log = directory / "log"
    os.mkfifo(log)
    reader = os.open(log, os.O_RDWR)
    try:
        with running_harness(
            directory,
            "--log-level",
            "debug",
            prefix=("sh", "-c", f'exec "$@" 2>{shlex.quote(str(log))}', "sh"),
        ) as harness:
            yield harness
    finally:
        os.close(reader)


def get_dashboard_pid(harness):
    """Return the dashboard's process ID, or None if it is not running."""
    pid: int | None = harness.arbitrator.status()["dashboard"]["pid"]
    return pid


def await_dashboard(harness, killed):
    """Wait until a dashboard that is not in `killed` has a lasting control connection."""
    while get_dashboard_pid(harness) in {None, *killed}:
        time.sleep(POLL_INTERVAL_S)
    before = local_connections(harness)
    time.sleep(MIN_SUBSCRIPTION_S)
    while not before & (now := local_connections(harness)):
        before = now
        time.sleep(MIN_SUBSCRIPTION_S)


def local_connections(harness):
    """Return the inodes of the connections to the arbitrator's control socket."""
    rows = [
        text.split() for text in Path("/proc/net/unix").read_text(encoding="utf-8").splitlines()
    ]
    return {
        fields[6]
        for fields in rows
        if fields[5] == CONNECTED and fields[7:] == [str(harness.arbitrator.control_path)]
    }


def get_injector(harness):
    """Return the fault injector of the harness's arbitrator."""
    return FaultInjector(harness.arbitrator.data.parent)


async def _time_new_vote(harness, split, heartbeat_ms):
    # Use a new name, because a known cluster might not need a new ledger record.
    cluster = f"newcomer-{next(_numbers)}"
    server_address = ArbitratorAddress(
        "127.0.0.1",
        harness.arbitrator.port,
        tls_context(harness.authority, harness.certificate(cluster)),
    )
    nodes = [
        FakeNode(ClusterName(cluster.encode()), node_id, NODE_IDS, server_address, heartbeat_ms)
        for node_id in NODE_IDS
    ]
    loop = asyncio.get_running_loop()
    started_at = loop.time()
    try:
        for node in nodes:
            await node.power_on()
        for node in nodes:
            await node.wait_for(Vote.ACK, WAIT_TIMEOUT_S)
        if split is not None:
            started_at = loop.time()
            split.set()
            nodes[0].enter_ring(LONE_RING, 1)

            def current_ring():
                return harness.arbitrator.clusters()[cluster]["nodes"][0]["ring_id"]

            # The arbitrator is another process, so there is no event to wait for.
            while current_ring() != str(LONE_RING):  # noqa: ASYNC110
                await asyncio.sleep(POLL_INTERVAL_S)
            nodes[1].leave()
            await nodes[0].wait_for(Vote.ACK, WAIT_TIMEOUT_S)
        return loop.time() - started_at
    finally:
        for node in nodes:
            node.leave()


def time_new_vote(harness, split=None, heartbeat_ms=HEARTBEAT_MS):
    """Connect a new cluster, and return the seconds until it has the vote.

    If the event `split` is given, set it, split the cluster and stop node 2. The result is then the
    time from the split until node 1 has the vote alone.
    """
    return asyncio.run(_time_new_vote(harness, split, heartbeat_ms))


def time_vote_with_retries(harness):
    """Return the seconds until a new cluster has the vote, retrying if it is rejected."""
    started_at = time.monotonic()
    while True:
        try:
            time_new_vote(harness, heartbeat_ms=SHORT_HEARTBEAT_MS)
        except (FakeNodeError, OSError):
            assert time.monotonic() < started_at + WAIT_TIMEOUT_S
        else:
            return time.monotonic() - started_at


def slow_disk(harness, seconds):
    """Delay each fsync, and check that each new vote waits for its ledger record."""
    get_injector(harness).inject(fsync_ms=FSYNC_MS)
    deadline = time.monotonic() + seconds
    try:
        waits = [time_new_vote(harness)]
        while time.monotonic() < deadline:
            waits.append(time_new_vote(harness))
    finally:
        get_injector(harness).inject()
    assert min(waits) >= FSYNC_MS / 1_000, "a vote left before its record was on the disk"
    return (
        f"each fsync takes {FSYNC_MS} ms more, "
        f"{len(waits)} new votes came after at most {max(waits):.1f} s"
    )


def full_disk(harness, seconds):
    """Fill the disk while a new cluster connects.

    The arbitrator votes from memory. tests/e2e/test_ledger_votes.py checks the records.
    """
    assert harness.arbitrator.data.is_mount(), "it would be the disk of this machine"
    filler = harness.arbitrator.data / "filler"
    with ThreadPoolExecutor(1) as executor:
        try:
            with filler.open("wb", buffering=0) as file:
                fill(file)
                vote = executor.submit(time_new_vote, harness)
                deadline = time.monotonic() + seconds
                while time.monotonic() < deadline:
                    time.sleep(POLL_INTERVAL_S)
                    fill(file)  # Take any space that has been freed since.
        finally:
            filler.unlink()
        waited = vote.result()
    return f"no room for {seconds:.0f} s, a new vote came after {waited:.1f} s"


def fill(file):
    """Write until the disk is full."""
    with suppress(OSError):
        while file.write(bytes(4_096)):
            pass


def wall_clock(harness, seconds):
    """Make the wall clock jump during a handover, which must not shorten the wait.

    A node whose daemon exits after a split may be quorate until Corosync polls for its vote.
    """
    jumps = 0
    split = threading.Event()
    with ThreadPoolExecutor(1) as executor:
        vote = executor.submit(time_new_vote, harness, split, SHORT_HEARTBEAT_MS)
        assert split.wait(WAIT_TIMEOUT_S), vote.exception()
        deadline = time.monotonic() + seconds
        try:
            while not vote.done() or time.monotonic() < deadline:
                get_injector(harness).inject(clock_s=JUMPS_S[jumps % len(JUMPS_S)])
                jumps += 1
                time.sleep(JUMP_INTERVAL_S)
        finally:
            get_injector(harness).inject()
    assert vote.result() > POLL_DELAY_S, "the node that has ended could still report quorum"
    return f"{jumps} jumps of up to 50 years, a vote moved after {vote.result():.1f} s"


def stall_arbitrator(harness, seconds):
    """Stop and resume the arbitrator's process repeatedly."""
    times = 0
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        harness.arbitrator.kill(signal.SIGSTOP)
        time.sleep(STALL_S)
        harness.arbitrator.kill(signal.SIGCONT)
        time.sleep(4 * STALL_S)
        times += 1
    return f"{times} times for {STALL_S} s"


def no_descriptors(harness, seconds):
    """Exhaust the arbitrator's file descriptors while nodes and local clients connect."""
    before = resource.prlimit(harness.arbitrator.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(
        harness.arbitrator.pid,
        resource.RLIMIT_NOFILE,
        (count_descriptors(harness.arbitrator.pid), before[1]),
    )
    try:
        with ExitStack() as stack:
            for _ in range(WAITING_NODES):
                stack.enter_context(
                    socket.create_connection(("127.0.0.1", harness.arbitrator.port), WAIT_TIMEOUT_S)
                )
            summary = harness.attack(
                partial(crowd, harness.arbitrator.control_path, STATUS), seconds
            )
    finally:
        resource.prlimit(harness.arbitrator.pid, resource.RLIMIT_NOFILE, before)
    await_control_socket(harness)
    return (
        f"{WAITING_NODES} nodes wait, {summary}; "
        f"a new vote came {time_vote_with_retries(harness):.1f} s later"
    )


def no_memory(harness, seconds):
    """Limit the address space so that only half of the arbitrator's memory reserve is left."""
    before = resource.prlimit(harness.arbitrator.pid, resource.RLIMIT_AS)
    limit = (memory_kib(harness.arbitrator.pid, "VmSize") << 10) + MEMORY_RESERVE_BYTES // 2
    resource.prlimit(harness.arbitrator.pid, resource.RLIMIT_AS, (limit, before[1]))
    try:
        summary = harness.attack(
            unauthenticated.ATTACKS["every beginning of an introduction"], seconds
        )
    finally:
        resource.prlimit(harness.arbitrator.pid, resource.RLIMIT_AS, before)
    return f"{summary} in vain; a new vote came {time_vote_with_retries(harness):.1f} s later"


def stall_dashboard(harness, seconds):
    """Stop the dashboard's process for the whole duration."""
    pid = get_dashboard_pid(harness)
    assert pid is not None
    os.kill(pid, signal.SIGSTOP)
    try:
        time.sleep(seconds)
    finally:
        os.kill(pid, signal.SIGCONT)
    return "all the time"


def kill_dashboard(harness, seconds):
    """Kill the dashboard whenever it restarts."""
    killed: set[int] = set()
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline or not killed:
        pid = get_dashboard_pid(harness)
        if pid is not None and pid not in killed:
            os.kill(pid, signal.SIGKILL)
            killed.add(pid)
        time.sleep(POLL_INTERVAL_S)
    await_dashboard(harness, killed)
    return f"{len(killed)} times"


def flood_log(harness, seconds):
    """Cause many log lines while the log is not being read."""
    return harness.attack(unauthenticated.ATTACKS["connections that come and go"], seconds)


Setup = Callable[[Path], AbstractContextManager[Harness]]

FAULTS: Mapping[str, tuple[Setup, Fault]] = {
    "a disk that is slow": (with_fault_injection, slow_disk),
    "a disk that is full": (with_fault_injection, full_disk),
    "a wall clock that jumps": (with_fault_injection, wall_clock),
    "an arbitrator that stands still": (with_fault_injection, stall_arbitrator),
    "no file descriptor left": (with_fault_injection, no_descriptors),
    "no memory left": (with_fault_injection, no_memory),
    "a dashboard that stands still": (with_dashboard, stall_dashboard),
    "a dashboard that is killed": (with_dashboard, kill_dashboard),
    "a log that nobody reads": (with_unread_log, flood_log),
}
