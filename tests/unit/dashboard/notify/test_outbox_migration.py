"""Tests that the outbox opens the data of earlier releases, and of later ones after a rollback."""

import sqlite3
from contextlib import closing

import pytest

from tests.support.deliveries import build_item, fill_disk
from thirdvote.api.shapes import ProblemKind
from thirdvote.dashboard.notify.alerting.alerts import Alert
from thirdvote.dashboard.notify.alerting.messages import NotifyType, render
from thirdvote.dashboard.notify.alerting.rules import AlertState
from thirdvote.dashboard.notify.queue.outbox import UNREADABLE_TEXT, Outbox
from thirdvote.dashboard.notify.targets.parsing import Target

SPLIT = Alert(ProblemKind.SPLIT, "office")
# The migration deletes this alert.
REMINDER = Alert(ProblemKind.SPLIT, "office", 1)
NOTIFIED = AlertState(5.0, (5.0,), notified_at=6.0)
TARGET = Target("a target", "json://h/one", clusters=("*",))


@pytest.fixture
def outbox(tmp_path):
    return Outbox(tmp_path)


def execute(outbox, sql):
    with closing(sqlite3.connect(outbox.path)) as database, database:
        return database.execute(sql).fetchall()


def save_unmigrated(outbox, *alerts):
    outbox.save(dict.fromkeys(alerts, NOTIFIED), 0.0, items=(), targets=())
    execute(outbox, "PRAGMA application_id = 0")


def test_alerts_are_migrated_only_once(outbox):
    save_unmigrated(outbox, SPLIT, REMINDER)
    assert outbox.load() == {SPLIT: NOTIFIED}

    outbox.save({REMINDER: NOTIFIED}, 0.0, items=(), targets=())
    outbox.keep_only([])
    assert outbox.load() == {SPLIT: NOTIFIED, REMINDER: NOTIFIED}


def test_unmigrated_alerts_are_loaded_from_a_full_disk(outbox):
    save_unmigrated(outbox, SPLIT)
    with fill_disk():
        states = outbox.load()
    assert states == {SPLIT: NOTIFIED}


@pytest.mark.parametrize("table", ["troubles", "warnings", "links"])
def test_alert_of_an_unknown_kind_is_skipped_and_kept(outbox, table):
    outbox.save({SPLIT: NOTIFIED}, 0.0, items=(), targets=())
    row = ("flood", "office", 0, "", 5.0, "another format", "later", 6)
    execute(outbox, f"INSERT INTO {table} VALUES {row}")
    assert outbox.load() == {SPLIT: NOTIFIED}
    assert outbox.find_missed_topics([TARGET]) == {TARGET: {SPLIT.topic}}

    outbox.save({SPLIT: None}, 0.0, items=(), targets=[TARGET])
    outbox.keep_only([])
    assert execute(outbox, f"SELECT * FROM {table}") == [row]


@pytest.mark.parametrize(
    ("sql", "first_title"),
    [
        ("UPDATE messages SET items = json_set(items, '$[0].colour', 'red') WHERE id = 1", "a"),
        ("UPDATE messages SET items = json_set(items, '$[0].is_well', 2) WHERE id = 1", None),
        ("INSERT INTO progress SELECT *, 0, 0, 0, 9, 0 FROM waiting WHERE message = 1", "a"),
        ("INSERT INTO overtaking SELECT *, 9, 0, '[]' FROM waiting WHERE message = 1", "a"),
    ],
    ids=["field", "value", "turn", "arrival"],
)
def test_message_of_a_later_version_blocks_nothing(outbox, sql, first_title):
    for titles in ("ab", "c"):
        outbox.save({}, 0.0, [build_item(title) for title in titles], [TARGET])
    execute(outbox, sql)

    received = []
    for message in outbox.get_due_messages(TARGET, 0.0):
        received += [item.title for item in message.items]
        assert render(message.items, "").tone is NotifyType.WARNING
        outbox.record_attempt(TARGET, message, None, 0.0)
    assert received == [first_title or UNREADABLE_TEXT, "b", "c"]
    assert outbox.next_attempt_at() is None
