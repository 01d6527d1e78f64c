"""The performance targets that `python -m bench` checks."""

from __future__ import annotations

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

TARGET_MET = "met"

# bench/README.md prints these causes next to a missed target. The calls were counted with cProfile
# over 100 ring changes. The sizes are the growth of resident memory with each import.
VOTE_CAUSE_BY_SERVER = {
    THIRDVOTE_STOCK: (
        "A ring change takes about 900 Python calls, and no function uses over 5% of the time."
    ),
    THIRDVOTE_SAFE: (
        "A ring change takes about 1,800 Python calls, and the safety rules use half of the time."
    ),
}
RECOVERY_CAUSE_TEXT = "Each node's TLS handshake and join take a few milliseconds of one core."
IDLE_MEMORY_CAUSE_TEXT = (
    "Python and the libraries take about 23 MiB, and thirdvote's modules another 7 MiB."
)
TOTAL_MEMORY_CAUSE_TEXT = "The dashboard is a second Python process, which adds about 18 MiB."
UNKNOWN_CAUSE_TEXT = "The cause has not been profiled."


@dataclass(frozen=True, slots=True)
class Target:
    """An upper limit, and the measured value (None if a measurement is missing)."""

    description: str
    server: str
    limit: float
    value: float | None
    # Explains a miss.
    cause: str = UNKNOWN_CAUSE_TEXT

    @property
    def state(self) -> str:
        if self.value is None:
            return "not measured"
        return TARGET_MET if self.value <= self.limit else "missed"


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


def _comparison_targets(results: Results) -> Iterator[Target]:
    for server, decision in DECISION_METRIC_BY_SERVER.items():
        limits = {
            f"{decision}, {MEDIAN}": 0.05,
            f"{decision}, {P99}": 0.1,
            f"{ECHO}, {MEDIAN}": 0.1,
            restart.TOTAL_RECOVERY: 0.2,
        }
        causes = {
            f"{decision}, {MEDIAN}": VOTE_CAUSE_BY_SERVER[server],
            f"{decision}, {P99}": _explain_slowest_votes(results, server, decision),
            restart.TOTAL_RECOVERY: RECOVERY_CAUSE_TEXT,
        }
        for metric, limit in limits.items():
            time_ratio = ratio(
                results.get(server, metric, COMPARISON_CLUSTERS),
                results.get(QNETD, metric, COMPARISON_CLUSTERS),
            )
            cause = causes.get(metric, UNKNOWN_CAUSE_TEXT)
            yield Target(
                f"{metric}, compared with corosync-qnetd", server, limit, time_ratio, cause
            )
        memory_ratio = ratio(
            bytes_per_node(results, server, COMPARISON_CLUSTERS),
            bytes_per_node(results, QNETD, COMPARISON_CLUSTERS),
        )
        yield Target("memory per node, compared with corosync-qnetd", server, 0.35, memory_ratio)


def _explain_slowest_votes(results: Results, server: str, decision: str) -> str:
    echo_s = results.get(server, f"{ECHO}, {P99}", COMPARISON_CLUSTERS)
    vote_s = results.get(server, f"{decision}, {P99}", COMPARISON_CLUSTERS)
    echo_share = ratio(echo_s, vote_s)
    if echo_share is not None and echo_share >= 1:
        return "The run had stalls outside the voting code: echoes were at least as slow."
    return VOTE_CAUSE_BY_SERVER[server]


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
            cause = _explain_slowdown(results, server, metric)
            yield Target(description, server, MAX_SLOWDOWN, slowdown, cause)


def _explain_slowdown(results: Results, server: str, metric: str) -> str:
    growth = ratio(
        results.get(server, metric, LARGE_LOAD_CLUSTERS),
        results.get(server, metric, COMPARISON_CLUSTERS),
    )
    if growth is not None and growth < 1:
        return f"This is probably noise: {COMPARISON_CLUSTERS:,} clusters were slower still."
    return UNKNOWN_CAUSE_TEXT


def _idle_targets(results: Results) -> Iterator[Target]:
    server = THIRDVOTE_SAFE
    for metric, limit_mib, cause in (
        (idle.IDLE_MEMORY, MAX_IDLE_MEMORY_MIB, IDLE_MEMORY_CAUSE_TEXT),
        (idle.TOTAL_MEMORY, MAX_TOTAL_MEMORY_MIB, TOTAL_MEMORY_CAUSE_TEXT),
    ):
        size_mib = ratio(results.get(server, metric), MIB)
        yield Target(f"{metric}, MiB", server, limit_mib, size_mib, cause)
    response_s = results.get(server, idle.FIRST_SSH_RESPONSE)
    yield Target(f"{idle.FIRST_SSH_RESPONSE}, s", server, MAX_FIRST_SSH_RESPONSE_S, response_s)
