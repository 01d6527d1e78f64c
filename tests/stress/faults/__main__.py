"""`python -m tests.stress.faults --seconds 3600`: clusters of real Corosync nodes under random
faults, at length. After each sequence of faults everything is repaired, and all votes have to come
back. What led to a failure is left in a file.
"""

import argparse
import multiprocessing
import os
import shutil
import signal
import sys
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path

from tests.e2e.lab.cpu_limit import remove_stale_cgroups
from tests.e2e.lab.namespaces import EXIT_TIMEOUT_S, POLL_INTERVAL_S
from tests.e2e.lab.requirements import get_nodes_skip_reason
from tests.stress.faults.clusters import KINDS, MAX_RESIDENT_KB, Tally, run


def parse_arguments():
    """Parse the command line."""
    names = [kind.name for kind in KINDS]
    parser = argparse.ArgumentParser(prog="python -m tests.stress.faults", description=__doc__)
    parser.add_argument(
        "--seconds", type=float, default=600.0, help="and the minutes that the last sequences take"
    )
    parser.add_argument(
        "--kind", choices=names, action="append", help="only this cluster (may be repeated)"
    )
    parser.add_argument("--seed", type=int, help="the sequence of an earlier run, again and again")
    return parser.parse_args()


class Reporter:
    """Prints a line for each fault sequence, and saves any evidence to a file."""

    def __init__(self):
        self._started = time.monotonic()
        self._lock = threading.Lock()

    def report(self, line, evidence):
        reference = f"; see {_save(evidence)}" if evidence else ""
        with self._lock:
            print(
                f"{(time.monotonic() - self._started) / 60:5.1f} min  {line}{reference}", flush=True
            )


def _save(evidence):
    with tempfile.NamedTemporaryFile(
        "w", prefix="thirdvote-faults-", suffix=".txt", delete=False, encoding="utf-8"
    ) as file:
        file.write(evidence)
    return Path(file.name)


def run_all(kinds, seconds, seed, directory):
    """Run one thread for each kind of cluster, print a summary, and exit the process.

    This runs in a child process. Its exit ends everything on the lab's machines, so the run can be
    interrupted at any time.
    """
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    deadline = time.monotonic() + seconds
    reporter = Reporter()
    tallies = {kind.name: Tally() for kind in kinds}
    threads = [
        threading.Thread(
            target=run,
            args=(
                kind,
                deadline,
                directory / str(index),
                tallies[kind.name],
                reporter.report,
                seed,
            ),
            daemon=True,
        )
        for index, kind in enumerate(kinds)
    ]
    with suppress(KeyboardInterrupt):
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    failures = [failure for tally in tallies.values() for failure in tally.failures]
    failures += [
        f"{name}: our daemon took more than 40 MiB"
        for name, tally in tallies.items()
        if _peak_kb(tally) > MAX_RESIDENT_KB
    ]
    print(
        "\n".join([*summary(tallies), *(f"failed: {failure}" for failure in failures)]), flush=True
    )
    os._exit(1 if failures or not any(tally.sequences for tally in tallies.values()) else 0)


def summary(tallies):
    """Yield the result lines for each kind of cluster."""
    for name, tally in tallies.items():
        line = f"{name}: {tally.sequences} sequences, {len(tally.failures)} failed"
        if tally.disturbed:
            line += (
                f"; in {tally.disturbed} more corosync lost its token by itself: "
                "the machine was busy"
            )
        yield line
        if tally.memory:
            oldest = max(
                tally.memory.values(), key=lambda samples: samples.last_at - samples.first_at
            )
            yield f"  our daemon: at most {_peak_kb(tally) / 1024:.1f} MiB, the oldest {oldest}"


def _peak_kb(tally):
    return max(
        (max(samples.first_kb, samples.last_kb) for samples in tally.memory.values()), default=0
    )


def main():
    """Run the clusters in a child process, clean up, and return the exit status."""
    arguments = parse_arguments()
    if reason := get_nodes_skip_reason():
        print(f"error: {reason}", file=sys.stderr)
        return 1
    kinds = [kind for kind in KINDS if not arguments.kind or kind.name in arguments.kind]
    directory = Path(tempfile.mkdtemp(prefix="thirdvote-faults-"))
    child = multiprocessing.get_context("fork").Process(
        target=run_all, args=(kinds, arguments.seconds, arguments.seed, directory)
    )
    child.start()
    # A terminal sends SIGINT to the child too. SIGTERM reaches only this process, so forward it.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, lambda *_: child.terminate())
    child.join()
    _clean_up(directory)
    return child.exitcode or 0


def _clean_up(directory):
    """Remove the directory, retrying while the kernel tears down the machines."""
    deadline = time.monotonic() + EXIT_TIMEOUT_S
    while directory.exists() and time.monotonic() < deadline:
        shutil.rmtree(directory, ignore_errors=True)
        time.sleep(POLL_INTERVAL_S)
    remove_stale_cgroups()


if __name__ == "__main__":
    sys.exit(main())
