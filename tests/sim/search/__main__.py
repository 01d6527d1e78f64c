"""`python -m tests.sim.search orders` and `python -m tests.sim.search neighbours`:
look for schedules that break an invariant of the simulator, or let a guest run on two nodes.

Each one is made small, and printed so that it can be copied into `REGRESSION_SCHEDULES`.

Random runs pass without these rules, which are needed nevertheless:

- The final TCP ACK check matters if a hung daemon's host becomes reachable just before its release.
- The exemption for HA guests adds up worst cases that never coincide in the model.
- The wait for a sleeping daemon matters if the daemon falls asleep just as its ring changes.
- The wait after a confirmed NACK matters if Corosync does not report its loss of quorum.
"""

import argparse
import os
import sys
import time
from itertools import islice

from tests.sim.search.neighbours import neighbours
from tests.sim.search.orders import orders
from tests.support.ha_model import run_with_guest
from thirdvote.sim.campaign import Summary, run_all, run_and_shrink
from thirdvote.sim.schedule import format_literal

PROGRESS_INTERVAL_S = 30.0


def parse_arguments():
    parser = argparse.ArgumentParser(prog="python -m tests.sim.search", description=__doc__)
    parser.add_argument(
        "kind",
        choices=("orders", "neighbours"),
        help="all orders of a few faults, or neighbours of what once failed",
    )
    parser.add_argument(
        "--depth", type=int, default=2, help="the number of faults of each order (default 2)"
    )
    parser.add_argument(
        "--first", type=int, default=0, help="leave out so many schedules, which were run before"
    )
    parser.add_argument("--seconds", type=float, default=float("inf"), help="stop after this time")
    parser.add_argument(
        "--failures", type=int, default=10, help="stop after so many failures (default 10)"
    )
    parser.add_argument(
        "--jobs",
        type=int,
        default=os.cpu_count(),
        help="parallel processes (default: one for each processor)",
    )
    return parser.parse_args()


def main():
    """Run the search, and return 1 if any schedule failed."""
    arguments = parse_arguments()
    schedules = orders(arguments.depth) if arguments.kind == "orders" else neighbours()
    summary = Summary()
    failure_count = 0
    started_at = progress_printed_at = time.monotonic()
    for summary in run_all(
        islice(schedules, arguments.first, None), arguments.jobs, run_with_guest
    ):
        for schedule, _ in summary.failures[failure_count:]:
            print_failure(schedule)
        failure_count = len(summary.failures)
        now = time.monotonic()
        if failure_count >= arguments.failures or now > started_at + arguments.seconds:
            resume_hint = f"go on with --first {arguments.first + summary.runs}"
            break
        if now > progress_printed_at + PROGRESS_INTERVAL_S:
            progress_printed_at = now
            print(
                f"{summary.runs:,} schedules, {now - started_at:.0f} s", file=sys.stderr, flush=True
            )
    else:
        resume_hint = "there are no more"
    print(f"{summary.runs:,} schedules, {failure_count} failed; {resume_hint}")
    return 1 if failure_count else 0


def print_failure(schedule):
    """Shrink a failing schedule, and print it as a Python literal."""
    smallest = run_and_shrink(schedule, run_with_guest)
    print(
        f"{smallest.failure.invariant}: {smallest.failure.text}\n"
        f"    {format_literal(smallest.schedule)}",
        flush=True,
    )


if __name__ == "__main__":
    sys.exit(main())
