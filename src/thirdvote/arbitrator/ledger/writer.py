"""Write ledger records on a background thread, with group commit.

The ledger has a record for each cluster, which says which nodes may have the vote. A new vote
waits for the write of its record, so latency matters. All records that are submitted during one
write go into the next, so a record normally waits for the current write and its own.

A write is retried once if the store needs reopening. If it still fails, its records go into every
later write, and the store is asked to *defer* them: to make it safe to vote from memory. Only if it
cannot does the state machine learn of the failure, and withhold new grants. Each submission carries
a *ticket*, a number by which the state machine recognizes the result.

Between writes, the thread looks after the store, depending on its state:

    open, no error   Check every `HEALTH_CHECK_INTERVAL_S` that it is still writable.
    open, failing    For example, the disk is full. Retry the write every `RETRY_INTERVAL_S`.
    closed           Reopen it every `RETRY_INTERVAL_S`, and restore the records that it lacks.

A ledger is *incomplete* if grants from before startup may be missing from it. Those grants have
expired after the *recovery period*, and the thread then marks the ledger as complete.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto
from math import inf
from pathlib import Path
from typing import Any, Protocol

from thirdvote.arbitrator.ledger.file import (
    Batch,
    LedgerError,
    LedgerFile,
    LedgerLoadResult,
    apply_batch,
    flag_as_stale,
)
from thirdvote.common.storage.hangs import HangWatch, get_disk_watch
from thirdvote.common.system.tracebacks import report_exception
from thirdvote.core.voting.interface import ClusterRecord
from thirdvote.types import ClusterName

# The time between attempts to reopen a failing ledger, or to write to it.
RETRY_INTERVAL_S = 5.0

# How often an idle writer calls `LedgerStore.check_writable`.
HEALTH_CHECK_INTERVAL_S = 10.0

# How long `LedgerWriter.close` waits for a slow disk.
SHUTDOWN_TIMEOUT_S = 5.0


class LedgerStore(Protocol):
    """Durable storage for cluster records: an SQLite file or etcd.

    Calls never overlap. All methods except `close` and `defer` may raise `LedgerError`.
    """

    @property
    def location(self) -> str:
        """The path or etcd key prefix, for display."""

    @property
    def record_count(self) -> int:
        """The number of clusters that have a record."""

    def open(self) -> LedgerLoadResult:
        """Open the store and load its records."""

    def write(self, batch: Batch) -> None:
        """Write a batch durably. After an error, part of the batch may be stored."""

    def defer(self, batch: Batch) -> bool:
        """After a failed write, try to make it safe to vote without these records.

        Return whether it is. The next write must include the same clusters.
        """

    def mark_complete(self) -> None:
        """Record that no vote that may still count is missing from the store."""

    def check_writable(self) -> None:
        """Raise an error if the next write is likely to fail.

        This is a best effort: SQLite detects a full or read-only disk, and etcd checks nothing.
        """

    def close(self) -> None:
        """Close the store. It can be opened again."""


class _StoreState(Enum):
    OPEN = auto()
    # Not opened yet, or closed after an error. The next write reopens the store immediately.
    CLOSED = auto()
    # Closed, and the next attempt to open it must wait for `RETRY_INTERVAL_S`.
    OPEN_FAILED = auto()


@dataclass(slots=True)
class _PendingWrite:
    record: ClusterRecord | None
    tickets: list[int] = field(default_factory=list)


class LedgerWriter:
    """Owns a ledger store, and the thread that writes to it.

    Both callbacks run on that thread, and must neither block nor raise.

    Args:
        ledger: The store. The writer opens and closes it.
        on_written: Called after each write with its tickets and an error message, which is empty
            if the records were written or deferred.
        on_error_changed: Called when an error appears, changes or clears (with None). It is not
            called for a failure in `open`; read `error` instead.
        recovery_period_s: How long a vote that was granted before startup can still count. An
            incomplete ledger is marked as complete after this time.
        clock: A monotonic clock.

    Attributes:
        error: The error of the last operation, or None if it succeeded.
        incomplete_reason: Why votes were missing at startup, or empty. It is never cleared.
        watch: Detects a hang. The history shares that of a file, and is written more often.
    """

    def __init__(
        self,
        ledger: LedgerStore,
        on_written: Callable[[tuple[int, ...], str], None],
        on_error_changed: Callable[[LedgerError | None], None],
        recovery_period_s: float,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.ledger = ledger
        self.on_written = on_written
        self.on_error_changed = on_error_changed
        self.recovery_period_s = recovery_period_s
        self.clock = clock
        self.error: LedgerError | None = None
        self.incomplete_reason = ""
        self.watch = _create_watch(ledger)
        self._thread = threading.Thread(target=self._run, name="ledger", daemon=True)

        # Requests to the thread. Hold `_wakeup` to make one.
        self._wakeup = threading.Condition()
        self._pending: dict[ClusterName, _PendingWrite] = {}
        self._stop_requested = False
        self._signature_requested = False

        # After `open`, only the thread changes these.
        self._state = _StoreState.CLOSED
        self._open_attempted_at = 0.0
        # When to call `mark_complete`: at the end of the recovery period.
        self._mark_complete_at: float | None = None
        self._commit_count = 0
        self._last_commit_ms: float | None = None
        # A copy of everything that should be in the store, in case its file is replaced.
        self._expected_records: dict[ClusterName, ClusterRecord] = {}
        # The changes that the store has not confirmed yet.
        self._unwritten: dict[ClusterName, ClusterRecord | None] = {}

    def open(self) -> LedgerLoadResult:
        """Load the ledger and start the thread. Call this once, before any other method.

        A failure is stored in `error` instead of being raised, and the thread keeps retrying.
        """
        self._open_attempted_at = self.clock()
        try:
            result = self.ledger.open()
            self._state = _StoreState.OPEN
        except LedgerError as error:
            self.error = error.with_traceback(None)
            self._state = _StoreState.OPEN_FAILED
            # A ledger that is locked or full may still have been readable.
            result = error.recovered or LedgerLoadResult(
                incomplete_reason="the ledger cannot be used"
            )

        self._expected_records = dict(result.records)
        if result.is_stale:
            self._expected_records = flag_as_stale(result.records)
        if result.incomplete_reason:
            self._mark_complete_at = self.clock() + self.recovery_period_s
            if not result.already_reported:
                self.incomplete_reason = result.incomplete_reason
        self._thread.start()
        return result

    def submit(self, ticket: int, cluster: ClusterName, record: ClusterRecord | None) -> None:
        """Queue a record, or its deletion if `record` is None. Does not block.

        If an older record of the cluster is still queued, the new one replaces it, and its write
        completes both tickets.
        """
        with self._wakeup:
            pending = self._pending.setdefault(cluster, _PendingWrite(record))
            pending.record = record
            pending.tickets.append(ticket)
            self._wakeup.notify()

    def refresh_signature(self) -> None:
        """Queue an empty write, which signs a ledger in etcd if the group's key has changed."""
        with self._wakeup:
            self._signature_requested = True
            self._wakeup.notify()

    def close(self) -> None:
        """Write the queued records and stop, waiting at most `SHUTDOWN_TIMEOUT_S`."""
        with self._wakeup:
            self._stop_requested = True
            self._wakeup.notify()
        self._thread.join(SHUTDOWN_TIMEOUT_S)

    def get_problem(self) -> LedgerError | None:
        """Return why records cannot be written now: a hang, or else `error`."""
        return LedgerError(self.watch.text, self.watch.hint) if self.watch.is_hung else self.error

    def status(self) -> dict[str, Any]:
        """Return the `ledger` section of the status response. Its keys are public."""
        error = self.get_problem()
        return {
            "path": self.ledger.location,
            "state": "ok" if error is None else "failing",
            "problem": None if error is None else str(error),
            "hint": None if error is None else error.hint,
            **({"command": error.command} if error and error.command else {}),
            "hung": self.watch.is_hung,
            "records": self.ledger.record_count,
            "past_complete": not self.incomplete_reason,
            "commits": self._commit_count,
            "last_commit_ms": self._last_commit_ms,
        }

    @property
    def _is_open(self) -> bool:
        return self._state is _StoreState.OPEN

    def _run(self) -> None:
        while True:
            pending, stop_requested = self._wait_for_work()
            with self.watch.operation():
                if pending:
                    self._commit(pending)
                elif stop_requested:
                    break
                elif self._signature_requested:
                    self._signature_requested = False
                    self._attempt(self._flush)
                else:
                    self._attempt(self._check_health)
                self._mark_complete_if_due()
        self._close_store()

    def _close_store(self) -> None:
        was_healthy = self._is_open and self.error is None
        if was_healthy:
            # A file that was touched since the last check cannot be closed cleanly. Replace it now.
            self._attempt(self.ledger.check_writable)
        if self._unwritten or (was_healthy and not self._is_open):
            # The administrator may have freed up space just before this restart.
            self._open_attempted_at = -inf
            self._attempt(self._flush)
            self._mark_complete_if_due()
        if self._is_open:
            self.ledger.close()

    def _wait_for_work(self) -> tuple[dict[ClusterName, _PendingWrite], bool]:
        """Wait for a request or a timer, and return the queued writes and the stop flag."""
        with self._wakeup:
            if not (self._pending or self._stop_requested or self._signature_requested):
                self._wakeup.wait(self._get_idle_timeout())
            pending = self._pending
            self._pending = {}
            return pending, self._stop_requested

    def _get_idle_timeout(self) -> float:
        now = self.clock()
        timeout = HEALTH_CHECK_INTERVAL_S
        if self._mark_complete_at is not None:
            timeout = min(timeout, self._mark_complete_at - now)
        if self.error is not None:
            timeout = min(timeout, RETRY_INTERVAL_S)
        if not self._is_open:
            timeout = min(timeout, self._open_attempted_at + RETRY_INTERVAL_S - now)
        return max(0.0, timeout)

    def _commit(self, pending: dict[ClusterName, _PendingWrite]) -> None:
        batch = {cluster: write.record for cluster, write in pending.items()}
        tickets = sorted(ticket for write in pending.values() for ticket in write.tickets)
        apply_batch(self._expected_records, batch)
        self._unwritten |= batch
        error = self._attempt(self._flush)
        may_vote = error is None or self.ledger.defer(batch)
        self.on_written(tuple(tickets), "" if may_vote else str(error))

    def _check_health(self) -> None:
        if self.error is not None:
            self._flush()
        # A small or empty write can succeed on a full disk.
        self.ledger.check_writable()

    def _mark_complete_if_due(self) -> None:
        if self._mark_complete_at is None or self.clock() < self._mark_complete_at:
            return
        if self._is_open and self._attempt(self._mark_complete) is None:
            self._mark_complete_at = None
        else:
            self._mark_complete_at = self.clock() + RETRY_INTERVAL_S

    def _mark_complete(self) -> None:
        # Write unwritten records first, and do not clear the error of a disk that is still full.
        self._check_health()
        # If no node has connected yet and the next start trusted the empty ledger, it would give
        # the vote to a Proxmox VE node with a stale configuration.
        if self._expected_records:
            self.ledger.mark_complete()

    def _attempt(self, operation: Callable[[], None]) -> LedgerError | None:
        """Run an operation, update `error`, and return the error if there was one."""
        error: LedgerError | None = None
        try:
            operation()
        except LedgerError as exc:
            error = exc.with_traceback(None)
        except Exception as exc:
            # A bug must not kill this thread, or every vote would wait forever.
            error = LedgerError(report_exception(exc))
        self._set_error(error)
        return error

    def _set_error(self, error: LedgerError | None) -> None:
        if error is not None and error.needs_reopen and self._is_open:
            self._state = _StoreState.CLOSED
            self.ledger.close()

        # Each attempt raises a new exception object, so compare the messages.
        old_message = None if self.error is None else str(self.error)
        new_message = None if error is None else str(error)
        self.error = error
        if new_message != old_message:
            self.on_error_changed(error)

    def _flush(self) -> None:
        """Write the unwritten records, after reopening the store if necessary."""
        if not self._is_open:
            self._reopen()

        started_at = time.monotonic()
        try:
            self.ledger.write(self._unwritten)
        except LedgerError as error:
            if not error.needs_reopen:
                raise
            # The file may have been deleted or replaced. A vote is waiting, so retry once now.
            self._set_error(error.with_traceback(None))
            self._reopen()
            self.ledger.write(self._unwritten)
        if self._unwritten:
            self._last_commit_ms = round((time.monotonic() - started_at) * 1_000, 3)
            self._commit_count += 1
        self._unwritten = {}

    def _reopen(self) -> None:
        """Open the store again, and add the records that it lacks to the next write.

        The store may be a different file now. Records of unknown clusters are left alone.

        Raises:
            LedgerError: If this fails, or if the last attempt failed less than
                `RETRY_INTERVAL_S` ago.
        """
        retry_at = self._open_attempted_at + RETRY_INTERVAL_S
        if self._state is _StoreState.OPEN_FAILED and self.clock() < retry_at:
            assert self.error is not None, "the error is kept until an attempt succeeds"
            raise self.error

        self._open_attempted_at = self.clock()
        self._state = _StoreState.OPEN_FAILED  # In case the next line raises.
        result = self.ledger.open()
        self._state = _StoreState.OPEN

        self._unwritten |= {
            cluster: record
            for cluster, record in self._expected_records.items()
            if result.is_stale or result.records.get(cluster) != record
        }
        if result.incomplete_reason and self._mark_complete_at is None:
            # The recovery period is over, so every vote that counts is known.
            self._mark_complete_at = self.clock()


def _create_watch(ledger: LedgerStore) -> HangWatch:
    if isinstance(ledger, LedgerFile):
        return get_disk_watch(Path(ledger.location).parent)
    # A single arbitrator starts faster without this module.
    from thirdvote.core.settings.etcd_url import HEALTH_HINT

    return HangWatch("etcd does not respond", HEALTH_HINT)
