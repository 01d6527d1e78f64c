"""Tests for reading and writing NSS databases, some of them against NSS's own tools.

NSS names each SQL column after a PKCS #11 attribute: "a" and its type in hexadecimal. For example,
`a0` is CKA_CLASS, `a11` is CKA_VALUE, and `a81` and `a82` are the issuer and the serial number.
"""

import hashlib
import hmac
import shutil
import sqlite3
import stat
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.ciphers import Cipher, modes
from cryptography.hazmat.primitives.padding import PKCS7
from cryptography.hazmat.primitives.serialization import pkcs12
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.hypothesis_examples import scale_examples
from tests.support.samples.certificate_requests import (
    NOW,
    certutil,
    create_nss_database,
    make_x509_name,
    needs_nss_tools,
    rsa_key,
)
from thirdvote.certificates import nss_format, nss_read, nss_write, signing, x509_utils
from thirdvote.certificates.nss_format import (
    OBJECT_IDENTIFIER,
    OCTET_STRING,
    SEQUENCE,
    DatabaseCipher,
    NssFormatError,
    encode,
)
from thirdvote.certificates.x509_utils import SupportedPrivateKey, TripleDES
from thirdvote.errors import UserError

# The salt and password check of a database created by certutil of NSS 3.87.
WRITTEN_BY_NSS = (
    bytes.fromhex("b4e33d9754fd9b4e76c73911dbce645d87d3639b"),
    bytes.fromhex(
        "308181306d06092a864886f70d01050d3060304106092a864886f70d01050c30"
        "340420775f1d2ee2ee00d4439686fbc97cfd95a6a5c48cb2b7eb0481abfacf"
        "4592f7a9020101020120300a06082a864886f70d0209301b0609608648016503"
        "04012a040e619bd75f2d40b4ce3be1e221a54b04102bb8deb696cc5fdfcea1"
        "cfce714f1069"
    ),
)


# The same from NSS 3.118 with the password `secret`. It uses a longer salt and SHA-384.
WRITTEN_BY_NSS_3_118 = (
    bytes.fromhex(
        "f0ed0a59daf02d04072eb86b03e9fa53baa12d233f8e6997b2f43527bc520664"
        "90e729821390113e0182dd14b78dadcb"
    ),
    bytes.fromhex(
        "308182306e06092a864886f70d01050d3061304206092a864886f70d01050c30"
        "350420965e3f41a9e7b9b96d70874b56526289578e8c5308df4f0f563a3b07"
        "da2d2a9602022710020120300a06082a864886f70d0209301b06096086480165"
        "0304012a040eb6ccc399ed686ce4f418eac2f9f0041098b8d7a672c75b678f"
        "446a549fa38e49"
    ),
)


def _with_huge_iteration_count(check):
    """Return the password check with 2**31 iterations and valid DER lengths."""
    algorithm, cipher = nss_format.decode_sequence(check, SEQUENCE, OCTET_STRING)
    identifier, parameters = nss_format.decode_sequence(
        encode(SEQUENCE, algorithm), OBJECT_IDENTIFIER, SEQUENCE
    )
    derivation, scheme = nss_format.decode_sequence(
        encode(SEQUENCE, parameters), SEQUENCE, SEQUENCE
    )
    # Replace INTEGER 1 (the iterations), which precedes INTEGER 32 (the key length).
    grown = derivation.replace(
        bytes.fromhex("020101020120"), nss_format.encode_integer(1 << 31) + bytes.fromhex("020120")
    )
    start = grown.index(b"\x30")
    inner = encode(SEQUENCE, grown[start + 2 :])
    derivation = encode(SEQUENCE, grown[:start], inner)
    parameters = encode(SEQUENCE, derivation, encode(SEQUENCE, scheme))
    algorithm = encode(SEQUENCE, encode(OBJECT_IDENTIFIER, identifier), parameters)
    return encode(SEQUENCE, algorithm, encode(OCTET_STRING, cipher))


@pytest.fixture(scope="module")
def certutil_database(tmp_path_factory):
    directory = tmp_path_factory.mktemp("nss")
    return create_nss_database(directory / "db", directory / "noise")


@pytest.fixture
def own_database(tmp_path):
    """A database that thirdvote has written."""
    return _write_database(tmp_path)


def _write_database(directory):
    key = signing.new_key()
    authority_key = signing.new_key()
    authority = signing.new_authority(authority_key, NOW)
    server = signing.sign_server_certificate(key.public_key(), authority, NOW)
    entries = [
        nss_write.NewEntry("QNet CA", authority.certificate, authority_key, is_ca=True),
        nss_write.NewEntry("QNetd Cert", server, key, is_ca=False),
    ]
    nss_write.write(directory, entries, directory)
    return directory


def _entries_by_nickname(database):
    return {entry.nickname: entry for entry in database.entries}


def _encrypt_as_before_3_49(secret, plain):
    """Replace `DatabaseCipher.encrypt` with the Triple DES scheme of NSS before 3.49."""
    salt = bytes(range(20))
    inner = hashlib.sha1(hashlib.sha1(secret.salt + secret.password).digest() + salt).digest()
    key_material = hmac.digest(inner, salt + salt, "sha1") + hmac.digest(
        inner, hmac.digest(inner, salt, "sha1") + salt, "sha1"
    )
    padder = PKCS7(64).padder()
    encryptor = Cipher(TripleDES(key_material[:24]), modes.CBC(key_material[-8:])).encryptor()
    cipher = encryptor.update(padder.update(plain) + padder.finalize())
    parameters = encode(SEQUENCE, encode(OCTET_STRING, salt), nss_format.encode_integer(1))
    algorithm = encode(
        SEQUENCE, encode(OBJECT_IDENTIFIER, bytes.fromhex("2a864886f70d010c050103")), parameters
    )
    return encode(SEQUENCE, algorithm, encode(OCTET_STRING, cipher))


@pytest.fixture
def triple_des_database(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(nss_format.DatabaseCipher, "encrypt", _encrypt_as_before_3_49)
        return _write_database(tmp_path)


@pytest.fixture(params=["curve", "rsa"])
def directory(request, tmp_path):
    """Write a database whose two keys are both EC or both RSA."""
    is_curve = request.param == "curve"
    key, authority_key = (
        (signing.new_key(), signing.new_key()) if is_curve else (rsa_key(), rsa_key(3_072))
    )
    authority = signing.new_authority(authority_key, NOW)
    entries = [
        nss_write.NewEntry("QNet CA", authority.certificate, authority_key, is_ca=True),
        nss_write.NewEntry(
            "QNetd Cert",
            signing.sign_server_certificate(key.public_key(), authority, NOW),
            key,
            is_ca=False,
        ),
    ]
    nss_write.write(tmp_path, entries, Path("/later"))
    return tmp_path


def test_password_check_of_old_and_new_nss_decrypts():
    salt, check = WRITTEN_BY_NSS
    assert DatabaseCipher(salt).decrypt(check) == nss_format.PASSWORD_CHECK_TEXT
    salt, check = WRITTEN_BY_NSS_3_118
    assert DatabaseCipher(salt, b"secret").decrypt(check) == nss_format.PASSWORD_CHECK_TEXT


@settings(max_examples=scale_examples(300))
@given(st.data())
def test_changed_byte_raises_only_format_error(data):
    salt, check = WRITTEN_BY_NSS
    damaged = bytearray(check)
    damaged[data.draw(st.integers(0, len(check) - 1))] ^= data.draw(st.integers(1, 255))
    try:
        DatabaseCipher(salt).decrypt(bytes(damaged))
    except NssFormatError as error:
        assert str(error)  # noqa: PT017  # success is fine too; other errors are not


def test_iterations_are_bounded():
    salt, check = WRITTEN_BY_NSS
    with pytest.raises(NssFormatError, match="2147483648 iterations"):
        DatabaseCipher(salt).decrypt(_with_huge_iteration_count(check))


@pytest.mark.slow
@needs_nss_tools
def test_database_created_by_nss_is_read(certutil_database):
    database = nss_read.read(certutil_database)
    entries = _entries_by_nickname(database)
    assert entries.keys() == {"QNet CA", "QNetd Cert"}

    for name, subject, trusted in (
        ("QNet CA", "QNet CA", True),
        ("QNetd Cert", "Qnetd Server", False),
    ):
        entry = entries[name]
        assert entry.certificate.subject == make_x509_name(subject)
        assert entry.trusted_for_clients == trusted
        assert isinstance(database.keys[entry.key_id], rsa.RSAPrivateKey)
        assert x509_utils.is_key_pair(entry.certificate, database.keys[entry.key_id])


@pytest.mark.parametrize(
    ("standard", "nss_specific", "trusted"),
    [
        pytest.param("00000002", None, True, id="anchor"),
        pytest.param("00000004", None, False, id="must verify"),
        pytest.param("00000004", "ce534352", False, id="must verify, NSS trusts"),
        pytest.param("00000002", "ce534353", True, id="anchor, NSS must verify"),
    ],
)
def test_standard_trust_object_takes_precedence(own_database, standard, nss_specific, trusted):
    """A standard PKCS #11 trust object (class 0xb) overrides NSS's own (class 0xce534353)."""
    with closing(sqlite3.connect(own_database / "cert9.db")) as connection:
        connection.execute("ALTER TABLE nssPublic ADD COLUMN a62d")
        copied = "SELECT id + 1000, x'0000000b', a81, a82, ? FROM nssPublic WHERE a0 = x'ce534353'"
        connection.execute(
            f"INSERT INTO nssPublic (id, a0, a81, a82, a62d) {copied}", (bytes.fromhex(standard),)
        )
        if nss_specific is None:
            connection.execute("DELETE FROM nssPublic WHERE a0 = x'ce534353'")
        else:
            connection.execute(
                "UPDATE nssPublic SET ace536359 = ? WHERE a0 = x'ce534353'",
                (bytes.fromhex(nss_specific),),
            )
        connection.commit()
    entries = _entries_by_nickname(nss_read.read(own_database))

    assert entries["QNet CA"].trusted_for_clients == trusted
    assert entries["QNetd Cert"].trusted_for_clients is False


@pytest.mark.slow
@needs_nss_tools
def test_password_is_read_from_its_file(certutil_database, tmp_path):
    directory = shutil.copytree(certutil_database, tmp_path / "db")
    (tmp_path / "old").write_text("\n")
    (directory / "pwdfile.txt").write_text("correct horse\n")
    certutil(
        "-W", "-d", f"sql:{directory}", "-f", tmp_path / "old", "-@", directory / "pwdfile.txt"
    )
    assert len(nss_read.read(directory).keys) == 2

    (directory / "pwdfile.txt").write_text("wrong\n")
    with pytest.raises(UserError, match=r"the password of .* is not the one in") as caught:
        nss_read.read(directory)
    assert "certutil -W" in str(caught.value.hint)


def test_empty_password_needs_no_password_file(own_database):
    """Debian lets the server's user read only the two database files."""
    (own_database / "pwdfile.txt").mkdir()  # cannot be read, not even by root
    assert len(nss_read.read(own_database).keys) == 2


def test_path_can_have_any_characters(tmp_path):
    directory = tmp_path / "a b?mode=rw#c%41"
    directory.mkdir()
    assert len(nss_read.read(_write_database(directory)).entries) == 2
    assert list(tmp_path.iterdir()) == [directory]


@pytest.mark.slow
@needs_nss_tools
@pytest.mark.parametrize("password", ["", "secret"])
def test_printed_command_converts_an_old_database(tmp_path, password):
    directory = tmp_path / "old one"
    directory.mkdir()
    (directory / "pwdfile.txt").write_text(password and f"{password}\n")
    (tmp_path / "noise").write_bytes(b"0123456789abcdef" * 4)
    database_args = ("-d", f"dbm:{directory}", "-f", directory / "pwdfile.txt")
    subprocess.run(
        ["certutil", "-N", *database_args],
        input="",
        text=True,
        capture_output=True,
        timeout=60,
        check=False,
    )
    if not (directory / "cert8.db").exists():
        pytest.skip("this NSS makes no databases of the old kind")
    self_signed_ca = ("-S", "-n", "QNet CA", "-s", "CN=QNet CA", "-x", "-t", "CT,,")
    certutil(*self_signed_ca, "-z", tmp_path / "noise", *database_args)

    with pytest.raises(UserError, match="has the old format") as caught:
        nss_read.read(directory)
    command = str(caught.value.hint).removeprefix("convert it: ")
    result = subprocess.run(
        ["sh", "-c", command], input="", text=True, capture_output=True, timeout=60, check=False
    )
    assert result.returncode == 0, f"{command}\n{result.stderr}"
    database = nss_read.read(directory)
    (entry,) = database.entries
    assert entry.key_id in database.keys


@pytest.mark.parametrize("name", ["cert9.db", "key4.db"])
@pytest.mark.parametrize(
    "content", [b"", b"no database at all" * 100, None], ids=["empty", "garbage", "half"]
)
def test_damaged_database_is_named(own_database, name, content):
    path = own_database / name
    first_half = path.read_bytes()[: path.stat().st_size // 2]
    path.write_bytes(first_half if content is None else content)

    with pytest.raises(
        UserError, match=f"the certificate database {path} cannot be read"
    ) as caught:
        nss_read.read(own_database)

    assert caught.value.hint


@pytest.mark.parametrize("column", ["a11", "a100", "a180"], ids=["value", "key type", "curve"])
def test_damaged_key_is_an_error(own_database, column):
    with closing(sqlite3.connect(own_database / "key4.db")) as connection:
        connection.execute(f"UPDATE nssPrivate SET {column} = x'3003020101'")
        connection.commit()
    with pytest.raises(UserError, match=r"key4\.db cannot be read"):
        nss_read.read(own_database)


def test_damaged_certificate_is_an_error(own_database):
    with closing(sqlite3.connect(own_database / "cert9.db")) as connection:
        connection.execute("UPDATE nssPublic SET a11 = x'30' WHERE a0 = x'00000001'")
        connection.commit()
    with pytest.raises(UserError, match=r"cert9\.db cannot be read"):
        nss_read.read(own_database)


def test_triple_des_of_old_databases_is_read(triple_des_database):
    database = nss_read.read(triple_des_database)
    for entry in database.entries:
        assert x509_utils.is_key_pair(entry.certificate, database.keys[entry.key_id])


def _export_server_key(database, target):
    """Export the server's key and certificate with NSS's pk12util, and return its output."""
    no_passwords = ["-W", "", "-K", ""]
    command = ["pk12util", "-o", target, "-n", "QNetd Cert", "-d", f"sql:{database}", *no_passwords]
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=60).stdout


@pytest.mark.slow
@needs_nss_tools
def test_nss_reads_triple_des_fixture(triple_des_database, tmp_path):
    """Confirm that the fixture uses the real NSS scheme, not one that only our code reads."""
    output = _export_server_key(triple_des_database, tmp_path / "out.p12")
    assert "EXPORT SUCCESSFUL" in output


@pytest.mark.sample("curve")
def test_written_database_is_read(directory):
    database = nss_read.read(directory)
    assert [(entry.nickname, entry.trusted_for_clients) for entry in database.entries] == [
        ("QNet CA", True),
        ("QNetd Cert", False),
    ]
    for entry in database.entries:
        assert x509_utils.is_key_pair(entry.certificate, database.keys[entry.key_id])


def test_written_keys_are_private(directory):
    assert stat.S_IMODE((directory / "key4.db").stat().st_mode) == 0o600


@pytest.mark.sample("curve")
def test_written_keys_are_encrypted(directory):
    content = (directory / "key4.db").read_bytes()
    for key in nss_read.read(directory).keys.values():
        assert all(secret not in content for secret in nss_write.secret_attributes(key).values())


@pytest.mark.slow
@needs_nss_tools
def test_nss_reads_the_written_database(directory):
    rows = [line.split() for line in certutil("-L", "-d", f"sql:{directory}").splitlines()]
    assert ["QNet", "CA", "CTu,u,u"] in rows
    assert ["QNetd", "Cert", "u,u,u"] in rows

    keys = certutil("-K", "-d", f"sql:{directory}")
    assert keys.count(" ec ") + keys.count(" rsa ") == 2
    assert "NSS Certificate DB:QNetd Cert" in keys


@pytest.mark.slow
@needs_nss_tools
def test_nss_rejects_trust_without_signature(directory):
    """NSS checks the signature, which shows that the one we normally write is correct."""
    with closing(sqlite3.connect(directory / "key4.db")) as connection:
        connection.execute("DELETE FROM metaData WHERE id LIKE 'sig_cert_%'")
        connection.commit()
    command = ["certutil", "-V", "-u", "V", "-e", "-n", "QNetd Cert", "-d", f"sql:{directory}"]
    assert subprocess.run(command, capture_output=True, timeout=60, check=False).returncode != 0


@pytest.mark.slow
@needs_nss_tools
@pytest.mark.filterwarnings("ignore:PKCS#12 bundle could not be parsed as DER")  # NSS writes BER
def test_nss_exports_the_written_key(directory, tmp_path):
    out = tmp_path / "out.p12"
    _export_server_key(directory, out)
    key, certificate, _ = pkcs12.load_key_and_certificates(out.read_bytes(), b"")

    assert certificate is not None
    assert isinstance(key, SupportedPrivateKey)
    assert x509_utils.is_key_pair(certificate, key)


@pytest.mark.parametrize(
    ("password", "option"),
    [("", "-L -X"), ("secret\n", "-W")],
    ids=["empty password", "password"],
)
def test_old_database_gets_a_conversion_command(tmp_path, password, option):
    (tmp_path / "cert8.db").touch()
    (tmp_path / "pwdfile.txt").write_text(password)
    with pytest.raises(UserError, match=r"has the old format \(cert8\.db\)") as caught:
        nss_read.read(tmp_path)
    assert caught.value.hint.startswith(f"convert it: certutil {option} -d sql:{tmp_path}")


def _set_password_check(directory, salt, password_check):
    with closing(sqlite3.connect(directory / "key4.db")) as connection:
        connection.execute(
            "UPDATE metaData SET item1 = ?, item2 = ? WHERE id = 'password'", (salt, password_check)
        )
        connection.commit()


@pytest.fixture
def protected_database(tmp_path):
    """An empty database with the password `secret`."""
    nss_write.write(tmp_path, [], tmp_path)
    _set_password_check(tmp_path, *WRITTEN_BY_NSS_3_118)
    return tmp_path


def test_password_is_the_first_line_of_its_file(protected_database):
    (protected_database / "pwdfile.txt").write_bytes(b"secret\r\nanother line\r\n")
    assert nss_read.read(protected_database).entries == ()


def test_missing_password_file_is_named(protected_database):
    with pytest.raises(UserError, match=r"is not the one in .*/pwdfile\.txt") as caught:
        nss_read.read(protected_database)
    assert "remove the password: certutil -W" in caught.value.hint


def test_key_database_without_password_check_is_corrupt(protected_database):
    _set_password_check(protected_database, None, None)
    with pytest.raises(UserError, match=r"key4\.db cannot be read: it was never set up"):
        nss_read.read(protected_database)
