"""Enforce read and write permissions in front of all routes, so that handlers need not.

Every method except GET and HEAD counts as a write, and is protected against cross-site request
forgery (CSRF). The request must not come from another origin. If it uses a session, it must also
carry the session's CSRF token, in the form field `csrf` or in the header X-CSRF-Token.

A request goes through these steps in order:

1. A read of a health check, a static file, the manual or a badge passes without authentication.
2. A read with `?token=`, as in the link that `thirdvote dashboard` prints, is redirected to the
   same URL without it, and the token moves into a cookie. An invalid token leads to the login page
   instead. The API does not accept such links.
3. The sender is authenticated. Without read access, the Host header must be safe from DNS
   rebinding, or the request must use TLS (see `Authenticator.may_offer_login`).
4. A read needs `may_read`, and a write needs `may_act`, except on the pages for logging in and for
   setting the first password. A browser with only a read cookie may also log out.
5. A write passes the CSRF checks.

A streamed response can outlast its credentials, so read access is checked again for each chunk.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus
from urllib.parse import parse_qsl, quote, urlencode

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from thirdvote.common.http.http_connection import HttpError
from thirdvote.dashboard.access.cookies import READ_COOKIE
from thirdvote.dashboard.access.credentials import SET_PASSWORD_HINT, secrets_match
from thirdvote.dashboard.context import Principal, safe_redirect_path
from thirdvote.dashboard.web.api import problem_response
from thirdvote.dashboard.web.auth import Authenticator, ClientInfo, get_bearer_token, host_name
from thirdvote.dashboard.web.login import LOGIN_PATH, LOGOUT_PATH, PUBLIC_PATHS, redirect_to_login
from thirdvote.dashboard.web.pages.manual import is_manual_path
from thirdvote.dashboard.web.pages.rendering import render_public
from thirdvote.errors import UserError

HEALTH_PATHS = frozenset({"/healthz", "/readyz"})

# Status images for other sites. Each URL has its own key, which `badge.py` checks.
BADGE_PREFIX = "/badge/"

# Static files are public, because they reveal nothing about this arbitrator.
STATIC_PREFIX = "/static/"

PUBLIC_PREFIXES = (STATIC_PREFIX, BADGE_PREFIX)

SAFE_METHODS = frozenset({"GET", "HEAD"})

# Added to every response, unless its route sets another value.
SECURITY_HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        "font-src 'self'; connect-src 'self'; "
        "manifest-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "X-Frame-Options": "DENY",
    "X-Content-Type-Options": "nosniff",
    # With "no-referrer" browsers would hide the origin of a form, which `_check_origin` needs.
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
}


class AuthMiddleware:
    """Rejects unauthorized requests. Responses are not buffered, so streams are not delayed."""

    def __init__(self, app: ASGIApp, authenticator: Authenticator) -> None:
        self._app = app
        self._auth = authenticator

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        send = with_security_headers(send)
        try:
            response, receive = await self._authorize(scope, receive)
        except HttpError as error:
            response = _error_response(scope, error)
        except UserError as error:
            # The details go to the log, not to an unauthenticated client.
            self._auth.warn_once("nobody can view the dashboard", error)
            response = _error_response(
                scope,
                UserError(
                    "the dashboard cannot check who may view it", "the arbitrator's log says why"
                ),
            )
        if response is not None:
            await response(scope, receive, send)
            return

        if not scope["state"]["principal"].may_read:
            # The request passed without read access, so the resource is public.
            await self._app(scope, receive, send)
            return

        stream = AuthorizedStream(send, lambda: self._may_still_read(scope))
        try:
            await self._app(scope, receive, stream.send)
        except Exception:
            # `AuthorizedStream` aborts the route with an exception when access is revoked.
            if not stream.has_ended:
                raise

    def _may_still_read(self, scope: Scope) -> bool:
        try:
            return self._auth.authenticate(scope, self._auth.identify_client(scope)).may_read
        except UserError:
            return False

    async def _authorize(self, scope: Scope, receive: Receive) -> tuple[Response | None, Receive]:
        """Authenticate the request, and decide whether it may reach its route.

        Returns:
            A response to send instead of calling the route, or None; and the `receive` callable
            for the route, which replays the body if it was read here.

        Raises:
            HttpError: If the request is rejected.
            UserError: If the credential files cannot be read.
        """
        # The HTTP server passes on requests that it rejected, so that we format the error.
        if (server_error := scope.get("refused")) is not None:
            raise server_error

        path = scope["path"]
        is_read = scope["method"] in SAFE_METHODS
        # Until it is authenticated, the sender has no permissions.
        scope.setdefault("state", {})["principal"] = Principal()
        is_public = path in HEALTH_PATHS or path.startswith(PUBLIC_PREFIXES) or is_manual_path(path)
        if is_read and is_public:
            return None, receive

        client = self._auth.identify_client(scope)
        if is_read:
            redirect = self._exchange_token_for_cookie(scope, client)
            if redirect is not None:
                return redirect, receive

        principal = self._auth.authenticate(scope, client)
        scope["state"] |= {"principal": principal, "client": client}
        if not principal.may_read and not self._auth.may_offer_login(client):
            raise _unknown_host_error(client)

        if is_read:
            if path in PUBLIC_PATHS or principal.may_read:
                return None, receive
            return _reject_read(scope), receive
        if path in PUBLIC_PATHS or (path == LOGOUT_PATH and principal.has_read_only_login):
            return None, await self._check_csrf(scope, receive, client, csrf=None)
        if not principal.may_act:
            return _reject_write(scope, principal, client), receive
        # A program with the write token has no session, and so its CSRF token is empty.
        return None, await self._check_csrf(scope, receive, client, principal.csrf or None)

    def _exchange_token_for_cookie(self, scope: Scope, client: ClientInfo) -> Response | None:
        """Move a `token` query parameter into a cookie, and redirect to the URL without it.

        The resulting URL is safe to display and bookmark. A host-wide read cookie is migrated to
        the dashboard's path prefix in the same way. Return None if there is nothing to exchange.
        """
        if scope["path"].startswith("/api/"):
            return None
        cookies = self._auth.cookies
        headers = Headers(scope=scope)
        fields = parse_qsl(scope["query_string"].decode("latin-1"), keep_blank_values=True)
        url_token = next((value for name, value in fields if name == "token"), None)
        old_cookies = cookies.read_host_wide(headers, client.host) if _wants_html(scope) else []
        old_cookie = next(filter(self._auth.is_valid_read_cookie, old_cookies), "")
        if url_token is None and not old_cookie:
            return None

        path = "/" + quote(scope["path"].lstrip("/\\"))
        secret = old_cookie if url_token is None else url_token
        if url_token is not None and not self._auth.is_read_token(url_token):
            return redirect_to_login(path, old="1")

        query = urlencode([(name, value) for name, value in fields if name != "token"])
        response = redirect_to_login(f"{path}?{query}" if query else path, cookie=READ_COOKIE)
        cookies.set(response, READ_COOKIE, client.host, secret, secure=client.secure)
        if url_token is not None:
            # The link's cookie replaces that of a login, which a logout could then not revoke.
            with suppress(UserError):
                self._auth.revoke_read_cookies(headers, client)
        if old_cookie:
            cookies.delete_host_wide(response, client.host)
        return response

    async def _check_csrf(
        self, scope: Scope, receive: Receive, client: ClientInfo, csrf: str | None
    ) -> Receive:
        """Check the origin and the CSRF token, and return a `receive` that replays the body.

        `csrf` is None if the request does not rely on a session that another site could abuse.

        Raises:
            HttpError: If either check fails.
        """
        headers = Headers(scope=scope)
        _check_origin(headers, client)
        body = (await receive())["body"]
        if csrf is not None:
            presented = headers.get("x-csrf-token") or _get_form_field(headers, body, "csrf")
            if not secrets_match(csrf, presented):
                hint = "reload the page, and try again"
                raise HttpError("this form belongs to an earlier login", hint, HTTPStatus.FORBIDDEN)
        return _replay_body(body, receive)


class HostCheckMiddleware:
    """Applies only the check against DNS rebinding, for a standby, whose pages need no login."""

    def __init__(self, app: ASGIApp, authenticator: Authenticator) -> None:
        self._app = app
        self._auth = authenticator

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        path = scope["path"]
        reveals_nothing = (
            scope.get("refused") is not None
            or path in HEALTH_PATHS
            or path.startswith(STATIC_PREFIX)
            or is_manual_path(path)
        )
        client = self._auth.identify_client(scope)
        if reveals_nothing or self._auth.has_trusted_host(client) or self._may_read(scope, client):
            await self._app(scope, receive, send)
        else:
            response = _error_response(scope, _unknown_host_error(client))
            await response(scope, receive, with_security_headers(send))

    def _may_read(self, scope: Scope, client: ClientInfo) -> bool:
        scope.setdefault("state", {})
        try:
            return self._auth.authenticate(scope, client).may_read
        except UserError as error:
            self._auth.warn_once("tokens cannot be checked", error)
            return False


class AuthorizedStream:
    """Wraps `send`, and ends a streamed response once the client loses read access."""

    def __init__(self, send: Send, may_read: Callable[[], bool]) -> None:
        self._send = send
        self._may_read = may_read
        self.has_ended = False

    async def send(self, message: Message) -> None:
        if message.get("more_body", False) and not self._may_read():
            self.has_ended = True
            await self._send({"type": "http.response.body", "body": b"", "more_body": False})
            # Abort the route that produces the stream.
            raise PermissionError("the reader may no longer read this")
        await self._send(message)


def with_security_headers(send: Send) -> Send:
    """Wrap `send` to add the security headers, and to disable caching by default."""

    async def send_with_headers(message: Message) -> None:
        if message["type"] == "http.response.start":
            headers = MutableHeaders(scope=message)
            for name, value in SECURITY_HEADERS.items():
                headers.setdefault(name, value)
            headers.setdefault("Cache-Control", "no-store")
        await send(message)

    return send_with_headers


_INVALID_TOKEN_TEXT = "this token is not valid, or no longer"


def _unknown_host_error(client: ClientInfo) -> HttpError:
    return HttpError(
        f"{host_name(client.host)!a} is not a known name of this arbitrator",
        "open the dashboard at the IP address of its host, "
        "or, to use this name, set `dashboard-url` in the settings",
        HTTPStatus.MISDIRECTED_REQUEST,
    )


def _reject_read(scope: Scope) -> Response:
    """Redirect a browser to the login page, or raise `HttpError` for any other client."""
    if not _wants_html(scope):
        if get_bearer_token(Headers(scope=scope)):
            raise HttpError(
                _INVALID_TOKEN_TEXT,
                "`thirdvote dashboard token` shows the current one",
                HTTPStatus.UNAUTHORIZED,
            )
        hint = (
            "send the header `Authorization: Bearer TOKEN`. "
            "`thirdvote dashboard token` shows the token"
        )
        raise HttpError("the dashboard's token is needed", hint, HTTPStatus.UNAUTHORIZED)
    query = scope["query_string"].decode("latin-1")
    path = "/" + quote(scope["path"].lstrip("/\\")) + (f"?{query}" if query else "")
    return redirect_to_login(path)


def _reject_write(scope: Scope, principal: Principal, client: ClientInfo) -> Response:
    """Reject a write by raising `HttpError`, unless a login would help.

    A browser whose session has expired is redirected to the login page, and from there back to the
    page that had the form.
    """
    if scope["path"].startswith("/api/"):
        if get_bearer_token(Headers(scope=scope)) and not principal.may_read:
            message = _INVALID_TOKEN_TEXT
        else:
            message = "this needs a token that may act"
        hint = "`thirdvote dashboard token --act` creates one, and revokes the previous one"
        raise HttpError(message, hint, HTTPStatus.FORBIDDEN)
    if not principal.can_log_in:
        raise HttpError(
            "this needs a login, but no password is set yet",
            SET_PASSWORD_HINT,
            HTTPStatus.FORBIDDEN,
        )
    if not _wants_html(scope):
        raise HttpError("this needs a login", f"log in first: {LOGIN_PATH}", HTTPStatus.FORBIDDEN)
    path = Headers(scope=scope).get("referer", "").partition(f"://{client.host}")[2]
    return redirect_to_login(safe_redirect_path(path), ended="1")


def _wants_html(scope: Scope) -> bool:
    accepts_html = "text/html" in Headers(scope=scope).get("accept", "")
    return accepts_html and not scope["path"].startswith("/api/")


def _error_response(scope: Scope, error: UserError) -> Response:
    status = error.status if isinstance(error, HttpError) else HTTPStatus.SERVICE_UNAVAILABLE
    headers = {"WWW-Authenticate": "Bearer"} if status is HTTPStatus.UNAUTHORIZED else {}
    if _wants_html(scope):
        return render_public("refused.html", status, message=str(error), hint=error.hint)
    return problem_response(status, str(error), error.hint, headers)


def _check_origin(headers: Headers, client: ClientInfo) -> None:
    """Raise `HttpError` if a browser sent the request on behalf of another site."""
    fetch_site = headers.get("sec-fetch-site")
    origin = headers.get("origin")
    if fetch_site is not None:
        is_allowed = fetch_site in ("same-origin", "none")
    elif origin is not None:
        is_allowed = origin.partition("://")[2].lower() == client.host.lower()
    else:
        # Browsers name the origin of a form. Other clients do not, but no web page controls them.
        is_allowed = True
    if not is_allowed:
        raise HttpError(
            "this request came from a page of another site",
            "use the arbitrator's own dashboard",
            HTTPStatus.FORBIDDEN,
        )


def _replay_body(body: bytes, receive: Receive) -> Receive:
    """Return a `receive` that first delivers a body that was already read."""
    pending: list[Message] = [{"type": "http.request", "body": body, "more_body": False}]

    async def replay() -> Message:
        return pending.pop() if pending else await receive()

    return replay


def _get_form_field(headers: Headers, body: bytes, name: str) -> str:
    """Return a field of a URL-encoded form, or "" if there is none."""
    media_type = headers.get("content-type", "").partition(";")[0].strip()
    if media_type != "application/x-www-form-urlencoded":
        return ""
    return next((value for key, value in parse_qsl(body.decode("latin-1")) if key == name), "")
