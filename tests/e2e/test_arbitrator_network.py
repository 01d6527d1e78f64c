"""Tests for TLS and invalid input, with raw nodes that connect to a real arbitrator process."""

import os
import select
import socket
import ssl
import subprocess

import pytest

from tests.support.ports import free_port
from tests.support.samples.tls_material import make_authority
from tests.support.servers.arbitrator_process import (
    WAIT_TIMEOUT_S,
    RawNode,
    arbitrator_process,
    ring,
)
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.errors import ReplyCode
from thirdvote.core.protocol.messages import (
    EchoReply,
    EchoRequest,
    InitReply,
    NodeListReply,
    Preinit,
    PreinitReply,
    ServerError,
    StartTls,
    VoteInfo,
)
from thirdvote.types import ClusterName, TlsSupport, Vote

pytestmark = pytest.mark.slow

# An echo request with sequence number 7. The slice drops the 6-byte message header.
ECHO = EchoRequest(encode(StartTls(7))[6:])
ECHO_REPLY = EchoReply(ECHO.body, sequence_number=7)


@pytest.fixture(scope="module")
def arbitrator(tmp_path_factory):
    """An arbitrator that requires TLS, which is the default."""
    directory = tmp_path_factory.mktemp("arbitrator")
    with arbitrator_process(directory, "--log-level", "debug") as process:
        yield process


@pytest.fixture(scope="module")
def plain_arbitrator(tmp_path_factory):
    with arbitrator_process(tmp_path_factory.mktemp("plain"), "--tls", "off") as process:
        yield process


def test_node_without_tls_gets_the_vote(plain_arbitrator):
    with plain_arbitrator.node() as node:
        reply = node.preinit(b"plain")
        assert isinstance(reply, PreinitReply)
        assert reply.tls_supported is TlsSupport.UNSUPPORTED
        assert isinstance(node.init(1), InitReply)

        node.send_node_lists(ring(1, 5), configured=(1, 2), members=(1, 2))

        config_reply, membership_reply, vote_info = (node.receive() for _ in range(3))
        assert isinstance(config_reply, NodeListReply)
        assert isinstance(membership_reply, NodeListReply)
        assert isinstance(vote_info, VoteInfo)
        assert vote_info.vote is Vote.ACK
        assert plain_arbitrator.clusters()["plain"]["nodes"][0]["has_vote"]


def test_starttls_closes_the_connection_if_tls_is_off(plain_arbitrator):
    with plain_arbitrator.node() as node:
        node.preinit(b"plain")
        reply = node.ask(StartTls(9))
        assert isinstance(reply, ServerError)
        assert reply.error_code == ReplyCode.UNEXPECTED_MESSAGE
        assert node.receive() is None


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_node_with_certificate_joins(arbitrator, version):
    context = arbitrator.client_context("cluster-a")
    context.minimum_version = context.maximum_version = version
    with arbitrator.node() as node:
        reply = node.join(b"cluster-a", 1, context)
        assert isinstance(reply, InitReply)
        assert reply.error_code == ReplyCode.NO_ERROR
        assert node.ask(ECHO) == ECHO_REPLY
        node_status = arbitrator.clusters()["cluster-a"]["nodes"][0]
        assert node_status["tls"]
        assert node_status["certificate_verified"]
    arbitrator.wait_for_log(
        "left", 'cluster "cluster-a" node 1', "end of stream without a close_notify of TLS"
    )


def test_clean_tls_shutdown_is_logged(arbitrator):
    with arbitrator.node() as node:
        node.join(b"polite", 1, arbitrator.client_context("polite"))
        assert isinstance(node.socket, ssl.SSLSocket)
        node.socket.unwrap()
    arbitrator.wait_for_log("left", 'cluster "polite" node 1', "the node closed the connection")


def test_non_ascii_cluster_name_matches_certificate(arbitrator):
    name = "clusté-☂"
    with arbitrator.node() as node:
        reply = node.join(name.encode(), 1, arbitrator.client_context(name))
        assert isinstance(reply, InitReply)
        assert name in arbitrator.clusters()


@pytest.mark.parametrize("name", [b"cluster-b", b"CLUSTER-A", b"cluster-a\0x", b"cluster-a."])
def test_wrong_cluster_name_is_closed_without_reply(arbitrator, name):
    with arbitrator.node() as node:
        reply = node.join(name, 1, arbitrator.client_context("cluster-a"))
        assert reply is None
    arbitrator.wait_for_log("warning", "refused", "the client certificate is for 'cluster-a'")


def test_handshake_fails_without_client_certificate(arbitrator):
    context = arbitrator.client_context(common_name=None)
    with arbitrator.node() as node:
        node.preinit(b"cluster-a")
        # In TLS 1.3, the client only sees the failure on its next read.
        node.start_tls(context)
        assert node.receive() is None
    arbitrator.wait_for_log("warning", "refused", "TLS failed: peer did not return a certificate")


def test_certificate_of_another_ca_is_rejected(arbitrator, plain_arbitrator, tmp_path):
    context = arbitrator.client_context(common_name=None)
    context.load_cert_chain(make_authority(tmp_path).issue("cluster-a"))
    with arbitrator.node() as node:
        node.preinit(b"cluster-a")
        node.start_tls(context)
        assert node.receive() is None
    arbitrator.wait_for_log("refused", "the client certificate is not accepted")


def test_only_preinit_is_served_without_tls(arbitrator):
    with arbitrator.node() as node:
        node.preinit(b"cluster-a")
        reply = node.init(1)
        assert isinstance(reply, ServerError)
        assert reply.error_code == ReplyCode.TLS_REQUIRED


def test_preinit_starttls_and_client_hello_in_one_packet(arbitrator):
    """The PREINIT reply is plain text, and TLS starts at the first byte after STARTTLS."""
    context = arbitrator.client_context("cluster-a")
    incoming = ssl.MemoryBIO()
    outgoing = ssl.MemoryBIO()
    tls = context.wrap_bio(incoming, outgoing, server_hostname="Qnetd Server")
    with pytest.raises(ssl.SSLWantReadError):
        tls.do_handshake()
    client_hello = outgoing.read()
    preinit = encode(Preinit(1, ClusterName(b"cluster-a")))
    expected = encode(PreinitReply(1, TlsSupport.REQUIRED, client_certificate_required=True))

    with arbitrator.node() as node:
        node.socket.sendall(preinit + encode(StartTls(2)) + client_hello)

        received = b""
        while len(received) < len(expected):
            received += node.socket.recv(len(expected) - len(received))
        assert received == expected
        complete_handshake(tls, incoming, outgoing, node.socket)


def complete_handshake(tls, incoming, outgoing, connection):
    while True:
        try:
            tls.do_handshake()
        except ssl.SSLWantReadError:
            connection.sendall(outgoing.read())
            data = connection.recv(65_536)
            assert data
            incoming.write(data)
        else:
            connection.sendall(outgoing.read())
            return


def test_openssl_connects_with_the_stock_server_name(arbitrator):
    """The name contains a space, so it is not a valid host name, which must not matter.

    openssl(1) cannot send this protocol's STARTTLS, so a raw node sends it and relays the rest.
    """
    certificate = str(arbitrator.authority().issue("by-openssl"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = ["openssl", "s_client", "-connect", f"127.0.0.1:{listener.getsockname()[1]}"]
        command += ["-servername", "Qnetd Server"]
        command += ["-CAfile", str(arbitrator.data / "pki" / "ca.crt")]
        command += ["-cert", certificate, "-key", certificate]
        command += ["-brief", "-verify_return_error"]

        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stderr=subprocess.PIPE, stdout=subprocess.DEVNULL
        ) as client:
            listener.settimeout(WAIT_TIMEOUT_S)
            client_socket, _ = listener.accept()
            with client_socket, arbitrator.node() as node:
                node.preinit(b"by-openssl")
                node.send(StartTls(2))
                output = relay(client, client_socket, node.socket)
                assert b"CONNECTION ESTABLISHED" in output
            client.kill()


def relay(client, client_socket, server_socket):
    """Relay bytes in both directions until the client writes to stderr, and return that output."""
    assert client.stderr is not None
    stderr_fd = client.stderr.fileno()
    while True:
        readable, _, _ = select.select(
            [stderr_fd, client_socket.fileno(), server_socket.fileno()], [], [], WAIT_TIMEOUT_S
        )
        assert readable
        if stderr_fd in readable:
            return os.read(stderr_fd, 65_536)
        for source, target in ((client_socket, server_socket), (server_socket, client_socket)):
            if source.fileno() in readable:
                target.sendall(source.recv(65_536))


@pytest.mark.parametrize(
    "garbage",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        bytes(64),
        b"\xff" * 64,
        # The start of a TLS ClientHello.
        b"\x16\x03\x01\x02\x00\x01\x00",
    ],
)
def test_garbage_does_not_disturb_other_nodes(arbitrator, garbage):
    with arbitrator.node() as node, arbitrator.node() as peer:
        node.join(b"cluster-a", 1, arbitrator.client_context("cluster-a"))
        peer.socket.sendall(garbage)
        assert node.ask(ECHO) == ECHO_REPLY


def test_garbage_instead_of_handshake_closes_connection(arbitrator):
    with arbitrator.node() as node:
        node.preinit(b"cluster-a")
        node.send(StartTls(2))
        node.socket.sendall(b"this is not TLS" * 20)
        received = b""
        while chunk := node.socket.recv(4_096):
            received += chunk
        # Enough for a TLS alert, and no protocol message is expected.
        assert len(received) <= 64


def test_one_port_serves_ipv4_and_ipv6(arbitrator):
    for host, address_prefix in (("127.0.0.1", "::ffff:127.0.0.1:"), ("::1", "::1:")):
        with arbitrator.node(host) as node:
            node.join(b"cluster-a", 1, arbitrator.client_context("cluster-a"))
            node_status = arbitrator.clusters()["cluster-a"]["nodes"][0]
            assert node_status["address"].startswith(address_prefix)
        arbitrator.wait_for_log("left", f"({host}:")


def test_listen_option_binds_only_that_address(tmp_path):
    port = free_port()
    with arbitrator_process(tmp_path, "--tls", "off", "--listen", f"127.0.0.1:{port}") as process:
        assert process.status()["listen"] == f"127.0.0.1:{port}"
        with RawNode("127.0.0.1", port) as node:
            node.join(b"c", 1)
            assert process.clusters()["c"]["nodes"][0]["address"].startswith("127.0.0.1:")
        with pytest.raises(ConnectionRefusedError):
            RawNode("::1", port)
