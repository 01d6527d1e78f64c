"""The results of `python -m bench`, and their JSON form in bench/figures/performance.json.

A result is identified by a server, a metric and a number of clusters. Its value is in seconds or
bytes, or is a count. The names of servers and metrics are also JSON keys and table labels.
"""

from __future__ import annotations

import json
import statistics
from collections.abc import Sequence
from dataclasses import dataclass, field

QNETD = "corosync-qnetd"
THIRDVOTE_STOCK = "thirdvote, stock"
THIRDVOTE_SAFE = "thirdvote, safe"
SERVERS = (QNETD, THIRDVOTE_STOCK, THIRDVOTE_SAFE)

MEDIAN = "median"
P99 = "99th percentile"
LONGEST = "longest"
STATISTICS = (MEDIAN, P99, LONGEST)

CURVE_STEPS = 50


@dataclass(slots=True)
class Results:
    """All measurements of one or more runs."""

    # A description of the machine and of the measured programs.
    environment: dict[str, str] = field(default_factory=dict)
    # A message for each measurement that did not finish.
    failures: list[str] = field(default_factory=list)
    # Keyed by server, metric and number of clusters.
    values: dict[tuple[str, str, int], float] = field(default_factory=dict)
    # Evenly spaced quantiles of a duration, keyed by metric and then by server. None is a timeout.
    curves: dict[str, dict[str, list[float | None]]] = field(default_factory=dict)
    # The version of thirdvote for the values of partial runs, keyed by metric and then by server.
    # All other values have the version in `environment`.
    rerun_versions: dict[str, dict[str, str]] = field(default_factory=dict)

    def add(self, server: str, metric: str, value: float, clusters: int = 0) -> None:
        self.values[server, metric, clusters] = value

    def add_times(
        self, server: str, metric: str, times: Sequence[float], clusters: int = 0
    ) -> None:
        """Add the `STATISTICS` of a sample, as metrics such as "echo, median"."""
        ordered = sorted(times)
        p99_index = min(len(ordered) - 1, int(len(ordered) * 0.99))
        self.add(server, f"{metric}, {MEDIAN}", statistics.median(ordered), clusters)
        self.add(server, f"{metric}, {P99}", ordered[p99_index], clusters)
        self.add(server, f"{metric}, {LONGEST}", ordered[-1], clusters)

    def add_curve(self, server: str, metric: str, times: Sequence[float | None]) -> None:
        """Add the distribution of a sample. Timeouts (None) sort last."""
        finished = sorted(_round(time) for time in times if time is not None)
        timeouts = [None] * times.count(None)
        ordered = [*finished, *timeouts]
        last_index = len(ordered) - 1
        steps = min(last_index, CURVE_STEPS)
        curve = [ordered[step * last_index // max(steps, 1)] for step in range(steps + 1)]
        self.curves.setdefault(metric, {})[server] = curve

    def get(self, server: str, metric: str, clusters: int = 0) -> float | None:
        return self.values.get((server, metric, clusters))

    def cluster_counts(self, metric: str) -> list[int]:
        """Return the numbers of clusters at which a metric was measured, on any server."""
        return sorted({clusters for _, name, clusters in self.values if name == metric})

    def get_version(self, server: str, metric: str) -> str:
        """Return the version of thirdvote in the run that measured a value."""
        return self.rerun_versions.get(metric, {}).get(server, self.environment["version"])

    def merged_with(self, newer: Results) -> Results:
        """Return a copy in which the values of a newer, partial run replace the old ones."""
        # The newer run gets one entry, under its command, that lists what was different.
        differences = [
            f"{name}: {text}"
            for name, text in newer.environment.items()
            if name != "command" and self.environment.get(name) != text
        ]
        environment = self.environment | {newer.environment["command"]: "; ".join(differences)}
        failures = list(dict.fromkeys(self.failures + newer.failures))
        curves = {
            metric: self.curves.get(metric, {}) | newer.curves.get(metric, {})
            for metric in self.curves | newer.curves
        }
        versions = {metric: dict(servers) for metric, servers in self.rerun_versions.items()}
        for server, metric, _ in newer.values:
            versions.setdefault(metric, {})[server] = newer.get_version(server, metric)
        return Results(environment, failures, self.values | newer.values, curves, versions)

    def to_json(self) -> str:
        by_metric: dict[str, dict[str, dict[str, float]]] = {}
        for (server, metric, clusters), value in self.values.items():
            by_metric.setdefault(metric, {}).setdefault(server, {})[str(clusters)] = _round(value)
        document = {
            "about": self.environment,
            "rerun versions": self.rerun_versions,
            "not reached": self.failures,
            "figures": by_metric,
            "curves": self.curves,
        }
        return json.dumps(document, indent=1, ensure_ascii=False) + "\n"

    @classmethod
    def from_json(cls, text: str) -> Results:
        document = json.loads(text)
        results = cls(document["about"], document["not reached"], curves=document["curves"])
        results.rerun_versions = document["rerun versions"]
        for metric, by_server in document["figures"].items():
            for server, by_clusters in by_server.items():
                for clusters, value in by_clusters.items():
                    results.add(server, metric, value, int(clusters))
        return results


def _round(value: float) -> float:
    """Round to four significant digits."""
    return float(f"{value:.4g}")
