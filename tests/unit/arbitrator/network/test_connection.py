"""Tests for `Connection`, over a real loopback socket and with a fake server."""

import asyncio
import contextlib
import socket
import ssl
import sys
from time import monotonic

import pytest

from tests.support.samples.tls_material import make_authority
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.arbitrator.network.connection import (
    MAX_HANDSHAKE_BYTES,
    READ_BUDGET_BYTES,
    Connection,
    configure_socket,
    is_local_peer,
)
from thirdvote.arbitrator.network.scheduler import CPU_BURST_S, CpuBudget
from thirdvote.arbitrator.network.tls_policy import TlsPolicy
from thirdvote.common.net.tls import TlsStream, create_server_context
from thirdvote.core.model.reasons import Reason, ReasonCode, free_text_reason
from thirdvote.core.settings import Limits
from thirdvote.core.voting.interface import (
    Closing,
    ConnectionEnd,
    Disconnected,
    HandshakeCompleted,
    Received,
)


class FakeServer:
    """A `ConnectionOwner` that records the calls and events it gets."""

    def __init__(self, limits=None):
        self.limits = limits or Limits()
        self.read_buffer = bytearray(READ_BUDGET_BYTES)
        self.events = []
        self.rejected_flags = []
        self.tls_policy = TlsPolicy(context=None)
        self.lingering = []
        self.remembered = []
        self.event_received = asyncio.Event()
        self.deferred_reads = 0

    def feed(self, event):
        self.events.append(event)
        self.event_received.set()

    def schedule_read(self, connection):
        self.deferred_reads += 1
        asyncio.get_running_loop().call_soon(connection.resume_read)

    def schedule_handshake(self, connection):
        asyncio.get_running_loop().call_soon(connection.continue_handshake)

    def abort_after_linger(self, connection):
        self.lingering.append(connection)

    def remember_certificate(self, connection):
        self.remembered.append(connection.peer_fingerprint())

    def on_connection_lost(self, connection, rejected, event):
        self.rejected_flags.append(rejected)
        self.feed(event)

    def received(self):
        return b"".join(event.data for event in self.events if isinstance(event, Received))

    @property
    def handshake_names(self):
        """The names in the client's certificate, for each completed handshake."""
        return [
            event.certificate_names
            for event in self.events
            if isinstance(event, HandshakeCompleted)
        ]

    async def wait_until(self, condition):
        """Check `condition` after each event until it holds."""
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while not condition():
                self.event_received.clear()
                await self.event_received.wait()

    async def wait_for_handshake(self):
        """Wait until the client has authenticated itself as the cluster "c"."""
        await self.wait_until(lambda: self.handshake_names == [(b"c",)])

    async def wait_for_data(self, expected):
        await self.wait_until(lambda: self.received() == expected)

    async def wait_for_disconnect(self):
        await self.wait_until(lambda: any(isinstance(event, Disconnected) for event in self.events))
        event = self.events[-1]
        assert isinstance(event, Disconnected)
        return event


def connect_over_loopback():
    """Return the arbitrator's and the peer's end of a new TCP connection."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        peer = socket.create_connection(listening.getsockname())
        accepted, _ = listening.accept()
    configure_socket(accepted)
    return accepted, peer


@contextlib.asynccontextmanager
async def open_connection(server, budget=None):
    """Yield a `Connection` with ID 1 that belongs to `server`, and the peer's socket."""
    accepted, peer = connect_over_loopback()
    peer.setblocking(False)
    connection = Connection(
        server,
        connection_id=1,
        address="peer:1",
        source="192.0.2.1",
        cpu_budget=budget or CpuBudget(),
    )
    await asyncio.get_running_loop().connect_accepted_socket(lambda: connection, accepted)
    try:
        yield connection, peer
    finally:
        connection.abort(free_text_reason("the test is over"))
        peer.close()
        await server.wait_for_disconnect()


async def read(peer):
    return await asyncio.wait_for(
        asyncio.get_running_loop().sock_recv(peer, 65_536), WAIT_TIMEOUT_S
    )


async def write(peer, data):
    await asyncio.wait_for(asyncio.get_running_loop().sock_sendall(peer, data), WAIT_TIMEOUT_S)


async def test_data_flows_both_ways_until_eof():
    server = FakeServer()
    async with open_connection(server) as (connection, peer):
        await write(peer, b"question")
        await server.wait_for_data(b"question")
        connection.send(b"answer", message_count=1)
        assert await read(peer) == b"answer"

        peer.shutdown(socket.SHUT_WR)
        event = await server.wait_for_disconnect()
        assert event == Disconnected(1, ConnectionEnd.CLOSED, Reason(ReasonCode.END_OF_STREAM))
        assert server.rejected_flags == [False]


@pytest.mark.parametrize(
    ("mtu", "expected"), [(65_536, True), (65_520, True), (9_216, False), (1_500, False)]
)
def test_peer_is_local_if_mtu_exceeds_ethernet(mtu, expected):
    class SocketWithFakeMtu(socket.socket):
        def getsockopt(self, *arguments):
            """Return the real TCP_INFO up to the path MTU, which is at offset 60."""
            info = super().getsockopt(*arguments)
            return info[:60] + mtu.to_bytes(4, sys.byteorder)

    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
    ):
        assert is_local_peer(client)
        assert is_local_peer(SocketWithFakeMtu(fileno=client.detach())) is expected


async def test_reads_are_bounded_and_lose_no_data():
    server = FakeServer()
    async with open_connection(server) as (_, peer):
        data = bytes(range(256)) * 400
        await write(peer, data)
        await server.wait_until(lambda: len(server.received()) >= len(data))
        assert server.received() == data

        read_sizes = [len(event.data) for event in server.events if isinstance(event, Received)]
        assert max(read_sizes) <= READ_BUDGET_BYTES


async def test_read_is_deferred_when_cpu_budget_is_exhausted(monkeypatch):
    # On a busy machine, a turn's time limit could defer a read too.
    monkeypatch.setattr("thirdvote.arbitrator.network.connection.READ_BUDGET_S", WAIT_TIMEOUT_S)
    server = FakeServer()
    budget = CpuBudget(remaining_s=-1_000.0, refilled_at=monotonic())
    async with open_connection(server, budget) as (connection, peer):
        await write(peer, b"question")
        await server.wait_for_data(b"question")
        assert server.deferred_reads == 1

        connection.cpu_budget = CpuBudget()
        await write(peer, b"s")
        await server.wait_for_data(b"questions")
        assert server.deferred_reads == 1


async def test_reading_consumes_cpu_budget():
    server = FakeServer()
    budget = CpuBudget(refilled_at=monotonic())
    async with open_connection(server, budget) as (_, peer):
        await write(peer, b"question")
        await server.wait_for_data(b"question")
    assert budget.remaining_s < CPU_BURST_S


@pytest.mark.parametrize(
    ("remaining_s", "deferred_reads"),
    [(CPU_BURST_S, 0), (-1_000.0, 1)],
    ids=["full budget", "exhausted budget"],
)
async def test_disconnect_is_budgeted_like_a_message(remaining_s, deferred_reads):
    """Each disconnect triggers a new decision, and a large cluster may disconnect at once."""
    server = FakeServer()
    budget = CpuBudget(remaining_s=remaining_s, refilled_at=monotonic())
    async with open_connection(server, budget) as (connection, peer):
        connection.has_joined = True
        peer.close()
        await server.wait_for_disconnect()

    assert server.deferred_reads == deferred_reads
    assert [type(event) for event in server.events] == [Closing] * deferred_reads + [Disconnected]
    assert budget.remaining_s < CPU_BURST_S


async def test_close_flushes_queued_data():
    server = FakeServer()
    async with open_connection(server) as (connection, peer):
        connection.send(b"last words", message_count=1)
        connection.close(free_text_reason("it is over"))
        connection.send(b"too late", message_count=1)
        assert await read(peer) == b"last words"
        assert await read(peer) == b""

        event = await server.wait_for_disconnect()
        assert event == Disconnected(1, ConnectionEnd.LOST, free_text_reason("it is over"))
        assert server.lingering == []


def fill_send_buffer(connection):
    """Send until the kernel's buffer is full."""
    while not connection._write_blocked:
        connection.send(bytes(65_536), message_count=1)


async def test_node_that_stops_reading_is_disconnected():
    server = FakeServer(Limits(send_buffers=3))
    async with open_connection(server) as (connection, peer):
        fill_send_buffer(connection)
        connection.send(b"x", message_count=3)
        await write(peer, b"a peer that is not read from")
        await asyncio.sleep(0)
        connection.send(b"x", message_count=1)
        event = await server.wait_for_disconnect()

        assert event.why == Reason(ReasonCode.DOES_NOT_READ, figures=(3,))
        assert server.received() == b""


async def test_node_that_resumes_reading_is_served_again():
    server = FakeServer(Limits(send_buffers=3))
    async with open_connection(server) as (connection, peer):
        fill_send_buffer(connection)
        connection.send(b"x", message_count=3)
        await write(peer, b"hello")

        # The connection reads again once the peer has drained the send buffer.
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while not server.received():
                with contextlib.suppress(BlockingIOError):
                    peer.recv(1 << 20)
                await asyncio.sleep(0)
        connection.send(b"x", message_count=4)
        assert not any(isinstance(event, Disconnected) for event in server.events)


async def test_close_lingers_while_data_is_unsent():
    server = FakeServer()
    async with open_connection(server) as (connection, _):
        fill_send_buffer(connection)
        connection.close(free_text_reason("it is over"))
        assert server.lingering == [connection]


async def test_close_before_connection_made_takes_effect():
    server = FakeServer()
    accepted, peer = connect_over_loopback()
    connection = Connection(
        server, connection_id=1, address="peer:1", source="192.0.2.1", cpu_budget=CpuBudget()
    )
    connection.close(free_text_reason("too late"))
    await asyncio.get_running_loop().connect_accepted_socket(lambda: connection, accepted)

    event = await server.wait_for_disconnect()
    assert event.why == free_text_reason("too late")
    peer.close()


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return make_authority(tmp_path_factory.mktemp("tls"))


def server_context(authority):
    certificate = authority.issue("Qnetd Server")
    return create_server_context(certificate, certificate, authority.path)


def client_context(authority, certificate):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(authority.path)
    context.load_cert_chain(certificate)
    return context


async def handshake(connection, peer, authority):
    """Complete a handshake whose first bytes arrive together with the STARTTLS message."""
    client = TlsStream(client_context(authority, authority.issue("c")), "Qnetd Server")
    client.do_handshake()
    connection.start_tls(server_context(authority), client.data_to_send())
    while not client.established:
        client.feed(await read(peer))
        client.do_handshake()
        await write(peer, client.data_to_send())
    return client


async def test_tls_uses_bytes_received_with_starttls(authority):
    server = FakeServer()
    async with open_connection(server) as (connection, peer):
        client = await handshake(connection, peer, authority)
        await server.wait_for_handshake()
        client.write(bytes(3 * READ_BUDGET_BYTES))
        await write(peer, client.data_to_send())
        await server.wait_until(lambda: len(server.received()) == 3 * READ_BUDGET_BYTES)
        connection.send(b"answer", message_count=1)
        client.feed(await read(peer))
        assert client.read(100) == b"answer"

        client.close()
        await write(peer, client.data_to_send())
        event = await server.wait_for_disconnect()
        assert event == Disconnected(1, ConnectionEnd.GOODBYE, Reason(ReasonCode.CLOSED_BY_NODE))


@pytest.mark.parametrize("is_link_slow", [False, True])
async def test_recent_data_is_in_transit_at_a_goodbye(authority, monkeypatch, is_link_slow):
    # Over loopback, data is acknowledged at once.
    monkeypatch.setattr(Connection, "is_all_data_acked", lambda _: False)
    if is_link_slow:
        # Linux has a retransmission timeout of at least 200 ms.
        monkeypatch.setattr("thirdvote.arbitrator.network.connection.MAX_IN_TRANSIT_US", 100_000)
    server = FakeServer()
    async with open_connection(server) as (connection, peer):
        client = await handshake(connection, peer, authority)
        await server.wait_for_handshake()
        client.close()
        await write(peer, client.data_to_send())
        event = await server.wait_for_disconnect()
        assert (event.delivered, event.in_transit) == (False, not is_link_slow)


async def test_handshake_may_span_many_reads(authority):
    """This happens if the node's certificate has a long chain."""
    server = FakeServer()
    server.read_buffer = bytearray(16)
    async with open_connection(server) as (connection, peer):
        client = await handshake(connection, peer, authority)
        await server.wait_for_handshake()
        client.write(b"question")
        await write(peer, client.data_to_send())
        await server.wait_for_data(b"question")


async def test_eof_without_close_notify_is_not_a_goodbye(authority):
    server = FakeServer()
    async with open_connection(server) as (connection, peer):
        await handshake(connection, peer, authority)
        await server.wait_for_handshake()
        peer.shutdown(socket.SHUT_WR)
        event = await server.wait_for_disconnect()

        assert event == Disconnected(1, ConnectionEnd.CLOSED, Reason(ReasonCode.NO_CLOSE_NOTIFY))


async def test_close_sends_close_notify(authority):
    server = FakeServer()
    async with open_connection(server) as (connection, peer):
        client = await handshake(connection, peer, authority)
        await server.wait_for_handshake()
        connection.close(free_text_reason("it is over"))
        client.feed(await read(peer))
        assert client.read(1) is None


async def test_close_with_unread_tls_data_reports_disconnect(authority):
    """OpenSSL treats the unread data as an error, and then claims there was no handshake."""
    server = FakeServer()
    async with open_connection(server) as (connection, peer):
        client = await handshake(connection, peer, authority)
        await server.wait_for_handshake()
        connection.has_joined = True
        client.write(b"not read")
        connection._read_deferred = True
        connection.receive(client.data_to_send())
        connection.close(free_text_reason("it is over"))
        event = await server.wait_for_disconnect()

        assert event == Disconnected(1, ConnectionEnd.LOST, free_text_reason("it is over"))


async def test_non_tls_data_after_starttls_is_rejected(authority):
    server = FakeServer()
    async with open_connection(server) as (connection, _):
        connection.start_tls(server_context(authority), b"GET / HTTP/1.1\r\n\r\n")
        event = await server.wait_for_disconnect()
        assert event.why.code is ReasonCode.TLS_FAILED
        assert server.rejected_flags == [True]
        assert server.received() == b""


async def test_oversized_handshake_is_rejected(authority):
    """The records are fragments of a ClientHello that never completes."""
    server = FakeServer()
    async with open_connection(server) as (connection, _):
        client_hello_header = b"\x01" + (100 * 1_024).to_bytes(3, "big")  # Announces 100 KiB.
        records = tls_record(client_hello_header) + 5 * tls_record(bytes(16_000))
        connection.start_tls(server_context(authority), records)
        event = await server.wait_for_disconnect()

        assert event.why == Reason(ReasonCode.HANDSHAKE_TOO_LONG, figures=(MAX_HANDSHAKE_BYTES,))
        assert server.rejected_flags == [True]


def tls_record(body):
    """Wrap `body` in a TLS handshake record."""
    return b"\x16\x03\x01" + len(body).to_bytes(2, "big") + body


@pytest.mark.differs("S32")
def test_socket_has_nodelay_and_keepalive():
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()),
    ):
        accepted, _ = server.accept()
        with accepted:
            configure_socket(accepted)
            assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
            assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 60
