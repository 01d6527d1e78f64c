"""Tests for `ArbitratorConnection` against real servers."""

import asyncio
import socket
import struct
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from tests.support.fakes.nodes import NodeConnection
from tests.support.ports import free_port
from tests.support.samples.tls_material import make_authority
from tests.support.servers.arbitrator import run_arbitrator
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.certificates import signing, x509_utils
from thirdvote.common.net.tls import (
    create_client_context,
    create_server_context,
)
from thirdvote.core.portable.quorum_device import SERVER_NAME
from thirdvote.core.protocol.client_rules import DisconnectCause
from thirdvote.core.protocol.client_session import (
    ClientSession,
    Close,
    Connected,
    CorosyncState,
    NodeIdentity,
    VoteReceived,
)
from thirdvote.extras.node_daemon.connection import ArbitratorConnection
from thirdvote.extras.node_daemon.core_interface import (
    ConnectionLost,
    ConnectResult,
    HandshakeCompleted,
    Received,
)
from thirdvote.types import (
    Algorithm,
    ClusterName,
    NodeId,
    NodeInfo,
    RingId,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
    Vote,
)

HOST = "127.0.0.1"
NOW = datetime.now(UTC)


@pytest.fixture
def authority(tmp_path):
    return make_authority(tmp_path)


class DaemonConnection(NodeConnection):
    """A fake node's session over the daemon's real `ArbitratorConnection`."""

    def __init__(self, session, listener, context):
        super().__init__(session, listener, context)
        self.link = ArbitratorConnection(context, SERVER_NAME, self._on_link_event)

    def _on_link_event(self, event):
        match event:
            case ConnectResult():
                self.on_connected()
            case Received(_, data):
                self.on_data(data)
            case HandshakeCompleted():
                self.on_secured()
            case ConnectionLost(_, cause, reason):
                self.on_lost(cause, reason)


def connect_node(
    authority,
    context,
    tls=TlsSupport.REQUIRED,
    server_name=SERVER_NAME,
    certificate=None,
):
    """Connect a node to a real arbitrator, and return its vote event or its close event."""
    certificate = certificate or authority.issue(server_name)
    server = create_server_context(certificate, certificate, authority.path)
    alone = (NodeInfo(NodeId(1)),)

    async def scenario():
        outcome = asyncio.get_running_loop().create_future()

        def on_event(connection, event):
            if isinstance(event, Connected):
                connection.apply_outputs(connection.session.send_initial_state())
            is_granted = isinstance(event, VoteReceived) and event.vote is Vote.ACK
            if (is_granted or isinstance(event, Close)) and not outcome.done():
                outcome.set_result(event)

        identity = NodeIdentity(
            ClusterName(b"linked"),
            NodeId(1),
            Algorithm.FFSPLIT,
            TieBreaker(TieBreakerMode.LOWEST),
            tls=tls,
        )
        corosync_state = CorosyncState(
            RingId(NodeId(1), 1), config=alone, members=alone, quorum=alone, quorate=True
        )
        async with run_arbitrator(server) as arbitrator:
            session = ClientSession(identity, corosync_state, asyncio.get_running_loop().time())
            connection = DaemonConnection(session, on_event, context)
            await asyncio.get_running_loop().create_connection(
                lambda: connection.link, HOST, arbitrator.port
            )
            event = await asyncio.wait_for(outcome, WAIT_TIMEOUT_S)
            connection.close()
            return event

    return asyncio.run(scenario())


@pytest.mark.parametrize("name", ["Qnetd Server", "QNetd Server"])
def test_node_gets_vote_over_tls(authority, name):
    """The second spelling comes from a hand-made NSS database. NSS accepts it too."""
    context = create_client_context(authority.path, authority.issue("linked"))

    event = connect_node(authority, context, server_name=name)

    assert isinstance(event, VoteReceived)


def test_arbitrator_with_wrong_name_is_rejected(authority):
    context = create_client_context(authority.path, authority.issue("linked"))

    close = connect_node(authority, context, server_name="somebody")

    assert close.cause == DisconnectCause.TLS_FAILED
    assert close.reason == "the arbitrator's certificate is for 'somebody', not for 'Qnetd Server'"


def test_arbitrator_with_foreign_ca_is_rejected(authority, tmp_path):
    other_authority = make_authority(tmp_path / "other", "Other CA")

    close = connect_node(authority, create_client_context(other_authority.path))

    assert close.cause is DisconnectCause.TLS_FAILED
    assert close.reason == (
        "TLS failed: the arbitrator's certificate is not accepted: "
        "self-signed certificate in certificate chain"
    )


def test_node_without_certificate_cannot_use_tls(authority):
    close = connect_node(authority, context=None, tls=TlsSupport.SUPPORTED)

    assert close.cause == DisconnectCause.TLS_FAILED
    assert close.reason == "the arbitrator requires TLS, but this node has no certificate"


def expired_certificate(key, authority):
    return signing.sign_server_certificate(key.public_key(), authority, NOW - timedelta(days=2))


def cluster_certificate(key, authority):
    return signing.sign_cluster_certificate(key.public_key(), SERVER_NAME, authority, NOW)


@pytest.mark.parametrize(
    ("make_certificate", "reason"),
    [
        (expired_certificate, "certificate has expired"),
        (cluster_certificate, "unsuitable certificate purpose"),
    ],
)
@pytest.mark.differs("C1", "C3")
def test_expired_or_wrong_purpose_certificate_is_rejected(
    tmp_path, monkeypatch, make_certificate, reason
):
    """corosync-qdevice accepts both."""
    monkeypatch.setattr(signing, "VALIDITY", timedelta(days=1))
    key = signing.new_key()
    authority = signing.new_authority(signing.new_key(), NOW)
    (tmp_path / "ca.crt").write_bytes(x509_utils.certificate_pem(authority.certificate))
    (tmp_path / "server.pem").write_bytes(
        x509_utils.certificate_pem(make_certificate(key, authority)) + x509_utils.key_pem(key)
    )
    ca = SimpleNamespace(path=tmp_path / "ca.crt")

    close = connect_node(ca, create_client_context(ca.path), certificate=tmp_path / "server.pem")

    assert reason in close.reason


@asynccontextmanager
async def real_server(serve):
    """Run a server, and yield a dial function, a next-event function and the port.

    Each event starts with the number that was passed to `dial`. A test must consume all events.
    """
    events = asyncio.Queue()
    links = []

    def dial(number, host, port, ip_version=4):
        link = ArbitratorConnection(None, SERVER_NAME, events.put_nowait, number)
        links.append(link)
        link.connect(host, port, ip_version)
        return link

    async def next_event():
        return await asyncio.wait_for(events.get(), WAIT_TIMEOUT_S)

    async with await asyncio.start_server(serve, HOST, 0) as server:
        _, port = server.sockets[0].getsockname()
        yield dial, next_event, port
        assert events.empty()
        for link in links:
            link.abort()


async def echo(reader, writer):
    while data := await reader.read(100):
        writer.write(data)
    writer.close()


async def test_data_flows_both_ways_until_close():
    async with real_server(echo) as (dial, next_event, port):
        link = dial(7, HOST, port, ip_version=0)
        link.write(b"too early")
        assert await next_event() == ConnectResult(7)
        link.write(b"vote")
        assert await next_event() == Received(7, b"vote")
        link.close()
        link.write(b"too late")


async def test_cancelled_attempt_emits_no_event():
    async with real_server(echo) as (dial, next_event, port):
        dial(1, HOST, port).close()
        dial(2, HOST, port)
        assert await next_event() == ConnectResult(2)


async def test_abandoned_connection_closes_after_delay():
    ended = asyncio.Event()

    async def send_vote(reader, writer):
        writer.write(b"vote")
        with suppress(ConnectionError):
            await reader.read()
        ended.set()
        writer.close()

    async with real_server(send_vote) as (dial, next_event, port):
        link = dial(1, HOST, port)
        assert await next_event() == ConnectResult(1)
        assert await next_event() == Received(1, b"vote")

        started_at = asyncio.get_running_loop().time()
        link.abort_later(0.2)
        dial(2, HOST, port)
        assert await next_event() == ConnectResult(2)
        assert await next_event() == Received(2, b"vote")

        await asyncio.wait_for(ended.wait(), WAIT_TIMEOUT_S)
        assert asyncio.get_running_loop().time() - started_at >= 0.2


async def reset_connection(reader, writer):
    linger = struct.pack("ii", 1, 0)  # enabled, with a timeout of 0 s
    writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
    writer.close()


async def close_connection(reader, writer):
    writer.close()


@pytest.mark.parametrize(
    ("serve", "reason"),
    [
        (reset_connection, "connection reset by peer"),
        (close_connection, "the arbitrator closed the connection"),
    ],
)
async def test_connection_loss_reports_reason(serve, reason):
    async with real_server(serve) as (dial, next_event, port):
        dial(1, HOST, port, ip_version=0)

        assert await next_event() == ConnectResult(1)
        assert await next_event() == ConnectionLost(1, DisconnectCause.END_OF_STREAM, reason)


@pytest.mark.parametrize(
    ("host", "ip_version", "reason"),
    [
        (HOST, 0, "connection refused"),  # version 0 allows both IPv4 and IPv6
        (HOST, 6, "its name cannot be resolved"),
        ("no.such.host.invalid", 0, "its name cannot be resolved"),
    ],
)
async def test_failed_connect_reports_reason(host, ip_version, reason):
    async with real_server(echo) as (dial, next_event, _):
        dial(1, host, free_port(), ip_version)

        result = await next_event()

    assert reason in result.error
