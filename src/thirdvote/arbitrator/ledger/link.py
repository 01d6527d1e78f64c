"""Connect the ledger's writer thread to the server, which runs in the event loop.

The ledger is the durable record of which nodes may have the vote. A record makes this round trip:

1. The state machine returns a `Persist` effect, with a *ticket* number that identifies it.
2. `LedgerLink.persist` queues the record for the `LedgerWriter`, whose thread writes it.
3. `CallQueue` brings the ticket and any error back to the event loop.
4. `Server.on_persisted` passes them to the state machine, which may have a vote waiting for them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from thirdvote.arbitrator.ledger.file import LedgerError, LedgerLoadResult
from thirdvote.arbitrator.ledger.writer import LedgerStore, LedgerWriter
from thirdvote.arbitrator.server import Server
from thirdvote.common.system.tasks import run_in_thread
from thirdvote.core.model.events import LogEvent
from thirdvote.core.settings import Settings
from thirdvote.core.voting.failover_bounds import recovery_period_s
from thirdvote.core.voting.interface import Persist, RecoveredState
from thirdvote.explain import LEDGER_FAILING_TEXT
from thirdvote.types import LogLevel


class CallQueue:
    """Runs calls from another thread in the event loop, in order.

    At most one wake-up is pending. Hundreds would fill the pipe that also carries signals.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._calls: deque[Callable[[], None]] = deque()
        self._wakeup_pending = False

    def submit(self, call: Callable[..., None], *arguments: object) -> None:
        self._calls.append(partial(call, *arguments))
        if not self._wakeup_pending:
            self._wakeup_pending = True
            # The loop is already closed if shutdown gave up waiting for a slow disk.
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._run_calls)

    def _run_calls(self) -> None:
        self._wakeup_pending = False
        while self._calls:
            call = self._calls.popleft()
            call()


class LedgerLink:
    """Passes records to a `LedgerWriter`, and its results to the server."""

    def __init__(self, store: LedgerStore, settings: Settings) -> None:
        calls = CallQueue(asyncio.get_running_loop())
        self.writer = LedgerWriter(
            store,
            on_written=partial(calls.submit, self._on_written),
            on_error_changed=partial(calls.submit, self._on_error_changed),
            recovery_period_s=recovery_period_s(settings),
        )
        self._server: Server | None = None
        self._is_closed = False
        self._hang_reports: asyncio.Task[None] | None = None
        self._last_status_text = ""

    def connect(self, server: Server) -> None:
        """Report to `server`, which can only be created after the ledger was read."""
        self._server = server
        server.is_ledger_failing = lambda: self.writer.get_problem() is not None
        self._hang_reports = asyncio.create_task(
            self.writer.watch.report_changes(
                lambda _is_hung: self._on_error_changed(self.writer.get_problem())
            )
        )

    def persist(self, effect: Persist) -> None:
        self.writer.submit(effect.ticket, effect.cluster, effect.record)

    async def close(self) -> None:
        """Wait for the pending writes. The server does not receive their results."""
        self._is_closed = True
        if self._hang_reports is not None:
            self._hang_reports.cancel()
        await asyncio.to_thread(self.writer.close)

    def _on_written(self, tickets: tuple[int, ...], error_message: str) -> None:
        if self._server is not None and not self._is_closed:
            self._server.on_persisted(tickets, error_message)

    def _on_error_changed(self, error: LedgerError | None) -> None:
        # No error is lost without a server: the process reports `writer.error` at startup.
        if self._server is None:
            return
        event = ledger_status_event(error)
        # Both the writer and its watch report the outcome of an operation that hung.
        if event.text != self._last_status_text:
            self._last_status_text = event.text
            self._server.emit(event)


@dataclass(frozen=True, slots=True)
class OpenedLedger:
    """A running ledger writer, and what the ledger contained when it was opened."""

    link: LedgerLink
    load_result: LedgerLoadResult
    # The same records, in the form that the state machine starts from.
    recovered_state: RecoveredState


async def open_ledger(store: LedgerStore, settings: Settings) -> OpenedLedger:
    """Read `store` in a thread and start its writer."""
    link = LedgerLink(store, settings)
    started_at = asyncio.get_running_loop().time()
    result = await run_in_thread(link.writer.open)
    return OpenedLedger(link, result, result.to_recovered_state(started_at))


def ledger_status_event(error: LedgerError | None) -> LogEvent:
    """Return the event that reports a ledger error, or its end if `error` is None."""
    if error is None:
        return LogEvent(LogLevel.INFO, "ledger", "the ledger can be written again")
    text = f"{LEDGER_FAILING_TEXT}: {error.with_hint}"
    return LogEvent(LogLevel.ERROR, "ledger", text)
