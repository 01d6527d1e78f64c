"""Measures on real Corosync nodes how long a fault stops the cluster, and how long two sides have
quorum at once.

Each fault happens at corosync-qnetd and at `thirdvote serve` in the same run.
`python -m bench.handover [--runs 5]` prints the tables; `--write` puts them into bench/README.md;
`--fault power` takes only the power cuts.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path

from bench import documents
from bench.handover_table import (
    DEFAULT_NODES,
    DETECTION,
    FAULTS,
    RATIOS_TITLE,
    SERVERS,
    THIRDVOTE_NODES,
    TOKEN_TIMEOUTS_MS,
    TUNED_NODES,
    VARIANTS_BY_NODES,
    NoQuorumError,
    OtherSideWonError,
    Report,
    Setup,
    Table,
    all_faults_title,
    format_markdown,
    power_cuts_title,
)
from bench.machine import describe_invocation, extract_command, extract_version
from bench.measurements import HANDOVER_PATH
from tests.e2e.lab.arbitrator import (
    WITHOUT_HA_GUESTS,
    Arbitrator,
    QnetdArbitrator,
    ThirdvoteArbitrator,
)
from tests.e2e.lab.fleet import Plan, Result, run_in_parallel
from tests.e2e.lab.network import Switch
from tests.e2e.lab.requirements import get_nodes_skip_reason
from tests.e2e.lab.scene import (
    Fault,
    Scene,
    find_quorate_partition,
    heartbeat_s,
    is_only_quorate_partition,
    settle_timeout_s,
    wait_until_stable,
)
from tests.e2e.lab.settings import Settings
from tests.e2e.lab.watch import State
from thirdvote.core.portable.quorum_device import RECOMMENDED_TIMEOUT_MS

ArbitratorFactory = Callable[[Switch, Path], Arbitrator]

ARBITRATOR_FACTORIES: dict[str, ArbitratorFactory] = {
    "stock": partial(QnetdArbitrator, server="stock"),
    "safe": partial(
        ThirdvoteArbitrator, options=("--handover", "safe", "--config", WITHOUT_HA_GUESTS)
    ),
    "fast": partial(
        ThirdvoteArbitrator, options=("--handover", "fast", "--config", WITHOUT_HA_GUESTS)
    ),
}
DEVICE_TIMEOUTS_MS = {DEFAULT_NODES: None, TUNED_NODES: RECOMMENDED_TIMEOUT_MS}

# The choices of `--nodes`.
NODE_TYPES = {"default": DEFAULT_NODES, "timeout": TUNED_NODES, "daemon": THIRDVOTE_NODES}

# The nodes that run `thirdvote node`.
NODE_IDS_BY_PLACEMENT = {
    "on both": frozenset({1, 2}),
    "on node 1": frozenset({1}),
    "on node 2": frozenset({2}),
}

# Before each fault, a cluster is fully connected for this long, plus up to one heartbeat.
STEADY_S = 8.0

# The default number of clusters per setup. With more, two CPUs would distort the results.
DEFAULT_PARALLEL_CLUSTERS = 5


def build_plans(
    token_ms: int,
    runs: int,
    servers: Iterable[str],
    fault_filters: Iterable[str],
    parallel_clusters: int,
    node_types: Collection[str] = VARIANTS_BY_NODES,
) -> Iterator[tuple[Setup, Plan]]:
    """Yield a plan for each cluster, distributing the runs of a setup over its clusters.

    A fault is included if its name contains one of `fault_filters`, or if there are no filters.
    """
    faults = tuple(map(with_diagnosis, _select_faults(tuple(fault_filters))))
    cluster_count = min(runs, parallel_clusters)
    for setup, settings, arbitrator in _list_setups(token_ms, tuple(servers)):
        if setup.node_type not in node_types:
            continue
        pause_s = (STEADY_S, STEADY_S + heartbeat_s(settings))
        for index in range(cluster_count):
            schedule: list[Fault] = []
            for run in range(index, runs, cluster_count):
                # Spread the runs evenly over a heartbeat, so that even a few give a fair mean.
                phase = (run + 0.5) / runs
                schedule += [replace(fault, moment=phase) for fault in _rotate(faults, index)]
            name = f"{setup}, {index + 1}"
            yield setup, Plan(name, settings, 2, arbitrator, tuple(schedule), pause_s)


def with_diagnosis(fault: Fault) -> Fault:
    """Return a fault whose error says who has quorum if the expected side does not get it."""

    def is_settled(states: Mapping[int, State]) -> bool:
        if fault.winners is None:
            return find_quorate_partition(states) is not None
        return bool(is_only_quorate_partition(states, fault.winners))

    def inject(scene: Scene) -> float:
        fault_at = fault.inject(scene)
        watch = scene.cluster.watch
        # The lab repairs the cluster before it reports an error, so the states are gone by then.
        try:
            wait_until_stable(watch, is_settled, settle_timeout_s(scene.cluster), fault.name)
        except AssertionError as error:
            if not any(state.quorate for state in watch.now.values()):
                raise NoQuorumError(f"no node has quorum: {error}") from error
            if find_quorate_partition(watch.now) and not is_settled(watch.now):
                raise OtherSideWonError(f"the other side won: {error}") from error
            raise
        return fault_at

    return replace(fault, inject=inject)


def _select_faults(filters: tuple[str, ...]) -> tuple[Fault, ...]:
    if not filters:
        return FAULTS
    return tuple(fault for fault in FAULTS if any(text in fault.name for text in filters))


def _list_setups(
    token_ms: int, servers: tuple[str, ...]
) -> Iterator[tuple[Setup, Settings, ArbitratorFactory]]:
    for node_type, timeout_ms in DEVICE_TIMEOUTS_MS.items():
        for server in servers:
            settings = Settings(token_ms=token_ms, timeout_ms=timeout_ms)
            yield Setup(token_ms, node_type, server), settings, ARBITRATOR_FACTORIES[server]
    if "safe" in servers:
        for placement, node_ids in NODE_IDS_BY_PLACEMENT.items():
            setup = Setup(token_ms, THIRDVOTE_NODES, placement)
            settings = Settings(token_ms=token_ms, own_daemons=node_ids)
            yield setup, settings, ARBITRATOR_FACTORIES["safe"]


def _rotate(faults: tuple[Fault, ...], cluster_index: int) -> tuple[Fault, ...]:
    """Start each cluster at a different fault, so that their load peaks do not coincide."""
    offset = cluster_index * 3 % max(1, len(faults))
    return faults[offset:] + faults[:offset]


def measure(token_ms: int, arguments: argparse.Namespace) -> list[tuple[Setup, Result]]:
    """Run all selected setups with one token timeout, in parallel."""
    setups_by_name = {}
    plans = []
    for setup, plan in build_plans(
        token_ms,
        runs=arguments.runs,
        servers=arguments.server or SERVERS,
        fault_filters=arguments.fault or (),
        parallel_clusters=arguments.at_once,
        node_types=[NODE_TYPES[choice] for choice in arguments.nodes or NODE_TYPES],
    ):
        setups_by_name[plan.name] = setup
        plans.append(plan)
    with tempfile.TemporaryDirectory(prefix="thirdvote-handover-") as directory:
        results = run_in_parallel(plans, Path(directory), _log_result)
    return [(setups_by_name[result.plan.name], result) for result in results]


def save_tables(tables: dict[str, Table]) -> None:
    """Merge the tables into the stored results, and update the documentation.

    A run that repeats all stored measurements of a token timeout replaces the earlier runs with
    that timeout. Any other run replaces only an earlier run of the same command. Each cell keeps
    the version of thirdvote that it was measured with.
    """
    stored = json.loads(HANDOVER_PATH.read_text(encoding="utf-8"))
    invocation = describe_invocation("bench.handover")
    command = extract_command(invocation)
    for token_ms in TOKEN_TIMEOUTS_MS:
        titles = (power_cuts_title(token_ms), all_faults_title(token_ms))
        measured_cells = _list_cells(tables, titles)
        if not measured_cells:
            continue
        runs = stored["runs"].get(str(token_ms), [])
        if measured_cells >= _list_cells(stored["tables"], titles):
            runs = []
            stored["tables"] |= {title: {} for title in titles}
            stored["versions"] |= {title: {} for title in titles}
        other_runs = [run for run in runs if not run.startswith(command)]
        stored["runs"][str(token_ms)] = [*other_runs, invocation]

    version = extract_version(invocation)
    for title, table in tables.items():
        stored_table = stored["tables"].setdefault(title, {})
        stored_versions = stored["versions"].setdefault(title, {})
        for label, row in table.items():
            stored_table.setdefault(label, {}).update(row)
            stored_versions.setdefault(label, {}).update(dict.fromkeys(row, version))

    text = json.dumps(stored, indent=1, ensure_ascii=False)
    HANDOVER_PATH.write_text(text + "\n", encoding="utf-8")
    documents.main()


def _list_cells(tables: dict[str, Table], titles: Iterable[str]) -> set[tuple[str, str, str]]:
    """Return the title, row and column of each cell that a repeated run is certain to fill."""
    return {
        (title, label, column)
        for title in titles
        for label, row in tables.get(title, {}).items()
        for column in row
        # Whether some faults lead to a new ring depends on their timing.
        if column != DETECTION
    }


def _log(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


def _log_result(result: Result) -> None:
    outcome = result.outcome
    if outcome is None:
        summary = str(result.error).partition("\n")[0]
    else:
        summary = f"failover {outcome.handover_s:.2f} s, overlap {outcome.overlap_s:.2f} s"
    _log(f"{result.plan.name}: {result.fault.name}: {summary}")


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.handover", description=__doc__)
    parser.add_argument(
        "--runs", type=int, default=5, help="runs of each fault (default: %(default)s)"
    )
    parser.add_argument(
        "--token",
        type=int,
        choices=TOKEN_TIMEOUTS_MS,
        action="append",
        help="only this token timeout, in ms",
    )
    parser.add_argument(
        "--server", choices=SERVERS, action="append", help="only this arbitrator (may be repeated)"
    )
    parser.add_argument(
        "--nodes",
        choices=NODE_TYPES,
        action="append",
        help="only nodes of this kind (may be repeated)",
    )
    parser.add_argument(
        "--fault",
        action="append",
        help="only faults with this text in their name (may be repeated)",
    )
    parser.add_argument(
        "--at-once",
        type=int,
        default=DEFAULT_PARALLEL_CLUSTERS,
        help="clusters of each kind at the same time (default: %(default)s)",
    )
    parser.add_argument(
        "--write", action="store_true", help="put what was measured into bench/README.md"
    )
    return parser.parse_args()


def main() -> int:
    arguments = _parse_arguments()
    if reason := get_nodes_skip_reason():
        _log(f"error: {reason}")
        return 1

    started_at = time.monotonic()
    results = []
    for token_ms in arguments.token or TOKEN_TIMEOUTS_MS:
        results += measure(token_ms, arguments)
    report = Report(results)
    tables = report.build_tables()
    print("\n\n".join(f"{title}\n\n{format_markdown(table)}" for title, table in tables.items()))
    published = json.loads(HANDOVER_PATH.read_text(encoding="utf-8"))["tables"]
    faults = list(report.find_faults(published[RATIOS_TITLE]))
    if arguments.write:
        save_tables(tables)
    _log(f"took {time.monotonic() - started_at:.0f} s")

    for message in faults:
        _log(f"fault: {message}")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
