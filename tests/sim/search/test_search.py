"""Tests for the schedule searches and for the hashes of simulation runs.

Only the start of each search runs here. Use `python -m tests.sim.search` for a longer one.
"""

import sys
from itertools import islice

import pytest

from tests.sim.search import hashes
from tests.sim.search.__main__ import main
from tests.sim.search.neighbours import neighbours
from tests.sim.search.orders import OTHER_SETUPS, has_effect, orders
from tests.support.forks import forks
from tests.support.ha_model import run_with_guest
from thirdvote.core.voting.interface import Send
from thirdvote.core.voting.state_machine import VotingStateMachine
from thirdvote.sim import arbitrator, campaign
from thirdvote.sim.faults import Outcome
from thirdvote.sim.invariants import Invariant, Measurements, Violation
from thirdvote.sim.schedule import (
    Heal,
    KillDaemon,
    OneWayLoss,
    PowerCut,
    PowerOn,
    Split,
    StopDaemon,
    format_literal,
)

# About half a minute of CPU time for each search.
SCHEDULE_COUNT = 500


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "schedules",
    [orders(2), orders(2, (OTHER_SETUPS,)), neighbours()],
    ids=["orders of two faults on usual clusters", "on others", "neighbours of what once failed"],
)
def test_no_schedule_breaks_an_invariant(schedules):
    *_, summary = campaign.run_all(islice(schedules, SCHEDULE_COUNT), 1, run_with_guest)
    assert summary.runs == SCHEDULE_COUNT
    assert [
        format_literal(campaign.run_and_shrink(schedule, run_with_guest).schedule)
        for schedule, _ in summary.failures
    ] == []


@pytest.mark.slow
def test_failure_is_printed_as_a_schedule(monkeypatch, capsys):
    def fail_on_power_cut(schedule):
        failure = Violation(Invariant.OVERLAP, 20.0, 100, "two sides have quorum")
        return Outcome(
            schedule,
            failure if any(isinstance(fault, PowerCut) for fault in schedule.faults) else None,
            Measurements(),
            (),
            1,
        )

    monkeypatch.setattr("tests.sim.search.__main__.run_with_guest", fail_on_power_cut)
    monkeypatch.setattr(sys, "argv", ["search", "orders", "--failures", "1", "--jobs", "1"])
    assert main() == 1
    failure, schedule, *_ = capsys.readouterr().out.splitlines()
    assert failure == "overlap: two sides have quorum"
    assert "faults=(PowerCut(at=" in schedule


@pytest.mark.parametrize(
    ("faults", "expected"),
    [
        ((Split(3.0, ((1,), (2,))), Split(4.0, ((1,), (2,)))), False),
        ((Split(3.0, ((1,), (2,))), Heal(4.0)), True),
        ((Heal(3.0), PowerCut(4.0, 1)), False),
        ((OneWayLoss(3.0, 1, 2), Split(4.0, ((1,), (2,)))), True),
        ((KillDaemon(3.0, 1), PowerCut(4.0, 1)), True),
        ((PowerCut(3.0, 1), KillDaemon(4.0, 1)), False),
        ((StopDaemon(3.0, 1, 0.1), KillDaemon(4.0, 1)), True),
        ((StopDaemon(3.0, 1), PowerOn(4.0, 1)), True),
        ((StopDaemon(3.0, 1), PowerOn(4.0, 2)), False),
    ],
)
def test_has_effect(faults, expected):
    assert has_effect(faults) is expected


def run_hashes(monkeypatch, capsys, *arguments):
    """Run the command, and return its exit status and its verdicts on the votes and the log."""
    monkeypatch.setattr(sys, "argv", ["hashes", "--seeds", "1", *map(str, arguments)])
    exit_status = hashes.main()
    return exit_status, *(
        line.split(maxsplit=2)[2:] for line in capsys.readouterr().out.splitlines()
    )


@forks
@pytest.mark.slow
def test_changed_wording_changes_only_log_hash(monkeypatch, capsys, tmp_path):
    baseline = tmp_path / "hashes.txt"
    run_hashes(monkeypatch, capsys, "--write", baseline)
    monkeypatch.setattr(arbitrator, "format_reason", lambda *_: "another sentence")
    assert run_hashes(monkeypatch, capsys, "--compare", baseline) == (
        0,
        ["as before"],
        ["differs first in: thirdvote simulate --seed 0 --policy safe --trace"],
    )


@forks
@pytest.mark.slow
def test_changed_message_changes_vote_hash(monkeypatch, capsys, tmp_path):
    baseline = tmp_path / "hashes.txt"
    real_step = VotingStateMachine.step
    run_hashes(monkeypatch, capsys, "--write", baseline)
    monkeypatch.setattr(
        VotingStateMachine,
        "step",
        lambda *args: [effect for effect in real_step(*args) if not isinstance(effect, Send)],
    )
    exit_status, votes, _ = run_hashes(monkeypatch, capsys, "--compare", baseline)
    assert (exit_status, votes) == (
        1,
        ["differs first in: thirdvote simulate --seed 0 --policy safe --trace"],
    )
