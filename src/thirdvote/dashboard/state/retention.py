"""Decide which history has expired, without trusting the wall clock.

The table `hours` lists the hours of the wall clock that have really passed, and age is counted in
those. A clock that jumps a year ahead therefore ages the history only by as long as it runs there.
A long downtime looks the same as such a jump, and does not count either.

An event from a clock that was behind seems old at once. Each hour therefore has the ID of the
newest event, which shows when an event was stored.
"""

from __future__ import annotations

import sqlite3
from typing import NamedTuple

HOUR_S = 3_600

# A downtime of up to this length counts, so that a host that is off at night retains no more.
MAX_COUNTED_DOWNTIME_S = 2 * 86_400.0

# `hour` is a Unix time divided by `HOUR_S`. Files of earlier releases lack this table.
_CREATE_SQL = "CREATE TABLE hours (hour INTEGER PRIMARY KEY, last_id INTEGER NOT NULL)"

_ADD_HOUR_SQL = "INSERT OR IGNORE INTO hours SELECT ?, coalesce(max(id), 0) FROM events"

_LATEST_TIME_SQL = (
    "SELECT max(at) FROM (SELECT heard AS at FROM position UNION ALL SELECT time FROM events)"
)

# Goes back by at most `:count` listed hours. SQLite takes `last_id` from the row of the minimum.
_GO_BACK_SQL = """
SELECT min(hour), last_id, count(*) - 1
FROM (SELECT * FROM hours WHERE hour <= :hour ORDER BY hour DESC LIMIT :count + 1)
"""


class Cutoff(NamedTuple):
    """Data from before a Unix time has expired. Events with an ID above `last_id` have not."""

    before: float
    last_id: int


def create_table_if_missing(database: sqlite3.Connection) -> None:
    """Start counting at the latest time in the file. The caller opens the transaction."""
    if database.execute("PRAGMA table_info(hours)").fetchall():
        return
    database.execute(_CREATE_SQL)
    (latest_at,) = database.execute(_LATEST_TIME_SQL).fetchone()
    if latest_at is not None:
        database.execute(_ADD_HOUR_SQL, (int(latest_at // HOUR_S),))


def record_hours(
    database: sqlite3.Connection, now: float, elapsed_s: float, retention_s: float
) -> None:
    """List the hours of the last `elapsed_s` seconds, and of a short downtime before them."""
    first = int((now - elapsed_s) // HOUR_S)
    (previous,) = database.execute(
        "SELECT max(hour) FROM hours WHERE hour <= ?", (first,)
    ).fetchone()
    # The downtime may be a clock that is ahead, which must not use up a short retention period.
    max_downtime_s = min(MAX_COUNTED_DOWNTIME_S, retention_s / 2)
    if previous is not None and (first - previous) * HOUR_S <= max_downtime_s:
        first = previous
    hours = range(first, int(now // HOUR_S) + 1)
    database.executemany(_ADD_HOUR_SQL, [(hour,) for hour in hours])


def find_cutoff(database: sqlite3.Connection, now: float, age_s: float) -> Cutoff:
    """Return the limit for data that is at least `age_s` old. Call `record_hours` first."""
    current = int(now // HOUR_S)
    values = {"hour": current, "count": int(age_s // HOUR_S)}
    oldest, last_id, counted = database.execute(_GO_BACK_SQL, values).fetchone()
    skipped_s = (current - oldest - counted) * HOUR_S
    return Cutoff(now - age_s - skipped_s, last_id)


def delete_hours(database: sqlite3.Connection, before: float) -> None:
    database.execute("DELETE FROM hours WHERE hour < ?", (before // HOUR_S,))
