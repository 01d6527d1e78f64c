"""Detect resource leaks in the results of `bench.soak`, and format them for bench/README.md."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import sqrt
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bench.performance_tables import format_number, format_table

if TYPE_CHECKING:
    from matplotlib.axes import Axes

CHART_PATH = Path(__file__).with_name("images") / "soak.svg"

# Prefixes of the series that describe a process.
ARBITRATOR = "arbitrator"
DASHBOARD = "dashboard"

# Series names.
HOURS = "hours"
TOTAL_CONNECTIONS = "lives"
LEDGER_RECORDS = "ledger records"

KIB_PER_MIB = 1_024

# Faster growth counts as a leak. In one simulated hour, each cluster has about 17 faults, which is
# more than a real cluster has in a week.
MAX_KIB_PER_HOUR = 64.0

# Neighbouring samples are correlated, so the fit uses the means of this many blocks of samples.
BLOCK_COUNT = 16

# Growth is significant if it exceeds a limit by this many standard errors.
SIGNIFICANT_ERRORS = 2.0

# A `soak.SoakResult` in its JSON form.
SoakData = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Resource:
    """A series that is shown in the table."""

    series_name: str
    label: str
    # "KiB" for a size, or "" for a count.
    unit: str = ""
    # None if the resource is bounded in another way, and so is not checked.
    max_growth_per_hour: float | None = 1.0


RESOURCES = (
    Resource(f"{ARBITRATOR}: resident", "arbitrator, resident memory", "KiB", MAX_KIB_PER_HOUR),
    Resource(
        f"{ARBITRATOR}: proportional", "arbitrator, proportional memory", "KiB", MAX_KIB_PER_HOUR
    ),
    Resource(f"{ARBITRATOR}: descriptors", "arbitrator, open files"),
    Resource(f"{ARBITRATOR}: threads", "arbitrator, threads"),
    Resource(f"{DASHBOARD}: resident", "dashboard, resident memory", "KiB", MAX_KIB_PER_HOUR),
    Resource(
        f"{DASHBOARD}: proportional", "dashboard, proportional memory", "KiB", MAX_KIB_PER_HOUR
    ),
    Resource(f"{DASHBOARD}: descriptors", "dashboard, open files"),
    Resource(
        LEDGER_RECORDS, "records in the ledger, at most one for each name", max_growth_per_hour=None
    ),
    Resource("ledger.db", "`ledger.db` with its log", "KiB", max_growth_per_hour=None),
    Resource("history.db", "`history.db` with its log", "KiB", max_growth_per_hour=None),
    Resource("dashboard.db", "`dashboard.db` with its log", "KiB", max_growth_per_hour=None),
)


@dataclass(frozen=True, slots=True)
class Growth:
    """The slope of a fitted line, with its standard error."""

    slope: float
    error: float

    def is_above(self, limit: float) -> bool:
        """Return whether the slope is significantly above the limit."""
        return self.slope - SIGNIFICANT_ERRORS * self.error > limit


def fit_growth(times: Sequence[float], values: Sequence[float]) -> Growth:
    """Fit a least-squares line to the second half of a series. The first half is the warm-up.

    Raises:
        ValueError: The second half has fewer than `BLOCK_COUNT` values.
    """
    half = len(times) // 2
    block_size = (len(times) - half) // BLOCK_COUNT
    if not block_size:
        raise ValueError(f"{len(times)} values are too few")
    starts = range(len(times) - BLOCK_COUNT * block_size, len(times), block_size)
    xs = [statistics.fmean(times[start : start + block_size]) for start in starts]
    ys = [statistics.fmean(values[start : start + block_size]) for start in starts]

    slope, intercept = statistics.linear_regression(xs, ys)
    squared_residuals = sum((y - intercept - slope * x) ** 2 for x, y in zip(xs, ys, strict=True))
    squared_deviations = sum((x - statistics.fmean(xs)) ** 2 for x in xs)
    return Growth(slope, sqrt(squared_residuals / (BLOCK_COUNT - 2) / squared_deviations))


def analyze(data: SoakData) -> tuple[str, list[str]]:
    """Return a Markdown table of the resources, and a message for each error and each leak."""
    series = data["series"]
    failures = list(data["troubles"])
    rows = []
    for resource in RESOURCES:
        values = series[resource.series_name]
        hourly = fit_growth(series[HOURS], values)
        per_connection = fit_growth(series[TOTAL_CONNECTIONS], values)
        hourly_text = _format_growth(hourly, resource.unit)
        rows.append(
            [
                resource.label,
                _format_amount(values[len(values) // 2], resource.unit),
                _format_amount(values[-1], resource.unit),
                hourly_text,
                _format_growth(per_connection, resource.unit, factor=1_000),
            ]
        )
        limit = resource.max_growth_per_hour
        if limit is not None and hourly.is_above(limit):
            failures.append(f"{resource.label} grows by {hourly_text} an hour")
    header = ["", "half-way", "at the end", "growth an hour", "for each 1,000 connections"]
    return format_table(header, rows), failures


def format_report(data: SoakData) -> str:
    """Format the soak test's section of bench/README.md."""
    _, failures = analyze(data)
    if failures:
        verdict = "\n".join(["It fails:", "", *(f"- {message}" for message in failures)])
    else:
        verdict = "Nothing grew beyond its limit."
    return "\n\n".join([_format_run(data), verdict])


def _format_amount(value: float, unit: str) -> str:
    return f"{value / KIB_PER_MIB:.1f} MiB" if unit else f"{value:.0f}"


def _format_growth(growth: Growth, unit: str, factor: int = 1) -> str:
    slope = format_number(growth.slope * factor)
    error = format_number(growth.error * factor)
    return f"{slope} ± {error} {unit}".rstrip()


def _format_run(data: SoakData) -> str:
    """Format the command that repeats the run, its length and its excused delays."""
    parameters = data["about"]
    options = " ".join(f"--{name} {parameters[name]:g}" for name in ("clusters", "speed", "hours"))
    return (
        f"`python -m bench.soak {options} --seed {parameters['seed']}` simulated "
        f"{data['series'][HOURS][-1]:.0f} hours. "
        f"It counted {data['excused']:,} late votes or lost connections "
        "while the CPUs were overloaded."
    )


def draw_chart(series: Mapping[str, Sequence[float]]) -> None:
    """Plot memory and database sizes over time, and write the chart to `CHART_PATH`."""
    # matplotlib takes a second to import, and the rest of this module does not need it.
    import matplotlib as mpl
    from matplotlib.figure import Figure

    from bench.charts import STYLE

    memory_labels = {f"{ARBITRATOR}: resident": "arbitrator", f"{DASHBOARD}: resident": "dashboard"}
    database_labels = {name: name for name in ("ledger.db", "history.db", "dashboard.db")}
    with mpl.rc_context(STYLE):
        figure = Figure(figsize=(9, 3.4), layout="constrained")
        left, right = figure.subplots(1, 2)
        _plot_sizes(left, series, memory_labels, "resident memory")
        _plot_sizes(right, series, database_labels, "databases with their logs")
        left.set_ylabel("MiB")
        figure.savefig(CHART_PATH, transparent=True, metadata={"Date": None})


def _plot_sizes(
    axes: Axes, series: Mapping[str, Sequence[float]], labels: Mapping[str, str], title: str
) -> None:
    for name, label in labels.items():
        axes.plot(series[HOURS], [size_kib / KIB_PER_MIB for size_kib in series[name]], label=label)
    axes.set(title=title, xlabel="simulated hours", ylim=(0, None))
    axes.legend()
