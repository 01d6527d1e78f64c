"""Read, encode, compare and describe certificates and keys.

This module also hides the differences between versions of the cryptography library. Versions 38
to 41 lack some names that version 42 has, and Debian 12 ships version 38.
"""

from __future__ import annotations

import hashlib
from base64 import b64encode
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.x509.oid import NameOID

from thirdvote.certificates import files
from thirdvote.certificates.inventory import IssuedCertificate
from thirdvote.core.portable.quoting import format_command
from thirdvote.errors import TransientError, UserError

if TYPE_CHECKING:
    from cryptography.hazmat.decrepit.ciphers.algorithms import TripleDES
    from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
else:
    PublicKeyTypes = object
    try:
        from cryptography.hazmat.decrepit.ciphers.algorithms import TripleDES
    except ImportError:
        from cryptography.hazmat.primitives.ciphers.algorithms import TripleDES

# Only the compatibility names are listed, which makes mypy treat the imports as re-exported.
__all__ = ["PublicKeyTypes", "TripleDES", "valid_from", "valid_until"]

# The key types for a CA, a server or a cluster.
SupportedPrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
SupportedPublicKey = ec.EllipticCurvePublicKey | rsa.RSAPublicKey

RESTORE_HINT = "restore it from a backup"

_HAS_UTC_ATTRIBUTES = hasattr(x509.Certificate, "not_valid_after_utc")
_CURVE_DISPLAY_NAMES = {"secp256r1": "ECDSA P-256", "secp384r1": "ECDSA P-384"}


@dataclass(frozen=True)
class CertificateInfo:
    """The details of a certificate, for display."""

    # What the certificate is used for, such as "authority", "server" or "old server".
    role: str
    subject: str
    issuer: str
    # Hexadecimal.
    serial_number: str
    # Hexadecimal, with colons between the bytes.
    fingerprint_sha256: str
    valid_from: datetime
    valid_until: datetime
    # The type of key, such as "RSA 2048".
    key: str
    file: Path

    def as_json(self) -> dict[str, str]:
        """Return all fields except `role` as strings."""
        values = asdict(self)
        del values["role"]
        return {
            name: value.isoformat() if isinstance(value, datetime) else str(value)
            for name, value in values.items()
        }


def read_certificate(path: Path, label: str, hint: str = RESTORE_HINT) -> x509.Certificate:
    """Read a PEM certificate. If it is corrupt, raise a `UserError` with `hint`."""
    pem = files.read_pem_or_der(path, label)
    try:
        certificate = x509.load_pem_x509_certificate(pem)
        # These parts are decoded only when they are used, where nobody expects an error.
        _ = (certificate.public_key(), certificate.subject, certificate.issuer)
    except (ValueError, KeyError, TypeError, x509.InvalidVersion, UnsupportedAlgorithm):
        raise UserError(f"the {label}, {path}, is damaged", hint) from None
    return certificate


def read_key(path: Path, label: str, hint: str = RESTORE_HINT) -> SupportedPrivateKey:
    """Read an unencrypted PEM private key. If it is corrupt, raise a `UserError` with `hint`."""
    pem = files.read_pem_or_der(path, label)
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except TypeError:
        raise UserError(
            f"the {label}, {path}, has a password",
            "remove the password: "
            f"{format_command('openssl', 'pkey', '-in', path, '-out', 'NEW-KEY')}",
        ) from None
    except (ValueError, UnsupportedAlgorithm):
        raise UserError(f"the {label}, {path}, is damaged", hint) from None
    if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise UserError(
            f"the {label}, {path}, is of a type that nodes do not support",
            "use RSA or an elliptic curve",
        )
    return key


def certificate_pem(certificate: x509.Certificate) -> bytes:
    """Encode a certificate as PEM."""
    return certificate.public_bytes(serialization.Encoding.PEM)


def certificate_der(certificate: x509.Certificate) -> bytes:
    """Encode a certificate as DER."""
    return certificate.public_bytes(serialization.Encoding.DER)


def key_pem(key: SupportedPrivateKey) -> bytes:
    """Encode a private key as unencrypted PKCS #8 PEM."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def public_key_der(certificate: x509.Certificate) -> bytes:
    """Return a certificate's public key as DER, which is suitable for comparing keys."""
    return _encode_public_key(certificate.public_key())


def public_key_pin(certificate: x509.Certificate) -> str:
    """Return the Base64 SHA-256 hash of the public key, for curl's `--pinnedpubkey`."""
    return b64encode(hashlib.sha256(public_key_der(certificate)).digest()).decode()


def _encode_public_key(key: PublicKeyTypes) -> bytes:
    return key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def parse_serial_number(der: bytes) -> str:
    """Return the serial number of a DER certificate, in the form that the inventory uses."""
    return f"{x509.load_der_x509_certificate(der).serial_number:x}"


def valid_from(certificate: x509.Certificate) -> datetime:
    """Return the start of a certificate's validity as an aware datetime."""
    if _HAS_UTC_ATTRIBUTES:
        return certificate.not_valid_before_utc
    return certificate.not_valid_before.replace(tzinfo=UTC)


def valid_until(certificate: x509.Certificate) -> datetime:
    """Return the end of a certificate's validity as an aware datetime."""
    if _HAS_UTC_ATTRIBUTES:
        return certificate.not_valid_after_utc
    return certificate.not_valid_after.replace(tzinfo=UTC)


def common_name(name: x509.Name) -> str:
    """Return the first common name in a distinguished name, or "" if there is none."""
    attributes = name.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(attributes[0].value) if attributes else ""


def is_key_pair(certificate: x509.Certificate, key: SupportedPrivateKey) -> bool:
    """Return whether `key` is the private key of a certificate."""
    return public_key_der(certificate) == _encode_public_key(key.public_key())


def is_issued_by(certificate: x509.Certificate, ca: x509.Certificate) -> bool:
    """Return whether a certificate names a CA as its issuer and has that CA's signature.

    Only ECDSA and RSA are recognized. Neither our CAs nor Corosync's tools use anything else.
    """
    signature = certificate.signature
    signed_data = certificate.tbs_certificate_bytes
    try:
        key = ca.public_key()
        hash_algorithm = certificate.signature_hash_algorithm
        if isinstance(key, ec.EllipticCurvePublicKey) and hash_algorithm:
            key.verify(signature, signed_data, ec.ECDSA(hash_algorithm))
        elif isinstance(key, rsa.RSAPublicKey) and hash_algorithm:
            key.verify(signature, signed_data, padding.PKCS1v15(), hash_algorithm)
        else:
            return False
    except (ValueError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return certificate.issuer == ca.subject


def is_authority(certificate: x509.Certificate) -> bool:
    """Return whether a certificate's basic constraints mark it as a CA."""
    try:
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except (ValueError, x509.ExtensionNotFound):
        return False


def check_not_expired(
    certificate: x509.Certificate, path: Path, label: str, now: datetime, hint: str
) -> None:
    """Raise `TransientError` if a certificate has expired.

    The error is transient because the clock may be fast and about to be corrected. A certificate
    that is not valid yet is accepted, because small boards often boot with a slow clock.
    """
    expires_at = valid_until(certificate)
    if now >= expires_at:
        raise TransientError(
            f"the {label}, {path}, expired on {expires_at:%Y-%m-%d}: "
            f"the clock of this host says {now:%Y-%m-%d}",
            f"if the clock is wrong, set it. Only if it is right: {hint}",
        )


def describe(role: str, certificate: x509.Certificate, path: Path) -> CertificateInfo:
    """Collect the details of a certificate that was read from `path`."""
    return CertificateInfo(
        role=role,
        subject=certificate.subject.rfc4514_string(),
        issuer=certificate.issuer.rfc4514_string(),
        serial_number=f"{certificate.serial_number:x}",
        fingerprint_sha256=certificate.fingerprint(hashes.SHA256()).hex(":").upper(),
        valid_from=valid_from(certificate),
        valid_until=valid_until(certificate),
        key=_describe_key(certificate.public_key()),
        file=path,
    )


def _describe_key(key: PublicKeyTypes) -> str:
    match key:
        case rsa.RSAPublicKey():
            return f"RSA {key.key_size}"
        case ec.EllipticCurvePublicKey():
            return _CURVE_DISPLAY_NAMES.get(key.curve.name, f"ECDSA {key.curve.name}")
        case _:
            return type(key).__name__.removesuffix("PublicKey").strip("_")


def to_inventory_entry(
    certificate: x509.Certificate,
    cluster_name: str,
    issue_method: str,
    requester: str,
    signed_at: datetime | None,
) -> IssuedCertificate:
    """Build the inventory entry for a certificate. `signed_at` is None if it is unknown."""
    info = describe("cluster", certificate, Path())
    return IssuedCertificate(
        serial_number=info.serial_number,
        subject=info.subject,
        fingerprint_sha256=info.fingerprint_sha256,
        authority=common_name(certificate.issuer),
        cluster=cluster_name,
        way=issue_method,
        asked_by=requester,
        valid_from=info.valid_from,
        valid_until=info.valid_until,
        signed_at=signed_at,
    )
