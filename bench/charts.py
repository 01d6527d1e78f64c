"""Draw the results of `python -m bench` as SVG charts.

The output is reproducible, and is legible on both light and dark backgrounds.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator, NullFormatter, StrMethodFormatter

from bench import restart, scale
from bench.performance_tables import SERVER_LABELS
from bench.probe import ECHO, VOTE_AFTER_RING_CHANGE
from bench.process import MIB
from bench.results import MEDIAN, P99, QNETD, SERVERS, THIRDVOTE_SAFE, THIRDVOTE_STOCK, Results

SERVER_COLOURS = {QNETD: "#d9822b", THIRDVOTE_STOCK: "#4c9be8", THIRDVOTE_SAFE: "#3aa675"}
LEGEND_LABELS = {server: label.replace("`", "") for server, label in SERVER_LABELS.items()}

# A grey with enough contrast on both white and black.
FOREGROUND_COLOUR = "#808890"

STYLE: dict[Any, object] = {
    "svg.hashsalt": "thirdvote",
    "svg.fonttype": "none",
    "font.family": "sans-serif",
    "font.size": 10,
    "text.color": FOREGROUND_COLOUR,
    "axes.labelcolor": FOREGROUND_COLOUR,
    "axes.edgecolor": FOREGROUND_COLOUR,
    "axes.titlecolor": FOREGROUND_COLOUR,
    "xtick.color": FOREGROUND_COLOUR,
    "ytick.color": FOREGROUND_COLOUR,
    "grid.color": FOREGROUND_COLOUR,
    "grid.alpha": 0.25,
    "axes.grid": True,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "legend.frameon": False,
}

MILLISECOND = 1e-3

# Labels a tick with "1,000" instead of "10³".
TICK_FORMATTER = StrMethodFormatter("{x:,g}")

# A logarithmic axis gets ticks at these multiples of each power of ten.
TICK_MULTIPLES = (1.0, 2.0, 5.0)


def draw_charts(results: Results, directory: Path) -> None:
    """Write the files performance-*.svg to a directory."""
    charts: dict[str, Callable[[Results, Figure], None]] = {
        "messages": _draw_latency,
        "restart": _draw_restart,
        "memory": _draw_memory,
    }
    with mpl.rc_context(STYLE):
        for name, draw in charts.items():
            figure = Figure(figsize=(9, 3.4), layout="constrained")
            draw(results, figure)
            path = directory / f"performance-{name}.svg"
            figure.savefig(path, transparent=True, metadata={"Date": None})


def _draw_latency(results: Results, figure: Figure) -> None:
    left, right = figure.subplots(1, 2, sharey=True)
    for axes, metric in ((left, ECHO), (right, VOTE_AFTER_RING_CHANGE)):
        for server in SERVERS:
            p99s = _points_by_clusters(results, server, f"{metric}, {P99}", MILLISECOND)
            medians = _points_by_clusters(results, server, f"{metric}, {MEDIAN}", MILLISECOND)
            _plot_log_log(axes, p99s, server, style=":", label="")
            _plot_log_log(axes, medians, server, style="-", label=LEGEND_LABELS[server])
        axes.set(title=metric, xlabel="clusters")
    left.set_ylabel("ms: median, dotted 99th percentile")
    left.legend()


def _draw_restart(results: Results, figure: Figure) -> None:
    left, right = figure.subplots(1, 2, sharey=True)
    for axes, metric in ((left, restart.DEGRADED_RECOVERY), (right, restart.HEALTHY_RECOVERY)):
        for server, times in results.curves.get(metric, {}).items():
            percent_by_time = {
                time: 100 * rank / len(times)
                for rank, time in enumerate(times, start=1)
                if time is not None
            }
            _plot_log_x(axes, percent_by_time, server, style="-", label=LEGEND_LABELS[server])
            axes.xaxis.set_major_locator(LogLocator(subs=TICK_MULTIPLES))
        axes.set(title=metric, xlabel="seconds after the start of the process")
    left.set_ylabel("% of nodes with their vote")
    right.legend()


def _draw_memory(results: Results, figure: Figure) -> None:
    axes = figure.subplots()
    for server in SERVERS:
        points = _points_by_clusters(results, server, scale.MEMORY, MIB)
        _plot_log_log(axes, points, server, style="-", label=LEGEND_LABELS[server])
    axes.set(
        title="resident memory of the server", xlabel="clusters, all nodes with TLS", ylabel="MiB"
    )
    axes.legend()


def _points_by_clusters(
    results: Results, server: str, metric: str, unit: float
) -> dict[float, float]:
    points: dict[float, float] = {}
    for clusters in results.cluster_counts(metric):
        value = results.get(server, metric, clusters)
        if value is not None:
            points[clusters] = value / unit
    return points


def _plot_log_log(
    axes: Axes, points: Mapping[float, float], server: str, *, style: str, label: str
) -> None:
    if not points:
        return
    _plot_log_x(axes, points, server, style=style, label=label)
    axes.set_yscale("log")
    axes.yaxis.set_major_locator(LogLocator(subs=TICK_MULTIPLES))
    axes.yaxis.set_major_formatter(TICK_FORMATTER)
    axes.yaxis.set_minor_formatter(NullFormatter())


def _plot_log_x(
    axes: Axes, points: Mapping[float, float], server: str, *, style: str, label: str
) -> None:
    colour = SERVER_COLOURS[server]
    axes.plot(list(points), list(points.values()), style, color=colour, label=label, marker=".")
    axes.set_xscale("log")
    axes.xaxis.set_major_formatter(TICK_FORMATTER)
