"""Tries out on a real arbitrator what must not hurt anybody, and prints a table:
python -m tests.stress.abuse [--seconds 10] [PART OF A NAME…]

All of it takes some five minutes; --write then has it in bench/README.md. It needs root, and a C
compiler.
The exit status is 1 when a vote was lost, or something could not be done.
"""

from __future__ import annotations

import argparse
import shlex
import sys
import tempfile
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from tests.stress.abuse import (
    in_tls,
    insiders,
    local,
    machine,
    newcomers,
    rejected_certificates,
    report,
    unauthenticated,
)
from tests.stress.abuse.harness import TABLE_HEADER, running_harness
from tests.stress.abuse.machine import Fault, Setup, with_fault_injection

MAX_RETRIES = 4

# Each of about fifty faults runs twice. With the waits in between, that takes under six minutes.
SECONDS = 1.0


def as_fault(attack):
    """Turn an attack into a fault that runs it in the attacker process."""
    return lambda harness, seconds: harness.attack(attack, seconds)


Faults = Mapping[str, tuple[Setup, Fault]]

TABLES: Mapping[str, Faults] = {
    "network": {
        **{
            name: (running_harness, as_fault(attack))
            for name, attack in {
                **unauthenticated.ATTACKS,
                **in_tls.ATTACKS,
                **insiders.ATTACKS,
            }.items()
        },
        **rejected_certificates.FAULTS,
        **newcomers.FAULTS,
    },
    "machine": {
        **machine.FAULTS,
        **{name: (with_fault_injection, fault) for name, fault in local.FAULTS.items()},
    },
}


def run_faults(faults, seconds):
    """Yield the result of each fault. Errors go to standard error, and do not end the run."""
    for setup in dict.fromkeys(setup for setup, _ in faults.values()):
        try:
            with tempfile.TemporaryDirectory() as directory, setup(Path(directory)) as harness:
                for name, (required_setup, fault) in faults.items():
                    if required_setup is setup:
                        yield from run_with_retries(
                            name, partial(harness.run_trial, name, partial(fault, harness, seconds))
                        )
        except Exception as error:
            print(
                f"an arbitrator could not be had, or did not end well: {error!r}", file=sys.stderr
            )


def run_with_retries(name, attempt):
    """Yield one result, retrying if a stall of the whole machine made the echoes slow.

    If an attempt raises, print the error and yield nothing.
    """
    try:
        result = attempt()
        for _ in range(MAX_RETRIES):
            if not report.is_slow(result) or not report.was_stalled(result):
                break
            result = attempt()
    except Exception as error:
        print(f"{name}: {error!r}", file=sys.stderr)
    else:
        print(result.row(), flush=True)
        yield result


def main():
    """Run the selected faults, print the table, and return the exit status."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--seconds", type=float, default=SECONDS, help="for each of them (default: %(default)s)"
    )
    parser.add_argument("--write", action="store_true", help="put the tables into bench/README.md")
    parser.add_argument("names", nargs="*")
    arguments = parser.parse_args()
    if arguments.write and arguments.names:
        parser.error("--write needs all of them")
    environment = report.about(shlex.join(["python", "-m", "tests.stress.abuse", *sys.argv[1:]]))
    selected = {
        table: {name: fault for name, fault in faults.items() if is_selected(name, arguments.names)}
        for table, faults in TABLES.items()
    }
    print(TABLE_HEADER, flush=True)
    tables = {
        table: list(run_faults(faults, arguments.seconds)) for table, faults in selected.items()
    }
    results = [result for table in tables.values() for result in table]
    done = {result.name for result in results}
    skipped = [name for faults in selected.values() for name in faults if name not in done]
    summary = report.summary(results, skipped)
    print(f"\n{summary}")
    if arguments.write:
        report.write(tables, f"{environment}\n\n{summary}")
    return 1 if skipped or any(result.errors for result in results) else 0


def is_selected(name, parts):
    """Return whether `name` contains one of `parts`, or `parts` is empty."""
    parts = list(parts)
    return not parts or any(part in name for part in parts)


if __name__ == "__main__":
    sys.exit(main())
