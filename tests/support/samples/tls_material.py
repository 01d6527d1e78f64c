"""Create CAs and certificates as PEM files, independently of the code under test."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

_PEM = serialization.Encoding.PEM

# Python 3.13's default context does not trust a CA without this extension.
CA_KEY_USAGE = x509.KeyUsage(
    key_cert_sign=True,
    crl_sign=True,
    digital_signature=False,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    encipher_only=False,
    decipher_only=False,
)

# Long enough for the nodes of `bench.soak`, which use their certificates for a week.
VALID_DAYS = 30

ONE_HOUR_AGO = timedelta(hours=-1)


@dataclass(frozen=True, slots=True)
class Authority:
    """A certificate authority that writes its files to a directory."""

    folder: Path
    key: ec.EllipticCurvePrivateKey
    certificate: x509.Certificate

    @property
    def path(self):
        return self.folder / "authority.pem"

    def issue(self, common_name, valid_from=ONE_HOUR_AGO, hosts=()):
        """Issue a certificate, and return the path of a file that holds it and its key.

        `valid_from` is relative to now, and `hosts` are DNS names.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        certificate = _build_certificate(
            common_name, key, self.certificate.subject, self.key, valid_from=valid_from, hosts=hosts
        )
        key_pem = key.private_bytes(
            _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        path = self.folder / f"{common_name.replace(' ', '-')}.pem"
        path.write_bytes(certificate.public_bytes(_PEM) + key_pem)
        return path

    def authority(self, directory, common_name):
        """Return an intermediate CA that this one has signed."""
        return make_authority(directory, common_name, self)


def make_authority(directory, common_name="Test CA", signer=None, *, is_ca=True, has_usage=True):
    """Create a CA, which is self-signed unless `signer` is another `Authority`.

    Without `has_usage`, it limits neither its usage nor the path, like a plain `openssl req -x509`.
    """
    directory.mkdir(parents=True, exist_ok=True)
    key = ec.generate_private_key(ec.SECP256R1())
    if signer is None:
        issuer = _build_name(common_name)
        issuer_key = key
    else:
        issuer = signer.certificate.subject
        issuer_key = signer.key
    certificate = _build_certificate(
        common_name, key, issuer, issuer_key, is_ca=is_ca, has_usage=has_usage
    )
    authority = Authority(directory, key, certificate)
    authority.path.write_bytes(certificate.public_bytes(_PEM))
    return authority


def _build_certificate(
    common_name,
    key,
    issuer,
    issuer_key,
    *,
    is_ca=False,
    has_usage=True,
    valid_from=ONE_HOUR_AGO,
    hosts=(),
):
    start = datetime.now(UTC) + valid_from
    builder = (
        x509.CertificateBuilder()
        .subject_name(_build_name(common_name))
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(start + timedelta(days=VALID_DAYS))
        .add_extension(
            x509.BasicConstraints(ca=is_ca, path_length=0 if is_ca and has_usage else None),
            critical=True,
        )
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()),
            critical=False,
        )
    )
    if is_ca and has_usage:
        builder = builder.add_extension(CA_KEY_USAGE, critical=True)
    if hosts:
        builder = builder.add_extension(
            x509.SubjectAlternativeName([x509.DNSName(host) for host in hosts]), critical=False
        )
    return builder.sign(issuer_key, hashes.SHA256())


def _build_name(common_name):
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
