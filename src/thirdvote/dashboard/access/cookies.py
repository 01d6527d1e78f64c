"""Name, read and set the dashboard's cookies.

If the dashboard has a path prefix, the cookies are limited to that path, so that browsers do not
send them to other applications on the same host.
"""

from __future__ import annotations

import re
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.requests import cookie_parser
from starlette.responses import Response

# Grants read access. It contains the read token, or a secret that was issued at login.
READ_COOKIE = "look"

# Grants write access. It contains the secret of a session.
SESSION_COOKIE = "session"

# Long enough that the link in a notification rarely leads to the login form.
READ_COOKIE_TTL_S = 90 * 86_400


class Cookies:
    """The cookies of the dashboard at the public URL `url`, which may be empty.

    In all methods, `kind` is `READ_COOKIE` or `SESSION_COOKIE`, and `host` is the host and port in
    the browser's address bar.
    """

    def __init__(self, url: str) -> None:
        self._path = urlsplit(url).path.rstrip("/")

    def read(self, headers: Headers, kind: str, host: str) -> str:
        return _read_cookie(headers, _cookie_name(kind, host, self._path))

    def read_host_wide(self, headers: Headers, host: str) -> str:
        """Return a read cookie from before the path prefix was configured, or ""."""
        return _read_cookie(headers, _cookie_name(READ_COOKIE, host)) if self._path else ""

    def set(self, response: Response, kind: str, host: str, value: str, *, secure: bool) -> None:
        """Set a cookie. The session cookie lasts only until the browser is closed."""
        # With SameSite=Lax, browsers send the cookie when a link in a notification is followed,
        # but not when another site posts a form.
        response.set_cookie(
            _cookie_name(kind, host, self._path),
            value,
            max_age=READ_COOKIE_TTL_S if kind == READ_COOKIE else None,
            path=self._path or "/",
            secure=secure,
            httponly=True,
            samesite="lax",
        )

    def delete(self, response: Response, kind: str, host: str) -> None:
        response.delete_cookie(_cookie_name(kind, host, self._path), path=self._path or "/")

    def delete_host_wide(self, response: Response, host: str) -> None:
        for kind in (READ_COOKIE, SESSION_COOKIE):
            response.delete_cookie(_cookie_name(kind, host))


def _cookie_name(kind: str, host: str, path: str = "") -> str:
    """Return a cookie name that includes the port and the path prefix.

    Browsers send a host's cookies to all of its ports. They also send the cookies of a path
    together with the host-wide ones, without saying which is which.
    """
    port = host.rpartition(":")[2]
    port_suffix = f"-{port}" if port.isascii() and port.isdigit() else ""
    path_suffix = re.sub(r"[^A-Za-z0-9]+", "-", path)
    return f"thirdvote-{kind}{port_suffix}{path_suffix}"


def _read_cookie(headers: Headers, name: str) -> str:
    return cookie_parser(headers.get("cookie", "")).get(name, "")
