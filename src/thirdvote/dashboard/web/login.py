"""Handle login, logout, and setting or changing the password.

The first password needs either the setup link that `thirdvote dashboard` prints, or the setup code
from the log. While the arbitrator is unused, the login page asks for that code.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Any
from urllib.parse import urlencode

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

from thirdvote.common.system.deployment import find_log_hint, run_command_hint
from thirdvote.common.system.rate_limit import RateLimiter, get_source_key
from thirdvote.core.settings.options import MIN_SECRET_LENGTH, InvalidPasswordError, parse_secret
from thirdvote.core.settings.text import explain_untypable
from thirdvote.dashboard.access.cookies import READ_COOKIE, SESSION_COOKIE
from thirdvote.dashboard.access.credentials import SETUP_PATH, set_password
from thirdvote.dashboard.access.login_address import record_login_origin
from thirdvote.dashboard.context import (
    DashboardContext,
    get_principal,
    get_session,
    read_form,
    safe_redirect_path,
)
from thirdvote.dashboard.owner_time import record_login_zone
from thirdvote.dashboard.web.actions import FormResult, audit
from thirdvote.dashboard.web.auth import OPERATOR_PRINCIPAL_NAME, Authenticator, get_client
from thirdvote.dashboard.web.pages.rendering import render_public
from thirdvote.dashboard.web.setup_code import SetupCode
from thirdvote.errors import UserError
from thirdvote.explain.phrases import password_reset

LOGIN_PATH = "/login"
LOGOUT_PATH = "/logout"
CHANGE_PASSWORD_PATH = "/change-password"

# Pages that do not require read access.
PUBLIC_PATHS = frozenset({LOGIN_PATH, SETUP_PATH})

# Where the browser goes after the first password is set: connecting a cluster is the next step.
ENROLL_PATH = "/enrol"

# Failed login attempts per address: five at once, then one a minute.
AUTH_BURST = 5
AUTH_RATE_PER_S = 1 / 60

# Failed attempts from all addresses together, set so that a few addresses cannot exhaust them.
# Clients that already have read access are counted separately.
GLOBAL_AUTH_BURST = 100
GLOBAL_AUTH_RATE_PER_S = 1 / 10

MAX_PASSWORD_LENGTH = 1_000

# Explanations for a redirect to the login page, keyed by query parameter.
LOGIN_REASONS = {
    "old": (
        "this link is no longer valid. For the current link, "
        "run `thirdvote dashboard` on the arbitrator's host"
    ),
    "used": "the link for the first password was used, or is older than an hour",
    "ended": "nothing was changed, because you are no longer logged in. Log in, and try again",
    "cookie": (
        "you are not logged in, because the login cookie did not come back from your browser. "
        "Allow cookies for this site, and try again. "
        "If you use a reverse proxy, open it over HTTPS, and check that it forwards cookies"
    ),
}

_NOT_SAVED_TEXT = "the password cannot be saved. The arbitrator's log says why"


class _RateLimitedError(UserError):
    """The sender has no attempt left, so their secret was not checked."""


class LoginViews:
    """The request handlers for login, logout, and setting or changing the password."""

    def __init__(self, context: DashboardContext, authenticator: Authenticator) -> None:
        self._context = context
        self._data = context.data
        self._report = context.report
        self._has_password_file = bool(context.settings.dashboard_password_file)
        self._auth = authenticator
        self._setup_code = SetupCode(context, authenticator.credentials, authenticator.now)
        self._address_limiter = RateLimiter(AUTH_BURST, AUTH_RATE_PER_S)
        self._global_limiter = RateLimiter(GLOBAL_AUTH_BURST, GLOBAL_AUTH_RATE_PER_S)
        # Hashing a password takes 12 MiB, so only one is hashed at a time.
        self._hash_lock = asyncio.Lock()

    async def show_login(self, request: Request) -> Response:
        next_path = safe_redirect_path(request.query_params.get("next", "/"))
        principal = get_principal(request)
        needs_only_reading = request.query_params.get("cookie") == READ_COOKIE
        if principal.may_act or (needs_only_reading and principal.may_read):
            return RedirectResponse(next_path, HTTPStatus.SEE_OTHER)
        messages = (text for key, text in LOGIN_REASONS.items() if key in request.query_params)
        message = next(messages, "")
        if await self._setup_code.is_available():
            return await self._setup_code_page(request, next_path, message)
        return self._login_page(request, next_path, message)

    async def log_in(self, request: Request) -> Response:
        fields = await read_form(request)
        if "code" in fields:
            return await self._redeem_setup_code(request, fields)

        next_path = safe_redirect_path(fields.get("next", "/"))
        principal = get_principal(request)
        password = fields.get("password", "")[:MAX_PASSWORD_LENGTH]
        try:
            async with self._hash_lock:
                password_id = self._auth.credentials.password_id
                is_correct = await self._check_password(request, password)
        except _RateLimitedError as error:
            status = HTTPStatus.TOO_MANY_REQUESTS
            return _with_retry_after(self._login_page(request, next_path, str(error), status))
        except UserError as error:
            self._auth.warn_once("nobody can log in to the dashboard", error)
            message = "the password cannot be checked. The arbitrator's log says why"
            return self._login_page(request, next_path, message, HTTPStatus.SERVICE_UNAVAILABLE)

        if not is_correct:
            self._report.warning(
                "a login to the dashboard was refused: wrong password", address=principal.address
            )
            message = f"wrong password{explain_untypable(password)}"
            return self._login_page(request, next_path, message, HTTPStatus.FORBIDDEN)
        return await self._start_session(request, next_path, password_id)

    async def show_setup_link(self, request: Request) -> Response:
        """Show the form to which the setup link leads.

        This does not use up the setup link, because chat apps and mail scanners open links.
        """
        return self._setup_link_page(request.query_params.get("key", ""))

    async def redeem_setup_link(self, request: Request) -> Response:
        fields = await read_form(request)
        secret = fields.get("key", "")
        password = fields.get("password", "")
        if message := _find_password_error(fields):
            return self._setup_link_page(secret, message, HTTPStatus.BAD_REQUEST)

        credentials = self._auth.credentials
        try:
            # The lock also ensures that only the first of two concurrent submissions succeeds.
            async with self._hash_lock:
                was_set = await asyncio.to_thread(
                    credentials.set_first_password, secret, password, time.time()
                )
                password_id = credentials.password_id
        except UserError as error:
            self._auth.warn_once("the dashboard password cannot be set", error)
            return self._setup_link_page(secret, _NOT_SAVED_TEXT, HTTPStatus.SERVICE_UNAVAILABLE)
        if not was_set:
            # The link is not valid, so this redirects to the login page.
            return self._setup_link_page(secret)
        return await self._start_first_session(request, password_id)

    async def change_password(self, request: Request) -> Response:
        """Handle the form on the Settings page, which then displays the result."""
        session = get_session(request)
        # The middleware also admits the API's write token.
        if session is None:
            return render_public(
                "refused.html",
                HTTPStatus.FORBIDDEN,
                message="changing the password requires a login",
                hint="log in to the dashboard",
            )

        try:
            async with audit(self._report, get_principal(request), "change the password"):
                password_id = await self._replace_password(request)
        except UserError as error:
            text = f"the password was not changed: {error}"
            session.notices.append(FormResult(text, hint=error.hint or "", failed=True))
            return RedirectResponse("/settings", HTTPStatus.SEE_OTHER)
        # The new password ID has ended all sessions, including any stolen copy of this one.
        notice = FormResult("the password is changed, and all other logins have ended")
        return await self._start_session(
            request, "/settings", password_id, notice, *await self._close_enrolments()
        )

    async def _close_enrolments(self) -> list[FormResult]:
        """Close the enrolments and tokens from the dashboard. Return notices that name the rest."""
        hint = "you can close them under Connect a cluster"
        if self._context.is_enrolment_off:
            hint = f"once enrolment is turned on, {hint}"
        try:
            response = await self._request_close()
        except UserError as error:
            text = f"{password_reset.MAY_BE_OPEN_TEXT}: {error}"
            return [FormResult(text, hint=hint, failed=True)]
        notices = [FormResult(warning, failed=True) for warning in response["warnings"]]
        if closed := password_reset.describe_closed(response):
            notices.append(FormResult(closed))
        if remaining := password_reset.describe_remaining(response):
            notices.append(FormResult(remaining, hint=hint))
        return notices

    async def _request_close(self) -> dict[str, Any]:
        if not self._context.is_enrolment_off:
            return await self._context.enrolment.request(password_reset.CLOSE_REQUEST)
        # The tokens would work again once enrolment is turned on.
        from thirdvote.certificates.token_store import close_dashboard_tokens

        return await asyncio.to_thread(close_dashboard_tokens, self._data)

    async def _replace_password(self, request: Request) -> str:
        """Store the form's new password and return its ID, or raise `UserError`."""
        if self._has_password_file:
            raise UserError("it comes from `dashboard-password-file`", "change it in that file")
        fields = await read_form(request)
        if message := _find_password_error(fields):
            raise UserError(message)

        current = fields.get("current", "")[:MAX_PASSWORD_LENGTH]
        async with self._hash_lock:
            if not await self._check_password(request, current):
                raise UserError(
                    f"the current password is wrong{explain_untypable(current)}",
                    "if you have forgotten it, log out. The login page says how to reset it",
                )
            await asyncio.to_thread(set_password, self._data, fields["password"])
            return self._auth.credentials.password_id

    async def show_logout(self, request: Request) -> Response:
        """Show the logout form, so that the other pages need only a link."""
        principal = get_principal(request)
        if not (principal.csrf or principal.has_read_only_login):
            return RedirectResponse("/", HTTPStatus.SEE_OTHER)
        return render_public("logout.html", csrf=principal.csrf)

    async def log_out(self, request: Request) -> Response:
        """End the browser's access, whether it came from a login or from the read-only link."""
        client = get_client(request)
        response: Response = RedirectResponse("/", HTTPStatus.SEE_OTHER)
        self._auth.end_sessions(request.headers, client)
        try:
            self._auth.revoke_read_cookies(request.headers, client)
        except UserError as error:
            self._auth.warn_once("a logout from the dashboard cannot be saved", error)
            response = render_public(
                "refused.html",
                HTTPStatus.SERVICE_UNAVAILABLE,
                message="this browser is logged out, but the logout cannot be saved",
                hint="if someone has copied its cookie, they can still view the dashboard. "
                "To prevent that, fix the error in the arbitrator's log, and change the password",
            )
        for kind in (SESSION_COOKIE, READ_COOKIE):
            self._auth.cookies.delete(response, kind, client.host)
        return response

    async def _redeem_setup_code(self, request: Request, fields: dict[str, str]) -> Response:
        """Set the first password if the form has the right setup code."""
        if not await self._setup_code.is_available():
            return self._no_setup_code_page(request)

        show_error = partial(self._setup_code_page, request, "/")
        # This reveals nothing about the code, so a mistyped password does not count as an attempt.
        if message := _find_password_error(fields):
            return await show_error(message, HTTPStatus.BAD_REQUEST)

        try:
            # The lock also ensures that only the first of two concurrent submissions succeeds.
            async with self._hash_lock:
                if await self._attempt(request, partial(self._setup_code.is_valid, fields["code"])):
                    await asyncio.to_thread(set_password, self._data, fields["password"])
                    return await self._start_first_session(
                        request, self._auth.credentials.password_id
                    )
        except _RateLimitedError as error:
            return _with_retry_after(await show_error(str(error), HTTPStatus.TOO_MANY_REQUESTS))
        except UserError as error:
            self._auth.warn_once("the dashboard password cannot be set", error)
            return await show_error(_NOT_SAVED_TEXT, HTTPStatus.SERVICE_UNAVAILABLE)

        if not await self._setup_code.is_available():
            # Another submission, such as the first click of a double click, has used the code.
            return self._no_setup_code_page(request)
        self._report.warning(
            "a login to the dashboard was refused: wrong setup code",
            address=get_principal(request).address,
        )
        message = "this setup code is wrong or has expired. Use the latest code in the log"
        return await show_error(message, HTTPStatus.FORBIDDEN)

    async def _check_password(self, request: Request, password: str) -> bool:
        check = partial(asyncio.to_thread, self._auth.credentials.check_password, password)
        return await self._attempt(request, check)

    async def _attempt(self, request: Request, check: Callable[[], Awaitable[bool]]) -> bool:
        """Run the check of a secret, which uses up an attempt unless it succeeds.

        Hold the hash lock, or simultaneous correct logins would take each other's attempts.

        Raises:
            _RateLimitedError: If no attempt is left.
        """
        now = self._auth.now()
        allowances = (
            (self._address_limiter, get_source_key(get_client(request).address)),
            # Clients with and without read access have separate allowances, so that anonymous
            # guessing cannot lock out an administrator who has the link.
            (self._global_limiter, get_principal(request).may_read),
        )
        if any(limiter.get_remaining(key, now) < 1 for limiter, key in allowances):
            raise _RateLimitedError("too many attempts. Wait a minute, then try again")
        # Count it in advance, or a client could have passwords hashed for free by disconnecting.
        for limiter, key in allowances:
            limiter.try_acquire(key, now)
        is_correct = await check()
        if is_correct:
            for limiter, key in allowances:
                limiter.refund(key)
        return is_correct

    async def _start_first_session(self, request: Request, password_id: str) -> Response:
        """Log in the user who has just set the first password."""
        self._report.info(
            "the first dashboard password was set", address=get_principal(request).address
        )
        notice = FormResult("the password is saved, and you are logged in")
        return await self._start_session(request, ENROLL_PATH, password_id, notice)

    async def _start_session(
        self, request: Request, next_path: str, password_id: str, *notices: FormResult
    ) -> Response:
        """Replace the sender's session, and return a redirect that sets the cookies."""
        principal = get_principal(request)
        client = get_client(request)
        cookies = self._auth.cookies
        name = principal.name or OPERATOR_PRINCIPAL_NAME
        self._report.audit(f"{name} has logged in to the dashboard", address=principal.address)
        record_login_origin(self._data, client.host, secure=client.secure)
        record_login_zone(self._data, (await read_form(request)).get("zone", ""))

        self._auth.end_sessions(request.headers, client)
        response = redirect_to_login(next_path, cookie=SESSION_COOKIE)
        secret = self._auth.sessions.start(name, password_id, self._auth.now(), *notices)
        cookies.set(response, SESSION_COOKIE, client.host, secret, secure=client.secure)
        self._auth.remember_login(request, response, password_id)
        return response

    def _login_page(
        self, request: Request, next_path: str, message: str, status: HTTPStatus = HTTPStatus.OK
    ) -> Response:
        principal = get_principal(request)
        had_password = True
        with suppress(UserError):
            had_password = self._auth.credentials.had_password
        return render_public(
            "login.html",
            status,
            next=next_path,
            message=message,
            may_read=principal.may_read,
            can_log_in=self._has_password(),
            had_password=had_password,
            has_password_file=self._has_password_file,
            link_hint=run_command_hint("thirdvote dashboard"),
            password_hint=run_command_hint("thirdvote dashboard password"),
        )

    def _no_setup_code_page(self, request: Request) -> Response:
        """Render the login page for someone who has sent a setup code when none is offered."""
        message = (
            "the setup code works only on an arbitrator that has never been used, and only "
            "while that arbitrator is responding"
        )
        if self._has_password():
            message = "the password is already set. Log in with it"
        return self._login_page(request, ENROLL_PATH, message, HTTPStatus.FORBIDDEN)

    def _has_password(self) -> bool:
        # Unlike `Principal.can_log_in`, this sees a password that was set during the request.
        try:
            return bool(self._auth.credentials.password_id)
        except UserError:
            return False

    async def _setup_code_page(
        self, request: Request, next_path: str, message: str, status: HTTPStatus = HTTPStatus.OK
    ) -> Response:
        """Render the first-password form that asks for the setup code, and log a code if needed."""
        await self._setup_code.issue()
        return render_public(
            "password.html",
            status,
            key="",
            is_retry=status is not HTTPStatus.OK,
            message=message,
            min_length=MIN_SECRET_LENGTH,
            log_hint=find_log_hint(),
            next=next_path,
            may_read=get_principal(request).may_read,
        )

    def _setup_link_page(
        self, secret: str, message: str = "", status: HTTPStatus = HTTPStatus.OK
    ) -> Response:
        """Render the first-password form, or redirect to the login if the link is not valid."""
        if not self._auth.is_valid_setup_link(secret):
            return redirect_to_login(ENROLL_PATH, used="1")
        return render_public(
            "password.html", status, key=secret, message=message, min_length=MIN_SECRET_LENGTH
        )


def redirect_to_login(next_path: str, **reason: str) -> Response:
    """Return a redirect to the login page. The keyword, if any, is a key of `LOGIN_REASONS`.

    A response that sets a cookie passes its kind as `cookie`. The login page then continues to
    `next_path`, or says that the cookie is missing.
    """
    query = urlencode({"next": next_path, **reason})
    return RedirectResponse(f"{LOGIN_PATH}?{query}", HTTPStatus.SEE_OTHER)


def _find_password_error(fields: dict[str, str]) -> str:
    """Return what is wrong with the new password in a form, or "" if it is acceptable."""
    password = fields.get("password", "")
    try:
        parse_secret(password)
    except InvalidPasswordError as error:
        return error.advice
    return "" if fields.get("again") == password else "the two passwords differ"


def _with_retry_after(response: Response) -> Response:
    response.headers["Retry-After"] = "60"
    return response


def login_routes(context: DashboardContext, authenticator: Authenticator) -> list[Route]:
    """Return the routes for login, logout, and setting or changing the password."""
    views = LoginViews(context, authenticator)
    return [
        Route(LOGIN_PATH, views.show_login, methods=["GET"]),
        Route(LOGIN_PATH, views.log_in, methods=["POST"]),
        Route(SETUP_PATH, views.show_setup_link, methods=["GET"]),
        Route(SETUP_PATH, views.redeem_setup_link, methods=["POST"]),
        Route(CHANGE_PASSWORD_PATH, views.change_password, methods=["POST"]),
        Route(LOGOUT_PATH, views.show_logout, methods=["GET"]),
        Route(LOGOUT_PATH, views.log_out, methods=["POST"]),
    ]
