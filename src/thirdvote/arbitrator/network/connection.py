"""A node's TCP connection, which starts in plain text and switches to TLS on STARTTLS.

The connection only moves bytes. The voting state machine parses them and decides what to send.

A connection goes through these phases, and can start closing in any of them:

    plain text    `_tls` is None. The server calls `start_tls` if the node sends STARTTLS.
    handshaking   Input is buffered until the server's scheduler calls `continue_handshake`.
    encrypted     Input is decrypted before it is passed to the state machine.
    closing       `_close_cause` is set, and input is ignored. Once asyncio has called
                  `connection_lost`, the state machine receives `Disconnected`.

How a connection ended is evidence for the state machine: it tells a daemon that closed TLS cleanly
from one that was killed or cut off, and so determines how long the other nodes wait for the vote.

Connections take turns, so that a busy one cannot delay the others. A turn ends after
`READ_BUDGET_BYTES` or `READ_BUDGET_S`, and further reading is *deferred* until the server's
scheduler calls `resume_read`. The connections of a cluster share a `CpuBudget`, and while that is
exhausted, every read outside the handshake is deferred.

A node that stops reading is not read from either, and is disconnected once too many messages are
queued for it.
"""

from __future__ import annotations

import asyncio
import fcntl
import socket
import ssl
import sys
import termios
from time import monotonic, thread_time
from typing import NamedTuple, Protocol, cast

from thirdvote.arbitrator.network.rollover import CertificateOffer
from thirdvote.arbitrator.network.scheduler import CpuBudget
from thirdvote.arbitrator.network.tls_policy import TlsPolicy
from thirdvote.common.net.tls import PeerCertificate, TlsStream, explain_tls_error
from thirdvote.core.model.reasons import Reason, ReasonCode, make_reason
from thirdvote.core.settings import Limits
from thirdvote.core.voting.interface import (
    Closing,
    ConnectionEnd,
    Disconnected,
    HandshakeCompleted,
    Input,
    Received,
)
from thirdvote.errors import describe_error

# The shortest messages have 12 bytes and cost about 10 us, so this takes a few ms at most.
READ_BUDGET_BYTES = 4_096

# A time limit is needed too: in a cluster of a hundred nodes, each message can take several ms.
READ_BUDGET_S = 0.002

# How much is passed to the state machine at a time. It fits the longest usual message in a two-node
# cluster, but only a few of the shortest.
DISPATCH_CHUNK_BYTES = 128

# How much is fed to TLS at a time. Its buffer never shrinks, and there may be thousands of them.
TLS_CHUNK_BYTES = 256

# The limit from STARTTLS to the end of the handshake. A client with an RSA certificate and its CA
# sends 2 to 4 KiB.
MAX_HANDSHAKE_BYTES = 65_536

# The largest MTU of any Ethernet. Between processes on one host, and into a rootless container, the
# MTU is up to 65,535. IP over InfiniBand can reach that too, and is then mistaken for a
# local proxy.
MAX_ETHERNET_BYTES = 9_216

# The positions in `struct tcp_info` of the number of times that the oldest unacknowledged data has
# timed out, the retransmission timeout in microseconds, and the path MTU.
TCP_INFO_RETRANSMITS_INDEX = 2
TCP_INFO_RTO_SLICE = slice(8, 12)
TCP_INFO_PMTU_SLICE = slice(60, 64)

# With a longer retransmission timeout, data can be too late for a daemon without having timed out.
MAX_IN_TRANSIT_US = 1_000_000

# These detect a vanished host within two minutes, even if the state machine's own check is off.
_KEEPALIVE_OPTIONS = (
    (socket.TCP_KEEPIDLE, 60),
    (socket.TCP_KEEPINTVL, 15),
    (socket.TCP_KEEPCNT, 4),
)

_HANDSHAKE_TOO_LONG = Reason(ReasonCode.HANDSHAKE_TOO_LONG, figures=(MAX_HANDSHAKE_BYTES,))


class _CloseCause(NamedTuple):
    """Why and how a connection ends."""

    reason: Reason
    ending: ConnectionEnd


class ConnectionOwner(Protocol):
    """The part of `Server` that a connection uses."""

    read_buffer: bytearray
    limits: Limits
    tls_policy: TlsPolicy

    def feed(self, event: Input) -> None: ...
    def schedule_read(self, connection: Connection) -> None: ...
    def schedule_handshake(self, connection: Connection) -> None: ...
    def abort_after_linger(self, connection: Connection) -> None: ...
    def remember_certificate(self, connection: Connection) -> None: ...
    def on_connection_lost(
        self, connection: Connection, rejected: bool, event: Disconnected
    ) -> None: ...


class Connection(asyncio.BufferedProtocol):
    """The asyncio protocol for one node.

    Attributes:
        address: The peer's host and port.
        source: The part of the address that connection limits apply to.
        local_address: The address that the peer connected to. The server sets it if that address
            is known to belong to this host.
        has_joined: Set by the server once the node has joined a cluster.
        cpu_budget: Charged with the time that is spent on the connection's messages.
    """

    def __init__(
        self,
        server: ConnectionOwner,
        connection_id: int,
        address: str,
        source: str,
        cpu_budget: CpuBudget,
    ) -> None:
        self.id = connection_id
        self.address = address
        self.source = source
        self.local_address = ""
        self.has_joined = False
        self.cpu_budget = cpu_budget
        self._server = server
        self._transport: asyncio.Transport | None = None

        # TLS state, from STARTTLS on.
        self._tls: TlsStream | None = None
        self._offer: CertificateOffer | None = None
        self._has_urgent_handshake = False
        # Handshake data that awaits `continue_handshake`, or None if that call is not scheduled.
        self._handshake_data: bytes | None = None

        # Set while reading is deferred to the next turn.
        self._read_deferred = False
        self._deferred_data = b""

        # Set while the kernel has not accepted everything that was written.
        self._write_blocked = False
        self._queued_message_count = 0

        # Set once the connection starts to close. The first cause is kept.
        self._close_cause: _CloseCause | None = None
        # Whether that cause is something that an administrator may have to fix.
        self._was_rejected = False
        # Whether the peer's kernel had acknowledged all our data when the peer closed its end.
        self._all_data_delivered = True
        self._is_data_in_transit = False
        # The input for the state machine, between `connection_lost` and the connection's next turn.
        self._unreported_disconnect: Disconnected | None = None

    @property
    def is_urgent(self) -> bool:
        """Whether the node has joined, is joining, or may be needed for its cluster's quorum."""
        has_started_tls = self._tls is not None and self._tls.bytes_received > 0
        return self.has_joined or self._has_urgent_handshake or has_started_tls

    @property
    def has_unreported_disconnect(self) -> bool:
        """Whether the connection has ended, but is waiting for its turn to report that."""
        return self._unreported_disconnect is not None

    @property
    def _is_closing(self) -> bool:
        return self._close_cause is not None

    @property
    def _is_handshaking(self) -> bool:
        return self._tls is not None and not self._tls.established

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transport has the same methods, but is not a subclass.
        self._transport = cast(asyncio.Transport, transport)
        # With a limit of 0, `pause_writing` is called as soon as the kernel leaves data unsent.
        self._transport.set_write_buffer_limits(high=0)
        # The connection may have been aborted before it had a transport.
        if self._is_closing:
            self._transport.abort()

    def get_buffer(self, sizehint: int) -> bytearray:
        return self._server.read_buffer

    def buffer_updated(self, nbytes: int) -> None:
        buffer = self._server.read_buffer
        data = bytes(memoryview(buffer)[:nbytes])
        # Handshakes have a queue of their own.
        if self.cpu_budget.is_exhausted(monotonic()) and not self._is_handshaking:
            self._defer_read(data)
            return
        self.receive(data)
        # A full buffer means that this turn's `READ_BUDGET_BYTES` are used up.
        if nbytes == len(buffer):
            self._defer_read()

    def eof_received(self) -> None:
        self._all_data_delivered = self.is_all_data_acked()
        if self._is_handshaking:
            code = ReasonCode.END_IN_HANDSHAKE
        elif self._tls is None:
            code = ReasonCode.END_OF_STREAM
        else:
            code = ReasonCode.NO_CLOSE_NOTIFY
        self.abort(Reason(code), ConnectionEnd.CLOSED)

    def pause_writing(self) -> None:
        self._write_blocked = True
        self._update_flow_control()

    def resume_writing(self) -> None:
        self._write_blocked = False
        self._queued_message_count = 0
        # `resume_read` skips its turn while writing is blocked, so another one is needed.
        if self._read_deferred:
            self._server.schedule_read(self)
        self._update_flow_control()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._close_cause is None:
            self._close_cause = _classify_socket_error(exc)
            # After an error, assume that the peer did not read everything.
            self._all_data_delivered = False
        reason, ending = self._close_cause

        if self._is_handshaking:
            self._server.tls_policy.on_handshake_failed(self._offer)
        if self.has_joined and not self._was_rejected:
            self._server.remember_certificate(self)
        self._transport = None
        self._tls = None

        self._unreported_disconnect = Disconnected(
            self.id, ending, reason, self._all_data_delivered, self._is_data_in_transit
        )
        # A disconnect makes the state machine re-evaluate the cluster, so it is throttled like a
        # message. `Closing` keeps the node from timing out in the meantime.
        if self.has_joined and self.cpu_budget.is_exhausted(monotonic()):
            self._server.feed(Closing(self.id))
            self._server.schedule_read(self)
        else:
            self._report_disconnect()

    def _report_disconnect(self) -> None:
        """Report a pending disconnect, if any, and charge its cost to the CPU budget."""
        event = self._unreported_disconnect
        if event is None:
            return
        self._unreported_disconnect = None
        cpu_start = thread_time()
        self._server.on_connection_lost(self, self._was_rejected, event)
        self.cpu_budget.consume(thread_time() - cpu_start)

    def receive(self, data: bytes) -> None:
        """Process raw bytes from the socket."""
        if self._is_closing:
            return
        if self._is_handshaking:
            self._buffer_handshake_data(data)
            return

        # Unlike wall time, thread time does not charge the node for other processes' work.
        cpu_start = thread_time()
        if self._tls is None:
            self._receive_plaintext(data, deadline=monotonic() + READ_BUDGET_S)
        else:
            self._receive_tls(self._tls, data)
        self.cpu_budget.consume(thread_time() - cpu_start)

    def resume_read(self) -> None:
        """Take the next turn: process deferred and TLS-buffered data, then resume the socket."""
        self._report_disconnect()
        if self._write_blocked:
            return
        self._read_deferred = False
        data = self._deferred_data
        self._deferred_data = b""
        # Even without new data, TLS may have buffered records to decrypt.
        if data or not self._is_handshaking:
            self.receive(data)
        self._update_flow_control()

    def continue_handshake(self) -> None:
        """Process the buffered handshake data, unless the connection has ended in the meantime."""
        data = self._handshake_data
        self._handshake_data = None
        if self._is_closing or self._tls is None:
            return
        if data is not None:
            self._receive_tls(self._tls, data)

    def _receive_plaintext(self, data: bytes, deadline: float) -> None:
        for start in range(0, len(data), DISPATCH_CHUNK_BYTES):
            # If the previous chunk contained STARTTLS, the rest belongs to the handshake.
            if self._tls is not None:
                self.receive(data[start:])
                return
            if self._write_blocked or monotonic() >= deadline:
                self._defer_read(data[start:])
                return
            self._server.feed(Received(self.id, data[start : start + DISPATCH_CHUNK_BYTES]))

    def _buffer_handshake_data(self, data: bytes) -> None:
        """Hold data until the handshake's turn. TLS could buffer it, but would never shrink."""
        if self._handshake_data is None:
            self._handshake_data = data
            self._server.schedule_handshake(self)
        elif len(self._handshake_data) + len(data) <= MAX_HANDSHAKE_BYTES:
            self._handshake_data += data
        else:
            self.abort(_HANDSHAKE_TOO_LONG, rejected=True)

    def _receive_tls(self, tls: TlsStream, data: bytes) -> None:
        deadline = monotonic() + READ_BUDGET_S
        try:
            # Run at least once, to decrypt what a previous turn left in the TLS buffer.
            for start in range(0, max(len(data), 1), TLS_CHUNK_BYTES):
                tls.feed(data[start : start + TLS_CHUNK_BYTES])
                is_ready = tls.established or self._advance_handshake(tls)
                if is_ready and not self._read_deferred:
                    self._read_decrypted(tls, deadline)
                if self._is_closing:
                    break
        except ssl.SSLError as error:
            self._on_tls_error(tls, error)
        else:
            self._flush_tls(tls)

    def _on_tls_error(self, tls: TlsStream, error: ssl.SSLError) -> None:
        # Send the TLS alert before closing.
        self._flush_tls(tls)
        reason = explain_tls_error(error)
        if not tls.established and self._server.tls_policy.has_untried_certificate(self._offer):
            # This is expected during a CA rollover. The node's next attempt may succeed.
            self.abort(make_reason(ReasonCode.NEXT_CERTIFICATE, reason))
        else:
            self.abort(reason, rejected=True)

    def _advance_handshake(self, tls: TlsStream) -> bool:
        """Continue the handshake, and return whether it is complete and the peer was accepted."""
        if not tls.do_handshake():
            if tls.bytes_received > MAX_HANDSHAKE_BYTES:
                self.abort(_HANDSHAKE_TOO_LONG, rejected=True)
            return False

        self._enable_quickack()
        certificate = tls.peer_certificate()
        digest = tls.peer_digest()
        if certificate is not None:
            rejection = self._server.tls_policy.check_certificate(certificate, digest, self._offer)
            if rejection is not None:
                self.close(rejection, rejected=True)
                return False
        names = () if certificate is None else certificate.names
        self._server.feed(HandshakeCompleted(self.id, names, digest))
        return True

    def _read_decrypted(self, tls: TlsStream, deadline: float) -> None:
        while not self._is_closing:
            # None means that the peer has closed the session, and b"" that more input is needed.
            data = tls.read(DISPATCH_CHUNK_BYTES)
            if data is None:
                self._on_close_notify(tls)
                return
            if not data:
                return
            self._server.feed(Received(self.id, data))
            if tls.is_drained:
                return
            if self._write_blocked or monotonic() >= deadline:
                self._defer_read()
                return

    def _on_close_notify(self, tls: TlsStream) -> None:
        # Check this before our own close_notify adds unacknowledged data.
        self._all_data_delivered = self.is_all_data_acked()
        self._is_data_in_transit = not self._all_data_delivered and self._is_link_working()
        tls.close()
        self._flush_tls(tls)
        self.abort(Reason(ReasonCode.CLOSED_BY_NODE), ConnectionEnd.GOODBYE)

    def _defer_read(self, unprocessed: bytes = b"") -> None:
        """End the current turn, and save `unprocessed` for the next."""
        self._deferred_data += unprocessed
        if not self._read_deferred and not self._is_closing:
            self._read_deferred = True
            self._update_flow_control()
            self._server.schedule_read(self)

    def _update_flow_control(self) -> None:
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        if self._read_deferred or self._write_blocked or self._is_closing:
            transport.pause_reading()
        else:
            transport.resume_reading()

    def start_tls(
        self,
        context: ssl.SSLContext,
        early_data: bytes,
        *,
        urgent: bool = False,
        offer: CertificateOffer | None = None,
    ) -> None:
        """Switch the connection to TLS.

        Args:
            early_data: Handshake bytes that arrived together with STARTTLS.
            urgent: Whether this handshake takes priority over others.
            offer: Which certificate `context` presents, during a CA rollover.
        """
        self._enable_quickack()
        self._has_urgent_handshake = urgent
        self._offer = offer
        self._tls = TlsStream(context)
        if early_data:
            self.receive(early_data)

    def send(self, data: bytes, message_count: int) -> None:
        """Send one or more messages, or abort if too many are already queued."""
        if self._is_closing or self._transport is None:
            return
        if self._write_blocked:
            self._queued_message_count += message_count
            limit = self._server.limits.send_buffers
            if self._queued_message_count > limit:
                self.abort(Reason(ReasonCode.DOES_NOT_READ, figures=(limit,)))
                return

        if self._tls is None:
            self._transport.write(data)
            return
        try:
            self._tls.write(data)
        except ssl.SSLError as error:
            self.abort(explain_tls_error(error), rejected=True)
            return
        self._flush_tls(self._tls)

    def close(self, reason: Reason, rejected: bool = False) -> None:
        """Send the queued data, then close the connection.

        Set `rejected` if the cause is something that an administrator may have to fix.
        """
        if self._is_closing:
            return
        self._was_rejected = rejected
        if self._tls is not None and self._tls.established:
            self._tls.close()
            self._flush_tls(self._tls)
        self._close_cause = _CloseCause(reason, ConnectionEnd.LOST)

        transport = self._transport
        if transport is None:
            return
        self._update_flow_control()
        if transport.get_write_buffer_size():
            self._server.abort_after_linger(self)
        transport.close()

    def abort(
        self, reason: Reason, ending: ConnectionEnd = ConnectionEnd.LOST, rejected: bool = False
    ) -> None:
        """Close the connection immediately, dropping data that the kernel has not accepted."""
        if not self._is_closing:
            self._close_cause = _CloseCause(reason, ending)
            self._was_rejected = rejected
        if self._transport is not None:
            self._transport.abort()

    def peer_certificate(self) -> PeerCertificate | None:
        """Return the peer's certificate. None until the handshake ends, or if none is required."""
        if self._tls is None or not self._tls.established:
            return None
        return self._tls.peer_certificate()

    def peer_digest(self) -> bytes:
        return b"" if self._tls is None else self._tls.peer_digest()

    def peer_fingerprint(self) -> str:
        return "" if self._tls is None else self._tls.peer_fingerprint()

    def is_all_data_acked(self) -> bool:
        """Return whether the peer's kernel has acknowledged everything that was sent."""
        if self._transport is None or self._transport.get_write_buffer_size():
            return False
        sock = self._transport.get_extra_info("socket")
        if sock is None:
            return False
        # TIOCOUTQ returns the number of unacknowledged bytes as a C int.
        zero = bytes(4)
        return fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, zero) == zero

    def _is_link_working(self) -> bool:
        """Return whether all unacknowledged data was sent too recently to be overdue."""
        if self._transport is None or self._write_blocked:
            return False
        sock = self._transport.get_extra_info("socket")
        if sock is None:
            return False
        tcp_info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_INFO_RTO_SLICE.stop)
        timeout_us = int.from_bytes(tcp_info[TCP_INFO_RTO_SLICE], sys.byteorder)
        return not tcp_info[TCP_INFO_RETRANSMITS_INDEX] and timeout_us <= MAX_IN_TRANSIT_US

    def _enable_quickack(self) -> None:
        """Acknowledge received data immediately, instead of after the default 40 ms.

        STARTTLS has no reply, and corosync-qdevice sends nothing more until it is acknowledged.
        """
        if self._transport is None:
            return
        sock = self._transport.get_extra_info("socket")
        if sock is not None:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)

    def _flush_tls(self, tls: TlsStream) -> None:
        data = tls.data_to_send()
        if data and self._transport is not None and not self._transport.is_closing():
            self._transport.write(data)


def _classify_socket_error(error: Exception | None) -> _CloseCause:
    detail = describe_error(error) if isinstance(error, OSError) else "connection lost"
    reason = Reason(ReasonCode.CONNECTION_ERROR, detail=detail)
    if isinstance(error, ConnectionResetError | BrokenPipeError):
        return _CloseCause(reason, ConnectionEnd.CLOSED)
    return _CloseCause(reason, ConnectionEnd.LOST)


def is_local_peer(sock: socket.socket) -> bool:
    """Return whether the peer is a process on this host, such as a container engine's proxy.

    Such a peer is recognized by a path MTU that is too large for Ethernet.
    """
    tcp_info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_INFO_PMTU_SLICE.stop)
    path_mtu = int.from_bytes(tcp_info[TCP_INFO_PMTU_SLICE], sys.byteorder)
    return path_mtu > MAX_ETHERNET_BYTES


def configure_socket(sock: socket.socket) -> None:
    """Make an accepted socket non-blocking, disable Nagle's algorithm and enable keepalives."""
    sock.setblocking(False)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in _KEEPALIVE_OPTIONS:
        sock.setsockopt(socket.IPPROTO_TCP, option, value)
