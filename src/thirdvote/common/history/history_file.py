"""The SQLite file that stores the event history.

The history is limited both in total and per cluster, so that one cluster's events cannot push out
another's. To that end, each event belongs to a *bucket*: one per cluster, one for the arbitrator
itself, and a single one for all unauthenticated peers, since they can claim any cluster name.
Events are numbered consecutively within a bucket, so the oldest can be found without counting. When
the total is too high, the largest buckets lose their oldest events.

By default, event IDs increase by one, so a gap means that events were deleted. The first ID in a
new file is the current time in milliseconds, which is above all IDs in the file that it replaces.
A nonzero `min_id` overrides both rules: the IDs skip ahead to `min_id` if they are lower, and a new
file starts there.
"""

from __future__ import annotations

import json
import sqlite3
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import asdict, dataclass
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from thirdvote.common.history.legacy_details import recover_details
from thirdvote.common.storage.database import (
    CorruptDatabaseError,
    DatabaseFile,
    NewerSchemaError,
    open_sqlite,
    sqlite_uri,
)
from thirdvote.common.system.formatting import format_iso_ms
from thirdvote.core.model import event_details
from thirdvote.core.model.events import REJECTION_EVENTS, LogEvent
from thirdvote.errors import UserError
from thirdvote.explain.rules.cluster_state import LastKnownCluster, replay_events
from thirdvote.types import LogLevel

# `number` is the position within the bucket, `time` is a Unix time, `cluster` is the printable form
# of the name, and `fact` holds the event's details as JSON.
SCHEMA = """
CREATE TABLE events (
  id INTEGER PRIMARY KEY,
  bucket TEXT NOT NULL,
  number INTEGER NOT NULL,
  time REAL NOT NULL,
  level INTEGER NOT NULL,
  event TEXT NOT NULL,
  cluster TEXT,
  node INTEGER,
  address TEXT,
  text TEXT NOT NULL,
  fact TEXT
);
CREATE UNIQUE INDEX events_of_bucket ON events (bucket, number);
"""

# The `application_id` of a file whose old events have got their details. A higher `user_version`
# would prevent a rollback, because a file with an unknown version is refused.
MIGRATED_ID = 1

# The text is passed as bytes, or a single row that is not UTF-8 would fail the whole statement.
_MIGRATE_SQL = "UPDATE events SET fact = recover(event, CAST(text AS BLOB)) WHERE fact IS NULL"

# The fraction of the total limit that is freed at once. Counting the events is slow, so it happens
# only once for that many new events.
TRIM_RATIO = 0.05

# The dashboard's long-term copy of the events, next to the arbitrator's file.
DASHBOARD_FILE = "dashboard.db"

# How many events are read at a time. At this size, the event loop waits less than a millisecond
# for the GIL.
PAGE_SIZE = 100

# How many of the latest events are replayed to rebuild the cluster records.
REPLAY_LIMIT = 5_000

# How many of the latest events are searched for one that other arbitrators also have.
MERGE_SEARCH_LIMIT = 20_000

# These values are stored in existing files, so they cannot change. `_FILTER_SQL` repeats the first.
ARBITRATOR_BUCKET = "voter"
UNAUTHENTICATED_BUCKET = "strangers"
CLUSTER_BUCKET_PREFIX = "cluster "

_LEVELS_BY_VALUE = {level.value: level for level in LogLevel}

# The columns that `_rows_to_events` expects. Only constants are interpolated into the SQL below.
COLUMNS = "id, time, level, event, text, cluster, node, address, fact"

# A query is answered in two steps. `find_id_range` finds the first and the last ID with one of the
# two range statements, and `read_page` then reads that range piece by piece with `_PAGE_SQL`. All
# three statements use this filter. Its parameters are fields of `HistoryQuery`.
_FILTER_SQL = (
    "time >= :since AND (:cluster IS NULL OR bucket = 'voter' OR cluster IN (:cluster, :spelling))"
)

_NEWEST_RANGE_SQL = (
    "SELECT min(id), max(id) FROM "  # noqa: S608
    f"(SELECT id FROM events WHERE {_FILTER_SQL} ORDER BY id DESC LIMIT :limit)"
)

_NEXT_RANGE_SQL = (
    "SELECT min(id), max(id) FROM "  # noqa: S608
    f"(SELECT id FROM events WHERE id > :after AND {_FILTER_SQL} ORDER BY id LIMIT :limit)"
)

_PAGE_SQL = f"""
SELECT {COLUMNS} FROM events
WHERE id BETWEEN :first AND :last AND {_FILTER_SQL} ORDER BY id LIMIT :page
"""  # noqa: S608

_LATEST_SQL = "SELECT time, event, text FROM events WHERE bucket != ? ORDER BY id DESC LIMIT ?"

# Selects the events of previous runs. Their times do not suffice, because a Raspberry Pi boots with
# its clock set back. Neither do their IDs, because the start of this run may not be stored yet.
_PREVIOUS_RUNS_FILTER_SQL = (
    "(time < :until OR id < "
    "(SELECT max(id) FROM events WHERE event = 'started' AND cluster IS NULL))"
)

_CLUSTER_EVENTS_FILTER_SQL = (
    f"{_PREVIOUS_RUNS_FILTER_SQL} AND event IN ('joined', 'left', 'changed', 'removed') "
    "AND cluster IS NOT NULL"
)

# Selects the input for `replay_events`: every start of the arbitrator, the latest cluster events,
# and each node's last event of each kind.
_REPLAY_SQL = (
    f"\nSELECT {COLUMNS} FROM events "  # noqa: S608
    f"WHERE {_PREVIOUS_RUNS_FILTER_SQL} AND event = 'started' AND cluster IS NULL "
    f"OR {_CLUSTER_EVENTS_FILTER_SQL} AND (\n"
    "  id > (SELECT max(id) FROM events) - :latest OR id IN "
    f"(SELECT max(id) FROM events WHERE {_CLUSTER_EVENTS_FILTER_SQL} "
    "GROUP BY cluster, node, event)\n"
    ") ORDER BY id\n"
)

_INSERT_SQL = (
    "\nINSERT INTO events "
    "(id, bucket, number, time, level, event, text, cluster, node, address, fact) "
    "VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)\n"
)

# Counts the events that would remain if every bucket were cut to a given size.
_COUNT_AFTER_TRIM_SQL = (
    "SELECT coalesce(sum(min(size, ?)), 0) "
    "FROM (SELECT count(*) AS size FROM events GROUP BY bucket)"
)

_TRIM_BUCKETS_SQL = (
    "\nDELETE FROM events WHERE number <= "
    "(SELECT max(number) FROM events AS other WHERE other.bucket = events.bucket) - ?\n"
)


@dataclass(frozen=True, slots=True)
class HistoryQuery:
    """Selects the newest `limit` matching events, or the first `limit` after a given event."""

    limit: int
    # Restricts the result to this cluster's events and the arbitrator's own. Use the printable
    # form of the name.
    cluster: str | None = None
    # Another form of the same cluster name, which matches too. A user may have typed a name that
    # is already escaped, so the arbitrator passes the name as typed here.
    spelling: str | None = None
    # A Unix time.
    since: float = float("-inf")
    # The ID of the event after which to start.
    after: int | None = None


class LastActivity(NamedTuple):
    """How a history ends."""

    # The kind of the last event in the arbitrator's own bucket.
    arbitrator_event: str
    # The Unix time of the last event in any bucket.
    at: float


class Page(NamedTuple):
    """One part of a query's result."""

    # Comma-separated JSON objects, without the brackets of an array.
    events_json: str
    # The ID at which the next page starts.
    next_id: int


# Prepares an event for display.
EventTransform = Callable[[LogEvent], LogEvent]


def unchanged(event: LogEvent) -> LogEvent:
    """The `EventTransform` that displays events as they are stored."""
    return event


class HistoryFile(DatabaseFile):
    """An event store that keeps at most `max_events` in total, and `max_per_bucket` per bucket."""

    schema = SCHEMA

    def __init__(self, path: Path, max_events: int, max_per_bucket: int) -> None:
        self.max_events = max_events
        self.max_per_bucket = max_per_bucket
        super().__init__(path)

    def _initialize(self) -> None:
        super()._initialize()
        # Files from version 0.1 lack this column.
        columns = [name for _, name, *_ in self._database.execute("PRAGMA table_info(events)")]
        if "fact" not in columns:
            self._database.execute("ALTER TABLE events ADD COLUMN fact TEXT")
        self._is_migrated = self._fetch_one("PRAGMA application_id") == (MIGRATED_ID,)
        self._migrate_if_due()

    def _migrate_if_due(self) -> None:
        """Store the details of old events, once. A file on a full disk is left as it is."""
        if self._is_migrated:
            return
        self._database.create_function(
            "recover", 2, lambda event, text: recover_details(event, text.decode(errors="replace"))
        )
        with suppress(sqlite3.OperationalError):
            with self.transaction():
                self._database.execute(_MIGRATE_SQL)
                self._database.execute(f"PRAGMA application_id = {MIGRATED_ID}")
            self._is_migrated = True

    def append(self, events: Sequence[LogEvent], min_id: int = 0) -> int:
        """Add events atomically, and return the ID of the first, which is at least `min_id`."""
        with self.transaction():
            return self.insert(events, min_id)

    def merge(self, events: Sequence[LogEvent]) -> None:
        """Add the events that other arbitrators of the group recorded since this one last led.

        If possible, `events` should overlap with this history. Everything up to the last shared
        event is skipped.
        """
        positions = {
            (event.at, event.event, event.text): position for position, event in enumerate(events)
        }
        rows = self._database.execute(_LATEST_SQL, (UNAUTHENTICATED_BUCKET, MERGE_SEARCH_LIMIT))
        shared_positions = [positions[row] for row in rows if row in positions]
        first_new = max(shared_positions) + 1 if shared_positions else 0
        with self.transaction():
            self.insert(events[first_new:])

    def insert(self, events: Sequence[LogEvent], min_id: int = 0) -> int:
        """Like `append`, but within a transaction that the caller has opened."""
        first_id = self._choose_next_id(min_id)
        last_numbers: dict[str, int] = {}
        for event_id, event in enumerate(events, first_id):
            bucket = choose_bucket(event)
            if bucket not in last_numbers:
                last_numbers[bucket] = self._get_last_number(bucket)
            last_numbers[bucket] += 1
            row = _event_to_row(event, event_id, bucket, last_numbers[bucket])
            self._database.execute(_INSERT_SQL, row)

        for bucket, last_number in last_numbers.items():
            self._database.execute(
                "DELETE FROM events WHERE bucket = ? AND number <= ?",
                (bucket, last_number - self.max_per_bucket),
            )

        self._trim_if_due(first_id, next_id=first_id + len(events))
        return first_id

    def _trim_if_due(self, first_id: int, next_id: int) -> None:
        """If the new IDs pass a multiple of the trim interval, free space for that many events.

        With a limit of 10,000 events, the interval is 500. Whenever the IDs pass a multiple of 500,
        the history is cut to at most 9,500 events, which leaves room until the next multiple.
        """
        interval = max(1, int(self.max_events * TRIM_RATIO))
        if first_id // interval != next_id // interval:
            self._trim(self.max_events - interval)

    def _choose_next_id(self, min_id: int) -> int:
        (latest_id,) = self._fetch_one("SELECT max(id) FROM events")
        # In a new file, the IDs start at the time in milliseconds, unless the caller has a minimum.
        if not latest_id and not min_id:
            return int(time.time() * 1_000)
        return max(min_id, int(latest_id or 0) + 1)

    def _get_last_number(self, bucket: str) -> int:
        query = "SELECT coalesce(max(number), 0) FROM events WHERE bucket = ?"
        return int(self._fetch_one(query, bucket)[0])

    def _count_events(self) -> int:
        return int(self._fetch_one("SELECT count(*) FROM events")[0])

    def _trim(self, target_count: int) -> None:
        """Delete old events until at most `target_count` remain, starting with large buckets.

        All buckets are cut to one maximum size. To get from buckets of 10, 50 and 100 events to a
        total of 90, that size is 40, so the smallest bucket loses nothing.
        """
        if self._count_events() <= target_count:
            return

        self._database.execute(_TRIM_BUCKETS_SQL, (self._find_bucket_size(target_count),))

        # If even one event per bucket is too many, keep the newest.
        excess = max(0, self._count_events() - target_count)
        self._database.execute(
            "DELETE FROM events WHERE id IN (SELECT id FROM events ORDER BY id LIMIT ?)", (excess,)
        )

    def _find_bucket_size(self, target_count: int) -> int:
        """Return the largest bucket size that leaves at most `target_count` events, or else 1."""
        # A binary search, because each attempt counts all events.
        low = 1
        high = self.max_per_bucket
        while low < high:
            middle = (low + high + 1) // 2
            (remaining,) = self._fetch_one(_COUNT_AFTER_TRIM_SQL, middle)
            if remaining <= target_count:
                low = middle
            else:
                high = middle - 1
        return low

    def get_last_activity(self) -> LastActivity | None:
        """Return how the history ends, or None if the arbitrator's bucket is empty."""
        row = self._database.execute(
            "SELECT event FROM events WHERE bucket = ? ORDER BY number DESC LIMIT 1",
            (ARBITRATOR_BUCKET,),
        ).fetchone()
        if row is None:
            return None
        (last_event_time,) = self._fetch_one("SELECT time FROM events ORDER BY id DESC LIMIT 1")
        return LastActivity(arbitrator_event=row[0], at=last_event_time)

    def load_cluster_states(self, until: float) -> dict[str, LastKnownCluster]:
        """Return what was known about each cluster before this run, which started at `until`.

        A node that was connected when the arbitrator was killed does not count as having left.
        """
        rows = self._database.execute(_REPLAY_SQL, {"until": until, "latest": REPLAY_LIMIT})
        clock_offset_s = time.monotonic() - time.time()
        return replay_events(self._rows_to_events(rows), clock_offset_s)

    def find_id_range(self, query: HistoryQuery) -> tuple[int, int]:
        """Return the IDs of the first and last selected event, or the empty range (1, 0)."""
        statement = _NEWEST_RANGE_SQL if query.after is None else _NEXT_RANGE_SQL
        first_id, last_id = self._database.execute(statement, asdict(query)).fetchone()
        return (1, 0) if first_id is None else (first_id, last_id)

    def read_page(
        self,
        query: HistoryQuery,
        first_id: int,
        last_id: int,
        transform: EventTransform = unchanged,
    ) -> Page:
        """Read up to `PAGE_SIZE` of the selected events in an inclusive range of IDs."""
        parameters = asdict(query) | {"first": first_id, "last": last_id, "page": PAGE_SIZE}
        rows = self._database.execute(_PAGE_SQL, parameters).fetchall()
        array = json.dumps(
            [_event_to_json(transform(event)) for event in self._rows_to_events(rows)]
        )
        last_read_id = rows[-1][0] if rows else last_id
        return Page(array[1:-1], next_id=last_read_id + 1)

    def _rows_to_events(self, rows: Iterable[Sequence[Any]]) -> Iterator[LogEvent]:
        """Convert rows of `COLUMNS` to events."""
        # Parsing the details takes most of the time, and most rows repeat those of an earlier one.
        deserialize = cache(event_details.deserialize)
        for id_, at, stored_level, kind, text, cluster, node, address, stored_details in rows:
            # Tolerate an invalid level, because one corrupt row must not hide all the others.
            level = _LEVELS_BY_VALUE.get(stored_level, LogLevel.WARNING)
            if stored_details or self._is_migrated:
                details = deserialize(stored_details)
            else:
                details = deserialize(recover_details(kind, text))
            yield LogEvent(
                level, kind, text, cluster, node, address=address, details=details, at=at, id=id_
            )


def read_events(
    path: Path, query: HistoryQuery, transform: EventTransform = unchanged
) -> Iterator[str]:
    """Yield the selected events, oldest first, as one JSON array per page.

    This opens the file directly, and is meant for when the arbitrator is not running.

    Raises:
        UserError: If the file cannot be read.
    """
    try:
        # The limits apply only to writes.
        history = HistoryFile(path, max_events=0, max_per_bucket=0)
        try:
            next_id, last_id = history.find_id_range(query)
            while next_id <= last_id:
                text, next_id = history.read_page(query, next_id, last_id, transform)
                yield f"[{text}]"
        finally:
            history.close()
    except (CorruptDatabaseError, NewerSchemaError, OSError, sqlite3.Error) as error:
        reason = str(error)
        if isinstance(error, NewerSchemaError):
            reason = "a later version of thirdvote has written it"
        raise UserError(
            f"{path} cannot be read: {reason}", "see who owns it, and whether the disk is full"
        ) from None


def read_last_sign_of_life(directory: Path) -> float:
    """Return when the dashboard last noted that the arbitrator ran, or 0. It does that hourly."""
    uri = sqlite_uri(directory / DASHBOARD_FILE)
    with suppress(sqlite3.Error), closing(open_sqlite(uri, uri=True, timeout=0)) as database:
        (heard_at,) = database.execute("SELECT max(heard) FROM position").fetchone()
        return float(heard_at or 0.0)
    return 0.0


def choose_bucket(event: LogEvent) -> str:
    """Return the name of the bucket whose limit an event counts against."""
    # An unauthenticated peer can claim any cluster name, and must not evict that cluster's events.
    if event.event in REJECTION_EVENTS:
        return UNAUTHENTICATED_BUCKET
    if event.cluster is None:
        return ARBITRATOR_BUCKET
    return CLUSTER_BUCKET_PREFIX + event.cluster


def _event_to_row(event: LogEvent, event_id: int, bucket: str, number: int) -> tuple[object, ...]:
    """Return the parameters for `_INSERT_SQL`."""
    return (
        event_id,
        bucket,
        number,
        event.at,
        int(event.level),
        event.event,
        event.text,
        event.cluster,
        event.node,
        event.address,
        event_details.serialize(event.details),
    )


def _event_to_json(event: LogEvent) -> dict[str, object]:
    """Return an event as a JSON object, with the fields that docs/log.md promises."""
    return {"id": event.id, "time": format_iso_ms(event.at), **event.as_json()}
