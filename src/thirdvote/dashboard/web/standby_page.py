"""The dashboard of a standby arbitrator.

When several arbitrators form a group, only the leader serves clusters. A standby's dashboard is
read-only, needs no login, and refers visitors to the leader.
"""

from __future__ import annotations

from http import HTTPStatus

from starlette.responses import PlainTextResponse, Response
from starlette.types import Receive, Scope, Send

from thirdvote.api.group import ArbitratorState, Group
from thirdvote.common.system.formatting import format_datetime
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.dashboard.state.live_state import LiveState
from thirdvote.dashboard.web import badge
from thirdvote.dashboard.web.api import problem_response
from thirdvote.dashboard.web.auth_middleware import (
    BADGE_PREFIX,
    STATIC_PREFIX,
    with_security_headers,
)
from thirdvote.dashboard.web.pages.manual import is_manual_path, manual_response
from thirdvote.dashboard.web.pages.rendering import render_public, static_response
from thirdvote.explain.phrases.leader import describe_leader

STANDBY_STATUS = HTTPStatus.SERVICE_UNAVAILABLE


class StandbyApp:
    """The ASGI application that replaces the dashboard on a standby."""

    def __init__(self, state: LiveState) -> None:
        self._state = state

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        response = await self._response(scope)
        if response.status_code == STANDBY_STATUS:
            response.headers["Retry-After"] = "5"
        await response(scope, receive, with_security_headers(send))

    async def _response(self, scope: Scope) -> Response:
        path = scope["path"]
        group = self._state.group
        if (server_error := scope.get("refused")) is not None:
            return PlainTextResponse(f"{server_error}\n", server_error.status)
        if path == "/healthz":
            return PlainTextResponse("ok\n")
        if path == "/readyz":
            return PlainTextResponse("this arbitrator is a standby\n", STANDBY_STATUS)
        if path.startswith(STATIC_PREFIX):
            return static_response(path.removeprefix(STATIC_PREFIX))
        if is_manual_path(path):
            return await manual_response(scope)
        if path.startswith(BADGE_PREFIX):
            return _badge_response(group)
        if path == "/metrics":
            return _metrics_response(group)
        if path.startswith("/api/"):
            return _api_response(group)
        return _html_response(scope, group)


def _html_response(scope: Scope, group: Group | None) -> Response:
    """Render a page that links to the same path on the leader's dashboard."""
    target = scope["raw_path"].decode("latin-1")
    if scope["query_string"]:
        target += "?" + scope["query_string"].decode("latin-1")
    # Without a leading slash, the target could extend the leader's host name.
    if not target.startswith("/"):
        target = "/"
    name, url = _find_leader(group)
    link = url.rstrip("/") + target if url else ""
    return render_public(
        "standby.html", STANDBY_STATUS, summary=_describe_leadership(group), name=name, address=link
    )


def _badge_response(group: Group | None) -> Response:
    name, _ = _find_leader(group)
    text = f"{name} leads" if name else "the arbitrators have no leader"
    return badge.svg_response(badge.draw("this arbitrator is a standby", text, None))


def _find_leader(group: Group | None) -> tuple[str, str]:
    """Return the leader's name and dashboard URL. Either is "" if it is not known."""
    if group is None:
        return "", ""
    urls = (member.page or "" for member in group.members if member.state == ArbitratorState.LEADS)
    return group.leader or "", next(urls, "")


def _describe_leadership(group: Group | None) -> str:
    if group is None:
        return "the current leader is not known"
    return describe_leader(to_json(group), format_datetime)


def _api_response(group: Group | None) -> Response:
    name, url = _find_leader(group)
    location = f" at {url}" if url else ""
    hint = f"ask {name}{location}" if name else "try again in a few seconds"
    return problem_response(
        STANDBY_STATUS, f"this arbitrator is a standby: {_describe_leadership(group)}", hint
    )


def _metrics_response(group: Group | None) -> Response:
    # Imported on the first scrape, because prometheus_client takes 2 MB.
    from thirdvote.dashboard.web.metrics import standby_response

    if group is None:
        return PlainTextResponse("the arbitrator does not answer\n", STANDBY_STATUS)
    return standby_response(group)
