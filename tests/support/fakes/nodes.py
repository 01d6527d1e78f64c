"""Fake nodes that connect to a real arbitrator, for tests and benchmarks.

They run the real client session, but have no Corosync: the caller decides which ring they are in
and whether they have power.
"""

from __future__ import annotations

import asyncio
import ctypes
import socket
import ssl
import struct
import tempfile
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import assert_never

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.x509.oid import NameOID

from tests.support.fakes.node_stream import NodeStream
from thirdvote.certificates import cluster_certificates, paths, signing, x509_utils
from thirdvote.common.net.tls import create_client_context
from thirdvote.core.protocol import client_session
from thirdvote.core.protocol.client_rules import DisconnectCause
from thirdvote.core.protocol.client_session import ClientSession
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Heuristics,
    NodeId,
    NodeInfo,
    NodeState,
    RingId,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
    Vote,
)

# The votes of the quorum device, as `pvecm` and the guides for two-node clusters configure them.
DEVICE_VOTES = 1


class FakeNodeError(Exception):
    """A node did not get the reply that it waited for.

    The message is a predicate whose subject is the node, such as "lost the arbitrator".
    """

    def __init__(self, node: int, text: str) -> None:
        super().__init__(text)
        self.node = node


class Power(Enum):
    """The power state of a fake node."""

    NEVER_ON = auto()
    ON = auto()
    CUT = auto()


@dataclass(frozen=True, slots=True)
class ArbitratorAddress:
    """Where to connect. `context` is None if the arbitrator does not use TLS."""

    host: str
    port: int
    context: ssl.SSLContext | None


class FakeNode:
    """A node with a real connection to the arbitrator, and a simulated Corosync."""

    def __init__(
        self,
        cluster: ClusterName,
        node_id: int,
        configured_ids: tuple[int, ...],
        address: ArbitratorAddress,
        heartbeat_ms: int,
        algorithm: Algorithm = Algorithm.FFSPLIT,
    ) -> None:
        self.cluster = cluster
        self.node_id = node_id
        self.configured_ids = configured_ids
        self.address = address
        self.heartbeat_ms = heartbeat_ms
        self.algorithm = algorithm
        self.power = Power.NEVER_ON
        self.ring_id = RingId(NodeId(min(configured_ids)), 1)
        self.members = configured_ids
        # Why the connection was lost, or None.
        self.closed: str | None = None
        self._identity = client_session.NodeIdentity(
            cluster,
            NodeId(node_id),
            algorithm,
            TieBreaker(TieBreakerMode.LOWEST),
            heartbeat_ms,
            tls=TlsSupport.UNSUPPORTED if address.context is None else TlsSupport.REQUIRED,
        )
        self._connection: NodeConnection | None = None
        # Set after every event of the session.
        self._event_received = asyncio.Event()

    @property
    def vote(self) -> Vote | None:
        """The vote for the node's current ring, or None without power or a connection."""
        if self.power is not Power.ON or self._connection is None or self.closed is not None:
            return None
        return self._connection.session.vote

    @property
    def votes_counted(self) -> int:
        """The votes that Corosync would count on this node."""
        return len(self.members) + (DEVICE_VOTES if self.vote is Vote.ACK else 0)

    @property
    def is_quorate(self) -> bool:
        expected_votes = len(self.configured_ids) + DEVICE_VOTES
        return self.power is Power.ON and 2 * self.votes_counted > expected_votes

    async def power_on(self) -> None:
        """Connect or reconnect. Raise OSError if the arbitrator is unreachable."""
        loop = asyncio.get_running_loop()
        self.leave()
        # The old connection's vote must not count while the new one is being set up.
        self._connection = None
        self.power = Power.ON
        self.closed = None
        corosync_state = client_session.CorosyncState(
            self.ring_id,
            _make_node_infos(self.configured_ids),
            _make_node_infos(self.members),
            self._build_quorum_list(),
            self.is_quorate,
        )
        session = ClientSession(self._identity, corosync_state, loop.time())
        self._connection = await connect_session(
            self.address.host, self.address.port, session, self._on_event, self.address.context
        )

    def cut_power(self) -> None:
        """Stop all traffic without closing the connection."""
        self.power = Power.CUT
        if self._connection is not None:
            self._connection.simulate_power_loss()

    def enter_ring(self, ring_id: RingId, *members: int) -> None:
        """Install a new membership, and report it if the node is connected."""
        self.ring_id = ring_id
        self.members = members
        if self._connection is not None and self.power is Power.ON:
            session = self._connection.session
            self._connection.apply_outputs(
                session.on_membership_changed(
                    ring_id, _make_node_infos(members), Heuristics.UNDEFINED
                )
            )

    def report_quorum(self) -> None:
        if self._connection is not None and self.power is Power.ON:
            self._connection.apply_outputs(
                self._connection.session.on_quorum_changed(
                    self._build_quorum_list(), self.is_quorate
                )
            )

    def leave(self) -> None:
        if self._connection is not None:
            self._connection.close()

    async def wait_for(self, vote: Vote, seconds: float) -> None:
        """Wait for a vote. Raise `FakeNodeError` on a timeout or a lost connection."""
        try:
            async with asyncio.timeout(seconds):
                while self.vote is not vote:
                    if self.closed is not None:
                        raise FakeNodeError(self.node_id, f"lost the arbitrator: {self.closed}")
                    self._event_received.clear()
                    await self._event_received.wait()
        except TimeoutError:
            actual = "nothing" if self.vote is None else self.vote.name
            raise FakeNodeError(
                self.node_id,
                f"did not get the answer {vote.name} within {seconds:g} s, but {actual}",
            ) from None

    def _build_quorum_list(self) -> tuple[NodeInfo, ...]:
        return tuple(
            NodeInfo(
                NodeId(node_id),
                state=NodeState.MEMBER if node_id in self.members else NodeState.DEAD,
            )
            for node_id in self.configured_ids
        )

    def _on_event(self, connection: NodeConnection, event: SessionEvent) -> None:
        match event:
            case client_session.Connected():
                connection.apply_outputs(connection.session.send_initial_state())
            case client_session.Close(_, _, reason):
                self.closed = reason
            case client_session.VoteReceived(Vote.ACK | Vote.NACK, _, True):
                # Corosync recounts and reports quorum only after the daemon has replied.
                asyncio.get_running_loop().call_soon(self.report_quorum)
            case client_session.VoteReceived() | client_session.EchoAnswered():
                pass
        self._event_received.set()


def _make_node_infos(node_ids: tuple[int, ...]) -> tuple[NodeInfo, ...]:
    return tuple(NodeInfo(NodeId(node_id)) for node_id in node_ids)


SessionEvent = (
    client_session.Connected
    | client_session.VoteReceived
    | client_session.EchoAnswered
    | client_session.Close
)
Listener = Callable[["NodeConnection", SessionEvent], None]


SO_ATTACH_FILTER = 26
# A BPF program with the single instruction "accept 0 bytes". See socket(7).
DROP_ALL_FILTER = struct.pack("HBBI", 0x06, 0, 0, 0)


def _drop_incoming_packets(sock: socket.socket) -> None:
    """Make the kernel drop all packets for a socket, as if this host had lost power.

    If the kernel rejects the filter, it still acknowledges data, and the arbitrator concludes that
    the daemon hangs.
    """
    instructions = ctypes.create_string_buffer(DROP_ALL_FILTER)
    with suppress(OSError):
        sock.setsockopt(
            socket.SOL_SOCKET,
            SO_ATTACH_FILTER,
            struct.pack("HP", 1, ctypes.addressof(instructions)),
        )


async def connect_session(
    host: str,
    port: int,
    session: ClientSession,
    listener: Listener,
    context: ssl.SSLContext | None = None,
) -> NodeConnection:
    """Connect a session to an arbitrator. Raise OSError if it is unreachable."""
    connection = NodeConnection(session, listener, context)
    await asyncio.get_running_loop().create_connection(lambda: connection.link, host, port)
    return connection


class NodeConnection:
    """Runs a node's session over a TCP connection.

    `listener` receives the session's events, and may call back into this object.
    """

    def __init__(
        self, session: ClientSession, listener: Listener, context: ssl.SSLContext | None = None
    ) -> None:
        self.session = session
        self.link = NodeStream(context, self)
        self._listener = listener
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._is_silent = False

    def apply_outputs(self, outputs: list[client_session.Output]) -> None:
        """Apply the outputs that a method of the session returned."""
        for output in outputs:
            match output:
                case client_session.Send(data):
                    self.link.write(data)
                case client_session.StartHandshake(early_data):
                    self.link.begin_tls(early_data)
                case client_session.Connected():
                    self._listener(self, output)
                    self._set_timer()
                case client_session.VoteReceived() | client_session.EchoAnswered():
                    self._listener(self, output)
                case client_session.ArbitratorsReceived():
                    pass  # A fake node never requests this list.
                case client_session.Close():
                    self._close_link()
                    self._listener(self, output)
                case _:
                    assert_never(output)

    def close(self) -> None:
        """Close the connection, cleanly unless power was lost. The listener gets no event."""
        self.session.on_connection_lost(DisconnectCause.END_OF_STREAM, "closed by this node")
        self._close_link()

    def simulate_power_loss(self) -> None:
        """Stop sending, receiving and acknowledging data, but stay open until `close`."""
        self._is_silent = True
        if self.link.socket is not None:
            _drop_incoming_packets(self.link.socket)
        self._cancel_timer()

    def on_connected(self):
        self.apply_outputs(self.session.start())
        self._set_timer()

    def on_data(self, data):
        if not self._is_silent:
            self.apply_outputs(self.session.receive(data, self._loop.time()))

    def on_secured(self):
        self.apply_outputs(self.session.on_handshake_completed())

    def on_lost(self, cause, reason):
        self._cancel_timer()
        if not self._is_silent:
            self.apply_outputs(self.session.on_connection_lost(cause, reason))

    def _close_link(self) -> None:
        self._cancel_timer()
        if self._is_silent:
            self.link.abort()
        else:
            self.link.close()

    def _set_timer(self) -> None:
        self._cancel_timer()
        if not self._is_silent and (deadline := self.session.deadline()) is not None:
            self._timer = self._loop.call_at(deadline, self._on_timer)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _on_timer(self) -> None:
        self.apply_outputs(self.session.on_timer(self._loop.time()))
        self._set_timer()


def create_cluster_tls_context(data: Path, name: str) -> ssl.SSLContext:
    """Return a client TLS context for a cluster, signed by the CA in the data directory.

    The cluster's key is not left on disk.
    """
    key = signing.new_key()
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    request = (
        x509.CertificateSigningRequestBuilder().subject_name(subject).sign(key, hashes.SHA256())
    )
    certificate = x509.load_der_x509_certificate(
        cluster_certificates.sign(data, request.public_bytes(serialization.Encoding.DER), name)
    )
    authority = paths.server_paths(data).ca_certificate
    # `ssl` loads keys only from files. The directory is readable only by its owner.
    with tempfile.TemporaryDirectory(prefix="thirdvote-demo-") as directory:
        file = Path(directory) / "node.pem"
        file.write_bytes(x509_utils.certificate_pem(certificate) + x509_utils.key_pem(key))
        return create_client_context(authority, file)
