"""The workload sizes of `python -m bench`, and the context that each of its parts receives."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from bench.results import Results


@dataclass(frozen=True, slots=True)
class Plan:
    """How much each part measures. Every cluster has two nodes."""

    # The cluster counts of `bench.scale`, each with a timeout for the added clusters to join.
    scale_timeouts_s: Mapping[int, float]
    # The timeout for clusters to join, in the parts that have no timeout of their own.
    grow_timeout_s: float

    # Sampling ends at the count or at the time limit, whichever comes first.
    echo_count: int
    echo_limit_s: float
    decision_count: int
    decision_limit_s: float

    restart_clusters: int
    # How many of those clusters have lost one node before the restart.
    restart_degraded_clusters: int
    # The timeout for all nodes to get their vote back.
    restart_timeout_s: float
    start_count: int

    # The clusters for each type of connection.
    memory_clusters: int
    ledger_duration_s: float
    beside_clusters: int

    group_clusters: int
    # The timeout for those clusters to join, or to get their vote back from a new leader.
    group_timeout_s: float
    group_join_count: int

    dashboard_clusters: int
    dashboard_idle_s: float


FULL_PLAN = Plan(
    scale_timeouts_s={1: 20.0, 10: 20.0, 100: 60.0, 1_000: 150.0, 5_000: 90.0},
    grow_timeout_s=150.0,
    echo_count=2_000,
    echo_limit_s=6.0,
    decision_count=200,
    decision_limit_s=20.0,
    restart_clusters=1_000,
    restart_degraded_clusters=20,
    restart_timeout_s=90.0,
    start_count=10,
    memory_clusters=500,
    ledger_duration_s=2.0,
    beside_clusters=100,
    group_clusters=5_000,
    group_timeout_s=400.0,
    group_join_count=500,
    dashboard_clusters=500,
    dashboard_idle_s=30.0,
)
QUICK_PLAN = Plan(
    scale_timeouts_s={1: 20.0, 10: 20.0, 100: 30.0},
    grow_timeout_s=20.0,
    echo_count=300,
    echo_limit_s=1.0,
    decision_count=20,
    decision_limit_s=1.0,
    restart_clusters=100,
    restart_degraded_clusters=5,
    restart_timeout_s=30.0,
    start_count=2,
    memory_clusters=50,
    ledger_duration_s=0.5,
    beside_clusters=10,
    group_clusters=10,
    group_timeout_s=60.0,
    group_join_count=20,
    dashboard_clusters=20,
    dashboard_idle_s=3.0,
)


@dataclass(frozen=True, slots=True)
class Run:
    """The context of one benchmark run."""

    plan: Plan
    # The servers to compare, from `results.SERVERS`.
    servers: tuple[str, ...]
    results: Results
    directory: Path
    log: Callable[[str], None]
    # The failures that make the run fail.
    faults: list[str] = field(default_factory=list)
    _path_numbers: Iterator[int] = field(default_factory=itertools.count)

    def allocate_path(self) -> Path:
        """Return an unused path in the run's directory, without creating it."""
        return self.directory / str(next(self._path_numbers))

    def record_failure(self, message: str, *, is_known_limit: bool = False) -> None:
        """Record an unfinished measurement, which is a fault unless it shows a known limit."""
        self.log(message)
        self.results.failures.append(message)
        if not is_known_limit:
            self.faults.append(message)
