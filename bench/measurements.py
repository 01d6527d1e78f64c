"""Format the stored results in bench/figures as the tables that `bench.documents` inserts."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import Any

from bench import idle, restart, soak_report
from bench.handover_table import (
    DEFAULT_NODES,
    DETECTION,
    POWER_CUT_COLUMN,
    RATIOS_TITLE,
    SETUP_LABELS,
    TARGETS,
    THIRDVOTE_NODES,
    TOKEN_TIMEOUTS_MS,
    TUNED_NODES,
    Table,
    all_faults_title,
    format_markdown,
    power_cuts_title,
)
from bench.performance_tables import FORMATTERS, format_sizes, format_table, format_times
from bench.probe import ECHO
from bench.results import MEDIAN, QNETD, THIRDVOTE_SAFE, Results
from bench.targets import TARGET_MET

RESULTS_DIRECTORY = Path(__file__).with_name("figures")
ABUSE_PATH = RESULTS_DIRECTORY / "abuse.json"

ABUSE_HEADER = (
    "| what | how much | votes | echoes, ms: median / 99 % / longest | processor | memory, MiB: "
    "before → most → after | lines of log |\n"
    "|---|---|---|---|---|---|---|"
)
APART_PATH = RESULTS_DIRECTORY / "apart.json"
HANDOVER_PATH = RESULTS_DIRECTORY / "handover.json"
LOOP_TURNS_PATH = RESULTS_DIRECTORY / "loop_turns.json"
PAUSES_PATH = RESULTS_DIRECTORY / "pauses.json"
PERFORMANCE_PATH = RESULTS_DIRECTORY / "performance.json"
SOAK_PATH = RESULTS_DIRECTORY / "soak.json"
STEPS_PATH = RESULTS_DIRECTORY / "steps.json"

# Both arbitrators with each corosync.conf, and then `thirdvote node`.
MAIN_SETUPS = (
    SETUP_LABELS[DEFAULT_NODES, "stock"],
    SETUP_LABELS[DEFAULT_NODES, "safe"],
    SETUP_LABELS[TUNED_NODES, "stock"],
    SETUP_LABELS[TUNED_NODES, "safe"],
    SETUP_LABELS[THIRDVOTE_NODES, "on both"],
)

# The stored results contain more setups than the tables of all faults show.
ALL_FAULTS_COLUMNS = (*MAIN_SETUPS, SETUP_LABELS[DEFAULT_NODES, "fast"], DETECTION)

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


@cache
def _load_performance() -> Results:
    return Results.from_json(PERFORMANCE_PATH.read_text(encoding="utf-8"))


def _load_handover_table(title: str) -> Table:
    table: Table = _load_json(HANDOVER_PATH)["tables"][title]
    return table


def _format_performance(name: str) -> str:
    return FORMATTERS[name](_load_performance())


def _format_power_cuts(token_ms: int) -> str:
    return format_markdown(_load_handover_table(power_cuts_title(token_ms)))


def _format_all_faults(token_ms: int) -> str:
    return format_markdown(_load_handover_table(all_faults_title(token_ms)), ALL_FAULTS_COLUMNS)


def _format_handover_summary() -> str:
    """Format the most important faults, at Corosync's default token timeout."""
    token_ms = TOKEN_TIMEOUTS_MS[0]
    power_cuts = _load_handover_table(power_cuts_title(token_ms))
    all_faults = _load_handover_table(all_faults_title(token_ms))
    # Keep only the mean of a cell such as "8.0 (7.0 to 9.0)".
    means = [power_cuts[setup][POWER_CUT_COLUMN].split()[0] for setup in MAIN_SETUPS]
    rows = [["a node loses power", *means]]
    for fault, label in SUMMARY_LABELS_BY_FAULT.items():
        rows.append([label, *(all_faults[fault][setup] for setup in MAIN_SETUPS)])
    return format_table(["fault", *MAIN_SETUPS[:-1], "`thirdvote node`"], rows)


def _format_token_timeouts() -> str:
    """Format the mean and range of the failover after a power cut, at each token timeout."""
    tables = [_load_handover_table(power_cuts_title(token_ms)) for token_ms in TOKEN_TIMEOUTS_MS]
    rows = []
    for label in (*MAIN_SETUPS, DETECTION):
        rows.append([label, *(table[label][POWER_CUT_COLUMN] for table in tables)])
    columns = [f"`token: {token_ms}`" for token_ms in TOKEN_TIMEOUTS_MS]
    return format_table(["seconds until the other node has quorum", *columns], rows)


def _format_comparison() -> str:
    """Format the main performance results of corosync-qnetd and thirdvote."""
    results = _load_performance()
    row_definitions = (
        ("time for an echo, with 1,000 clusters", f"{ECHO}, {MEDIAN}", 1_000, format_times),
        ("start", f"{restart.START_TIME}, {MEDIAN}", 0, format_times),
        ("memory, idle, all processes", idle.TOTAL_MEMORY, 0, format_sizes),
    )
    rows = []
    for label, metric, clusters, format_cell in row_definitions:
        qnetd = format_cell([results.get(QNETD, metric, clusters)])
        thirdvote = format_cell([results.get(THIRDVOTE_SAFE, metric, clusters)])
        rows.append([label, qnetd, thirdvote])
    return format_table(["", "corosync-qnetd", "thirdvote"], rows)


def _format_steps() -> str:
    """Format how long after a ring change Corosync decides on quorum."""
    header = [
        "",
        "failovers",
        "lost node loses quorum, s after the ring change",
        "surviving node gains quorum, s after the ring change",
    ]
    rows = []
    for name, run in _load_json(STEPS_PATH).items():
        lost_range = _format_trimmed_range(run["lost"])
        survivor_range = _format_trimmed_range(run["survivor"])
        rows.append([name, str(len(run["survivor"])), lost_range, survivor_range])
    return format_table(header, rows)


def _format_trimmed_range(sorted_times: list[float]) -> str:
    """Format the range of the values, without the lowest and highest 2%."""
    outlier_count = len(sorted_times) // 50
    return f"{sorted_times[outlier_count]:.1f} to {sorted_times[-1 - outlier_count]:.1f}"


def _format_handover_targets() -> str:
    ratios = _load_handover_table(RATIOS_TITLE)
    rows = []
    for setup, max_ratio, baseline in TARGETS:
        label = SETUP_LABELS[setup.node_type, setup.variant]
        ratio = ratios[str(setup)][baseline]
        state = TARGET_MET if float(ratio) <= max_ratio else "missed"
        rows.append([label, str(setup.token_ms), baseline, f"{max_ratio:g}", ratio, state])
    header = ["cluster", "`token`", "compared with", "limit", "measured", "result"]
    return format_table(header, rows)


def _format_pauses() -> str:
    """Format how long a lone node is inquorate when the arbitrator pauses."""
    stored = _load_json(PAUSES_PATH)
    timeouts = stored["timeouts"]
    pauses = list(next(iter(timeouts.values())))
    header = ["`timeout`", *(f"pause of {pause} s" for pause in pauses)]
    rows = []
    for timeout_ms, cells in timeouts.items():
        rows.append([f"`{timeout_ms}`", *(cells[pause] for pause in pauses)])
    return format_table(header, rows) + f"\n\n{stored['run']}"


def _format_apart() -> str:
    """Format how often the vote moves when the arbitrator restarts during a split."""
    stored = _load_json(APART_PATH)
    servers = stored["servers"]
    rows = []
    for metric in next(iter(servers.values())):
        rows.append([metric, *(values[metric] for values in servers.values())])
    return format_table(["", *servers], rows) + f"\n\n{stored['run']}"


def _format_loop_turns() -> str:
    """Format the longest turn of the event loop for each phase and fleet."""
    stored = _load_json(LOOP_TURNS_PATH)
    fleets = stored["fleets"]
    rows = []
    for phase in next(iter(fleets.values())):
        rows.append([phase, *(f"{1_000 * turns[phase]:.0f}" for turns in fleets.values())])
    return format_table(["longest turn, ms", *fleets], rows) + f"\n\n{stored['run']}"


def _format_soak() -> str:
    return soak_report.format_report(_load_json(SOAK_PATH))


def _format_abuse(table: str) -> str:
    runs = _load_json(ABUSE_PATH)[table].values()
    return "\n".join([ABUSE_HEADER, *(run["row"] for run in runs)])


def _format_abuse_summary() -> str:
    runs = {name: run for table in _load_json(ABUSE_PATH).values() for name, run in table.items()}
    failed = {name: run["failures"] for name, run in runs.items() if run["failures"]}
    slowest = max(runs, key=lambda name: runs[name]["longest_echo_s"])
    loads = [run["load"] for run in runs.values()]
    environments = sorted({run["environment"] for run in runs.values()})
    lines = [
        f"{len(runs) - len(failed)} of {len(runs)} runs passed",
        *(f"Failed: {name} ({'; '.join(failures)})" for name, failures in failed.items()),
        f"The longest echo took {runs[slowest]['longest_echo_s']:.1f} s: {slowest}",
        f"The machine's load average was between {min(loads):.0f} and {max(loads):.0f}",
        *(f"Measured on {environment}" for environment in environments),
    ]
    return "\n".join(f"- {line}." for line in lines)


# Keyed by the name in the `<!-- make docs: NAME -->` marker.
PARTS: dict[str, Callable[[], str]] = {
    **{name: partial(_format_performance, name) for name in FORMATTERS},
    **{f"power-cuts-{ms}": partial(_format_power_cuts, ms) for ms in TOKEN_TIMEOUTS_MS},
    **{f"all-faults-{ms}": partial(_format_all_faults, ms) for ms in TOKEN_TIMEOUTS_MS},
    "handover-summary": _format_handover_summary,
    "tokens": _format_token_timeouts,
    "comparison": _format_comparison,
    "steps": _format_steps,
    "handover-targets": _format_handover_targets,
    "pauses": _format_pauses,
    "apart": _format_apart,
    "loop-turns": _format_loop_turns,
    "soak": _format_soak,
    "abuse-summary": _format_abuse_summary,
    "abuse-network": partial(_format_abuse, "network"),
    "abuse-machine": partial(_format_abuse, "machine"),
}
