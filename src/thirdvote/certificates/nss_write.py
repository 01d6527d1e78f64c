"""Write an NSS database with an empty password, without using NSS.

`certutil` and `pk12util` could do this, but many arbitrators do not have them. The container image,
which also runs on NAS devices, contains only Python and has no root user to install packages. The
Debian package does not depend on them either. `nss_format` describes the files.

NSS stores everything as PKCS #11 *objects*, each of which is a set of attributes. One `NewEntry`
becomes a private key object in key4.db, and a public key, a certificate and, for a CA, a trust
object in cert9.db. The keys and the certificate are linked by `Attribute.ID`. The trust object
refers to the certificate by its issuer and serial number.
"""

from __future__ import annotations

import hashlib
import os
import secrets
import sqlite3
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from thirdvote.certificates import nss_format, x509_utils
from thirdvote.certificates.nss_format import (
    Attribute,
    DatabaseCipher,
    KeyType,
    ObjectClass,
    Trust,
    pack_bignum,
    pack_boolean,
    pack_integer,
)
from thirdvote.certificates.x509_utils import SupportedPrivateKey
from thirdvote.errors import UserError

# NSS uses the top two bits of an object ID for the database that holds the object.
_MAX_OBJECT_ID = 0x3FFF_FFFF

# A private key, a public key, a certificate, and possibly a trust object.
_OBJECTS_PER_ENTRY = 4

_TRUE = pack_boolean(True)
_FALSE = pack_boolean(False)

_P256_OID = bytes.fromhex("06082a8648ce3d030107")

# NSS accepts these attributes only if the key database has a signature for them.
_SIGNED_ATTRIBUTES = frozenset(
    {
        Attribute.MODULUS,
        Attribute.PUBLIC_EXPONENT,
        Attribute.TRUST_SERVER_AUTH,
        Attribute.TRUST_CLIENT_AUTH,
        Attribute.TRUST_CODE_SIGNING,
        Attribute.TRUST_EMAIL_PROTECTION,
        Attribute.TRUST_STEP_UP_APPROVED,
        Attribute.CERTIFICATE_SHA1,
        Attribute.CERTIFICATE_MD5,
    }
)

_Pkcs11Object = Mapping[Attribute, bytes]


@dataclass(frozen=True)
class NewEntry:
    """A certificate and its private key, to be stored in a database."""

    nickname: str
    certificate: x509.Certificate
    # Must be P-256 or RSA.
    key: SupportedPrivateKey
    # Whether to trust the certificate as a CA for both servers and clients.
    is_ca: bool


def write(directory: Path, entries: list[NewEntry], final_directory: Path) -> None:
    """Create cert9.db, key4.db and pkcs11.txt in `directory`.

    pkcs11.txt contains the database's path, so pass the directory that the files will be moved to
    as `final_directory`.

    Raises:
        UserError: If a key uses an unsupported curve.
        OSError, sqlite3.Error: If a file cannot be written.
    """
    for entry in entries:
        _check_curve(entry.key)
    cipher = DatabaseCipher(secrets.token_bytes(nss_format.SALT_BYTES))
    # Start in the lower half of the range, so that the following IDs stay within it.
    first_id = secrets.randbelow(_MAX_OBJECT_ID // 2)
    cert_path = directory / nss_format.CERTIFICATES_FILE
    key_path = directory / nss_format.KEYS_FILE
    with (
        closing(_create_database(cert_path, nss_format.CERTIFICATES_TABLE)) as cert_db,
        closing(_create_database(key_path, nss_format.KEYS_TABLE)) as key_db,
    ):
        key_db.execute(
            "CREATE TABLE metaData (id PRIMARY KEY UNIQUE ON CONFLICT REPLACE, item1, item2)"
        )
        key_db.execute(
            "INSERT INTO metaData VALUES ('password', ?, ?)",
            (cipher.salt, cipher.encrypt(nss_format.PASSWORD_CHECK_TEXT)),
        )
        for index, entry in enumerate(entries):
            _insert_entry(cert_db, key_db, cipher, entry, first_id + _OBJECTS_PER_ENTRY * index)
        cert_db.commit()
        key_db.commit()
    modules_path = directory / nss_format.MODULES_FILE
    modules_path.write_text(_format_modules_file(final_directory), encoding="utf-8")


def _check_curve(key: SupportedPrivateKey) -> None:
    if isinstance(key, ec.EllipticCurvePrivateKey) and not isinstance(key.curve, ec.SECP256R1):
        raise UserError(
            f"a key on the curve {key.curve.name} cannot be written to an NSS database here",
            "use P-256 or RSA",
        )


def _create_database(path: Path, table: str) -> sqlite3.Connection:
    # Create the file here, because SQLite would make it readable by other users.
    os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600))
    connection = sqlite3.connect(path)
    columns = ", ".join(nss_format.COLUMNS)
    connection.execute(f"CREATE TABLE {table} (id PRIMARY KEY UNIQUE ON CONFLICT ABORT, {columns})")
    for name, attribute in nss_format.INDEXES.items():
        connection.execute(f"CREATE INDEX {name} ON {table} ({attribute.column})")
    return connection


def _insert_entry(
    cert_db: sqlite3.Connection,
    key_db: sqlite3.Connection,
    cipher: DatabaseCipher,
    entry: NewEntry,
    first_id: int,
) -> None:
    """Insert all objects of an entry, with consecutive IDs, and their signatures."""
    private_key = _private_key_object(entry.key)
    for attribute, plaintext in secret_attributes(entry.key).items():
        signature = cipher.sign(object_id=0, attribute=attribute, value=plaintext)
        _insert_signature(key_db, "key", first_id, attribute, signature)
        private_key[attribute] = cipher.encrypt(plaintext)
    _insert_object(key_db, nss_format.KEYS_TABLE, first_id, private_key)
    _sign_object(key_db, "key", first_id, private_key, cipher)

    public_objects = [_public_key_object(entry.key), _certificate_object(entry)]
    if entry.is_ca:
        public_objects.append(_trust_object(entry.certificate))
    for object_id, obj in enumerate(public_objects, start=first_id + 1):
        _insert_object(cert_db, nss_format.CERTIFICATES_TABLE, object_id, obj)
        _sign_object(key_db, "cert", object_id, obj, cipher)


def _insert_object(
    connection: sqlite3.Connection, table: str, object_id: int, obj: _Pkcs11Object
) -> None:
    columns = ", ".join(attribute.column for attribute in obj)
    placeholders = ", ".join("?" for _ in obj)
    # The table and column names are constants.
    statement = f"INSERT INTO {table} (id, {columns}) VALUES (?, {placeholders})"  # noqa: S608
    connection.execute(statement, (object_id, *obj.values()))


def _sign_object(
    key_db: sqlite3.Connection,
    database_name: str,
    object_id: int,
    obj: _Pkcs11Object,
    cipher: DatabaseCipher,
) -> None:
    """Store the signatures that an object needs. `database_name` is "key" or "cert".

    That is the database that holds the object. The signatures always go into the key database.
    """
    for attribute in sorted(_SIGNED_ATTRIBUTES & obj.keys()):
        signature = cipher.sign(object_id, attribute, obj[attribute])
        _insert_signature(key_db, database_name, object_id, attribute, signature)


def _insert_signature(
    key_db: sqlite3.Connection,
    database_name: str,
    object_id: int,
    attribute: Attribute,
    signature: bytes,
) -> None:
    name = f"sig_{database_name}_{object_id:08x}_{attribute:08x}"
    key_db.execute("INSERT INTO metaData (id, item1) VALUES (?, ?)", (name, signature))


def _private_key_object(key: SupportedPrivateKey) -> dict[Attribute, bytes]:
    """Return the attributes of a private key, except for the secret ones."""
    is_rsa = isinstance(key, rsa.RSAPrivateKey)
    return {
        **_key_attributes(ObjectClass.PRIVATE_KEY, key),
        Attribute.DECRYPT: pack_boolean(is_rsa),
        Attribute.UNWRAP: pack_boolean(is_rsa),
        Attribute.SIGN: _TRUE,
        Attribute.SIGN_RECOVER: pack_boolean(is_rsa),
        Attribute.SENSITIVE: _TRUE,
        Attribute.EXTRACTABLE: _TRUE,
        Attribute.NEVER_EXTRACTABLE: _FALSE,
        Attribute.ALWAYS_SENSITIVE: _TRUE,
        Attribute.PUBLIC_VALUE: _public_value(key),
    }


def secret_attributes(key: SupportedPrivateKey) -> dict[Attribute, bytes]:
    """Return the secret attributes of a private key, unencrypted."""
    if isinstance(key, ec.EllipticCurvePrivateKey):
        return {Attribute.VALUE: key.private_numbers().private_value.to_bytes(32, "big")}
    numbers = key.private_numbers()
    return {
        Attribute.PRIVATE_EXPONENT: pack_bignum(numbers.d),
        Attribute.PRIME_1: pack_bignum(numbers.p),
        Attribute.PRIME_2: pack_bignum(numbers.q),
        Attribute.EXPONENT_1: pack_bignum(numbers.dmp1),
        Attribute.EXPONENT_2: pack_bignum(numbers.dmq1),
        Attribute.COEFFICIENT: pack_bignum(numbers.iqmp),
    }


def _public_key_object(key: SupportedPrivateKey) -> dict[Attribute, bytes]:
    is_rsa = isinstance(key, rsa.RSAPrivateKey)
    obj = {
        **_key_attributes(ObjectClass.PUBLIC_KEY, key),
        Attribute.ENCRYPT: pack_boolean(is_rsa),
        Attribute.WRAP: pack_boolean(is_rsa),
        Attribute.VERIFY: _TRUE,
        Attribute.VERIFY_RECOVER: pack_boolean(is_rsa),
        Attribute.NEVER_EXTRACTABLE: _TRUE,
    }
    if not is_rsa:
        obj[Attribute.EC_POINT] = nss_format.encode(nss_format.OCTET_STRING, _public_value(key))
    return obj


def _key_attributes(object_class: ObjectClass, key: SupportedPrivateKey) -> dict[Attribute, bytes]:
    """Return the attributes that the public and the private key have in common."""
    attributes = {
        **_base_attributes(object_class),
        Attribute.LABEL: nss_format.EMPTY_ATTRIBUTE,
        Attribute.SUBJECT: nss_format.EMPTY_ATTRIBUTE,
        Attribute.ID: _key_id(key),
        Attribute.START_DATE: nss_format.EMPTY_ATTRIBUTE,
        Attribute.END_DATE: nss_format.EMPTY_ATTRIBUTE,
        Attribute.LOCAL: _FALSE,
    }
    if isinstance(key, rsa.RSAPrivateKey):
        numbers = key.public_key().public_numbers()
        attributes[Attribute.KEY_TYPE] = pack_integer(KeyType.RSA)
        attributes[Attribute.DERIVE] = _FALSE
        attributes[Attribute.MODULUS] = pack_bignum(numbers.n)
        attributes[Attribute.PUBLIC_EXPONENT] = pack_bignum(numbers.e)
    else:
        attributes[Attribute.KEY_TYPE] = pack_integer(KeyType.EC)
        attributes[Attribute.DERIVE] = _TRUE
        attributes[Attribute.EC_PARAMS] = _P256_OID
    return attributes


def _certificate_object(entry: NewEntry) -> dict[Attribute, bytes]:
    certificate = entry.certificate
    return {
        **_base_attributes(ObjectClass.CERTIFICATE),
        Attribute.LABEL: entry.nickname.encode(),
        Attribute.VALUE: x509_utils.certificate_der(certificate),
        Attribute.CERTIFICATE_TYPE: pack_integer(0),  # CKC_X_509
        Attribute.ISSUER: certificate.issuer.public_bytes(),
        Attribute.SERIAL_NUMBER: nss_format.encode_integer(certificate.serial_number),
        Attribute.SUBJECT: certificate.subject.public_bytes(),
        Attribute.ID: _key_id(entry.key),
    }


def _trust_object(certificate: x509.Certificate) -> dict[Attribute, bytes]:
    der = x509_utils.certificate_der(certificate)
    return {
        **_base_attributes(ObjectClass.TRUST),
        Attribute.LABEL: nss_format.EMPTY_ATTRIBUTE,
        Attribute.ISSUER: certificate.issuer.public_bytes(),
        Attribute.SERIAL_NUMBER: nss_format.encode_integer(certificate.serial_number),
        Attribute.TRUST_SERVER_AUTH: pack_integer(Trust.AUTHORITY),
        Attribute.TRUST_CLIENT_AUTH: pack_integer(Trust.AUTHORITY),
        Attribute.TRUST_CODE_SIGNING: pack_integer(Trust.MUST_VERIFY),
        Attribute.TRUST_EMAIL_PROTECTION: pack_integer(Trust.MUST_VERIFY),
        Attribute.TRUST_STEP_UP_APPROVED: _FALSE,
        Attribute.CERTIFICATE_SHA1: hashlib.sha1(der, usedforsecurity=False).digest(),
        Attribute.CERTIFICATE_MD5: hashlib.md5(der, usedforsecurity=False).digest(),
    }


def _base_attributes(object_class: ObjectClass) -> dict[Attribute, bytes]:
    return {
        Attribute.CLASS: pack_integer(object_class),
        Attribute.TOKEN: _TRUE,
        Attribute.PRIVATE: pack_boolean(object_class is ObjectClass.PRIVATE_KEY),
        Attribute.MODIFIABLE: _TRUE,
    }


def _key_id(key: SupportedPrivateKey) -> bytes:
    """Return the ID by which NSS links a certificate to its key."""
    return hashlib.sha1(_public_value(key), usedforsecurity=False).digest()


def _public_value(key: SupportedPrivateKey) -> bytes:
    """Return the modulus of an RSA key, or the public point of an elliptic curve key."""
    if isinstance(key, rsa.RSAPrivateKey):
        return pack_bignum(key.public_key().public_numbers().n)
    return key.public_key().public_bytes(
        serialization.Encoding.X962, serialization.PublicFormat.UncompressedPoint
    )


def _format_modules_file(nss_dir: Path) -> str:
    return (
        "library=\n"
        "name=NSS Internal PKCS #11 Module\n"
        f"parameters=configdir='{nss_dir}' certPrefix='' keyPrefix='' secmod='secmod.db' flags= "
        "updatedir='' updateCertPrefix='' updateKeyPrefix='' updateid='' "
        "updateTokenDescription='' \n"
        "NSS=Flags=internal,critical trustOrder=75 cipherOrder=100 "
        "slotParams=(1={slotFlags=[ECC,RSA,DSA,DH,RC2,RC4,DES,RANDOM,SHA1,"
        "MD5,MD2,SSL,TLS,AES,Camellia,SEED,SHA256,SHA512] askpw=any timeout=30})\n"
        "\n"
    )
