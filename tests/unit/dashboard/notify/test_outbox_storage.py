"""Tests for what the outbox stores besides its queues, and for where it stores it."""

from __future__ import annotations

import os
import re
import sqlite3
import time
from contextlib import closing
from dataclasses import replace
from itertools import product
from random import Random
from threading import Event, Thread
from types import SimpleNamespace

import pytest

from tests.support.deliveries import build_item, fill_disk, record_attempt, record_failure
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.api.shapes import Hazard, Notified, ProblemKind
from thirdvote.common.children.dashboard_settings import TARGETS_FILE
from thirdvote.core.settings import Settings
from thirdvote.dashboard.notify.alerting.alerts import (
    DELIVERY_ALERT,
    AdviceKind,
    Alert,
    LinkKind,
    NotificationKind,
)
from thirdvote.dashboard.notify.alerting.rules import AlertState
from thirdvote.dashboard.notify.queue import outbox as outbox_module
from thirdvote.dashboard.notify.queue.delivery_rule import Message, Queue
from thirdvote.dashboard.notify.queue.failures import Cause, Failure
from thirdvote.dashboard.notify.queue.outbox import (
    Outbox,
    load_delivery_states,
    open_fallback_outbox,
)
from thirdvote.dashboard.notify.targets.parsing import parse_targets
from thirdvote.errors import UserError

TARGETS = ONE, TWO = parse_targets("json://h/one json://h/two", "notify")
OPEN = AlertState(1.0, (1.0,), notified_at=2.0)
REPORT = replace(build_item("r"), topic=DELIVERY_ALERT.topic)
DAY_S = 86_400.0

# An alert is deleted only from the table of its kind, so every release must use the same one.
TABLES_BY_KIND = {
    ProblemKind.LOST: "troubles",
    NotificationKind.GROUP: "troubles",
    Hazard.STALE_NODE: "warnings",
    AdviceKind.SAFE_ORDER: "warnings",
    LinkKind.DOWN: "links",
}


@pytest.fixture
def outbox(tmp_path):
    return Outbox(tmp_path)


def queue(outbox, letters, at=1.0, targets=TARGETS):
    outbox.save({}, at, [build_item(letter) for letter in letters], targets)


def list_titles(outbox, target):
    return ["".join(item.title for item in message.items) for message in outbox.get_queue(target)]


def test_each_change_of_an_alert_is_saved_by_itself(outbox):
    rng = Random(0)
    alerts = [Alert(*key) for key in product(TABLES_BY_KIND, "ab", (1, 2), "xy")]
    expected = dict.fromkeys(alerts, OPEN)
    outbox.save(expected, 0.0, (), ())
    with closing(sqlite3.connect(outbox.path)) as database:
        for kind, table in TABLES_BY_KIND.items():
            assert (kind,) in database.execute(f"SELECT kind FROM {table}").fetchall()

    for alert in rng.choices(alerts, k=30):
        since, *occurrences, ended_at, notified_at = (rng.random() for _ in range(5))
        changed = AlertState(since, tuple(occurrences), ended_at, notified_at)
        expected[alert] = rng.choice((None, changed))
        outbox.save({alert: expected[alert]}, 0.0, (), ())
        assert outbox.load() == {alert: state for alert, state in expected.items() if state}


def test_alert_is_not_saved_without_its_message(outbox, monkeypatch):
    def fail(items):
        raise OSError("the disk is full")

    monkeypatch.setattr(outbox_module, "to_json", fail)
    with pytest.raises(UserError, match=r"cannot be used .the disk is full") as caught:
        outbox.save({Alert(ProblemKind.LOST): OPEN}, 1.0, [build_item("a")], TARGETS)
    assert "check the disk" in caught.value.hint
    assert outbox.load() == {}


def test_new_target_has_missed_only_the_open_problems(outbox):
    lost = Alert(ProblemKind.LOST, "office")
    alerts = {
        lost: OPEN,
        Alert(ProblemKind.LOST, "shop"): AlertState(1.0, (1.0,)),
        Alert(NotificationKind.LEADER): OPEN,
        DELIVERY_ALERT: OPEN,
    }
    outbox.save(alerts, 1.0, (), [ONE])
    assert outbox.find_missed_topics(TARGETS) == {TWO: {lost.topic}}

    outbox.forget(ONE)
    assert outbox.find_missed_topics(TARGETS) == {ONE: {lost.topic}, TWO: {lost.topic}}
    outbox.catch_up(TWO, 2.0, [replace(build_item("a"), topic=lost.topic)])
    assert outbox.find_missed_topics(TARGETS) == {ONE: {lost.topic}}

    outbox.save({lost: None}, 3.0, (), ())
    outbox.forget(ONE)
    assert outbox.find_missed_topics(TARGETS) == {}


def test_target_that_works_again_gets_the_next_failure_report(outbox):
    queue(outbox, "a")
    record_failure(outbox, ONE, "down", 1.0)
    record_attempt(outbox, TWO, 1.0)
    queue(outbox, "b", targets=[TWO])
    outbox.save({}, 2.0, [REPORT], TARGETS)
    record_attempt(outbox, ONE, 3.0)
    outbox.save({}, 4.0, [replace(REPORT, is_well=True)], TARGETS)
    assert list_titles(outbox, ONE) == []
    assert list_titles(outbox, TWO) == ["b", "r", "r"]

    # A failed test is no reason to withhold the report, as no message is waiting.
    outbox.record_test(ONE, "down", 5.0)
    outbox.save({}, 6.0, [REPORT], TARGETS)
    assert list_titles(outbox, ONE) == ["r"]


@pytest.mark.parametrize(
    ("ahead_s", "retry_after_s", "pause_s"),
    [(5.0, 0.0, 60.0), (30.0, 0.0, None), (30.0, 600.0, 600.0), (DAY_S, 600.0, None)],
)
def test_pause_ends_if_the_clock_was_set_back(outbox, ahead_s, retry_after_s, pause_s):
    failed_at = time.time() + ahead_s
    queue(outbox, "a", targets=[ONE])
    record_attempt(outbox, ONE, failed_at, Failure(Cause.UNKNOWN, "error", retry_after_s))
    assert outbox.next_attempt_at() == (failed_at + pause_s if pause_s else 0.0)


@pytest.mark.parametrize(("remaining_s", "is_ended"), [(900.0, False), (1_000.0, True)])
def test_pause_of_version_0_11_is_at_most_15_minutes(outbox, remaining_s, is_ended):
    retry_at = time.time() + remaining_s
    queue(outbox, "a", targets=[ONE])
    with closing(sqlite3.connect(outbox.path)) as database, database:
        database.execute("INSERT INTO targets VALUES (?, 9, ?, 'down', NULL)", (ONE.key, retry_at))
    assert outbox.next_attempt_at() == (0.0 if is_ended else retry_at)


def test_long_hang_is_remembered_across_restarts(outbox):
    hang = Failure(Cause.NO_RESPONSE)
    expected = Queue([Message(1, 1.0, (build_item("a"),))])
    queue(outbox, "a", targets=[ONE])
    now = DAY_S
    while not expected.outage.is_probably_slow:
        record_attempt(outbox, ONE, now, hang)
        expected.on_attempt(1, hang, now)
        now = expected.outage.retry_at
        assert outbox.next_attempt_at() == now


def test_outdated_items_stay_out_of_a_repeated_message(outbox):
    partly_sent = Failure(Cause.RECIPIENT_REFUSED, missed_recipients=frozenset({"jo"}))
    queue(outbox, "abcd", targets=[ONE])
    (message,) = outbox.get_queue(ONE)
    for letter in "AB":
        outbox.record_attempt(ONE, message, partly_sent, 2.0)
        outbox.record_bypass({build_item(letter): 3.0}, [ONE])
    assert list_titles(outbox, replace(ONE, recipient_id="jo")) == ["cd"]


def test_held_message_is_never_due(outbox):
    queue(outbox, "a", targets=[ONE])
    record_attempt(outbox, ONE, 1.0, Failure(Cause.REQUEST_REFUSED))
    assert outbox.next_attempt_at() is None


def test_late_result_does_not_finish_a_newer_message(outbox):
    queue(outbox, "a", targets=[ONE])
    (sending,) = outbox.get_queue(ONE)
    outbox.forget(ONE)
    queue(outbox, "b", targets=[ONE])
    outbox.record_attempt(ONE, sending, None, 2.0)
    assert list_titles(outbox, ONE) == ["b"]


def test_drops_are_counted_anew_after_a_week(outbox):
    for age_s in (8 * DAY_S, 0.0):
        record_attempt(outbox, ONE, time.time() - age_s, Failure(Cause.MAY_HAVE_ARRIVED, "maybe"))
    assert outbox.get_state(ONE).dropped.startswith("1 message dropped")


def test_state_has_the_last_success_of_any_recipient(outbox):
    record_failure(outbox, ONE, "down", 1.0)
    record_attempt(outbox, replace(ONE, recipient_id="al"), DAY_S)
    record_attempt(outbox, replace(ONE, recipient_id="jo"), 2 * DAY_S)
    state = outbox.get_state(ONE)
    assert state.problem == "down"
    assert state.sent_at.startswith("1970-01-03")


def test_withdrawal_leaves_the_other_items_and_messages(outbox):
    only_a = replace(TWO, clusters=("a",))
    for at in (1.0, 2.0):
        queue(outbox, "abcd", at, [ONE, only_a])
    assert outbox.withdraw("a", 2.0, [ONE, only_a])
    assert list_titles(outbox, ONE) == ["abcd", "bcd"]
    assert list_titles(outbox, only_a) == ["a"]


def test_withdrawal_reaches_a_target_whose_filter_has_changed(outbox):
    queue(outbox, "ab")
    assert outbox.withdraw("a", 1.0, [ONE, replace(TWO, clusters=("b",))])
    assert list_titles(outbox, ONE) == list_titles(outbox, TWO) == ["b"]


@pytest.mark.parametrize("failure", [None, Failure(Cause.NO_RESPONSE)])
def test_item_that_may_have_arrived_is_not_withdrawn(outbox, failure):
    queue(outbox, "ab")
    record_attempt(outbox, TWO, 1.0, failure)
    assert not outbox.withdraw("a", 1.0, TARGETS)


def test_neither_of_two_items_of_a_cluster_is_withdrawn(outbox):
    queue(outbox, "aA")
    assert not outbox.withdraw("a", 1.0, TARGETS)


def test_message_outlives_a_change_of_the_filter(outbox):
    queue(outbox, "a")
    assert list_titles(outbox, replace(ONE, clusters=("b",))) == ["a"]


def test_queue_is_locked_while_an_attempt_is_recorded(outbox, monkeypatch):
    """Otherwise, the pause after a failure could postpone a message that was queued meanwhile."""

    def write_from_the_other_process(*arguments):
        with closing(sqlite3.connect(outbox.path, timeout=0.0)) as database:
            database.execute("BEGIN IMMEDIATE")

    queue(outbox, "a")
    monkeypatch.setattr(Queue, "on_attempt", write_from_the_other_process)
    with pytest.raises(UserError, match="database is locked"):
        record_failure(outbox, ONE, "down", 1.0)


def test_full_disk_is_noticed_before_anything_is_sent(outbox):
    queue(outbox, "a")
    with fill_disk(), pytest.raises(UserError, match="cannot be used"):
        outbox.keep_only(TARGETS)


async def test_late_save_leaves_only_the_earlier_messages(outbox, monkeypatch):
    queue(outbox, "a")
    is_written = Event()
    is_given_up = Event()
    save = outbox.save
    threads = []

    def save_and_hang(*arguments):
        save(*arguments)
        is_written.set()
        is_given_up.wait()

    async def give_up(function):
        threads.append(Thread(target=function, daemon=True))
        threads[0].start()
        is_written.wait(WAIT_TIMEOUT_S)
        raise UserError("the disk hangs")

    monkeypatch.setattr(outbox, "save", save_and_hang)
    outbox.disk = SimpleNamespace(run=give_up)
    try:
        with pytest.raises(UserError):
            await outbox.save_unless_hung({}, 2.0, [build_item("b")], TARGETS)
    finally:
        is_given_up.set()
    threads[0].join(WAIT_TIMEOUT_S)
    assert list_titles(outbox, ONE) == ["a"]


async def test_save_that_finishes_at_its_timeout_counts(outbox):
    async def time_out_afterwards(function):
        function()
        raise UserError("the disk hangs")

    outbox.disk = SimpleNamespace(run=time_out_afterwards)
    await outbox.save_unless_hung({}, 1.0, [build_item("a")], TARGETS)
    assert list_titles(outbox, ONE) == ["a"]


def test_states_are_found_by_the_settings_or_the_stored_names(outbox, tmp_path):
    settings = Settings(data=str(tmp_path), notify=f"{ONE.url} {TWO.url}")
    assert outbox.get_all_states() == ()
    outbox.forget(ONE)
    assert load_delivery_states(settings) == (Notified(name=ONE.name), Notified(name=TWO.name))
    assert not outbox.path.exists()

    queue(outbox, "ab", targets=[TWO])
    outbox.save_target_names(TARGETS)
    expected = (Notified(name=ONE.name), Notified(name=TWO.name, waiting=2))
    assert outbox.get_all_states() == load_delivery_states(settings) == expected
    assert not any(path.stat().st_mode & 0o077 for path in tmp_path.iterdir())


def test_unusable_files_are_explained(outbox, tmp_path, monkeypatch):
    (tmp_path / TARGETS_FILE).mkdir()
    (tmp_path / "file").touch()
    monkeypatch.setattr(outbox_module, "TMPFS_DIRECTORY", str(tmp_path / "file"))
    calls = {
        "cannot be written.*check the disk": lambda: outbox.save_target_names(TARGETS),
        "cannot be read .*is a directory.*restart the arbitrator": outbox.get_all_states,
        "nothing can be kept.*free up space": lambda: open_fallback_outbox(tmp_path, create=True),
    }
    for pattern, call in calls.items():
        with pytest.raises(UserError) as caught:
            call()
        assert re.search(pattern, caught.value.with_hint, re.IGNORECASE)


def test_each_data_directory_has_a_private_fallback(tmp_path, monkeypatch):
    memory = tmp_path / "memory"
    data = tmp_path / "data"
    memory.mkdir()
    data.mkdir()
    monkeypatch.setattr(outbox_module, "TMPFS_DIRECTORY", str(memory))
    assert open_fallback_outbox(data) is None

    for directory in (data, memory, tmp_path / "failed", tmp_path / "detached"):
        path = open_fallback_outbox(directory, create=True).path
        assert open_fallback_outbox(directory, create=True).path == path
        assert open_fallback_outbox(directory).path == path
    assert [path.stat().st_mode & 0o777 for path in memory.iterdir()] == [0o700] * 4

    monkeypatch.setattr(os, "geteuid", lambda: 4711)
    assert open_fallback_outbox(data) is None


def test_fallback_works_without_a_tmpfs(tmp_path, monkeypatch):
    monkeypatch.setattr(outbox_module, "TMPFS_DIRECTORY", str(tmp_path / "missing"))
    monkeypatch.setattr(outbox_module, "gettempdir", lambda: str(tmp_path))
    assert open_fallback_outbox(tmp_path, create=True).path.parent.parent == tmp_path
