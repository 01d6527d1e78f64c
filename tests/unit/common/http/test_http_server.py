"""Tests for the HTTP server, on a real socket and with short timeouts."""

from __future__ import annotations

import asyncio
import http.client
import json
import shutil
import socket
import ssl
import struct
from asyncio import sslproto
from contextlib import asynccontextmanager, suppress
from http import HTTPStatus

import pytest

from tests.support.loop_clock import advance_loop_clock, settle, wait_until
from tests.support.samples.tls_material import make_authority
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.common.children.child_process import EventReporter
from thirdvote.common.children.dashboard_settings import DashboardSettings
from thirdvote.common.http import http_connection
from thirdvote.common.http.http_connection import SimpleResponse
from thirdvote.common.http.http_server import TLS_BUFFER_BYTES, HttpServer
from thirdvote.common.net.accept_queue import AcceptQueue
from thirdvote.common.net.tcp import listen_tcp
from thirdvote.common.net.tls import TlsStream
from thirdvote.dashboard.web.certificate import TlsContextLoader
from thirdvote.errors import UserError


def build_request(path):
    return b"GET %b HTTP/1.1\r\nHost: localhost\r\n\r\n" % path.encode()


REQUEST = build_request("/")


async def application(scope, receive, send):
    """An ASGI application that responds with "ok", after any behavior that the path selects."""

    async def send_chunk(body, more_body=True):
        await send({"type": "http.response.body", "body": body, "more_body": more_body})

    path = scope["path"]
    if (rejection := scope["refused"]) is not None:
        await SimpleResponse(rejection.status, "text/plain", str(rejection).encode())(
            scope, receive, send
        )
        return
    if path == "/fault":
        raise KeyError("name")
    await send(
        {
            "type": "http.response.start",
            "status": 200,
            "headers": [(b"content-length", b"2")] if path == "/" else [],
        }
    )
    match path:
        case "/stream":
            while True:
                await send_chunk(bytes(65_536))
                await asyncio.sleep(0)
        case "/echo":
            await send_chunk((await receive())["body"])
        case "/until-the-client-goes":
            await send_chunk(b"begun")
            while (await receive())["type"] != "http.disconnect":
                pass
            raise KeyError("gone")
    await send_chunk(b"ok", more_body=False)


@asynccontextmanager
async def run_server(events, tls=None, connections_per_source=100, app=application):
    """Serve `app` and yield the port. Logged events are appended to `events`."""
    # One source may use half of the server's connections, and all clients here are 127.0.0.1.
    max_connections = 2 * connections_per_source
    reporter = EventReporter("dashboard", lambda line: events.append(json.loads(line)), lambda: 0.0)
    server = HttpServer(app, lambda: tls, reporter, max_connections)
    with listen_tcp("127.0.0.1", port=0, ip_version=4, backlog=64) as listener:
        task = asyncio.create_task(server.run(AcceptQueue(listener)))
        try:
            yield listener.getsockname()[1]
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)


def create_server_context(authority):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(authority.issue("page"))
    return context


def create_client_context(authority):
    context = ssl.create_default_context(cafile=str(authority.path))
    context.check_hostname = False
    return context


def create_context_loader(data_dir, pem_file):
    settings = DashboardSettings(
        data=str(data_dir), control="", dashboard_certificate=str(pem_file)
    )
    return TlsContextLoader(settings)


async def connect(port, **options):
    return await asyncio.open_connection("127.0.0.1", port, **options)


async def start_long_response(reader, writer):
    """Keep a connection busy with a response that lasts until the client disconnects."""
    writer.write(build_request("/until-the-client-goes"))
    await reader.readuntil(b"begun")


async def read_until_closed(reader):
    with suppress(ConnectionError):
        while await asyncio.wait_for(reader.read(1 << 20), WAIT_TIMEOUT_S):
            pass


async def request_succeeds(reader, writer, request=REQUEST):
    """Send a request and return whether it got a 200 response. A closed connection is False."""
    try:
        writer.write(request)
        status_line = await asyncio.wait_for(reader.readline(), WAIT_TIMEOUT_S)
    except ConnectionError:
        return False
    return status_line.startswith(b"HTTP/1.1 200")


@pytest.fixture
def short_request_timeout(monkeypatch):
    monkeypatch.setattr(http_connection, "REQUEST_TIMEOUT_S", 0.2)


@pytest.mark.usefixtures("short_request_timeout")
@pytest.mark.parametrize(
    "partial_request",
    [b"", b"GET / HTTP/1.1\r\nHost:", REQUEST + b"GET / HTTP/1.1\r\n"],
    ids=["nothing", "half a header", "half a second request"],
)
async def test_incomplete_request_times_out(partial_request):
    async with run_server([]) as port:
        reader, writer = await connect(port, limit=1_024)
        writer.write(partial_request)
        await read_until_closed(reader)
        writer.close()


async def test_unread_stream_times_out(monkeypatch):
    monkeypatch.setattr(http_connection, "WRITE_TIMEOUT_S", 0.3)
    timed_out = asyncio.Event()

    async def watched_application(*arguments):
        try:
            await application(*arguments)
        except TimeoutError:
            timed_out.set()
            raise

    async with run_server([], app=watched_application) as port:
        reader, writer = await connect(port, limit=1_024)
        writer.write(build_request("/stream"))
        await wait_until(timed_out.is_set)
        await read_until_closed(reader)
        writer.close()


# Lacks the empty line that ends a head, so that more headers can follow.
UNFINISHED_HEAD = REQUEST.removesuffix(b"\r\n")
PADDING_BYTES = http_connection.MAX_HEADER_BYTES - len(REQUEST) - len(b"x: \r\n")
LONGEST_REQUEST = UNFINISHED_HEAD + b"x: " + b"y" * PADDING_BYTES + b"\r\n\r\n"
HEAD_TOO_LONG_TEXT = "the request's head has more than 16384 bytes"
CHUNKED_HEAD = UNFINISHED_HEAD + b"Transfer-Encoding: chunked\r\n\r\n"


@pytest.mark.parametrize("is_tls", [False, True], ids=["plain", "TLS"])
@pytest.mark.parametrize(
    ("raw_request", "status", "text"),
    [
        (LONGEST_REQUEST, 200, "ok"),
        (LONGEST_REQUEST.replace(b"y", b"yy", 1), 431, HEAD_TOO_LONG_TEXT),
        (LONGEST_REQUEST.replace(b"y", b"y" * 2_000_000, 1), 431, HEAD_TOO_LONG_TEXT),
        (
            UNFINISHED_HEAD + b"Content-Length: 2000000\r\n\r\n" + bytes(2_000_000),
            413,
            "the request has more than 65536 bytes",
        ),
        # Chunk sizes are hexadecimal: one byte over the limit, then exactly at the limit.
        (
            CHUNKED_HEAD + b"10001\r\n" + bytes(0x10001),
            413,
            "the request has more than 65536 bytes",
        ),
        (
            CHUNKED_HEAD + b"10000\r\n" + bytes(0x10000),
            408,
            "the request was not complete within 60 s",
        ),
        (UNFINISHED_HEAD, 408, "the request was not complete within 60 s"),
        (b"nonsense\r\n\r\n", 400, "this is not a request of HTTP/1.1: illegal request line"),
        (
            b"GET / HTTP/1.1\r\n\r\n",
            400,
            "this is not a request of HTTP/1.1: missing mandatory host",
        ),
        (b"CONNECT x:80 HTTP/1.1\r\nHost: x\r\n\r\n", 405, "this is not a proxy"),
    ],
    ids=lambda value: repr(value[-30:]) if isinstance(value, bytes) else None,
)
async def test_client_receives_reason_for_rejection(
    tmp_path, monkeypatch, raw_request, status, text, is_tls
):
    """Unread request data must not reset the connection before the response arrives."""
    monkeypatch.setattr(http_connection, "REQUEST_TIMEOUT_S", WAIT_TIMEOUT_S)
    monkeypatch.setattr(http_connection, "DISCARD_TIMEOUT_S", WAIT_TIMEOUT_S)
    loop = asyncio.get_running_loop()
    sent = asyncio.Event()

    def run_client(port):
        with socket.create_connection(("127.0.0.1", port), timeout=WAIT_TIMEOUT_S) as plain:
            client_context = ssl._create_unverified_context()
            with client_context.wrap_socket(plain) if is_tls else plain as client:
                client.sendall(raw_request)
                loop.call_soon_threadsafe(sent.set)
                response = http.client.HTTPResponse(client)
                response.begin()
                return response.status, response.read().decode()

    tls = create_server_context(make_authority(tmp_path)) if is_tls else None
    async with run_server([], tls) as port:
        client_task = asyncio.create_task(asyncio.to_thread(run_client, port))
        if status == HTTPStatus.REQUEST_TIMEOUT:
            await sent.wait()
            await advance_loop_clock(WAIT_TIMEOUT_S)
        response_status, response_text = await client_task

    assert response_status == status
    assert response_text == text


async def test_connection_over_limit_gets_503():
    async with run_server([], connections_per_source=2) as port:
        busy_connections = [await connect(port) for _ in range(2)]
        for reader, writer in busy_connections:
            await start_long_response(reader, writer)

        reader, writer = await connect(port)
        writer.write(REQUEST)
        response = await asyncio.wait_for(reader.read(), WAIT_TIMEOUT_S)

        assert response.startswith(b"HTTP/1.1 503 ")
        assert b"the arbitrator is busy: too many others are connected" in response
        for _, writer in busy_connections:
            writer.close()


async def test_one_connection_serves_many_requests():
    def run_client(port):
        client = http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT_TIMEOUT_S)
        client.connect()
        connection = client.sock
        for method, path, body, response in (
            ("HEAD", "/", None, b""),
            ("POST", "/", b"not read by the application", b"ok"),
            ("POST", "/echo", iter((b"in ", b"chunks: ")), b"in chunks: ok"),
            ("GET", "/", None, b"ok"),
        ):
            client.request(method, path, body)
            assert client.getresponse().read() == response
            assert client.sock is connection
        client.close()

    async with run_server([]) as port:
        await asyncio.to_thread(run_client, port)


async def test_client_closing_tls_connection_logs_no_error(tmp_path):
    """Python 3.11.2 fails when aborting a connection that was closed twice."""

    def abort_as_in_python_3_11_2(transport):
        raise AttributeError("'NoneType' object has no attribute '_abort'")

    authority = make_authority(tmp_path)
    loader = create_context_loader(tmp_path, authority.issue("page"))
    events = []

    with pytest.MonkeyPatch.context() as patch:
        async with run_server(events, loader.context) as port:
            reader, writer = await connect(port, ssl=create_client_context(authority))
            patch.setattr("asyncio.sslproto._SSLProtocolTransport.abort", abort_as_in_python_3_11_2)
            assert await request_succeeds(reader, writer)
            # Read the body too: OpenSSL fails the shutdown if data arrives after it has begun.
            await reader.readuntil(b"\r\n\r\nok")
            writer.close()
            await writer.wait_closed()
            await asyncio.sleep(0.2)  # Let the server close its end.

    assert events == []


async def test_tls_connection_has_a_small_read_buffer(tmp_path, monkeypatch):
    """This fails if asyncio stops using its undocumented `SSLProtocol.max_size`."""
    sizes = set()
    get_buffer = sslproto.SSLProtocol.get_buffer

    def record_size(protocol, size_hint):
        buffer = get_buffer(protocol, size_hint)
        sizes.add(len(buffer))
        return buffer

    monkeypatch.setattr(sslproto.SSLProtocol, "get_buffer", record_size)
    authority = make_authority(tmp_path)

    async with run_server([], create_server_context(authority)) as port:
        reader, writer = await connect(port, ssl=create_client_context(authority))
        assert await request_succeeds(reader, writer)
        writer.close()

    assert sizes == {TLS_BUFFER_BYTES}


@pytest.mark.parametrize(
    "raw_request",
    [REQUEST, b"G", b"POST / HTTP/1.0\r\n\r\n" + bytes(10_000)],
    ids=["complete", "first byte", "with a body"],
)
async def test_plain_http_on_https_port_points_to_https(tmp_path, raw_request):
    loader = create_context_loader(tmp_path, make_authority(tmp_path).issue("page"))

    async with run_server([], loader.context) as port:
        reader, writer = await connect(port)
        writer.write(raw_request)
        response = await asyncio.wait_for(reader.read(), WAIT_TIMEOUT_S)
        writer.close()

    assert response.startswith(b"HTTP/1.1 400 ")
    assert b"https://" in response


@pytest.mark.parametrize("is_reset", [False, True], ids=["close", "reset"])
async def test_application_is_notified_of_disconnect(is_reset):
    """On `http.disconnect`, the application raises an error, which the server logs."""
    events = []
    async with run_server(events) as port:
        reader, writer = await connect(port)
        await start_long_response(reader, writer)

        # Lingering for 0 seconds makes close() reset the connection.
        linger = struct.pack("ii", is_reset, 0)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        writer.close()
        await wait_until(lambda: events)

    (event,) = events
    assert "KeyError: 'gone'" in event["text"]


async def test_idle_connections_are_evicted_for_new_clients():
    """A page that is receiving live updates keeps its connection."""
    async with run_server([], connections_per_source=3) as port:
        busy_reader, busy_writer = await connect(port)
        idle_connections = [await connect(port) for _ in range(2)]
        await start_long_response(busy_reader, busy_writer)

        for _ in range(4):
            assert await request_succeeds(*await connect(port))

        assert not busy_reader.at_eof()
        assert all(reader.at_eof() for reader, _ in idle_connections)


async def test_eviction_at_the_end_of_a_handshake_is_clean(tmp_path):
    """Closing the socket behind asyncio's back would break the next user of its descriptor."""
    authority = make_authority(tmp_path)
    client_context = create_client_context(authority)
    loop = asyncio.get_running_loop()
    events = []
    # The clients' sockets exist in advance, so that only the server reuses a descriptor.
    with socket.socket() as evicted, socket.socket() as second, socket.socket() as third:
        async with run_server(events, create_server_context(authority), 1) as port:
            address = ("127.0.0.1", port)
            evicted.connect(address)
            evicted.setblocking(False)
            tls = TlsStream(client_context, "page")
            while not tls.do_handshake():
                evicted.send(tls.data_to_send())
                tls.feed(await loop.sock_recv(evicted, 65_536))
            await settle()

            # The server learns of both in the same iteration of its event loop.
            second.connect(address)
            evicted.send(tls.data_to_send())
            async with asyncio.timeout(WAIT_TIMEOUT_S / 2):
                with suppress(ConnectionError):
                    while await loop.sock_recv(evicted, 65_536):
                        pass
            await settle()

            third.connect(address)
            reader, writer = await asyncio.open_connection(
                sock=third, ssl=client_context, server_hostname="page"
            )
            assert await request_succeeds(reader, writer)
            writer.transport.abort()

    assert [event for event in events if event["level"] != "info"] == []


async def test_stalled_readers_are_evicted_for_new_clients():
    async with run_server([], connections_per_source=3) as port:
        stalled_connections = [await connect(port, limit=1_024) for _ in range(3)]
        for reader, writer in stalled_connections:
            writer.write(build_request("/stream"))
            await reader.readline()

        # Retry until the stalled streams have filled the kernel's buffers.
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while not await request_succeeds(*await connect(port)):  # noqa: ASYNC110
                await asyncio.sleep(0.05)

        for _, writer in stalled_connections:
            writer.close()


async def test_bugs_are_logged_but_bad_requests_are_not():
    bad_requests = [b"nonsense\r\n\r\n", REQUEST.replace(b"GET", b"CONNECT")]
    events = []

    async with run_server(events) as port:
        for request in (build_request("/fault"), *bad_requests):
            reader, writer = await connect(port)
            assert not await request_succeeds(reader, writer, request)

    (event,) = events
    message, _, _location = event["text"].partition(" at ")
    assert message == "a fault of the program, please report it: KeyError: 'name'"


async def fetch_server_name(port, client_context):
    """Return the common name in the certificate that the server presents."""
    _, writer = await connect(port, ssl=client_context)
    subject = dict(attribute for (attribute,) in writer.get_extra_info("peercert")["subject"])
    writer.close()
    return subject["commonName"]


async def test_renewed_certificate_is_used_without_a_restart(tmp_path):
    authority = make_authority(tmp_path / "authority")
    pem_file = tmp_path / "page.pem"
    shutil.copy(authority.issue("first"), pem_file)
    loader = create_context_loader(tmp_path, pem_file)
    client_context = create_client_context(authority)

    async with run_server([], loader.context) as port:
        assert await fetch_server_name(port, client_context) == "first"

        shutil.copy(authority.issue("second"), tmp_path / "new")
        (tmp_path / "new").replace(pem_file)
        loader.refresh()
        assert await fetch_server_name(port, client_context) == "second"

        # A corrupt file leaves the last good certificate in use.
        pem_file.write_text("damaged")
        with pytest.raises(UserError, match="certificate cannot be used"):
            loader.refresh()
        assert await fetch_server_name(port, client_context) == "second"
