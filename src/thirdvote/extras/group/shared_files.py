"""Copy a group's shared files between the data directory and etcd, where they are encrypted.

These are the files of a backup (`archive.collect_members`), without the histories, the group key
and other local state. The leader uploads them after every change, and the standbys download them.
`file_operations.py` describes the *manifest* and the other keys in etcd.

The local file `group.files` records the last version that both sides had in common, which shows on
which side a file has changed since. Before a download overwrites or deletes a file that was
changed locally, that file is copied to a new directory in the data directory. The exceptions are
the revocation list, which is merged, and `NAMES_FILE`.

Each upload raises the manifest's version. Comparing it with the version in `group.files` decides
what happens:

    etcd's version   A standby (`fetch`)       The leader (`share`)
    newer            downloads the changes     uploads the files that differ
    the same         does nothing              uploads the files that differ
    older            warns, keeps its files    saves etcd's files locally, then uploads its own

etcd has an older version after a restore from a backup. A new leader does not undo its
predecessor's changes, because it downloads once more before its first upload (`group_mode.py`).
For a standby, a manifest of another lineage (see `Manifest`) is newer, whatever its version.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import secrets
import socket
import zlib
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from pathlib import Path

from thirdvote.backup import archive
from thirdvote.certificates import files, paths, revocation_list
from thirdvote.common.storage.private_file import make_private_directory, open_private
from thirdvote.common.system.deployment import format_repair_command
from thirdvote.core.portable.quoting import format_command
from thirdvote.core.settings import GROUP_KEY_FILE, GROUP_STATE_FILE, NAMES_FILE
from thirdvote.core.settings.etcd_url import format_etcdctl_command, parse_etcd_url
from thirdvote.errors import UserError
from thirdvote.extras.group import encryption, file_operations, unsigned
from thirdvote.extras.group.encryption import DecryptionError, GroupCipher
from thirdvote.extras.group.etcd import EtcdClient, EtcdError
from thirdvote.extras.group.etcd_operations import Group
from thirdvote.extras.group.file_operations import CHUNK_BYTES, StoredFiles

# The timeout for a request without file contents. An etcd that is electing its own leader responds
# again after one or two seconds.
REQUEST_TIMEOUT_S = 5.0

# The timeout for transferring all files. On a small board, etcd writes a few MB per second.
TRANSFER_TIMEOUT_S = 30.0

# An upload is retried because a late request from an earlier one can change the manifest.
MAX_ATTEMPTS = 3

# The compressed size of all files together. An inventory of 100,000 certificates takes 10 MB. etcd
# has the files twice while they are replaced, and one response (`etcd.MAX_RESPONSE_BYTES`) must
# hold them all, even in base64.
MAX_TOTAL_BYTES = 20 << 20

# The only file that is merged: a certificate that was revoked on either side stays revoked.
_REVOCATION_LIST = f"{paths.PKI_DIRECTORY}/{revocation_list.FILE}"

FORMAT_VERSION = 1
LINEAGE_ID_BYTES = 8


@dataclass(frozen=True, slots=True)
class ManifestEntry:
    """One file in the manifest. The field names are JSON keys in etcd."""

    mode: int
    # The version of the manifest in which the file last changed.
    version: int
    # The number of chunks.
    pieces: int
    sha256: str


@dataclass(frozen=True, slots=True)
class Manifest:
    """The list of the shared files in etcd."""

    # A random ID, new whenever etcd has no files. Only versions of one lineage are comparable. Its
    # JSON key is `line`.
    lineage: str = ""
    version: int = 0
    files: Mapping[str, ManifestEntry] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class LocalFile:
    """A shared file in the data directory."""

    mode: int
    content: bytes

    @property
    def sha256(self) -> str:
        return hashlib.sha256(self.content).hexdigest()


class SharedFiles:
    """Uploads and downloads the shared files.

    Both public methods return messages for the administrator, and raise `UserError` on failure.
    """

    def __init__(self, data_dir: Path, ledger: str) -> None:
        self._data_dir = data_dir
        self._url = parse_etcd_url(ledger)
        self._group = Group(self._url.group)
        self._key_path = data_dir / GROUP_KEY_FILE

    def share(self, term: int) -> list[str]:
        """Upload the local changes, and wait until etcd has them. `term` must be current."""
        if not paths.pki_layout(self._data_dir).path.is_dir():
            # Nothing is shared without TLS, or with certificates from the stock tools.
            return []
        try:
            with closing(EtcdClient(self._url)) as client, self._locked():
                for _ in range(MAX_ATTEMPTS):
                    messages = self._try_upload(client, term)
                    if messages is not None:
                        return messages
        except EtcdError as error:
            raise UserError(
                "the latest changes here are not in etcd yet, "
                f"where the next leader would look for them: {error}",
                f"this arbitrator tries again. If it keeps failing, {error.hint}",
                error.command,
            ) from None
        raise UserError(
            "another arbitrator leads, so nothing was written to etcd", "try again there"
        )

    def fetch(self) -> list[str]:
        """Replace the local files with those in etcd if these are newer. May raise `EtcdError`."""
        with closing(EtcdClient(self._url)) as client:
            stored = client.run(file_operations.read_all(self._group), TRANSFER_TIMEOUT_S)
        if stored.manifest is None:
            if self._key_path.exists() and not paths.pki_layout(self._data_dir).path.is_dir():
                # Otherwise this member would create a CA of its own, and reject every node.
                raise self._no_certificates_error()
            return []
        with self._locked():
            return self._download(stored)

    def _try_upload(self, client: EtcdClient, term: int) -> list[str] | None:
        """Return the messages, or None if the manifest changed meanwhile or the term is over."""
        stored = client.run(file_operations.read_manifest(self._group), REQUEST_TIMEOUT_S)
        is_first = stored.manifest is None
        cipher = self._load_cipher(may_create_key=is_first)
        previous_ciphers = encryption.load_previous_ciphers(self._key_path)
        # If etcd's files still use a previous group key, all of them must be encrypted again.
        old_cipher = _find_cipher(previous_ciphers, stored)
        manifest = self._decrypt_manifest(stored, old_cipher or cipher)
        state = self._read_state()
        lineage = secrets.token_hex(LINEAGE_ID_BYTES) if is_first else manifest.lineage

        local = self._read_local_files()
        unchanged = {} if old_cipher else _unchanged_entries(manifest, local)
        changed = {name: file for name, file in local.items() if name not in unchanged}
        deleted = manifest.files.keys() - local.keys()
        messages = []
        if not is_first and manifest.version < state.version:
            backup = self._save_etcd_files(client, old_cipher or cipher)
            messages.append(
                f"{self._older_files_message(manifest, state)}. "
                f"Those of this arbitrator are written there, and the older ones are in {backup}"
            )
        elif not changed and not deleted:
            self._try_write_state(manifest)
            if previous_ciphers:
                # The last upload was interrupted just before it could drop the previous keys.
                encryption.drop_previous_keys(self._key_path)
            return []

        version = max(manifest.version, state.version) + 1
        chunks, new_entries = self._encrypt_files(changed, version, cipher)
        new_bytes = sum(map(len, chunks.values()))
        # A lower bound, as the manifest does not have the size of a file's last chunk.
        unchanged_bytes = sum((entry.pieces - 1) * CHUNK_BYTES for entry in unchanged.values())
        self._check_size(new_bytes + unchanged_bytes, local)

        new_manifest = Manifest(lineage, version, unchanged | new_entries)
        value = cipher.encrypt(
            file_operations.manifest_key(self._group), _encode_manifest(new_manifest)
        )
        superseded = [(name, version) for name in changed]
        superseded += [(name, file_operations.DELETED) for name in deleted]
        revision = stored.manifest.mod_revision if stored.manifest else 0
        upload = file_operations.write(self._group, term, revision, value, chunks, superseded)
        if not client.run(upload, TRANSFER_TIMEOUT_S):
            return None
        self._try_write_state(new_manifest)
        if previous_ciphers:
            encryption.drop_previous_keys(self._key_path)
        if is_first:
            messages.append(
                f"the arbitrator's {len(local)} files are in etcd, encrypted with {self._key_path}"
            )
        return messages

    def _encrypt_files(
        self, changed: Mapping[str, LocalFile], version: int, cipher: GroupCipher
    ) -> tuple[dict[bytes, bytes], dict[str, ManifestEntry]]:
        """Return the encrypted chunks by etcd key, and the manifest entries by file name."""
        chunks: dict[bytes, bytes] = {}
        entries: dict[str, ManifestEntry] = {}
        for name, file in changed.items():
            compressed = zlib.compress(file.content)
            parts = [
                compressed[start : start + CHUNK_BYTES]
                for start in range(0, len(compressed), CHUNK_BYTES)
            ]
            for index, part in enumerate(parts):
                key = file_operations.chunk_key(self._group, name, version, index)
                chunks[key] = cipher.encrypt(key, part)
            entries[name] = ManifestEntry(file.mode, version, len(parts), file.sha256)
        return chunks, entries

    def _check_size(self, size: int, local: Mapping[str, LocalFile]) -> None:
        if size > MAX_TOTAL_BYTES:
            largest = max(local, key=lambda name: len(local[name].content))
            text = (
                f"the files that arbitrators share have {size >> 20} MiB, "
                f"more than {MAX_TOTAL_BYTES >> 20}; none was written to etcd"
            )
            raise UserError(
                text,
                f"the largest is {self._data_dir / largest}: "
                "move it away if it does not belong there",
            )

    def _save_etcd_files(self, client: EtcdClient, cipher: GroupCipher) -> Path:
        """Copy the files in etcd to a new local directory, and return its path."""
        stored = client.run(file_operations.read_all(self._group), TRANSFER_TIMEOUT_S)
        backup = self._create_backup_directory("older-from-etcd")
        for name, entry in self._decrypt_manifest(stored, cipher).files.items():
            self._write_file(
                backup / name, self._decrypt_file(stored, name, entry, cipher), entry.mode
            )
        return backup

    def _download(self, stored: StoredFiles) -> list[str]:
        cipher = self._load_cipher(may_create_key=False)
        manifest = self._decrypt_manifest(stored, cipher)
        state = self._read_state()
        if manifest.lineage != state.lineage:
            # The group has started afresh, so no local file is known to have been in etcd.
            state = _SyncState()
        if manifest.version < state.version:
            return [
                f"{self._older_files_message(manifest, state)}. "
                "Those of this arbitrator stay as they are"
            ]
        if manifest.version == state.version:
            # Any local changes are uploaded when this arbitrator leads.
            return []

        # A replayed manifest could delete the file which shows that the group signs.
        unsigned.revoke_if_signed(self._data_dir)
        pki_directory = paths.pki_layout(self._data_dir).path
        local = self._read_local_files() if pki_directory.is_dir() else {}
        unchanged = _unchanged_entries(manifest, local)
        differing = [name for name in local if name not in unchanged]
        # Decrypt everything first, so that a corrupt file leaves the data directory untouched.
        contents = {
            name: self._decrypt_file(stored, name, entry, cipher)
            for name, entry in manifest.files.items()
            if name not in unchanged
        }
        if _REVOCATION_LIST in contents and _REVOCATION_LIST in local:
            contents[_REVOCATION_LIST] = _merge_revocation_lists(
                contents[_REVOCATION_LIST], local[_REVOCATION_LIST].content
            )
        changed_locally = [
            name
            for name in differing
            if name not in (NAMES_FILE, _REVOCATION_LIST)
            and state.files.get(name) != local[name].sha256
        ]

        messages = []
        files.ensure_private_directory(pki_directory)
        with files.locked(pki_directory):
            if changed_locally:
                backup = self._create_backup_directory("before-group")
                for name in changed_locally:
                    self._write_file(backup / name, local[name].content, local[name].mode)
                names = ", ".join(changed_locally[:5])
                messages.append(
                    "the group has newer files. "
                    f"The files that only this arbitrator had are in {backup}: {names}"
                )
            for name, content in contents.items():
                self._write_file(self._data_dir / name, content, manifest.files[name].mode)
            for name in differing:
                if name not in manifest.files and name != _REVOCATION_LIST:
                    (self._data_dir / name).unlink(missing_ok=True)
        self._write_state(manifest)
        return messages

    def _decrypt_file(
        self, stored: StoredFiles, name: str, entry: ManifestEntry, cipher: GroupCipher
    ) -> bytes:
        compressed = b""
        try:
            for index in range(entry.pieces):
                key = file_operations.chunk_key(self._group, name, entry.version, index)
                compressed += cipher.decrypt(key, stored.chunks[key])
            content = zlib.decompress(compressed)
        except (KeyError, DecryptionError, zlib.error):
            raise self._corrupt_file_error(name) from None
        is_intact = hashlib.sha256(content).hexdigest() == entry.sha256
        # The name becomes a local path, so it must be one that a backup could contain.
        if not is_intact or not archive.is_allowed_member(name):
            raise self._corrupt_file_error(name)
        return content

    def _decrypt_manifest(self, stored: StoredFiles, cipher: GroupCipher) -> Manifest:
        if stored.manifest is None:
            return Manifest()
        try:
            fields = json.loads(cipher.decrypt(stored.manifest.key, stored.manifest.value))
            if fields["form"] > FORMAT_VERSION:
                raise UserError(
                    "the files in etcd were written by a later version of thirdvote",
                    "update thirdvote here",
                )
            return Manifest(
                fields.get("line", ""),
                fields["version"],
                {name: ManifestEntry(**entry) for name, entry in fields["files"].items()},
            )
        except (DecryptionError, ValueError, KeyError, TypeError, AttributeError):
            raise self._diagnose_unreadable_manifest(stored, cipher) from None

    def _read_local_files(self) -> dict[str, LocalFile]:
        return {
            part.name: LocalFile(part.mode, part.content)
            for part in archive.collect_members(self._data_dir, include_local_state=False)
        }

    def _write_file(self, path: Path, content: bytes, mode: int) -> None:
        with files.translate_errors(path, "file of the group"):
            make_private_directory(path.parent)
        files.write(path, content, mode & 0o644, "file of the group")

    def _create_backup_directory(self, name: str) -> Path:
        path = self._data_dir / f"{name}-{datetime.now(UTC):%Y%m%d-%H%M%S-%f}"
        files.ensure_private_directory(path)
        return path

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Exclude other processes. The lock has its own file, as the key file may be replaced."""
        with files.translate_errors(self._data_dir, "data directory"):
            descriptor = open_private(self._data_dir / f"{GROUP_STATE_FILE}.lock", os.O_RDWR)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            yield
        finally:
            os.close(descriptor)

    def _load_cipher(self, *, may_create_key: bool) -> GroupCipher:
        if not self._key_path.exists():
            if not may_create_key:
                raise self._missing_key_error()
            encryption.write(self._key_path, encryption.generate_key())
        try:
            return encryption.load_cipher(self._key_path)
        except ValueError as error:
            raise UserError(
                f"the key of the group, {self._key_path}, is damaged ({error})",
                self._wrong_key_hint(),
            ) from None

    def _read_state(self) -> _SyncState:
        try:
            fields = json.loads((self._data_dir / GROUP_STATE_FILE).read_bytes())
            return _SyncState(
                str(fields.get("line", "")), int(fields["version"]), dict(fields["files"])
            )
        except (OSError, ValueError, KeyError, TypeError, AttributeError):
            return _SyncState()

    def _try_write_state(self, manifest: Manifest) -> None:
        """Record an upload. Ignore a failure if there is an older state to compare with later.

        etcd has all the files, so another arbitrator can lead even if the local disk is full.
        """
        try:
            self._write_state(manifest)
        except UserError:
            if not self._read_state().version:
                raise

    def _write_state(self, manifest: Manifest) -> None:
        state = _SyncState(
            manifest.lineage,
            manifest.version,
            {name: entry.sha256 for name, entry in manifest.files.items()},
        )
        if state != self._read_state():
            fields = {"line": state.lineage, "version": state.version, "files": state.files}
            text = json.dumps(fields).encode()
            files.write(
                self._data_dir / GROUP_STATE_FILE, text, files.KEY_MODE, "list of shared files"
            )

    def _older_files_message(self, manifest: Manifest, state: _SyncState) -> str:
        return (
            f"etcd has older files than this arbitrator (version {manifest.version} after "
            f"{state.version}), as after a restored backup"
        )

    def _corrupt_file_error(self, name: str) -> UserError:
        return UserError(
            f"the file {name} in etcd is damaged or incomplete; nothing was changed here",
            self._reupload_hint(),
        )

    def _diagnose_unreadable_manifest(self, stored: StoredFiles, cipher: GroupCipher) -> UserError:
        """Tell a corrupt manifest from a wrong key, by trying the key on the chunks."""
        with closing(EtcdClient(self._url)) as client:
            chunks = stored.chunks
            if not chunks:
                chunks = client.run(
                    file_operations.read_all(self._group), TRANSFER_TIMEOUT_S
                ).chunks
        if any(_can_decrypt(cipher, key, value) for key, value in chunks.items()):
            manifest_key = file_operations.manifest_key(self._group).decode()
            return UserError(
                f"the list of shared files in etcd, {manifest_key}, is damaged; "
                "nothing was changed here",
                self._reupload_hint(),
            )
        text = (
            f"the files of group {self._group.name!r} in etcd cannot be opened with "
            f"{self._key_path}: another key, or damaged"
        )
        was_member = bool(self._read_state().version)
        return UserError(text, self._wrong_key_hint() if was_member else self._foreign_group_hint())

    def _reupload_hint(self) -> str:
        prefix = self._group.key("files").decode()
        command = f"{format_etcdctl_command(self._url)} {format_command('del', '--prefix', prefix)}"
        return (
            "remove the shared files from etcd, "
            f"and the leader writes its own there again: {command}. "
            "If there is no leader, then start the last one"
        )

    def _wrong_key_hint(self) -> str:
        return f"{encryption.FETCH_KEY_HINT}; if there is no leader: {self._reupload_hint()}"

    def _no_certificates_error(self) -> UserError:
        text = (
            f"this arbitrator belongs to the group {self._group.name!r}, "
            "but the group's certificates are neither here nor in etcd"
        )
        command = format_repair_command(self._data_dir, "rm", self._key_path)
        hint = (
            "start the last leader, which writes them there; "
            f"or to begin with new ones, which no node knows: {command}"
        )
        return UserError(text, hint)

    def _missing_key_error(self) -> UserError:
        if self._read_state().version:
            return UserError(
                f"the key of the group, {self._key_path}, is missing", self._wrong_key_hint()
            )
        text = f"the group {self._group.name!r} in etcd has a certificate authority already"
        return UserError(
            f"{text}, and this data directory, {self._data_dir}, does not belong to it",
            self._foreign_group_hint(),
        )

    def _foreign_group_hint(self) -> str:
        move_command = format_command("mv", self._data_dir, f"{self._data_dir}.old")
        host = socket.gethostname().split(".")[0]
        return (
            f"to join it: {move_command}, then run here what this prints on the leader: "
            "thirdvote enroll arbitrator  # there; "
            "or to keep this certificate authority, "
            f'begin another group: ledger = "etcd://…/{host}"'
        )


@dataclass(frozen=True, slots=True)
class _SyncState:
    """The contents of `group.files`: the last manifest that matched the local files."""

    lineage: str = ""
    version: int = 0
    # The SHA-256 of each file.
    files: Mapping[str, str] = field(default_factory=dict)


def _unchanged_entries(
    manifest: Manifest, local: Mapping[str, LocalFile]
) -> dict[str, ManifestEntry]:
    """Return the manifest entries whose files have the same content locally."""
    return {
        name: entry
        for name, entry in manifest.files.items()
        if name in local and local[name].sha256 == entry.sha256
    }


def _merge_revocation_lists(remote: bytes, local: bytes) -> bytes:
    """Return the union of two revocation lists, or `remote` if that would be too large."""
    remote_list = revocation_list.salvage(remote, f"the leader's {_REVOCATION_LIST}")
    local_list = revocation_list.salvage(local, f"the local {_REVOCATION_LIST}")
    with suppress(revocation_list.MalformedListError):
        return revocation_list.serialize(remote_list.merged(local_list)).encode()
    return remote


def _find_cipher(ciphers: list[GroupCipher], stored: StoredFiles) -> GroupCipher | None:
    """Return the first cipher that decrypts the manifest, if any."""
    for cipher in ciphers:
        if stored.manifest and _can_decrypt(cipher, stored.manifest.key, stored.manifest.value):
            return cipher
    return None


def _can_decrypt(cipher: GroupCipher, key: bytes, value: bytes) -> bool:
    try:
        cipher.decrypt(key, value)
    except DecryptionError:
        return False
    return True


def _encode_manifest(manifest: Manifest) -> bytes:
    entries = {name: asdict(entry) for name, entry in manifest.files.items()}
    return json.dumps(
        {
            "form": FORMAT_VERSION,
            "line": manifest.lineage,
            "version": manifest.version,
            "files": entries,
        }
    ).encode()


def fetch(data_dir: str, ledger: str) -> list[str]:
    """Download the shared files. This is an entry point for a child process.

    Using one keeps the CA's key and the encryption library out of the arbitrator's memory.
    """
    return SharedFiles(Path(data_dir), ledger).fetch()


def create_key(data_dir: str) -> None:
    """Create the key of a new group. Like `fetch`, this is an entry point for a child process."""
    encryption.write(Path(data_dir) / GROUP_KEY_FILE, encryption.generate_key())


def share(data_dir: str, ledger: str, term: int) -> list[str]:
    """Upload the shared files. Like `fetch`, this is an entry point for a child process."""
    return SharedFiles(Path(data_dir), ledger).share(term)
