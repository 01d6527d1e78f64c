"""Tests for the Markdown tables and charts of `python -m bench`."""

import pytest

from bench import group, idle
from bench.charts import draw_charts
from bench.performance_tables import FORMATTERS
from bench.probe import ECHO, VOTE_AFTER_RING_CHANGE
from bench.process import MIB
from bench.restart import HEALTHY_RECOVERY
from bench.results import QNETD, THIRDVOTE_SAFE, THIRDVOTE_STOCK, Results
from bench.scale import MEMORY
from tests.style.tree import ROOT

pytestmark = pytest.mark.slow


def make_results():
    failure = "corosync-qnetd, 5,000 clusters: not done within 120 s"
    results = Results(environment={"date": "2026-12-17"}, failures=[failure])
    results.add_times(QNETD, VOTE_AFTER_RING_CHANGE, [0.002, 0.004], clusters=1_000)
    results.add_times(THIRDVOTE_STOCK, VOTE_AFTER_RING_CHANGE, [0.0002, 0.0003], clusters=1_000)
    results.add_times(THIRDVOTE_SAFE, VOTE_AFTER_RING_CHANGE, [0.00015], clusters=5_000)
    results.add_times(THIRDVOTE_SAFE, ECHO, [0.0001], clusters=5_000)
    results.add(THIRDVOTE_SAFE, MEMORY, 1e8, clusters=1_000)
    results.add_curve(THIRDVOTE_SAFE, HEALTHY_RECOVERY, [1.0, 2.0, 3.0])
    return results


def test_row_compares_qnetd_with_the_default_policy():
    """A cell has the median, the 99th percentile and the maximum."""
    rows = FORMATTERS["latency"](make_results()).splitlines()

    assert "| 1,000 | 3.00 / 4.00 / 4.00 ms | – |" in rows
    assert "| 5,000 | – | 150 / 150 / 150 µs |" in rows


def test_table_has_met_and_missed_targets():
    results = Results()
    results.add(THIRDVOTE_SAFE, idle.IDLE_MEMORY, 40 * MIB)
    results.add(THIRDVOTE_SAFE, idle.TOTAL_MEMORY, 45 * MIB)

    table = FORMATTERS["targets"](results)

    assert "| 40.0 | 32 | **No** |" in table
    assert "| 45.0 | 50 | yes |" in table


@pytest.mark.parametrize("table", ["one-cluster", "ledger", "beside", "dashboard"])
def test_table_without_values_becomes_a_note(table):
    assert FORMATTERS[table](make_results()) == "Not measured this time."


def test_group_table_compares_both_deployments():
    results = Results()
    results.add(group.STANDALONE, group.SERIAL_RATE, 1_162)
    results.add_times(group.GROUP, group.RECOVERY_AFTER_STOP, [3.0, 5.0], clusters=5_000)

    rows = FORMATTERS["group"](results).splitlines()

    assert "| votes recorded per second, one at a time | 1,162 | – |" in rows
    label = "vote back after the arbitrator was stopped, 5,000 clusters"
    assert f"| {label} | – | 4.00 / 5.00 / 5.00 s |" in rows


def draw_and_read_charts(directory):
    directory.mkdir()
    draw_charts(make_results(), directory)
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_charts_are_reproducible(tmp_path):
    first = draw_and_read_charts(tmp_path / "once")
    second = draw_and_read_charts(tmp_path / "again")

    assert first == second
    committed_names = {path.name for path in (ROOT / "bench" / "images").glob("performance-*.svg")}
    assert first.keys() == committed_names
