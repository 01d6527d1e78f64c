"""Serve the History page, the list of events, and its downloads."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import lru_cache, partial
from typing import Any
from urllib.parse import unquote

from markupsafe import Markup
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route

from thirdvote.api.shapes import Event, EventPage
from thirdvote.common.system.formatting import format_iso_ms
from thirdvote.dashboard.context import DashboardContext, await_or_default
from thirdvote.dashboard.names import (
    MAX_NAME_LENGTH,
    cluster_key,
    resolve_cluster_key,
    truncate,
)
from thirdvote.dashboard.state.store_file import MAX_PAGE_SIZE, EventQuery
from thirdvote.dashboard.web.pages import event_list, rendering
from thirdvote.dashboard.web.pages.history import HistoryLoader
from thirdvote.dashboard.web.pages.lists import build_url
from thirdvote.dashboard.web.pages.window import WINDOW_LABELS
from thirdvote.errors import UserError

# The number of cluster names that the event filter offers for completion.
MAX_SUGGESTIONS = 1_000

# The History page lists the newest incidents and events, and links to the older ones.
MAX_LISTED_INCIDENTS = 50
MAX_LISTED_EVENTS = 20

# A longer cluster name could exceed the limit for a URL, so its links list all events.
MAX_LINKED_NAME_LENGTH = 1_000

HISTORY_UNREADABLE_TEXT = "the history cannot be read. The arbitrator's log says why"


class HistoryPages:
    """The request handlers for the history."""

    def __init__(self, context: DashboardContext, histories: HistoryLoader) -> None:
        self._histories = histories
        self._context = context
        self._render = partial(rendering.render_page, context)

    def routes(self) -> list[Route]:
        return [
            Route("/history", self.show_history),
            Route("/events", self.show_events),
            Route("/events.csv", self.download_events),
            Route("/events.json", self.download_events),
        ]

    async def show_history(self, request: Request) -> Response:
        views = self._context.live_state.all_clusters
        if not views:
            return await self.show_events(request)
        key = request.query_params.get("cluster")
        name = resolve_cluster_key(key, views) if key else next(iter(views))
        if name is None:
            return await self._show_unlisted(request, key or "")

        history = await self._histories.load(views[name], request.query_params)
        window = history.window
        until = None if window.is_now else window.until.isoformat()
        earlier = window.until - timedelta(hours=window.hours)
        later = window.until + timedelta(hours=window.hours)
        cluster = unquote(cluster_key(name))
        url = partial(build_url, "/history", cluster=cluster, hours=window.hours, until=until)
        more_url = None
        if len(history.incidents) > MAX_LISTED_INCIDENTS:
            more_url = url(until=format_iso_ms(history.incidents[MAX_LISTED_INCIDENTS].began + 1))
        query = EventQuery(name, until=until, limit=MAX_LISTED_EVENTS)
        return self._render(
            request,
            "history.html",
            "/history",
            history=history,
            rows=history.build_rows(MAX_LISTED_INCIDENTS),
            options=_format_options(tuple(views), name) if len(views) > 1 else "",
            periods=[(hours, label, url(hours=hours)) for hours, label in WINDOW_LABELS.items()],
            earlier_url=url(until=earlier.isoformat()),
            rest_url=url(until=window.since.isoformat()),
            later_url=url(until=later.isoformat()),
            now_url=url(until=None),
            more_url=more_url,
            **await self._load_event_log(query),
        )

    async def _show_unlisted(self, request: Request, cluster: str) -> Response:
        """Show the event log of a cluster that was removed from the list, if it has any events."""
        page = await await_or_default(self._context.history.events(EventQuery(cluster)), None)
        if page is not None and page.events:
            return await self.show_events(request)
        return self._render(request, "missing.html", "/history", 404, resource="cluster")

    async def show_events(self, request: Request) -> Response:
        query = event_list.parse_event_query(request.query_params)
        names = [name for name in self._context.live_state.clusters if len(name) <= MAX_NAME_LENGTH]
        return self._render(
            request,
            "events.html",
            "/history",
            clusters=names[:MAX_SUGGESTIONS],
            **await self._load_event_log(query),
        )

    async def _load_event_log(self, query: EventQuery) -> dict[str, Any]:
        """Return the variables of `event_log.html`. `page` is None if it cannot be read."""
        page = await await_or_default(self._context.history.events(query), None)
        if len(query.cluster or "") > MAX_LINKED_NAME_LENGTH:
            query = replace(query, cluster=None)
        return {
            "query": query,
            "page": page,
            "newest_url": event_list.events_url("/events", query),
            "older_url": event_list.events_url("/events", query, page.older if page else None),
            "all_times_url": event_list.events_url("/events", replace(query, until=None)),
            "csv_url": event_list.events_url("/events.csv", query),
            "json_url": event_list.events_url("/events.json", query),
        }

    async def download_events(self, request: Request) -> Response:
        query = event_list.parse_event_query(request.query_params, MAX_PAGE_SIZE)
        try:
            page = await self._context.history.events(query)
        except UserError:
            return Response(f"{HISTORY_UNREADABLE_TEXT}\n", 503, media_type="text/plain")
        pages = self._read_pages(query, page)
        if request.url.path.endswith(".csv"):
            return StreamingResponse(event_list.stream_csv(pages), media_type="text/csv")
        return StreamingResponse(event_list.stream_json(pages), media_type="application/json")

    async def _read_pages(
        self, query: EventQuery, page: EventPage
    ) -> AsyncIterator[Sequence[Event]]:
        """Yield the events of `page` and of all older pages.

        An error aborts the response, so that a client does not take a part for the whole.
        """
        yield page.events
        while page.older is not None:
            page = await self._context.history.events(replace(query, before=page.older))
            yield page.events


@lru_cache(maxsize=1)
def _format_options(clusters: tuple[str, ...], selected: str) -> Markup:
    """Return the cluster selector's options. A thousand take longer than the rest of the page."""
    return Markup().join(
        Markup('<option value="{}"{}>{}</option>').format(
            unquote(cluster_key(name)),
            " selected" if name == selected else "",
            truncate(name),
        )
        for name in clusters
    )
