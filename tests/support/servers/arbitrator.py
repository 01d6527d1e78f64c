"""A real arbitrator on a free loopback port, in the test's event loop."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from tests.support.fakes.world import format_plain_reason
from tests.support.servers.unsaved_server import create_unsaved_server
from thirdvote.arbitrator.network.listener import Listener
from thirdvote.arbitrator.server import Server
from thirdvote.common.net.tcp import listen_tcp
from thirdvote.common.system.log import FORMATTERS, EventLog
from thirdvote.core.settings import Settings
from thirdvote.core.voting.state_machine import VotingStateMachine
from thirdvote.types import LogLevel, TlsSupport


@dataclass(frozen=True, slots=True)
class InProcessArbitrator:
    """A running server, with its port and its log lines."""

    arbitrator: Server
    port: int
    log: list[str] = field(default_factory=list)

    def reasons(self):
        """Return why each node has or lacks the vote, by node ID, across all clusters."""
        voting = self.arbitrator.voting
        now = self.arbitrator.now()
        return {
            node.node: node.because
            for name in voting.get_cluster_names()
            for node in voting.snapshot(name, now, format_reason=format_plain_reason).nodes
        }


@asynccontextmanager
async def run_arbitrator(context=None):
    """Run an arbitrator. With a TLS context, it requires TLS and client certificates."""
    settings = Settings(tls=TlsSupport.UNSUPPORTED if context is None else TlsSupport.REQUIRED)
    loop = asyncio.get_running_loop()
    lines: list[str] = []
    log = EventLog(lines.append, FORMATTERS["text"], LogLevel.DEBUG, settings.limits)
    arbitrator = create_unsaved_server(
        loop, VotingStateMachine(settings), settings, context, log, 100
    )
    sock = listen_tcp("127.0.0.1", 0, 4, 100)
    listener = Listener(loop, sock, arbitrator.on_accept, arbitrator.on_resources_exhausted)
    listener.start()
    try:
        yield InProcessArbitrator(arbitrator, sock.getsockname()[1], lines)
    finally:
        listener.close()
        await arbitrator.stop()
