"""Attacks with features that TLS and TCP allow but that no node uses."""

from __future__ import annotations

import socket
import struct
import time
from collections.abc import Mapping
from contextlib import closing, suppress

from tests.stress.abuse.crowd import attack_with
from tests.stress.abuse.harness import OWN_CLUSTER, Attack
from tests.stress.abuse.insiders import ECHO, join
from tests.stress.abuse.openssl_client import OpensslClient
from tests.support.servers.arbitrator_process import RawNode
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import Preinit, StartTls
from thirdvote.types import ClusterName

# A `struct timeval` of 5 s.
RECEIVE_TIMEOUT = struct.pack("ll", 5, 0)
# A ChangeCipherSpec record, which TLS 1.3 allows and ignores during the handshake.
CHANGE_CIPHER = b"\x14\x03\x03\x00\x01\x01"

HELLO = encode(Preinit(1, ClusterName(OWN_CLUSTER.encode()))) + encode(StartTls(2))


def openssl_client(target, node, tls_1_2):
    """Send PREINIT and STARTTLS, and return a client that has completed the handshake."""
    node.preinit(OWN_CLUSTER.encode())
    node.send(StartTls(2))
    node.socket.setblocking(True)
    node.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, RECEIVE_TIMEOUT)
    assert isinstance(node.socket, socket.socket)
    client = OpensslClient(node.socket, target.certificate, tls_1_2)
    client.handshake()
    return client


def flood_key_updates(target, seconds):
    """Request TLS 1.3 key updates continuously."""
    deadline = time.monotonic() + seconds
    requests = 0
    while time.monotonic() < deadline:
        with (
            RawNode("127.0.0.1", target.port) as node,
            closing(openssl_client(target, node, tls_1_2=False)) as client,
            suppress(OSError),
        ):
            while time.monotonic() < deadline:
                client.update_keys()
                requests += 1
                with suppress(BlockingIOError):
                    node.socket.recv(65_536, socket.MSG_DONTWAIT)
    return f"{requests:,} times"


def flood_renegotiations(target, seconds):
    """Request TLS 1.2 renegotiations, all of which the arbitrator must reject."""
    deadline = time.monotonic() + seconds
    requests = accepted = 0
    while time.monotonic() < deadline:
        with (
            RawNode("127.0.0.1", target.port) as node,
            closing(openssl_client(target, node, tls_1_2=True)) as client,
        ):
            accepted += client.renegotiate()
            requests += 1
    assert accepted == 0, "the arbitrator agreed to a new handshake"
    return f"{requests:,} times, refused"


def one_byte_per_record(connection):
    """Send echo requests with each byte in its own TLS record."""
    yield from join(connection, 1 + connection.number % 128)
    while True:
        for byte in encode(ECHO) * 20:
            yield from connection.send_bytes(bytes([byte]))
        connection.read_available()
        yield


def flood_change_cipher_spec(connection):
    """Send ChangeCipherSpec records instead of a handshake."""
    yield from connection.send_raw(HELLO)
    while True:
        yield from connection.send_raw(CHANGE_CIPHER * 500)
        connection.read_available()
        yield


def half_closed(connection):
    """Join, and then shut down the sending direction."""
    yield from join(connection, 1 + connection.number % 128)
    connection.socket.shutdown(socket.SHUT_WR)
    yield from connection.await_data()


def urgent_data(connection):
    """Send TCP out-of-band data instead of a handshake."""
    yield from connection.send_raw(HELLO)
    while True:
        with suppress(BlockingIOError):
            connection.socket.send(CHANGE_CIPHER, socket.MSG_OOB)
        connection.read_available()
        yield


ATTACKS: Mapping[str, Attack] = {
    "new keys in TLS 1.3 without end": flood_key_updates,
    "new handshakes in TLS 1.2": flood_renegotiations,
    "one byte a TLS record": attack_with(one_byte_per_record, 128),
    "TLS records that mean nothing": attack_with(flood_change_cipher_spec, 200),
    "nodes that close one half": attack_with(half_closed, 64),
    "urgent data": attack_with(urgent_data, 64),
}
