"""Tests for `bench.results`."""

import pytest

from bench.results import CURVE_STEPS, LONGEST, MEDIAN, P99, QNETD, THIRDVOTE_SAFE, Results

pytestmark = pytest.mark.slow


def test_add_times_stores_median_p99_and_maximum():
    results = Results()
    times_s = [time_ms / 1_000 for time_ms in range(200, 0, -1)]

    results.add_times(THIRDVOTE_SAFE, "echo", times_s, clusters=10)

    assert results.get(THIRDVOTE_SAFE, f"echo, {MEDIAN}", clusters=10) == 0.1005
    assert results.get(THIRDVOTE_SAFE, f"echo, {P99}", clusters=10) == 0.199
    assert results.get(THIRDVOTE_SAFE, f"echo, {LONGEST}", clusters=10) == 0.2
    assert results.get(QNETD, f"echo, {MEDIAN}", clusters=10) is None
    assert results.cluster_counts(f"echo, {MEDIAN}") == [10]


def test_long_curve_is_reduced_to_even_steps():
    results = Results()
    results.add_curve(THIRDVOTE_SAFE, "back", [float(number) for number in range(1_001)])

    curve = results.curves["back"][THIRDVOTE_SAFE]
    assert curve == [20.0 * step for step in range(CURVE_STEPS + 1)]


def test_curve_is_sorted_with_timeouts_last():
    results = Results()
    results.add_curve(QNETD, "back", [2.0, None, 1.0])

    assert results.curves["back"][QNETD] == [1.0, 2.0, None]


def test_json_round_trip():
    results = Results(environment={"date": "2026-12-17"}, failures=["it took too long"])
    results.add_times(THIRDVOTE_SAFE, "echo", [0.5, 0.25], clusters=10)
    results.add_curve(THIRDVOTE_SAFE, "back", [1.0])
    assert Results.from_json(results.to_json()) == results


def test_merge_replaces_only_remeasured_values():
    older = Results(
        environment={"version": "1", "system": "Debian 12", "command": "bench"},
        failures=["it took too long"],
    )
    older.add(THIRDVOTE_SAFE, "echo", 0.5, clusters=10)
    older.add(THIRDVOTE_SAFE, "memory", 3.0)
    newer = Results({"version": "2", "system": "Debian 12", "command": "bench --only memory"})
    newer.add(THIRDVOTE_SAFE, "memory", 2.0)

    merged = older.merged_with(newer)

    assert merged.get(THIRDVOTE_SAFE, "echo", clusters=10) == 0.5
    assert merged.get(THIRDVOTE_SAFE, "memory") == 2.0
    assert merged.environment == {**older.environment, "bench --only memory": "version: 2"}
    stored = Results.from_json(merged.to_json())
    assert stored.get_version(THIRDVOTE_SAFE, "echo") == "1"
    assert stored.get_version(THIRDVOTE_SAFE, "memory") == "2"
    assert merged.failures == ["it took too long"]
