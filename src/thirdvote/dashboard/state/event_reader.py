"""Copy the arbitrator's events into the dashboard's history."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from thirdvote.api.codec import from_json
from thirdvote.api.shapes import Event, Status
from thirdvote.common.system.formatting import format_iso_ms
from thirdvote.core.model.events import EventKind
from thirdvote.dashboard.state.arbitrator_client import ArbitratorClient, ControlRequestError
from thirdvote.dashboard.state.store import Store, parse_events, to_api_events
from thirdvote.dashboard.state.store_file import HistoryGap, ReadCursor, parse_timestamp
from thirdvote.errors import UserError

# The delay between a live event and reading the history, so that a burst causes only one read.
DEBOUNCE_S = 0.1

HISTORY_PAGE_SIZE = 1_000

# The limit for live events that wait to be stored. They take about 10 MB.
MAX_QUEUED_EVENTS = 10_000

# Events that are older than this when they are read are stored, but not published to the event
# stream and the counters.
MAX_NOTIFY_EVENT_AGE_S = 600.0

# An ID jump of this size means that the arbitrator started a new history. The first ID of a history
# is the time in milliseconds, and this is seven weeks.
HISTORY_RESET_ID_GAP = 1 << 32

EVENTS_DROPPED_TEXT = (
    "the arbitrator's history dropped {} events before the dashboard could read them"
)
HISTORY_RESET_TEXT = "the arbitrator's history was deleted or damaged, and a new one was started"
NO_HISTORY_TEXT = "the arbitrator keeps no history, and the dashboard was not running"
QUEUE_FULL_TEXT = "events arrived faster than the dashboard could store them"


class EventReader:
    """Stores the arbitrator's events once and in order, even if either process is killed.

    The subscription normally serves only as a wake-up signal. The events themselves are read from
    the arbitrator's own history, starting after the stored cursor. A dashboard that was stopped or
    slow therefore catches up on everything that is still there, and records the rest as a gap. If
    the arbitrator has no working history, the subscription's *live events* are stored instead.

    `on_event` is called for each event after the attempt to store it, even if that failed, unless
    the event is older than `MAX_NOTIFY_EVENT_AGE_S`. While the cursor cannot be loaded, it gets the
    live events directly, so it may see those twice. `on_cluster_changed` is called with a cluster's
    name as soon as a live event mentions it, or with None if the event changes all clusters.
    Neither callback may raise.
    """

    def __init__(
        self,
        arbitrator: ArbitratorClient,
        store: Store,
        on_event: Callable[[Event], object],
        on_cluster_changed: Callable[[str | None], object],
    ) -> None:
        self._arbitrator = arbitrator
        self._store = store
        self._on_event = on_event
        self._on_cluster_changed = on_cluster_changed
        self._live_events: list[Mapping[str, Any]] = []
        # The time of the first live event that did not fit, until a read has dealt with it.
        self._dropped_since: float | None = None
        self._has_unread = asyncio.Event()
        # Whether live events may have been missed since the last successful read.
        self._was_interrupted = True
        # Whether the subscription is working, and everything that it has signalled has been read.
        self._is_up_to_date = False
        # The last event that was read, and the time up to which no event is missing. None until it
        # is loaded, and after that if the store has no cursor yet.
        self._cursor: ReadCursor | None = None
        self._is_cursor_loaded = False

    def known_until(self) -> float | None:
        """Return the current time if all events have been read, and None otherwise."""
        return time.time() if self._is_up_to_date else None

    async def listen(self) -> None:
        """Collect live events until the connection is lost, which raises `UserError`."""
        try:
            async for event in self._arbitrator.subscribe({"level": "info"}, self._on_subscribed):
                # A full queue must not end the subscription, because alerts depend on it.
                if len(self._live_events) < MAX_QUEUED_EVENTS:
                    self._live_events.append(event)
                elif self._dropped_since is None:
                    self._dropped_since = parse_timestamp(event.get("time"), time.time())
                self._wake_reader()
                if "cluster" in event or event.get("event") == EventKind.TURN:
                    self._on_cluster_changed(event.get("cluster"))
        finally:
            self._is_up_to_date = False

    def _on_subscribed(self) -> None:
        self._was_interrupted = True
        self._wake_reader()

    def _wake_reader(self) -> None:
        self._is_up_to_date = False
        self._has_unread.set()

    async def read(self) -> None:
        """Store new events whenever `listen` signals them.

        Raises:
            UserError: If the arbitrator does not respond, or the stored cursor cannot be read.
        """
        while True:
            await self._has_unread.wait()
            await asyncio.sleep(DEBOUNCE_S)
            if not self._is_cursor_loaded:
                await self._load_cursor()
            await self._read_once()

    async def _load_cursor(self) -> None:
        """Load the read cursor from the store.

        Raises:
            UserError: If it cannot be read, for example because another program has locked the
                file. Starting anywhere else would duplicate or skip events.
        """
        try:
            self._cursor = await self._store.read_cursor()
        except UserError:
            # Publish the live events anyway. They are published again when they are stored.
            live_events = self._live_events
            self._live_events = []
            now = time.time()
            for event in to_api_events(parse_events(live_events, now), int(now * 1_000)):
                self._on_event(event)
            raise
        self._is_cursor_loaded = True

    async def _read_once(self) -> None:
        self._has_unread.clear()
        # The events stay in the queue until the read succeeds, so they count towards its limit.
        live_events = self._live_events.copy()
        dropped_since = self._dropped_since
        self._dropped_since = None
        was_interrupted = self._was_interrupted
        self._was_interrupted = False
        try:
            has_read = await self._read_history(was_interrupted)
            # If a working history has nothing new, an earlier pass has already read these events.
            if not has_read and not await self._is_history_working():
                await self._store_live_events(live_events, was_interrupted, dropped_since)
        except BaseException:
            # Restore the state for the next attempt.
            self._dropped_since = dropped_since or self._dropped_since
            self._was_interrupted = True
            self._has_unread.set()
            raise
        del self._live_events[: len(live_events)]
        self._is_up_to_date = not self._has_unread.is_set()

    async def _read_history(self, was_interrupted: bool) -> bool:
        """Store the new events from the arbitrator's history, and return whether it had any."""
        has_read = False
        try:
            if was_interrupted:
                await self._rewind_if_history_was_reset()
            while True:
                last_id = None if self._cursor is None else self._cursor.after
                events = await self._fetch_events(after=last_id or 0)
                is_last_page = len(events) < HISTORY_PAGE_SIZE
                if events:
                    has_read = True
                    await self._store_page(events, is_last_page=is_last_page)
                if is_last_page:
                    return has_read
        except ControlRequestError:
            if await self._is_history_working():
                # The history is only busy. Retry, or these events would wait for the next one.
                raise
            return has_read

    async def _store_page(self, events: Sequence[Mapping[str, Any]], *, is_last_page: bool) -> None:
        """Store a non-empty page of the arbitrator's history, and move the cursor past it."""
        now = time.time()
        # While more pages follow, the events are complete only up to the end of this one.
        known_until = now if is_last_page else parse_timestamp(events[-1]["time"], now)
        gaps = find_gaps(events, self._cursor)
        await self._store_and_publish(events, gaps, ReadCursor(events[-1]["id"], known_until))

    async def _rewind_if_history_was_reset(self) -> None:
        """Move the cursor back if it is ahead of the arbitrator's newest event.

        That means a different history: an older file, or a new one after the clock was set back.
        """
        cursor = self._cursor
        newest = await self._fetch_events(limit=1)
        if cursor is None or cursor.after is None or not newest:
            return
        if newest[0]["id"] >= cursor.after:
            return
        now = time.time()
        unread = await self._fetch_events(after=0, since=format_iso_ms(cursor.known_until))
        last_id = (unread or newest)[-1]["id"]
        gap = HistoryGap(cursor.known_until, now, HISTORY_RESET_TEXT)
        await self._store_and_publish(unread, [gap], ReadCursor(last_id, now))

    async def _store_live_events(
        self,
        live_events: Sequence[Mapping[str, Any]],
        was_interrupted: bool,
        dropped_since: float | None,
    ) -> None:
        cursor = self._cursor
        now = time.time()
        gaps = []
        if was_interrupted and cursor is not None:
            gaps.append(HistoryGap(cursor.known_until, now, NO_HISTORY_TEXT))
        if dropped_since is not None:
            gaps.append(HistoryGap(dropped_since, now, QUEUE_FULL_TEXT))
        last_id = None if cursor is None else cursor.after
        await self._store_and_publish(live_events, gaps, ReadCursor(last_id, now))

    async def _store_and_publish(
        self, events: Sequence[Mapping[str, Any]], gaps: Sequence[HistoryGap], cursor: ReadCursor
    ) -> None:
        self._cursor = cursor
        now = time.time()
        for event in await self._store.add(events, gaps, cursor):
            if parse_timestamp(event.time, now) >= now - MAX_NOTIFY_EVENT_AGE_S:
                self._on_event(event)

    async def _fetch_events(self, **filters: Any) -> list[dict[str, Any]]:
        request = {"command": "history", "limit": HISTORY_PAGE_SIZE, **filters}
        response = await self._arbitrator.request(request)
        events: list[dict[str, Any]] = response["events"]
        return events

    async def _is_history_working(self) -> bool:
        history = from_json(Status, await self._arbitrator.status()).history
        return history.kept and history.problem is None


def find_gaps(events: Sequence[Mapping[str, Any]], cursor: ReadCursor | None) -> list[HistoryGap]:
    """Return one gap that spans all IDs skipped between `cursor` and the last event, if any.

    The arbitrator numbers its events consecutively, so a skipped ID is an event that it no longer
    has. If the cursor is at 10 and the events are 14, 15 and 17, four are missing, and the gap
    lasts from the cursor's time to that of event 17.
    """
    if cursor is None or cursor.after is None:
        previous_id = events[0]["id"] - 1
        previous_at = 0.0
    else:
        previous_id = cursor.after
        previous_at = cursor.known_until

    since = None
    until = 0.0
    skipped_count = 0
    for event in events:
        at = parse_timestamp(event["time"], previous_at)
        if event["id"] != previous_id + 1:
            if since is None:
                since = previous_at
            until = at
            skipped_count += event["id"] - previous_id - 1
        previous_id = event["id"]
        previous_at = at
    if since is None:
        return []

    if skipped_count >= HISTORY_RESET_ID_GAP:
        reason = HISTORY_RESET_TEXT
    else:
        reason = EVENTS_DROPPED_TEXT.format(skipped_count)
    return [HistoryGap(min(since, until), until, reason)]
