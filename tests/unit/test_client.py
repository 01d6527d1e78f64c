"""Tests for the HTTP API client, against a real dashboard server in this process.

The dashboard shows sample data: a status with 5 connections, and clusters named "office" by
default. In a degraded cluster, node 2 is lost.
"""

import asyncio
import doctest
import re
import ssl
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.fakes.notification_servers import FakeHeartbeatServer
from tests.support.ports import free_port
from tests.support.samples.clusters import build_cluster, build_degraded_cluster
from tests.support.samples.tls_material import make_authority
from tests.support.servers.dashboard import NOW, FakeHistoryStore, create_dashboard, serve_dashboard
from thirdvote import client
from thirdvote.api import operations
from thirdvote.api.operations import Operation
from thirdvote.api.shapes import ClusterChanges, Event, Health, Level, RoundTrip, Status
from thirdvote.certificates import server_certificates
from thirdvote.client import Client
from thirdvote.dashboard.access.credentials import create_read_token, ensure_token
from thirdvote.dashboard.state.change_feed import MAX_BUFFERED_EVENTS
from thirdvote.errors import NotFound, UserError


async def run_with_client(dashboard, use_client):
    """Start the dashboard, and call `use_client` in a thread with an authenticated client."""
    async with serve_dashboard(dashboard) as port:
        api = Client(f"http://127.0.0.1:{port}", ensure_token(dashboard.context.data))
        return await asyncio.to_thread(use_client, api)


def read_changes(changes, count):
    return [next(changes) for _ in range(count)]


def make_history(count):
    """Return a fake history with `count` events and one round-trip sample."""
    events = [
        Event(id=number, time=NOW, level=Level.INFO, event="joined", text="came", cluster="db")
        for number in range(1, count + 1)
    ]
    return FakeHistoryStore(
        events, trips=(RoundTrip(time=NOW, node=1, shortest_s=0.1, mean_s=0.2, longest_s=0.3),)
    )


async def test_docstring_example_runs(tmp_path):
    dashboard = create_dashboard(
        tmp_path, build_cluster(), build_degraded_cluster(name="attic"), dashboard_access="token"
    )

    def run(api):
        address = f"http://127.0.0.1:{api._port}"
        text = client.__doc__.replace("http://127.0.0.1:5480", address)
        examples = doctest.DocTestParser().get_doctest(
            text, globs={}, name="client", filename=None, lineno=0
        )
        examples.globs["TOKEN"] = ensure_token(tmp_path)
        assert len(examples.examples) == 4
        assert doctest.DocTestRunner().run(examples).failed == 0

    await run_with_client(dashboard, run)


async def test_read_operations_and_their_errors(tmp_path):
    clusters = [build_cluster(name=f"c{number:03}") for number in range(120)]
    dashboard = create_dashboard(
        tmp_path,
        *clusters,
        build_degraded_cluster(name="a/b"),
        build_degraded_cluster(name=".."),
        history=make_history(5),
    )

    def use_client(api):
        assert api.status().connections == 5
        assert len([*api.clusters()]) == 122
        assert [view.name for view in api.clusters([Health.ODD])] == ["..", "a/b"]
        assert [api.cluster(name).name for name in ("..", "a/b")] == ["..", "a/b"]
        assert api.plan("a/b")["setup"]["quorum"] == 2
        assert [event.id for event in api.events(cluster="db", limit=2)] == [5, 4, 3, 2, 1]
        assert [len(page.events) for page in api.event_pages(limit=2)] == [2, 2, 1]
        assert api.round_trips("a/b")[0].mean_s == 0.2

        with pytest.raises(NotFound, match="no such cluster"):
            api.cluster("nobody")
        with pytest.raises(UserError, match="the arbitrator does not answer"):
            api.certificates()
        with pytest.raises(UserError, match="this needs a token that may act"):
            api.release("a/b", [2])

    await run_with_client(dashboard, use_client)


@pytest.mark.slow
async def test_stream_resumes_after_buffer_overflow(tmp_path):
    dashboard = create_dashboard(tmp_path, build_cluster())
    loop = asyncio.get_running_loop()

    def overflow_buffer():
        for _ in range(MAX_BUFFERED_EVENTS + 1):
            dashboard.context.live_state.publish_event(
                Event(id=1, time=NOW, level=Level.INFO, event="joined", text="came")
            )

    async with serve_dashboard(dashboard) as port:
        changes = Client(f"http://127.0.0.1:{port}").stream()
        status, clusters = await asyncio.to_thread(read_changes, changes, count=2)
        assert isinstance(status, Status)
        assert isinstance(clusters, ClusterChanges)
        assert clusters.anew

        loop.call_soon(
            dashboard.context.live_state.set_cluster, "office", build_degraded_cluster(), NOW
        )
        (changed,) = await asyncio.to_thread(read_changes, changes, count=1)
        assert isinstance(changed, ClusterChanges)
        assert changed.clusters[0].condition.lost == (2,)

        # After an overflow, the stream starts again with the status and all clusters.
        loop.call_soon(overflow_buffer)
        _, resumed = await asyncio.to_thread(read_changes, changes, count=2)
        assert isinstance(resumed, ClusterChanges)
        assert resumed.anew


async def test_stream_fails_when_token_is_replaced(tmp_path, monkeypatch):
    """A program that kept retrying silently would miss the loss of a node."""
    sleeps = []
    # Each reading of this clock is 100 s later.
    fake_time = SimpleNamespace(monotonic=count(1, 100).__next__, sleep=sleeps.append)
    monkeypatch.setattr(client, "time", fake_time)
    dashboard = create_dashboard(tmp_path, build_cluster(), dashboard_access="token")
    async with serve_dashboard(dashboard) as port:
        changes = Client(f"http://127.0.0.1:{port}", ensure_token(tmp_path)).stream()
        await asyncio.to_thread(read_changes, changes, count=2)
        create_read_token(tmp_path)
        dashboard.context.live_state.set_cluster("office", build_degraded_cluster(), NOW)

        with pytest.raises(UserError, match="this token is not valid, or no longer"):
            await asyncio.to_thread(read_changes, changes, count=1)

    assert len(sleeps) == 1, "the connection was lost only once"


async def test_https_requires_the_arbitrators_ca(tmp_path):
    server_certificates.ensure(tmp_path)
    dashboard = create_dashboard(tmp_path, dashboard_tls="on")
    async with serve_dashboard(dashboard) as port:
        address = f"https://127.0.0.1:{port}"
        api = Client(address, ca=str(tmp_path / "pki" / "ca.crt"))
        status = await asyncio.to_thread(api.status)

        assert status.connections == 5
        with pytest.raises(UserError, match="is not trusted") as raised:
            await asyncio.to_thread(Client(address).status)
        assert "pki/ca.crt" in raised.value.hint
        with pytest.raises(UserError, match="speaks HTTPS only") as raised:
            await asyncio.to_thread(Client(address.replace("https", "http")).status)
        assert "https://" in raised.value.hint


@pytest.fixture
def openssl_4(monkeypatch):
    """Imitate OpenSSL 4, which refuses to check a host name with a space."""
    wrap_socket = ssl.SSLContext.wrap_socket

    def wrap_or_refuse(context, sock, **options):
        if context.check_hostname and " " in options["server_hostname"]:
            raise ssl.SSLError("unknown error")
        return wrap_socket(context, sock, **options)

    monkeypatch.setattr(ssl.SSLContext, "wrap_socket", wrap_or_refuse)


@pytest.mark.usefixtures("openssl_4")
@pytest.mark.parametrize(
    ("common_name", "hosts", "is_own_ca", "is_accepted"),
    [
        ("Qnetd Server", (), True, True),
        ("QNetd Server", (), True, True),
        ("Qnetd Server", (), False, False),
        ("Qnetd Server", ("localhost",), True, False),
        ("Qnetd Server 2", (), True, False),
        ("office", (), True, False),
        ("localhost", (), True, False),
    ],
)
def test_token_is_sent_only_to_the_arbitrator(common_name, hosts, is_own_ca, is_accepted, tmp_path):
    """The arbitrator's CA also signs the certificates of clusters, which choose their names."""
    authority = make_authority(tmp_path / "own", "QNet CA")
    issuer = authority if is_own_ca else make_authority(tmp_path / "other", "QNet CA")
    certificate = issuer.issue(common_name, hosts=hosts)
    with FakeHeartbeatServer().with_tls(certificate) as server:
        server.is_failing = True
        api = Client(f"https://localhost:{server.port}", "token", str(authority.path))
        with pytest.raises(UserError, match="503" if is_accepted else "is not trusted"):
            api.status()

    assert len(server.messages) == is_accepted


async def test_https_to_plain_dashboard_suggests_http(tmp_path):
    async with serve_dashboard(create_dashboard(tmp_path)) as port:
        with pytest.raises(UserError, match="no TLS connection") as raised:
            await asyncio.to_thread(Client(f"https://127.0.0.1:{port}").status)
        assert "http://" in raised.value.hint


async def test_token_may_end_with_newline(tmp_path):
    dashboard = create_dashboard(tmp_path, dashboard_access="token")
    async with serve_dashboard(dashboard) as port:
        token = f"{ensure_token(tmp_path)}\r\n"
        status = await asyncio.to_thread(Client(f"http://127.0.0.1:{port}", token).status)
        assert status.connections == 5


@pytest.mark.parametrize("token", ["secret\nsecret", "secret\u2026", "Bearer secret", "secret\0"])
def test_errors_do_not_leak_the_token(token):
    with pytest.raises(UserError, match="has characters that no token has") as raised:
        Client("http://127.0.0.1:9", token)
    assert "secret" not in raised.value.with_hint
    with pytest.raises(UserError, match="is not the address of a dashboard") as raised:
        Client(f"127.0.0.1:9/?token={token}")
    assert "secret" not in raised.value.with_hint


def test_client_covers_every_api_operation():
    operation_names = {
        name for name, value in vars(operations).items() if isinstance(value, Operation)
    }
    source = Path(client.__file__).read_text(encoding="utf-8")
    used_names = set(re.findall(r"\boperations\.([A-Z_]+)", source))

    # The client has no method for the OpenAPI document.
    assert operation_names - used_names <= {"OPENAPI_DOCUMENT"}


def test_address_without_scheme_is_rejected():
    with pytest.raises(UserError, match="is not the address of a dashboard"):
        Client("localhost:5480")


def test_unreachable_dashboard_raises_user_error():
    with pytest.raises(UserError, match="does not answer"):
        Client(f"http://127.0.0.1:{free_port()}").status()


def test_missing_ca_file_raises_user_error(tmp_path):
    with pytest.raises(UserError, match="cannot be used as a certificate authority"):
        Client("https://127.0.0.1:9", ca=str(tmp_path / "nothing"))
