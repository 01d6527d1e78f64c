"""Fuzz the HTTP connection layer of the dashboard and enrolment, below any routing.

No input may raise an exception, the connection must end when the client closes it, and chunking
must not affect the response. The standby page is covered here too, because it has no further
routes. It must not reflect markup from the request.
"""

from __future__ import annotations

import re
from asyncio import StreamReader
from random import Random
from zlib import crc32

from tests.stress.fuzz.engine import Target
from tests.stress.fuzz.loop import Loop
from tests.stress.fuzz.mutate import chunks, dictionary_mutator
from tests.support.samples.groups import as_standby
from thirdvote.common.http.http_connection import MAX_BODY_BYTES, HttpConnection
from thirdvote.common.system.rate_limit import ConnectionSlot
from thirdvote.dashboard.state.live_state import LiveState
from thirdvote.dashboard.web.standby_page import StandbyApp

LOOP = Loop()

MARKUP = b"<i>fuzz"


STANDBY = StandbyApp(LiveState(group=as_standby()))


class _FakeWriter:
    """A fake `StreamWriter` and transport that never blocks."""

    def __init__(self):
        self.transport = self
        self.sent = bytearray()

    def write(self, data):
        self.sent += data

    async def drain(self):
        pass

    def close(self):
        pass

    async def wait_closed(self):
        pass

    def abort(self):
        pass

    def get_extra_info(self, name):
        return self if name == "ssl_object" else None

    def getpeercert(self):
        """Return None: the client is unauthenticated."""

    def set_write_buffer_limits(self, high):
        pass

    def get_write_buffer_size(self):
        return 0

    def can_write_eof(self):
        return True

    def write_eof(self):
        pass


async def _echo_app(scope, receive, send):
    """Respond with a description of the request."""
    body = (await receive())["body"]
    rejection = scope["refused"]
    assert len(body) <= MAX_BODY_BYTES or rejection is not None
    description = repr(
        (scope["method"], scope["path"], scope["query_string"], scope["headers"], rejection or body)
    ).encode()
    await send(
        {"type": "http.response.start", "status": getattr(rejection, "status", 200), "headers": []}
    )
    await send({"type": "http.response.body", "body": description})


async def serve_connection(application, parts):
    """Serve one connection, and return its output without the Date headers."""
    reader = StreamReader()
    writer = _FakeWriter()
    errors = []
    for chunk in parts:
        reader.feed_data(chunk)
    reader.feed_eof()
    slot = ConnectionSlot("192.0.2.1", 0.0, lambda: None)
    await HttpConnection(
        application, reader, writer, ("192.0.2.1", 4_000), slot, errors.append
    ).serve()
    if errors:
        raise errors[0]
    return re.sub(rb"\r\nDate: [^\r]*", b"", bytes(writer.sent), flags=re.IGNORECASE)


def run(data):
    """Send `data` whole, in chunks, and to the standby page, and check the responses."""
    response = LOOP.run(serve_connection(_echo_app, [data]))
    assert not response or re.match(rb"HTTP/1\.1 [1245][0-9][0-9] ", response)
    assert response == LOOP.run(serve_connection(_echo_app, chunks(Random(crc32(data)), data))), (
        "pieces make a difference"
    )
    assert MARKUP not in LOOP.run(serve_connection(STANDBY, [data])), (
        "markup of whoever asks is in the page"
    )


SEEDS = (
    (
        b"GET /events?q=a HTTP/1.1\r\nHost: x\r\n\r\n"
        b"HEAD / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
    ),
    b"POST /login HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\na=bGET / HTTP/1.0\r\n\r\n",
    (
        b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n"
        b"3\r\na=b\r\n0\r\nx: y\r\n\r\n"
    ),
    b"OPTIONS * HTTP/1.1\r\nHost: x\r\n\r\n",
    b"GET http://x/%ff%00%c3%a9 HTTP/1.1\r\nHost: x\r\nUpgrade: h2c\r\n\r\n",
    b"CONNECT x:80 HTTP/1.1\r\nHost: x\r\n\r\n",
    (
        b'GET /?a="><i>fuzz HTTP/1.1\r\nHost: x\r\n\r\nGET /metrics HTTP/1.1\r\nHost: x\r\n\r\n'
        b"GET /api/v1/status HTTP/1.1\r\nHost: x\r\n\r\n"
    ),
)
# fmt: off
WORDS = (
    MARKUP,
    b"GET ", b"HEAD ", b"POST ", b"CONNECT ", b" HTTP/1.1", b" HTTP/1.0", b" HTTP/2.0", b"\r\n",
    b"\r\n\r\n", b"\n", b"\0", b"\xff", b" " * 1_000,
    b"Host: x", b"Content-Length: ", b"Transfer-Encoding: chunked", b"Expect: 100-continue",
    b"Connection: close", b"Upgrade: x", b"0", b"-1",
)
# fmt: on

TARGET = Target(run, lambda: list(SEEDS), dictionary_mutator(WORDS))
