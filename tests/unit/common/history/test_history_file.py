"""Tests for reading a history file while the arbitrator is not running."""

import json
import sqlite3
from contextlib import closing
from unittest.mock import patch

import pytest

from thirdvote.common.history.history_file import HistoryFile, HistoryQuery, read_events
from thirdvote.core.model import event_details
from thirdvote.core.model.event_details import EventDetails
from thirdvote.core.model.events import LogEvent
from thirdvote.errors import UserError
from thirdvote.types import LogLevel


@pytest.fixture
def path(tmp_path):
    """A history with one event."""
    event = LogEvent(LogLevel.INFO, "quorum", "no quorum", details=EventDetails(quorate=False))
    with closing(HistoryFile(tmp_path / "history.db", 100, 100)) as history:
        history.append([event])
    return tmp_path / "history.db"


def read_all(path):
    pages = read_events(path, HistoryQuery(limit=10))
    return [event for page in pages for event in json.loads(page)]


def execute(path, script):
    with closing(sqlite3.connect(path)) as database:
        database.executescript(script)


def test_stored_event_says_that_a_node_is_inquorate(path):
    (event,) = read_all(path)
    assert event["fact"] == {"quorate": False}


def test_repeated_details_are_parsed_once_per_page(path):
    details = [EventDetails(quorate=quorate) for quorate in (True, False, True)]
    with closing(HistoryFile(path, 100, 100)) as history:
        history.append([LogEvent(LogLevel.INFO, "quorum", "", details=item) for item in details])

    with patch.object(event_details, "deserialize", wraps=event_details.deserialize) as parse:
        events = read_all(path)

    assert [event["fact"]["quorate"] for event in events] == [False, True, False, True]
    assert parse.call_count == 2


def test_history_without_details_column_is_read(path):
    """Version 0.1 stored only the text of an event."""
    execute(path, "ALTER TABLE events RENAME COLUMN fact TO unused")
    (event,) = read_all(path)
    assert event["text"] == "no quorum"
    assert "fact" not in event


def test_history_of_a_later_version_is_an_error(path):
    execute(path, "PRAGMA user_version = 99")
    with pytest.raises(UserError, match="a later version of thirdvote has written it"):
        read_all(path)


def test_corrupt_history_is_reported_and_left_alone(path):
    content = "not a database" * 100
    path.write_text(content)
    with pytest.raises(UserError, match=r"history\.db cannot be read: file is not a database"):
        read_all(path)
    assert path.read_text() == content
