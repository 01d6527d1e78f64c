"""Attacks by unauthenticated peers, which only need to reach the port."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache

from tests.stress.abuse.crowd import address, attack_with, client_context
from tests.stress.abuse.harness import OWN_CLUSTER, Attack
from thirdvote.common.net.tls import TlsStream, create_client_context
from thirdvote.core.portable.quorum_device import SERVER_NAME
from thirdvote.core.protocol.codec import HEADER, encode
from thirdvote.core.protocol.messages import MessageType, Preinit, StartTls
from thirdvote.types import ClusterName

HELLO = encode(Preinit(1, ClusterName(OWN_CLUSTER.encode())))
CHUNK = bytes(65_536)
NO_CERTIFICATE = create_client_context(None)


def trickle_preinit(connection):
    """Trickle all but the last byte of a PREINIT, then stay idle."""
    for byte in HELLO[:-1]:
        yield from connection.send_raw(bytes([byte]))
        yield
    while True:
        connection.read_available()
        yield


def trickle_client_hello(connection):
    """Trickle all but the last byte of a TLS ClientHello, then stay idle."""
    yield from connection.send_raw(HELLO + encode(StartTls(2)))
    for byte in client_hello(connection.target)[:-1]:
        yield from connection.send_raw(bytes([byte]))
        yield
    while True:
        connection.read_available()
        yield


def disconnect_at_once(connection):
    """Disconnect immediately."""
    yield from ()


def flood_preinits(connection):
    """Send PREINITs continuously, and read the replies."""
    while True:
        yield from connection.send_raw(HELLO * 300)
        connection.read_available()
        yield


def never_read(connection):
    """Send PREINITs continuously, and never read."""
    while True:
        yield from connection.send_raw(HELLO * 300)
        yield


def one_endless_message(connection):
    """Announce a message of 4 GiB, and stream its body."""
    yield from connection.send_raw(HEADER.pack(MessageType.NODE_LIST, 0xFFFF_FFFF))
    while True:
        yield from connection.send_raw(CHUNK)
        yield


def truncated_opening(connection):
    """Send a prefix of a node's opening bytes, one byte longer on each connection."""
    opening_bytes = HELLO + encode(StartTls(2)) + client_hello(connection.target)
    yield from connection.send_raw(opening_bytes[: connection.number % len(opening_bytes)])
    yield


def no_certificate(connection):
    """Perform the TLS handshake without a client certificate."""
    yield from connection.start_tls(OWN_CLUSTER.encode(), NO_CERTIFICATE)
    yield from connection.await_data()


@cache
def client_hello(target):
    """Return the bytes of a TLS ClientHello."""
    tls = TlsStream(client_context(target), SERVER_NAME)
    tls.do_handshake()
    return tls.data_to_send()


ATTACKS: Mapping[str, Attack] = {
    "connections that come and go": attack_with(disconnect_at_once, 1),
    "the same from many addresses": attack_with(
        disconnect_at_once, 1, tuple(map(address, range(5_000)))
    ),
    "half an introduction, byte by byte": attack_with(trickle_preinit, 2_000),
    "half a TLS hello, byte by byte": attack_with(trickle_client_hello, 2_000),
    "every beginning of an introduction": attack_with(truncated_opening, 16),
    "introductions without end": attack_with(flood_preinits, 1_000),
    "questions whose answers nobody reads": attack_with(never_read, 1_000),
    "one message without end": attack_with(one_endless_message, 100),
    "handshakes without a certificate": attack_with(no_certificate, 64),
}
