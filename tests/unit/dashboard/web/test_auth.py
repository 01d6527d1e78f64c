"""Tests for the authentication middleware and the login.

The application behind the middleware returns the principal that it sees.
"""

from __future__ import annotations

import asyncio
import errno
import os
import tempfile
import time
from http import HTTPStatus
from itertools import count
from typing import Any
from unittest.mock import Mock

import pytest
from starlette.applications import Starlette
from starlette.datastructures import Headers
from starlette.responses import JSONResponse, StreamingResponse
from starlette.routing import Route
from starlette.testclient import TestClient

from tests.support.servers.dashboard import (
    DASHBOARD_PASSWORD,
    DashboardHarness,
    create_dashboard,
    create_test_client,
    follow_cookie_check,
    log_in,
    set_password,
)
from thirdvote.common.http.http_connection import HttpError
from thirdvote.dashboard.access import credentials
from thirdvote.dashboard.context import get_principal
from thirdvote.dashboard.web.app import make_app
from thirdvote.dashboard.web.auth import (
    Authenticator,
    TrustedProxies,
    is_trusted_host,
    parse_client_info,
)
from thirdvote.dashboard.web.auth_middleware import AuthMiddleware
from thirdvote.dashboard.web.login import AUTH_BURST, GLOBAL_AUTH_BURST, login_routes

HOST = "http://192.0.2.20:5480"
HTML_HEADERS = {"Accept": "text/html"}
# The principal of a browser that has followed the token link.
ANONYMOUS_READER = {"name": "", "address": "198.51.100.7:40000", "may_read": True, "may_act": False}
CLUSTER_PATH = "/clusters/web"


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


def change_password(data):
    credentials.set_password(data, "other words here")


def delete_password(data):
    (data / "dashboard" / "password").unlink()


class AuthHarness:
    """A small application behind the authentication middleware, with a manual clock."""

    def __init__(self, directory, **settings):
        self.dashboard: DashboardHarness = create_dashboard(
            directory, **({"dashboard_access": "token"} | settings)
        )
        self.token = credentials.ensure_token(directory)
        self.now = 0.0
        self.action_bodies: list[str] = []
        self.replace_credential = credentials.create_read_token
        authenticator = Authenticator(self.dashboard.context, lambda: self.now)
        routes = [
            Route("/healthz", self.show_principal),
            Route("/stream", self.stream),
            Route("/clusters/{name}", self.show_principal),
            Route("/api/v1/release", self.record_action, methods=["POST"]),
            *login_routes(self.dashboard.context, authenticator),
        ]
        self.app = AuthMiddleware(Starlette(routes=routes), authenticator)
        self.client = self.new_browser()

    def new_browser(self, address="198.51.100.7", base=HOST):
        client = create_test_client(self.app, address, base)
        client.headers["Accept"] = "*/*"
        return client

    async def show_principal(self, request):
        principal = get_principal(request)
        return JSONResponse(
            {
                "name": principal.name,
                "address": principal.address,
                "may_read": principal.may_read,
                "may_act": principal.may_act,
            }
        )

    async def stream(self, request):
        """Stream forever, and replace a credential after the second chunk."""

        async def chunks():
            for number in count(1):
                yield str(number)
                if number == 2:
                    self.replace_credential(self.dashboard.context.data)

        return StreamingResponse(chunks())

    async def record_action(self, request):
        self.action_bodies.append((await request.body()).decode())
        return JSONResponse({})

    def act(self, csrf, **headers):
        """Send a state-changing request and return its status code."""
        data = {"node": "2"} | ({} if csrf is None else {"csrf": csrf})
        return int(self.client.post("/api/v1/release", data=data, headers=headers).status_code)


@pytest.fixture
def harness(tmp_path):
    return AuthHarness(tmp_path)


def test_token_link_sets_cookie_and_redirects(harness):
    response = harness.client.get(f"{CLUSTER_PATH}?token={harness.token}&since=1")

    assert response.status_code == 303
    assert follow_cookie_check(harness.client, response) == f"{CLUSTER_PATH}?since=1"
    cookie = response.headers["set-cookie"].lower()
    assert "thirdvote-http-look-5480=" in cookie
    assert "httponly" in cookie
    assert "samesite=lax" in cookie
    assert "secure" not in cookie
    assert harness.client.get(CLUSTER_PATH).json() == ANONYMOUS_READER


def test_cookie_is_secure_over_https(harness):
    browser = harness.new_browser(base="https://192.0.2.20:5480")
    response = browser.get(f"/?token={harness.token}")
    assert "secure" in response.headers["set-cookie"].lower()


def test_token_link_never_redirects_to_another_site(harness):
    response = harness.client.get(f"{HOST}//example.com/?token={harness.token}")
    assert follow_cookie_check(harness.client, response) == "/example.com/"


def test_bearer_token_grants_read_access(harness):
    response = harness.client.get(CLUSTER_PATH, headers=bearer(harness.token))
    assert response.json()["may_read"]


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"Authorization": "Bearer wrong"},
        {"Authorization": "Bearer "},
        {"Authorization": "Bearer \xe9"},
        {"Authorization": "Basic TOKEN"},
        {"X-Token": "TOKEN"},
        {"Cookie": "thirdvote-look-5480=wrong"},
        {"Cookie": "thirdvote-look-5480="},
        {"Cookie": "thirdvote-session-5480=TOKEN"},
        {"X-Forwarded-For": "127.0.0.1", "X-Forwarded-User": "admin"},
    ],
)
def test_missing_or_misplaced_token_returns_401(harness, headers):
    raw_headers = [
        (name.encode(), value.replace("TOKEN", harness.token).encode("latin-1"))
        for name, value in headers.items()
    ]
    response = harness.client.get(CLUSTER_PATH, headers=raw_headers)

    assert response.status_code == 401
    assert response.headers["www-authenticate"] == "Bearer"
    assert "thirdvote dashboard token" in response.json()["hint"]


@pytest.mark.parametrize(
    ("method", "path", "command"),
    [("GET", CLUSTER_PATH, "token"), ("POST", "/api/v1/release", "token --act")],
)
def test_invalid_token_is_not_reported_as_missing(harness, method, path, command):
    error = harness.client.request(method, path, headers=bearer("of-last-year")).json()

    assert "not valid, or no longer" in error["detail"]
    assert f"`thirdvote dashboard {command}`" in error["hint"]


def test_browser_without_token_is_redirected_to_login(harness):
    response = harness.client.get(f"{CLUSTER_PATH}?since=1", headers=HTML_HEADERS)
    assert response.status_code == 303
    assert response.headers["location"] == "/login?next=%2Fclusters%2Fweb%3Fsince%3D1"

    response = harness.client.get("/?token=wrong", headers=HTML_HEADERS)
    login_page = harness.client.get(response.headers["location"], headers=HTML_HEADERS).text
    assert "no longer valid" in login_page


def test_new_token_replaces_the_old_one(harness, tmp_path):
    harness.client.get(f"/?token={harness.token}")
    assert harness.client.get(CLUSTER_PATH).status_code == 200
    credentials.create_read_token(tmp_path)
    assert harness.client.get(CLUSTER_PATH).status_code == 401


def test_open_access_is_for_reading_only(tmp_path):
    harness = AuthHarness(tmp_path, dashboard_access="open")
    assert harness.client.get(CLUSTER_PATH).json()["may_read"]

    response = harness.client.post("/api/v1/release")
    assert response.status_code == 403
    assert harness.action_bodies == []
    assert "thirdvote dashboard token --act" in response.json()["hint"]


@pytest.mark.parametrize("path", ["/badge/x", "/badge/", "/static/a/b", "/static/"])
def test_missing_public_path_reveals_no_state(tmp_path, path):
    context = create_dashboard(tmp_path, dashboard_access="token").context
    client = TestClient(make_app(context))
    response = client.get(path, headers=HTML_HEADERS)

    context.live_state.set_status(None)

    assert response.status_code == 404
    assert context.live_state.answered_at not in response.text
    assert client.get(path, headers=HTML_HEADERS).text == response.text


@pytest.mark.parametrize(
    ("scheme", "settings", "status"),
    [
        ("https", {}, HTTPStatus.OK),
        ("http", {}, HTTPStatus.MISDIRECTED_REQUEST),
        ("https", {"dashboard_access": "open"}, HTTPStatus.MISDIRECTED_REQUEST),
    ],
)
def test_login_under_any_name_needs_tls(tmp_path, scheme, settings, status):
    browser = AuthHarness(tmp_path, **settings).new_browser(base=f"{scheme}://nas.fritz.box:5480")

    assert browser.get("/login").status_code == status
    assert browser.get(CLUSTER_PATH).status_code != HTTPStatus.OK


@pytest.mark.parametrize("path", ["/login", "/password"])
@pytest.mark.parametrize(
    ("headers", "is_refused"),
    [
        ({"X-Forwarded-Proto": "http"}, True),
        ({"X-Forwarded-Proto": "http", "Accept-Encoding": "gzip, br"}, True),
        ({"Upgrade-Insecure-Requests": "1"}, True),
        ({"Upgrade-Insecure-Requests": "1", "Accept-Encoding": "gzip, deflate, br"}, False),
        ({"X-Forwarded-Proto": "http", "Sec-Fetch-Site": "none"}, False),
        ({}, False),
    ],
)
def test_http_proxy_is_refused_before_the_password_form(harness, path, headers, is_refused):
    proxy = harness.new_browser(base="https://vote.example.com")

    response = proxy.get(path, headers={"Accept-Encoding": "gzip, deflate"} | headers)

    assert (response.status_code == HTTPStatus.MISDIRECTED_REQUEST) is is_refused


def test_unknown_host_names_are_refused(tmp_path):
    harness = AuthHarness(
        tmp_path,
        dashboard_access="open",
        dashboard_url="https://arbitrator.example.com",
        enroll_address="vote.example.com",
    )
    foreign_client = harness.new_browser(base="http://evil.example.com:5480")

    assert foreign_client.get(CLUSTER_PATH).status_code == HTTPStatus.MISDIRECTED_REQUEST
    assert foreign_client.get("/login").status_code == HTTPStatus.MISDIRECTED_REQUEST
    login = foreign_client.post("/login", data={"password": "x"})
    assert login.status_code == HTTPStatus.MISDIRECTED_REQUEST

    # The token link works under any host name.
    assert foreign_client.get(f"{CLUSTER_PATH}?token={harness.token}").status_code == 303
    assert foreign_client.get(CLUSTER_PATH).status_code == 200

    for configured_name in ("arbitrator.example.com", "vote.example.com"):
        browser = harness.new_browser(base=f"http://{configured_name}")
        assert browser.get(CLUSTER_PATH).status_code == 200


@pytest.mark.parametrize(
    ("host", "is_trusted"),
    [
        ("192.0.2.20:5480", True),
        ("[2001:db8::1]:5480", True),
        ("nas:5480", True),
        ("NAS.local", True),
        ("arbitrator.example.com.:5480", True),
        ("evil.example.com", False),
        ("192.0.2.20.example.com", False),
        ("arbitrator.example.com.evil.example.com", False),
        ("", False),
        (":5480", False),
    ],
)
def test_only_local_and_configured_hosts_are_trusted(host, is_trusted):
    assert is_trusted_host(host, {"arbitrator.example.com"}) is is_trusted


def test_stream_ends_when_credential_is_replaced(harness, tmp_path):
    """Replace the read token, the write token and the password, each after two chunks."""
    harness.client.get(f"/?token={harness.token}")
    assert harness.client.get("/stream").text == "12"

    write_token = credentials.create_write_token(tmp_path)
    harness.replace_credential = credentials.create_write_token
    assert harness.new_browser().get("/stream", headers=bearer(write_token)).text == "12"

    log_in(harness.client, harness.dashboard)
    harness.replace_credential = change_password
    assert harness.client.get("/stream").text == "12"

    assert not [entry for entry in harness.dashboard.events if entry["level"] != "info"]


@pytest.mark.parametrize(
    "replace",
    [
        credentials.create_read_token,
        change_password,
        delete_password,
    ],
)
def test_login_read_cookie_ends_with_token_or_password(harness, tmp_path, replace):
    log_in(harness.client, harness.dashboard)
    harness.client.cookies.delete("thirdvote-http-session-5480")
    assert harness.client.get(CLUSTER_PATH).json()["may_read"], (
        "read access must outlast the session"
    )

    read_cookie = harness.client.cookies["thirdvote-http-look-5480"]
    assert harness.token not in read_cookie, "the cookie reveals the token"
    assert harness.new_browser().get(f"/?token={read_cookie}").headers["location"].endswith("old=1")

    replace(tmp_path)
    assert harness.client.get(CLUSTER_PATH).status_code == 401


@pytest.mark.slow
def test_password_change_keeps_token_link_access(harness, tmp_path):
    log_in(harness.client, harness.dashboard)
    harness.client.get(f"/?token={harness.token}")

    change_password(tmp_path)

    assert harness.client.get(CLUSTER_PATH).json() == ANONYMOUS_READER


PROXY = "192.0.2.7"
FORWARDED = (
    ("X-Forwarded-For", "198.51.100.1"),
    ("X-Forwarded-Host", "arbitrator"),
    ("X-Forwarded-Proto", "https"),
    ("X-Forwarded-User", "alice"),
)


def identify_caller(peer, *headers, user_header="X-Forwarded-User"):
    """Return the client info of a request from `peer`, if `PROXY` is a trusted proxy."""
    raw = [(name.lower().encode(), value.encode()) for name, value in (("Host", "page"), *headers)]
    proxies = TrustedProxies.parse(f"{PROXY}/32, 2001:db8::/64", user_header)
    return parse_client_info((peer, 4_000), "http", Headers(raw=raw), proxies)


def test_trusted_proxy_names_the_user(tmp_path):
    harness = AuthHarness(
        tmp_path, dashboard_proxy_address=f"{PROXY}/32", dashboard_proxy_header="X-Forwarded-User"
    )
    headers = {"X-Forwarded-User": "alice", "X-Forwarded-For": "203.0.113.9, 198.51.100.1"}
    principal = harness.new_browser(PROXY).get(CLUSTER_PATH, headers=headers).json()

    assert principal == {
        "name": "alice",
        "address": "198.51.100.1:40000",
        "may_read": True,
        "may_act": False,
    }
    assert harness.new_browser("192.0.2.8").get(CLUSTER_PATH, headers=headers).status_code == 401
    assert harness.new_browser(PROXY).get(CLUSTER_PATH).status_code == 401


def test_headers_from_untrusted_peers_are_ignored():
    caller = identify_caller("192.0.2.8", *FORWARDED)

    assert caller.address == "192.0.2.8"
    assert caller.host == "page"
    assert caller.secure is False
    assert caller.user == ""


@pytest.mark.parametrize("peer", [PROXY, f"::ffff:{PROXY}", "2001:db8::9"])
def test_headers_from_trusted_proxy_are_used(peer):
    caller = identify_caller(peer, *FORWARDED)

    assert caller.address == "198.51.100.1"
    assert caller.host == "arbitrator"
    assert caller.secure is True
    assert caller.user == "alice"


def test_user_header_is_ignored_unless_configured():
    assert identify_caller(PROXY, *FORWARDED, user_header="").user == ""


@pytest.mark.parametrize(
    ("chain", "address"),
    [
        ("203.0.113.1, 198.51.100.1", "198.51.100.1"),
        (f"203.0.113.1, 198.51.100.1, {PROXY}", "198.51.100.1"),
        ("[2001:db8:5::1]", "2001:db8:5::1"),
        (PROXY, PROXY),
        ("nonsense", PROXY),
        ("", PROXY),
    ],
)
def test_forged_entries_before_the_proxy_are_ignored(chain, address):
    assert identify_caller(PROXY, ("X-Forwarded-For", chain)).address == address


@pytest.mark.parametrize(
    "names",
    [("alice", "mallory"), ("",), ("a\x1bb",), ("a" * 101,)],
    ids=["two names", "empty", "control character", "too long"],
)
def test_suspicious_user_names_are_ignored(names):
    headers = [("X-Forwarded-User", name) for name in names]
    assert identify_caller(PROXY, *headers).user == ""


def test_logged_in_user_can_act_with_csrf_token(harness):
    csrf = log_in(harness.client, harness.dashboard)
    assert harness.act(csrf) == 200
    assert harness.act(None, **{"X-CSRF-Token": csrf}) == 200
    assert harness.action_bodies[0] == f"node=2&csrf={csrf}", "the middleware consumed the body"


def test_cross_site_form_is_rejected(harness):
    csrf = log_in(harness.client, harness.dashboard)

    assert harness.act(csrf=None) == 403
    assert harness.act(csrf="wrong") == 403
    assert harness.act(csrf, Origin="http://evil.example.com") == 403
    assert harness.act(csrf, Origin="null") == 403
    assert harness.act(csrf, **{"Sec-Fetch-Site": "same-site", "Origin": HOST}) == 403
    assert harness.action_bodies == []


def test_same_origin_form_is_accepted(harness):
    csrf = log_in(harness.client, harness.dashboard)

    assert harness.act(csrf, **{"Sec-Fetch-Site": "same-origin", "Origin": HOST}) == 200
    assert harness.act(csrf, Origin=HOST) == 200


def test_expired_session_returns_to_page_after_login(harness):
    set_password(harness.dashboard)
    harness.client.get(f"/?token={harness.token}")
    for referer, path in (
        (f"{HOST}{CLUSTER_PATH}?a=1", "%2Fclusters%2Fweb%3Fa%3D1"),
        ("https://example.com/a", "%2F"),
        ("", "%2F"),
    ):
        response = harness.client.post("/act/release", headers={**HTML_HEADERS, "Referer": referer})
        assert response.status_code == 303
        assert response.headers["location"] == f"/login?next={path}&ended=1"


def test_api_action_requires_act_token(harness, tmp_path):
    set_password(harness.dashboard)
    write_token = credentials.create_write_token(tmp_path)

    assert harness.act(csrf=None, **bearer(harness.token)) == 403
    assert harness.act(csrf=None, **bearer(write_token)) == 200
    principal = harness.client.get(CLUSTER_PATH, headers=bearer(write_token)).json()
    assert principal["may_act"]


def test_request_rejected_by_server_has_no_effect(harness, tmp_path):
    """The HTTP server passes its reason for the rejection in the ASGI scope."""
    headers = [
        (b"authorization", f"Bearer {credentials.create_write_token(tmp_path)}".encode()),
        (b"host", b"localhost"),
    ]
    sent: list[Any] = []

    async def receive():
        return {"type": "http.request", "body": b"node=2", "more_body": False}

    async def send(message):
        sent.append(message)

    scope = {
        "type": "http",
        "method": "POST",
        "path": "/api/v1/release",
        "query_string": b"",
        "headers": headers,
        "client": ("::1", 1),
    }
    error = HttpError("too long", "send less", HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
    asyncio.run(harness.app(scope | {"refused": error}, receive, send))
    assert sent[0]["status"] == 413
    assert harness.action_bodies == []
    assert b'"detail":"too long"' in sent[1]["body"]


@pytest.mark.parametrize("path", ["/healthz", "/login", CLUSTER_PATH, "/nowhere"])
def test_every_response_has_security_headers(harness, path):
    headers = harness.client.get(path).headers
    assert "frame-ancestors 'none'" in headers["content-security-policy"]
    assert "unsafe" not in headers["content-security-policy"]
    assert headers["x-content-type-options"] == "nosniff"
    assert headers["cache-control"] == "no-store"


def test_unreadable_token_file_path_is_only_logged(harness, tmp_path):
    path = tmp_path / "dashboard" / "token"
    path.unlink()
    path.mkdir()
    response = harness.client.get(CLUSTER_PATH)

    assert response.status_code == 503
    assert str(tmp_path) not in response.text
    assert str(path) in harness.dashboard.events[-1]["text"]


def test_unreadable_password_does_not_prevent_reading(tmp_path):
    harness = AuthHarness(tmp_path, dashboard_password_file=str(tmp_path))
    for _ in range(3):
        response = harness.client.get(CLUSTER_PATH, headers=bearer(harness.token))
        assert response.status_code == 200

    log_prefixes = [entry["text"].partition(":")[0] for entry in harness.dashboard.events]
    assert log_prefixes == ["nobody can log in to the dashboard"]

    response = harness.client.post("/login", data={"password": DASHBOARD_PASSWORD})
    assert response.status_code == 503
    assert str(tmp_path) not in response.text


def test_login_redirects_to_requested_page(tmp_path):
    dashboard = create_dashboard(tmp_path, dashboard_access="token")
    set_password(dashboard)
    client = create_test_client(make_app(dashboard.context))
    form = client.get("/login", params={"next": "/clusters/web?a=1"}).text
    assert 'value="/clusters/web?a=1"' in form
    assert "Nothing was changed" in client.get("/login", params={"ended": "1"}).text

    response = client.post(
        "/login", data={"password": DASHBOARD_PASSWORD, "next": "/clusters/web?a=1"}
    )
    assert response.status_code == 303
    assert follow_cookie_check(client, response) == "/clusters/web?a=1"
    assert client.get("/login").status_code == 303, "the form is shown again"
    assert "admin has logged in" in dashboard.events[-1]["text"]


@pytest.mark.parametrize(
    "target",
    ["//example.com", "/\\example.com", "https://example.com", "javascript:alert(1)", "", "/a\nb"],
)
def test_login_never_redirects_to_another_site(tmp_path, target):
    dashboard = create_dashboard(tmp_path)
    set_password(dashboard)
    client = create_test_client(make_app(dashboard.context))
    response = client.post("/login", data={"password": DASHBOARD_PASSWORD, "next": target})

    assert follow_cookie_check(client, response) == "/"
    assert "<script>" not in client.get("/login", params={"next": '/"><script>'}).text


def create_first_link(data):
    credentials.ensure_token(data)
    return credentials.Credentials(data).create_setup_link(time.time())


def post_first_password(
    client, key, password=DASHBOARD_PASSWORD, confirmation=DASHBOARD_PASSWORD, **headers
):
    return client.post(
        "/password", data={"key": key, "password": password, "again": confirmation}, headers=headers
    )


def test_first_visitor_sets_password_and_goes_to_enrol(tmp_path):
    dashboard = create_dashboard(tmp_path, dashboard_access="token")
    key = create_first_link(tmp_path)
    client = create_test_client(make_app(dashboard.context))

    # Opening the link does not use it up, as a chat program may fetch it for a preview.
    for _ in range(2):
        response = client.get("/password", params={"key": key})
        assert response.status_code == 200
        assert f'value="{key}"' in response.text

    # Neither does an invalid form.
    too_short = post_first_password(client, key, password="short", confirmation="short")
    mistyped = post_first_password(client, key, confirmation="other words here")
    cross_site = post_first_password(client, key, Origin="http://evil.example.com")
    assert too_short.status_code == 400
    assert mistyped.status_code == 400
    assert cross_site.status_code == 403

    # A valid form logs the visitor in. The confirmation is shown once.
    response = post_first_password(client, key)
    assert response.status_code == 303
    assert follow_cookie_check(client, response) == "/enrol"
    assert "The password is saved" in client.get("/enrol", headers=HTML_HEADERS).text
    assert "The password is saved" not in client.get("/enrol", headers=HTML_HEADERS).text
    assert client.post("/act/open-window", data={"csrf": "wrong"}).status_code == 403

    # The link is now used up, and the next visitor needs the password.
    other = create_test_client(make_app(dashboard.context))
    reopened = other.get("/password", params={"key": key})
    resubmitted = post_first_password(other, key, "other words here", "other words here")
    login = other.post("/login", data={"password": DASHBOARD_PASSWORD})
    assert reopened.headers["location"] == "/login?next=%2Fenrol&used=1"
    assert resubmitted.headers["location"] == "/login?next=%2Fenrol&used=1"
    assert follow_cookie_check(other, login) == "/"
    assert key not in str(dashboard.events)


def test_login_page_explains_how_to_set_password(tmp_path):
    dashboard = create_dashboard(tmp_path, dashboard_access="token")
    client = create_test_client(make_app(dashboard.context))
    assert "The second one sets the password" in client.get("/login").text

    credentials.set_password(tmp_path, DASHBOARD_PASSWORD)
    delete_password(tmp_path)
    assert "thirdvote dashboard password</code>" in client.get("/login").text


@pytest.mark.parametrize(
    "settings", [{}, {"dashboard_access": "open"}, {"dashboard_proxy_address": "198.51.100.7/32"}]
)
def test_first_password_requires_first_link(tmp_path, settings):
    dashboard = create_dashboard(
        tmp_path,
        **({"dashboard_access": "token", "dashboard_proxy_header": "X-Forwarded-User"} | settings),
    )
    create_first_link(tmp_path)
    client = create_test_client(make_app(dashboard.context))
    client.headers["X-Forwarded-User"] = "alice"
    token = credentials.ensure_token(tmp_path)
    client.get("/", params={"token": token})
    assert client.get("/").status_code == 200

    for key in ("", token, client.cookies["thirdvote-http-look"]):
        assert post_first_password(client, key).headers["location"].endswith("used=1")
    assert not credentials.Credentials(tmp_path).had_password


def test_logout_ends_the_session(tmp_path):
    dashboard = create_dashboard(tmp_path)
    client = create_test_client(make_app(dashboard.context))
    client.cookies.set("thirdvote-http-session", "chosen-by-another")
    csrf = log_in(client, dashboard)
    cookies = {
        cookie.name: cookie.value for cookie in client.cookies.jar if "testserver" in cookie.domain
    }
    assert "chosen-by-another" not in cookies.values()
    assert client.post("/logout").status_code == 403, "logout needs the CSRF token"
    assert client.post("/logout", data={"csrf": csrf}).status_code == 303

    client.cookies.clear()
    client.cookies.update(cookies)
    assert client.post("/logout", data={"csrf": csrf}).status_code == 403, (
        "the old cookie still works"
    )


@pytest.mark.parametrize("used_link", [False, True])
def test_logout_ends_reading(tmp_path, used_link):
    dashboard = create_dashboard(tmp_path, dashboard_access="token")
    token = credentials.ensure_token(tmp_path)
    client = create_test_client(make_app(dashboard.context))
    client.get(f"/?token={token}" if used_link else "/")
    log_in(client, dashboard)
    assert client.get("/").status_code == 200

    # Log in again after the session has ended, and copy the cookies to another browser.
    client.cookies.delete("thirdvote-http-session")
    csrf = log_in(client, dashboard)
    other_browser = create_test_client(make_app(dashboard.context))
    other_browser.cookies.update(client.cookies)

    client.post("/logout", data={"csrf": csrf})

    assert client.get("/").status_code == 401
    assert other_browser.get("/").status_code == 401


def test_logout_ends_access_from_the_link(harness):
    log_in(harness.client, harness.dashboard)
    harness.now += credentials.MAX_SESSION_AGE_S
    copy = harness.new_browser()
    copy.cookies.update(harness.client.cookies)
    harness.client.get(f"/?token={harness.token}")

    assert harness.client.post("/logout").status_code == 303

    assert harness.client.get(CLUSTER_PATH).status_code == 401
    assert copy.get(CLUSTER_PATH).status_code == 401


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EROFS])
def test_logout_says_if_it_cannot_be_saved(harness, monkeypatch, code):
    csrf = log_in(harness.client, harness.dashboard)
    monkeypatch.setattr(tempfile, "mkstemp", Mock(side_effect=OSError(code, os.strerror(code))))

    response = harness.client.post("/logout", data={"csrf": csrf})

    assert response.status_code == 503
    assert "the logout cannot be saved" in response.text
    assert "a logout from the dashboard cannot be saved" in str(harness.dashboard.events)
    assert not harness.client.cookies


def test_each_login_renews_the_lasting_read_cookie(harness):
    set_password(harness.dashboard)
    for _ in range(2):
        response = harness.client.post("/login", data={"password": DASHBOARD_PASSWORD})
        headers = response.headers.get_list("set-cookie")
        session_cookie, read_cookie = (header for header in headers if "Max-Age=0" not in header)
        assert "Max-Age" not in session_cookie
        assert f"Max-Age={90 * 86_400}" in read_cookie


def test_login_from_an_earlier_release_works_and_expires(harness, tmp_path, monkeypatch):
    log_in(harness.client, harness.dashboard)
    harness.now += credentials.MAX_SESSION_AGE_S
    logins = tmp_path / "dashboard" / "logins"
    logins.write_text(logins.read_text().split()[0])
    headers = {
        "Cookie": f"thirdvote-look-5480={harness.client.cookies['thirdvote-http-look-5480']}"
    }
    assert harness.client.get(CLUSTER_PATH, headers=headers).status_code == 200

    expires_at = time.time() + credentials.READ_COOKIE_TTL_S
    monkeypatch.setattr(time, "time", lambda: expires_at)
    assert harness.client.get(CLUSTER_PATH, headers=headers).status_code == 401


def test_logout_works_after_the_session_has_ended(harness):
    log_in(harness.client, harness.dashboard)
    harness.now += credentials.MAX_SESSION_AGE_S
    copy = harness.new_browser()
    copy.cookies.update(harness.client.cookies)

    assert harness.act(csrf=None) == 403
    assert harness.client.post("/logout", headers={"Origin": "null"}).status_code == 403
    assert copy.get("/logout").status_code == 200

    assert harness.client.post("/logout").status_code == 303
    assert copy.get(CLUSTER_PATH).status_code == 401


def test_every_way_to_log_in_reports_a_dropped_cookie(harness, tmp_path):
    client = harness.client
    responses = [
        client.get(f"/?token={harness.token}"),
        post_first_password(client, create_first_link(tmp_path)),
        client.post("/login", data={"password": DASHBOARD_PASSWORD}),
    ]
    client.cookies.clear()
    for response in responses:
        assert "Allow cookies" in client.get(response.headers["location"]).text

    # Read access does not hide that the session's cookie is missing.
    client.get(f"/?token={harness.token}")
    assert "Allow cookies" in client.get(responses[-1].headers["location"]).text


@pytest.mark.parametrize(
    ("url", "headers", "is_secure"),
    [
        ("", {"Origin": "http://vote.lan"}, False),
        ("http://vote.lan/", {"X-Forwarded-Proto": "http"}, False),
        ("http://vote.lan", {}, True),
        ("http://vote.lan", {"X-Forwarded-Proto": "http", "Origin": "https://vote.lan"}, True),
        ("https://vote.lan", {"X-Forwarded-Proto": "http"}, True),
        ("", {"Origin": "http://other.lan"}, True),
        ("", {"X-Forwarded-Proto": "http"}, False),
    ],
)
def test_cookie_is_secure_unless_the_browser_uses_http(tmp_path, url, headers, is_secure):
    harness = AuthHarness(tmp_path, dashboard_url=url)
    proxy = harness.new_browser(base="https://vote.lan")
    response = proxy.get(f"/?token={harness.token}", headers=headers)
    assert ("; Secure" in response.headers["set-cookie"]) is is_secure


def test_http_login_avoids_the_names_of_secure_cookies(harness):
    """A browser would ignore such a cookie, and keep the Secure one."""
    secure_browser = harness.new_browser(base="https://192.0.2.20:5480")
    log_in(secure_browser, harness.dashboard)
    log_in(harness.client, harness.dashboard)

    assert set(secure_browser.cookies) == {"thirdvote-look-5480", "thirdvote-session-5480"}
    assert set(secure_browser.cookies).isdisjoint(harness.client.cookies)


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize(("valid", "stale"), [("look", "http-look"), ("http-look", "look")])
def test_stale_cookie_does_not_hide_a_valid_one(harness, scheme, valid, stale):
    browser = harness.new_browser(base=f"{scheme}://nas")
    cookies = f"thirdvote-{stale}=old; thirdvote-{valid}={harness.token}"

    assert browser.get(CLUSTER_PATH, headers={"Cookie": cookies}).status_code == 200


def test_login_survives_turning_tls_on_until_logout(harness):
    csrf = log_in(harness.client, harness.dashboard)
    harness.client.base_url = "https://192.0.2.20:5480"
    assert harness.client.get(CLUSTER_PATH).json()["may_act"]

    harness.client.post("/logout", data={"csrf": csrf})

    assert not harness.client.cookies


def test_password_guessing_is_rate_limited(tmp_path):
    dashboard = create_dashboard(tmp_path, dashboard_access="token")
    set_password(dashboard)
    client = create_test_client(make_app(dashboard.context))

    guesses = [
        client.post("/login", data={"password": f"guess {n}"}) for n in range(AUTH_BURST + 1)
    ]
    correct_login = client.post("/login", data={"password": DASHBOARD_PASSWORD})

    assert [guess.status_code for guess in guesses] == [403] * AUTH_BURST + [429]
    assert correct_login.status_code == 429
    logged_guesses = [entry for entry in dashboard.events if "wrong password" in entry["text"]]
    assert len(logged_guesses) == AUTH_BURST


@pytest.mark.slow
def test_guesses_from_four_addresses_allow_valid_login(tmp_path):
    dashboard = create_dashboard(tmp_path, dashboard_access="token")
    set_password(dashboard)
    app = make_app(dashboard.context)
    for number in range(4):
        guesser = create_test_client(app, f"203.0.113.{number}")
        statuses = [
            guesser.post("/login", data={"password": "x"}).status_code for _ in range(AUTH_BURST)
        ]
        assert statuses == [403] * AUTH_BURST

    response = create_test_client(app).post(
        "/login", data={"password": DASHBOARD_PASSWORD}, follow_redirects=False
    )

    assert response.status_code == 303


def test_global_rate_limit_exempts_token_holders(tmp_path):
    harness = AuthHarness(tmp_path, dashboard_proxy_address="198.51.100.7")
    set_password(harness.dashboard)

    def guess_from(host_number, **headers):
        headers = {"X-Forwarded-For": f"203.0.113.{host_number}", **headers}
        return harness.client.post("/login", data={"password": "x"}, headers=headers).status_code

    statuses = [guess_from(number) for number in range(GLOBAL_AUTH_BURST + 1)]
    status_with_token = guess_from(99, **bearer(harness.token))

    assert statuses == [403] * GLOBAL_AUTH_BURST + [429]
    assert status_with_token == 403
