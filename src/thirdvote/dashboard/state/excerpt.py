"""Select the events from which a cluster's record is built, however long its history is.

A bad cable causes tens of thousands of events a day. An *excerpt* therefore has only the newest
events up to a given time, and the few older ones from which the state at its beginning follows.
A link can be dead for months, so the excerpt also has the later event that ends such an outage.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterator
from functools import partial
from math import inf
from typing import NamedTuple

from thirdvote.core.model import event_details
from thirdvote.core.model.event_details import OperatorAction
from thirdvote.core.model.events import GUEST_EVENTS, EventKind
from thirdvote.explain.history.record import NODE_EVENTS, RECORD_EVENTS

# Half a year of nightly shutdowns, or two hours of a bad cable. Replaying them takes 0.12 s.
MAX_EVENTS = 2_500

# A message is about the last few failures, and its history is read several times.
MAX_RECENT_EVENTS = 800

# The number of events around a change that show what led to it, and how it turned out.
CONTEXT_EVENTS = 50

# Higher than any event ID, and within the range of SQLite's integers.
ABOVE_ALL_EVENT_IDS = 1 << 62

# Finds a node's last event of a kind. Earlier releases keep this index up to date, and ignore it.
INDEX_SQL = "CREATE INDEX IF NOT EXISTS events_of_kind ON events (cluster, event, node)"

# The plus sign makes SQLite use the index that is sorted by ID, and stop at the limit.
_RECORD_SQL = f"""
SELECT id, time FROM events WHERE cluster IS :cluster
AND +event IN ({", ".join(f"'{kind}'" for kind in sorted(RECORD_EVENTS))})
"""  # noqa: S608
_EARLIER_SQL = f"{_RECORD_SQL} AND id < :id AND time <= :until ORDER BY id DESC LIMIT :limit"
_LATER_SQL = f"{_RECORD_SQL} AND id > :id ORDER BY id LIMIT :limit"

# A change of heuristics has the same kind as a ring, and must not hide the last one.
_LAST_OF_KIND_SQL = """
SELECT id, fact FROM events WHERE cluster IS ? AND event = ? AND node IS ? AND id < ?
AND (event != 'changed' OR instr(fact, '"members"') IS NOT 0) ORDER BY id DESC LIMIT ?
"""

# SQLite takes `event` from the row with the lowest ID. A damaged `fact` would fail the query.
_NEXT_OF_EACH_LINK_SQL = """
SELECT min(id), event FROM events WHERE cluster IS ? AND id > ?
AND event IN ('link-down', 'link-back', 'link-removed') AND json_valid(fact)
GROUP BY json_extract(fact, '$.link')
"""

# The plus sign makes SQLite use `INDEX_SQL`, instead of reading all of the cluster's events.
_GUEST_EVENTS_SQL = f"""
SELECT id FROM events WHERE cluster = ? AND time <= ?
AND event IN ({", ".join(f"'{kind}'" for kind in sorted(GUEST_EVENTS))}) ORDER BY +id DESC LIMIT ?
"""  # noqa: S608

_NODES_SQL = """
SELECT DISTINCT node FROM events WHERE id IN (SELECT value FROM json_each(?)) AND node IS NOT NULL
"""


class Excerpt(NamedTuple):
    """The IDs of the selected events, and the range in which none is left out."""

    ids: set[int]
    # An ID, because the clock may have been wrong. None if no earlier event is left out.
    complete_from_id: int | None
    # A Unix time.
    complete_until: float


class _Row(NamedTuple):
    id: int
    at: float


class ExcerptReader:
    """Selects from the events of one cluster and of the arbitrator itself."""

    def __init__(self, database: sqlite3.Connection, cluster: str) -> None:
        self._database = database
        self._cluster = cluster

    def select(self, until: float, limit: int) -> Excerpt:
        """Return an excerpt of about `limit` events that ends soon after the Unix time `until`."""
        rows = self._list_earlier(self._find_end(until), limit, until)
        ids = {row.id for row in rows}

        from_id = None
        if len(rows) == limit:
            ids.update(self._find_initial_state(rows))
            # The older events are too few to explain a change that is under way at the beginning.
            from_id = rows[CONTEXT_EVENTS].id

        later = self._list_later(rows[-1].id if rows else 0, CONTEXT_EVENTS)
        ids.update(row.id for row in later)
        if len(later) < CONTEXT_EVENTS:
            return Excerpt(ids, from_id, inf)
        ids.update(self._find_link_endings(later[-1].id))
        return Excerpt(ids, from_id, later[-1].at)

    def select_guest_events(self, until: float) -> list[int]:
        """Return the IDs of the newest `GUEST_EVENTS`, which must not displace those of outages."""
        rows = self._database.execute(_GUEST_EVENTS_SQL, (self._cluster, until, MAX_EVENTS))
        return [event_id for (event_id,) in rows]

    def _find_link_endings(self, after_id: int) -> list[int]:
        """Return the IDs of the events that end the outages of the links still dead at an event."""
        rows = self._database.execute(_NEXT_OF_EACH_LINK_SQL, (self._cluster, after_id))
        return [event_id for event_id, kind in rows if kind != EventKind.LINK_DOWN]

    def _find_end(self, until: float) -> int:
        """Return the ID of the cluster's first event after a time.

        The time alone would also select a much later start whose host booted with a wrong clock.
        """
        last = self._query(_EARLIER_SQL, self._cluster, ABOVE_ALL_EVENT_IDS, 1, until)
        following = self._query(_LATER_SQL, self._cluster, last[0].id if last else 0, 1)
        return following[0].id if following else ABOVE_ALL_EVENT_IDS

    def _find_initial_state(self, rows: list[_Row]) -> Iterator[int]:
        """Yield the IDs of the events that show the state before `rows`, and how it arose."""
        first_id = rows[0].id
        nodes = self._list_nodes(rows)
        yield from self._find_state(nodes, first_id)

        # A crash is dated from the events before the next start.
        turning_points = set(self._find_last(None, EventKind.STARTED, None, first_id))
        for node in nodes:
            turning_points.update(self._find_turning_points(node, first_id))
        for event_id in turning_points:
            context = self._list_earlier(event_id + 1, CONTEXT_EVENTS)
            context += self._list_later(event_id, CONTEXT_EVENTS)
            yield from (row.id for row in context)
            yield from self._find_state(nodes, context[0].id)

    def _find_state(self, nodes: set[int], before_id: int) -> Iterator[int]:
        """Yield the IDs of the last events of each kind before an event."""
        for kind in (EventKind.STARTED, EventKind.STOPPED):
            yield from self._find_last(None, kind, None, before_id)
        yield from self._find_last(self._cluster, EventKind.REMOVED, None, before_id)
        for node in nodes:
            for kind in (*NODE_EVENTS, EventKind.OFF_TOO_LONG):
                yield from self._find_last(self._cluster, kind, node, before_id)

    def _find_turning_points(self, node: int, before_id: int) -> Iterator[int]:
        """Yield the IDs of the events with which a node's lasting problems may have begun."""
        find_last = partial(self._find_last, self._cluster, node=node, before_id=before_id)
        joined_id = max(find_last(EventKind.JOINED), default=0)
        yield from (id_ for id_ in find_last(EventKind.LEFT) if id_ > joined_id)
        rings = find_last(EventKind.CHANGED)
        yield from (id_ for id_, ring in rings.items() if ring.members != ring.configured)
        reports = find_last(EventKind.QUORUM)
        yield from (id_ for id_, report in reports.items() if not report.quorate)
        # An incident that lasts is described by its takeover.
        actions = find_last(EventKind.OPERATOR, limit=CONTEXT_EVENTS)
        yield from [id_ for id_ in actions if actions[id_].action is OperatorAction.RELEASE][:1]

    def _list_nodes(self, rows: list[_Row]) -> set[int]:
        """Return the nodes that have an event in `rows`, and those that were configured before."""
        ids = json.dumps([row.id for row in rows])
        nodes = {node for (node,) in self._database.execute(_NODES_SQL, (ids,))}
        # The arbitrator's events may fill the whole excerpt.
        earlier = self._query(_EARLIER_SQL, self._cluster, rows[0].id, CONTEXT_EVENTS)
        ids = json.dumps([row.id for row in earlier])
        nodes.update(node for (node,) in self._database.execute(_NODES_SQL, (ids,)))
        for node in list(nodes):
            rings = self._find_last(self._cluster, EventKind.CHANGED, node, rows[0].id)
            for details in rings.values():
                nodes.update(details.configured)
        return nodes

    def _find_last(
        self, cluster: str | None, kind: str, node: int | None, before_id: int, limit: int = 1
    ) -> dict[int, event_details.EventDetails]:
        """Return the details of the last events of a kind by ID, newest first."""
        rows = self._database.execute(_LAST_OF_KIND_SQL, (cluster, kind, node, before_id, limit))
        return {event_id: event_details.deserialize(details) for event_id, details in rows}

    def _list_earlier(self, event_id: int, limit: int, until: float = inf) -> list[_Row]:
        return self._query_both(_EARLIER_SQL, event_id, limit, until)[-limit:]

    def _list_later(self, event_id: int, limit: int) -> list[_Row]:
        return self._query_both(_LATER_SQL, event_id, limit, inf)[:limit]

    def _query_both(self, sql: str, event_id: int, limit: int, until: float) -> list[_Row]:
        """Return the cluster's and the arbitrator's rows, oldest first."""
        of_cluster = self._query(sql, self._cluster, event_id, limit, until)
        return sorted(of_cluster + self._query(sql, None, event_id, limit, until))

    def _query(
        self, sql: str, cluster: str | None, event_id: int, limit: int, until: float = inf
    ) -> list[_Row]:
        values = {"cluster": cluster, "id": event_id, "limit": limit, "until": until}
        return [_Row(*row) for row in self._database.execute(sql, values)]
