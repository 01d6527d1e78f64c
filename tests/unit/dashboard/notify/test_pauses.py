"""Tests for what the history and the messages say about a pause of the arbitrator."""

import pytest

from tests.support.samples.histories import BOTH, EventScript
from thirdvote.core.model.event_details import DisconnectKind
from thirdvote.dashboard.notify.alerting.missed import MissedIncidents
from thirdvote.explain.history.incidents import list_entries, list_incidents
from thirdvote.explain.history.record import build_record
from thirdvote.explain.history.texts import format_entry

RESUMED_AT = 5_000.0
NOW = 6_000.0


def find_incidents(script):
    record = build_record(script.events, NOW)
    return list_incidents(record, list_entries(record))


def describe(script):
    timelines = (incident.timeline for incident in find_incidents(script))
    return [format_entry(entry, {}) for timeline in timelines for entry in timeline]


def count_messages(script):
    missed = MissedIncidents({}, lambda marks: None, not_before=0.0)
    return len(missed.pop_missed("office", find_incidents(script), (), NOW))


def pause(script, length_s, *gave_up):
    script.add(RESUMED_AT, "paused", silent_s=length_s)
    for node in gave_up:
        script.add(RESUMED_AT + 0.1, "left", node, disconnect_kind=DisconnectKind.GAVE_UP)
    return script


def build_script(*, is_alone):
    script = EventScript(0.0)
    return script.shut_down(1_000.0, 2) if is_alone else script


@pytest.mark.parametrize("has_unread_report", [False, True])
def test_pause_that_costs_quorum_is_blamed_and_notified(has_unread_report):
    script = pause(build_script(is_alone=True), 60)
    if has_unread_report:
        script.add(RESUMED_AT, "changed", 1, members=(1,), configured=BOTH)
    script.add(RESUMED_AT + 0.1, "left", 1, disconnect_kind=DisconnectKind.GAVE_UP)
    script.start(RESUMED_AT + 6, 1)

    assert describe(script) == [
        "node 2 was shut down",
        "the arbitrator was paused",
        "the cluster lost quorum, at this time or later",
        "node 1 regained quorum after up to 1 min",
    ]
    assert count_messages(script) == 1


@pytest.mark.parametrize("is_alone", [False, True])
def test_pause_that_all_connections_survive_is_no_incident(is_alone):
    assert describe(pause(build_script(is_alone=is_alone), 90)) == []


@pytest.mark.parametrize("gave_up", [(1,), BOTH])
def test_pause_of_a_complete_cluster_blames_no_node(gave_up):
    script = pause(build_script(is_alone=False), 12, *gave_up)
    for node in gave_up:
        script.add(RESUMED_AT + 7, "joined", node)
        script.add(RESUMED_AT + 7, "changed", node, members=BOTH, configured=BOTH)
    assert describe(script) == []


def test_later_failure_is_not_blamed_on_a_pause():
    with_pause = pause(build_script(is_alone=False), 12).cut_power(RESUMED_AT + 10, 2)
    without_pause = build_script(is_alone=False).cut_power(RESUMED_AT + 10, 2)
    assert find_incidents(with_pause) == find_incidents(without_pause) != []


def test_shutdown_during_a_short_pause_is_no_failure():
    assert describe(pause(build_script(is_alone=False), 9).shut_down(RESUMED_AT, 2)) == []


@pytest.mark.parametrize("kind", ["stopped", "gave-up", "killed"])
@pytest.mark.parametrize("stalls_again", [False, True])
def test_suspend_is_blamed_for_a_close_that_arrives_late(kind, stalls_again):
    script = pause(build_script(is_alone=True), 600)
    if stalls_again:
        script.add(RESUMED_AT + 9, "paused", silent_s=8.0)
    script.add(RESUMED_AT + 10, "left", 1, disconnect_kind=DisconnectKind(kind))
    script.start(RESUMED_AT + 11, 1)

    lines = describe(script)
    assert lines[1] == "the arbitrator was paused"
    assert lines[-1] == "node 1 regained quorum after up to 10 min"
