"""`python -m tests.stress.faults.group`: what happens to real Corosync nodes when the leader of
three arbitrators fails. Prints tables.

Each figure is the time from the fault until the nodes have all votes again. If they are apart, or
one has no power, it is the time until one of them has quorum again. 0 means that they never lost
it. The figure in brackets is the time for which two arbitrators contradicted each other about who
leads.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
import time
from pathlib import Path

from tests.e2e.lab.group import Group, SingleArbitrator, running_group
from tests.e2e.lab.group_faults import FAULTS, RESTART, SETUP_BY_SITUATION, observe
from tests.e2e.lab.requirements import get_nodes_skip_reason
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings

DAEMONS = {"corosync-qdevice": frozenset(), "thirdvote node": frozenset({1, 2})}
SINGLE = "a single arbitrator is killed and starts again"


def parse_arguments():
    """Parse the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.stress.faults.group", description=__doc__
    )
    parser.add_argument(
        "--daemon",
        choices=DAEMONS,
        action="append",
        help="only this one on the nodes (may be repeated)",
    )
    parser.add_argument(
        "--fault",
        action="append",
        default=[],
        help="only faults with this text in their name (may be repeated)",
    )
    parser.add_argument(
        "--nodes",
        choices=SETUP_BY_SITUATION,
        action="append",
        help="only when the nodes are like this (may be repeated)",
    )
    parser.add_argument(
        "--token",
        type=int,
        default=QUICK_TOKEN_MS,
        help="Corosync's token timeout in ms (default: %(default)s)",
    )
    return parser.parse_args()


def run(settings, kind, pairs):
    """Yield `(fault, node state, table cell)` for each pair. A failure replaces the cluster."""
    remaining = list(pairs)
    while remaining:
        with (
            tempfile.TemporaryDirectory(prefix="thirdvote-faults-") as directory,
            running_group(settings, Path(directory), kind) as cluster,
        ):
            while remaining:
                fault, nodes = remaining.pop(0)
                try:
                    outcome = observe(cluster, fault, nodes)
                except AssertionError as error:
                    path = save_evidence(f"{error}\n{cluster.evidence()}")
                    yield fault, nodes, f"**failed**, see {path}"
                    break
                yield fault, nodes, format_cell(outcome)


def format_cell(outcome):
    """Format an outcome as a table cell. Unsafe outcomes are in bold."""
    text = f"{outcome.recovery_s:.1f} s"
    if outcome.contradicted_s:
        text += f" ({outcome.contradicted_s:.1f} s)"
    if outcome.is_safe:
        return text
    lost = ", quorum lost" if outcome.lost else ""
    return (
        f"{text}, **overlap {outcome.overlap_s:.2f} s{lost}**, "
        f"see {save_evidence(outcome.evidence)}"
    )


def save_evidence(evidence):
    """Write evidence to a temporary file, and return its path."""
    with tempfile.NamedTemporaryFile(
        "w", prefix="thirdvote-faults-", suffix=".txt", delete=False, encoding="utf-8"
    ) as file:
        file.write(evidence)
    return file.name


def format_table(daemon, states, cells):
    """Format the cells for one daemon as a Markdown table."""
    rows = [[f"with `{daemon}`, nodes:", *states], ["---", *("---:" for _ in states)]]
    rows += [[name, *(row.get(state, "") for state in states)] for name, row in cells.items()]
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def main():
    """Run the selected faults, print the tables, and return the exit status."""
    arguments = parse_arguments()
    if reason := get_nodes_skip_reason():
        print(f"error: {reason}", file=sys.stderr)
        return 1
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    started = time.monotonic()
    states = arguments.nodes or list(SETUP_BY_SITUATION)
    faults = [
        fault
        for fault in FAULTS
        if not arguments.fault or any(part in fault.name for part in arguments.fault)
    ]
    tables = []
    for daemon in arguments.daemon or DAEMONS:
        settings = Settings(token_ms=arguments.token, own_daemons=DAEMONS[daemon])
        cells = {}
        for kind, selected_faults in ((SingleArbitrator, [RESTART]), (Group, faults)):
            for fault, nodes, text in run(
                settings,
                kind,
                [
                    (fault, nodes)
                    for fault in selected_faults
                    for nodes in states
                    if nodes in fault.cases
                ],
            ):
                name = SINGLE if kind is SingleArbitrator else fault.name
                cells.setdefault(name, {})[nodes] = text
                print(
                    f"{(time.monotonic() - started) / 60:5.1f} min  {daemon}: {name}, "
                    f"nodes {nodes}: {text}",
                    file=sys.stderr,
                    flush=True,
                )
        tables.append(format_table(daemon, states, cells))
    print("\n\n".join(tables))
    # Only failures are in bold.
    return 1 if any("**" in markdown for markdown in tables) else 0


if __name__ == "__main__":
    sys.exit(main())
