"""Replicate a group's recent events to etcd, so that the next leader knows what happened.

The leader writes them in batches every few seconds, from a background thread. Events that
unauthenticated peers can trigger are not shared, because a flood of them would evict the rest.
"""

from __future__ import annotations

import json
import threading
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import zip_longest
from pathlib import Path
from typing import NamedTuple

from thirdvote.common.history.legacy_details import recover_details
from thirdvote.core.model import event_details
from thirdvote.core.model.events import REJECTION_EVENTS, LogEvent
from thirdvote.core.portable.quoting import escape_unprintable
from thirdvote.core.settings.etcd_url import EtcdUrl
from thirdvote.extras.group.etcd import EtcdClient, EtcdError
from thirdvote.extras.group.etcd_operations import Group, Range
from thirdvote.extras.group.membership import GroupKey
from thirdvote.extras.group.signed_keys import ForeignWriteError, SignedKeys
from thirdvote.types import LogLevel

# The number of events that etcd keeps, about 600 KB. This also bounds the queue, because any older
# events would be deleted at once.
MAX_EVENTS = 2_000

# The number of events in one key. The last key is rewritten until it is full.
BATCH_SIZE = 50

# The time between writes. If the leader's host fails, the events of this period are lost.
WRITE_INTERVAL_S = 3.0

REQUEST_TIMEOUT_S = 1.0
FETCH_TIMEOUT_S = 3.0

# How long a stopping leader may delay its successor to write its last events.
SHUTDOWN_FLUSH_TIMEOUT_S = 1.0


@dataclass(frozen=True, slots=True)
class Batch:
    """Consecutive events that are stored under one key. `number` is that of the first event."""

    number: int
    events: tuple[LogEvent, ...]

    def encode_events(self) -> bytes:
        """Return the events as JSON, without their details, which have their own key."""
        rows = [
            (
                event.at,
                event.level,
                event.event,
                event.text,
                event.cluster,
                event.node,
                event.address,
            )
            for event in self.events
        ]
        return json.dumps(rows, separators=(",", ":")).encode()

    def encode_details(self) -> bytes | None:
        """Return the details of the events as JSON, or None if they have none."""
        details = [event_details.serialize(event.details) for event in self.events]
        return json.dumps(details, separators=(",", ":")).encode() if any(details) else None


class _StoredBatch(NamedTuple):
    """A batch that was read from or written to etcd, without its events."""

    number: int
    event_count: int


class HistoryKeys:
    """Maps batches to etcd keys. A batch has one key for its events and one for their details."""

    def __init__(self, group: Group) -> None:
        self.events = group.key("history/")
        self.details = group.key("facts/")

    def encode_batch(self, batch: Batch) -> dict[bytes, bytes | None]:
        """Return the values of a batch by key. None means that the key should not exist."""
        suffix = b"%016d" % batch.number
        return {
            self.events + suffix: batch.encode_events(),
            self.details + suffix: batch.encode_details(),
        }

    def keys_before(self, names: Iterable[bytes], first: int) -> list[bytes]:
        """Return the keys of the batches that start before the event number `first`."""
        return [name for name in names if int(name.rpartition(b"/")[2]) < first]

    def decode_batches(self, values: Mapping[bytes, bytes]) -> list[Batch]:
        """Decode all batches, oldest first."""
        batches = []
        for name in sorted(values):
            if name.startswith(self.events):
                suffix = name.removeprefix(self.events)
                details = values.get(self.details + suffix, b"[]")
                batches.append(_decode_batch(suffix, values[name], details))
        return batches


def _decode_batch(key_suffix: bytes, events_json: bytes, details_json: bytes) -> Batch:
    """Decode a batch, or return an empty one if it is invalid."""
    try:
        rows = json.loads(events_json)
        details = json.loads(details_json)[: len(rows)]
        events = tuple(_decode_event(detail, *row) for row, detail in zip_longest(rows, details))
        return Batch(int(key_suffix), events)
    except (ValueError, TypeError, RecursionError):
        return Batch(0, ())


def _decode_event(
    raw_details: object,
    at: float,
    level: int,
    event: str,
    text: str,
    cluster: str | None,
    node: int | None,
    address: str | None,
) -> LogEvent:
    """Validate the fields of an event from etcd, or raise `ValueError`."""
    texts = (event, text, cluster or "", address or "")
    if not (
        isinstance(at, float)
        and isinstance(node, int | None)
        and all(isinstance(value, str) for value in texts)
    ):
        raise ValueError("a field has the wrong type")
    serialized = recover_details(event, text) if raw_details is None else str(raw_details)
    details = event_details.deserialize(serialized)
    return LogEvent(
        LogLevel(level),
        event,
        escape_unprintable(text),
        cluster,
        node,
        address=address,
        details=details,
        at=at,
    )


class SharedHistory:
    """The replicated history of one term.

    Call `fetch` once, and then `publish` for new events. Neither raises when etcd fails, and
    `publish` does not block.
    """

    def __init__(
        self, url: EtcdUrl, term: int, data_dir: Path, *, may_read_unsigned: bool = False
    ) -> None:
        """Prepare the history of `term`. Nothing is read from etcd until `fetch` is called."""
        self._client = EtcdClient(url)
        self._layout = HistoryKeys(self._client.group)
        ranges = (
            Range(self._layout.events, is_prefix=True),
            Range(self._layout.details, is_prefix=True),
        )
        self._keys = SignedKeys(
            self._client.group,
            "history",
            ranges,
            term,
            GroupKey(data_dir).get_signer,
            may_read_unsigned=may_read_unsigned,
        )

        # Once `fetch` has started the background thread, only that thread uses these four.
        # The batches that count towards `MAX_EVENTS`, oldest first.
        self._stored_batches: list[_StoredBatch] = []
        # The batch being filled. None until the events in etcd have been read.
        self._current_batch: Batch | None = None
        # Whether that batch has events that have left the queue, but may not be in etcd yet.
        self._has_unwritten_events = False
        # A client without the group key has changed the events. The next write deletes them all.
        self._is_forged = False

        # Shared between the callers and the background thread.
        self._queue: deque[LogEvent] = deque(maxlen=MAX_EVENTS)
        self._has_work = threading.Event()
        self._flush_requested = threading.Event()
        self._flushed = threading.Event()
        self._stop_requested = False
        self._thread = threading.Thread(target=self._run, name="shared history", daemon=True)

    def fetch(self) -> Sequence[LogEvent]:
        """Start the thread, and return etcd's events, oldest first, or none if etcd fails."""
        events: Sequence[LogEvent] = ()
        # After a failure, the thread reads again before its first write.
        with suppress(EtcdError):
            events = self._read(FETCH_TIMEOUT_S)
        self._thread.start()
        return events

    def publish(self, events: Sequence[LogEvent]) -> None:
        self._queue.extend(event for event in events if event.event not in REJECTION_EVENTS)
        self._has_work.set()

    def flush(self) -> None:
        """Wait up to `SHUTDOWN_FLUSH_TIMEOUT_S` for queued events to be written.

        Call this before resigning, because only the leader can write.
        """
        self._flushed.clear()
        self._request_flush()
        if self._thread.is_alive():
            self._flushed.wait(SHUTDOWN_FLUSH_TIMEOUT_S)

    def stop(self) -> None:
        self._stop_requested = True
        self._request_flush()

    def _request_flush(self) -> None:
        self._flush_requested.set()
        self._has_work.set()

    def _run(self) -> None:
        while not self._stop_requested:
            self._has_work.wait()
            self._flush_requested.wait(WRITE_INTERVAL_S)
            self._has_work.clear()
            self._flush_requested.clear()
            try:
                if self._current_batch is None:
                    self._read(FETCH_TIMEOUT_S)
                is_leader = self._write_pending()
                self._flushed.set()
                if not is_leader:
                    break
            except EtcdError:
                # Retry after `WRITE_INTERVAL_S`.
                self._has_work.set()
        self._client.close()

    def _read(self, timeout_s: float) -> Sequence[LogEvent]:
        """Return the events in etcd, or none if they are forged. Start a batch after them."""
        contents = self._client.run(self._keys.read(), timeout_s)
        self._is_forged = not contents.is_trusted
        batches = []
        if not self._is_forged:
            batches = [
                batch for batch in self._layout.decode_batches(contents.values) if batch.events
            ]
        self._stored_batches = [_StoredBatch(batch.number, len(batch.events)) for batch in batches]
        next_number = batches[-1].number + len(batches[-1].events) if batches else 1
        self._current_batch = Batch(next_number, ())
        return [event for batch in batches for event in batch.events]

    def _write_pending(self) -> bool:
        """Write all events that etcd lacks. Return False if the term is over."""
        while self._queue or self._has_unwritten_events:
            try:
                if not self._write_batch(self._fill_batch()):
                    return False
            except ForeignWriteError:
                # The next iteration writes the batch again, and deletes everything else.
                self._is_forged = True
        return True

    def _write_batch(self, batch: Batch) -> bool:
        """Write a batch and delete obsolete ones. Return False if the term is over."""
        retained = self._batches_to_retain(batch)
        first_number = retained[0].number if retained else batch.number
        # To `SignedKeys.write`, a value of None means that the key is to be deleted.
        deletions = dict.fromkeys(self._obsolete_keys(first_number), None)
        changes = deletions | self._layout.encode_batch(batch)
        if not self._client.run(self._keys.write(changes), REQUEST_TIMEOUT_S):
            return False
        self._is_forged = False
        self._has_unwritten_events = False
        self._stored_batches = [*retained, _StoredBatch(batch.number, len(batch.events))]
        return True

    def _batches_to_retain(self, batch: Batch) -> list[_StoredBatch]:
        """Return the newest other batches that fit within `MAX_EVENTS` together with `batch`."""
        retained = [stored for stored in self._stored_batches if stored.number != batch.number]
        capacity = MAX_EVENTS - len(batch.events)
        while retained and sum(stored.event_count for stored in retained) > capacity:
            retained.pop(0)
        return retained

    def _obsolete_keys(self, first_number: int) -> Iterable[bytes]:
        """Return the keys of the batches before `first_number`, or all keys after a forgery."""
        if self._is_forged:
            return self._keys.names
        return self._layout.keys_before(self._keys.names, first_number)

    def _fill_batch(self) -> Batch:
        """Move queued events into the current batch, or into a new one if that is complete."""
        batch = self._current_batch
        assert batch is not None
        # A full batch stays the current one until it is written, or its events would be lost.
        if len(batch.events) >= BATCH_SIZE and not self._has_unwritten_events:
            batch = Batch(batch.number + len(batch.events), ())
        count = min(len(self._queue), BATCH_SIZE - len(batch.events))
        new_events = [self._queue.popleft() for _ in range(count)]
        self._current_batch = replace(batch, events=(*batch.events, *new_events))
        self._has_unwritten_events = True
        return self._current_batch
