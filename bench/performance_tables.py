"""Format the results of `python -m bench` as Markdown. bench/README.md shows some of the tables."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from bench import beside, dashboard, group, idle, ledger, memory, restart
from bench.probe import ECHO, VOTE_AFTER_PEER_STOP, VOTE_AFTER_RING_CHANGE, VOTE_ON_JOIN
from bench.process import KIB, MIB
from bench.results import (
    MEDIAN,
    QNETD,
    STATISTICS,
    THIRDVOTE_SAFE,
    THIRDVOTE_STOCK,
    Results,
)
from bench.targets import evaluate_targets

MISSING = "–"
NOT_MEASURED_TEXT = "Not measured this time."

SERVER_LABELS = {
    QNETD: "corosync-qnetd",
    THIRDVOTE_STOCK: "thirdvote, `stock`",
    THIRDVOTE_SAFE: "thirdvote, `safe`",
}

# The tables show only the default policy. The charts and the targets also cover `stock`.
COMPARED_SERVERS = (QNETD, THIRDVOTE_SAFE)
COMPARISON_HEADER = ("corosync-qnetd", "thirdvote")

TARGETS_HEADER = ("", "measured", "target", "met")
MET_TEXT = "yes"

MEMORY_LABELS = {
    idle.TOTAL_MEMORY: "idle",
    idle.TOTAL_MEMORY_WITH_WEB_SERVER: "after the dashboard's first request",
    idle.TOTAL_MEMORY_AFTER_LOGINS: "after twenty logins",
    idle.TOTAL_MEMORY_WITH_ENROLMENT: "with the enrolment process running as well",
    idle.PEAK_MEMORY: "peak, with a command running as well",
    idle.IDLE_MEMORY: "the voting process alone, idle",
}

# From the largest unit to the smallest.
_TIME_UNITS = (("s", 1.0), ("ms", 1e-3), ("µs", 1e-6))
_SIZE_UNITS = (("MiB", MIB), ("KiB", KIB))

# The values in one cell of a table. None was not measured.
CellValues = Sequence[float | None]


def format_number(value: float | None) -> str:
    """Format about three digits. Values below 0.1 get a third decimal, to avoid "0.00"."""
    if value is None:
        return MISSING
    magnitude = abs(value)
    if magnitude >= 100:
        decimals = 0
    elif magnitude >= 10:
        decimals = 1
    elif 0 < magnitude < 0.1:
        decimals = 3
    else:
        decimals = 2
    return f"{value:,.{decimals}f}"


def format_sizes(values: CellValues) -> str:
    """Format sizes in bytes, in the unit that suits the first of them."""
    return _format_with_unit(values, _SIZE_UNITS)


def format_times(values: CellValues) -> str:
    """Format durations in seconds, in the unit that suits the first of them."""
    return _format_with_unit(values, _TIME_UNITS)


def _format_with_unit(values: CellValues, units: Sequence[tuple[str, float]]) -> str:
    measured = [value for value in values if value is not None]
    if not measured:
        return MISSING
    fitting_units = [(name, size) for name, size in units if measured[0] >= size]
    unit_name, unit_size = fitting_units[0] if fitting_units else units[-1]
    numbers = " / ".join(format_number(value / unit_size) for value in measured)
    return f"{numbers} {unit_name}"


def format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Format a Markdown table, omitting the rows in which all values are missing."""
    lines = [_format_row(row) for row in rows if set(row[1:]) != {MISSING}]
    if not lines:
        return NOT_MEASURED_TEXT
    alignments = ["---", *("---:" for _ in header[1:])]
    separator = "|" + "|".join(alignments) + "|"
    return "\n".join([_format_row(header), separator, *lines])


def _format_row(cells: Sequence[str]) -> str:
    return "|" + "|".join(f" {cell} " if cell else " " for cell in cells) + "|"


def _get_statistics(results: Results, server: str, metric: str, clusters: int) -> CellValues:
    return [results.get(server, f"{metric}, {statistic}", clusters) for statistic in STATISTICS]


def _time_cells(results: Results, metric: str, clusters: int = 0) -> list[str]:
    return [format_times([results.get(server, metric, clusters)]) for server in COMPARED_SERVERS]


def _size_cells(results: Results, metric: str, clusters: int = 0) -> list[str]:
    return [format_sizes([results.get(server, metric, clusters)]) for server in COMPARED_SERVERS]


def _statistics_cells(results: Results, metric: str, clusters: int) -> list[str]:
    return [
        format_times(_get_statistics(results, server, metric, clusters))
        for server in COMPARED_SERVERS
    ]


def _memory_table(results: Results) -> str:
    rows = [[label, *_size_cells(results, metric)] for metric, label in MEMORY_LABELS.items()]
    for metric in (memory.WITHOUT_TLS, memory.WITH_TLS, memory.WITH_CERTIFICATE):
        for clusters in results.cluster_counts(metric):
            rows.append([metric, *_size_cells(results, metric, clusters)])
    return format_table(["", *COMPARISON_HEADER], rows)


def _one_cluster_table(results: Results) -> str:
    rows = [
        [metric, *_time_cells(results, f"{metric}, {MEDIAN}", clusters=1)]
        for metric in (ECHO, VOTE_ON_JOIN, VOTE_AFTER_PEER_STOP)
    ]
    start_cells = _time_cells(results, f"{restart.START_TIME}, {MEDIAN}")
    rows.append(["first response after the process starts", *start_cells])
    rows.append([idle.FIRST_SSH_RESPONSE, *_time_cells(results, idle.FIRST_SSH_RESPONSE)])
    return format_table(["", *COMPARISON_HEADER], rows)


def _latency_table(results: Results) -> str:
    rows = [
        [f"{clusters:,}", *_statistics_cells(results, VOTE_AFTER_RING_CHANGE, clusters)]
        for clusters in results.cluster_counts(f"{VOTE_AFTER_RING_CHANGE}, {MEDIAN}")
    ]
    return format_table(["clusters", *COMPARISON_HEADER], rows)


def _restart_table(results: Results) -> str:
    metrics = (restart.DEGRADED_RECOVERY, restart.HEALTHY_RECOVERY, restart.ECHO_DURING_RECOVERY)
    rows = [
        [f"{metric}, {clusters:,} clusters", *_statistics_cells(results, metric, clusters)]
        for clusters in results.cluster_counts(restart.TOTAL_RECOVERY)
        for metric in metrics
    ]
    return format_table(["", *COMPARISON_HEADER], rows)


def _ledger_table(results: Results) -> str:
    rows = [
        [metric, format_number(results.get(THIRDVOTE_SAFE, metric))]
        for metric in (ledger.SERIAL_RATE, ledger.BATCH_RATE)
    ]
    return format_table(["", "thirdvote"], rows)


def _beside_summary(results: Results) -> str:
    metric = f"{VOTE_AFTER_PEER_STOP}, {MEDIAN}"
    medians = [
        median
        for scenario in beside.SCENARIOS
        for clusters in results.cluster_counts(metric)
        if (median := results.get(scenario.name, metric, clusters)) is not None
    ]
    if not medians:
        return NOT_MEASURED_TEXT
    return (
        f"In {len(medians)} scenarios, including a blocked log and an overloaded dashboard, the "
        f"median vote took between {format_times([min(medians)])} and "
        f"{format_times([max(medians)])} with `stock`."
    )


def _dashboard_summary(results: Results) -> str:
    cluster_counts = results.cluster_counts(dashboard.IDLE_PHASE)
    if not cluster_counts:
        return NOT_MEASURED_TEXT
    clusters = max(cluster_counts)
    alone_s = results.get(dashboard.WITHOUT_DASHBOARD, dashboard.IDLE_PHASE, clusters)
    watched_s = results.get(dashboard.WITH_DASHBOARD, dashboard.IDLE_PHASE, clusters)
    return (
        f"For {clusters:,} idle clusters, the voting process used {format_times([watched_s])} of "
        f"CPU time per minute with a dashboard, and {format_times([alone_s])} without one."
    )


def _group_table(results: Results) -> str:
    rows = []
    for metric in (group.SERIAL_RATE, group.BATCH_RATE):
        cells = [format_number(results.get(name, metric)) for name in group.DEPLOYMENT_NAMES]
        rows.append([metric, *cells])
    for metric in (VOTE_ON_JOIN, group.RECOVERY_AFTER_STOP, group.RECOVERY_AFTER_KILL):
        for clusters in results.cluster_counts(f"{metric}, {MEDIAN}"):
            cells = [
                format_times(_get_statistics(results, name, metric, clusters))
                for name in group.DEPLOYMENT_NAMES
            ]
            rows.append([f"{metric}, {clusters:,} clusters", *cells])
    return format_table(["", *group.DEPLOYMENT_NAMES], rows)


def format_target_row(label: str, value: float | None, limit: float) -> list[str]:
    """Return the cells for `TARGETS_HEADER`."""
    if value is None:
        return [label, MISSING, f"{limit:g}", MISSING]
    return [label, format_number(value), f"{limit:g}", MET_TEXT if value <= limit else "**No**"]


def list_target_rows(results: Results) -> list[list[str]]:
    return [
        format_target_row(
            f"{target.description} ({SERVER_LABELS[target.server]})", target.value, target.limit
        )
        for target in evaluate_targets(results)
    ]


def _targets_table(results: Results) -> str:
    return format_table(TARGETS_HEADER, list_target_rows(results))


def _environment_list(results: Results) -> str:
    lines = [f"- {name}: {text}" for name, text in results.environment.items()]
    lines += [f"- not completed: {message}" for message in results.failures]
    return "\n".join(lines)


# `python -m bench` prints them all. A page selects one with the `<!-- make docs: NAME -->` marker.
FORMATTERS: dict[str, Callable[[Results], str]] = {
    "about": _environment_list,
    "targets": _targets_table,
    "one-cluster": _one_cluster_table,
    "latency": _latency_table,
    "restart": _restart_table,
    "memory": _memory_table,
    "ledger": _ledger_table,
    "beside": _beside_summary,
    "dashboard": _dashboard_summary,
    "group": _group_table,
}
