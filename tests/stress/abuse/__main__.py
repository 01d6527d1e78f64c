"""Run attacks and host faults against a new local arbitrator, and print a table of the results.

All of them together take over half an hour. They need root and a C compiler. The exit status is 1
if a vote was lost, a limit was exceeded, or a fault could not be run.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from bench import documents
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
from tests.stress.abuse.harness import ABUSE_HEADER, running_harness
from tests.stress.abuse.machine import Fault, Setup, with_fault_injection

# Longer than a node waits for an echo (8 s), and than the arbitrator waits for INIT (10 s) or for a
# silent node (12 s). A shorter fault could block the arbitrator completely, and cost no vote.
SECONDS = 30.0
WARM_UP_S = 1.0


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


def run_fault(name, setup, fault, seconds):
    """Measure a fault on a new arbitrator, so that no result depends on an earlier fault."""
    with tempfile.TemporaryDirectory() as directory, setup(Path(directory)) as harness:
        # At a low priority, the attacker would hardly run while the machine has other work.
        harness.attacker_nice = 0
        return harness.run_trial(
            name, partial(fault, harness, seconds), warm_up=partial(fault, harness, WARM_UP_S)
        )


def main():
    """Run the selected faults, print the table, and return the exit status."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--seconds", type=float, default=SECONDS, help="for each of them (default: %(default)s)"
    )
    parser.add_argument("--write", action="store_true", help="save the results in bench/figures")
    parser.add_argument("names", nargs="*", help="run only faults whose name contains one of these")
    arguments = parser.parse_args()
    if arguments.write and arguments.seconds < SECONDS:
        parser.error(f"--write needs runs of at least {SECONDS:.0f} s")
    selected = [
        (table, name)
        for table, faults in TABLES.items()
        for name in faults
        if is_selected(name, arguments.names)
    ]
    if not selected:
        parser.error("no fault has such a name")

    print(ABUSE_HEADER, flush=True)
    status = 0
    for table, name in selected:
        try:
            result = run_fault(name, *TABLES[table][name], arguments.seconds)
            print(result.row(), flush=True)
            assert result.seconds >= arguments.seconds, "the fault ended early"
            if arguments.write:
                report.save(table, result)
            result.check()
        except Exception as error:
            print(f"{name}: {error!r}", file=sys.stderr)
            status = 1
    if arguments.write and status:
        print("Faults that did not complete keep their earlier rows.", file=sys.stderr)
    if arguments.write:
        documents.main()
    return status


def is_selected(name, parts):
    """Return whether `name` contains one of `parts`, or `parts` is empty."""
    parts = list(parts)
    return not parts or any(part.lower() in name.lower() for part in parts)


if __name__ == "__main__":
    sys.exit(main())
