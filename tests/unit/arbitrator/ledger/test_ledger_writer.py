"""Tests for `LedgerWriter`, mostly against a fake store.

`WEB` and `DB` are cluster names, and `make_record(n)` is a record in which node n has the vote.
A ticket is the number by which the writer reports that a submitted record was written.
"""

import os
import queue
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.samples.ledgers import DB, WEB, create_ledger_file, make_record
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.waiting import poll_until
from thirdvote.arbitrator.ledger import writer as ledger_writer
from thirdvote.arbitrator.ledger.file import LedgerError, LedgerFile, LedgerLoadResult
from thirdvote.arbitrator.ledger.writer import RETRY_INTERVAL_S, LedgerWriter
from thirdvote.types import ClusterName

DISK_FULL = LedgerError("it is full", "make room", needs_reopen=False)
CORRUPT = LedgerError("it is damaged", "move it away")

RECOVERY_PERIOD_S = 300.0
# Longer than any test runs.
NEVER_S = 10**6
# The writer reports success as an empty error message.
SUCCESS = ""


class FakeLedgerStore:
    """An in-memory ledger store.

    `open` and `write` raise the items of `open_errors` and `write_errors`, one per call, and
    succeed when none is left.
    """

    location = "somewhere"

    def __init__(self, contents=None, *, open_errors=(), write_errors=()):
        self.contents = contents or LedgerLoadResult()
        self.open_errors = list(open_errors)
        self.write_errors = list(write_errors)
        self.calls = []
        self.batches = []
        self.check_error = None
        self.write_allowed = threading.Event()
        self.write_started = threading.Event()
        self.write_allowed.set()

    @property
    def record_count(self):
        return len(self.batches)

    def open(self):
        self.calls.append("open")
        if self.open_errors:
            raise self.open_errors.pop(0)
        return self.contents

    def write(self, batch):
        self.write_started.set()
        assert self.write_allowed.wait(WAIT_TIMEOUT_S)
        self.calls.append("write")
        if self.write_errors:
            raise self.write_errors.pop(0)
        self.batches.append(batch)

    def defer(self, batch):
        return False

    def mark_complete(self):
        self.calls.append("mark_complete")

    def check_writable(self):
        if self.check_error is not None:
            raise self.check_error

    def close(self):
        self.calls.append("close")


class Harness:
    """A running writer with a manual clock, and what its callbacks have reported."""

    def __init__(self, store, recovery_period_s=RECOVERY_PERIOD_S):
        self.now = 1_000.0
        self.results = queue.Queue()
        self.error_changes = []
        self.store = store
        self.writer = LedgerWriter(
            store,
            on_written=lambda tickets, error: self.results.put((tickets, error)),
            on_error_changed=self._record_error_change,
            recovery_period_s=recovery_period_s,
            clock=lambda: self.now,
        )
        self.load_result = self.writer.open()

    def _record_error_change(self, error):
        self.error_changes.append(None if error is None else str(error))

    def submit(self, ticket, cluster=WEB, node_id=1):
        self.writer.submit(ticket, cluster, make_record(node_id))

    def wait_for_result(self):
        return self.results.get(timeout=WAIT_TIMEOUT_S)

    def write(self, ticket, cluster=WEB, node_id=1):
        """Submit a record, wait for the write, and return its error message or `SUCCESS`."""
        self.submit(ticket, cluster, node_id)
        tickets, message = self.wait_for_result()
        assert tickets == (ticket,)
        return message


def test_write_completes_ticket_and_updates_status():
    harness = Harness(FakeLedgerStore())

    result = harness.write(ticket=1)
    status = harness.writer.status()
    harness.writer.close()

    assert result == SUCCESS
    assert harness.store.batches == [{WEB: make_record(1)}]
    assert harness.store.calls == ["open", "write", "close"]
    assert harness.error_changes == []
    assert status.pop("last_commit_ms") is not None
    assert status == {
        "path": "somewhere",
        "state": "ok",
        "problem": None,
        "hint": None,
        "hung": False,
        "records": 1,
        "past_complete": True,
        "commits": 1,
    }


def test_refresh_signature_writes_empty_batch():
    """No grant waits for that write, so it has no ticket to report."""
    harness = Harness(FakeLedgerStore())
    harness.writer.refresh_signature()

    assert harness.store.write_started.wait(WAIT_TIMEOUT_S)
    assert harness.write(ticket=1) == SUCCESS
    assert harness.store.batches == [{}, {WEB: make_record(1)}]
    assert harness.results.empty()
    harness.writer.close()


def test_queued_records_share_one_write():
    harness = Harness(FakeLedgerStore())
    harness.store.write_allowed.clear()
    harness.submit(ticket=1)
    assert harness.store.write_started.wait(WAIT_TIMEOUT_S)

    harness.submit(ticket=2, cluster=WEB, node_id=2)
    harness.submit(ticket=3, cluster=DB, node_id=3)
    harness.submit(ticket=4, cluster=WEB, node_id=4)
    harness.store.write_allowed.set()
    harness.writer.close()  # Flushes the queued records.

    assert harness.wait_for_result() == ((1,), SUCCESS)
    assert harness.wait_for_result() == ((2, 3, 4), SUCCESS)
    _, shared_batch = harness.store.batches
    assert shared_batch == {WEB: make_record(4), DB: make_record(3)}


def test_close_times_out_on_hung_disk(monkeypatch):
    monkeypatch.setattr(ledger_writer, "SHUTDOWN_TIMEOUT_S", 0.05)
    harness = Harness(FakeLedgerStore())
    harness.store.write_allowed.clear()
    harness.submit(ticket=1)
    harness.writer.close()
    assert harness.results.empty()

    harness.store.write_allowed.set()
    assert harness.wait_for_result() == ((1,), SUCCESS)


def advance_until_error_clears(harness):
    """Let one retry interval pass after another until the writer reports that it has recovered."""

    def advance_and_check():
        harness.now += RETRY_INTERVAL_S
        return harness.error_changes == ["it is full", None]

    poll_until(advance_and_check, "the error clears", interval_s=0.01)


def test_write_error_clears_while_idle(monkeypatch):
    monkeypatch.setattr(ledger_writer, "HEALTH_CHECK_INTERVAL_S", 0.01)
    harness = Harness(FakeLedgerStore(write_errors=[DISK_FULL]))

    assert harness.write(ticket=1) == "it is full"
    assert harness.error_changes == ["it is full"]

    advance_until_error_clears(harness)
    harness.writer.close()


def test_health_check_error_clears_while_idle(monkeypatch):
    monkeypatch.setattr(ledger_writer, "HEALTH_CHECK_INTERVAL_S", 0.01)
    harness = Harness(FakeLedgerStore())

    harness.store.check_error = DISK_FULL
    poll_until(
        lambda: harness.error_changes == ["it is full"], "the error appears", interval_s=0.01
    )

    harness.store.check_error = None
    advance_until_error_clears(harness)
    harness.writer.close()


def test_error_clears_during_the_recovery_period(monkeypatch):
    monkeypatch.setattr(ledger_writer, "HEALTH_CHECK_INTERVAL_S", 0.01)
    harness = Harness(FakeLedgerStore(LedgerLoadResult(incomplete_reason="the ledger is new")))
    harness.store.check_error = DISK_FULL
    poll_until(lambda: harness.error_changes, "the error appears", interval_s=0.01)

    harness.store.check_error = None
    poll_until(lambda: harness.writer.error is None, "the error clears", interval_s=0.01)
    harness.writer.close()

    assert harness.error_changes == ["it is full", None]
    assert "mark_complete" not in harness.store.calls


def test_disk_full_is_retried_with_next_record():
    harness = Harness(FakeLedgerStore(write_errors=[DISK_FULL, DISK_FULL]))
    assert harness.write(ticket=1) == "it is full"
    assert harness.write(ticket=2) == "it is full"
    assert harness.writer.error is DISK_FULL
    assert harness.write(ticket=3) == SUCCESS
    assert harness.writer.error is None
    assert harness.error_changes == ["it is full", None]

    harness.writer.close()
    assert harness.store.calls == ["open", "write", "write", "write", "close"]


def test_reopen_restores_records_before_mark_complete():
    harness = Harness(FakeLedgerStore(LedgerLoadResult({DB: make_record(4)})))
    assert harness.write(ticket=1) == SUCCESS
    harness.writer.submit(2, ClusterName(b"gone"), record=None)
    assert harness.wait_for_result() == ((2,), SUCCESS)
    harness.store.calls.clear()
    harness.store.batches.clear()

    # The next write fails, and reopening finds an outdated copy.
    outdated_records = {DB: make_record(5), ClusterName(b"old"): make_record(6)}
    harness.store.contents = LedgerLoadResult(
        outdated_records, incomplete_reason="the ledger is a copy"
    )
    harness.store.write_errors = [CORRUPT]
    result = harness.write(ticket=3, cluster=ClusterName(b"new"), node_id=7)
    harness.writer.close()

    assert result == SUCCESS
    assert harness.store.calls == ["write", "close", "open", "write", "mark_complete", "close"]
    assert harness.store.batches == [
        {WEB: make_record(1), DB: make_record(4), ClusterName(b"new"): make_record(7)}
    ]
    assert harness.error_changes == ["it is damaged", None]


def test_failed_write_is_repeated_even_if_it_can_be_read():
    """After a failed sync, the record may only be in the kernel's cache."""
    harness = Harness(FakeLedgerStore(write_errors=[CORRUPT]))
    harness.store.contents = LedgerLoadResult({WEB: make_record(1)})

    assert harness.write(ticket=1) == SUCCESS
    harness.writer.close()

    assert harness.store.batches == [{WEB: make_record(1)}]


def test_failed_open_is_retried_after_interval():
    harness = Harness(FakeLedgerStore(open_errors=[CORRUPT, CORRUPT]))
    assert harness.load_result == LedgerLoadResult(
        {}, incomplete_reason="the ledger cannot be used"
    )

    harness.now += RETRY_INTERVAL_S - 1
    assert harness.write(ticket=1) == "it is damaged"
    assert harness.store.calls == ["open"]

    harness.now += 1
    assert harness.write(ticket=2) == "it is damaged"
    assert harness.store.calls == ["open", "open"]

    harness.now += RETRY_INTERVAL_S
    assert harness.write(ticket=3) == SUCCESS
    assert harness.error_changes == [None]
    assert harness.writer.incomplete_reason == "the ledger cannot be used"
    harness.writer.close()


def test_failed_open_is_retried_while_idle(monkeypatch):
    """An administrator who moves a corrupt file away should see the error clear."""
    monkeypatch.setattr(ledger_writer, "RETRY_INTERVAL_S", 0.0)
    changed = threading.Event()
    writer = LedgerWriter(
        FakeLedgerStore(open_errors=[CORRUPT, CORRUPT]),
        on_written=lambda tickets, error: None,
        on_error_changed=lambda error: changed.set(),
        recovery_period_s=RECOVERY_PERIOD_S,
    )
    writer.open()

    assert changed.wait(WAIT_TIMEOUT_S)
    assert writer.error is None
    writer.close()


def test_open_returns_records_of_locked_ledger():
    error = LedgerError("it is locked", "", needs_reopen=False)
    error.recovered = LedgerLoadResult({DB: make_record(4)})
    harness = Harness(FakeLedgerStore(error.recovered, open_errors=[error]))
    assert harness.load_result is error.recovered
    assert harness.writer.incomplete_reason == ""

    harness.now += RETRY_INTERVAL_S
    assert harness.write(ticket=1) == SUCCESS

    harness.writer.close()
    assert harness.store.batches == [{WEB: make_record(1)}]


def test_failed_restore_is_part_of_the_next_write():
    harness = Harness(FakeLedgerStore())
    assert harness.write(ticket=1) == SUCCESS

    # The first error makes the writer reopen the store. The second hits the restoring write.
    harness.store.write_errors = [CORRUPT, DISK_FULL]
    assert harness.write(ticket=2, cluster=DB) == "it is full"
    assert harness.write(ticket=3, cluster=DB) == SUCCESS

    harness.writer.close()
    assert harness.store.batches == [
        {WEB: make_record(1)},
        {WEB: make_record(1), DB: make_record(1)},
    ]


def test_records_are_rewritten_if_a_reopen_has_flagged_them():
    """Otherwise, a lone node would need a confirmation after the next start."""
    harness = Harness(FakeLedgerStore(LedgerLoadResult({DB: make_record(4)})))
    harness.store.contents = LedgerLoadResult({DB: make_record(4)}, "a copy", is_stale=True)
    harness.store.write_errors = [CORRUPT]

    assert harness.write(ticket=1) == SUCCESS

    harness.writer.close()
    assert harness.store.batches == [{WEB: make_record(1), DB: make_record(4)}]


def test_thread_survives_unexpected_exception():
    harness = Harness(FakeLedgerStore(write_errors=[ZeroDivisionError("by zero")]))

    first_result = harness.write(ticket=1)
    second_result = harness.write(ticket=2)
    harness.writer.close()

    assert first_result.startswith(
        "a fault of the program, please report it: ZeroDivisionError: by zero at /"
    )
    assert second_result == SUCCESS


def test_stale_record_is_still_stale_in_a_new_file():
    """Otherwise, the next start would trust it to say which node had quorum last."""
    harness = Harness(
        FakeLedgerStore(LedgerLoadResult({DB: make_record(4)}, "a copy", is_stale=True))
    )
    harness.store.contents = LedgerLoadResult(incomplete_reason="it was removed")
    harness.store.write_errors = [CORRUPT]

    assert harness.write(ticket=1) == SUCCESS
    harness.writer.close()

    stored = {name: record for batch in harness.store.batches for name, record in batch.items()}
    assert stored[DB].is_stale
    assert not stored[WEB].is_stale
    assert "mark_complete" not in harness.store.calls


def test_ledger_without_records_stays_incomplete():
    """Otherwise, the next start would give the vote to whichever node connects first."""
    store = FakeLedgerStore(LedgerLoadResult({}, incomplete_reason="it was removed"))
    harness = Harness(store, recovery_period_s=0.0)

    harness.writer.submit(1, WEB, record=None)
    assert harness.wait_for_result() == ((1,), SUCCESS)
    harness.writer.close()

    assert "mark_complete" not in store.calls


def test_marked_complete_after_recovery_period():
    harness = Harness(FakeLedgerStore(LedgerLoadResult({}, incomplete_reason="it was removed")))

    harness.now += RECOVERY_PERIOD_S - 1
    assert harness.write(ticket=1) == SUCCESS
    harness.now += 1
    assert harness.write(ticket=2) == SUCCESS
    assert harness.write(ticket=3) == SUCCESS
    harness.writer.close()

    assert harness.store.calls == ["open", "write", "write", "mark_complete", "write", "close"]


def test_unusable_store_is_marked_complete_after_reopen():
    harness = Harness(FakeLedgerStore(open_errors=[CORRUPT, CORRUPT]))

    harness.now += RECOVERY_PERIOD_S
    assert harness.write(ticket=1) == "it is damaged"
    harness.now += RETRY_INTERVAL_S
    assert harness.write(ticket=2) == SUCCESS
    assert harness.write(ticket=3) == SUCCESS
    harness.writer.close()

    assert harness.store.calls == [
        "open",
        "open",
        "open",
        "write",
        "mark_complete",
        "write",
        "close",
    ]


@pytest.mark.parametrize(
    "tamper",
    [lambda path, _: path.unlink(), lambda path, _: os.truncate(path, 0), Path.write_bytes],
    ids=["deleted", "emptied", "rolled back"],
)
def test_no_record_is_lost_if_file_changes(tmp_path, tamper):
    path = tmp_path / "ledger.db"
    marked_complete = threading.Event()

    class ObservableLedgerFile(LedgerFile):
        def mark_complete(self):
            super().mark_complete()
            marked_complete.set()

        def checkpoint(self):
            """Merge the write-ahead log into the file, as SQLite does after many writes."""
            self._database.execute("PRAGMA wal_checkpoint")
            self._commit_statement("SELECT 1")

    harness = Harness(ObservableLedgerFile(path))
    assert harness.write(ticket=0, node_id=3) == SUCCESS
    harness.now += RECOVERY_PERIOD_S
    harness.writer.refresh_signature()  # Wake the thread.
    assert marked_complete.wait(WAIT_TIMEOUT_S)
    old_bytes = path.read_bytes()
    assert harness.write(ticket=1) == SUCCESS

    harness.store.checkpoint()
    tamper(path, old_bytes)
    assert harness.write(ticket=2, cluster=DB, node_id=2) == SUCCESS
    harness.writer.close()

    assert harness.error_changes == [
        f"the ledger {path} was removed, replaced or changed while the arbitrator ran",
        None,
    ]
    reopened = LedgerFile(path)
    assert reopened.open() == LedgerLoadResult({WEB: make_record(1), DB: make_record(2)})
    reopened.close()


@pytest.mark.parametrize("name", ["ledger.db", "ledger.db-wal"])
@pytest.mark.parametrize(
    "damage", [Path.unlink, lambda path: os.truncate(path, 0)], ids=["deleted", "emptied"]
)
def test_damage_is_repaired_while_idle(tmp_path, monkeypatch, name, damage):
    monkeypatch.setattr(ledger_writer, "HEALTH_CHECK_INTERVAL_S", 0.01)
    path = tmp_path / "ledger.db"
    create_ledger_file(path)
    harness = Harness(LedgerFile(path))
    assert harness.write(ticket=1) == SUCCESS

    damage(tmp_path / name)
    poll_until(lambda: len(harness.error_changes) == 2, "a new ledger has begun", interval_s=0.01)
    harness.writer.close()

    assert "was removed, replaced or changed" in harness.error_changes[0]
    reopened = LedgerFile(path)
    assert reopened.open() == LedgerLoadResult({WEB: make_record(1)})
    reopened.close()


@pytest.mark.parametrize("pattern", ["ledger.db", "ledger*"])
def test_ledger_touched_before_the_stop_is_trusted(tmp_path, pattern):
    path = tmp_path / "ledger.db"
    create_ledger_file(path)
    harness = Harness(LedgerFile(path))
    assert harness.write(ticket=1) == SUCCESS

    for touched in tmp_path.glob(pattern):
        os.utime(touched, (0, 0))
    harness.writer.close()

    reopened = LedgerFile(path)
    result = reopened.open()
    reopened.close()
    assert result.records[WEB] == make_record(1)
    assert not result.is_stale
    assert not result.incomplete_reason


def test_deferred_records_are_part_of_the_next_write():
    harness = Harness(FakeLedgerStore(write_errors=[DISK_FULL]))
    harness.store.defer = lambda batch: batch == {WEB: make_record(1)}

    assert harness.write(ticket=1) == SUCCESS
    assert harness.error_changes == ["it is full"]
    assert harness.write(ticket=2, cluster=DB, node_id=2) == SUCCESS
    harness.writer.close()

    assert harness.store.batches == [{WEB: make_record(1), DB: make_record(2)}]


def test_close_makes_a_last_attempt_to_write():
    harness = Harness(FakeLedgerStore(open_errors=[DISK_FULL]))
    assert harness.write(ticket=1) == "it is full"

    harness.writer.close()

    assert harness.store.batches == [{WEB: make_record(1)}]


@pytest.mark.parametrize("record", [make_record(2), None], ids=["new holder", "deletion"])
def test_newer_record_replaces_an_unwritten_one(record):
    harness = Harness(FakeLedgerStore(write_errors=[DISK_FULL]))
    assert harness.write(ticket=1) == "it is full"

    harness.writer.submit(2, WEB, record)
    assert harness.wait_for_result() == ((2,), SUCCESS)
    harness.writer.close()

    assert harness.store.batches == [{WEB: record}]


def test_unwritten_record_is_retried_while_idle(monkeypatch):
    monkeypatch.setattr(ledger_writer, "HEALTH_CHECK_INTERVAL_S", NEVER_S)
    monkeypatch.setattr(ledger_writer, "RETRY_INTERVAL_S", 0.01)
    harness = Harness(FakeLedgerStore(write_errors=[DISK_FULL]))
    assert harness.write(ticket=1) == "it is full"

    poll_until(lambda: harness.writer.error is None, "the error clears", interval_s=0.01)

    assert harness.store.batches == [{WEB: make_record(1)}]
    harness.writer.close()


def test_ledger_with_unwritten_records_stays_incomplete():
    """Otherwise, the next start would trust a ledger that lacks a grant."""
    contents = LedgerLoadResult(incomplete_reason="it was removed")
    harness = Harness(FakeLedgerStore(contents, write_errors=[DISK_FULL] * 10))
    harness.store.write_allowed.clear()
    harness.submit(ticket=1)
    assert harness.store.write_started.wait(WAIT_TIMEOUT_S)

    harness.now += RECOVERY_PERIOD_S
    harness.store.write_allowed.set()
    harness.writer.close()

    assert "mark_complete" not in harness.store.calls
    assert harness.error_changes == ["it is full"]


def test_failed_mark_complete_is_retried(monkeypatch):
    monkeypatch.setattr(ledger_writer, "HEALTH_CHECK_INTERVAL_S", NEVER_S)
    monkeypatch.setattr(ledger_writer, "RETRY_INTERVAL_S", 0.0)
    store = FakeLedgerStore(LedgerLoadResult({DB: make_record(4)}, "it is new"))
    store.mark_complete = Mock(side_effect=[DISK_FULL, None])
    harness = Harness(store, recovery_period_s=0.0)

    poll_until(lambda: store.mark_complete.call_count == 2, "it is retried", interval_s=0.01)
    harness.writer.close()

    assert harness.error_changes == ["it is full", None]


@pytest.mark.parametrize("already_reported", [True, False])
def test_incomplete_ledger_is_reported_only_once(already_reported):
    contents = LedgerLoadResult(
        {DB: make_record(4)}, "it is new", already_reported=already_reported
    )
    harness = Harness(FakeLedgerStore(contents), recovery_period_s=0.0)

    assert harness.write(ticket=1) == SUCCESS
    harness.writer.close()

    assert harness.writer.status()["past_complete"] is already_reported
    assert "mark_complete" in harness.store.calls
