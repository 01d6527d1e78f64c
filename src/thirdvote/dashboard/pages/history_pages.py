"""Serve the list of events and its downloads."""

from __future__ import annotations

import json
from functools import partial

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from thirdvote.api.codec import to_json
from thirdvote.api.shapes import EventPage
from thirdvote.dashboard.context import (
    DashboardContext,
)
from thirdvote.dashboard.pages import (
    event_list,
    rendering,
    text,
)
from thirdvote.dashboard.store_file import MAX_PAGE_SIZE
from thirdvote.errors import UserError

# The number of cluster names that the event filter offers for completion.
MAX_SUGGESTIONS = 1_000

HISTORY_UNREADABLE_TEXT = "the history cannot be read. The arbitrator's log says why"


class HistoryPages:
    """The request handlers for the history."""

    def __init__(self, context: DashboardContext) -> None:
        self._context = context
        self._render = partial(rendering.render_page, context.live_state)

    def routes(self) -> list[Route]:
        return [
            Route("/events", self.show_events),
            Route("/events.csv", self.download_events),
            Route("/events.json", self.download_events),
        ]

    async def show_events(self, request: Request) -> Response:
        query = event_list.parse_event_query(request.query_params)
        problem = ""
        try:
            page = await self._context.history.events(query)
        except UserError:
            page = EventPage(events=(), gaps=(), older=None)
            problem = HISTORY_UNREADABLE_TEXT
        names = [
            name for name in self._context.live_state.clusters if len(name) <= text.MAX_NAME_LENGTH
        ]
        return self._render(
            request,
            "events.html",
            "/events",
            query=query,
            page=page,
            problem=problem,
            clusters=names[:MAX_SUGGESTIONS],
            newest_url=event_list.events_url("/events", query),
            older_url=event_list.events_url("/events", query, page.older),
            csv_url=event_list.events_url("/events.csv", query, query.before),
            json_url=event_list.events_url("/events.json", query, query.before),
        )

    async def download_events(self, request: Request) -> Response:
        query = event_list.parse_event_query(request.query_params, MAX_PAGE_SIZE)
        try:
            page = await self._context.history.events(query)
        except UserError:
            return Response(f"{HISTORY_UNREADABLE_TEXT}\n", 503, media_type="text/plain")
        if request.url.path.endswith(".csv"):
            return Response(event_list.as_csv(page.events), media_type="text/csv")
        return Response(json.dumps(to_json(page.events), indent=1), media_type="application/json")
