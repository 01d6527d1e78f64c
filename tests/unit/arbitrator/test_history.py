"""Tests for the event history: storage, retention, and recovery from an unusable file."""

import asyncio
import json
import os
import socket
import sqlite3
import threading
import time
from contextlib import closing, contextmanager
from types import SimpleNamespace

import pytest

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.waiting import poll_until
from thirdvote.arbitrator import history as history_module
from thirdvote.arbitrator.history import MAX_EVENT_TEXT_LENGTH, History
from thirdvote.common.history.history_file import PAGE_SIZE, HistoryFile, HistoryQuery
from thirdvote.common.storage.database import CorruptDatabaseError
from thirdvote.core.model.event_details import NO_DETAILS, DisconnectKind, EventDetails
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.settings import Limits
from thirdvote.errors import UserError
from thirdvote.types import ClusterName, LogLevel, format_cluster_name

FILE_NAME = "h"


@pytest.fixture(autouse=True)
def _no_batch_delay(monkeypatch):
    monkeypatch.setattr(history_module, "BATCH_DELAY_S", 0.0)


@contextmanager
def run_history(directory, limits=None, replica=None):
    """Yield a `History` and the list of `(level, text)` pairs that it has logged."""
    logged = []
    history = History(
        directory / FILE_NAME,
        limits or Limits(),
        lambda level, text: logged.append((level, text)),
        replica,
    )
    try:
        yield history, logged
    finally:
        history.stop()
    assert not history._thread.is_alive()


def make_event(text, kind=EventKind.CHANGED, cluster=b"web", level=LogLevel.INFO):
    return LogEvent(
        level,
        kind,
        text=text,
        cluster=None if cluster is None else format_cluster_name(ClusterName(cluster)),
    )


def read_events(history):
    """Return all stored events. This waits until the queued ones have been written."""

    async def read_pages():
        return [page async for page in history.iter_pages(HistoryQuery(limit=1_000_000))]

    pages = asyncio.run(read_pages())
    return json.loads(f"[{', '.join(pages)}]")


def read_texts(history):
    return [event["text"] for event in read_events(history)]


def read_ids(history):
    return [event["id"] for event in read_events(history)]


def test_events_survive_a_restart(tmp_path):
    with run_history(tmp_path) as (history, logged):
        history.append(make_event("listens", EventKind.STARTED, cluster=None))
        history.append(make_event("each message", level=LogLevel.DEBUG))
        history.append(
            make_event("a stranger", EventKind.REFUSED, cluster=None, level=LogLevel.WARNING)
        )

        assert read_texts(history) == ["listens", "a stranger"]
        history.append(make_event("all is closed", EventKind.STOPPED, cluster=None))
    with run_history(tmp_path) as (history, logged):
        history.append(make_event("listens again", EventKind.STARTED, cluster=None))
        assert read_texts(history) == ["listens", "a stranger", "all is closed", "listens again"]
        assert logged == []


def test_corrupt_row_does_not_hide_other_events(tmp_path):
    with run_history(tmp_path) as (history, _):
        history.append(make_event("one"))
        history.append(make_event("two"))
        assert read_texts(history) == ["one", "two"]
        with closing(sqlite3.connect(tmp_path / FILE_NAME)) as database, database:
            database.execute("UPDATE events SET level = 25 WHERE text = 'one'")
        assert read_texts(history) == ["one", "two"]


def test_long_text_is_truncated(tmp_path):
    with run_history(tmp_path) as (history, _):
        history.append(make_event("x" * 10_000))
        assert read_texts(history) == ["x" * MAX_EVENT_TEXT_LENGTH + "…"]


@pytest.mark.parametrize(
    ("replica", "name"),
    [
        (None, ""),
        (SimpleNamespace(fetch=tuple, publish=lambda events: None), f" {socket.gethostname()}"),
    ],
    ids=["alone", "in a group"],
)
def test_unclean_shutdown_is_recorded_at_next_start(tmp_path, replica, name):
    """If a group of arbitrators shares the history, the event has to name the host."""
    with run_history(tmp_path) as (history, _):
        history.append(make_event("listens", EventKind.STARTED, cluster=None))
    with run_history(tmp_path, replica=replica) as (history, _):
        history.append(make_event("listens again", EventKind.STARTED, cluster=None))
        first, between, last = read_texts(history)

        assert first == "listens"
        assert last == "listens again"
        assert between.startswith(
            f"the arbitrator{name} was not shut down: it was killed, or its host failed, at 2"
        )


def test_dropped_events_are_counted(tmp_path, monkeypatch):
    monkeypatch.setattr(history_module, "MAX_QUEUED_EVENTS", 10)
    write_started = threading.Event()
    may_finish = threading.Event()
    append = HistoryFile.append

    def blocking_append(self, *arguments):
        write_started.set()
        assert may_finish.wait(WAIT_TIMEOUT_S)
        return append(self, *arguments)

    monkeypatch.setattr(HistoryFile, "append", blocking_append)
    with run_history(tmp_path) as (history, _):
        history.append(make_event("first"))
        assert write_started.wait(WAIT_TIMEOUT_S)
        for number in range(100):
            history.append(make_event(str(number)))
        may_finish.set()
        *stored, notice = read_texts(history)
        assert stored == ["first", *map(str, range(10))]
        assert notice.startswith("90 events are missing before this")


def test_new_limits_apply_with_next_event(tmp_path):
    with run_history(tmp_path) as (history, _):
        for number in range(10):
            history.append(make_event(str(number)))
        assert len(read_texts(history)) == 10
        history.set_limits(Limits(history_per_cluster=3))
        history.append(make_event("10"))
        assert read_texts(history) == ["8", "9", "10"]


def test_reading_stopped_history_fails_immediately(tmp_path):
    with run_history(tmp_path) as (history, _):
        pass
    with pytest.raises(UserError, match="stopping"):
        read_texts(history)


def fail_next_writes(monkeypatch, *errors):
    """Make the next writes fail with these errors, in order."""
    append = HistoryFile.append
    remaining = list(errors)

    def failing_append(self, *arguments):
        if remaining:
            raise remaining.pop(0)
        return append(self, *arguments)

    monkeypatch.setattr(HistoryFile, "append", failing_append)


@pytest.mark.parametrize(
    "content",
    [b"rubbish" * 1_000, b"SQLite format 3\0" + b"\xff" * 5_000],
    ids=["no header", "valid header"],
)
def test_corrupt_file_is_renamed_and_replaced(tmp_path, content):
    (tmp_path / FILE_NAME).write_bytes(content)
    (tmp_path / "h.broken").write_text("the one before")
    with run_history(tmp_path) as (history, logged):
        history.append(make_event("a"))
        warning, later = read_texts(history)
        assert "was damaged" in warning
        assert later == "a"
        assert history.error_message is None

        ((level, text),) = logged
        assert level is LogLevel.WARNING
        assert text.endswith("is now h.broken. A new file was started. Votes are not affected")

    assert (tmp_path / "h.broken").read_bytes() == content


def test_corrupt_pages_are_detected_at_startup(tmp_path):
    with run_history(tmp_path) as (history, _):
        for _ in range(90):
            history.append(make_event("x" * 500))
    content = bytearray((tmp_path / FILE_NAME).read_bytes())
    content[8_192:40_000] = b"\xa5" * (40_000 - 8_192)
    (tmp_path / FILE_NAME).write_bytes(content)
    with run_history(tmp_path) as (history, logged):
        (warning,) = read_texts(history)
        assert "was damaged" in warning
        assert len(logged) == 1


def test_file_corrupted_while_open_is_replaced(tmp_path, monkeypatch):
    fail_next_writes(monkeypatch, CorruptDatabaseError("malformed"))
    with run_history(tmp_path) as (history, logged):
        history.append(make_event("a"))
        # The warning about the file is stored with the next batch, or at the next read.
        assert read_texts(history)[0] == "a"

        ((_, warning),) = logged
        first_sentence, _, _ = warning.partition(". A new")
        assert read_texts(history) == ["a", first_sentence]


def test_repeated_corruption_is_reported_as_error(tmp_path, monkeypatch):
    # A read reopens the file, and the next event is then written immediately.
    fail_next_writes(monkeypatch, *[CorruptDatabaseError("malformed")] * 100)
    with run_history(tmp_path) as (history, logged):
        history.append(make_event("a"))
        assert read_texts(history) == []

        reason = "a new file is damaged, too (malformed)"
        assert history.error_message == f"{tmp_path / FILE_NAME} cannot be used: {reason}"
        assert len(set(logged)) == 2


def test_file_of_newer_version_is_not_modified(tmp_path):
    path = tmp_path / FILE_NAME
    with closing(sqlite3.connect(path)) as database:
        database.execute("PRAGMA user_version = 99")
    before = path.read_bytes()

    with run_history(tmp_path) as (history, logged):
        history.append(make_event("a"))
        with pytest.raises(
            UserError, match="a later version of thirdvote has written it"
        ) as raised:
            read_texts(history)
        assert raised.value.hint == f"to begin a new one: mv {path} {path}.later"
        assert len(logged) == 1

    assert path.read_bytes() == before


def test_error_and_recovery_are_each_logged_once(tmp_path):
    (tmp_path / FILE_NAME).mkdir()
    with run_history(tmp_path) as (history, logged):
        for text in "abc":
            history.append(make_event(text))
            with pytest.raises(UserError, match="is a directory"):
                read_texts(history)
        (tmp_path / FILE_NAME).rmdir()
        history._database._retry_at = 0.0  # Skip the delay before the next attempt.
        history.append(make_event("d"))
        stored, notice, *_ = read_texts(history)
        assert stored == "d"
        assert notice.startswith("3 events are missing before this")
        assert history.error_message is None

        (error_level, error_text), (recovery_level, recovery_text) = logged
        assert error_level is LogLevel.WARNING
        assert error_text.endswith(". Votes are not affected")
        assert recovery_level is LogLevel.INFO
        assert recovery_text == f"events are kept again in {tmp_path / FILE_NAME}"


def test_history_survives_unexpected_exception(tmp_path, monkeypatch):
    fail_next_writes(monkeypatch, ZeroDivisionError("x"))
    with run_history(tmp_path) as (history, _):
        history.append(make_event("a"))
        assert read_texts(history) == []
        assert "ZeroDivisionError: x" in history.error_message
        history.append(make_event("b"))
        assert read_texts(history)[0] == "b"


def _delete(path, old_bytes):
    path.unlink()


def _empty(path, old_bytes):
    os.truncate(path, 0)


def _truncate_to_half(path, old_bytes):
    os.truncate(path, path.stat().st_size // 2)


def _overwrite(path, old_bytes):
    path.write_bytes(old_bytes)


def _replace(path, old_bytes):
    path.unlink()
    path.write_bytes(old_bytes)


@pytest.mark.parametrize("change", [_delete, _empty, _truncate_to_half, _overwrite, _replace])
def test_externally_changed_file_is_reopened(tmp_path, change):
    """Later events must get higher IDs, because the dashboard polls by ID."""
    path = tmp_path / FILE_NAME
    with run_history(tmp_path) as (history, _):
        history.append(make_event("first", EventKind.STARTED, cluster=None))
        read_events(history)
    old_bytes = path.read_bytes()

    with run_history(tmp_path) as (history, logged):
        for number in range(100):
            history.append(make_event(str(number)))
        last_id = read_ids(history)[-1]

        change(path, old_bytes)
        history.append(make_event("later"))
        history.append(make_event("last"))
        read_events(history)  # The warning about the file is stored by the next read.

        texts = read_texts(history)
        assert [text for text in texts if text in ("later", "last")] == ["later", "last"]
        assert any("was deleted, replaced or changed" in text for text in texts)
        assert max(read_ids(history)) > last_id
        _, warning = logged[0]
        assert f"{path} was deleted, replaced or changed by another program" in warning

    # The next start finds a healthy file.
    with run_history(tmp_path) as (history, logged):
        assert {"later", "last"} <= set(read_texts(history))
        assert logged == []


@contextmanager
def open_file(path, max_events=1_000, max_per_cluster=100):
    file = HistoryFile(path, max_events=max_events, max_per_bucket=max_per_cluster)
    try:
        yield file
    finally:
        file.close()


def make_file_event(cluster, text, event="changed", at=0.0, node=None):
    name = None if cluster is None else format_cluster_name(ClusterName(cluster))
    return LogEvent(LogLevel.INFO, event, text=text, cluster=name, node=node, at=at)


def query_events(file, limit=1_000, **filters):
    """Run a `HistoryQuery` on a `HistoryFile`, and return the events of all pages."""
    query = HistoryQuery(limit=limit, **filters)
    first, last = file.find_id_range(query)
    events = []
    while first <= last:
        text, first = file.read_page(query, first, last)
        events += json.loads(f"[{text}]")
    return events


def query_texts(file, **query):
    return [event["text"] for event in query_events(file, **query)]


def test_stored_event_fields(tmp_path):
    with open_file(tmp_path / FILE_NAME) as file:
        file.append(
            [
                make_file_event(b"web", "a", at=1_000.5, node=1),
                make_file_event(b"n" * 30_000, "x"),
                make_file_event(b"\x1b[1m", "a\x1b[1m\nb"),
            ]
        )
        first, long_name, escaped = query_events(file)
        del first["id"]

        assert first == {
            "time": "1970-01-01T00:16:40.500+00:00",
            "level": "info",
            "event": "changed",
            "cluster": "web",
            "node": 1,
            "text": "a",
        }
        assert len(long_name["cluster"]) == 256
        assert escaped["cluster"] == "\\x1b[1m"
        assert escaped["text"] == "a\\x1b[1m\\nb"
    assert (tmp_path / FILE_NAME).stat().st_mode & 0o777 == 0o600


def test_cluster_query_includes_arbitrator_events(tmp_path):
    with open_file(tmp_path / FILE_NAME) as file:
        file.append(
            [
                make_file_event(b"a", "1", at=1),
                make_file_event(b"b", "2", at=2),
                make_file_event(None, "3", "stopped", at=3),
            ]
        )
        file.append(
            [
                make_file_event(b"a", "4", at=4),
                make_file_event(b"\xff", "5", at=5),
                make_file_event(b"a", "6", "refused", at=6),
            ]
        )

        assert query_texts(file) == ["1", "2", "3", "4", "5", "6"]
        assert query_texts(file, limit=10, cluster="a") == ["1", "3", "4", "6"]
        assert query_texts(file, limit=2, cluster="a") == ["4", "6"]
        assert query_texts(file, limit=10, cluster="a", since=3) == ["3", "4", "6"]
        assert query_texts(file, limit=10, cluster="never", spelling="\\xff") == ["3", "5"]
        assert query_texts(file, limit=10, since=7) == []


def test_ids_have_gaps_where_events_were_trimmed(tmp_path):
    with open_file(tmp_path / FILE_NAME, max_per_cluster=2) as file:
        file.append(
            [make_file_event(b"a", "1"), make_file_event(b"a", "2"), make_file_event(b"b", "3")]
        )
        (oldest,) = query_events(file, limit=1, after=0)
        first_id = oldest["id"]
        assert query_texts(file, limit=2, after=first_id) == ["2", "3"]
        assert query_texts(file, limit=10, cluster="b", after=first_id) == ["3"]

        file.append([make_file_event(b"a", "4"), make_file_event(b"a", "5")])
        events = query_events(file, limit=10, after=first_id)
        assert [event["id"] - first_id for event in events] == [2, 3, 4]

    # A new file continues with higher IDs.
    time.sleep(0.01)  # IDs are based on milliseconds, and five have been used.
    with open_file(tmp_path / "new") as file:
        file.append([make_file_event(b"web", "1")])
        (event,) = query_events(file)
        assert event["id"] > first_id + 4


def test_cluster_state_reflects_last_node_to_leave(tmp_path):
    """A cluster that was removed afterwards is marked as removed."""
    stopped = EventDetails(disconnect_kind=DisconnectKind.STOPPED)
    silent = EventDetails(disconnect_kind=DisconnectKind.SILENT)
    rows = [
        ("office", "left", silent),
        ("office", "left", stopped),
        ("lab", "left", stopped),
        ("lab", "left", silent),
        ("old", "left", stopped),
        ("old", "removed", NO_DETAILS),
    ]
    with open_file(tmp_path / "history.db", max_per_cluster=1_000) as file:
        for at, (name, kind, details) in enumerate(rows):
            file.append(
                [
                    LogEvent(
                        LogLevel.INFO, kind, text="", cluster=name, node=1, details=details, at=at
                    )
                ]
            )

        records = file.load_cluster_states(until=9.0)

    assert {name: record.left_at for name, record in records.items()} == {
        "office": 1,
        "lab": 3,
        "old": 4,
    }
    assert records["office"].ending is DisconnectKind.STOPPED
    assert records["lab"].ending is DisconnectKind.SILENT
    assert records["old"].ending is DisconnectKind.STOPPED
    assert [name for name, record in records.items() if record.is_removed] == ["old"]


def test_departure_is_forgotten_when_a_node_returns(tmp_path):
    """The node was connected when the arbitrator stopped, so the end of that is not known."""
    stopped = EventDetails(disconnect_kind=DisconnectKind.STOPPED)
    left = LogEvent(LogLevel.INFO, "left", text="", cluster="lab", node=1, details=stopped, at=1)
    joined = LogEvent(LogLevel.INFO, "joined", text="", cluster="lab", node=1, at=2)
    with open_file(tmp_path / "history.db", max_per_cluster=1_000) as file:
        file.append([left, joined])

        record = file.load_cluster_states(until=9.0)["lab"]

    assert record.left_at == float("inf")
    assert record.ending is None


def test_node_connected_at_crash_has_no_disconnect_kind(tmp_path):
    """A later run of the arbitrator may show that the cluster was stopped after all."""
    stopped = EventDetails(disconnect_kind=DisconnectKind.STOPPED)
    rows = [
        (None, "started", None, NO_DETAILS),
        *((name, "joined", node, NO_DETAILS) for name in ("office", "lab") for node in (1, 2)),
        *((name, "left", 1, stopped) for name in ("office", "lab")),
        (None, "started", None, NO_DETAILS),
        ("lab", "joined", 1, NO_DETAILS),
        ("lab", "left", 1, stopped),
    ]
    with open_file(tmp_path / FILE_NAME) as file:
        file.append(
            [
                LogEvent(LogLevel.INFO, kind, text="", cluster=name, node=node, details=details)
                for name, kind, node, details in rows
            ]
        )
        endings = {name: record.ending for name, record in file.load_cluster_states(1.0).items()}
        assert endings == {"office": None, "lab": DisconnectKind.STOPPED}


def test_cluster_state_is_loaded_if_clock_was_set_back(tmp_path):
    stopped = EventDetails(disconnect_kind=DisconnectKind.STOPPED)
    left = LogEvent(LogLevel.INFO, "left", "", cluster="lab", node=1, details=stopped, at=100.0)
    joined = LogEvent(LogLevel.INFO, "joined", "", cluster="lab", node=1, at=900.0)
    with open_file(tmp_path / FILE_NAME) as file:
        file.append([left, joined, LogEvent(LogLevel.INFO, "started", "", at=501.0)])

        assert file.load_cluster_states(until=500.0)["lab"].nodes[1].ending is None


def test_query_spans_several_pages(tmp_path):
    count = 2 * PAGE_SIZE + 1
    with open_file(tmp_path / FILE_NAME, max_events=10_000, max_per_cluster=10_000) as file:
        clusters = [b"a", b"b"] * count
        file.append([make_file_event(name, str(number)) for number, name in enumerate(clusters)])

        texts = query_texts(file, limit=10_000, cluster="a")

        assert texts == [str(number) for number in range(0, 2 * count, 2)]


def test_noisy_cluster_evicts_only_its_own_events(tmp_path):
    with open_file(tmp_path / FILE_NAME, max_per_cluster=3) as file:
        file.append([make_file_event(b"quiet", "q")])
        for start in range(0, 20, 4):
            file.append(
                [make_file_event(b"loud", str(number)) for number in range(start, start + 4)]
            )
        assert query_texts(file) == ["q", "17", "18", "19"]


def test_unauthenticated_events_evict_only_each_other(tmp_path):
    """They evict neither the arbitrator's events nor those of the cluster that they name."""
    with open_file(tmp_path / FILE_NAME, max_per_cluster=5) as file:
        file.append([make_file_event(None, "listens", "started"), make_file_event(b"web", "ours")])
        file.append(
            [
                make_file_event(b"web", "wrong", kind)
                for kind in ("refused", "protocol-error", "exhausted")
                for _ in range(50)
            ]
        )
        assert query_texts(file, limit=100, cluster="web") == ["listens", "ours", *["wrong"] * 5]


def test_total_limit_trims_largest_clusters_first(tmp_path):
    with open_file(tmp_path / FILE_NAME, max_events=100, max_per_cluster=90) as file:
        file.append([make_file_event(b"quiet", f"q{number}") for number in range(10)])
        for name in (b"a", b"b", b"c"):
            file.append([make_file_event(name, str(number)) for number in range(80)])
        events = query_events(file)
        assert sum(event["cluster"] == "quiet" for event in events) == 10
        assert 60 < len(events) <= 100
        assert events[-1]["text"] == "79"

        for number in range(100):
            file.append([make_file_event(f"c{number}".encode(), str(number))])
        assert len(query_texts(file)) <= 100


def test_batch_is_atomic(tmp_path):
    with open_file(tmp_path / FILE_NAME) as file:
        file.append([make_file_event(b"a", "1")])
        invalid_event = LogEvent(LogLevel.INFO, event=None, text="")
        with pytest.raises(sqlite3.Error):
            file.append([make_file_event(b"a", "2"), invalid_event])
        assert query_texts(file) == ["1"]

        file.append([make_file_event(b"a", "3")])
        assert query_texts(file) == ["1", "3"]


@pytest.mark.parametrize("event_count", [0, 1])
def test_error_clears_without_a_new_event(tmp_path, monkeypatch, event_count):
    monkeypatch.setattr("thirdvote.common.storage.database.REOPEN_INTERVAL_S", 0.0)
    monkeypatch.setattr(history_module, "REOPEN_INTERVAL_S", 0.01, raising=False)
    published = []
    replica = SimpleNamespace(fetch=list, publish=published.extend)
    (tmp_path / FILE_NAME).mkdir()

    with run_history(tmp_path, replica=replica) as (history, _):
        for _ in range(event_count):
            history.append(make_event("lost"))
        with pytest.raises(UserError):
            read_events(history)
        (tmp_path / FILE_NAME).rmdir()
        poll_until(lambda: history.error_message is None, "the error clears", interval_s=0.01)

    assert len(published) == event_count
