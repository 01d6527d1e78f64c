"""Helpers for tests that run a real `ControlServer` on a Unix socket.

The socket's framing is tested in tests/unit/common/net/test_unix_socket.py.
"""

import asyncio
import json
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from tests.support.fakes.world import format_plain_reason
from tests.support.servers.arbitrator import InProcessArbitrator, run_arbitrator
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.api.shapes import Absent, Holder
from thirdvote.arbitrator.certificate_watch import CertificateManager, LoadedCertificates
from thirdvote.arbitrator.clusters.fault_watch import FaultWatcher
from thirdvote.arbitrator.control.commands import ControlServer
from thirdvote.arbitrator.history import History
from thirdvote.common.net.unix_socket import listen_unix
from thirdvote.core.model.event_details import DisconnectKind, EventDetails
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import Init, Preinit
from thirdvote.core.settings import Limits
from thirdvote.core.voting.evidence import Contact
from thirdvote.core.voting.interface import (
    Connected,
    Received,
)
from thirdvote.types import (
    Algorithm,
    ClusterName,
    LogLevel,
    NodeId,
    RingId,
    TieBreaker,
    TieBreakerMode,
    format_cluster_name,
)

LOST_HOLDER = Holder(
    node=2, connected=False, because="silent since 12:02:51", until=None, until_s=None
)
CONNECTED_HOLDER = Holder(
    node=1, connected=True, because="it has the vote", until=None, until_s=None
)

# The timeouts that a cluster reports with `tell-times`, in milliseconds.
TIMES = {"token": 5_000, "timeout": 2_000, "sync_timeout": 30_000}


@dataclass
class Client:
    """A minimal client that exchanges JSON lines with the control socket.

    Commands that need a cluster default to "c", the one that `stub_holders` sets up.
    """

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def receive(self):
        return json.loads(await asyncio.wait_for(self.reader.readline(), WAIT_TIMEOUT_S))

    async def call(self, **request):
        self.writer.write(json.dumps(request).encode() + b"\n")
        return await self.receive()

    async def get_snapshot(self, **request):
        response = await self.call(command="snapshot", **request)
        return response["snapshot"]

    async def get_history(self, **request):
        response = await self.call(command="history", **request)
        return response["events"]

    async def release(self, cluster="c", **request):
        return await self.call(command="release", cluster=cluster, **request)

    async def check_release(self, **request):
        """Ask what a release would do, and return the time at which the arbitrator checked."""
        response = await self.release(check=True, **request)
        return response["seen_at"]

    async def name_nodes(self, cluster="c", **request):
        return await self.call(command="name-nodes", cluster=cluster, **request)

    async def report_timeouts(self, times):
        return await self.call(command="tell-times", cluster="c", times=times)

    async def wait_closed(self):
        """Return whether the server closes the connection without sending more."""
        try:
            return await asyncio.wait_for(self.reader.read(1), WAIT_TIMEOUT_S) == b""
        except ConnectionResetError:  # The server closed it with unread data.
            return True


@dataclass
class Harness:
    """A running arbitrator, its control socket's path, and one entry per requested shutdown."""

    in_process: InProcessArbitrator
    path: Path
    shutdowns: list[int]
    fault_watcher: FaultWatcher

    @property
    def server(self):
        return self.in_process.arbitrator

    @property
    def port(self):
        return self.in_process.port

    @property
    def log(self):
        return self.in_process.log

    async def connect(self):
        return Client(*await asyncio.open_unix_connection(str(self.path), limit=1 << 24))


@asynccontextmanager
async def run_control_server(directory, limits=None, history=None, context=None, load=None):
    """Run an arbitrator with a control socket in `directory`, and yield a `Harness`."""
    async with run_arbitrator(context) as in_process:
        server = in_process.arbitrator
        server.limits = limits or server.limits
        shutdowns = []
        certificates = CertificateManager(
            server,
            LoadedCertificates(server.tls_policy.context),
            load or (lambda: LoadedCertificates(server.tls_policy.context)),
        )
        control_server = ControlServer(
            server,
            status=lambda: {"pid": 1},
            shutdown=lambda: shutdowns.append(1),
            certificates=certificates,
            history=history,
        )
        path = directory / "s"
        control_server.start(listen_unix(path, mode=0o600, backlog=10))
        try:
            yield Harness(in_process, path, shutdowns, control_server.fault_watcher)
        finally:
            await control_server.stop()


@contextmanager
def open_history(directory):
    history = History(directory / "h", Limits(), lambda level, text: None)
    try:
        yield history
    finally:
        history.stop()


def encode_join(cluster, node_id=1):
    """Return the PREINIT and INIT messages with which a node joins `cluster`."""
    init = Init(
        2,
        supported_messages=(),
        supported_options=(),
        node_id=NodeId(node_id),
        algorithm=Algorithm.FFSPLIT,
        heartbeat_ms=8_000,
        tie_breaker=TieBreaker(TieBreakerMode.LOWEST),
        ring_id=RingId(NodeId(node_id), 1),
    )
    return encode(Preinit(1, ClusterName(cluster))) + encode(init)


def join(server, *clusters):
    """Make node 1 of each cluster join, without opening a socket."""
    for connection_id, name in enumerate(clusters, start=1_000):
        server.feed(Connected(connection_id, "192.0.2.1:1"))
        server.feed(Received(connection_id, encode_join(name)))


def stub_holders(server, *holders):
    """Make node 1 of cluster "c" join, and make the cluster's snapshots list these holders.

    A holder's `because` may be a string or a `Reason`.
    """
    join(server, b"c")
    real_snapshot = server.voting.snapshot

    def snapshot(name, now, format_time=str, format_reason=format_plain_reason, *_):
        formatted = [
            holder
            if isinstance(holder.because, str)
            else replace(holder, because=format_reason(holder.because))
            for holder in holders
        ]
        return replace(real_snapshot(name, now), holders=tuple(formatted)) if name == b"c" else None

    server.voting.snapshot = snapshot
    # Node 1 has not really reported a ring, but must not count as failing to connect.
    contacts = {NodeId(1): Contact(server.now(), is_attempt=False)}
    server.voting.get_last_contacts = lambda name: contacts


def add_offline_cluster(server, label, **fields):
    """Make a cluster known whose two nodes have lost their connections."""
    server.voting.snapshot_offline = lambda *_: Absent(name=label, nodes=(1, 2), **fields)
    ring = EventDetails(members=(1, 2), configured=(1, 2))
    server.emit(LogEvent(LogLevel.INFO, EventKind.JOINED, "", label, 1))
    server.emit(LogEvent(LogLevel.INFO, EventKind.CHANGED, "", label, 1, details=ring))
    server.emit(left_event(label, DisconnectKind.SILENT))


def intercept_inputs(server):
    """Return a list that receives all further inputs in place of the state machine."""
    inputs = []
    server.feed = inputs.append
    return inputs


def make_event(text, cluster=None, level=LogLevel.INFO):
    name = None if cluster is None else format_cluster_name(ClusterName(cluster))
    return LogEvent(level, "changed", text=text, cluster=name)


def left_event(cluster, disconnect_kind=DisconnectKind.STOPPED):
    details = EventDetails(disconnect_kind=disconnect_kind)
    return LogEvent(
        LogLevel.INFO, EventKind.LEFT, text="", cluster=cluster, node=1, details=details
    )


def pluck(entries, key):
    """Return the value of `key` in each JSON object."""
    return [entry[key] for entry in entries]
