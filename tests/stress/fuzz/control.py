"""Fuzz the arbitrator's control socket.

There is at most one reply line per request line, and an error reply has a message and a hint.
"""

from __future__ import annotations

import asyncio
import json
import tempfile
from contextlib import AsyncExitStack, suppress
from functools import cache
from pathlib import Path
from typing import Any

from tests.stress.fuzz.engine import Target
from tests.stress.fuzz.loop import Loop
from tests.stress.fuzz.mutate import dictionary_mutator
from tests.support.servers.arbitrator import run_arbitrator
from thirdvote.arbitrator.certificate_watch import CertificateManager, LoadedCertificates
from thirdvote.arbitrator.control.commands import ControlServer
from thirdvote.arbitrator.history import History
from thirdvote.common.net.unix_socket import listen_unix
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import Init, Preinit
from thirdvote.core.settings import Limits
from thirdvote.core.voting.interface import Connected, Received
from thirdvote.types import Algorithm, ClusterName, NodeId, RingId, TieBreaker, TieBreakerMode

CLUSTERS = ("web", 'a "quoted" \\ one', "\udcff\udcfe")
# The limit for one reply, with three clusters and a short history.
MAX_REPLY_BYTES = 100_000
MAX_ERROR_REPLY_BYTES = 2_000


class _Harness:
    """A real arbitrator with three clusters, a history and a control socket."""

    def __init__(self):
        self.loop = Loop()
        self.shutdowns = 0
        self._stack = AsyncExitStack()
        self.directory = tempfile.TemporaryDirectory(prefix="thirdvote-fuzz-")
        self.path = Path(self.directory.name) / "s"
        self.loop.run(self._start(Path(self.directory.name)))

    async def _start(self, directory):
        running = await self._stack.enter_async_context(run_arbitrator())
        arbitrator = running.arbitrator
        for number, name in enumerate(CLUSTERS, start=1_000):
            init = Init(
                2,
                (),
                (),
                NodeId(1),
                Algorithm.FFSPLIT,
                8_000,
                TieBreaker(TieBreakerMode.LOWEST),
                RingId(NodeId(1), 1),
            )
            arbitrator.feed(Connected(number, "192.0.2.1:1"))
            arbitrator.feed(
                Received(
                    number,
                    encode(Preinit(1, ClusterName(name.encode("utf-8", "surrogateescape"))))
                    + encode(init),
                )
            )
        history = History(directory / "h", Limits(), lambda level, text: None)
        certificates = CertificateManager(arbitrator, LoadedCertificates(), LoadedCertificates)
        control = ControlServer(
            arbitrator, lambda: {"pid": 1}, self._shut_down, certificates, history
        )
        control.start(listen_unix(self.path, 0o600, 10))

    def _shut_down(self):
        self.shutdowns += 1

    async def exchange(self, data):
        """Send `data` and read until EOF, or until unread input makes the server reset."""
        reader, writer = await asyncio.open_unix_connection(str(self.path), limit=1 << 24)
        replies = b""
        with suppress(ConnectionError):
            writer.write(data)
            writer.write_eof()
            while chunk := await reader.read(1 << 20):
                replies += chunk
        writer.close()
        return replies


_get_harness = cache(_Harness)


def run(data):
    """Send `data` on a new connection, and check the replies."""
    harness = _get_harness()
    shutdowns_before = harness.shutdowns
    replies = harness.loop.run(harness.exchange(data))
    lines = replies.splitlines()
    assert replies.endswith(b"\n") or not replies, "an answer has no end"
    assert len(lines) <= data.count(b"\n") + 1, "there are more answers than requests"
    # JSON can also spell "shutdown" with escapes, or in UTF-16 or UTF-32.
    may_request_shutdown = b"shutdown" in data or b"\\u" in data or b"\0" in data
    assert harness.shutdowns == shutdowns_before or may_request_shutdown, (
        "nobody said that it should end"
    )
    for line in lines:
        _check_reply(json.loads(line), len(line))


def _check_reply(reply, length):
    assert isinstance(reply, dict)
    assert isinstance(reply["ok"], bool)
    assert length < MAX_REPLY_BYTES
    if not reply["ok"]:
        assert reply.keys() == {"ok", "error", "hint"}
        assert reply["error"]
        assert reply["hint"]
        assert length < MAX_ERROR_REPLY_BYTES, "a refusal says back too much of the request"


def seeds():
    """Return sample requests, alone and combined, and three malformed ones."""
    requests: list[dict[str, Any]] = [
        {"command": "status"},
        {"command": "shutdown"},
        {"command": "snapshot"},
        *({"command": "snapshot", "cluster": name} for name in CLUSTERS),
        {"command": "certificates", "cluster": "web"},
        {"command": "reload-certificates"},
        {"command": "release", "cluster": "web", "node": 1, "check": True, "by": "somebody"},
        {"command": "release", "cluster": "web", "node": [1, 2]},
        {
            "command": "release",
            "cluster": "web",
            "check": True,
            "seen_at": "2026-01-31T12:00:00+01:00",
        },
        {"command": "marked", "cluster": "web", "node": 1},
        {
            "command": "history",
            "limit": 10,
            "since": "2026-01-31T12:00:00+01:00",
            "cluster": "web",
            "after": 5,
        },
        {"command": "subscribe", "level": "warning", "cluster": "web"},
        {"command": "nothing"},
    ]
    lines = [json.dumps(request).encode() + b"\n" for request in requests]
    return [*lines, b"".join(lines), b"[]\n", b"\xff\n", b"no end"]


# fmt: off
WORDS = (
    b'"command"', b'"cluster"', b'"node"', b'"check"', b'"by"', b'"limit"', b'"since"', b'"after"',
    b'"level"',
    b'"status"', b'"snapshot"', b'"history"', b'"release"', b'"certificates"', b'"subscribe"',
    b'"reload-certificates"', b'"web"',
    b'"marked"', b'"seen_at"',
    b"{", b"}", b"[", b"]", b":", b",", b'"', b"\\", b"\n", b"null", b"true", b"-1", b"0", b"1e999",
    b"NaN", b"9223372036854775807",
    b'"\\ud800"', b'"\\u0000"', b'"\\udcff"', b'"0001-01-01T00:00:00+23:59"',
    b'"9999-12-31T23:59:59-23:59"', b"[" * 2_000,
)
# fmt: on

TARGET = Target(run, seeds, dictionary_mutator(WORDS))
