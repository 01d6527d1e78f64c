"""Measures on real nodes how long after its ring has changed Corosync decides on quorum: on the
node that is lost, and on the survivor.

The simulator draws these times (`src/thirdvote/sim/corosync.py`).
`python -m bench.steps --token 10000 --timeout 1250 --runs 200 --write` puts them into
bench/figures/steps.json.
"""

from __future__ import annotations

import argparse
import json
import re
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from bench.handover import ARBITRATOR_FACTORIES
from bench.machine import describe_invocation
from bench.measurements import STEPS_PATH
from tests.e2e.lab.faults import isolated, split
from tests.e2e.lab.fleet import Plan, Result, run_in_parallel
from tests.e2e.lab.requirements import get_nodes_skip_reason
from tests.e2e.lab.scene import Fault
from tests.e2e.lab.settings import Settings

DEFAULT_PARALLEL_CLUSTERS = 16

# The shortest and longest time for which a cluster is fully connected before each fault.
PAUSE_RANGE_S = (8.0, 12.0)


def _build_faults(node_count: int) -> tuple[Fault, Fault]:
    """Return two faults, so that each half of the cluster loses the vote in one of them."""
    if node_count == 2:
        return (
            Fault("node 1 isolated", isolated(1), frozenset({2})),
            Fault("node 2 isolated", isolated(2), frozenset({1})),
        )
    half = node_count // 2
    lower_half = tuple(range(1, half + 1))
    upper_half = tuple(range(half + 1, node_count + 1))
    return (
        # The half with node 1 wins the tie.
        Fault("split into halves", split(lower_half, upper_half), frozenset(lower_half)),
        Fault("half isolated", isolated(*lower_half), frozenset(upper_half)),
    )


def _build_plans(arguments: argparse.Namespace) -> Iterator[Plan]:
    """Distribute the runs over the clusters, each of which alternates between the two faults."""
    settings = Settings(token_ms=arguments.token, timeout_ms=arguments.timeout)
    # The rule for HA guests is off, because a node that has just returned would still be stale.
    arbitrator = ARBITRATOR_FACTORIES["safe"]
    cluster_count = min(arguments.runs, arguments.at_once)
    for index in range(cluster_count):
        runs = len(range(index, arguments.runs, cluster_count))
        faults = _build_faults(arguments.nodes)
        schedule = tuple(faults[(index + run) % 2] for run in range(runs))
        name = f"cluster {index + 1}"
        yield Plan(name, settings, arguments.nodes, arbitrator, schedule, PAUSE_RANGE_S)


def _extract_delays(result: Result) -> dict[str, Any]:
    """Return the seconds from each partition's last ring change to its quorum decision.

    A delay is negative if the decision preceded the ring change.
    """
    outcome = result.outcome
    assert outcome is not None
    loser_delays = [
        round(outcome.gave_up_s[node] - outcome.ring_s[node], 3)
        for node in sorted(outcome.gave_up_s)
    ]
    winners_ring_s = max(outcome.ring_s[node] for node in outcome.winners)
    return {
        "fault": result.fault.name,
        "lost": loser_delays,
        "survivor": round(outcome.handover_s - winners_ring_s, 3),
        "both": round(outcome.overlap_s, 3),
    }


def _log_result(result: Result) -> None:
    if result.outcome is None:
        summary = str(result.error).partition("\n")[0]
    else:
        summary = json.dumps(_extract_delays(result))
    print(f"{result.plan.name}: {summary}", file=sys.stderr, flush=True)


def _save(arguments: argparse.Namespace, rows: list[dict[str, Any]]) -> None:
    """Store the delays, replacing any earlier results for the same settings."""
    timeout = arguments.timeout or "default"
    name = f"token {arguments.token}, timeout {timeout}, {arguments.nodes} nodes"
    stored = json.loads(STEPS_PATH.read_text(encoding="utf-8")) if STEPS_PATH.exists() else {}
    stored[name] = {
        "run": describe_invocation("bench.steps"),
        "lost": sorted(delay for row in rows for delay in row["lost"]),
        "survivor": sorted(row["survivor"] for row in rows),
        "both sides": sorted(row["both"] for row in rows if row["both"]),
    }
    STEPS_PATH.write_text(_collapse_lists(json.dumps(stored, indent=1)) + "\n", encoding="utf-8")


def _collapse_lists(json_text: str) -> str:
    """Put each flat list on a single line."""
    return re.sub(r"\[[^\[\]{}]*\]", lambda match: " ".join(match[0].split()), json_text)


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.steps", description=__doc__)
    parser.add_argument(
        "--token", type=int, default=10_000, help="totem.token in ms (default: %(default)s)"
    )
    parser.add_argument(
        "--timeout", type=int, help="quorum.device.timeout in ms (default: Corosync's)"
    )
    parser.add_argument(
        "--nodes", type=int, default=2, help="nodes of each cluster (default: %(default)s)"
    )
    parser.add_argument("--runs", type=int, default=20, help="failovers (default: %(default)s)")
    parser.add_argument(
        "--at-once",
        type=int,
        default=DEFAULT_PARALLEL_CLUSTERS,
        help="clusters at the same time (default: %(default)s)",
    )
    parser.add_argument("--write", action="store_true", help="save the results in bench/figures")
    return parser.parse_args()


def main() -> int:
    arguments = _parse_arguments()
    if reason := get_nodes_skip_reason():
        print(f"error: {reason}", file=sys.stderr)
        return 1
    with tempfile.TemporaryDirectory(prefix="thirdvote-steps-") as directory:
        results = run_in_parallel(_build_plans(arguments), Path(directory), _log_result)
    for result in results:
        result.expect_safe()
    rows = [_extract_delays(result) for result in results]
    print(json.dumps(rows, indent=1))
    if arguments.write:
        _save(arguments, rows)
    return 0


if __name__ == "__main__":
    sys.exit(main())
