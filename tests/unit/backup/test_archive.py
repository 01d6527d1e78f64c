"""Tests for writing backups, and for the checks that reading one applies."""

import gzip
import hashlib
import io
import json
import os
import sqlite3
import tarfile
import tempfile
from contextlib import closing
from datetime import UTC, datetime
from random import Random

import pytest

from tests.support.rights import needs_other_users
from tests.support.samples.certificate_requests import make_csr
from thirdvote.backup import archive
from thirdvote.backup.archive import (
    CIPHER_CHUNK_BYTES,
    MAGIC,
    MANIFEST,
    TAG_BYTES,
    ArchiveMember,
    collect_members,
    write,
)
from thirdvote.backup.restore import restore
from thirdvote.certificates import cluster_certificates, server_certificates
from thirdvote.errors import UserError

NOBODY_UID = 65_534
NOW = datetime(2026, 11, 25, 16, 0, tzinfo=UTC)
FILES = {
    "pki/ca.key": b"key",
    "pki/ca.crt": b"certificate",
    "history.db": Random(1).randbytes(200_000),
}


@pytest.fixture(autouse=True)
def fast_key_derivation(monkeypatch):
    monkeypatch.setitem(archive.SCRYPT_PARAMS, "n", 2)


def build_backup(passphrase=None, files=FILES):
    members = [ArchiveMember(name, 0o600, content) for name, content in files.items()]
    target = io.BytesIO()
    write(target, members, passphrase, NOW)
    return target.getvalue()


def restore_backup(data, backup, passphrase="", force=False):
    return restore(io.BytesIO(backup), data, lambda: passphrase, force, NOW)


def read_tree(data):
    return {
        str(path.relative_to(data)): path.read_bytes() for path in data.rglob("*") if path.is_file()
    }


def test_backup_contains_only_persistent_files(tmp_path):
    server_certificates.ensure(tmp_path, NOW)
    cluster_certificates.sign(tmp_path, make_csr("web"), "web")
    (tmp_path / "pki" / "before").mkdir()
    persistent = {
        "enroll/ssh_host_ed25519_key",
        "dashboard/password",
        "enroll-tokens.json",
        "names.jsonl",
        "group.files",
    }
    for name in (*persistent, "ledger.db", "control.sock", "dashboard.origin", "pki/.new-x"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("x")
    members = {member.name: (member.mode, member.content) for member in collect_members(tmp_path)}
    pki = {
        f"pki/{path.name}"
        for path in (tmp_path / "pki").iterdir()
        if path.is_file() and not path.name.startswith(".")
    }

    assert members.keys() == pki | persistent | {"ledger.generation"}
    assert next(iter(members)) == "group.files", "group.files must be read before the others"
    assert members["pki/ca.key"] == (0o600, (tmp_path / "pki" / "ca.key").read_bytes())


@pytest.mark.parametrize("name", ["history.db", "dashboard.db"])
def test_database_is_copied_while_open(tmp_path, name):
    server_certificates.ensure(tmp_path, NOW)
    with closing(sqlite3.connect(tmp_path / name)) as database:
        database.execute("CREATE TABLE event (text)")
        database.execute("INSERT INTO event VALUES ('one')")
        database.commit()
        (copy,) = [member.content for member in collect_members(tmp_path) if member.name == name]
    (tmp_path / "copy.db").write_bytes(copy)
    with closing(sqlite3.connect(tmp_path / "copy.db")) as database:
        assert database.execute("SELECT text FROM event").fetchall() == [("one",)]


def test_history_copy_handles_odd_path_and_no_temp_dir(tmp_path, monkeypatch):
    data = tmp_path / "a?mode=rw#c%41"
    server_certificates.ensure(data, NOW)
    with closing(sqlite3.connect(data / "history.db")) as database:
        database.execute("CREATE TABLE event (text)")
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "full"))
    (copy,) = [member.content for member in collect_members(data) if member.name == "history.db"]

    assert b"CREATE TABLE event" in copy
    assert [path.name for path in tmp_path.iterdir()] == [data.name]


def test_corrupt_history_does_not_prevent_backup(tmp_path):
    server_certificates.ensure(tmp_path, NOW)
    (tmp_path / "history.db").write_text("no database at all" * 100)
    assert {"pki/ca.key", "history.db"} <= {member.name for member in collect_members(tmp_path)}


def test_backup_without_data_is_an_error(tmp_path):
    with pytest.raises(UserError, match="nothing to back up"):
        collect_members(tmp_path / "nothing")


def test_unencrypted_backup_is_a_standard_tar():
    with tarfile.open(fileobj=io.BytesIO(build_backup())) as tar:
        names = tar.getnames()
        manifest = json.load(tar.extractfile(MANIFEST) or io.BytesIO())
    assert names == [*FILES, MANIFEST]
    assert manifest["files"]["pki/ca.key"] == hashlib.sha256(b"key").hexdigest()


@pytest.mark.parametrize("passphrase", [None, "correct horse"])
def test_backup_round_trip(tmp_path, passphrase):
    (tmp_path / "lock").touch()

    backup = build_backup(passphrase)
    result = restore_backup(tmp_path, backup, passphrase or "")

    assert FILES["pki/ca.crt"] not in backup
    assert result.previous_data_dir is None
    assert read_tree(tmp_path) == {**FILES, "lock": b""}
    assert (tmp_path / "pki" / "ca.key").stat().st_mode & 0o777 == 0o600


def test_byte_order_mark_in_passphrase_is_ignored(tmp_path):
    restore_backup(tmp_path, build_backup("\ufeffcorrect horse"), "correct horse")
    assert read_tree(tmp_path) == FILES


def build_tar(*entries, kind=tarfile.REGTYPE, manifest=None, headers=None):
    """Build a backup by hand from (name, content) pairs, by default with a matching manifest."""
    target = io.BytesIO()
    with (
        gzip.GzipFile(fileobj=target, mode="wb") as compressed,
        tarfile.open(fileobj=compressed, mode="w|", pax_headers=headers) as tar,
    ):
        hashes = {name: hashlib.sha256(content).hexdigest() for name, content in entries}
        matching_manifest = {"form": 1, "files": hashes, "made_by": "x", "made_at": "y"}
        text = json.dumps(manifest or matching_manifest).encode()
        for name, data in (*entries, (MANIFEST, text)):
            entry = tarfile.TarInfo(name)
            entry.type = tarfile.REGTYPE if name == MANIFEST else kind
            entry.size = len(data) if entry.type == tarfile.REGTYPE else 0
            entry.linkname = "/etc/passwd"
            tar.addfile(entry, io.BytesIO(data))
    return target.getvalue()


def damaged_plain_backups():
    """Yield (test ID, backup) pairs."""
    plain = build_backup()
    key = ("pki/ca.key", b"")
    for ratio in (0.0, 0.3, 0.9, 0.999):
        yield f"unencrypted, truncated at {ratio}", plain[: int(ratio * len(plain))]
    for name in (
        "../etc/passwd",
        "/etc/passwd",
        "pki/../../x",
        "pki/.hidden",
        "pki/a/b",
        "pki",
        "ledger.db",
        "pki/x\n",
        "PKI/x",
    ):
        yield f"forbidden file name {name!r}", build_tar((name, b"x"))
    for kind in (
        tarfile.SYMTYPE,
        tarfile.LNKTYPE,
        tarfile.DIRTYPE,
        tarfile.FIFOTYPE,
        tarfile.CHRTYPE,
    ):
        yield f"forbidden tar entry type {kind!r}", build_tar(key, kind=kind)
    yield "duplicate file", build_tar(key, key)
    wrong_hash = {"form": 1, "files": {"pki/ca.key": "00"}, "made_by": "x", "made_at": "y"}
    yield "hash differs from manifest", build_tar(key, manifest=wrong_hash)
    newer_format = {"form": 2, "files": {}, "made_by": "thirdvote 9.0"}
    yield "newer format version", build_tar(manifest=newer_format)
    yield "manifest without files", build_tar(key, manifest={"form": 1})
    yield "infinite format version", build_tar((MANIFEST, b'{"form": 1e999, "files": {}}'))
    yield "file after the manifest", build_tar((MANIFEST, b'{"form": 1, "files": {}}'), key)
    yield "no manifest", gzip.compress(bytes(tarfile.RECORDSIZE))
    yield "data after the archive", gzip.compress(gzip.decompress(plain) + bytes(20_000) + b"x")
    yield "sparse header", build_tar(key, headers={"GNU.sparse.map": "x"})
    yield "zip file", b"PK\3\4" + bytes(100)
    yield "gzip magic number only", b"\x1f\x8b" + bytes(100)


def damaged_encrypted_backups():
    """Yield (test ID, backup) pairs. An intact backup is a header and length-prefixed chunks."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(archive.SCRYPT_PARAMS, "n", 2)
        backup = build_backup("correct horse")
        other = build_backup("wrong horse")
    length_bytes = 4
    chunk_size = length_bytes + CIPHER_CHUNK_BYTES + TAG_BYTES
    header_size = backup.index(b"\n", len(MAGIC)) + 1
    header = backup[:header_size]
    body = backup[header_size:]
    first = body[:chunk_size]
    second = body[chunk_size : 2 * chunk_size]
    rest = body[2 * chunk_size :]

    yield "truncated inside a chunk", backup[:-10]
    yield "truncated between chunks", header + first + second
    yield "truncated after the header", header
    yield "truncated inside a chunk length", header + first + second[:2]
    yield "missing chunk", header + first + rest
    yield "swapped chunks", header + second + first + rest
    yield "extra chunk at the end", backup + b"\0\0\0\x14" + bytes(20)
    yield "flipped bit in the last chunk", backup[:-1] + bytes((backup[-1] ^ 1,))
    yield "oversized chunk length", header + b"\xff\xff\xff\xff" + body[length_bytes:]
    yield "empty header", MAGIC + b"{}\n" + body
    yield "unterminated header", MAGIC + b"{" * 10_000
    yield "excessive scrypt cost", backup.replace(b'"n": 2', b'"n": 1073741824')
    yield "infinite scrypt cost", backup.replace(b'"n": 2', b'"n": 1e999')
    yield "wrong passphrase", other


DAMAGED_BACKUPS = dict([*damaged_plain_backups(), *damaged_encrypted_backups()])


@pytest.mark.parametrize("backup", DAMAGED_BACKUPS.values(), ids=DAMAGED_BACKUPS)
def test_corrupt_backup_changes_nothing(tmp_path, backup):
    (tmp_path / "history.db").write_text("mine")
    with pytest.raises(UserError) as caught:
        restore_backup(tmp_path, backup, "correct horse", force=True)
    assert caught.value.hint
    assert read_tree(tmp_path) == {"history.db": b"mine"}


@needs_other_users
def test_permission_error_has_hint(tmp_path):
    (tmp_path / "pki").mkdir()
    tmp_path.chmod(0o700)
    os.seteuid(NOBODY_UID)
    try:
        with pytest.raises(UserError, match="permission denied") as caught:
            collect_members(tmp_path)
    finally:
        os.seteuid(0)

    assert caught.value.hint
