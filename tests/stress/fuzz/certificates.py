"""Fuzz certificate requests, cluster names and the stock server's NSS database.

The first byte of an input selects its kind. The invariants are:

- An accepted request is signed by its own key, and yields a certificate for that cluster only.
- A rejected request or name produces a readable error with a hint.
- A corrupt database is reported as a user error.
"""

import sqlite3
import tempfile
from contextlib import closing, suppress
from functools import cache
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from tests.stress.fuzz.engine import Target
from tests.stress.fuzz.error_checks import check_error
from tests.stress.fuzz.mutate import mutate
from tests.support.samples.certificate_requests import NOW, make_x509_name
from thirdvote.certificates import nss_format, nss_read, nss_write, signing
from thirdvote.certificates.signing import InvalidCsrError
from thirdvote.core.portable.quorum_device import AUTHORITY_NAME, SERVER_NAME
from thirdvote.errors import UserError

NAME = "office"
REQUEST, SECRET, DATABASE, CLUSTER_NAME = range(4)


def run(data):
    """Check one input according to its kind."""
    kind, payload = (data[0] % 4, data[1:]) if data else (REQUEST, b"")
    if kind == REQUEST:
        _check_request(payload)
    elif kind == SECRET:
        _check_secret(payload)
    elif kind == DATABASE:
        _check_database(payload)
    else:
        _check_name(payload.decode("utf-8", "surrogateescape"))


def _check_request(data):
    try:
        parsed = signing.parse_request(data)
    except InvalidCsrError:
        return
    try:
        assert signing.validate_request(data, NAME) == parsed
    except InvalidCsrError as error:
        check_error(error)
        return
    assert parsed.is_signature_valid
    certificate = _sign(parsed, NAME)
    assert certificate.subject == make_x509_name(NAME)
    assert certificate.public_key() == parsed.public_key()
    assert not certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca


def _sign(parsed, name):
    return signing.sign_cluster_certificate(
        signing.extract_public_key(parsed), name, _authority()[1], NOW
    )


def _check_name(name):
    """Assert that an accepted name is the entire subject of its certificate."""
    try:
        signing.check_name(name)
    except InvalidCsrError as error:
        check_error(error)
        return
    certificate = signing.sign_cluster_certificate(
        _authority()[0].public_key(), name, _authority()[1], NOW
    )
    reloaded = x509.load_der_x509_certificate(certificate.public_bytes(serialization.Encoding.DER))
    assert [attribute.value for attribute in reloaded.subject] == [name]


@cache
def _authority():
    key = signing.new_key()
    return key, signing.new_authority(key, NOW)


SALT = b"s" * nss_format.SALT_BYTES


def _check_secret(data):
    with suppress(nss_format.NssFormatError):
        assert nss_format.DatabaseCipher(SALT).decrypt(data) is not None


@cache
def _database_directory():
    """Return a temporary directory with an NSS database that thirdvote wrote."""
    directory = tempfile.TemporaryDirectory(prefix="thirdvote-fuzz-")
    key, authority = _authority()
    nss_write.write(
        Path(directory.name),
        [nss_write.NewEntry("QNet CA", authority.certificate, key, is_ca=True)],
        Path(directory.name),
    )
    return directory


def _check_database(data):
    """Read the database with one column overwritten. The first two bytes select the column."""
    directory = Path(_database_directory().name)
    in_keys = bool(data[:1] and data[0] & 1)
    column = tuple(nss_format.Attribute)[
        (data[1] if len(data) > 1 else 0) % len(nss_format.Attribute)
    ]
    path = directory / (nss_format.KEYS_FILE if in_keys else nss_format.CERTIFICATES_FILE)
    table = nss_format.KEYS_TABLE if in_keys else nss_format.CERTIFICATES_TABLE
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("PRAGMA journal_mode = MEMORY")
        connection.execute("PRAGMA synchronous = OFF")
        existing = {name for _, name, *_ in connection.execute(f"PRAGMA table_info({table})")}
        if column.column not in existing:
            # Only newer databases have this column.
            connection.execute(f"ALTER TABLE {table} ADD COLUMN {column.column}")
        original_rows = connection.execute(f"SELECT id, {column.column} FROM {table}").fetchall()
        connection.execute(f"UPDATE {table} SET {column.column} = ?", (data[2:],))
        try:
            with suppress(UserError):
                nss_read.read(directory)
        finally:
            connection.executemany(
                f"UPDATE {table} SET {column.column} = ? WHERE id = ?",
                [(value, row_id) for row_id, value in original_rows],
            )


def seeds():
    """Return sample names, and a short value for each database column.

    Real certificate requests are in the corpus instead, because generating one is not
    deterministic.
    """
    selectors = [
        (in_keys, column) for in_keys in (0, 1) for column in range(len(nss_format.Attribute))
    ]
    names = (
        NAME,
        "é" * 32,
        SERVER_NAME.lower(),
        f"{AUTHORITY_NAME} 2",
        "*.office",
        "a" * 64,
    )
    return [
        *(bytes((DATABASE, *selector)) + b"\x05\0" for selector in selectors),
        *(bytes((CLUSTER_NAME,)) + name.encode() for name in names),
    ]


def mutator(rng, data, others):
    """Mutate an input but not its kind, splicing only with inputs of the same kind."""
    # A corrupt length on its own rarely gets past the parser's first check.
    same_kind = [other[1:] for other in others if other[:1] == data[:1]]
    return data[:1] + mutate(rng, data[1:], same_kind or [data])


TARGET = Target(run, seeds, mutator)
