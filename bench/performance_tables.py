"""Format the results of `python -m bench` as Markdown tables for bench/README.md."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

from bench import beside, dashboard, group, idle, ledger, memory, restart, scale
from bench.probe import ECHO, VOTE_AFTER_PEER_STOP, VOTE_AFTER_RING_CHANGE, VOTE_ON_JOIN
from bench.process import KIB, MIB
from bench.results import (
    MEDIAN,
    QNETD,
    SERVERS,
    STATISTICS,
    THIRDVOTE_SAFE,
    THIRDVOTE_STOCK,
    Results,
)
from bench.targets import bytes_per_node, evaluate_targets, ratio

MISSING = "–"

SERVER_LABELS = {
    QNETD: "corosync-qnetd",
    THIRDVOTE_STOCK: "thirdvote, `stock`",
    THIRDVOTE_SAFE: "thirdvote, `safe`",
}
COMPARISON_HEADER = [*SERVER_LABELS.values(), "ratio, `stock`", "ratio, `safe`"]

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


def _format_ratios(values: CellValues, baselines: CellValues) -> str:
    ratios = [ratio(value, baseline) for value, baseline in zip(values, baselines, strict=True)]
    return " / ".join(map(format_number, ratios)) if any(ratios) else MISSING


def format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Format a Markdown table, omitting the rows in which all values are missing."""
    lines = [_format_row(row) for row in rows if set(row[1:]) != {MISSING}]
    if not lines:
        return "Not measured this time."
    alignments = ["---", *("---:" for _ in header[1:])]
    separator = "|" + "|".join(alignments) + "|"
    return "\n".join([_format_row(header), separator, *lines])


def _format_row(cells: Sequence[str]) -> str:
    return "|" + "|".join(f" {cell} " if cell else " " for cell in cells) + "|"


def _comparison_row(
    label: str,
    values_by_server: Mapping[str, CellValues],
    format_cell: Callable[[CellValues], str] = format_times,
) -> list[str]:
    """Return a label and the cells for `COMPARISON_HEADER`."""
    cells = [format_cell(values_by_server[server]) for server in SERVERS]
    ratios = [
        _format_ratios(values_by_server[server], values_by_server[QNETD])
        for server in (THIRDVOTE_STOCK, THIRDVOTE_SAFE)
    ]
    return [label, *cells, *ratios]


def _get_statistics(results: Results, server: str, metric: str, clusters: int) -> CellValues:
    return [results.get(server, f"{metric}, {statistic}", clusters) for statistic in STATISTICS]


def _statistics_by_server(
    results: Results, metric: str, clusters: int = 0
) -> dict[str, CellValues]:
    return {server: _get_statistics(results, server, metric, clusters) for server in SERVERS}


def _value_by_server(results: Results, metric: str, clusters: int = 0) -> dict[str, CellValues]:
    return {server: [results.get(server, metric, clusters)] for server in SERVERS}


def _latency_table(results: Results, metric: str) -> str:
    rows = [
        _comparison_row(f"{clusters:,}", _statistics_by_server(results, metric, clusters))
        for clusters in results.cluster_counts(f"{metric}, {MEDIAN}")
    ]
    return format_table(["clusters", *COMPARISON_HEADER], rows)


def _cpu_time_table(results: Results) -> str:
    rows = [
        _comparison_row(f"{clusters:,}", _value_by_server(results, scale.ECHO_CPU_TIME, clusters))
        for clusters in results.cluster_counts(scale.ECHO_CPU_TIME)
    ]
    return format_table(["clusters", *COMPARISON_HEADER], rows)


def _restart_table(results: Results) -> str:
    metrics = (restart.DEGRADED_RECOVERY, restart.HEALTHY_RECOVERY, restart.ECHO_DURING_RECOVERY)
    rows = []
    for clusters in results.cluster_counts(restart.TOTAL_RECOVERY):
        totals = _value_by_server(results, restart.TOTAL_RECOVERY, clusters)
        rows.append(_comparison_row(f"{restart.TOTAL_RECOVERY}, {clusters:,} clusters", totals))
        for metric in metrics:
            rows.append(_comparison_row(metric, _statistics_by_server(results, metric, clusters)))
    return format_table(["", *COMPARISON_HEADER], rows)


def _start_table(results: Results) -> str:
    start_times = _statistics_by_server(results, restart.START_TIME)
    ssh_response_times = _value_by_server(results, idle.FIRST_SSH_RESPONSE)
    rows = [
        _comparison_row(restart.START_TIME, start_times),
        _comparison_row(idle.FIRST_SSH_RESPONSE, ssh_response_times),
    ]
    return format_table(["", *COMPARISON_HEADER], rows)


def _memory_table(results: Results) -> str:
    rows = []
    for metric in (
        idle.IDLE_MEMORY,
        idle.IDLE_PROPORTIONAL_MEMORY,
        idle.TOTAL_MEMORY,
        idle.TOTAL_MEMORY_WITH_WEB_SERVER,
        idle.TOTAL_MEMORY_WITH_ENROLMENT,
    ):
        rows.append(_comparison_row(metric, _value_by_server(results, metric), format_sizes))
    # The smallest load is the baseline of `bytes_per_node`.
    for clusters in results.cluster_counts(scale.MEMORY)[1:]:
        label = f"memory per additional node, {clusters:,} clusters"
        per_node = {server: [bytes_per_node(results, server, clusters)] for server in SERVERS}
        rows.append(_comparison_row(label, per_node, format_sizes))
    for metric in (memory.WITHOUT_TLS, memory.WITH_TLS, memory.WITH_CERTIFICATE):
        for clusters in results.cluster_counts(metric):
            sizes = _value_by_server(results, metric, clusters)
            rows.append(_comparison_row(metric, sizes, format_sizes))
    return format_table(["", *COMPARISON_HEADER], rows)


def _ledger_table(results: Results) -> str:
    rows = [
        [metric, format_number(results.get(THIRDVOTE_SAFE, metric))]
        for metric in (ledger.SERIAL_RATE, ledger.BATCH_RATE)
    ]
    return format_table(["", "thirdvote"], rows)


def _beside_table(results: Results) -> str:
    rows = []
    for scenario in beside.SCENARIOS:
        for clusters in results.cluster_counts(f"{ECHO}, {MEDIAN}"):
            echoes = _get_statistics(results, scenario.name, ECHO, clusters)
            decisions = _get_statistics(results, scenario.name, VOTE_AFTER_PEER_STOP, clusters)
            if any(echoes) or any(decisions):
                rows.append([scenario.name, format_times(echoes), format_times(decisions)])
    return format_table(["", "echo", "vote after the other node has stopped"], rows)


def _dashboard_table(results: Results) -> str:
    servers = (dashboard.WITHOUT_DASHBOARD, dashboard.WITH_DASHBOARD)
    rows = []
    for phase in (dashboard.JOIN_PHASE, dashboard.IDLE_PHASE, dashboard.DISCONNECT_PHASE):
        for clusters in results.cluster_counts(phase):
            cells = [format_times([results.get(server, phase, clusters)]) for server in servers]
            rows.append([f"{clusters:,} clusters: {phase}", *cells])
    return format_table(["the arbitrator's CPU time", *servers], rows)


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


def _targets_table(results: Results) -> str:
    rows = []
    for target in evaluate_targets(results):
        server = SERVER_LABELS[target.server]
        value = format_number(target.value)
        rows.append([target.description, server, f"{target.limit:g}", value, target.state])
    return format_table(["target", "server", "limit", "measured", "result"], rows)


def _environment_list(results: Results) -> str:
    lines = [f"- {name}: {text}" for name, text in results.environment.items()]
    lines += [f"- not completed: {message}" for message in results.failures]
    return "\n".join(lines)


# Keyed by the name in the `<!-- make docs: NAME -->` marker.
FORMATTERS: dict[str, Callable[[Results], str]] = {
    "about": _environment_list,
    "targets": _targets_table,
    "echo": partial(_latency_table, metric=ECHO),
    "decision": partial(_latency_table, metric=VOTE_AFTER_PEER_STOP),
    "again": partial(_latency_table, metric=VOTE_AFTER_RING_CHANGE),
    "join": partial(_latency_table, metric=VOTE_ON_JOIN),
    "processor": _cpu_time_table,
    "restart": _restart_table,
    "start": _start_table,
    "memory": _memory_table,
    "ledger": _ledger_table,
    "beside": _beside_table,
    "dashboard": _dashboard_table,
    "group": _group_table,
}
