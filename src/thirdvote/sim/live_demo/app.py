"""Wrap the real dashboard: admit visitors who have the link, and add the demo's bar."""

from __future__ import annotations

import time
from http import HTTPStatus
from importlib.util import find_spec
from pathlib import Path

from jinja2 import StrictUndefined, Template
from markupsafe import Markup
from starlette.requests import Request
from starlette.responses import PlainTextResponse, RedirectResponse, Response
from starlette.routing import Route, Router
from starlette.types import ASGIApp, Receive, Scope, Send

from thirdvote.common.system.formatting import format_iso
from thirdvote.dashboard.access import credentials
from thirdvote.dashboard.context import (
    DashboardContext,
    Principal,
    await_or_default,
    read_form,
    safe_redirect_path,
)
from thirdvote.dashboard.notify.service import send_test
from thirdvote.dashboard.web.actions import FormResult
from thirdvote.dashboard.web.app import make_app
from thirdvote.dashboard.web.auth import OPERATOR_PRINCIPAL_NAME, Authenticator, ClientInfo
from thirdvote.dashboard.web.auth_middleware import SAFE_METHODS, AuthMiddleware
from thirdvote.sim.live_demo.cluster import LiveCluster
from thirdvote.sim.live_demo.endpoint import Endpoint

BAR = Template(
    Path(__file__).with_name("bar.html").read_text("utf-8"),
    autoescape=True,
    undefined=StrictUndefined,
)
STYLE = Path(__file__).with_name("bar.css").read_bytes()

# All other writes are refused. With Settings, a visitor could make us send requests to any host.
ALLOWED_FORMS = ("/act/release", "/act/may-be-off", "/act/test-notifications")

# The Debian package only recommends Apprise.
CAN_NOTIFY = find_spec("apprise") is not None

NO_KEY_TEXT = "Open the link that the demo printed in its terminal. It changes at each start.\n"


class DemoAuthenticator(Authenticator):
    """Needs no login, because `DemoApp` has already checked the key."""

    def authenticate(self, scope: Scope, client: ClientInfo) -> Principal:
        return Principal(
            OPERATOR_PRINCIPAL_NAME,
            client.formatted_address,
            may_read=True,
            may_act=True,
            is_demo_visitor=True,
        )


class DemoApp:
    """The demo's ASGI application. Its own routes get the same origin check as the others."""

    def __init__(self, context: DashboardContext, cluster: LiveCluster, endpoint: Endpoint) -> None:
        self._context = context
        self._cluster = cluster
        self._endpoint = endpoint
        # Browsers send a host's cookies to all of its ports.
        self._cookie_name = f"thirdvote-demo-{endpoint.port}"
        # The dashboard displays the results of forms only in a session.
        self._session = credentials.Session("", "", "", 0.0, 0.0)
        self._notification: dict[str, str] = {}
        authenticator = DemoAuthenticator(context)
        self._dashboard = make_app(context, authenticator)
        routes = [
            Route("/demo/bar.css", lambda _: Response(STYLE, media_type="text/css")),
            Route("/demo/act", self._handle_action, methods=["POST"]),
            Route(endpoint.inbox_path, self._handle_notification, methods=["POST"]),
            Route(endpoint.inbox_path, lambda _: PlainTextResponse("OK")),
            Route("/{other:path}", self._refuse, methods=["POST"]),
        ]
        self._demo = AuthMiddleware(Router(routes, redirect_slashes=False), authenticator)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        app = self._select_app(Request(scope))
        scope["state"] = {"session": self._session, "render_top": self._render_bar}
        await app(scope, receive, send)

    async def test_notifications(self) -> None:
        """Deliver a test message, without which the cluster is not ready for a failure."""
        if CAN_NOTIFY:
            await await_or_default(send_test(self._context), ())
            # The visitor has not caused this message.
            self._notification = {}

    def _select_app(self, request: Request) -> ASGIApp:
        """Return what answers the request. Without the key, it never reaches a route."""
        key = self._endpoint.key
        path = request.scope["path"]
        if credentials.secrets_match(self._endpoint.inbox_path, path):
            return self._demo
        if credentials.secrets_match(key, request.query_params.get("key", "")):
            response = RedirectResponse("/", HTTPStatus.SEE_OTHER)
            response.set_cookie(self._cookie_name, key, httponly=True, samesite="lax")
            return response
        if not credentials.secrets_match(key, request.cookies.get(self._cookie_name, "")):
            return PlainTextResponse(NO_KEY_TEXT, HTTPStatus.UNAUTHORIZED)
        is_allowed = request.method in SAFE_METHODS or path in ALLOWED_FORMS
        return self._dashboard if is_allowed and not path.startswith("/demo/") else self._demo

    def _render_bar(self, url: str, nav_path: str) -> Markup:
        html = BAR.render(
            url=url,
            nav_path=nav_path,
            suggestion=self._cluster.suggest_next_step(),
            actions=self._cluster.list_actions(),
            notification=self._notification,
            can_notify=CAN_NOTIFY,
            delay_s=self._context.settings.notify_delay_s,
        )
        return Markup(html)  # noqa: S704

    async def _handle_action(self, request: Request) -> Response:
        form = await read_form(request)
        await self._cluster.act(form.get("subject", ""), form.get("label", ""))
        return RedirectResponse(safe_redirect_path(form.get("next", "/")), HTTPStatus.SEE_OTHER)

    async def _handle_notification(self, request: Request) -> Response:
        form = await read_form(request)
        self._notification = {
            "title": form.get("title", ""),
            "text": form.get("message", ""),
            "at": format_iso(time.time()),
        }
        return Response()

    async def _refuse(self, request: Request) -> Response:
        if request.scope["path"].startswith("/api/"):
            return PlainTextResponse("the demo's API is read-only\n", HTTPStatus.FORBIDDEN)
        self._session.notices = [FormResult("this is not possible in the demo", failed=True)]
        next_path = (await read_form(request)).get("next", "/settings")
        return RedirectResponse(safe_redirect_path(next_path), HTTPStatus.SEE_OTHER)
