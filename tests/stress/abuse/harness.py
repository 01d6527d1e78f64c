"""A real arbitrator with well-behaved clusters, measured while a fault or attack runs.

    with running_harness(directory) as harness:
        result = harness.run_trial("a full disk", lambda: fill_disk(harness.arbitrator))
        print(result.row())
        result.check()

Each fault runs once to warm up caches, and then again to be measured. The well-behaved clusters are
called *bystanders*; see `bystanders.py`.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from multiprocessing import get_context
from pathlib import Path

from bench.crowd import raise_file_limit
from tests.stress.abuse.bystanders import DEGRADED_CLUSTERS, HEALTHY_CLUSTER, HEARTBEAT_MS, NODES
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S, arbitrator_process
from thirdvote.errors import UserError

# Echoes per node to wait for before and after a fault: about half a second's worth.
ECHOES = 100

# The limit for the median echo: a quarter of a heartbeat, even with ten other tests running.
MAX_MEDIAN_ECHO_S = HEARTBEAT_MS / 4_000

MAX_MEMORY_GROWTH = 1.1
# The C library may retain freed memory (10 MiB after many long requests) and reuse it in the next
# run, whereas a leak grows in every run.
MAX_MEASUREMENTS = 3

# Unauthenticated peers share a burst of 200 log lines per kind, then 50 per second. A line has
# about 200 bytes, and few kinds occur at the same time.
LOG_BYTES = 150_000
LOG_BYTES_PER_SECOND = 50_000
# The rate limits count lines, so they bound the log only if a peer cannot make a line long.
MAX_LOG_LINE_LENGTH = 2_000

MEMORY_RELEASE_TIMEOUT_S = 6.0
# Only leaked descriptors stay open this long.
DESCRIPTOR_RELEASE_TIMEOUT_S = 20.0
POLL_INTERVAL_S = 0.05

# The duration of each attack in `make test`.
SECONDS = 0.5

# The cluster whose certificate the attackers have.
OWN_CLUSTER = "insider"

# In tests, attackers run at low priority, so that they do not disturb the tests next to them.
NICE = 10

ABUSE_HEADER = (
    "| what | how much | votes | echoes, ms: median / 99 % / longest | processor | memory, MiB: "
    "before → most → after | lines of log |\n"
    "|---|---|---|---|---|---|---|"
)


@dataclass(frozen=True, slots=True)
class Target:
    """What an attacker has: the port, the CA certificate and a certificate for `OWN_CLUSTER`."""

    port: int
    authority: Path
    certificate: Path


# Runs in another process for the given number of seconds, and returns a summary.
Attack = Callable[[Target, float], str]


@dataclass(frozen=True, slots=True)
class EchoStats:
    """Echo round-trip times, in seconds."""

    median: float
    p99: float
    longest: float

    @classmethod
    def from_round_trips(cls, round_trips):
        """Summarize round trips, correcting for coordinated omission.

        A slow echo also stands for those that would have been sent, and delayed, in the meantime.
        """
        step = 0.01
        samples = sorted(
            trip - late * step for trip in round_trips for late in range(int(trip / step) + 1)
        )
        return cls(samples[len(samples) // 2], samples[int(len(samples) * 0.99)], samples[-1])

    def __str__(self):
        return " / ".join(
            f"{1_000 * seconds:.1f}" for seconds in (self.median, self.p99, self.longest)
        )


@dataclass(frozen=True, slots=True)
class ProcessStats:
    """The resource usage of the arbitrator's process at one moment."""

    resident_kib: int
    cpu_s: float
    descriptors: int
    log_lines: int
    log_bytes: int
    longest_log_line: str

    @classmethod
    def read(cls, arbitrator):
        log = arbitrator.log()
        return cls(
            memory_kib(arbitrator.pid, "VmRSS"),
            read_cpu_time_s(arbitrator.pid),
            count_descriptors(arbitrator.pid),
            log.count("\n"),
            len(log),
            max(log.splitlines(), key=len, default=""),
        )


@dataclass(frozen=True, slots=True)
class TrialResult:
    """The measurements for one fault."""

    name: str
    # The fault's own summary of what it did.
    summary: str
    seconds: float
    # Votes and connections that the bystanders lost.
    errors: tuple[str, ...]
    # During the fault.
    echoes: EchoStats
    before: ProcessStats
    after: ProcessStats
    peak_kib: int
    # The arbitrator's CPU time during the fault.
    cpu_used_s: float
    # The machine's load average over the last minute.
    load: float

    def row(self):
        """Format the result as a Markdown table row under `ABUSE_HEADER`."""
        votes = "; ".join(self.errors) or "kept"
        memory = " → ".join(
            f"{kib / 1_024:.1f}"
            for kib in (self.before.resident_kib, self.peak_kib, self.after.resident_kib)
        )
        lines = self.after.log_lines - self.before.log_lines
        cpu = f"{self.cpu_used_s / self.seconds:.0%}"
        return (
            f"| {self.name} | {self.summary}, {self.seconds:.0f} s | {votes} | {self.echoes} | "
            f"{cpu} | {memory} | {lines} |"
        )

    @property
    def has_grown(self):
        return self.after.resident_kib > MAX_MEMORY_GROWTH * self.before.resident_kib

    def check(self):
        """Assert the limits that hold on any machine, however busy."""
        failures = self.find_failures()
        assert not failures, f"{self.name} ({self.summary}): {'; '.join(failures)}"

    def find_failures(self):
        """Describe each lost vote or connection, and each limit that was exceeded."""
        failures = list(self.errors)
        if self.echoes.median > MAX_MEDIAN_ECHO_S:
            failures.append(
                f"half of the echoes took longer than {1_000 * MAX_MEDIAN_ECHO_S:.0f} ms"
            )
        if self.has_grown:
            failures.append(
                f"memory was {self.before.resident_kib} KiB, and is {self.after.resident_kib} KiB"
            )
        if self.after.descriptors > self.before.descriptors:
            failures.append(
                f"{self.before.descriptors} files were open, and {self.after.descriptors} are"
            )
        log_bytes = self.after.log_bytes - self.before.log_bytes
        if log_bytes > LOG_BYTES + LOG_BYTES_PER_SECOND * self.seconds:
            failures.append(f"{log_bytes} bytes of log")
        line = self.after.longest_log_line
        if len(line) > MAX_LOG_LINE_LENGTH:
            failures.append(f"a log line has {len(line)} characters: {line[:200]}")
        return failures


class Harness:
    """Runs the bystander and attacker processes against a real arbitrator."""

    def __init__(self, arbitrator, directory):
        self.arbitrator = arbitrator
        self.signer = arbitrator.authority()
        for cluster in (HEALTHY_CLUSTER, *DEGRADED_CLUSTERS):
            self.certificate(cluster)
        arguments = [str(arbitrator.port), str(self.authority), str(self.signer.folder)]
        command = [sys.executable, "-m", "tests.stress.abuse.bystanders", *arguments]
        self._bystanders = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.target = Target(arbitrator.port, self.authority, self.certificate(OWN_CLUSTER))
        # All votes and connections that the bystanders have lost so far.
        self.errors: tuple[str, ...] = ()
        self.attacker_nice = NICE
        self._attackers: ProcessPoolExecutor | None = None

    @property
    def authority(self):
        return self.arbitrator.data / "pki" / "ca.crt"

    def certificate(self, cluster):
        """Issue a cluster's certificate, and return the file that holds it and its key."""
        return self.signer.issue(cluster)

    def attack(self, attack, seconds):
        """Run an attack in the dedicated attacker process, and return its summary."""
        if self._attackers is None:
            self._attackers = ProcessPoolExecutor(1, get_context("spawn"))
            self._attackers.submit(_init_attacker, self.attacker_nice).result()
        return self._attackers.submit(attack, self.target, seconds).result()

    def close(self):
        if self._attackers is not None:
            self._attackers.shutdown()
        assert self._bystanders.stdin is not None
        self._bystanders.stdin.close()
        try:
            self._bystanders.wait(WAIT_TIMEOUT_S)
        finally:
            self._bystanders.kill()
            self._bystanders.wait()

    def run_trial(self, name, fault, warm_up=None):
        """Warm up, then measure `fault`, repeating the measurement if memory has grown.

        `fault` blocks until it is over, and returns the summary for the table. `warm_up` is a
        shorter version of it.
        """
        (warm_up or fault)()
        for _ in range(MAX_MEASUREMENTS):
            result = self._measure(name, fault)
            if result.errors or not result.has_grown:
                break
        return result

    def _measure(self, name, fault):
        self.settle()
        self.collect(ECHOES)
        before = ProcessStats.read(self.arbitrator)
        reset_peak_memory(self.arbitrator.pid)
        started_at = time.monotonic()
        summary = str(fault())
        seconds = time.monotonic() - started_at
        used_s = read_cpu_time_s(self.arbitrator.pid) - before.cpu_s
        echoes = self.collect(1)
        peak_kib = memory_kib(self.arbitrator.pid, "VmHWM")
        self.settle()
        self._await_memory(before.resident_kib)
        open_descriptors = self._await_files(before.descriptors)
        self.collect(ECHOES)
        load = os.getloadavg()[0]
        after = replace(ProcessStats.read(self.arbitrator), descriptors=open_descriptors)
        return TrialResult(
            name, summary, seconds, self.errors, echoes, before, after, peak_kib, used_s, load
        )

    def collect(self, echoes=1):
        """Wait for more echoes, update `errors`, and return the timings since the last call."""
        assert self._bystanders.stdin is not None
        assert self._bystanders.stdout is not None
        self._bystanders.stdin.write(f"{echoes}\n")
        self._bystanders.stdin.flush()
        line = self._bystanders.stdout.readline()
        assert line, (
            "the well-behaved clusters have given up; the arbitrator said:\n"
            f"{self.arbitrator.log()[-4_000:]}"
        )
        observations = json.loads(line)
        self.errors += tuple(observations["troubles"])
        return EchoStats.from_round_trips(observations["round_trips"] or [WAIT_TIMEOUT_S])

    def settle(self):
        """Wait until only bystanders are connected. Those that are missing report it themselves."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while (count := self._connections()) is None or count > NODES:
            assert time.monotonic() < deadline, (
                f"{count} connections are left, {NODES} of them well-behaved; "
                f"the arbitrator said:\n{self.arbitrator.log()[-4_000:]}"
            )
            time.sleep(POLL_INTERVAL_S)

    def _connections(self):
        """Return the connection count, or None while an attacker fills the control socket."""
        try:
            count: int = self.arbitrator.status()["connections"]
        except UserError:
            return None
        return count

    def _await_memory(self, before_kib):
        """Wait for memory to be released, which happens 2 s after many connections close.

        A timeout is not an error here: `TrialResult.check` reports the growth.
        """
        deadline = time.monotonic() + MEMORY_RELEASE_TIMEOUT_S
        while (
            memory_kib(self.arbitrator.pid, "VmRSS") > MAX_MEMORY_GROWTH * before_kib
            and time.monotonic() < deadline
        ):
            time.sleep(POLL_INTERVAL_S)

    def _await_files(self, before):
        """Wait for the descriptor count to fall back, and return the final count.

        A connection that the arbitrator closes no longer counts as one, but its socket stays open
        for up to 2 s to flush. The count also rises briefly a minute after startup, when the
        arbitrator spawns a process.
        """
        deadline = time.monotonic() + DESCRIPTOR_RELEASE_TIMEOUT_S
        while (
            open_descriptors := count_descriptors(self.arbitrator.pid)
        ) > before and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_S)
        return open_descriptors


@contextmanager
def running_harness(directory, *options, limits=None, prefix=()):
    """Start an arbitrator and its bystanders. The arguments are those of `arbitrator_process`."""
    with arbitrator_process(directory, *options, limits=limits, prefix=prefix) as arbitrator:
        harness = Harness(arbitrator, directory)
        try:
            harness.collect()
            yield harness
        finally:
            harness.close()


def _init_attacker(nice):
    os.setpriority(os.PRIO_PROCESS, 0, nice)
    raise_file_limit()


def memory_kib(pid, field):
    """Read a field of /proc/PID/status: VmRSS is current, VmHWM the peak since the last reset."""
    text = Path(f"/proc/{pid}/status").read_text(encoding="ascii")
    return next(int(line.split()[1]) for line in text.splitlines() if line.startswith(f"{field}:"))


def read_cpu_time_s(pid):
    """Return the user and system CPU time of a process."""
    fields = Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def reset_peak_memory(pid):
    """Reset a process's VmHWM."""
    Path(f"/proc/{pid}/clear_refs").write_text("5", encoding="ascii")


def count_descriptors(pid):
    """Return the number of open file descriptors of a process."""
    return len(list(Path(f"/proc/{pid}/fd").iterdir()))
