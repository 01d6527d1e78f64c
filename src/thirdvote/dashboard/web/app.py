"""Assemble the dashboard's ASGI application from its routes and middleware."""

from __future__ import annotations

import asyncio

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route, Router
from starlette.types import ASGIApp

from thirdvote.dashboard.context import DashboardContext
from thirdvote.dashboard.web import actions, api
from thirdvote.dashboard.web.auth import Authenticator
from thirdvote.dashboard.web.auth_middleware import AuthMiddleware, HostCheckMiddleware
from thirdvote.dashboard.web.badge import badge_route
from thirdvote.dashboard.web.login import login_routes
from thirdvote.dashboard.web.pages import routes as pages
from thirdvote.dashboard.web.pages.manual import manual_routes
from thirdvote.dashboard.web.path_prefix import mount_at_prefix
from thirdvote.dashboard.web.read_link import read_link_route
from thirdvote.dashboard.web.settings_page import settings_routes


def make_app(context: DashboardContext, authenticator: Authenticator | None = None) -> ASGIApp:
    """Build the application: the full dashboard, or the reduced one of a standby."""
    authenticator = authenticator or Authenticator(context)
    if context.settings.stands_by:
        # Imported here to save memory on an arbitrator that is not a standby.
        from thirdvote.dashboard.web.standby_page import StandbyApp

        standby = HostCheckMiddleware(StandbyApp(context.live_state), authenticator)
        return mount_at_prefix(context.settings.dashboard_url, standby)

    routes = [
        *health_routes(context),
        metrics_route(context),
        *login_routes(context, authenticator),
        read_link_route(context, authenticator),
        badge_route(context.live_state, authenticator),
        *api.routes(context),
        *actions.form_routes(context),
        *settings_routes(context),
        *manual_routes(),
        *pages.routes(context),
    ]
    # A trailing-slash redirect would be built from the untrusted Host header.
    router = Router(routes, redirect_slashes=False)
    return mount_at_prefix(context.settings.dashboard_url, AuthMiddleware(router, authenticator))


def health_routes(context: DashboardContext) -> list[Route]:
    """Return the health checks for supervisors and load balancers.

    `/healthz` succeeds while this process runs. `/readyz` also requires that the arbitrator
    responds and can write its ledger, which a safe failover depends on. On a standby, `StandbyApp`
    answers instead, and `/readyz` fails.
    """

    async def alive(request: Request) -> Response:
        return PlainTextResponse("ok\n")

    async def ready(request: Request) -> Response:
        if reason := context.live_state.not_ready_reason:
            return PlainTextResponse(f"{reason}\n", 503)
        return PlainTextResponse("ok\n")

    return [Route("/healthz", alive), Route("/readyz", ready)]


def metrics_route(context: DashboardContext) -> Route:
    """Return the `/metrics` route, which serves one scrape at a time."""
    scrape_lock = asyncio.Lock()

    async def metrics(request: Request) -> Response:
        # Imported on the first scrape, because prometheus_client takes 2 MB.
        from thirdvote.dashboard.web.metrics import handle_scrape

        async with scrape_lock:
            return await handle_scrape(context, request)

    return Route("/metrics", metrics)
