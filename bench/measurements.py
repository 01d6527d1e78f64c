"""Format the stored results in bench/figures as the tables that `bench.documents` inserts."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from functools import cache, partial
from itertools import chain
from pathlib import Path
from typing import Any

from bench import idle, soak_report
from bench.handover_table import (
    DEFAULT_NODES,
    MISSING,
    OVERLAP_COLUMN,
    POWER_CUT_COLUMN,
    RATIOS_TITLE,
    SETUP_LABELS,
    TARGETS,
    THIRDVOTE_NODES,
    TUNED_NODES,
    Table,
    all_faults_title,
    power_cuts_title,
)
from bench.machine import INVOCATION_FIELDS, extract_command, extract_version, format_invocation
from bench.performance_tables import (
    COMPARED_SERVERS,
    FORMATTERS,
    MET_TEXT,
    TARGETS_HEADER,
    format_table,
    format_target_row,
    list_target_rows,
)
from bench.process import MIB
from bench.results import THIRDVOTE_SAFE, Results
from thirdvote.core.portable.quorum_device import DEFAULT_TOKEN_MS

RESULTS_DIRECTORY = Path(__file__).with_name("figures")
ABUSE_PATH = RESULTS_DIRECTORY / "abuse.json"
APART_PATH = RESULTS_DIRECTORY / "apart.json"
HANDOVER_PATH = RESULTS_DIRECTORY / "handover.json"
LOOP_TURNS_PATH = RESULTS_DIRECTORY / "loop_turns.json"
# The runs of the benchmarks that have no `--write` option. This file is edited by hand.
OTHER_RUNS_PATH = RESULTS_DIRECTORY / "other_runs.json"
PACKET_LOSS_PATH = RESULTS_DIRECTORY / "packet_loss.json"
PAUSES_PATH = RESULTS_DIRECTORY / "pauses.json"
PERFORMANCE_PATH = RESULTS_DIRECTORY / "performance.json"
SOAK_PATH = RESULTS_DIRECTORY / "soak.json"
# No page shows these results. The simulator's tests read them.
STEPS_PATH = RESULTS_DIRECTORY / "steps.json"

# Both arbitrators with each corosync.conf, and then `thirdvote node`.
MAIN_SETUPS = (
    SETUP_LABELS[DEFAULT_NODES, "stock"],
    SETUP_LABELS[DEFAULT_NODES, "safe"],
    SETUP_LABELS[TUNED_NODES, "stock"],
    SETUP_LABELS[TUNED_NODES, "safe"],
    SETUP_LABELS[THIRDVOTE_NODES, "on both"],
)

# The faults in the summary table, and their row labels.
SUMMARY_LABELS_BY_FAULT = {
    "node 1 isolated (cable)": "a node loses its network but keeps running",
    "split, then the holder's path is silent": (
        "the nodes lose contact, then the node with the vote becomes unreachable"
    ),
    "split, then the holder's daemon is killed": (
        "the nodes lose contact, then the daemon with the vote is killed"
    ),
    "daemon killed, then split": "a daemon is killed, then the nodes lose contact",
}


@cache
def _load_json(path: Path) -> Any:
    return json.loads(path.read_text(encoding="utf-8"))


def _load_performance() -> Results:
    return Results.from_json(PERFORMANCE_PATH.read_text(encoding="utf-8"))


def _load_handover_table(title: str) -> Table:
    return _load_json(HANDOVER_PATH)["tables"][title]


def _load_abuse_results() -> dict[str, Any]:
    return {name: run for table in _load_json(ABUSE_PATH).values() for name, run in table.items()}


def _list_runs() -> list[str]:
    """Return the line of `format_invocation` for each published run."""
    stored_results = [
        *map(_load_json, (APART_PATH, PACKET_LOSS_PATH, PAUSES_PATH, LOOP_TURNS_PATH)),
        *_load_abuse_results().values(),
    ]
    runs = [
        *chain.from_iterable(_load_json(HANDOVER_PATH)["runs"].values()),
        *(result["run"] for result in stored_results),
        format_invocation(_load_performance().environment),
        format_invocation(_load_json(SOAK_PATH)["environment"]),
        *_load_json(OTHER_RUNS_PATH),
    ]
    return list(dict.fromkeys(runs))


def _format_runs() -> str:
    """List the commands, grouped by their version, date and machine."""
    items_by_conditions: dict[str, list[str]] = {}
    for run in _list_runs():
        command = extract_command(run)
        conditions = run.removeprefix(f"{command}, ")
        items_by_conditions.setdefault(conditions, []).append(f"- {command}")
    return "\n\n".join(
        "\n".join([f"With {conditions}:", "", *items])
        for conditions, items in items_by_conditions.items()
    )


def _format_performance(name: str) -> str:
    return FORMATTERS[name](_load_performance())


def _format_about() -> str:
    """Describe the run of `python -m bench`, without what the list of runs has."""
    results = _load_performance()
    details = {
        name: text for name, text in results.environment.items() if name not in INVOCATION_FIELDS
    }
    return FORMATTERS["about"](replace(results, environment=details))


def _format_power_cuts() -> str:
    table = _load_handover_table(power_cuts_title(DEFAULT_TOKEN_MS))
    rows = []
    for label in dict.fromkeys([*MAIN_SETUPS, *table]):
        measured = table.get(label, {})
        cells = [measured.get(column, MISSING) for column in (POWER_CUT_COLUMN, OVERLAP_COLUMN)]
        rows.append([label, *cells])
    return format_table(["", "failover", "overlap"], rows)


def _format_mean_failover(setup_label: str) -> str:
    """Format the mean failover after a power cut, at Corosync's default token timeout."""
    power_cuts = _load_handover_table(power_cuts_title(DEFAULT_TOKEN_MS))
    # Keep only the mean of a cell such as "8.0 (7.0 to 9.0)".
    return power_cuts[setup_label].get(POWER_CUT_COLUMN, MISSING).split()[0]


def _format_handover_summary() -> str:
    """Format the most important faults, at Corosync's default token timeout."""
    all_faults = _load_handover_table(all_faults_title(DEFAULT_TOKEN_MS))
    rows = [["a node loses power", *(_format_mean_failover(setup) for setup in MAIN_SETUPS)]]
    for fault, label in SUMMARY_LABELS_BY_FAULT.items():
        rows.append([label, *(all_faults[fault].get(setup, MISSING) for setup in MAIN_SETUPS)])
    return format_table(["fault", *MAIN_SETUPS[:-1], "`thirdvote node`"], rows)


def _format_apart_cells() -> list[str]:
    stored = _load_json(APART_PATH)
    qnetd, thirdvote = (
        f"{values['the vote moved to the other node']} of {values['restarts']}"
        for values in stored["servers"].values()
    )
    return [f"{qnetd} times", f"{thirdvote} (v{extract_version(stored['run'])})"]


def _format_failover_cells() -> list[str]:
    qnetd = _format_mean_failover(SETUP_LABELS[DEFAULT_NODES, "stock"])
    tuned_qnetd = _format_mean_failover(SETUP_LABELS[TUNED_NODES, "stock"])
    thirdvote = _format_mean_failover(SETUP_LABELS[TUNED_NODES, "safe"])
    versions = _load_json(HANDOVER_PATH)["versions"][power_cuts_title(DEFAULT_TOKEN_MS)]
    version = versions[SETUP_LABELS[TUNED_NODES, "safe"]][POWER_CUT_COLUMN]
    return [f"{qnetd} s ({tuned_qnetd} s if tuned)", f"{thirdvote} s (v{version})"]


def _format_memory_cells() -> list[str]:
    results = _load_performance()
    sizes = [results.get(server, idle.TOTAL_MEMORY) for server in COMPARED_SERVERS]
    qnetd, thirdvote = (MISSING if size is None else f"{size / MIB:.0f} MiB" for size in sizes)
    version = results.get_version(THIRDVOTE_SAFE, idle.TOTAL_MEMORY)
    return [qnetd, f"{thirdvote} (v{version})"]


def _list_all_target_rows() -> list[list[str]]:
    """Return a row for each target for failover, speed and memory."""
    ratios = _load_handover_table(RATIOS_TITLE)
    rows = []
    for setup, max_ratio, baseline in TARGETS:
        details = f"{SETUP_LABELS[setup.node_type, setup.variant]}, `token: {setup.token_ms}`"
        label = f"failover, compared with {baseline} ({details})"
        ratio = ratios.get(str(setup), {}).get(baseline)
        rows.append(format_target_row(label, float(ratio) if ratio else None, max_ratio))
    return [*rows, *list_target_rows(_load_performance())]


def _format_missed_targets() -> str:
    """Count the targets that are met, and list those that are missed or were not measured."""
    rows = _list_all_target_rows()
    missed_rows = [cells for *cells, verdict in rows if verdict != MET_TEXT]
    if not missed_rows:
        return f"All {len(rows)} targets are met."
    table = format_table(TARGETS_HEADER[:-1], missed_rows)
    return f"Of {len(rows)} targets, **these are not met**:\n\n{table}"


def _format_pauses() -> str:
    """Format how long a lone node is inquorate when the arbitrator pauses."""
    timeouts = _load_json(PAUSES_PATH)["timeouts"]
    pauses = list(next(iter(timeouts.values())))
    header = ["`timeout`", *(f"pause of {pause} s" for pause in pauses)]
    rows = []
    for timeout_ms, cells in timeouts.items():
        rows.append([f"`{timeout_ms}`", *(cells[pause] for pause in pauses)])
    return format_table(header, rows)


def _format_servers(path: Path) -> str:
    """Format stored results with a column for each server, and a row for each metric."""
    servers = _load_json(path)["servers"]
    rows = []
    for metric in next(iter(servers.values())):
        rows.append([metric, *(values[metric] for values in servers.values())])
    return format_table(["", *servers], rows)


def _format_loop_turns() -> str:
    """Format the longest turn of the event loop for each phase and fleet."""
    fleets = _load_json(LOOP_TURNS_PATH)["fleets"]
    rows = []
    for phase in next(iter(fleets.values())):
        rows.append([phase, *(f"{1_000 * turns[phase]:.0f}" for turns in fleets.values())])
    return format_table(["longest turn, ms", *fleets], rows)


def _format_soak() -> str:
    return soak_report.format_report(_load_json(SOAK_PATH))


def _format_abuse_summary() -> str:
    runs = _load_abuse_results()
    failed = {name: run["failures"] for name, run in runs.items() if run["failures"]}
    slowest = max(runs, key=lambda name: runs[name]["longest_echo_s"])
    loads = [run["load"] for run in runs.values()]
    lines = [
        f"{len(runs) - len(failed)} of {len(runs)} runs passed",
        *(f"Failed: {name} ({'; '.join(failures)})" for name, failures in failed.items()),
        f"The longest echo took {runs[slowest]['longest_echo_s']:.1f} s: {slowest}",
        f"The machine's load average was between {min(loads):.0f} and {max(loads):.0f}",
    ]
    return "\n".join(f"- {line}." for line in lines)


# Keyed by the name in the `<!-- make docs: NAME -->` marker.
PARTS: dict[str, Callable[[], str]] = {
    **{
        name: partial(_format_performance, name)
        for name in ("memory", "one-cluster", "latency", "restart")
    },
    "about": _format_about,
    "missed-targets": _format_missed_targets,
    "runs": _format_runs,
    "power-cuts": _format_power_cuts,
    "handover-summary": _format_handover_summary,
    "pauses": _format_pauses,
    "apart": partial(_format_servers, APART_PATH),
    "packet-loss": partial(_format_servers, PACKET_LOSS_PATH),
    "loop-turns": _format_loop_turns,
    "soak": _format_soak,
    "abuse-summary": _format_abuse_summary,
}

# The measured cells of README.md's comparison, keyed by the link text that starts their row.
ROWS: dict[str, Callable[[], list[str]]] = {
    "The vote changes sides": _format_apart_cells,
    "Average time to quorum": _format_failover_cells,
    "Idle memory": _format_memory_cells,
}
