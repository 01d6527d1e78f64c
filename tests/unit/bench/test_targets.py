"""Tests for `bench.targets`, using synthetic results."""

from contextlib import nullcontext

import pytest

from bench import __main__ as command
from bench import idle, restart, scale
from bench.performance_tables import list_target_rows
from bench.probe import ECHO, VOTE_AFTER_PEER_STOP, VOTE_AFTER_RING_CHANGE
from bench.process import MIB
from bench.results import MEDIAN, P99, QNETD, THIRDVOTE_SAFE, THIRDVOTE_STOCK, Results
from bench.targets import (
    COMPARISON_CLUSTERS,
    LARGE_LOAD_CLUSTERS,
    MAX_IDLE_MEMORY_MIB,
    MAX_TOTAL_MEMORY_MIB,
    SMALL_LOAD_CLUSTERS,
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
    return {row[-1] for row in list_target_rows(results)}


def test_results_within_all_limits_meet_every_target():
    results = make_results(ratio=0.05, slowdown=1.4, idle_mib=32.0)
    assert evaluate_states(results) == {"yes"}


def test_each_target_can_be_missed():
    results = make_results(ratio=0.36, slowdown=1.51, idle_mib=32.1)
    assert evaluate_states(results) == {"**No**"}


def test_missing_results_are_reported_as_not_measured():
    assert evaluate_states(Results()) == {"–"}


@pytest.fixture
def run_bench(tmp_path, monkeypatch):
    """Return a function that runs the command with fake results, and returns its exit status."""
    path = tmp_path / "performance.json"
    path.write_text(make_results(ratio=0.5, idle_mib=40.0).to_json())
    monkeypatch.setattr(command, "PERFORMANCE_PATH", path)
    monkeypatch.setattr(command, "_measure_baseline_latency", dict)
    monkeypatch.setattr(command, "raise_file_limit", lambda: None)
    monkeypatch.setattr(command, "draw_charts", lambda results, directory: None)
    monkeypatch.setattr(command.documents, "main", lambda: None)

    def run_with(results, *options, then=lambda run: None):
        async def fake_part(run):
            run.results.values |= results.values
            then(run)

        monkeypatch.setattr(command, "PARTS", {"fake": fake_part})
        monkeypatch.setattr("sys.argv", ["bench", *options])
        return command.main()

    return run_with


@pytest.mark.parametrize(
    ("changes", "status"),
    [
        ({}, 0),
        ({"slowdown": 2.9, "idle_mib": 47.0}, 0),
        ({"slowdown": 3.1}, 1),
        ({"idle_mib": 49.0}, 1),
        ({"ratio": 0.61}, 1),
    ],
)
def test_regression_fails_but_a_missed_target_does_not(run_bench, monkeypatch, changes, status):
    # The image is expensive to build, which the last test of this file covers.
    monkeypatch.setattr(command, "measuring_image", nullcontext)
    results = make_results(**{"ratio": 0.5, "idle_mib": 40.0, **changes})
    assert run_bench(results, "--write") == status


@pytest.mark.parametrize(("factor", "status"), [(4.9, 0), (5.1, 1)])
def test_losing_ground_to_qnetd_fails(run_bench, factor, status):
    results = make_results(ratio=0.5, idle_mib=40.0)
    results.values[QNETD, "echo, median", 1_000] /= factor
    assert run_bench(results) == status


def test_missing_value_fails_only_a_full_run(run_bench):
    assert run_bench(Results()) == 1
    assert run_bench(Results(), "--only", "fake") == 0


@pytest.mark.parametrize(
    ("then", "status"),
    [
        (lambda run: 1 / 0, 1),
        (lambda run: run.record_failure("timed out"), 1),
        (lambda run: run.record_failure("timed out", is_known_limit=True), 0),
    ],
    ids=["crash", "timeout", "known limit"],
)
def test_broken_measurement_fails(run_bench, then, status):
    assert run_bench(make_results(ratio=0.5), then=then) == status


def test_unfinished_partial_run_is_not_saved(run_bench):
    def overload(run):
        run.record_failure("timed out", is_known_limit=True)

    published = command.PERFORMANCE_PATH.read_text()
    assert run_bench(Results(), "--only", "fake", "--write", then=overload) == 1
    assert command.PERFORMANCE_PATH.read_text() == published
