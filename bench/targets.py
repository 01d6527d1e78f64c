"""The performance targets of `python -m bench`, and what counts as a regression."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass

from bench import idle, restart, scale
from bench.probe import ECHO, VOTE_AFTER_PEER_STOP, VOTE_AFTER_RING_CHANGE
from bench.process import MIB
from bench.results import MEDIAN, P99, QNETD, THIRDVOTE_SAFE, THIRDVOTE_STOCK, Results

# The load at which thirdvote is compared with corosync-qnetd: two-node clusters, all with TLS.
COMPARISON_CLUSTERS = 1_000

# `safe` delays the vote on purpose after a node has stopped, so a later ring change is used.
DECISION_METRIC_BY_SERVER = {
    THIRDVOTE_STOCK: VOTE_AFTER_PEER_STOP,
    THIRDVOTE_SAFE: VOTE_AFTER_RING_CHANGE,
}

# The factor by which latency may grow between a small and a large load.
SMALL_LOAD_CLUSTERS = 10
LARGE_LOAD_CLUSTERS = 5_000
MAX_SLOWDOWN = 1.5

# What a small computer with other tasks, such as a Raspberry Pi, can spare for the arbitrator
# process, and for all processes together.
MAX_IDLE_MEMORY_MIB = 32.0
MAX_TOTAL_MEMORY_MIB = 50.0

# A user is waiting for this response.
MAX_FIRST_SSH_RESPONSE_S = 2.0

# A value has regressed if it exceeds the published one by this factor. Memory repeats to within a
# few percent, but ratios of times have differed by a factor of 2.4 between runs.
MEMORY_TOLERANCE = 1.2
TIME_TOLERANCE = 3.0
# With `COMPARISON_CLUSTERS`, corosync-qnetd's own times vary, and the ratios have differed by 3.8.
COMPARISON_TOLERANCE = 5.0


@dataclass(frozen=True, slots=True)
class Target:
    """An upper limit, and the measured value (None if a measurement is missing)."""

    description: str
    server: str
    limit: float
    value: float | None
    tolerance: float = TIME_TOLERANCE


def ratio(numerator: float | None, denominator: float | None) -> float | None:
    """Return the quotient, or None if a value is missing or the denominator is zero."""
    if numerator is None or not denominator:
        return None
    return numerator / denominator


def bytes_per_node(results: Results, server: str, clusters: int) -> float | None:
    """Return the memory per additional node, relative to a server with a single cluster."""
    baseline = results.get(server, scale.MEMORY, 1)
    loaded = results.get(server, scale.MEMORY, clusters)
    if baseline is None or loaded is None or clusters == 1:
        return None
    return (loaded - baseline) / (2 * (clusters - 1))


def evaluate_targets(results: Results) -> list[Target]:
    """Return every target, with its value in these results."""
    return [*_comparison_targets(results), *_scaling_targets(results), *_idle_targets(results)]


def find_faults(results: Results, published: Results, *, is_full_run: bool) -> Iterator[str]:
    """Yield a message for each regression, and for each value that a full run lacks."""
    for target, earlier in zip(evaluate_targets(results), evaluate_targets(published), strict=True):
        label = f"{target.description} ({target.server})"
        if target.value is None and is_full_run:
            yield f"{label}: not measured"
        growth = ratio(target.value, earlier.value)
        if growth is not None and growth > target.tolerance:
            yield f"{label}: {target.value:.3g}, but {earlier.value:.3g} is published"


def _comparison_targets(results: Results) -> Iterator[Target]:
    for server, decision in DECISION_METRIC_BY_SERVER.items():
        limits = {
            f"{decision}, {MEDIAN}": 0.05,
            f"{decision}, {P99}": 0.1,
            f"{ECHO}, {MEDIAN}": 0.1,
            restart.TOTAL_RECOVERY: 0.2,
        }
        for metric, limit in limits.items():
            time_ratio = ratio(
                results.get(server, metric, COMPARISON_CLUSTERS),
                results.get(QNETD, metric, COMPARISON_CLUSTERS),
            )
            # A few stalls of the machine decide a 99th percentile, which has varied tenfold.
            tolerance = math.inf if metric == f"{decision}, {P99}" else COMPARISON_TOLERANCE
            description = f"{metric}, compared with corosync-qnetd"
            yield Target(description, server, limit, time_ratio, tolerance)
        memory_ratio = ratio(
            bytes_per_node(results, server, COMPARISON_CLUSTERS),
            bytes_per_node(results, QNETD, COMPARISON_CLUSTERS),
        )
        description = "memory per node, compared with corosync-qnetd"
        yield Target(description, server, 0.35, memory_ratio, MEMORY_TOLERANCE)


def _scaling_targets(results: Results) -> Iterator[Target]:
    for server, decision in DECISION_METRIC_BY_SERVER.items():
        for metric in (f"{ECHO}, {MEDIAN}", f"{decision}, {MEDIAN}"):
            slowdown = ratio(
                results.get(server, metric, LARGE_LOAD_CLUSTERS),
                results.get(server, metric, SMALL_LOAD_CLUSTERS),
            )
            description = (
                f"{metric}, with {LARGE_LOAD_CLUSTERS:,} clusters "
                f"compared with {SMALL_LOAD_CLUSTERS}"
            )
            yield Target(description, server, MAX_SLOWDOWN, slowdown)


def _idle_targets(results: Results) -> Iterator[Target]:
    server = THIRDVOTE_SAFE
    for metric, limit_mib in (
        (idle.IDLE_MEMORY, MAX_IDLE_MEMORY_MIB),
        (idle.TOTAL_MEMORY, MAX_TOTAL_MEMORY_MIB),
    ):
        size_mib = ratio(results.get(server, metric), MIB)
        yield Target(f"{metric}, MiB", server, limit_mib, size_mib, MEMORY_TOLERANCE)
    response_s = results.get(server, idle.FIRST_SSH_RESPONSE)
    yield Target(f"{idle.FIRST_SSH_RESPONSE}, s", server, MAX_FIRST_SSH_RESPONSE_S, response_s)
