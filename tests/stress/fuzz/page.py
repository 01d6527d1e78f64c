"""Fuzz the dashboard and its API with anonymous, read-only and privileged requests.

The first byte of an input selects the role. The invariants are:

- No request raises an exception.
- An anonymous client learns nothing about any cluster.
- No write operation runs without permission.
- No response redirects to another site or reflects markup from the request.
"""

from __future__ import annotations

import html
import tempfile
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any
from urllib.parse import unquote, unquote_plus, urljoin, urlsplit

import h11
from starlette.types import Message

from tests.stress.fuzz.engine import Target
from tests.stress.fuzz.loop import Loop
from tests.stress.fuzz.mutate import dictionary_mutator
from tests.support.samples.clusters import build_cluster, build_split_cluster
from tests.support.servers.dashboard import (
    NOW,
    FakeHistoryStore,
    create_dashboard,
    create_test_client,
    log_in,
)
from thirdvote.api.operations import PREFIX
from thirdvote.api.shapes import Event, Level
from thirdvote.dashboard.access import credentials
from thirdvote.dashboard.web import app
from thirdvote.dashboard.web.auth_middleware import SECURITY_HEADERS

HOST = "192.0.2.20:5480"
MARKUP = b"<i>fuzz"
# A cluster name that occurs nowhere else, so that a leak can be detected.
SECRET = "zebrafinch"
ANONYMOUS, READ_TOKEN, WRITE_TOKEN, LOGGED_IN, BEHIND_PROXY = range(5)
PROXY = "192.0.2.9"
PROXY_HEADER = "X-Remote-User"
FORM = "application/x-www-form-urlencoded"


class _Harness:
    """The real dashboard app with a fake history, and credentials for each role."""

    def __init__(self):
        self.loop = Loop()
        self.directory = tempfile.TemporaryDirectory(prefix="thirdvote-fuzz-")
        events = (
            Event(
                id=7,
                time=NOW,
                level=Level.INFO,
                event="joined",
                cluster=SECRET,
                node=1,
                text="is connected",
            ),
        )
        proxy = {"dashboard_proxy_address": PROXY, "dashboard_proxy_header": PROXY_HEADER}
        self.dashboard = create_dashboard(
            Path(self.directory.name),
            history=FakeHistoryStore(events),
            dashboard_access="token",
            **proxy,
        )
        self.app = app.make_app(self.dashboard.context)
        self.token = credentials.ensure_token(self.dashboard.context.data)
        self.write_token = credentials.create_write_token(self.dashboard.context.data)
        self.log_in()

    def log_in(self):
        client = create_test_client(self.app, "192.0.2.1", f"http://{HOST}")
        self.csrf = log_in(client, self.dashboard)
        self.cookies = "; ".join(f"{name}={value}" for name, value in client.cookies.items())

    def reset(self):
        """Undo the effects of the previous input."""
        self.dashboard.context.live_state.set_clusters(
            (build_cluster(name=SECRET), build_split_cluster(name="branch")), NOW
        )
        self.dashboard.events.clear()

    def auth_headers(self, role):
        if role == READ_TOKEN:
            return [(b"authorization", f"Bearer {self.token}".encode())]
        if role == WRITE_TOKEN:
            return [(b"authorization", f"Bearer {self.write_token}".encode())]
        if role == LOGGED_IN:
            return [(b"cookie", self.cookies.encode())]
        return []


_get_harness = cache(_Harness)


@dataclass
class _Response:
    """Collects a response from ASGI messages."""

    status: int = 0
    headers: dict[str, str] = field(default_factory=dict)
    body: bytearray = field(default_factory=bytearray)

    async def send(self, message):
        if message["type"] == "http.response.start":
            self.status = message["status"]
            self.headers = {
                name.decode("latin-1").lower(): value.decode("latin-1")
                for name, value in message["headers"]
            }
        else:
            self.body += message.get("body", b"")


def run(data):
    """Send one request in the role that the first byte selects, and check the response."""
    role = data[0] % 5 if data else ANONYMOUS
    harness = _get_harness()
    harness.reset()
    raw_request = data[1:].replace(b"CSRF", harness.csrf.encode())
    address = PROXY if role == BEHIND_PROXY else "192.0.2.1"
    parsed = _parse_request(raw_request, harness.auth_headers(role), address)
    if parsed is None:
        return
    scope, body = parsed
    response = _Response()
    harness.loop.run(harness.app(scope, _receiver(body), response.send))
    _check_response(response, raw_request)

    has_proxy_header = PROXY_HEADER.lower().encode() in raw_request.lower()
    is_authenticated = has_proxy_header if role == BEHIND_PROXY else role != ANONYMOUS
    if not is_authenticated and response.status != 303:
        request_names_cluster = SECRET in unquote_plus(raw_request.decode("latin-1"))
        assert SECRET.encode() not in response.body or request_names_cluster, (
            "a stranger hears of a cluster"
        )

    writes = [line["text"] for line in harness.dashboard.events if " asked to " in line["text"]]
    may_write = role == WRITE_TOKEN or (role == LOGGED_IN and harness.csrf.encode() in raw_request)
    assert not writes or may_write, f"who may not act does: {writes}"
    if "session" in response.headers.get("set-cookie", ""):
        harness.log_in()


def _parse_request(data, extra_headers, address):
    """Return the ASGI scope and the body of a request, or None if h11 rejects it."""
    connection = h11.Connection(h11.SERVER)
    try:
        connection.receive_data(data)
        request = connection.next_event()
        if not isinstance(request, h11.Request):
            return None
        body = b""
        while isinstance(chunk := connection.next_event(), h11.Data):
            body += chunk.data
    except h11.RemoteProtocolError:
        return None
    raw_path, _, query = request.target.partition(b"?")
    scope: dict[str, Any] = {
        "type": "http",
        "asgi": {"version": "3.0", "spec_version": "2.3"},
        "http_version": "1.1",
        "server": ("192.0.2.20", 5480),
        "client": (address, 40_000),
        "scheme": "http",
        "method": request.method.decode("ascii"),
        "root_path": "",
        "path": unquote(raw_path.decode("ascii")),
        "raw_path": raw_path,
        "query_string": query,
        "headers": [*extra_headers, *request.headers],
        "state": {},
    }
    return scope, bytes(body)


def _receiver(body):
    """Return an ASGI `receive` that delivers the body and then a disconnect."""
    messages: list[Message] = [{"type": "http.request", "body": body, "more_body": False}]

    async def receive():
        return messages.pop() if messages else {"type": "http.disconnect"}

    return receive


def _check_response(response, raw_request):
    assert 200 <= response.status < 500 or response.status == 503, f"status {response.status}"
    assert all(
        response.headers.get(name.lower()) == value for name, value in SECURITY_HEADERS.items()
    ), "a header is missing that every answer has"
    if response.headers.get("content-type", "").startswith("text/html"):
        assert MARKUP not in response.body, "markup of whoever asks is in the page"
    location = response.headers.get("location", "/")
    # Browsers treat a backslash in a URL as a slash.
    resolved = urlsplit(urljoin(f"http://{HOST}/", location.replace("\\", "/")))
    assert resolved.netloc == HOST, f"it leads to {location}"


GET_PATHS = (
    *(
        "/",
        f"/clusters/{SECRET}",
        f"/clusters/{SECRET}?since=24h",
        "/events?cluster=branch&text=a&level=info",
        "/events.csv",
        "/events.json",
    ),
    *(
        "/certificates?q=a",
        "/enrol",
        "/settings",
        "/login?next=/events",
        "/logout",
        "/static/page.css",
        "/help/dashboard",
        "/healthz",
        "/readyz",
        "/metrics",
        "/?token=x&q=a",
    ),
    *(
        f"{PREFIX}/{path}"
        for path in (
            "status",
            "clusters?limit=1&health=good",
            f"clusters/{SECRET}",
            f"clusters/{SECRET}/plan",
            "openapi.json",
        )
    ),
    *(
        f"{PREFIX}/{path}"
        for path in (
            "events?limit=5&since=2026-01-31T12:00:00Z",
            "stream?begin=state",
            "certificates",
            "nothing",
        )
    ),
)
FORMS = {
    "/login": "password=wrong&next=//example.com/",
    "/change-password": "csrf=CSRF&current=wrong&password=a+new+password&again=a+new+password",
    "/act/open-window": "csrf=CSRF&cluster=office&for_s=900&replace=on&next=/enrol",
    "/act/close-window": "csrf=CSRF&window=1",
    "/act/make-token": "csrf=CSRF&cluster=office&for_s=900",
    "/act/close-token": "csrf=CSRF&token=0123456789abcdef",
    "/act/release": f"csrf=CSRF&cluster={SECRET}&node=1&node=2&confirmation=1&confirmation=2",
    "/act/name-node": f"csrf=CSRF&cluster={SECRET}&node=1&name=pve1",
    "/act/may-be-off": f"csrf=CSRF&cluster={SECRET}&node=1&allowed=on",
    "/act/revoke": "csrf=CSRF&certificate=ab&because=lost&confirmation=ab",
    "/act/forget": "csrf=CSRF&cluster=branch",
    "/act/test-notifications": "csrf=CSRF",
}
API_WRITES = {
    f"POST {PREFIX}/enrolment/windows": (
        '{"cluster": "office", "for_s": 900, "replace": true, "force": false}'
    ),
    f"DELETE {PREFIX}/enrolment/windows?window=1": "",
    f"POST {PREFIX}/enrolment/tokens": '{"cluster": "office"}',
    f"POST {PREFIX}/clusters/{SECRET}/release": '{"nodes": [1]}',
    f"POST {PREFIX}/clusters/{SECRET}/names": '{"node": 1, "name": "pve1"}',
    f"POST {PREFIX}/clusters/{SECRET}/may-be-off": '{"node": 1, "allowed": true}',
    f"DELETE {PREFIX}/clusters/branch": "",
    f"POST {PREFIX}/certificates/revoke": '{"certificate": "ab", "because": "lost"}',
    f"POST {PREFIX}/notifications/test": "",
}
# fmt: off
WORDS = (
    MARKUP, html.escape(MARKUP.decode()).encode(), b"%3Ci%3Efuzz", b'"><i>fuzz', b"CSRF",
    b"csrf=CSRF", b"next=", b"token=", SECRET.encode(),
    b"//example.com", b"/\\example.com", b"%2F%2Fexample.com", b"%0d%0a", b"%00", b"%ff", b"%2e%2e",
    b"..", b"\\x2e", b"?", b"&", b"=", b"%",
    b"Host: ", b"Cookie: ", b"Origin: ", b"X-Forwarded-For: 127.0.0.1\r\n",
    b"X-Forwarded-Host: example.com\r\n", b"Accept: text/html\r\n",
    b"Last-Event-ID: 1\r\n", b"X-CSRF-Token: CSRF\r\n", f"{PROXY_HEADER}: ann\r\n".encode(),
    b"DELETE", b"Sec-Fetch-Site: cross-site\r\n", b"HEAD", b"PUT", b"OPTIONS", b"\r\n", b"9" * 30,
    b"a" * 1_100, b"-1",
    b"since=", b"until=", b"level=", b"limit=", b"before=", b"9999-12-31T23:59:59-23:59",
    b"0001-01-01T00:00:00%2B23:59",
)
# fmt: on


def _get(path):
    return f"GET {path} HTTP/1.1\r\nHost: {HOST}\r\nAccept: text/html\r\n\r\n".encode()


def _post(path, form):
    return _build_request(f"POST {path}", f"Accept: text/html\r\nContent-Type: {FORM}\r\n", form)


def _build_request(method_and_path, fields, body):
    # `run` replaces the CSRF placeholder with the real token, which has 43 characters.
    length = len(body.replace("CSRF", "C" * 43))
    return (
        f"{method_and_path} HTTP/1.1\r\nHost: {HOST}\r\n{fields}Content-Length: {length}\r\n\r\n"
        f"{body}"
    ).encode()


def seeds():
    """Return each sample request once for each role."""
    requests = [*map(_get, GET_PATHS), *(_post(path, form) for path, form in FORMS.items())]
    requests += [
        _build_request(method_and_path, "X-CSRF-Token: CSRF\r\n", body)
        for method_and_path, body in API_WRITES.items()
    ]
    requests.append(
        (
            f"GET / HTTP/1.1\r\nHost: x\r\n{PROXY_HEADER}: ann\r\n"
            f"X-Forwarded-For: 198.51.100.1, {PROXY}\r\n\r\n"
        ).encode()
    )
    requests.append(b"GET ?q=a HTTP/1.1\r\nHost: example.com\r\n\r\n")
    return [bytes((role,)) + raw_request for raw_request in requests for role in range(5)]


def mutator(rng, data, others):
    """Mutate the request, and occasionally change the role."""
    role = data[:1] if rng.random() < 0.9 else bytes((rng.randrange(5),))
    return role + _mutate_text(rng, data[1:], [other[1:] for other in others])


_mutate_text = dictionary_mutator(WORDS)

TARGET = Target(run, seeds, mutator)
