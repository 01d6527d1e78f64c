"""Runs an arbitrator for a day on fast clocks, and checks that nothing grows and that its clusters
get their votes.
"""

# libfaketime speeds up the clocks of the arbitrator and of `bench.soak_nodes`, but not of this
# process. "Simulated" times are measured by those clocks.

from __future__ import annotations

import argparse
import json
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path

from bench import documents
from bench.machine import describe_environment
from bench.measurements import SOAK_PATH
from bench.process import KIB, cpu_time_s, cpu_wait_s, proportional_bytes, resident_bytes
from bench.soak_nodes import ECHO_NODE_COUNT, NAME_SUFFIXES, cluster_name
from bench.soak_report import (
    ARBITRATOR,
    DASHBOARD,
    HOURS,
    LEDGER_RECORDS,
    TOTAL_CONNECTIONS,
    analyze,
    draw_chart,
)
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import ArbitratorProcess, arbitrator_process
from thirdvote.control_client import ControlClient
from thirdvote.errors import UserError

# From Debian's package `libfaketime`. The dynamic loader expands $LIB.
FAKETIME_LIBRARY = "/usr/$LIB/faketime/libfaketimeMT.so.1"

# A simulated day takes 58 minutes. Faster clocks shorten the dashboard's timeouts so much that its
# reads of the history fail on two slow cores.
DEFAULT_HOURS = 24.0
DEFAULT_SPEED = 25.0
DEFAULT_CLUSTERS = 8

# In real time.
POLL_INTERVAL_S = 2.0

MAX_SERIES_LENGTH = 800
PROGRESS_REPORT_COUNT = 20

# How much of the arbitrator's log is printed if the run crashes.
LOG_TAIL_LINES = 20

# The chance that the operator releases a powered-off node at each poll.
RELEASE_PROBABILITY = 0.3

# The machine is overloaded if the processes spent this fraction of the recent polls waiting for a
# CPU. The window spans several polls, because a delay is reported seconds after its cause.
OVERLOAD_WAIT_RATIO = 0.2
OVERLOAD_WINDOW_POLLS = 10

# The time for all processes to adopt a new clock speed. libfaketime rereads it once a second.
SPEED_CHANGE_DELAY_S = 2.0

# Low limits, so that the databases reach their final size before their growth is measured.
RETENTION_LIMITS = {"history_events": 4_000, "history_per_cluster": 100, "dashboard_events": 4_000}

# These timeouts are scaled with the clocks, because the I/O that they limit does not get faster.
IO_TIMEOUT_LIMITS = ("before_init_s", "control_idle_s", "ipc_idle_s")

# This error is counted, but does not fail the run. Reloading the certificates times out after three
# simulated minutes, which are only a few real seconds, and the old ones then stay in use.
CERTIFICATE_TIMEOUT = re.compile(r"thirdvote\.certificates\S* has not answered within")


@dataclass(slots=True)
class SoakResult:
    """The results of a run. The field names are the keys of bench/figures/soak.json."""

    # The command-line parameters.
    about: dict[str, float]
    # The version of thirdvote, the date and the machine.
    environment: dict[str, str]
    # Series of equal length, in simulated hours, KiB, CPU seconds or counts.
    series: dict[str, list[float]] = field(default_factory=dict)
    # How often each event occurred.
    counts: dict[str, int] = field(default_factory=dict)
    # Errors, each of which fails the run.
    troubles: list[str] = field(default_factory=list)
    # The number of delays that were ignored because the machine was overloaded.
    excused: int = 0

    @property
    def next_sample_hours(self) -> float:
        """The simulated time at which the next sample is due."""
        return len(self.series.get(HOURS, ())) * self.about["hours"] / MAX_SERIES_LENGTH

    def add_sample(self, sample: Mapping[str, float]) -> None:
        """Append a value to every series.

        A missing value repeats the previous one, and a new series is padded with its first value.
        """
        length = len(self.series.get(HOURS, ()))
        for name, value in sample.items():
            self.series.setdefault(name, [value] * length)
        for name, values in self.series.items():
            values.append(round(sample[name], 3) if name in sample else values[-1])


class LoadMonitor:
    """Detects whether some processes are starved of CPU time."""

    def __init__(self, pids: tuple[int, ...]) -> None:
        self._pids = pids
        self._readings = deque([self._read()], maxlen=OVERLOAD_WINDOW_POLLS)

    def check_overload(self) -> bool:
        """Take a reading, and return whether the machine was overloaded in the recent window."""
        self._readings.append(self._read())
        start, wait_at_start_s = self._readings[0]
        end, wait_at_end_s = self._readings[-1]
        return wait_at_end_s - wait_at_start_s > OVERLOAD_WAIT_RATIO * (end - start)

    def _read(self) -> tuple[float, float]:
        return time.monotonic(), sum(map(cpu_wait_s, self._pids))


class Operator:
    """A simulated administrator who queries the arbitrator, reloads it, and releases nodes."""

    def __init__(self, arbitrator: ArbitratorProcess, rng: random.Random) -> None:
        self.action_count = 0
        # The latest numbers of clusters, connections and ledger records.
        self.gauges: dict[str, float] = {}
        self._arbitrator = arbitrator
        self._rng = rng

    def perform_next_action(self, powered_off_nodes: Sequence[tuple[str, int]]) -> None:
        """Run the next command, and perhaps release a node, given as (cluster, node ID)."""
        self.action_count += 1
        with ControlClient(self._arbitrator.control_path) as client:
            status = client.request({"command": "status"})["status"]
            self.gauges = {
                "clusters": status["clusters"],
                "connections": status["connections"],
                LEDGER_RECORDS: status["ledger"]["records"],
            }
            match self.action_count % 4:
                case 0:
                    client.request({"command": "certificates"})
                case 1:
                    client.request({"command": "history", "limit": 500})
                case 2:
                    self._arbitrator.kill(signal.SIGHUP)
                case _:
                    client.request({"command": "snapshot"})
            if powered_off_nodes and self._rng.random() < RELEASE_PROBABILITY:
                cluster, node_id = self._rng.choice(powered_off_nodes)
                with suppress(UserError):  # the node may have been released already
                    client.request({"command": "release", "cluster": cluster, "node": node_id})


def _run_soak(directory: Path, parameters: dict[str, float]) -> SoakResult:
    result = SoakResult(parameters, describe_environment("python -m bench.soak", directory))
    speed = float(parameters["speed"])
    clock_file = directory / "clock"
    clock_file.write_text("+0 x1")
    faketime_environment = {
        "LD_PRELOAD": FAKETIME_LIBRARY,
        "FAKETIME_TIMESTAMP_FILE": str(clock_file),
        "FAKETIME_CACHE_DURATION": "1",
    }
    limits = {**RETENTION_LIMITS, **dict.fromkeys(IO_TIMEOUT_LIMITS, 10 * speed)}
    _issue_certificates(directory, int(parameters["clusters"]))

    dashboard_address = f"127.0.0.1:{free_port()}"
    arbitrator = ArbitratorProcess(directory, "--dashboard", dashboard_address, limits=limits)
    del arbitrator.environment["THIRDVOTE_DASHBOARD"]
    arbitrator.environment |= faketime_environment
    arbitrator.start()
    try:
        # Start at normal speed, because the dashboard's startup would seem very long otherwise.
        arbitrator.wait_for_log("dashboard")
        clock_file.write_text(f"+0 x{speed:g}")
        time.sleep(SPEED_CHANGE_DELAY_S)
        with (
            _run_nodes(arbitrator, parameters, faketime_environment) as nodes,
            suppress(KeyboardInterrupt),
        ):
            _monitor(result, arbitrator, nodes)
    except Exception:
        log_tail = arbitrator.log().splitlines()[-LOG_TAIL_LINES:]
        print("the end of the arbitrator's log:", *log_tail, sep="\n", file=sys.stderr)
        raise
    finally:
        arbitrator.stop()
        _record_logged_errors(result, arbitrator.log())
    return result


def _record_logged_errors(result: SoakResult, log: str) -> None:
    errors = [line for line in log.splitlines() if "Traceback" in line or " error " in line.lower()]
    result.troubles += [line for line in errors if not CERTIFICATE_TIMEOUT.search(line)]
    timeout_count = sum(bool(CERTIFICATE_TIMEOUT.search(line)) for line in errors)
    result.counts["certificates were not read in time"] = timeout_count


def _issue_certificates(directory: Path, clusters: int) -> None:
    """Let an arbitrator create its CA, and issue a certificate for every cluster name."""
    with arbitrator_process(directory) as arbitrator:
        authority = arbitrator.authority()
    for index in range(clusters + ECHO_NODE_COUNT):
        for rename_count in range(len(NAME_SUFFIXES)):
            authority.issue(cluster_name(index, rename_count))


@contextmanager
def _run_nodes(
    arbitrator: ArbitratorProcess, parameters: Mapping[str, float], environment: Mapping[str, str]
) -> Iterator[subprocess.Popen[str]]:
    arguments = (
        arbitrator.port,
        arbitrator.data / "pki" / "ca.crt",
        arbitrator.data.parent / "nodes",
        parameters["clusters"],
        parameters["seed"],
    )
    process = subprocess.Popen(
        [sys.executable, "-m", "bench.soak_nodes", *map(str, arguments)],
        env=os.environ | environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def _monitor(
    result: SoakResult, arbitrator: ArbitratorProcess, nodes: subprocess.Popen[str]
) -> None:
    """Poll the nodes and sample the arbitrator, until the simulated time is up."""
    assert nodes.stdin is not None
    assert nodes.stdout is not None
    operator = Operator(arbitrator, random.Random(result.about["seed"]))
    load_monitor = LoadMonitor((arbitrator.pid, nodes.pid))
    total_hours = float(result.about["hours"])
    hours = 0.0
    last_progress_hours = 0.0
    while hours < total_hours:
        time.sleep(POLL_INTERVAL_S)
        nodes.stdin.write("\n")
        nodes.stdin.flush()
        report = json.loads(nodes.stdout.readline())
        hours = report["hours"]
        result.counts = report["counts"]

        errors = report["troubles"]
        if load_monitor.check_overload():
            result.excused += len(report["delays"])
        else:
            errors += report["delays"]
        result.troubles += [f"after {hours:.2f} h: {message}" for message in errors]

        try:
            operator.perform_next_action(report["off"])
        except UserError as error:
            result.troubles.append(f"after {hours:.2f} h: the operator was told: {error}")

        if hours >= result.next_sample_hours:
            sample = {
                HOURS: hours,
                TOTAL_CONNECTIONS: result.counts["connections"],
                **_sample_process(ARBITRATOR, arbitrator.pid),
                **_sample_database_sizes(arbitrator.data),
                **operator.gauges,
                **_sample_dashboard(arbitrator.pid),
            }
            result.add_sample(sample)
        if errors or hours > last_progress_hours + total_hours / PROGRESS_REPORT_COUNT:
            last_progress_hours = hours
            _print_progress(result, errors)
    result.counts["what the operator asked for"] = operator.action_count


def _print_progress(result: SoakResult, errors: Sequence[str]) -> None:
    latest = ", ".join(
        f"{name} {values[-1]:,.0f}" for name, values in result.series.items() if name != HOURS
    )
    print(f"{result.series[HOURS][-1]:.1f} h: {latest}", *errors, sep="\n  ", file=sys.stderr)


def _sample_process(name: str, pid: int) -> dict[str, float]:
    proc_directory = Path(f"/proc/{pid}")
    sample = {
        "resident": resident_bytes(pid) / KIB,
        "proportional": proportional_bytes(pid) / KIB,
        "processor": cpu_time_s(pid),
        "descriptors": len(list((proc_directory / "fd").iterdir())),
        "threads": len(list((proc_directory / "task").iterdir())),
    }
    return {f"{name}: {metric}": value for metric, value in sample.items()}


def _sample_dashboard(arbitrator_pid: int) -> dict[str, float]:
    """Sample the dashboard's process. The result is empty while it is being restarted."""
    children_path = Path(f"/proc/{arbitrator_pid}/task/{arbitrator_pid}/children")
    child_pids = children_path.read_text(encoding="ascii").split()
    with suppress(OSError, LookupError, IndexError):
        return _sample_process(DASHBOARD, int(child_pids[0]))
    return {}


def _sample_database_sizes(data_directory: Path) -> dict[str, float]:
    """Return the size of each database in KiB, including its write-ahead log."""
    sizes: Counter[str] = Counter()
    for path in data_directory.glob("*.db*"):
        database = re.sub(r"\.db.*", ".db", path.name)
        with suppress(FileNotFoundError):
            sizes[database] += path.stat().st_size
    return {database: size / KIB for database, size in sizes.items()}


def _is_faketime_installed() -> bool:
    pattern = FAKETIME_LIBRARY.removeprefix("/usr/").replace("$LIB", "lib*/**")
    return any(Path("/usr").glob(pattern))


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.soak", description=__doc__)
    parser.add_argument(
        "--hours",
        type=float,
        default=DEFAULT_HOURS,
        help="by the clocks of the arbitrator and the nodes",
    )
    parser.add_argument(
        "--speed", type=float, default=DEFAULT_SPEED, help="how many times as fast they run"
    )
    parser.add_argument(
        "--clusters", type=int, default=DEFAULT_CLUSTERS, help="most of them of two nodes"
    )
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    parser.add_argument(
        "--write",
        action="store_true",
        help="put the figures and their picture into bench/README.md",
    )
    return parser.parse_args()


def main() -> int:
    arguments = _parse_arguments()
    if not _is_faketime_installed():
        print(
            "there is nothing that makes clocks run fast here: apt-get install libfaketime",
            file=sys.stderr,
        )
        return 2
    print(f"seed {arguments.seed}", file=sys.stderr)
    parameters = {name: getattr(arguments, name) for name in ("clusters", "speed", "seed", "hours")}
    with tempfile.TemporaryDirectory(prefix="thirdvote-soak-") as directory:
        data = asdict(_run_soak(Path(directory), parameters))

    try:
        table, failures = analyze(data)
    except ValueError as error:
        print(f"too short to say whether anything grows: {error}", file=sys.stderr)
        return 2
    if arguments.write:
        SOAK_PATH.write_text(json.dumps(data) + "\n", encoding="utf-8")
        draw_chart(data["series"])
        documents.main()
    print(table)
    for message in failures:
        print(message, file=sys.stderr)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
