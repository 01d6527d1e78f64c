"""Handle the form on the Settings page that replaces the read-only link."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from http import HTTPStatus

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

from thirdvote.dashboard.access.credentials import create_read_token
from thirdvote.dashboard.context import DashboardContext, get_principal, get_session
from thirdvote.dashboard.web.actions import FormResult, audit
from thirdvote.dashboard.web.auth import Authenticator
from thirdvote.dashboard.web.pages.rendering import render_public
from thirdvote.errors import UserError


def read_link_route(context: DashboardContext, authenticator: Authenticator) -> Route:
    """Return the route of the form."""

    async def replace_link(request: Request) -> Response:
        session = get_session(request)
        # The middleware also admits the API's write token, which must not lock out the readers.
        if session is None:
            return render_public(
                "refused.html",
                HTTPStatus.FORBIDDEN,
                message="replacing the read-only link requires a login",
                hint="log in to the dashboard",
            )

        response = RedirectResponse("/settings", HTTPStatus.SEE_OTHER)
        try:
            async with audit(context.report, get_principal(request), "replace the read-only link"):
                await asyncio.to_thread(create_read_token, context.data)
        except UserError as error:
            text = f"the link was not replaced: {error}"
            session.notices.append(FormResult(text, hint=error.hint or "", failed=True))
            return response

        # The new token has invalidated all read cookies. The session works without one.
        with suppress(UserError):
            authenticator.replace_read_cookie(request, response, session.password_id)
        hint = "give the new link or its token to everyone who used the old one, and to Prometheus"
        session.notices.append(FormResult("the read-only link is replaced", hint=hint))
        return response

    return Route("/replace-link", replace_link, methods=["POST"])
