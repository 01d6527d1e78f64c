"""A fake node that joins with any certificate, and the TLS contexts for both sides."""

import asyncio
import socket
import ssl

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.common.net.tls import TlsStream, create_server_context
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import Init, Preinit, StartTls
from thirdvote.types import Algorithm, ClusterName, NodeId, RingId, TieBreaker, TieBreakerMode


def arbitrator_context(authority):
    server = authority.issue("Qnetd Server")
    return create_server_context(server, server, authority.path)


def node_context(certificate):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if certificate is not None:
        context.load_cert_chain(certificate)
    return context


def context_that_trusts(authority):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(authority.path)
    return context


def join_over_tls(port, certificate, cluster="office", trusts=None, **init):
    """Join like a node, as far as the server allows, and return the open socket."""
    connection = socket.create_connection(("127.0.0.1", port), WAIT_TIMEOUT_S)
    preinit = encode(Preinit(1, ClusterName(cluster.encode())))
    connection.sendall(preinit)
    connection.recv(4096)
    connection.sendall(encode(StartTls(2)))
    context = node_context(certificate) if trusts is None else context_that_trusts(trusts)
    tls = TlsStream(context, "Qnetd Server")
    try:
        while not tls.do_handshake():
            connection.sendall(tls.data_to_send())
            tls.feed(connection.recv(4096))
    except ssl.SSLError:
        connection.sendall(tls.data_to_send())  # Send the TLS alert.
        return connection

    fields = {"node_id": NodeId(1), "algorithm": Algorithm.FFSPLIT, "heartbeat_ms": 8_000} | init
    init_message = Init(
        3,
        supported_messages=(),
        supported_options=(),
        tie_breaker=TieBreaker(TieBreakerMode.LOWEST),
        ring_id=RingId(NodeId(1), 1),
        **fields,
    )
    try:
        tls.write(preinit + encode(init_message))
        connection.sendall(tls.data_to_send())
        connection.recv(4096)
    except (OSError, ssl.SSLError):
        pass  # Rejected. The tests check this on the server's side.
    return connection


async def connect_tls_node(harness, certificate, **overrides):
    """Run `join_over_tls` in a thread, against an arbitrator in the test's event loop."""
    return await asyncio.to_thread(join_over_tls, harness.port, certificate, **overrides)
