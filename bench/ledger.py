"""Measure how many records per second the ledger can write to this disk."""

from __future__ import annotations

import queue
import time
from collections.abc import Iterator
from contextlib import contextmanager

from bench.results import THIRDVOTE_SAFE
from bench.run import Run
from bench.servers import BenchError
from thirdvote.arbitrator.ledger.file import LedgerFile
from thirdvote.arbitrator.ledger.writer import LedgerStore, LedgerWriter
from thirdvote.core.voting.interface import ClusterRecord, HolderRecord
from thirdvote.types import Algorithm, ClusterName, NodeId

# Metric names.
SERIAL_RATE = "ledger writes per second, one at a time"
BATCH_RATE = "ledger writes per second, in batches"

# The number of clusters that are granted the vote at once, as after a restart.
BATCH_SIZE = 1_000

RECORD = ClusterRecord(
    Algorithm.FFSPLIT, frozenset({NodeId(1)}), (HolderRecord(NodeId(1), heartbeat_ms=8_000),)
)

# For each finished write: the number of records, and an error message ("" on success).
CompletionQueue = queue.SimpleQueue[tuple[int, str]]


async def measure(run: Run) -> None:
    """Measure the SQLite ledger with single records, and with batches."""
    directory = run.allocate_path()
    directory.mkdir()
    with open_writer(LedgerFile(directory / "ledger.db")) as (writer, completions):
        for metric, batch_size in ((SERIAL_RATE, 1), (BATCH_RATE, BATCH_SIZE)):
            rate = measure_rate(writer, completions, batch_size, run.plan.ledger_duration_s)
            run.results.add(THIRDVOTE_SAFE, metric, rate)


@contextmanager
def open_writer(store: LedgerStore) -> Iterator[tuple[LedgerWriter, CompletionQueue]]:
    """Yield a running writer, and the queue to which it reports finished writes."""
    completions: CompletionQueue = queue.SimpleQueue()
    writer = LedgerWriter(
        store,
        on_written=lambda tickets, message: completions.put((len(tickets), message)),
        on_error_changed=lambda error: None,
        recovery_period_s=0.0,
    )
    writer.open()
    try:
        yield writer, completions
    finally:
        writer.close()


def measure_rate(
    writer: LedgerWriter, completions: CompletionQueue, batch_size: int, duration_s: float
) -> float:
    """Return the records written per second when `batch_size` of them are submitted at a time."""
    started_at = time.monotonic()
    written = 0
    while time.monotonic() < started_at + duration_s:
        for index in range(batch_size):
            writer.submit(index, ClusterName(b"cluster-%d" % index), RECORD)
        pending = batch_size
        while pending:
            count, error_message = completions.get()
            if error_message:
                raise BenchError(error_message)
            pending -= count
        written += batch_size
    return written / (time.monotonic() - started_at)
