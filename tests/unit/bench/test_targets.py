"""Tests for `bench.targets`, using synthetic results."""

import pytest

from bench import idle, restart, scale
from bench.probe import ECHO, VOTE_AFTER_PEER_STOP, VOTE_AFTER_RING_CHANGE
from bench.process import MIB
from bench.results import MEDIAN, P99, QNETD, THIRDVOTE_SAFE, THIRDVOTE_STOCK, Results
from bench.targets import (
    COMPARISON_CLUSTERS,
    LARGE_LOAD_CLUSTERS,
    MAX_IDLE_MEMORY_MIB,
    MAX_TOTAL_MEMORY_MIB,
    SMALL_LOAD_CLUSTERS,
    TARGET_MET,
    evaluate_targets,
)

pytestmark = pytest.mark.slow


def make_results(*, ratio, slowdown=1.0, idle_mib=30.0):
    """Return results in which thirdvote's values are `ratio` times those of corosync-qnetd.

    `slowdown` is the factor by which latency grows from the small load to the large one.
    """
    results = Results()
    for server, factor in ((QNETD, 1.0), (THIRDVOTE_STOCK, ratio), (THIRDVOTE_SAFE, ratio)):
        for metric in (ECHO, VOTE_AFTER_PEER_STOP, VOTE_AFTER_RING_CHANGE):
            for clusters, growth in (
                (SMALL_LOAD_CLUSTERS, 1.0),
                (COMPARISON_CLUSTERS, 1.0),
                (LARGE_LOAD_CLUSTERS, slowdown),
            ):
                results.add(server, f"{metric}, {MEDIAN}", factor * growth, clusters)
                results.add(server, f"{metric}, {P99}", factor * growth, clusters)
        results.add(server, restart.TOTAL_RECOVERY, factor, COMPARISON_CLUSTERS)
        results.add(server, scale.MEMORY, 0.0, clusters=1)
        results.add(server, scale.MEMORY, factor, COMPARISON_CLUSTERS)
    results.add(THIRDVOTE_SAFE, idle.IDLE_MEMORY, idle_mib * MIB)
    # These two are scaled so that they reach their limits together with the idle memory.
    results.add(THIRDVOTE_SAFE, idle.FIRST_SSH_RESPONSE, idle_mib / 16)
    total_mib = idle_mib * MAX_TOTAL_MEMORY_MIB / MAX_IDLE_MEMORY_MIB
    results.add(THIRDVOTE_SAFE, idle.TOTAL_MEMORY, total_mib * MIB)
    return results


def evaluate_states(results):
    return {target.state for target in evaluate_targets(results)}


def test_results_within_all_limits_meet_every_target():
    results = make_results(ratio=0.05, slowdown=1.4, idle_mib=32.0)
    assert evaluate_states(results) == {TARGET_MET}


def test_each_target_can_be_missed():
    results = make_results(ratio=0.36, slowdown=1.51, idle_mib=32.1)
    assert evaluate_states(results) == {"missed"}


def test_missing_results_are_reported_as_not_measured():
    assert evaluate_states(Results()) == {"not measured"}
