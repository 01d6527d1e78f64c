"""Tests for the probe with which doctor connects to the arbitrator as a node would."""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
from contextlib import contextmanager, suppress

import pytest

from tests.support.fakes.tcp_server import fake_tcp_server
from tests.support.ports import free_port
from tests.support.samples.tls_material import make_authority
from tests.support.servers.arbitrator import run_arbitrator
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.common.net.tls import create_client_context, create_server_context
from thirdvote.common.qdevice.settings import parse_tls_setting
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import Preinit, PreinitReply, StartTls
from thirdvote.doctor import remote
from thirdvote.doctor.observations import DatabaseFacts, ProbeResult, ProbeStage
from thirdvote.doctor.probe import ProbeCredentials, probe
from thirdvote.doctor.remote import Disconnected, relay
from thirdvote.node_setup.execution.host import LocalHost, SshHost
from thirdvote.types import ClusterName, TlsSupport

LOCAL_HOST = LocalHost("n1")


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return make_authority(tmp_path_factory.mktemp("authority"))


def server_context(authority, name="Qnetd Server"):
    certificate = authority.issue(name)
    return create_server_context(certificate, certificate, authority.path)


def run_probe(port, authority, certificate, tls=TlsSupport.SUPPORTED):
    credentials = ProbeCredentials(
        DatabaseFacts(exists=True),
        create_client_context(None, certificate),
        (authority.certificate,),
    )
    return probe(LOCAL_HOST, "127.0.0.1", port, "office", tls, credentials)


def probe_real_arbitrator(context, authority, certificate, tls=TlsSupport.SUPPORTED):
    """Probe an in-process arbitrator, and check that no node joined it."""

    async def run():
        async with run_arbitrator(context) as arbitrator:
            result = await asyncio.to_thread(
                run_probe, arbitrator.port, authority, certificate, tls
            )
            assert arbitrator.reasons() == {}
            assert "joined" not in "".join(arbitrator.log)
            return result

    return asyncio.run(run())


def test_probe_succeeds_without_joining(authority):
    result = probe_real_arbitrator(server_context(authority), authority, authority.issue("office"))

    assert result.passed == ProbeStage.ALL
    assert result.problem == ""
    assert result.server_tls == "required"
    assert result.used_tls is True
    assert result.server_certificate.subject == "Qnetd Server"
    assert result.server_has_trusted_issuer is True
    assert result.round_trip_s > 0


@pytest.mark.parametrize(
    ("oldest", "newest"), [("TLSv1_2", "TLSv1_2"), ("TLSv1_2", "TLSv1_3"), ("TLSv1_3", "TLSv1_3")]
)
@pytest.mark.parametrize("is_trusted", [True, False])
def test_probe_sends_nothing_after_handshake(
    authority, tmp_path, monkeypatch, oldest, newest, is_trusted
):
    """A recent corosync-qnetd replies to a second PREINIT with an error."""
    if is_trusted:
        monkeypatch.setattr("thirdvote.doctor.probe.TLS_ALERT_TIMEOUT_S", 0.1)
    context = server_context(authority)
    context.minimum_version = ssl.TLSVersion[oldest]
    context.maximum_version = ssl.TLSVersion[newest]
    signer = authority if is_trusted else make_authority(tmp_path)
    with strict_server(context) as (port, unexpected):
        result = run_probe(port, signer, signer.issue("office"))

    assert result.passed is (ProbeStage.ALL if is_trusted else ProbeStage.TLS), result
    assert unexpected == []


@contextmanager
def strict_server(context):
    """Serve the TLS handshake. Yield the port and a list of any data received after it."""
    unexpected = []

    def serve(connection):
        preinit = encode(Preinit(1, ClusterName(b"office")))
        start_tls = encode(StartTls(2))
        assert connection.recv(len(preinit), socket.MSG_WAITALL) == preinit
        connection.sendall(
            encode(
                PreinitReply(
                    sequence_number=1,
                    tls_supported=TlsSupport.REQUIRED,
                    client_certificate_required=True,
                )
            )
        )
        assert connection.recv(len(start_tls), socket.MSG_WAITALL) == start_tls
        with (
            suppress(ssl.SSLError, ConnectionError),
            context.wrap_socket(connection, server_side=True) as tls_socket,
        ):
            if data := tls_socket.recv(1000):
                unexpected.append(data)

    def accept():
        with suppress(OSError):
            while True:
                connection, _ = listener.accept()
                with connection:
                    serve(connection)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=accept)
        thread.start()
        yield listener.getsockname()[1], unexpected
        listener.shutdown(socket.SHUT_RDWR)
        thread.join(WAIT_TIMEOUT_S)


def test_missing_certificate_is_reported(authority):
    result = probe_real_arbitrator(server_context(authority), authority, certificate=None)

    assert result.passed == ProbeStage.TLS
    assert "certificate" in result.problem


def test_certificate_of_other_ca_is_reported(authority, tmp_path):
    other = make_authority(tmp_path)

    result = probe_real_arbitrator(server_context(authority), other, other.issue("office"))

    assert result.passed == ProbeStage.TLS
    assert result.server_has_trusted_issuer is False
    assert result.problem


@pytest.mark.parametrize("has_certificate", [True, False])
def test_late_rejection_is_not_acceptance(authority, tmp_path, monkeypatch, has_certificate):
    receive_within = remote.Relay.receive_within
    alert_timeout_s = 0.123
    monkeypatch.setattr("thirdvote.doctor.probe.TLS_ALERT_TIMEOUT_S", alert_timeout_s)

    def receive_all_but_alert(stream, timeout_s):
        return b"" if timeout_s == alert_timeout_s else receive_within(stream, timeout_s)

    monkeypatch.setattr(remote.Relay, "receive_within", receive_all_but_alert)
    certificate = make_authority(tmp_path).issue("office") if has_certificate else None
    with strict_server(server_context(authority)) as (port, _):
        result = run_probe(port, authority, certificate)

    assert result.passed is (ProbeStage.TLS if has_certificate else ProbeStage.PREINIT)
    assert result.server_has_trusted_issuer is True


def test_probe_succeeds_on_server_without_tls(authority):
    result = probe_real_arbitrator(context=None, authority=authority, certificate=None)

    assert result.passed == ProbeStage.ALL
    assert result.used_tls is False
    assert result.server_tls == "off"


def test_probe_fails_if_only_client_requires_tls(authority):
    result = probe_real_arbitrator(
        context=None, authority=authority, certificate=None, tls=TlsSupport.REQUIRED
    )

    assert result.passed is ProbeStage.PREINIT


def test_probe_fails_if_only_server_requires_tls(authority):
    result = probe_real_arbitrator(
        server_context(authority), authority, certificate=None, tls=TlsSupport.UNSUPPORTED
    )

    assert result.passed is ProbeStage.PREINIT


@pytest.mark.parametrize(
    "reply",
    [
        b"SSH-2.0-OpenSSH_9.2p1 Debian\r\n",
        b"\0\x05\0\0\0\0",
        b"\0\x01\0\0\0\0",
        b"\0\x01\0\0\0\x01x",
    ],
    ids=["SSH banner", "other message type", "empty reply", "malformed reply"],
)
def test_foreign_protocol_is_detected(authority, reply):
    with fake_tcp_server(reply) as port:
        result = run_probe(port, authority, certificate=None)
    assert result.passed == ProbeStage.TCP
    assert result.problem


def test_closed_port_is_reported(authority):
    result = run_probe(free_port(), authority, certificate=None)
    assert result == ProbeResult(ProbeStage.NOTHING, "connection refused", is_port_closed=True)


def test_unknown_host_name_is_reported():
    with (
        relay(LOCAL_HOST, "no-such-host.invalid", 1) as stream,
        pytest.raises(Disconnected, match=r"not known|failure in name resolution"),
    ):
        stream.wait_until_connected()


@pytest.mark.parametrize(
    ("program", "reason"), [("bash", r"\x1b[8mhidden"), ("ssh", r"ssh: connect: \x1b[8mHidden")]
)
def test_reason_from_a_node_cannot_control_the_terminal(tmp_path, program, reason):
    ssh = tmp_path / "ssh"
    ssh.write_text(f"#!/bin/sh\necho '{program}: connect: \x1b[8mHidden' >&2; exit 1\n")
    ssh.chmod(0o755)
    with (
        relay(SshHost("n2", "10.0.0.2", [str(ssh)]), "127.0.0.1", 1) as stream,
        pytest.raises(Disconnected) as raised,
    ):
        stream.wait_until_connected()
    assert str(raised.value) == reason


def test_relay_skips_greeting_from_bashrc(tmp_path):
    ssh = tmp_path / "ssh"
    ssh.write_text(
        '#!/bin/sh\nwhile [ "$1" != -- ]; do shift; done; shift; echo Welcome to node 2; '
        'exec sh -c "$*"\n'
    )
    ssh.chmod(0o755)
    with (
        fake_tcp_server(b"hello") as port,
        relay(SshHost("n2", "10.0.0.2", [str(ssh)]), "127.0.0.1", port) as stream,
    ):
        assert stream.wait_until_connected() > 0
        stream.send(b"x")
        assert stream.receive() == b"hellox"


def test_silent_server_times_out(authority, monkeypatch):
    monkeypatch.setattr(remote, "RELAY_TIMEOUT_S", 1.0)
    with fake_tcp_server(None) as port:
        assert run_probe(port, authority, certificate=None).problem == "no answer within 1 s"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (None, TlsSupport.SUPPORTED),
        ("yes", TlsSupport.SUPPORTED),
        ("odd", TlsSupport.SUPPORTED),
        ("OFF", TlsSupport.UNSUPPORTED),
        ("0", TlsSupport.UNSUPPORTED),
        ("Required", TlsSupport.REQUIRED),
    ],
)
def test_tls_setting_is_parsed_like_qdevice(text, expected):
    assert parse_tls_setting(text) is expected
