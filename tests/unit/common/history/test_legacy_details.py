"""Tests for the migration that gives details to the events of early releases."""

import json
import sqlite3
from contextlib import closing, contextmanager

import pytest

from thirdvote.api.shapes import Level
from thirdvote.common.history import history_file
from thirdvote.common.history.history_file import HistoryQuery, read_events
from thirdvote.common.storage import database as database_module
from thirdvote.core.model.events import LogEvent
from thirdvote.dashboard.state.store_file import EventQuery, StoreFile
from thirdvote.types import LogLevel

MAX_EVENTS = 10_000
RING = ("changed", "reports nodes 1, 2 in ring 1.5")
KILL = ("left", "is gone: end of stream")
# Enough events that their details need new pages in the file.
MANY_KILLS = [KILL] * 1_000


@pytest.fixture
def path(tmp_path):
    return tmp_path / "dashboard.db"


def execute(path, statement):
    with closing(sqlite3.connect(path)) as database, database:
        return database.execute(statement).fetchall()


def append(path, *texts):
    """Store events without details. Each is (event, text)."""
    with closing(StoreFile(path, MAX_EVENTS)) as store:
        store.append([LogEvent(LogLevel.INFO, *text, "office", 1, at=5.0) for text in texts])


def create_old_file(path, *texts):
    append(path, *texts)
    execute(path, "PRAGMA application_id = 0")


def read_details(path):
    pages = read_events(path, HistoryQuery(limit=MAX_EVENTS))
    return [event.get("fact") for page in pages for event in json.loads(page)]


def count_stored_details(path):
    ((count,),) = execute(path, "SELECT count(fact) FROM events")
    return count


@contextmanager
def fake_full_disk():
    """Keep the files that are opened in the block from growing. Yield their connections."""
    connections = []

    def open_full(*arguments, **options):
        connections.append(sqlite3.connect(*arguments, **options))
        connections[-1].execute("PRAGMA max_page_count = 1")
        return connections[-1]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(database_module, "open_sqlite", open_full)
        yield connections


@pytest.mark.parametrize(
    ("event", "text", "details"),
    [
        ("left", "is gone: silent for 12.5 s", {"ending": "silent", "silent_s": 12.5}),
        ("left", "is gone: it closed the connection", {"ending": "stopped"}),
        ("left", "is gone: end of stream", {"ending": "killed"}),
        ("left", "is gone: no route to host", {"ending": "silent"}),
        ("left", "was replaced", None),
        (*RING, {"members": [1, 2]}),
        ("vote-sent", "vote: it is alone", {"why": {"why": "vote"}}),
        ("vote-sent", "no vote: it is alone", {"why": {"why": "no-vote"}}),
        ("operator", "must be on, as set by user 0", {"action": "must-be-on"}),
        ("operator", "the old certificate authority is not trusted any more", None),
    ],
)
def test_details_of_an_old_event_are_stored(path, event, text, details):
    create_old_file(path, (event, text))

    assert read_details(path) == [details]
    stored = execute(path, "SELECT text, coalesce(fact, 'null') FROM events")
    assert [(text, json.loads(fact)) for text, fact in stored] == [(text, details)]


def test_stored_details_are_not_replaced(path):
    create_old_file(path, KILL)
    execute(path, """UPDATE events SET fact = '{"ending":"hangs"}'""")
    assert read_details(path) == [{"ending": "hangs"}]


def test_text_of_a_new_event_is_never_searched(path):
    create_old_file(path, KILL)
    append(path, KILL)
    assert read_details(path) == [{"ending": "killed"}, None]


def test_damaged_text_does_not_stop_the_migration(path):
    create_old_file(path, KILL, KILL)
    execute(path, "UPDATE events SET text = CAST(x'ff' AS TEXT) WHERE number = 1")
    StoreFile(path, MAX_EVENTS).close()
    assert count_stored_details(path) == 1


def test_interrupted_migration_is_repeated(path, monkeypatch):
    create_old_file(path, KILL, RING)
    with monkeypatch.context() as patch:
        patch.setattr(history_file, "recover_details", lambda event, _: {"left": "{}"}[event])
        StoreFile(path, MAX_EVENTS).close()
    assert count_stored_details(path) == 0

    assert read_details(path) == [{"ending": "killed"}, {"members": [1, 2]}]


def test_old_events_have_details_on_a_full_disk(path):
    create_old_file(path, *MANY_KILLS)

    with fake_full_disk():
        assert read_details(path) == [{"ending": "killed"}] * len(MANY_KILLS)
    assert count_stored_details(path) == 0

    read_details(path)
    assert count_stored_details(path) == len(MANY_KILLS)


def test_last_old_ring_does_not_expire_on_a_full_disk(path):
    create_old_file(path, RING, RING, *MANY_KILLS)
    execute(path, "INSERT INTO clusters (name, nodes, seen) VALUES ('office', '[1, 2]', 99)")

    with fake_full_disk() as connections, closing(StoreFile(path, MAX_EVENTS)) as store:
        store.delete_expired(retention_s=89.0, now=99.0)
        connections[0].execute("PRAGMA max_page_count = 100000")
        store.delete_expired(retention_s=89.0, now=99.0)

    assert execute(path, "SELECT count(*) FROM events WHERE event = 'changed'") == [(1,)]


def test_old_events_are_failures_by_their_details(path):
    failures = [KILL, ("vote-sent", "no vote: it is alone"), ("left", "was replaced")]
    create_old_file(path, *failures, ("left", "is gone: it closed the connection"))

    with closing(StoreFile(path, MAX_EVENTS)) as store:
        page = store.events(EventQuery(level=Level.WARNING, with_failures=True))

    assert [(event.event, event.text) for event in reversed(page.events)] == failures
