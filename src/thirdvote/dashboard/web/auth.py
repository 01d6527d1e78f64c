"""Identify the sender of a request, and determine their permissions.

Any one of these grants read access:

- A cookie, set by a login or by the link that `thirdvote dashboard` prints.
- The header `Authorization: Bearer TOKEN`, for programs.
- A user name from a trusted reverse proxy.
- Public access, if the settings enable it.

Write access requires a login with the password or, for programs, the write token. `credentials`
stores these secrets, `login` has the forms, and `auth_middleware` enforces the permissions.
"""

from __future__ import annotations

import ipaddress
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Scope

from thirdvote.common.net.tcp import format_listen_address
from thirdvote.common.system.log import WarnOnce
from thirdvote.core.portable.parsing import parse_ip_address
from thirdvote.dashboard.access.cookies import READ_COOKIE, SESSION_COOKIE, Cookies
from thirdvote.dashboard.access.credentials import Credentials, SessionStore, secrets_match
from thirdvote.dashboard.context import DashboardContext, Principal
from thirdvote.errors import UserError
from thirdvote.types import unmap_ipv4

Network = ipaddress.IPv4Network | ipaddress.IPv6Network

# The longest user name that is accepted from a proxy. The name is written to the log.
MAX_USER_LENGTH = 100

# These domains cannot be registered in public DNS, so an outside attacker cannot own such a name.
PRIVATE_DNS_SUFFIXES = (".localhost", ".local", ".lan", ".internal", ".home.arpa")


@dataclass(frozen=True, slots=True)
class TrustedProxies:
    """The networks of trusted reverse proxies, and the header in which they name the user.

    If `header` is empty, no user name is accepted.
    """

    networks: Sequence[Network] = ()
    header: str = ""

    @classmethod
    def parse(cls, networks: str, header: str) -> TrustedProxies:
        """Parse a comma-separated list of networks."""
        entries = [entry.strip() for entry in networks.split(",")]
        return cls(tuple(ipaddress.ip_network(entry) for entry in entries if entry), header)

    def is_trusted(self, address: str) -> bool:
        peer = parse_ip_address(address)
        return peer is not None and any(peer in network for network in self.networks)


@dataclass(frozen=True, slots=True)
class ClientInfo:
    """The client of a request, as seen directly or through trusted proxies."""

    address: str
    port: int
    # The host and port in the browser's address bar.
    host: str
    secure: bool
    # The user that a trusted proxy has authenticated, or "".
    user: str = ""

    @property
    def formatted_address(self) -> str:
        return format_listen_address(self.address, self.port)


def get_client(request: Request) -> ClientInfo:
    """Return the client that `AuthMiddleware` stored when it authenticated the request."""
    client: ClientInfo = request.state.client
    return client


def parse_client_info(
    peer: tuple[str, int], scheme: str, headers: Headers, proxies: TrustedProxies
) -> ClientInfo:
    """Identify the client from the connection's peer and the forwarding headers."""
    address = unmap_ipv4(peer[0])
    port = peer[1]
    host = headers.get("host", "")
    if not proxies.is_trusted(address):
        # Any other peer could have forged the forwarding headers.
        return ClientInfo(address, port, host, secure=scheme == "https")
    return ClientInfo(
        address=_forwarded_address(headers, proxies, address),
        port=port,
        host=headers.get("x-forwarded-host", host),
        secure=scheme == "https" or headers.get("x-forwarded-proto", "") == "https",
        user=_proxy_user(headers, proxies.header),
    )


def _forwarded_address(headers: Headers, proxies: TrustedProxies, address: str) -> str:
    """Return the nearest address in X-Forwarded-For that is not a trusted proxy.

    Each proxy appends the address of its peer, so entries further left may be forged. If the list
    ends or is malformed before that, return the last proxy that was reached.
    """
    chain = ",".join(headers.getlist("x-forwarded-for")).split(",")
    for entry in reversed(chain):
        hop = unmap_ipv4(entry.strip().strip("[]"))
        if parse_ip_address(hop) is None:
            return address
        address = hop
        if not proxies.is_trusted(address):
            return address
    return address


def _proxy_user(headers: Headers, name: str) -> str:
    """Return the user name from the proxy's header, or "" if it is missing or invalid."""
    values = headers.getlist(name) if name else []
    # If the header is repeated, one of the values did not come from the proxy.
    user = values[0].strip() if len(values) == 1 else ""
    return user if user.isprintable() and len(user) <= MAX_USER_LENGTH else ""


def host_name(host: str) -> str:
    """Return a Host header in lower case, without its port and IPv6 brackets."""
    if host.startswith("["):
        return host[1:].partition("]")[0].lower()
    return host.rpartition(":")[0].lower() if host.count(":") == 1 else host.lower()


def is_trusted_host(host: str, configured_names: Iterable[str]) -> bool:
    """Return whether a Host header is safe from DNS rebinding.

    The owner of a public DNS name could point it at this host. Browsers would then let that
    owner's pages read our responses.
    """
    name = host_name(host).rstrip(".")
    if not name:
        return False
    is_ip = parse_ip_address(name.partition("%")[0]) is not None
    is_private = "." not in name or name.endswith(PRIVATE_DNS_SUFFIXES)
    return is_ip or is_private or name in configured_names


# The value of `dashboard-access` that grants read access to everyone.
PUBLIC_ACCESS = "open"

TOKEN_PRINCIPAL_NAME = "a program with the token to act"
OPERATOR_PRINCIPAL_NAME = "admin"


class Authenticator:
    """Checks the credentials of requests, for the middleware and the login views.

    `now` is a monotonic clock.
    """

    def __init__(
        self, context: DashboardContext, now: Callable[[], float] = time.monotonic
    ) -> None:
        settings = context.settings
        self.credentials = Credentials(context.data, settings.dashboard_password_file)
        self.sessions = SessionStore()
        self.cookies = Cookies(settings.dashboard_url)
        self.now = now
        self._warnings = WarnOnce(context.report.warning)
        self._stands_by = settings.stands_by
        self._is_public = settings.dashboard_access == PUBLIC_ACCESS
        self._proxies = TrustedProxies.parse(
            settings.dashboard_proxy_address, settings.dashboard_proxy_header
        )
        url = urlsplit(settings.dashboard_url)
        self._configured_origin = f"{url.scheme}://{url.netloc}".lower()
        url_host = host_name(url.netloc)
        self._configured_names = frozenset({url_host, host_name(settings.enroll_address)} - {""})

    def identify_client(self, scope: Scope) -> ClientInfo:
        headers = Headers(scope=scope)
        peer = scope.get("client") or ("", 0)
        client = parse_client_info(peer, scope.get("scheme", "http"), headers, self._proxies)
        return replace(client, secure=False) if self._is_plain_http(headers, client) else client

    def _is_plain_http(self, headers: Headers, client: ClientInfo) -> bool:
        """Return whether the browser seems to use HTTP, even if its proxy connects with TLS.

        Such a browser would drop a Secure cookie. The headers need no trusted sender, because they
        grant nothing: `may_offer_login` accepts fewer host names, and a cookie for that sender
        loses its Secure flag.
        """
        http_origin = f"http://{client.host}".lower()
        if "origin" in headers:
            return headers["origin"] == http_origin
        # A link sends no origin. The proxy's header alone may describe a hop between two proxies.
        if headers.get("x-forwarded-proto") == "http" and self._configured_origin == http_origin:
            return True
        expects_tls = self._configured_origin == f"https://{client.host}".lower()
        return not expects_tls and _seems_plain_http(headers)

    def authenticate(self, scope: Scope, client: ClientInfo) -> Principal:
        """Determine the sender's permissions, and store their session in the request's state.

        Raises:
            UserError: If the token files cannot be read.
        """
        headers = Headers(scope=scope)
        bearer = get_bearer_token(headers)
        password_id = self._password_id()
        if bearer and self.credentials.is_write_token(bearer):
            return Principal(
                TOKEN_PRINCIPAL_NAME, client.formatted_address, may_read=True, may_act=True
            )

        # Live updates do not ask for HTML, so they do not keep a session alive.
        is_navigation = "text/html" in headers.get("accept", "")
        sessions = (
            self.sessions.resume(secret, password_id, self.now(), is_navigation=is_navigation)
            for secret in self.cookies.read(headers, SESSION_COOKIE, client.host)
        )
        session = next(filter(None, sessions), None)
        scope["state"]["session"] = session
        if session is not None:
            return Principal(
                session.name,
                client.formatted_address,
                may_read=True,
                may_act=True,
                csrf=session.csrf,
                can_log_in=True,
            )

        read_cookies = self.cookies.read(headers, READ_COOKIE, client.host)
        if read_cookies:
            self._date_logins()
        has_token = any(map(self.is_read_token, [bearer, *read_cookies]))
        # A damaged list of logins must not lock out the read token.
        is_valid = self.is_read_token if has_token else self.is_valid_read_cookie
        has_login = any(map(is_valid, read_cookies))
        is_public = self._is_public and self.has_trusted_host(client)
        may_read = has_token or has_login or bool(client.user) or is_public
        return Principal(
            client.user,
            client.formatted_address,
            may_read,
            can_log_in=bool(password_id),
            has_read_only_login=has_login,
        )

    def remember_login(self, request: Request, response: Response, password_id: str) -> None:
        """Set a cookie that lets the user read after the session expires, until they log out."""
        client = get_client(request)
        # A login succeeds without this cookie, because the disk may be full.
        with suppress(UserError):
            # The request's principal may owe its access to the previous session or password.
            reader = self.authenticate(request.scope, client)
            if reader.has_read_only_login or not reader.may_read:
                self.replace_read_cookie(request, response, password_id)

    def replace_read_cookie(self, request: Request, response: Response, password_id: str) -> None:
        """Give the browser a new login cookie and revoke its old ones, or raise `UserError`."""
        client = get_client(request)
        cookie = self.credentials.issue_read_cookie(password_id, time.time())
        self.cookies.set(response, READ_COOKIE, client.host, cookie, secure=client.secure)
        self.revoke_read_cookies(request.headers, client)

    def end_sessions(self, headers: Headers, client: ClientInfo) -> None:
        """End the sessions whose cookies the browser has sent."""
        for secret in self.cookies.read(headers, SESSION_COOKIE, client.host):
            self.sessions.end(secret)

    def revoke_read_cookies(self, headers: Headers, client: ClientInfo) -> None:
        """Revoke the login cookies that the browser has sent, or raise `UserError`."""
        for cookie in self.cookies.read(headers, READ_COOKIE, client.host):
            if not self.is_read_token(cookie):
                self.credentials.revoke_read_cookie(cookie)

    def _date_logins(self) -> None:
        """Date the logins that a wrong clock or a full disk has left without a start time."""
        # A standby only has a copy of the leader's logins.
        if self._stands_by:
            return
        try:
            self.credentials.date_logins(time.time())
        except UserError as error:
            self.warn_once("earlier logins to the dashboard may not work", error)

    def _password_id(self) -> str:
        """Return the password's ID, or "" if it is unset or unreadable.

        An unreadable password prevents logins, but the read token keeps working.
        """
        try:
            return self.credentials.password_id
        except UserError as error:
            self.warn_once("nobody can log in to the dashboard", error)
            return ""

    def is_valid_setup_link(self, secret: str) -> bool:
        try:
            return self.credentials.is_valid_setup_link(secret, time.time())
        except UserError as error:
            self.warn_once("the link for the first password cannot be checked", error)
            return False

    def warn_once(self, consequence: str, error: UserError) -> None:
        self._warnings.warn(f"{consequence}: {error.with_hint}")

    def has_trusted_host(self, client: ClientInfo) -> bool:
        return is_trusted_host(client.host, self._configured_names)

    def may_offer_login(self, client: ClientInfo) -> bool:
        """Return whether a client without read access gets the login page at the name it used.

        TLS makes DNS rebinding hard, but not impossible: a proxy may accept plain HTTP, or a user
        may dismiss the certificate warning. So TLS never opens a page that needs no secret.
        """
        return self.has_trusted_host(client) or (client.secure and not self._is_public)

    def is_read_token(self, presented: str) -> bool:
        return secrets_match(self.credentials.token, presented)

    def is_valid_read_cookie(self, cookie: str) -> bool:
        """Return whether the cookie contains the read token, or a secret from a login."""
        if self.is_read_token(cookie):
            return True
        if not self._password_id():
            return False
        return self.credentials.is_login_cookie(cookie, time.time())


def _seems_plain_http(headers: Headers) -> bool:
    """Return whether a browser that follows a link seems to reach its proxy over HTTP.

    Only a form names its origin, and by then the password has been sent. But browsers send
    Sec-Fetch-Site, and accept Brotli, only over HTTPS. Safari before 16.4 does only the latter.
    """
    if "sec-fetch-site" in headers:
        return False
    # This comes before Brotli, which some proxies accept on the browser's behalf.
    if headers.get("x-forwarded-proto") == "http":
        return True
    # Other programs omit these headers over HTTPS too, but they do not ask for an upgrade.
    return "upgrade-insecure-requests" in headers and "br" not in headers.get("accept-encoding", "")


def get_bearer_token(headers: Headers) -> str:
    """Return the bearer token from the Authorization header, or "" if there is none."""
    scheme, _, value = headers.get("authorization", "").partition(" ")
    return value.strip() if scheme.lower() == "bearer" else ""
