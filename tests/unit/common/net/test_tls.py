"""Tests for the server's side of TLS, with handshakes in memory."""

import contextlib
import ssl
from datetime import timedelta
from unittest.mock import Mock

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from tests.support.samples.tls_material import VALID_DAYS, make_authority
from thirdvote.certificates.x509_utils import (
    certificate_pem,
    key_pem,
    valid_from,
    valid_until,
)
from thirdvote.common.net.tls import (
    TlsStream,
    create_server_context,
    explain_tls_error,
    get_peer_certificate,
)
from thirdvote.core.model.reasons import ReasonCode
from thirdvote.errors import UserError


@pytest.fixture
def authority(tmp_path):
    return make_authority(tmp_path)


def issue_server_files(authority):
    pem_file = authority.issue("Qnetd Server")
    return {"certificate": pem_file, "key": pem_file, "authority": authority.path}


class InMemoryClient:
    """The node's end of a TLS connection."""

    def __init__(self, context, server):
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self.tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname="Qnetd Server")
        self._server = server

    def exchange(self, slice_bytes=100):
        """Deliver pending output to the server in slices, and read its replies."""
        data = self._outgoing.read()
        for start in range(0, len(data), slice_bytes):
            self._server.feed(data[start : start + slice_bytes])
            if not self._server.established:
                self._server.do_handshake()
        self._incoming.write(self._server.data_to_send())

    def shake_hands(self):
        while not self._server.established:
            with contextlib.suppress(ssl.SSLWantReadError):
                self.tls.do_handshake()
            self.exchange()


def client_context(authority, certificate):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(authority.path)
    if certificate is not None:
        context.load_cert_chain(certificate)
    return context


def connect(authority, certificate, require_certificate=True):
    """Complete a handshake in which the client presents `certificate`. Return both ends."""
    server_files = issue_server_files(authority)
    if not require_certificate:
        server_files["authority"] = None
    server = TlsStream(create_server_context(**server_files))
    client = InMemoryClient(client_context(authority, certificate), server)
    client.shake_hands()
    return server, client


def issue_certificate_with_names(authority, common_names, dns_names):
    """Return the path of a file with a key and a certificate that also has an email address."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name) for name in common_names])
    alternative_names = [*map(x509.DNSName, dns_names), x509.RFC822Name("a@b")]
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(authority.certificate.subject)
        .public_key(key.public_key())
        .serial_number(7)
        .not_valid_before(valid_from(authority.certificate))
        .not_valid_after(valid_until(authority.certificate))
        .add_extension(x509.SubjectAlternativeName(alternative_names), critical=False)
        .sign(authority.key, hashes.SHA256())
    )
    path = authority.folder / "many.pem"
    path.write_bytes(certificate_pem(certificate) + key_pem(key))
    return path


@pytest.mark.parametrize(
    ("dns_names", "expected"),
    [
        ((), ("clusté".encode(), b"two")),
        (("three",), (b"three",)),
        (("three", "four"), (b"three", b"four")),
    ],
    ids=["common", "dns", "more dns"],
)
def test_dns_names_replace_common_names(authority, dns_names, expected):
    certificate = issue_certificate_with_names(authority, ("clusté", "two"), dns_names)
    server, _ = connect(authority, certificate)
    assert server.certificate_names() == expected


def test_certificate_is_optional_if_none_is_required(authority):
    server, _ = connect(authority, authority.issue("c"), require_certificate=False)
    assert server.certificate_names() == ()
    assert server.peer_certificate() is None
    assert server.peer_fingerprint() == ""


def test_slow_clock_does_not_reject_a_node(authority):
    server, _ = connect(authority, authority.issue("c", valid_from=timedelta(days=30)))
    assert server.certificate_names() == (b"c",)


def test_expired_node_certificate_is_rejected(authority):
    expired = authority.issue("c", valid_from=-timedelta(days=VALID_DAYS + 1))
    with pytest.raises(ssl.SSLError) as raised:
        connect(authority, expired)
    assert explain_tls_error(raised.value).code is ReasonCode.CERTIFICATE_EXPIRED


def test_old_versions_are_refused(authority):
    context = create_server_context(**issue_server_files(authority))
    assert context.minimum_version is ssl.TLSVersion.TLSv1_2
    assert context.num_tickets == 0


@pytest.mark.parametrize("damaged", ["certificate", "key", "authority"])
def test_certificate_that_cannot_be_used_is_named(authority, tmp_path, damaged):
    bad = tmp_path / "bad.pem"
    paths = issue_server_files(authority) | {damaged: bad}

    with pytest.raises(
        UserError, match=r"the server certificate, .* cannot be used \(no such file or directory\)"
    ):
        create_server_context(**paths)
    bad.write_text("rubbish")

    with pytest.raises(UserError, match=r"the server certificate, .* cannot be used"):
        create_server_context(**paths)


def test_node_trusting_another_ca_is_diagnosed(tmp_path, authority):
    """This happens after a reinstallation without the old certificates."""
    (tmp_path / "old").mkdir()
    server = TlsStream(create_server_context(**issue_server_files(authority)))
    node = InMemoryClient(client_context(make_authority(tmp_path / "old"), None), server)
    with contextlib.suppress(ssl.SSLWantReadError):
        node.tls.do_handshake()
    node.exchange()

    with pytest.raises(ssl.SSLCertVerificationError):
        node.tls.do_handshake()
    with pytest.raises(ssl.SSLError) as caught:
        node.exchange()

    assert explain_tls_error(caught.value).code is ReasonCode.SERVER_NOT_TRUSTED


def read_certificate_dated(text):
    fields = {"serialNumber": "01", "notBefore": text, "notAfter": text}
    return get_peer_certificate(Mock(getpeercert=lambda: fields))


@pytest.mark.parametrize(
    "text", ["Jan  5 09:34:43 2018 GMT", "Feb 29 00:00:00 2124 GMT", "Dec 31 23:59:59 9999 GMT"]
)
def test_dates_are_read_as_by_the_ssl_module(text):
    assert read_certificate_dated(text).valid_until == ssl.cert_time_to_seconds(text)


@pytest.mark.parametrize("text", ["Bad time value", "Feb 30 00:00:00 2030 GMT", ""])
def test_certificate_with_malformed_date_is_unusable(text):
    assert read_certificate_dated(text) is None
