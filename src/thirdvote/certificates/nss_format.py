"""The on-disk format of the certificate databases of NSS, the TLS library that Corosync uses.

A database consists of PKCS #11 objects in two SQLite files, cert9.db and key4.db. NSS encrypts and
signs individual attributes with keys that it derives from the database's password.

Each file has a table with one row per object and one column per attribute. cert9.db holds the
certificates, their public keys, and *trust objects*, which say what a certificate is trusted for.
key4.db holds the private keys. Its second table, metaData, holds the database's salt, the password
check and the signatures of attributes.

The scheme is PKCS #5 v2 (RFC 8018): PBES2 with PBKDF2, HMAC-SHA-256 and AES-256-CBC for encryption,
and PBMAC1 for signatures. NSS adds two quirks. The input to PBKDF2 is not the password itself, but
a hash of the database's salt and the password. And the initialization vector is the whole DER
encoding of a 14-byte octet string, including its header.

Databases from NSS versions before 3.49 use the PKCS #12 scheme with triple DES instead.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.padding import PKCS7

from thirdvote.certificates.x509_utils import TripleDES

CERTIFICATES_FILE = "cert9.db"
KEYS_FILE = "key4.db"
MODULES_FILE = "pkcs11.txt"
CERTIFICATES_TABLE = "nssPublic"
KEYS_TABLE = "nssPrivate"

# Older versions of NSS used this Berkeley DB file.
OLD_CERTIFICATES_FILE = "cert8.db"

# The stored form of an empty attribute. NULL means that the attribute is missing.
EMPTY_ATTRIBUTE = bytes.fromhex("a5005a")

# The length of the database's salt selects the password hash. The short salt means SHA-1, which
# every NSS version reads. The long one means SHA-384, which NSS uses since version 3.118.
SALT_BYTES = 20
LONG_SALT_BYTES = 48

# NSS stores this text encrypted, and checks a password by decrypting it.
PASSWORD_CHECK_TEXT = b"password-check"

# NSS uses a single iteration for an empty password, since there is nothing to guess.
ITERATIONS_WITHOUT_PASSWORD = 1

# NSS uses 10,000. A far larger count means a corrupt file, and would delay startup for hours.
MAX_ITERATIONS = 10_000_000

# DER tags.
INTEGER = 0x02
OCTET_STRING = 0x04
OBJECT_IDENTIFIER = 0x06
SEQUENCE = 0x30

# The encoded object identifiers of algorithms.
PBKDF2 = bytes.fromhex("2a864886f70d01050c")
PBES2 = bytes.fromhex("2a864886f70d01050d")
PBMAC1 = bytes.fromhex("2a864886f70d01050e")
HMAC_SHA256 = bytes.fromhex("2a864886f70d0209")
AES256_CBC = bytes.fromhex("60864801650304012a")
PKCS12_SHA1_TRIPLE_DES = bytes.fromhex("2a864886f70d010c050103")

_AES_KEY_BYTES = 32
_STORED_IV_BYTES = 14
_IV_HEADER = bytes((OCTET_STRING, _STORED_IV_BYTES))

# If a DER length byte has this bit set, its other bits count the bytes of the actual length.
_LONG_LENGTH_FLAG = 0x80

# The header of a DER value starts with a tag byte and a length byte.
_MIN_HEADER_BYTES = 2


class NssFormatError(ValueError):
    """The data is not in the format that NSS writes, or the password is wrong."""


class Attribute(IntEnum):
    """Attributes of PKCS #11 objects."""

    CLASS = 0x0
    TOKEN = 0x1
    PRIVATE = 0x2
    LABEL = 0x3
    VALUE = 0x11
    CERTIFICATE_TYPE = 0x80
    ISSUER = 0x81
    SERIAL_NUMBER = 0x82
    KEY_TYPE = 0x100
    SUBJECT = 0x101
    ID = 0x102
    SENSITIVE = 0x103
    ENCRYPT = 0x104
    DECRYPT = 0x105
    WRAP = 0x106
    UNWRAP = 0x107
    SIGN = 0x108
    SIGN_RECOVER = 0x109
    VERIFY = 0x10A
    VERIFY_RECOVER = 0x10B
    DERIVE = 0x10C
    START_DATE = 0x110
    END_DATE = 0x111
    MODULUS = 0x120
    PUBLIC_EXPONENT = 0x122
    PRIVATE_EXPONENT = 0x123
    PRIME_1 = 0x124
    PRIME_2 = 0x125
    EXPONENT_1 = 0x126
    EXPONENT_2 = 0x127
    COEFFICIENT = 0x128
    EXTRACTABLE = 0x162
    LOCAL = 0x163
    NEVER_EXTRACTABLE = 0x164
    ALWAYS_SENSITIVE = 0x165
    MODIFIABLE = 0x170
    EC_PARAMS = 0x180
    EC_POINT = 0x181
    STANDARD_TRUST_CLIENT_AUTH = 0x62D
    TRUST_SERVER_AUTH = 0xCE536358
    TRUST_CLIENT_AUTH = 0xCE536359
    TRUST_CODE_SIGNING = 0xCE53635A
    TRUST_EMAIL_PROTECTION = 0xCE53635B
    TRUST_STEP_UP_APPROVED = 0xCE536360
    CERTIFICATE_SHA1 = 0xCE5363B4
    CERTIFICATE_MD5 = 0xCE5363B5
    PUBLIC_VALUE = 0xD5A0DB00

    @property
    def column(self) -> str:
        """The name of the SQLite column that stores this attribute."""
        return f"a{self.value:x}"


class ObjectClass(IntEnum):
    """The values of `Attribute.CLASS`."""

    CERTIFICATE = 1
    PUBLIC_KEY = 2
    PRIVATE_KEY = 3
    # From PKCS #11 3.2. NSS writes this class since version 3.115, and falls back to `TRUST` for
    # certificates that have no such object.
    STANDARD_TRUST = 0xB
    TRUST = 0xCE534353


class KeyType(IntEnum):
    """The values of `Attribute.KEY_TYPE`."""

    RSA = 0
    EC = 3


class Trust(IntEnum):
    """The trust levels in a trust object."""

    # The equivalent of `AUTHORITY` in an object of class `STANDARD_TRUST`.
    STANDARD_AUTHORITY = 2
    # Certificates that this one has signed are trusted.
    AUTHORITY = 0xCE534352
    MUST_VERIFY = 0xCE534353


# NSS requires a column for each of these attributes, given by their numbers in hexadecimal. Newer
# versions add their own on opening.
_REQUIRED_ATTRIBUTES = """
0 1 2 3 10 11 12 80 81 82 83 84 85 86 87 88 89 8a 8b 90 100 101 102 103 104 105 106 107 108 109 10a
10b 10c 110 111 120 121 122 123 124 125 126 127 128 129 130 131 132 133 134 160 161 162 163 164 165
166 170 180 181 200 201 202 210 300 301 302 400 401 402 403 404 405 406 480 481 482 500 501 502 503
40000211 40000212 80000001 ce534351 ce534352 ce534353 ce534354 ce534355 ce534356 ce534357 ce534358
ce534364 ce534365 ce534366 ce534367 ce534368 ce534369 ce534373 ce534374 ce536351 ce536352 ce536353
ce536354 ce536355 ce536356 ce536357 ce536358 ce536359 ce53635a ce53635b ce53635c ce53635d ce53635e
ce53635f ce536360 ce5363b4 ce5363b5 d5a0db00
"""
COLUMNS = tuple(f"a{number}" for number in _REQUIRED_ATTRIBUTES.split())

INDEXES = {
    "issuer": Attribute.ISSUER,
    "subject": Attribute.SUBJECT,
    "label": Attribute.LABEL,
    "ckaid": Attribute.ID,
}


class _DerValue(NamedTuple):
    tag: int
    content: bytes


def pack_integer(value: int) -> bytes:
    """Return the stored form of an integer attribute."""
    return value.to_bytes(4, "big")


def pack_bignum(value: int) -> bytes:
    """Return an integer as big-endian bytes without leading zeros."""
    return value.to_bytes((value.bit_length() + 7) // 8, "big")


def pack_boolean(value: bool) -> bytes:
    """Return the stored form of a boolean attribute."""
    return bytes((value,))


def encode(tag: int, *parts: bytes) -> bytes:
    """Encode a DER value whose content is the concatenation of `parts`."""
    content = b"".join(parts)
    if len(content) < _LONG_LENGTH_FLAG:
        return bytes((tag, len(content))) + content
    length = pack_bignum(len(content))
    return bytes((tag, _LONG_LENGTH_FLAG | len(length))) + length + content


def encode_integer(value: int) -> bytes:
    """Encode a non-negative integer as DER."""
    # DER integers are signed, so leave space for a sign bit of 0.
    byte_count = value.bit_length() // 8 + 1
    return encode(INTEGER, value.to_bytes(byte_count, "big"))


def _encode_algorithm(identifier: bytes, *parameters: bytes) -> bytes:
    """Encode an AlgorithmIdentifier. The parameters are already encoded."""
    return encode(SEQUENCE, encode(OBJECT_IDENTIFIER, identifier), *parameters)


def decode(data: bytes, tag: int) -> bytes:
    """Return the content of a single DER value with the given tag, or raise `NssFormatError`."""
    values = _split_values(data)
    actual_tag, content = values[0]
    if actual_tag != tag or len(values) > 1:
        raise NssFormatError(f"tag {actual_tag:#x} instead of {tag:#x}")
    return content


def decode_sequence(data: bytes, *tags: int) -> list[bytes]:
    """Return the contents of the first members of a DER sequence, one for each tag.

    Raises:
        NssFormatError: If the members do not have those tags.
    """
    return _decode_members(decode(data, SEQUENCE), *tags)


def _decode_members(sequence_content: bytes, *tags: int) -> list[bytes]:
    """Like `decode_sequence`, for a sequence whose header has already been removed."""
    members = _split_values(sequence_content)[: len(tags)]
    if [member.tag for member in members] != list(tags):
        raise NssFormatError("a sequence of other members")
    return [member.content for member in members]


def _split_values(data: bytes) -> list[_DerValue]:
    """Split one or more concatenated DER values."""
    values = []
    while data:
        if len(data) < _MIN_HEADER_BYTES:
            raise NssFormatError("cut off")
        tag, length = data[:_MIN_HEADER_BYTES]
        start = _MIN_HEADER_BYTES
        if length & _LONG_LENGTH_FLAG:
            length_byte_count = length & ~_LONG_LENGTH_FLAG
            start += length_byte_count
            length = int.from_bytes(data[_MIN_HEADER_BYTES:start], "big")
        end = start + length
        if end > len(data):
            raise NssFormatError("cut off")
        values.append(_DerValue(tag, data[start:end]))
        data = data[end:]
    if not values:
        raise NssFormatError("empty")
    return values


@dataclass(frozen=True)
class DatabaseCipher:
    """Encrypts, decrypts and signs attributes, given a database's salt and password."""

    salt: bytes
    password: bytes = b""

    def encrypt(self, plaintext: bytes) -> bytes:
        """Encrypt an attribute. The result includes the parameters that `decrypt` needs.

        It is this DER structure, in which each pair of brackets is a sequence:

            [[PBES2, [key_derivation, scheme]], ciphertext]
            key_derivation = [PBKDF2, [salt, iterations, key length, [HMAC_SHA256]]]
            scheme = [AES256_CBC, IV]
        """
        key_derivation, key = self._derive_fresh_key()
        stored_iv = secrets.token_bytes(_STORED_IV_BYTES)
        padder = PKCS7(algorithms.AES.block_size).padder()
        padded = padder.update(plaintext) + padder.finalize()
        encryptor = Cipher(algorithms.AES(key), modes.CBC(_IV_HEADER + stored_iv)).encryptor()
        ciphertext = encryptor.update(padded) + encryptor.finalize()

        scheme = _encode_algorithm(AES256_CBC, encode(OCTET_STRING, stored_iv))
        algorithm = _encode_algorithm(PBES2, encode(SEQUENCE, key_derivation, scheme))
        return encode(SEQUENCE, algorithm, encode(OCTET_STRING, ciphertext))

    def decrypt(self, encrypted: bytes) -> bytes:
        """Decrypt an attribute. Raise `NssFormatError` for corrupt data or a wrong password."""
        algorithm, ciphertext = decode_sequence(encrypted, SEQUENCE, OCTET_STRING)
        identifier, parameters = _decode_members(algorithm, OBJECT_IDENTIFIER, SEQUENCE)
        if identifier == PBES2:
            return self._decrypt_aes(parameters, ciphertext)
        if identifier == PKCS12_SHA1_TRIPLE_DES:
            return self._decrypt_triple_des(parameters, ciphertext)
        raise NssFormatError(f"encrypted by an unknown scheme {identifier.hex()}")

    def sign(self, object_id: int, attribute: int, value: bytes) -> bytes:
        """Sign an attribute's value together with its type and the ID of its object.

        Pass an `object_id` of 0 for secret attributes, because NSS encrypts those first.
        """
        key_derivation, key = self._derive_fresh_key()
        message = object_id.to_bytes(4, "big") + attribute.to_bytes(4, "big") + value
        digest = hmac.digest(key, message, "sha256")
        parameters = encode(SEQUENCE, key_derivation, _encode_algorithm(HMAC_SHA256))
        return encode(SEQUENCE, _encode_algorithm(PBMAC1, parameters), encode(OCTET_STRING, digest))

    def _derive_fresh_key(self) -> tuple[bytes, bytes]:
        """Derive a key with a new salt. Return the encoded derivation parameters and the key."""
        salt = secrets.token_bytes(32)
        parameters = encode(
            SEQUENCE,
            encode(OCTET_STRING, salt),
            encode_integer(ITERATIONS_WITHOUT_PASSWORD),
            encode_integer(_AES_KEY_BYTES),
            _encode_algorithm(HMAC_SHA256),
        )
        key = self._derive_key(salt, ITERATIONS_WITHOUT_PASSWORD)
        return _encode_algorithm(PBKDF2, parameters), key

    def _derive_key(self, salt: bytes, iterations: int) -> bytes:
        return hashlib.pbkdf2_hmac(
            "sha256", self._hash_password(), salt, iterations, _AES_KEY_BYTES
        )

    def _hash_password(self) -> bytes:
        if len(self.salt) == LONG_SALT_BYTES:
            return hashlib.sha384(self.salt + self.password).digest()
        return hashlib.sha1(self.salt + self.password, usedforsecurity=False).digest()

    def _decrypt_aes(self, parameters: bytes, ciphertext: bytes) -> bytes:
        key_derivation, scheme = _decode_members(parameters, SEQUENCE, SEQUENCE)
        kdf_id, kdf_parameters = _decode_members(key_derivation, OBJECT_IDENTIFIER, SEQUENCE)
        salt, encoded_iterations, _key_length, prf = _decode_members(
            kdf_parameters, OCTET_STRING, INTEGER, INTEGER, SEQUENCE
        )
        (prf_id,) = _decode_members(prf, OBJECT_IDENTIFIER)
        cipher_id, iv = _decode_members(scheme, OBJECT_IDENTIFIER, OCTET_STRING)
        if (kdf_id, prf_id, cipher_id) != (PBKDF2, HMAC_SHA256, AES256_CBC):
            raise NssFormatError("encrypted by an unknown cipher")

        iterations = int.from_bytes(encoded_iterations, "big")
        if not 0 < iterations <= MAX_ITERATIONS:
            raise NssFormatError(f"{iterations} iterations")
        key = self._derive_key(salt, iterations)
        if len(iv) == _STORED_IV_BYTES:
            iv = _IV_HEADER + iv
        return _decrypt_cbc(algorithms.AES(key), iv, ciphertext)

    def _decrypt_triple_des(self, parameters: bytes, ciphertext: bytes) -> bytes:
        """Decrypt with NSS's variant of PKCS #12, which ignores the iteration count."""
        salt, _iterations = _decode_members(parameters, OCTET_STRING, INTEGER)
        hmac_key = hashlib.sha1(self._hash_password() + salt, usedforsecurity=False).digest()
        padded_salt = salt.ljust(20, b"\0")
        first_block = hmac.digest(hmac_key, padded_salt + salt, "sha1")
        chain_value = hmac.digest(hmac_key, padded_salt, "sha1")
        second_block = hmac.digest(hmac_key, chain_value + salt, "sha1")

        # The two SHA-1 blocks give 40 bytes: the key comes from the start, and the IV from the end.
        key_material = first_block + second_block
        key = key_material[:24]
        iv = key_material[-8:]
        return _decrypt_cbc(TripleDES(key), iv, ciphertext)


def _decrypt_cbc(algorithm: algorithms.AES | TripleDES, iv: bytes, ciphertext: bytes) -> bytes:
    try:
        decryptor = Cipher(algorithm, modes.CBC(iv)).decryptor()
        padded = decryptor.update(ciphertext) + decryptor.finalize()
        unpadder = PKCS7(algorithm.block_size).unpadder()
        return unpadder.update(padded) + unpadder.finalize()
    except ValueError:
        raise NssFormatError("the password is wrong, or the data is damaged") from None
