"""Tests for `thirdvote simulate`."""

import pytest

from tests.support.command_line import run_thirdvote
from thirdvote.core.voting import release_time
from thirdvote.errors import UsageError
from thirdvote.sim import campaign, command
from thirdvote.sim.command import replay_command
from thirdvote.sim.generate import DaemonMix, Overrides, draw
from thirdvote.types import Algorithm, Handover


@pytest.fixture
def simulate(capsys):
    """Return a function that runs the command and returns its exit status and output."""

    def simulate(*args):
        status = run_thirdvote("simulate", *args)
        return status, capsys.readouterr().out

    return simulate


@pytest.mark.slow
def test_summary_counts_runs_and_faults(simulate):
    status, output = simulate("--runs", "20", "--jobs", "1", "--policy", "stock")

    assert status == 0
    assert output.startswith("20 runs, ")
    assert "all well" in output
    assert "longest overlap" in output
    assert "Split" in output


def test_trace_shows_one_run(simulate):
    status, output = simulate(
        "--seed", "7", "--policy", "stock", "--trace", "--algorithm", "ffsplit", "--timeout", "1250"
    )

    assert status == 0
    assert output.startswith("Schedule(seed=7, setup=Setup(")
    assert "timeout_ms=1250" in output
    assert "reports quorum with" in output


@pytest.mark.parametrize(
    "args", [["--trace"], ["--trace", "--seed", "3", "--runs", "2"]], ids=["no seed", "two runs"]
)
def test_trace_needs_exactly_one_run(simulate, args):
    with pytest.raises(UsageError, match="--trace shows only one"):
        simulate(*args)


@pytest.mark.slow
def test_failures_are_listed_with_replay_command(simulate, monkeypatch):
    """Holders are released too early, which the arbitrator detects before it sends the vote."""
    monkeypatch.setattr(release_time, "compute_release_time", lambda loss, *others: loss.at)
    monkeypatch.setattr(command, "MAX_LISTED_FAILURES", 1)
    monkeypatch.setattr(campaign, "BATCH_SIZE", 10)
    args = ("--runs", "30", "--jobs", "1", "--algorithm", "ffsplit")
    status, short_output = simulate(*args)
    assert status == 1
    assert not short_output.startswith("30 runs")
    assert "again: thirdvote simulate --seed " in short_output
    assert "smallest: Schedule(seed=" in short_output

    status, full_output = simulate(*args, "--keep-going")
    assert full_output.startswith("30 runs")
    assert full_output.count("\nseed ") > short_output.count("\nseed ") >= 1
    assert full_output.count("smallest: ") == 1


def test_replay_command_includes_overrides():
    line = replay_command(5, Overrides(daemons=DaemonMix.ANY))
    assert line == "thirdvote simulate --seed 5 --policy safe --trace"

    overrides = Overrides(
        handover=Handover.FAST, algorithm=Algorithm.TWO_NODE_LMS, timeout_ms=1_250, nodes=2
    )
    line = replay_command(5, overrides)
    assert line == (
        "thirdvote simulate --seed 5 --policy fast --algorithm 2nodelms --timeout 1250 "
        "--daemons stock --nodes 2 --trace"
    )


def test_2nodelms_with_three_nodes_is_rejected(simulate):
    with pytest.raises(UsageError, match="two nodes"):
        simulate("--seed", "3", "--nodes", "3", "--algorithm", "2nodelms")


def test_random_algorithm_keeps_the_number_of_nodes():
    assert {draw(seed, Overrides(nodes=3)).setup.nodes for seed in range(100)} == {3}
