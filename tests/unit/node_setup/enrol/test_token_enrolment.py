"""Tests for `TokenEnrolment`, the node's client, against a real HTTPS enrolment server.

`enrolment_server.token()` returns a join URL with a new token for the cluster "office".
"""

import json
import socket
import ssl
import threading
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from cryptography import x509

from tests.support.ports import free_port
from tests.support.samples.certificate_requests import (
    NOW,
    curve_key,
    fake_arbitrator_socket,
    make_csr,
)
from tests.support.samples.clusters import build_cluster
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.enrolment_https import run_https_service
from thirdvote.certificates import (
    cluster_certificates,
    inventory,
    paths,
    rollover,
    server_certificates,
    signing,
    x509_utils,
)
from thirdvote.certificates.x509_utils import is_issued_by
from thirdvote.core.portable.join_url import JoinUrl, Token
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.errors import UserError
from thirdvote.node_setup.enrol.https_request import MAX_RESPONSE_BYTES
from thirdvote.node_setup.enrol.token_enrolment import EnrolmentRejectedError, TokenEnrolment

DUMMY_TOKEN = Token(number=bytes(8), secret=bytes(16), fingerprint=bytes(32))


@pytest.fixture
def enrolment_server(tmp_path):
    with run_https_service(tmp_path) as running:
        yield running


@pytest.fixture(scope="module")
def shared_server(tmp_path_factory):
    """Yield a server that is shared by tests that never spend a token."""
    with run_https_service(tmp_path_factory.mktemp("shared")) as running:
        yield running


def parse_certificate(pem):
    return x509.load_pem_x509_certificate(pem.encode())


def start_enrolment(enrolment_server):
    """Return a client with a new token that is ready to request a certificate."""
    client = TokenEnrolment(enrolment_server.token())
    client.fetch_authority()
    assert client.vote_port("office") == 5403
    return client


@pytest.mark.slow
def test_keeping_certificate_spends_token(enrolment_server):
    client = start_enrolment(enrolment_server)
    certificate = client.request_certificate("office", make_csr("office"))
    assert parse_certificate(certificate).subject.rfc4514_string() == "CN=office"

    client.confirm_certificate("office")
    with pytest.raises(EnrolmentRejectedError, match="was used"):
        client.vote_port("office")


def test_vote_port_can_be_the_first_request(enrolment_server):
    """If a device already exists, the CA certificate is not requested first."""
    assert TokenEnrolment(enrolment_server.token()).vote_port("office") == 5403


def test_server_name_is_case_insensitive(tmp_path, monkeypatch):
    """A hand-made corosync-qnetd database may have such a name, and NSS accepts it too."""
    monkeypatch.setattr(signing, "SERVER_NAME", "QNetd Server")
    with run_https_service(tmp_path) as enrolment_server:
        start_enrolment(enrolment_server)


def test_returning_certificate_frees_token(enrolment_server):
    client = start_enrolment(enrolment_server)
    assert client.revoke_certificate("office") == "no certificate was signed"
    for _ in range(2):
        client.request_certificate("office", make_csr("office"))
        assert client.revoke_certificate("office") == "the token can be used again"
    client.request_certificate("office", make_csr("office"))
    client.confirm_certificate("office")

    entries = inventory.load(paths.pki_layout(enrolment_server.data).path)
    valid_entries = [entry for entry in entries if entry.revoked_at is None]
    assert len(valid_entries) == 1


def test_later_run_keeps_certificate_of_killed_run(enrolment_server):
    killed = start_enrolment(enrolment_server)
    killed.request_certificate("office", make_csr("office"))
    later = TokenEnrolment(killed._url)
    later.resume(killed.receipt)
    later.confirm_certificate("office")
    with pytest.raises(EnrolmentRejectedError, match="was used"):
        later.vote_port("office")


def test_nodes_are_listed_by_new_and_old_certificate(enrolment_server):
    client = start_enrolment(enrolment_server)
    with pytest.raises(EnrolmentRejectedError, match="no certificate"):
        client.nodes_by_certificate("office")

    certificate = client.request_certificate("office", make_csr("office"))
    new_serial = f"{parse_certificate(certificate).serial_number:x}"
    snapshot = {"clusters": [to_json(build_cluster())]}
    certificates = [{"node": 1, "serial_number": new_serial}, {"node": 2, "serial_number": "67"}]
    with fake_arbitrator_socket(
        enrolment_server.data / "control.sock",
        {"ok": True, "snapshot": snapshot},
        {"ok": True, "certificates": certificates},
    ):
        resumed = TokenEnrolment(client._url)
        resumed.resume(client.receipt)
        with_new, with_old = resumed.nodes_by_certificate("office")
    assert not resumed.revokes_older
    assert with_new == [1]
    assert with_old == [2]


def test_unknown_nodes_differ_from_a_void_receipt(enrolment_server):
    """No arbitrator answers on the control socket here."""
    client = start_enrolment(enrolment_server)
    with pytest.raises(EnrolmentRejectedError) as void:
        client.nodes_by_certificate("office")
    client.request_certificate("office", make_csr("office"))
    with pytest.raises(EnrolmentRejectedError) as unknown:
        client.nodes_by_certificate("office")

    assert (void.value.status, unknown.value.status) == (403, 503)


def test_rejection_shows_arbitrator_message(shared_server):
    client = start_enrolment(shared_server)
    with pytest.raises(
        EnrolmentRejectedError,
        match="the arbitrator refuses: the token is for the cluster 'office'",
    ) as raised:
        client.request_certificate("other", make_csr("other"))
    assert "thirdvote enroll token" in raised.value.hint
    assert client.revoke_certificate("office") == "no certificate was signed"


def test_revocation_warns_if_arbitrator_is_gone(tmp_path):
    with run_https_service(tmp_path) as enrolment_server:
        client = start_enrolment(enrolment_server)
        client.request_certificate("office", make_csr("office"))
    with pytest.raises(UserError, match="the token may be used up") as raised:
        client.revoke_certificate("office")
    assert (
        raised.value.hint
        == "to try again, create a new token on the arbitrator: thirdvote enroll token office"
    )


@pytest.mark.slow
def test_token_names_new_ca_during_rollover(tmp_path):
    address = f"127.0.0.1:{free_port()}"
    with run_https_service(tmp_path, address) as enrolment_server:
        client_with_old_token = TokenEnrolment(enrolment_server.token())
    rollover.begin(paths.pki_layout(tmp_path), datetime.now(UTC))

    with run_https_service(tmp_path, address) as enrolment_server:
        client = start_enrolment(enrolment_server)
        certificate = client.request_certificate("office", make_csr("office"))
        authority = client.fetch_authority()
        assert is_issued_by(parse_certificate(certificate), parse_certificate(authority))
        with pytest.raises(UserError, match="fingerprint"):
            client_with_old_token.fetch_authority()


def test_wrong_fingerprint_aborts_before_sending_token(enrolment_server):
    url = enrolment_server.token()
    forged_url = replace(url, token=replace(url.token, fingerprint=bytes(32)))

    with pytest.raises(UserError, match="has another fingerprint than the token") as raised:
        TokenEnrolment(forged_url).fetch_authority()
    assert "the token has 00:00:00" in raised.value.hint
    assert enrolment_server.service.status()["open_tokens"] == 1


def issue_from_foreign_authority(enrolment_server, directory):
    """Simulate an interceptor, who can present the public CA certificate but has no server key."""
    server_certificates.ensure(directory / "other")
    other = paths.server_paths(directory / "other")
    return other.server_certificate, other.server_key


def issue_for_another_cluster(enrolment_server, directory):
    key = curve_key()
    certificate = cluster_certificates.sign(enrolment_server.data, make_csr("web", key), "web")
    return write_server_files(directory, ssl.DER_cert_to_PEM_cert(certificate).encode(), key)


def issue_for_another_name(enrolment_server, directory):
    key = curve_key()
    certificate = signing.sign_server_certificate(
        key.public_key(), server_certificates.load_authority(enrolment_server.data), NOW
    )
    return write_server_files(directory, x509_utils.certificate_pem(certificate), key)


def write_server_files(directory, certificate, key):
    (directory / "server.crt").write_bytes(certificate)
    (directory / "server.key").write_bytes(x509_utils.key_pem(key))
    return directory / "server.crt", directory / "server.key"


@pytest.mark.parametrize(
    ("issue_certificate", "message"),
    [
        (issue_from_foreign_authority, "has no server certificate from the token's authority"),
        (issue_for_another_cluster, "has no server certificate from the token's authority"),
        (issue_for_another_name, r"has a certificate for \['somebody'\], not for an arbitrator"),
    ],
)
def test_impostor_never_receives_token(
    shared_server, tmp_path, monkeypatch, issue_certificate, message
):
    client = TokenEnrolment(shared_server.token())
    client.fetch_authority()
    if issue_certificate is issue_for_another_name:
        monkeypatch.setattr(signing, "SERVER_NAME", "somebody")
    certificate, key = issue_certificate(shared_server, tmp_path)
    with fake_tls_server(certificate, key, response=b"") as (port, received):
        client._url = replace(client._url, port=port)
        with pytest.raises(UserError, match=message):
            client.request_certificate("office", make_csr("office"))

    assert received == []


def read_request(connection):
    """Read until the end of a POST's JSON body, or of another request's headers."""
    data = b""
    while chunk := connection.recv(65_536):
        data += chunk
        terminator = b"}" if data.startswith(b"POST") else b"\r\n\r\n"
        if data.endswith(terminator):
            break
    return data


@contextmanager
def fake_tls_server(certificate, key, response):
    """Run a TLS server with a fixed response, and yield its port and the received requests."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    received = []
    done = threading.Event()

    def serve(server):
        while True:
            try:
                connection, _ = server.accept()
                with context.wrap_socket(connection, server_side=True) as wrapped:
                    wrapped.settimeout(WAIT_TIMEOUT_S)
                    if data := read_request(wrapped):
                        received.append(data)
                        wrapped.sendall(response)
            except OSError:
                if done.is_set():
                    return

    with socket.create_server(("127.0.0.1", 0)) as server:
        context.load_cert_chain(certificate, key)
        thread = threading.Thread(target=serve, args=(server,), daemon=True)
        thread.start()
        try:
            yield server.getsockname()[1], received
        finally:
            done.set()
            server.shutdown(socket.SHUT_RDWR)
            thread.join(WAIT_TIMEOUT_S)


def assert_all_calls_fail(enrolment_server, response):
    """Check that each call fails if the genuine server sends `response`. Return the messages."""
    client = TokenEnrolment(enrolment_server.token())
    client.fetch_authority()
    files = paths.server_paths(enrolment_server.data)
    errors = []
    with fake_tls_server(files.server_certificate, files.server_key, response) as (port, _):
        client._url = replace(client._url, port=port)
        for call in (
            lambda: client.request_certificate("office", make_csr("office")),
            lambda: client.vote_port("office"),
            client.fetch_authority,
        ):
            with pytest.raises(UserError) as error:
                call()
            errors.append(str(error.value))
    return errors


@pytest.mark.parametrize(
    "response",
    [
        b"",
        b"nonsense\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]",
        b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}",
        b"HTTP/1.1 200 OK\r\n\r\n" + b"x" * (MAX_RESPONSE_BYTES + 10),
        b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n",
    ],
    ids=["empty", "not HTTP", "not an object", "no fields", "too long", "not found"],
)
@pytest.mark.sample("not HTTP", "no fields", "not found")
def test_malformed_response_is_an_error(shared_server, response):
    assert_all_calls_fail(shared_server, response)


def test_error_message_is_sanitized_for_terminal(shared_server):
    body = json.dumps({"error": "\x1b[2J" + "x" * 2_000, "remedy": 1}).encode()
    response = b"HTTP/1.1 403 Forbidden\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)

    message, *_ = assert_all_calls_fail(shared_server, response)

    assert message.startswith("the arbitrator refuses: ?[2Jxxx")
    assert len(message) < 600


def test_dns_failure_is_reported(monkeypatch):
    def fail_lookup(*_, **__):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", fail_lookup)

    with pytest.raises(
        UserError, match=r"finds no address for witness\.home\.lan .name or service not known"
    ) as raised:
        TokenEnrolment(JoinUrl("witness.home.lan", 5443, DUMMY_TOKEN)).fetch_authority()
    assert "port" not in raised.value.hint


def test_unreachable_arbitrator_is_an_error():
    port = free_port()
    with pytest.raises(
        UserError, match=rf"127\.0\.0\.1:{port} cannot be reached \(connection refused\)"
    ) as raised:
        TokenEnrolment(JoinUrl("127.0.0.1", port, DUMMY_TOKEN)).fetch_authority()
    assert "Docker must publish it" in raised.value.hint


def test_server_without_tls_is_an_error():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        _, port = listening.getsockname()

        def send_ssh_banner():
            connection, _ = listening.accept()
            connection.sendall(b"SSH-2.0-OpenSSH\r\n" * 10)

        threading.Thread(target=send_ssh_banner, daemon=True).start()

        with pytest.raises(UserError, match="cannot be reached"):
            TokenEnrolment(JoinUrl("127.0.0.1", port, DUMMY_TOKEN)).fetch_authority()
