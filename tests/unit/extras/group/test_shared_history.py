"""Tests for the events that the next leader inherits.

`tests/e2e/test_group.py` covers the same with real processes.
"""

import threading
from dataclasses import replace

import pytest

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.support.waiting import poll_until
from thirdvote.common.history.history_file import HistoryFile
from thirdvote.core.model.event_details import NO_DETAILS, EventDetails, OperatorAction
from thirdvote.core.model.events import LogEvent
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.settings.etcd_url import parse_etcd_url
from thirdvote.extras.group import etcd_operations, shared_history
from thirdvote.extras.group.etcd import EtcdError
from thirdvote.extras.group.etcd_operations import Candidate, Group
from thirdvote.extras.group.shared_history import (
    BATCH_SIZE,
    MAX_EVENTS,
    Batch,
    HistoryKeys,
    SharedHistory,
)
from thirdvote.types import LogLevel

GROUP = Group("default")


def make_event(number, details=NO_DETAILS):
    text = f"event {number}"
    return LogEvent(
        LogLevel.INFO, "joined", text, cluster="web", node=1, details=details, at=1_000.5 + number
    )


def make_events(*numbers, details=NO_DETAILS):
    return tuple(make_event(number, details) for number in numbers)


HISTORY_KEYS = HistoryKeys(GROUP)


DETAILS = EventDetails(reason=Reason(ReasonCode.JOINED, detail="ffsplit"))


def test_events_round_trip():
    older = Batch(1, make_events(1, 2))
    newer = Batch(3, (make_event(3), make_event(4, details=DETAILS)))

    values = HISTORY_KEYS.encode_batch(newer) | HISTORY_KEYS.encode_batch(older)
    stored = {key: value for key, value in values.items() if value is not None}

    assert HISTORY_KEYS.decode_batches(stored) == [older, newer]
    assert HISTORY_KEYS.keys_before(values, newer.number) == list(HISTORY_KEYS.encode_batch(older))


@pytest.mark.parametrize("others", [(), make_events(2, details=DETAILS)], ids=["0.1", "0.7"])
def test_old_batch_gets_details_from_its_texts(others):
    event = replace(make_event(1), event="operator", text="may be off, as set by user 0")
    values = HISTORY_KEYS.encode_batch(Batch(1, (event, *others)))

    (batch,) = HISTORY_KEYS.decode_batches({key: value for key, value in values.items() if value})

    assert batch.events[0].details.action is OperatorAction.MAY_BE_OFF


@pytest.mark.parametrize(
    "value",
    [
        b"",
        b"{}",
        b"[[]]",
        b'[["x", 1, "a", "b", null, null, null]]',
        b'[[1.5, 99, "a", "b", null, null, null]]',
    ],
)
def test_corrupt_batch_is_skipped(value):
    (batch,) = HISTORY_KEYS.decode_batches({GROUP.key("history/0000000000000001"): value})

    assert batch.events == ()


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with run_etcd(tmp_path_factory.mktemp("etcd")) as server:
        yield server


def win_election(client, group, lease):
    """Become the group's leader, and return the term."""
    candidate = Candidate(Group(group), lease, lease_s=60, name="a", since="")
    return client.run(etcd_operations.campaign(candidate), timeout_s=5.0).term


def wait_until_written(history):
    poll_until(lambda: not history._queue, "all events are written", interval_s=0.01)


def stop(history):
    history.stop()
    history._thread.join()


@needs_etcd
def test_next_leader_gets_latest_events(etcd, monkeypatch, tmp_path):
    (tmp_path / "group.key").write_text("ours" * 11)
    monkeypatch.setattr(shared_history, "WRITE_INTERVAL_S", 0.01)
    url = parse_etcd_url(etcd.url("next"))
    client = etcd.client()
    term = win_election(client, "next", lease=11)
    history = SharedHistory(url, term, tmp_path)
    assert not history.fetch()

    for start in range(0, MAX_EVENTS + 200, 100):
        history.publish(make_events(*range(start, start + 100)))
        history.publish([LogEvent(LogLevel.WARNING, "refused", "no", at=1.0)])
        wait_until_written(history)
    stop(history)

    fetched = SharedHistory(url, term, tmp_path).fetch()
    assert fetched[-1] == make_event(MAX_EVENTS + 199)
    assert MAX_EVENTS - BATCH_SIZE <= len(fetched) <= MAX_EVENTS

    # A write without the group's key invalidates the whole history.
    etcd.ctl("put", "/thirdvote/next/history/0000000000009999", "[]")
    assert SharedHistory(url, term, tmp_path).fetch() == []
    # Removing the signature does not hide that.
    etcd.ctl("put", "/thirdvote/next/history", str(term))
    assert SharedHistory(url, term, tmp_path).fetch() == []
    client.close()


@needs_etcd
def test_failed_event_writes_are_retried(etcd, monkeypatch, tmp_path):
    """While etcd is unreachable, new events displace the oldest, as they do in etcd."""
    monkeypatch.setattr(shared_history, "WRITE_INTERVAL_S", 0.01)
    client = etcd.client()
    term = win_election(client, "slow", lease=12)
    history = SharedHistory(parse_etcd_url(etcd.url("slow")), term, tmp_path)
    run = history._client.run
    is_silent = threading.Event()
    tried = threading.Event()

    def flaky_run(operation, limit_s):
        if is_silent.is_set():
            tried.set()
            raise EtcdError("no answer")
        return run(operation, limit_s)

    monkeypatch.setattr(history._client, "run", flaky_run)
    history.fetch()

    is_silent.set()
    history.publish(make_events(0))
    assert tried.wait(WAIT_TIMEOUT_S)
    history.publish(make_events(*range(1, MAX_EVENTS + 100)))
    is_silent.clear()
    wait_until_written(history)
    stop(history)

    fetched = SharedHistory(parse_etcd_url(etcd.url("slow")), term, tmp_path).fetch()
    assert fetched[-1] == make_event(MAX_EVENTS + 99)
    assert MAX_EVENTS - BATCH_SIZE <= len(fetched) <= MAX_EVENTS
    client.close()


def read_texts(file):
    return [text for (text,) in file._database.execute("SELECT text FROM events ORDER BY id")]


def test_merge_adds_events_once_and_in_order(tmp_path):
    file = HistoryFile(tmp_path / "h", max_events=1_000, max_per_bucket=100)
    file.merge(make_events(1, 2, 3))
    file.merge(make_events(1, 2, 3))
    file.merge(make_events(2, 3, 4, 5))
    file.merge(())
    assert read_texts(file) == [f"event {number}" for number in range(1, 6)]
    file.close()


def test_merge_does_not_restore_pruned_events(tmp_path):
    file = HistoryFile(tmp_path / "h", max_events=1_000, max_per_bucket=3)
    file.merge(make_events(*range(6)))
    file.merge(make_events(*range(7)))
    assert read_texts(file) == ["event 4", "event 5", "event 6"]
    file.close()
