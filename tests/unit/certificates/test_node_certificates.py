"""Tests for reading a node's certificates from an NSS database or from PEM files."""

import ssl
from dataclasses import asdict, replace
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.samples.certificate_requests import (
    create_nss_database,
    make_x509_name,
    needs_nss_tools,
    rsa_key,
)
from thirdvote.certificates import nss_read, nss_write, signing, stock, x509_utils
from thirdvote.certificates.paths import NODE_AUTHORITY, NODE_CERTIFICATE, NODE_KEY
from thirdvote.common.net.tls import TlsStream, create_client_context
from thirdvote.errors import UserError

NOW = datetime.now(UTC)
NODE_NICKNAME = "Cluster Cert"


@pytest.fixture(scope="module")
def authority():
    return signing.new_authority(signing.new_key(), NOW)


def make_entry(authority, key, days=0):
    """Return a database entry with a certificate that is signed `days` from now."""
    signed = signing.sign_server_certificate(
        key.public_key(), authority, NOW + timedelta(days=days)
    )
    return nss_write.NewEntry(NODE_NICKNAME, signed, key, is_ca=False)


def write_database(folder, authority, *entries):
    trusted = nss_write.NewEntry("QNet CA", authority.certificate, authority.key, is_ca=True)
    nss_write.write(folder, [trusted, *entries], folder)
    return folder


def test_certificates_are_read_from_the_stock_database(tmp_path, authority):
    entry = make_entry(authority, signing.new_key())
    credentials = stock.read_node(write_database(tmp_path, authority, entry), NODE_NICKNAME)
    assert credentials.authorities.encode() == x509_utils.certificate_pem(authority.certificate)
    assert credentials.certificate.encode() == x509_utils.certificate_pem(entry.certificate)
    assert "PRIVATE KEY" in credentials.key


def test_node_uses_certificate_that_expires_last(tmp_path, authority):
    first = make_entry(authority, signing.new_key())
    second = make_entry(authority, signing.new_key(), days=3)
    folder = write_database(tmp_path, authority, second, first)
    credentials = stock.read_node(folder, NODE_NICKNAME)

    assert credentials.certificate.encode() == x509_utils.certificate_pem(second.certificate)
    assert nss_read.read(folder).find("another name") is None


@pytest.mark.slow
@needs_nss_tools
def test_node_trusts_ca_without_basic_constraints(tmp_path):
    """NSS trusts such a CA, so a node that was set up without the stock tools may have one."""
    folder = create_nss_database(tmp_path / "nssdb", tmp_path / "noise", constraints=False)
    credentials = stock.read_node(folder, "QNetd Cert")
    for name, text in asdict(credentials).items():
        (tmp_path / name).write_text(text)
    node = create_client_context(tmp_path / "authorities")
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(tmp_path / "certificate", tmp_path / "key")
    client_stream = TlsStream(node, "Qnetd Server")
    server_stream = TlsStream(server)

    while not client_stream.established:
        client_stream.do_handshake()
        server_stream.feed(client_stream.data_to_send())
        server_stream.do_handshake()
        client_stream.feed(server_stream.data_to_send())

    assert client_stream.certificate_names() == (b"Qnetd Server",)


def test_certificates_are_read_from_files(tmp_path, authority):
    key = signing.new_key()
    entry = make_entry(authority, key)
    (tmp_path / NODE_AUTHORITY).write_bytes(x509_utils.certificate_pem(authority.certificate))
    (tmp_path / NODE_CERTIFICATE).write_bytes(x509_utils.certificate_pem(entry.certificate))
    (tmp_path / NODE_KEY).write_bytes(x509_utils.key_pem(key))
    credentials = stock.read_node(tmp_path, NODE_NICKNAME)
    assert credentials.certificate.encode() == x509_utils.certificate_pem(entry.certificate)
    assert credentials.key.encode() == x509_utils.key_pem(key)

    (tmp_path / NODE_KEY).write_bytes(x509_utils.key_pem(signing.new_key()))
    with pytest.raises(UserError, match="is not the key of"):
        stock.read_node(tmp_path, NODE_NICKNAME)


def test_missing_certificate_is_named(tmp_path, authority):
    with pytest.raises(UserError, match="has no certificates of a node") as error:
        stock.read_node(tmp_path, NODE_NICKNAME)
    assert error.value.hint

    folder = write_database(tmp_path, authority, make_entry(authority, signing.new_key()))
    with pytest.raises(UserError, match="there is no certificate 'Other' in the database"):
        stock.read_node(folder, "Other")


@pytest.mark.parametrize("prefix", ["\ufeff", "# Büro\n"], ids=["byte-order mark", "comment"])
@pytest.mark.parametrize("name", [NODE_AUTHORITY, NODE_CERTIFICATE])
def test_pem_file_may_start_with_non_ascii_text(tmp_path, authority, name, prefix):
    entry = make_entry(authority, signing.new_key())
    (tmp_path / NODE_AUTHORITY).write_bytes(x509_utils.certificate_pem(authority.certificate))
    (tmp_path / NODE_CERTIFICATE).write_bytes(x509_utils.certificate_pem(entry.certificate))
    (tmp_path / NODE_KEY).write_bytes(x509_utils.key_pem(entry.key))
    (tmp_path / name).write_bytes(prefix.encode() + (tmp_path / name).read_bytes())

    credentials = stock.read_node(tmp_path, NODE_NICKNAME)

    # The node's daemon loads the credentials in the same way.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=credentials.authorities)
    (tmp_path / "chain").write_text(credentials.certificate + credentials.key, encoding="utf-8")
    context.load_cert_chain(tmp_path / "chain")
    assert len(context.get_ca_certs()) == 1


@pytest.mark.parametrize("create_key", [signing.new_key, rsa_key], ids=["EC", "RSA"])
def test_ca_without_constraints_is_adapted_for_openssl(tmp_path, create_key):
    key = create_key()
    name = make_x509_name("QNet CA")
    original = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(100)
        .not_valid_before(NOW)
        .not_valid_after(NOW + timedelta(days=30))
        .sign(key, hashes.SHA256())
    )
    authority = signing.Authority(original, key)
    write_database(tmp_path, authority, make_entry(authority, signing.new_key()))

    credentials = stock.read_node(tmp_path, NODE_NICKNAME)

    adapted = x509.load_pem_x509_certificate(credentials.authorities.encode())
    assert not x509_utils.is_authority(original)
    assert x509_utils.is_authority(adapted)
    assert adapted.subject == name
    assert x509_utils.is_key_pair(adapted, key)


def test_database_without_trusted_ca_is_rejected(tmp_path, authority):
    nss_write.write(tmp_path, [make_entry(authority, signing.new_key())], tmp_path)
    with pytest.raises(UserError, match="trusts no certificate authority") as caught:
        stock.read_node(tmp_path, NODE_NICKNAME)
    assert "`thirdvote join`" in caught.value.hint


def test_certificate_without_its_key_is_rejected(tmp_path, authority):
    entry = replace(make_entry(authority, signing.new_key()), key=signing.new_key())
    write_database(tmp_path, authority, entry)
    with pytest.raises(UserError, match="has no key for the certificate 'Cluster Cert'"):
        stock.read_node(tmp_path, NODE_NICKNAME)


def test_key_on_unsupported_curve_is_not_written(tmp_path, authority):
    entry = make_entry(authority, ec.generate_private_key(ec.SECP384R1()))
    with pytest.raises(UserError, match="a key on the curve secp384r1 cannot be written"):
        write_database(tmp_path, authority, entry)
    assert not nss_read.exists(tmp_path)
