"""Store events in the history database without blocking the event loop.

A background thread owns the file. It collects events for a second and writes them together. Events
that arrive too fast or cannot be written are dropped, and a later entry says how many are missing.

Reads run on the same thread. Each pass of its loop writes the queued events and then serves the
queued reads, so a read sees the events that were queued before it, unless the write failed.
"""

from __future__ import annotations

import asyncio
import socket
import threading
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from thirdvote.common.history.history_file import (
    EventTransform,
    HistoryFile,
    HistoryQuery,
    read_last_sign_of_life,
    unchanged,
)
from thirdvote.common.storage.database import REOPEN_INTERVAL_S, ManagedDatabase
from thirdvote.common.system.formatting import format_datetime, format_iso
from thirdvote.core.model.event_details import NO_DETAILS, EventDetails
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.portable.quoting import escape_unprintable
from thirdvote.core.settings import Limits
from thirdvote.errors import UserError
from thirdvote.explain.rules.cluster_state import LastKnownCluster
from thirdvote.types import LogLevel

# Limits the queue to about 2 MB while the disk is unresponsive.
MAX_QUEUED_EVENTS = 5_000

# Longer texts are truncated. The longest regular ones name every node of a large cluster.
MAX_EVENT_TEXT_LENGTH = 2_000

MAX_PENDING_READS = 64

# How long events are collected before a write. A power failure or a kill loses these events.
BATCH_DELAY_S = 1.0

# How long `History.stop` waits for a slow disk.
SHUTDOWN_FLUSH_TIMEOUT_S = 2.0

_ReadOperation = Callable[[HistoryFile], Any]


class ReplicatedHistory(Protocol):
    """The events that the arbitrators of a group share."""

    def fetch(self) -> Sequence[LogEvent]:
        """Return the shared events. This may block for several seconds."""

    def publish(self, events: Sequence[LogEvent]) -> None:
        """Share new events with the group."""


class History:
    """The event loop's interface to the history. Creating it starts the thread.

    `report` logs problems with the database, and is called on that thread.
    """

    def __init__(
        self,
        path: Path,
        limits: Limits,
        report: Callable[[LogLevel, str], None],
        replica: ReplicatedHistory | None = None,
    ) -> None:
        self._started_at = time.time()
        self._replica = replica
        self._limits = limits

        def open_file() -> HistoryFile:
            return HistoryFile(path, self._limits.history_events, self._limits.history_per_cluster)

        self._database = ManagedDatabase(path, open_file, report, self._prepend_warning)

        # Work for the thread. `_skip_delay` cuts `BATCH_DELAY_S` short.
        self._events: deque[LogEvent] = deque()
        self._reads: deque[tuple[_ReadOperation, Future[Any]]] = deque()
        self._has_work = threading.Event()
        self._skip_delay = threading.Event()
        self._stop_requested = False
        # The number of events that did not fit into the queue. Only the event loop changes it.
        self._dropped_total = 0

        # Only the thread uses the remaining counters. The first is `_dropped_total` as the last
        # flush saw it. The second counts the missing events that no stored warning mentions yet,
        # because the last write failed.
        self._dropped_at_last_flush = 0
        self._unwritten_count = 0
        # IDs must keep increasing even if an older file is put back, because clients poll for the
        # events after the last ID that they saw.
        self._next_id = 0

        self._thread = threading.Thread(target=self._run, name="history", daemon=True)
        self._thread.start()

    @property
    def error_message(self) -> str | None:
        """Why events cannot be stored at the moment, or None if they can."""
        return None if self._database.error is None else str(self._database.error)

    def set_limits(self, limits: Limits) -> None:
        self._limits = limits

    def append(self, event: LogEvent) -> None:
        """Queue an event without blocking. Debug events are ignored."""
        if event.level < LogLevel.INFO:
            return
        if len(self._events) >= MAX_QUEUED_EVENTS:
            self._dropped_total += 1
            return

        text = escape_unprintable(event.text)
        if len(text) > MAX_EVENT_TEXT_LENGTH:
            text = text[:MAX_EVENT_TEXT_LENGTH] + "…"
        self._events.append(replace(event, at=time.time(), text=text))
        self._has_work.set()
        if len(self._events) >= MAX_QUEUED_EVENTS // 2:
            self._skip_delay.set()

    async def iter_pages(
        self, query: HistoryQuery, transform: EventTransform = unchanged
    ) -> AsyncIterator[str]:
        """Yield the matching events, oldest first, in pages of comma-separated JSON objects.

        Queued events are written first, so they are included. `transform` is applied to each event
        on the thread.

        Raises:
            UserError: If the history cannot be read.
        """
        find_range = partial(HistoryFile.find_id_range, query=query)
        next_id, last_id = await self._submit_read(find_range)
        while next_id <= last_id:
            read_page = partial(
                HistoryFile.read_page,
                query=query,
                first_id=next_id,
                last_id=last_id,
                transform=transform,
            )
            page, next_id = await self._submit_read(read_page)
            if page:
                yield page

    async def load_cluster_states(self, until: float) -> dict[str, LastKnownCluster]:
        """Run `HistoryFile.load_cluster_states` on the thread. May raise `UserError`."""
        load = partial(HistoryFile.load_cluster_states, until=until)
        states: dict[str, LastKnownCluster] = await self._submit_read(load)
        return states

    def stop(self) -> None:
        """Write the queued events and stop, waiting at most `SHUTDOWN_FLUSH_TIMEOUT_S`."""
        self._stop_requested = True
        self._wake_immediately()
        self._thread.join(SHUTDOWN_FLUSH_TIMEOUT_S)

    async def _submit_read(self, operation: _ReadOperation) -> Any:
        if self._stop_requested:
            raise UserError("the arbitrator is stopping", "try again when it is running")
        self._database.disk.check()
        if len(self._reads) >= MAX_PENDING_READS:
            raise UserError("too many programs read the history", "try again in a moment")
        future: Future[Any] = Future()
        self._reads.append((operation, future))
        self._wake_immediately()
        return await self._database.disk.wait(asyncio.wrap_future(future))

    def _wake_immediately(self) -> None:
        self._has_work.set()
        self._skip_delay.set()

    def _run(self) -> None:
        # `ManagedDatabase` reports its errors before it raises them, so they can be ignored here.
        with suppress(UserError):
            self._check_previous_shutdown()
        if self._replica is not None:
            shared_events = self._replica.fetch()
            with suppress(UserError):
                self._database.write(lambda file: file.merge(shared_events))

        is_last_batch = False
        while not is_last_batch:
            # Only a write clears an error, and the next event may be days away.
            self._has_work.wait(None if self._database.error is None else REOPEN_INTERVAL_S)
            self._skip_delay.wait(BATCH_DELAY_S)
            is_last_batch = self._stop_requested
            self._has_work.clear()
            self._skip_delay.clear()
            # Collect the reads before flushing, so that each sees the events queued before it.
            reads = [self._reads.popleft() for _ in range(len(self._reads))]
            self._flush()
            for operation, future in reads:
                self._execute_read(operation, future)
        self._database.close()

    def _check_previous_shutdown(self) -> None:
        """Add a warning if the previous run did not end with a stop event."""
        last_activity = self._database.read(HistoryFile.get_last_activity)
        if last_activity is None:
            return
        last_event, last_alive_at = last_activity
        if last_event == EventKind.STOPPED:
            return

        heard_at = read_last_sign_of_life(self._database.path.parent)
        # A later time is from this run, or from before the clock was set back.
        if heard_at < self._started_at:
            last_alive_at = max(last_alive_at, heard_at)
        subject = "the arbitrator"
        if self._replica is not None:
            subject = f"the arbitrator {socket.gethostname()}"
        self._prepend_warning(
            f"{subject} was not shut down: it was killed, or its host failed, "
            f"at {format_datetime(format_iso(last_alive_at))} or later",
            EventDetails(silent_s=max(0.0, time.time() - last_alive_at)),
        )

    def _prepend_warning(self, text: str, details: EventDetails = NO_DETAILS) -> None:
        """Queue a warning about the history itself, ahead of the other events."""
        self._events.appendleft(replace(_make_warning(text), details=details))
        self._has_work.set()

    def _flush(self) -> None:
        batch = [self._events.popleft() for _ in range(len(self._events))]
        dropped_total = self._dropped_total
        missing_count = self._unwritten_count + dropped_total - self._dropped_at_last_flush
        self._dropped_at_last_flush = dropped_total
        if not batch and not missing_count and self._database.error is None:
            return

        has_new_events = bool(batch)
        missing_on_failure = missing_count + len(batch)
        if missing_count:
            text = (
                f"{missing_count} events are missing before this: "
                "they came too fast, or could not be written"
            )
            batch.append(_make_warning(text))
        if self._replica is not None and has_new_events:
            self._replica.publish(batch)
        try:
            self._database.write(partial(self._write_batch, batch))
        except UserError:
            self._unwritten_count = missing_on_failure
        else:
            self._unwritten_count = 0

    def _write_batch(self, batch: list[LogEvent], file: HistoryFile) -> None:
        # The limits may have been reloaded since the file was opened.
        file.max_events = self._limits.history_events
        file.max_per_bucket = self._limits.history_per_cluster
        first_id = file.append(batch, self._next_id)
        self._next_id = first_id + len(batch)

    def _execute_read(self, operation: _ReadOperation, future: Future[Any]) -> None:
        if not future.set_running_or_notify_cancel():
            return
        try:
            future.set_result(self._database.read(operation))
        except UserError as error:
            future.set_exception(error)


def _make_warning(text: str) -> LogEvent:
    return LogEvent(LogLevel.WARNING, EventKind.HISTORY, text, at=time.time())
