"""Parse the filter of the event list, and export events."""

from __future__ import annotations

import csv
import io
import json
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from dataclasses import fields

from thirdvote.api.shapes import Event, Level
from thirdvote.core.portable.json_encoding import encode_model
from thirdvote.dashboard.state.store_file import DEFAULT_PAGE_SIZE, EventQuery
from thirdvote.dashboard.web.pages.lists import MAX_QUERY_LENGTH, build_url, parse_int
from thirdvote.dashboard.web.pages.window import parse_until

LEVELS = (Level.INFO, Level.WARNING, Level.ERROR)

# Spreadsheets would evaluate a cell that starts with one of these as a formula.
CSV_FORMULA_PREFIXES = ("=", "+", "-", "@", "\t", "\r")


def parse_event_query(query: Mapping[str, str], limit: int = DEFAULT_PAGE_SIZE) -> EventQuery:
    """Parse the event filter, ignoring invalid values: the URL may have been typed by hand."""
    level = query.get("level", "")
    until = parse_until(query)
    return EventQuery(
        cluster=query.get("cluster") or None,
        node=parse_int(query.get("node", "")),
        until=None if until is None else until.isoformat(),
        level=Level(level) if level in LEVELS else Level.INFO,
        text=query.get("q", "").strip()[:MAX_QUERY_LENGTH],
        before=parse_int(query.get("before", "")),
        limit=limit,
        with_failures=level == Level.WARNING,
        is_cluster_typed=bool(query.get("cluster")),
    )


def events_url(path: str, query: EventQuery, before: int | None = None) -> str:
    """Return the URL that lists the same events, starting below the event ID `before`."""
    level = None if query.level is Level.INFO else query.level
    return build_url(
        path,
        q=query.text,
        cluster=query.cluster,
        node=query.node,
        level=level,
        until=query.until,
        before=before,
    )


async def stream_csv(pages: AsyncIterator[Sequence[Event]]) -> AsyncIterator[str]:
    """Yield the events as CSV with a header row, safe to open in a spreadsheet."""
    names = [field.name for field in fields(Event)]
    yield _format_csv([names])
    async for events in pages:
        yield _format_csv([_csv_cell(getattr(event, name)) for name in names] for event in events)


async def stream_json(pages: AsyncIterator[Sequence[Event]]) -> AsyncIterator[str]:
    """Yield the events as one JSON array, with a line for each."""
    encode = json.JSONEncoder().encode
    separator = "\n"
    yield "["
    async for events in pages:
        if events:
            yield separator + ",\n".join(encode(encode_model(event)) for event in events)
            separator = ",\n"
    yield "\n]\n"


def _format_csv(rows: Iterable[Iterable[str]]) -> str:
    file = io.StringIO()
    csv.writer(file).writerows(rows)
    return file.getvalue()


def _csv_cell(value: object) -> str:
    text = "" if value is None else str(value)
    return f"'{text}" if text.startswith(CSV_FORMULA_PREFIXES) else text
