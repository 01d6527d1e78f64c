"""Tests for when the outbox converts the data of earlier releases."""

import resource
import sqlite3
from contextlib import closing

import pytest

from thirdvote.api.shapes import ProblemKind
from thirdvote.dashboard.notify.alerting.alerts import Alert
from thirdvote.dashboard.notify.alerting.rules import AlertState
from thirdvote.dashboard.notify.queue.outbox import Outbox

SPLIT = Alert(ProblemKind.SPLIT, "office")
# The migration deletes this alert.
REMINDER = Alert(ProblemKind.SPLIT, "office", 1)
NOTIFIED = AlertState(5.0, (5.0,), notified_at=6.0)


@pytest.fixture
def outbox(tmp_path):
    return Outbox(tmp_path)


def save_unmigrated(outbox, *alerts):
    outbox.save(dict.fromkeys(alerts, NOTIFIED), 0.0, items=(), targets=())
    with closing(sqlite3.connect(outbox.path)) as database:
        database.execute("PRAGMA application_id = 0")


def test_alerts_are_migrated_only_once(outbox):
    save_unmigrated(outbox, SPLIT, REMINDER)
    assert outbox.load() == {SPLIT: NOTIFIED}

    outbox.save({REMINDER: NOTIFIED}, 0.0, items=(), targets=())
    outbox.keep_only([])
    assert outbox.load() == {SPLIT: NOTIFIED, REMINDER: NOTIFIED}


def test_unmigrated_alerts_are_loaded_from_a_full_disk(outbox):
    save_unmigrated(outbox, SPLIT)
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, hard_limit))
    try:
        states = outbox.load()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft_limit, hard_limit))
    assert states == {SPLIT: NOTIFIED}
