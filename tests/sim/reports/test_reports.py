"""Tests that what thirdvote tells people about random stories is true.

`python -m tests.sim.reports --seed N` shows a story, with the truth next to each report.
"""

from functools import cache

import pytest

from tests.sim.reports.checks import find_violations
from tests.sim.reports.player import play
from tests.sim.reports.stories import EVENTS, draw_story
from tests.support.hypothesis_examples import scale_examples
from thirdvote.api.shapes import ProblemKind
from thirdvote.dashboard.notify import rules
from thirdvote.explain import cluster_health, cluster_state

pytestmark = pytest.mark.slow

# The classes that are known to fail, with the seed of an example. Delete a row with its fix.
KNOWN_FAILURES = {
    # Nothing is concluded about the time during which the arbitrator was down.
    "no urgent alert: lone node without arbitrator": 7,
    "outage not in history: lone node without arbitrator": 7,
    "wrong duration: without quorum": 80,
    "wrong duration: longest": 34,
    "wrong duration: node off": 43,
    "false lane: planned": 43,
    # While no node is connected, a guess is stated as a fact.
    "false now: N: Offline": 36,
    "false lane: down": 36,
    "false now: N is offline": 43,
    "false now: (^|has |have )no quorum": 43,
    # The loss of all nodes is notified only after an hour.
    "no urgent alert: both nodes gone": 0,
    # A stopped daemon is taken for a shutdown.
    "false now: N is shutting down or starting": 57,
    "false now: N was shut down": 62,
    "false in history: N (was|were) (shut down|off for)": 50,
    "no urgent alert: lone node gone": 50,
    "outage not in history: lone node gone": 50,
    "outage not in history: both nodes gone": 50,
    # The caution of the voting code is reported as a failure.
    "urgent alert without an outage": 13,
    "false now: N is waiting": 207,
    "false now: N: (Waiting|No quorum)": 207,
    # The history and the banner are derived separately.
    "disagreement: critical, but no red incident": 215,
    "false lane: online": 215,
    "past changed: incident": 341,
    # The rules track alerts, but a message describes the whole cluster.
    "alert never closed": 50,
    "routine: message": 207,
}

# These can cause a known failure on their own. All other events must be reported correctly.
TROUBLED_EVENTS = {
    "arbitrator unplugged",
    "daemon stop",
    "holiday",
    "power cut of all three",
    "power cut of both nodes",
    "switch reboot",
}


@pytest.fixture(scope="module")
def check_story(tmp_path_factory):
    return cache(lambda story: find_violations(play(story, tmp_path_factory.mktemp("story"))))


@pytest.mark.parametrize("seed", range(scale_examples(60)))
def test_random_story_has_only_known_failures(check_story, seed):
    violations = check_story(draw_story(seed))
    assert {name: violations[name] for name in violations.keys() - KNOWN_FAILURES.keys()} == {}


@pytest.mark.parametrize("is_pasted", [True, False])
@pytest.mark.parametrize("event", sorted(set(EVENTS) - TROUBLED_EVENTS))
def test_single_event_is_reported_correctly(check_story, event, is_pasted):
    assert check_story(draw_story(1, [event], is_pasted=is_pasted, may_be_off=True)) == {}


@pytest.mark.parametrize(("name", "seed"), KNOWN_FAILURES.items())
def test_known_failure_still_occurs(check_story, name, seed):
    assert name in check_story(draw_story(seed))


def test_checks_notice_a_message_at_night(monkeypatch, tmp_path):
    monkeypatch.setattr(cluster_health, "find_planned_absences", lambda _: set())
    recording = play(draw_story(1, ["night"], may_be_off=True), tmp_path)
    assert "routine: message" in find_violations(recording)


def test_checks_notice_a_missing_alert(monkeypatch, tmp_path):
    monkeypatch.setitem(rules.DELAYS_S, ProblemKind.QUORUM, 3_600.0)
    monkeypatch.setitem(rules.DELAYS_S, ProblemKind.LOST, 3_600.0)
    # In this story, one node is unplugged while the other one reboots.
    violations = find_violations(play(draw_story(4), tmp_path))
    assert {"no urgent alert: node waits", "failed node not alerted"} <= violations.keys()


def test_checks_notice_a_wrong_cause(monkeypatch, tmp_path):
    causes = cluster_state._CAUSES_IF_UNREACHABLE
    monkeypatch.setitem(causes, "stopped", causes["silent"])
    recording = play(draw_story(1, ["node reboot"]), tmp_path)
    assert "false in history: N lost power or" in find_violations(recording)
