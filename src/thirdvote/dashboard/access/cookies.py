"""Name, read and set the dashboard's cookies.

If the dashboard has a path prefix, the cookies are limited to that path, so that browsers do not
send them to other applications on the same host.

Each cookie has two names, because browsers do not let a response over HTTP replace a Secure cookie.
With a single name, nobody could log in after TLS is turned off. Both names are always read.
"""

from __future__ import annotations

import re
from typing import NamedTuple
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.requests import cookie_parser
from starlette.responses import Response

from thirdvote.dashboard.access.credentials import READ_COOKIE_TTL_S

# Grants read access. It contains the read token, or a secret that was issued at login.
READ_COOKIE = "look"

# Grants write access. It contains the secret of a session.
SESSION_COOKIE = "session"


class Cookies:
    """The cookies of the dashboard at the public URL `url`, which may be empty.

    In all methods, `kind` is `READ_COOKIE` or `SESSION_COOKIE`, and `host` is the host and port in
    the browser's address bar.
    """

    def __init__(self, url: str) -> None:
        self._path = urlsplit(url).path.rstrip("/")

    def read(self, headers: Headers, kind: str, host: str) -> list[str]:
        """Return the values that the browser has sent under either name."""
        return _read_cookies(headers, _cookie_names(kind, host, self._path))

    def read_host_wide(self, headers: Headers, host: str) -> list[str]:
        """Return the read cookies from before the path prefix was configured."""
        return _read_cookies(headers, _cookie_names(READ_COOKIE, host)) if self._path else []

    def set(self, response: Response, kind: str, host: str, value: str, *, secure: bool) -> None:
        """Set a cookie, and delete the one with its other name.

        The session cookie lasts only until the browser is closed.
        """
        names = _cookie_names(kind, host, self._path)
        # With SameSite=Lax, browsers send the cookie when a link in a notification is followed,
        # but not when another site posts a form.
        response.set_cookie(
            names.secure if secure else names.plain,
            value,
            max_age=READ_COOKIE_TTL_S if kind == READ_COOKIE else None,
            path=self._path or "/",
            secure=secure,
            httponly=True,
            samesite="lax",
        )
        response.delete_cookie(names.plain if secure else names.secure, path=self._path or "/")

    def delete(self, response: Response, kind: str, host: str) -> None:
        for name in _cookie_names(kind, host, self._path):
            response.delete_cookie(name, path=self._path or "/")

    def delete_host_wide(self, response: Response, host: str) -> None:
        for kind in (READ_COOKIE, SESSION_COOKIE):
            for name in _cookie_names(kind, host):
                response.delete_cookie(name)


class _CookieNames(NamedTuple):
    secure: str
    plain: str


def _cookie_names(kind: str, host: str, path: str = "") -> _CookieNames:
    """Return a cookie's names, which include the port and the path prefix.

    Browsers send a host's cookies to all of its ports. They also send the cookies of a path
    together with the host-wide ones, without saying which is which.
    """
    port = host.rpartition(":")[2]
    port_suffix = f"-{port}" if port.isascii() and port.isdigit() else ""
    path_suffix = re.sub(r"[^A-Za-z0-9]+", "-", path)
    ending = f"{kind}{port_suffix}{path_suffix}"
    return _CookieNames(secure=f"thirdvote-{ending}", plain=f"thirdvote-http-{ending}")


def _read_cookies(headers: Headers, names: _CookieNames) -> list[str]:
    cookies = cookie_parser(headers.get("cookie", ""))
    return [cookies[name] for name in names if cookies.get(name)]
