"""The contents, format and encryption of an arbitrator's backup. `restore` applies one.

A backup has all persistent state except the ledger, which is the record of granted votes. A
restored ledger would lack the votes granted since, so it would be no better than none. Instead, the
backup has a marker that a ledger was lost, which makes the next start wait for old votes to expire.
Sockets, locks, and the backup directories that other commands have made are also left out.

The file is a gzipped tar archive that any `tar` can open. Its last member, MANIFEST.json, gives the
format version, the creating program and time, and the SHA-256 of each file. Putting the manifest
last reveals a truncated archive.

With a passphrase, the archive is encrypted as follows:

    line     "thirdvote-sealed-backup 1", line feed
    line     JSON: {"kdf": "scrypt", "n": …, "r": …, "p": …, "salt": hexadecimal}, line feed
    chunk*   length:u32 big-endian, then that many bytes: AES-256-GCM of up to 64 KiB, including
             its 16-byte tag

The 32-byte key is derived with scrypt. A chunk's nonce is its index (from 0, as 11 big-endian
bytes) followed by a byte that is 1 for the last chunk and 0 otherwise. Chunks therefore cannot be
omitted, reordered, or mistaken for the end. The two header lines are authenticated with each chunk.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import os
import re
import secrets
import shutil
import sqlite3
import stat
import struct
import tarfile
import zlib
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, nullcontext, suppress
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import IO, BinaryIO, NamedTuple, cast

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from thirdvote import __version__
from thirdvote.backup.atomic_swap import is_unfinished
from thirdvote.certificates import files, paths
from thirdvote.common.children.dashboard_settings import OUTBOX_FILE
from thirdvote.common.storage.database import sqlite_uri
from thirdvote.core.settings import (
    ETCD_DIRECTORY,
    GROUP_FILE,
    GROUP_KEY_FILE,
    GROUP_STATE_FILE,
    NAMES_FILE,
    SHARED_DIRECTORIES,
    TOKENS_FILE,
)
from thirdvote.errors import UserError

# The dashboard follows the arbitrator's history. It is copied first, so its copy cannot be ahead.
HISTORY_FILES = ("dashboard.db", "history.db")

# The name of `OUTBOX_FILE` in a backup. Earlier versions refuse other new names at the top level.
OUTBOX_MEMBER = f"dashboard/{OUTBOX_FILE}"

# The CA key may be kept elsewhere. A backup includes it only if it, or a link to it, is present.
AUTHORITY_KEY = f"{paths.PKI_DIRECTORY}/ca.key"

# The marker file, and the content that means "there was a ledger, and it is lost". The file counts
# how often the ledger was opened or closed. The arbitrator itself never writes a count of 0.
GENERATION_FILE = "ledger.generation"
LOST_LEDGER_GENERATION = b"0 closed\n"

_MEMBER_NAME_RE = re.compile(
    r"(?:pki|enroll|dashboard|etcd)/[A-Za-z0-9._-]{1,200}"
    r"|history\.db|dashboard\.db|enroll-tokens\.json|names\.jsonl|ledger\.generation"
    r"|group\.key|group\.json|group\.files"
)

# How long to wait for a locked database.
DATABASE_COPY_TIMEOUT_S = 60.0

MANIFEST = "MANIFEST.json"
FORMAT_VERSION = 1

# Limits that apply when a backup is extracted.
MAX_FILES = 10_000
MAX_FILE_BYTES = 1 << 30
MAX_MANIFEST_BYTES = 4 << 20
MAX_HEADER_LINE_BYTES = 1_000
# This allows 1 GiB of memory. A corrupt header must not be able to demand more.
MAX_SCRYPT_N = 1 << 20

COPY_CHUNK_BYTES = 1 << 16
_GZIP_MAGIC = b"\x1f\x8b"

# The first line of an encrypted backup, which the file format calls "sealed".
MAGIC = b"thirdvote-sealed-backup 1\n"
CIPHER_CHUNK_BYTES = 65_536
TAG_BYTES = 16
SALT_BYTES = 16
_CHUNK_LENGTH = struct.Struct(">I")

# These parameters cost 64 MiB and a fraction of a second per backup.
SCRYPT_PARAMS = {"n": 1 << 16, "r": 8, "p": 1}

# Returns the passphrase. It is called only if the backup is encrypted.
AskPassphrase = Callable[[], str]


class WrongPassphraseError(UserError):
    """The passphrase is wrong, or the first chunk is corrupt. The two cannot be distinguished."""


@dataclass(frozen=True, slots=True)
class ArchiveMember:
    """A file in a backup, named relative to the data directory."""

    name: str
    mode: int
    content: bytes


class Manifest(NamedTuple):
    """The parts of MANIFEST.json that a restore uses."""

    # The SHA-256 of each file, by member name.
    hashes: dict[str, str]
    # Should be an ISO 8601 time, but has not been validated.
    made_at: object


def is_allowed_member(name: str) -> bool:
    """Return whether a backup may contain this name. Hidden files and ".." are excluded."""
    return _MEMBER_NAME_RE.fullmatch(name) is not None and "/." not in name


def collect_members(data_dir: Path, include_local_state: bool = True) -> list[ArchiveMember]:
    """Read the files for a backup, taking those that belong together under one lock.

    Without `include_local_state`, read only the files that the arbitrators of a group share.

    Raises:
        UserError: If there is nothing to back up, a file is unreadable, or a restore is incomplete.
    """
    pki_dir = paths.pki_layout(data_dir).path
    has_pki = files.exists(pki_dir)
    if is_unfinished(data_dir):
        raise UserError(
            f"a restore into {data_dir} was interrupted",
            "restore again, or start the arbitrator, which brings the old files back",
        )
    # With `tls = off` there are no certificates, but the history is still worth saving.
    has_history = include_local_state and any(
        files.exists(data_dir / name) for name in HISTORY_FILES
    )
    if not has_pki and not has_history:
        raise UserError(
            f"there is nothing to back up in {data_dir}: {pki_dir} is missing",
            "name the arbitrator's directory with --data",
        )

    members = []
    with files.translate_errors(data_dir, "data directory"):
        # Read the group state first, so that it cannot claim a newer version than the files have.
        # After a restore, the arbitrator would otherwise overwrite its group's files with old ones.
        if include_local_state:
            members += _read_members(data_dir, [GROUP_STATE_FILE])
        with files.locked(pki_dir) if has_pki else nullcontext():
            members += _read_members(data_dir, _list_directories(data_dir, SHARED_DIRECTORIES))
        members += _read_members(data_dir, [TOKENS_FILE, NAMES_FILE])
        if include_local_state:
            etcd_files = _list_directories(data_dir, [ETCD_DIRECTORY])
            local_files = [GROUP_KEY_FILE, GROUP_FILE, *etcd_files, *HISTORY_FILES]
            members += _read_members(data_dir, local_files)
            outboxes = _read_members(data_dir, [OUTBOX_FILE])
            members += [replace(outbox, name=OUTBOX_MEMBER) for outbox in outboxes]
            members.append(ArchiveMember(GENERATION_FILE, files.KEY_MODE, LOST_LEDGER_GENERATION))
    return members


def _list_directories(data_dir: Path, subdirectories: Iterable[str]) -> list[str]:
    """Return the member names of the files to back up in the given subdirectories."""
    names = []
    for subdirectory in subdirectories:
        directory = data_dir / subdirectory
        if directory.is_dir():
            names += [f"{subdirectory}/{path.name}" for path in sorted(directory.iterdir())]
    return [name for name in names if is_allowed_member(name) and name != OUTBOX_MEMBER]


def _read_members(data_dir: Path, names: Iterable[str]) -> list[ArchiveMember]:
    """Read the named files, skipping any that are missing."""
    members = []
    for name in names:
        path = data_dir / name
        with suppress(FileNotFoundError, IsADirectoryError):
            content = _snapshot_database(path) if name.endswith(".db") else path.read_bytes()
            members.append(ArchiveMember(name, stat.S_IMODE(path.stat().st_mode), content))
    return members


def _snapshot_database(path: Path) -> bytes:
    """Return a transactionally consistent copy of an SQLite file."""
    try:
        database = sqlite3.connect(sqlite_uri(path), uri=True, timeout=DATABASE_COPY_TIMEOUT_S)
        with closing(database):
            return database.serialize()
    except sqlite3.Error:
        # A corrupt database must not prevent a backup of the keys, so copy it as it is. The next
        # start sets a corrupt history aside.
        return path.read_bytes()


def write(
    target: BinaryIO, members: Sequence[ArchiveMember], passphrase: str | None, now: datetime
) -> None:
    """Write a backup, encrypted unless `passphrase` is None. May raise `OSError`."""
    if passphrase is None:
        _write_tar(target, members, now)
    else:
        plaintext = io.BytesIO()
        _write_tar(plaintext, members, now)
        _write_encrypted(target, plaintext.getvalue(), passphrase)


def _write_tar(target: BinaryIO, members: Sequence[ArchiveMember], now: datetime) -> None:
    manifest = {
        "form": FORMAT_VERSION,
        "made_by": f"thirdvote {__version__}",
        "made_at": now.isoformat(timespec="seconds"),
        "files": {member.name: hashlib.sha256(member.content).hexdigest() for member in members},
    }
    manifest_json = json.dumps(manifest, indent=1).encode() + b"\n"
    with (
        gzip.GzipFile(fileobj=target, mode="wb", mtime=0) as gzip_file,
        tarfile.open(fileobj=gzip_file, mode="w|", format=tarfile.PAX_FORMAT) as archive,
    ):
        for member in (*members, ArchiveMember(MANIFEST, files.KEY_MODE, manifest_json)):
            info = tarfile.TarInfo(member.name)
            info.mode = member.mode
            info.size = len(member.content)
            info.mtime = int(now.timestamp())
            archive.addfile(info, io.BytesIO(member.content))


def extract(source: BinaryIO, directory: Path, ask_passphrase: AskPassphrase) -> Manifest:
    """Unpack a backup into an empty directory, verify every file, and return the manifest.

    Raises:
        UserError: If the backup is invalid or the passphrase is wrong.
        OSError: If reading or writing fails.
    """
    try:
        with (
            gzip.GzipFile(fileobj=_open_gzip_stream(source, ask_passphrase)) as gzip_file,
            tarfile.open(fileobj=gzip_file, mode="r|") as archive,
        ):
            manifest = _extract_members(archive, directory)
            # Read to the end, which detects truncation. Only tar's padding may follow.
            while trailing := gzip_file.read(COPY_CHUNK_BYTES):
                if trailing.strip(b"\0"):
                    raise _invalid_backup_error("contains more than it should")
            return manifest
    # `tarfile` raises ValueError for invalid numbers.
    except (tarfile.TarError, EOFError, zlib.error, gzip.BadGzipFile, ValueError):
        raise _invalid_backup_error("is damaged or cut off") from None


def _open_gzip_stream(source: BinaryIO, ask_passphrase: AskPassphrase) -> BinaryIO:
    """Return the gzipped archive, decrypting it if necessary."""
    reader = io.BufferedReader(cast(io.RawIOBase, source), COPY_CHUNK_BYTES)
    start = reader.peek(len(MAGIC))
    if not start:
        raise UserError(
            "the backup is empty, so nothing was restored",
            "copy it again from where it was made, or use another one",
        )
    if start.startswith(MAGIC):
        reader.readline()
        return io.BytesIO(_decrypt(reader, ask_passphrase()))
    if start.startswith(_GZIP_MAGIC):
        return reader
    raise UserError(
        "this file is not a backup of thirdvote", "name a file that `thirdvote backup` has written"
    )


def _extract_members(archive: tarfile.TarFile, directory: Path) -> Manifest:
    """Save each file in `directory`, and compare the hashes with the manifest at the end."""
    hashes: dict[str, str] = {}
    manifest: Manifest | None = None
    for info in archive:
        if manifest is not None or len(hashes) == MAX_FILES:
            raise _invalid_backup_error("contains more than it should")
        content = archive.extractfile(info) if info.isreg() else None
        if content is None:
            raise _invalid_backup_error(f"contains something that is not a file: {info.name!a}")
        if info.name == MANIFEST:
            manifest = _parse_manifest(content.read(MAX_MANIFEST_BYTES))
            continue
        is_duplicate = info.name in hashes
        is_allowed = is_allowed_member(info.name) and info.size <= MAX_FILE_BYTES
        if is_duplicate or not is_allowed:
            raise _invalid_backup_error(f"contains an unknown file: {info.name!a}")
        hashes[info.name] = _save_and_hash(content, directory / info.name, info.mode)

    if manifest is None:
        raise _invalid_backup_error("is cut off")
    if manifest.hashes != hashes:
        raise _invalid_backup_error("is damaged")
    return manifest


def _parse_manifest(text: bytes) -> Manifest:
    try:
        manifest = json.loads(text)
        format_version = int(manifest["form"])
        hashes = dict(manifest["files"])
    except (ValueError, KeyError, TypeError, OverflowError, RecursionError):
        raise _invalid_backup_error("is damaged") from None
    if format_version > FORMAT_VERSION:
        raise UserError(
            f"the backup was made by a newer version: {manifest.get('made_by', 'unknown')!a}",
            "restore it with that version or a newer one",
        )
    return Manifest(hashes, manifest.get("made_at"))


def _save_and_hash(content: IO[bytes], path: Path, mode: int) -> str:
    """Copy a file object to a new file, and return the SHA-256 of what was written."""
    path.parent.mkdir(mode=0o700, exist_ok=True)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        shutil.copyfileobj(content, file, COPY_CHUNK_BYTES)
        # An archive must not make a file executable, or writable by other users.
        os.fchmod(descriptor, mode & 0o644)
        file.flush()
        os.fsync(descriptor)
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _write_encrypted(target: BinaryIO, plaintext: bytes, passphrase: str) -> None:
    salt = secrets.token_bytes(SALT_BYTES)
    kdf_line = json.dumps({"kdf": "scrypt", **SCRYPT_PARAMS, "salt": salt.hex()}).encode() + b"\n"
    header = MAGIC + kdf_line
    cipher = AESGCM(_scrypt(passphrase, salt, **SCRYPT_PARAMS))
    target.write(header)
    for index, start in enumerate(range(0, len(plaintext), CIPHER_CHUNK_BYTES)):
        end = start + CIPHER_CHUNK_BYTES
        nonce = _nonce(index, is_last=end >= len(plaintext))
        chunk = cipher.encrypt(nonce, plaintext[start:end], header)
        target.write(_CHUNK_LENGTH.pack(len(chunk)) + chunk)


def _decrypt(source: BinaryIO, passphrase: str) -> bytes:
    """Decrypt a backup whose first line, `MAGIC`, has already been read."""
    kdf_line = source.readline(MAX_HEADER_LINE_BYTES)
    chunks = _read_chunks(source)
    if not chunks:
        raise _invalid_backup_error("is cut off")
    last_index = len(chunks) - 1
    nonces = [_nonce(index, is_last=index == last_index) for index in range(len(chunks))]
    cipher = _unlock(kdf_line, passphrase, nonces[0], chunks[0])
    try:
        return b"".join(
            cipher.decrypt(nonce, chunk, MAGIC + kdf_line)
            for nonce, chunk in zip(nonces, chunks, strict=True)
        )
    except InvalidTag:
        raise _invalid_backup_error("is damaged or cut off") from None


def _read_chunks(source: BinaryIO) -> list[bytes]:
    chunks = []
    while prefix := source.read(_CHUNK_LENGTH.size):
        if len(prefix) != _CHUNK_LENGTH.size:
            raise _invalid_backup_error("is damaged or cut off")
        (length,) = _CHUNK_LENGTH.unpack(prefix)
        if not TAG_BYTES <= length <= CIPHER_CHUNK_BYTES + TAG_BYTES:
            raise _invalid_backup_error("is damaged or cut off")
        chunk = source.read(length)
        if len(chunk) != length:
            raise _invalid_backup_error("is cut off")
        chunks.append(chunk)
    return chunks


def _unlock(kdf_line: bytes, passphrase: str, first_nonce: bytes, first_chunk: bytes) -> AESGCM:
    """Return the cipher that decrypts the first chunk, trying invisible variants of the passphrase.

    Version 0.1.0 treated the byte-order mark of a passphrase file as part of the passphrase. It
    also kept surrounding whitespace, which is easy to overlook in a file.
    """
    variants = (passphrase, passphrase.strip(), "\ufeff" + passphrase)
    # Skip duplicates, because deriving a key is slow.
    for variant in dict.fromkeys(variants):
        cipher = AESGCM(_derive_key(kdf_line, variant))
        with suppress(InvalidTag):
            cipher.decrypt(first_nonce, first_chunk, MAGIC + kdf_line)
            return cipher
    raise WrongPassphraseError(
        "the passphrase is wrong, or the backup is damaged or cut off", "try again"
    )


def _derive_key(kdf_line: bytes, passphrase: str) -> bytes:
    """Validate the parameters in a backup's header, and derive the key with them."""
    try:
        parameters = json.loads(kdf_line)
        n, r, p = (int(parameters[name]) for name in ("n", "r", "p"))
        salt = bytes.fromhex(parameters["salt"])
        kdf = parameters["kdf"]
    except (ValueError, KeyError, TypeError, OverflowError, RecursionError):
        raise _invalid_backup_error("is damaged") from None

    is_power_of_two = n.bit_count() == 1
    is_valid_cost = 2 <= n <= MAX_SCRYPT_N and is_power_of_two
    has_default_r_and_p = r == SCRYPT_PARAMS["r"] and p == SCRYPT_PARAMS["p"]
    if kdf != "scrypt" or not is_valid_cost or not has_default_r_and_p:
        raise _invalid_backup_error("is damaged") from None
    return _scrypt(passphrase, salt, n, r, p)


def _scrypt(passphrase: str, salt: bytes, n: int, r: int, p: int) -> bytes:
    return Scrypt(salt=salt, length=32, n=n, r=r, p=p).derive(passphrase.encode())


def _nonce(index: int, *, is_last: bool) -> bytes:
    return index.to_bytes(11, "big") + bytes((is_last,))


def _invalid_backup_error(defect: str) -> UserError:
    """Return an error such as "the backup is cut off, so nothing was restored"."""
    return UserError(
        f"the backup {defect}, so nothing was restored", "copy it again from where it was made"
    )
