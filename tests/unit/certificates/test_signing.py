"""Tests for the certificates that we sign, and for the validation of certificate requests."""

import base64
from datetime import timedelta
from functools import cache, partial

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from hypothesis import given
from hypothesis import strategies as st

from tests.support.samples.certificate_requests import (
    NOW,
    curve_key,
    make_csr,
    make_x509_name,
    rsa_key,
)
from thirdvote.certificates import signing, x509_utils
from thirdvote.certificates.signing import InvalidCsrError
from thirdvote.certificates.x509_utils import is_issued_by, valid_from, valid_until
from thirdvote.errors import TransientError, UserError


def _new_authority():
    return signing.new_authority(signing.new_key(), NOW)


def _key_usages(certificate):
    usage = certificate.extensions.get_extension_for_class(x509.KeyUsage)
    assert usage.critical
    names = (
        "digital_signature",
        "key_encipherment",
        "key_cert_sign",
        "crl_sign",
        "key_agreement",
        "data_encipherment",
        "content_commitment",
    )
    return {name for name in names if getattr(usage.value, name)}


def _extended_key_usages(certificate):
    return list(certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value)


def _build_certificate(subject, issuer, signer, key=None):
    builder = (
        x509.CertificateBuilder()
        .subject_name(make_x509_name(subject))
        .issuer_name(make_x509_name(issuer))
        .public_key((key or curve_key()).public_key())
        .serial_number(7)
        .not_valid_before(NOW)
        .not_valid_after(NOW + timedelta(days=1))
    )
    return builder.sign(
        signer, None if isinstance(signer, ed25519.Ed25519PrivateKey) else hashes.SHA256()
    )


def _pem(der, label="CERTIFICATE REQUEST"):
    return (
        f"-----BEGIN {label}-----\n".encode()
        + base64.encodebytes(der)
        + f"-----END {label}-----\n".encode()
    )


def _point(key):
    """Return the coordinates of a P-256 public key, as they appear in DER."""
    numbers = key.public_key().public_numbers()
    return numbers.x.to_bytes(32, "big") + numbers.y.to_bytes(32, "big")


def test_ca_signs_certificates_but_not_other_cas():
    certificate = _new_authority().certificate
    constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints)

    assert constraints.critical
    assert constraints.value == x509.BasicConstraints(ca=True, path_length=0)
    assert _key_usages(certificate) == {"key_cert_sign", "crl_sign"}
    assert certificate.subject == certificate.issuer == make_x509_name("QNet CA")
    assert isinstance(certificate.public_key(), ec.EllipticCurvePublicKey)
    assert isinstance(certificate.signature_hash_algorithm, hashes.SHA256)
    assert is_issued_by(certificate, certificate)


def test_server_certificate_has_only_a_common_name():
    signer = _new_authority()
    certificate = signing.sign_server_certificate(curve_key().public_key(), signer, NOW)
    assert certificate.subject == make_x509_name("Qnetd Server")
    assert _extended_key_usages(certificate) == [ExtendedKeyUsageOID.SERVER_AUTH]
    assert _key_usages(certificate) == {"digital_signature"}

    with pytest.raises(x509.ExtensionNotFound):
        certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    assert is_issued_by(certificate, signer.certificate)


def test_cluster_certificate_is_for_clients_only():
    certificate = signing.sign_cluster_certificate(
        rsa_key().public_key(), "lab", _new_authority(), NOW
    )

    assert certificate.subject == make_x509_name("lab")
    assert _extended_key_usages(certificate) == [ExtendedKeyUsageOID.CLIENT_AUTH]
    assert _key_usages(certificate) == {"digital_signature", "key_encipherment"}
    assert not certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca


@pytest.mark.differs("T6")
def test_certificates_are_valid_for_ten_years():
    """Cluster certificates are valid from yesterday.

    The CA and server certificates start earlier, because a fast clock may be set back later.
    """
    signer = _new_authority()
    server = signing.sign_server_certificate(curve_key().public_key(), signer, NOW)
    cluster = signing.sign_cluster_certificate(curve_key().public_key(), "lab", signer, NOW)

    assert valid_from(signer.certificate) == signing.EARLIEST_PLAUSIBLE_DATE
    assert valid_from(server) == signing.EARLIEST_PLAUSIBLE_DATE
    assert valid_from(cluster) == NOW - timedelta(days=1)
    for certificate in (signer.certificate, server, cluster):
        assert valid_until(certificate).year == NOW.year + 10


def test_next_ca_name_is_unique():
    assert signing.next_ca_name(["QNet CA"]) == "QNet CA 2"
    assert signing.next_ca_name(["QNet CA", "QNet CA 3", "another", "QNet CA 2"]) == "QNet CA 4"


def test_certificate_does_not_outlive_its_authority():
    signer = _new_authority()
    later = NOW + timedelta(days=1000)
    certificate = signing.sign_cluster_certificate(curve_key().public_key(), "lab", signer, later)
    assert valid_until(certificate) == valid_until(signer.certificate)


def test_expired_authority_does_not_sign():
    with pytest.raises(UserError, match="authority expired on 2036"):
        signing.sign_cluster_certificate(
            curve_key().public_key(), "lab", _new_authority(), NOW + timedelta(days=4000)
        )


def test_serial_numbers_are_long_and_random():
    numbers = [_new_authority().certificate.serial_number for _ in range(5)]
    assert len(set(numbers)) == 5
    assert max(numbers).bit_length() > 128
    assert all(0 < number.bit_length() < 160 for number in numbers)


def test_nothing_is_signed_while_the_clock_is_wrong():
    long_ago = NOW.replace(year=1970)
    with pytest.raises(TransientError, match="the clock of this host says 1970-11-24"):
        signing.check_clock(long_ago)
    with pytest.raises(UserError, match="the clock"):
        signing.sign_server_certificate(curve_key().public_key(), _new_authority(), long_ago)


def test_stock_ca_without_key_identifier_can_sign():
    key = rsa_key()
    builder = (
        x509.CertificateBuilder()
        .subject_name(make_x509_name("QNet CA"))
        .issuer_name(make_x509_name("QNet CA"))
        .public_key(key.public_key())
    )
    builder = (
        builder.serial_number(101)
        .not_valid_before(NOW)
        .not_valid_after(NOW + timedelta(days=36500))
    )
    old = signing.Authority(builder.sign(key, hashes.SHA256()), key)
    certificate = signing.sign_cluster_certificate(curve_key().public_key(), "lab", old, NOW)
    assert is_issued_by(certificate, old.certificate)

    with pytest.raises(x509.ExtensionNotFound):
        certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier)


@pytest.mark.parametrize(
    ("make_key", "make_other_key"),
    # `rsa_key` is cached, so a different key needs different arguments.
    [(curve_key, curve_key), (rsa_key, partial(rsa_key, exponent=3))],
    ids=["curve", "rsa"],
)
@pytest.mark.sample("curve")
def test_is_issued_by_checks_name_and_signature(make_key, make_other_key):
    key = make_key()
    authority = _build_certificate("authority", issuer="authority", signer=key, key=key)
    genuine = _build_certificate("leaf", issuer="authority", signer=key)
    wrong_signature = _build_certificate("leaf", issuer="authority", signer=make_other_key())
    wrong_issuer = _build_certificate("leaf", issuer="another", signer=key)

    assert is_issued_by(genuine, authority)
    assert is_issued_by(authority, authority)
    assert not is_issued_by(wrong_signature, authority)
    assert not is_issued_by(wrong_issuer, authority)


def test_key_with_a_password_is_refused(tmp_path):
    path = tmp_path / "key"
    encryption = serialization.BestAvailableEncryption(b"secret")
    path.write_bytes(
        curve_key().private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption
        )
    )

    with pytest.raises(UserError, match="has a password") as caught:
        x509_utils.read_key(path, "key")

    assert "openssl pkey" in str(caught.value.hint)


def test_key_that_nodes_do_not_support_is_refused(tmp_path):
    path = tmp_path / "key"
    key = ed25519.Ed25519PrivateKey.generate()
    path.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    )

    with pytest.raises(UserError, match="nodes do not support"):
        x509_utils.read_key(path, "key")


@pytest.mark.parametrize(
    "name",
    ["lab", "a", "x" * 64, "my cluster", "site-7.example", "Rügen", "ü" * 32, "a,b=c", "10.1.2.3"],
)
@pytest.mark.differs("T3")
def test_valid_cluster_names_are_accepted(name):
    signing.check_name(name)
    signing.validate_request(make_csr(name), name)


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("", "name is empty"),
        ("x" * 65, "65 bytes"),
        ("ü" * 33, "66 bytes"),
        ("a\udcffb", "cannot be printed"),
        ("a\0b", "cannot be printed"),
        ("a\nb", "cannot be printed"),
        ("a\x1b[2J", "cannot be printed"),
        ("a\u202eb", "cannot be printed"),
        ("*.foo.bar", "asterisk"),
        ("Qnetd Server", "no cluster can be called"),
        ("QNETD SERVER", "no cluster can be called"),
        ("qnet ca", "no cluster can be called"),
    ],
)
def test_invalid_cluster_names_are_rejected(name, message):
    with pytest.raises(InvalidCsrError, match=message) as caught:
        signing.check_name(name)
    assert caught.value.hint
    assert str(caught.value).isprintable()


def test_request_can_be_der_or_pem_after_text():
    der = make_csr("lab")
    preamble = b"Certificate request generated by ...\n\n"
    pem_within_text = preamble + _pem(der, "NEW CERTIFICATE REQUEST") + b"trailing"

    for encoded in (der, _pem(der), pem_within_text):
        assert signing.parse_request(encoded).subject == make_x509_name("lab")


@pytest.mark.parametrize(
    "data",
    [
        b"\0",
        b"garbage",
        b"0\x82\xff\xff",
        _pem(b""),
        _pem(b"garbage"),
        make_csr("lab")[:-1],
        make_csr("lab") + b"x",
    ],
    ids=["null", "text", "bad length", "empty PEM", "text in PEM", "truncated", "trailing byte"],
)
def test_damaged_request_is_refused(data):
    with pytest.raises(InvalidCsrError, match="not a certificate request"):
        signing.parse_request(data)


def test_parse_error_describes_the_input():
    with pytest.raises(InvalidCsrError, match="the certificate request is empty"):
        signing.parse_request(b"\r\n")
    with pytest.raises(InvalidCsrError, match=r"not a certificate request: it is a certificate$"):
        signing.parse_request(
            _pem(
                _new_authority().certificate.public_bytes(serialization.Encoding.DER), "CERTIFICATE"
            )
        )


def test_long_request_is_refused():
    with pytest.raises(InvalidCsrError, match="too long"):
        signing.parse_request(b"\n" * signing.MAX_REQUEST_BYTES + _pem(make_csr("lab")))


@cache
def _valid_request():
    return make_csr("lab", rsa_key())


@given(offset=st.integers(0, 999), change=st.integers(1, 255))
def test_request_with_a_changed_byte_is_refused(offset, change):
    damaged = bytearray(_valid_request())
    damaged[offset % len(damaged)] ^= change
    try:
        signing.validate_request(bytes(damaged), "lab")
    except InvalidCsrError:
        return
    # An accepted change may affect only the outer encoding, not the signed content.
    accepted = signing.parse_request(bytes(damaged))
    original = signing.parse_request(_valid_request())

    assert accepted.tbs_certrequest_bytes == original.tbs_certrequest_bytes


def test_request_has_to_be_signed_by_its_own_key():
    own_key = curve_key()
    other = curve_key()
    swapped = make_csr("lab", own_key).replace(_point(own_key), _point(other))
    with pytest.raises(InvalidCsrError, match="not signed by its own key"):
        signing.check_signature(signing.parse_request(swapped), "lab")


@pytest.mark.parametrize("name", ["LAB", "lab.", "lab ", " lab", "lab2", "la", "l\u0430b"])
@pytest.mark.differs("T2")
def test_name_is_compared_byte_for_byte(name):
    """The last case contains a Cyrillic look-alike letter."""
    with pytest.raises(InvalidCsrError, match="the request is for"):
        signing.check_subject(signing.parse_request(make_csr("lab")), name)


CN_LAB = x509.NameAttribute(NameOID.COMMON_NAME, "lab")
CN_OTHER = x509.NameAttribute(NameOID.COMMON_NAME, "other")


@pytest.mark.parametrize(
    "attributes",
    [
        pytest.param([], id="empty"),
        pytest.param([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "lab")], id="O"),
        pytest.param([CN_LAB, CN_LAB], id="same CN twice"),
        pytest.param([CN_OTHER, CN_LAB], id="two CNs"),
        pytest.param([CN_LAB, x509.NameAttribute(NameOID.ORGANIZATION_NAME, "o")], id="CN and O"),
        pytest.param([x509.RelativeDistinguishedName([CN_LAB, CN_OTHER])], id="multi-valued"),
    ],
)
def test_subject_has_to_be_one_common_name(attributes):
    request = signing.parse_request(make_csr(x509.Name(attributes)))
    with pytest.raises(InvalidCsrError, match="not just a common name"):
        signing.check_subject(request, "lab")


@pytest.mark.slow
def test_supported_keys_are_signed():
    for key in (rsa_key(), rsa_key(3_072), curve_key(), curve_key(ec.SECP384R1())):
        signing.validate_request(make_csr("lab", key), "lab")


@pytest.mark.parametrize(
    ("key", "message"),
    [
        (rsa_key(1_024), "1024 bits"),
        (rsa_key(2_048, exponent=3), "exponent 3"),
        (curve_key(ec.SECP521R1()), "nodes do not support"),
        (curve_key(ec.SECP256K1()), "nodes do not support"),
        (ed25519.Ed25519PrivateKey.generate(), "nodes do not support"),
    ],
)
def test_weak_and_unsupported_keys_are_refused(key, message):
    with pytest.raises(InvalidCsrError, match=message) as caught:
        signing.validate_request(make_csr("lab", key), "lab")
    assert caught.value.hint
