"""Encrypt the secrets that a group stores in etcd.

The *group key* is 32 random bytes, stored as base64 in `group.key` on every member. After it has
been replaced, the previous keys stay on the following lines of that file until all shared files in
etcd are encrypted with the new one.

An encrypted value is a 12-byte nonce, followed by the AES-256-GCM ciphertext and its 16-byte tag.
The etcd key is authenticated too. For a shared file it contains the name and version, so values
cannot be swapped.

Functions that access the key file raise `UserError` if they cannot, and `ValueError` if a key that
they parse is corrupt.

The arbitrator's main process never imports this module, because `cryptography` takes 10 MB.
"""

from __future__ import annotations

import secrets
from base64 import b64decode, b64encode
from pathlib import Path

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from thirdvote.certificates import files

KEY_BYTES = 32
NONCE_BYTES = 12

KEY_LABEL = "key of the group"

# For a key that is missing, or that the group has replaced.
FETCH_KEY_HINT = (
    "to get it, run here what this prints on the leader: thirdvote enroll arbitrator  # there"
)

_DOMAIN_SEPARATOR = b"thirdvote shared file 1\n"


class DecryptionError(Exception):
    """The value is corrupt, or was encrypted with another key."""


class GroupCipher:
    """Encrypts and decrypts values, binding each one to `name`, its key in etcd."""

    def __init__(self, key: bytes) -> None:
        self._cipher = AESGCM(key)

    def encrypt(self, name: bytes, plaintext: bytes) -> bytes:
        nonce = secrets.token_bytes(NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, plaintext, _DOMAIN_SEPARATOR + name)

    def decrypt(self, name: bytes, ciphertext: bytes) -> bytes:
        """Return the plaintext, or raise `DecryptionError`."""
        try:
            return self._cipher.decrypt(
                ciphertext[:NONCE_BYTES], ciphertext[NONCE_BYTES:], _DOMAIN_SEPARATOR + name
            )
        except (InvalidTag, ValueError):
            raise DecryptionError from None


def load_cipher(path: Path) -> GroupCipher:
    """Return the cipher for the current key in a key file."""
    return GroupCipher(decode_key(files.read_text(path, KEY_LABEL)))


def load_previous_ciphers(path: Path) -> list[GroupCipher]:
    """Return ciphers for the previous keys, which values in etcd may still be encrypted with."""
    return [GroupCipher(decode_key(line)) for line in files.read_text(path, KEY_LABEL).split()[1:]]


def drop_previous_keys(path: Path) -> None:
    """Remove all but the current key from a key file."""
    write(path, decode_key(files.read_text(path, KEY_LABEL)))


def rotated_key_file(path: Path) -> bytes:
    """Return the contents of the key file with a new key in front, without writing them."""
    return f"{encode_key(generate_key())}\n{files.read_text(path, KEY_LABEL)}".encode()


def write(path: Path, key: bytes) -> None:
    """Replace the key file with one that holds only `key`."""
    files.write(path, f"{encode_key(key)}\n".encode(), files.KEY_MODE, KEY_LABEL)


def generate_key() -> bytes:
    """Generate a random group key."""
    return secrets.token_bytes(KEY_BYTES)


def encode_key(key: bytes) -> str:
    """Return a key as base64."""
    return b64encode(key).decode()


def decode_key(text: str) -> bytes:
    """Decode the first key in the text of a key file, or raise `ValueError`."""
    key = b64decode((text.split() or [""])[0], validate=True)
    if len(key) != KEY_BYTES:
        raise ValueError(f"it has {len(key)} bytes, not {KEY_BYTES}")
    return key
