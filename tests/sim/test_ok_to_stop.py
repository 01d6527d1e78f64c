"""Shut a machine down whenever `ok-to-stop` says yes. `search/shutdowns.py` runs for longer."""

from dataclasses import replace

import pytest

from tests.sim.search.shutdowns import DEFAULT_SETUP, POLL_S, History, draw_default, run_trial
from thirdvote.core.model.ok_to_stop import ARBITRATOR, Verdict
from thirdvote.explain.rules import ok_to_stop
from thirdvote.sim import schedule as kinds

SEEDS_PER_TEST = 10
REBOOT = (kinds.Shutdown(5, 2), kinds.PowerOn(30, 2))


def list_broken_promises(seeds):
    trials = [trial for seed in seeds if (trial := run_trial(draw_default(seed))[0])]
    assert trials, "the answer is never yes"
    return [trial for trial in trials if trial.harm and not trial.excuse]


@pytest.mark.parametrize("first_seed", range(0, 40, SEEDS_PER_TEST))
def test_yes_keeps_its_promise(first_seed):
    assert list_broken_promises(range(first_seed, first_seed + SEEDS_PER_TEST)) == []


def test_promise_breaks_without_the_rule_for_catching_up(monkeypatch):
    def assess(cluster, machine):
        return ok_to_stop.assess(replace(cluster, catching_up=()), machine)

    monkeypatch.setattr(ok_to_stop, "MIN_TOGETHER_S", 0.0)
    monkeypatch.setattr("tests.sim.search.shutdowns.assess", assess)
    assert "stale" in {trial.harm for trial in list_broken_promises(range(SEEDS_PER_TEST))}


@pytest.mark.parametrize(
    ("events", "machine", "limit_s"),
    [
        (REBOOT, 1, 25),
        (REBOOT, 2, 25),
        (REBOOT, ARBITRATOR, 1),
        ((kinds.PowerCut(5, 2), kinds.PowerOn(30, 2)), 1, 25),
        ((kinds.KillArbitrator(5, restart_s=25),), 1, 25),
    ],
)
def test_yes_follows_three_votes_without_a_no(events, machine, limit_s):
    history = History(kinds.Schedule(1, DEFAULT_SETUP, events, until=999))
    history.engine.run(30)
    while not history.world.is_fully_connected:
        history.engine.run(history.engine.now + POLL_S)
    ends_at = history.engine.now + limit_s

    while (verdict := history.ask(machine).verdict) != Verdict.YES:
        assert verdict == Verdict.NOT_YET
        assert history.engine.now < ends_at
        history.engine.run(history.engine.now + POLL_S)
    assert history.shut_down(machine) == ""


def test_stale_node_that_waits_for_a_person_gets_no():
    events = (kinds.Shutdown(5, 2), kinds.PowerCut(60, 1), kinds.PowerOn(70, 2))
    history = History(kinds.Schedule(1, DEFAULT_SETUP, events, until=999))
    history.engine.run(110)
    answer = history.ask(ARBITRATOR)
    assert (answer.verdict, answer.why) == (Verdict.NO, "no-quorum")
