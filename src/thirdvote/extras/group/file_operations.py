"""The etcd operations for the files that a group shares (see `shared_files.py`).

They use these keys under `/thirdvote/GROUP/`, all with encrypted values:

* `files`: the *manifest*, which lists the files and their versions.
* `files/NAME/VERSION/CHUNK`: a chunk of a file. The version has 16 hexadecimal digits.

A new version of a file is written next to the old one, and takes effect when the manifest names it.
Readers therefore always see a consistent set of files, however many requests it took to write.

This module does no I/O. As in `etcd_operations.py`, each operation is a generator that yields
requests to etcd and is sent their responses. `EtcdClient.run` executes it, and returns its result.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from thirdvote.extras.group import etcd_operations
from thirdvote.extras.group.etcd_operations import (
    Delete,
    Group,
    KeyValue,
    Operation,
    Put,
    Range,
    RequestGenerator,
    Transaction,
    as_result,
    consistent_read,
)

# The total size of the values in one request. etcd allows 1.5 MiB, including overhead.
MAX_REQUEST_BYTES = 1_000_000

CHUNK_BYTES = 900_000

# Stands in for the new version of a file that was deleted. Real versions start at 1.
DELETED = 0


@dataclass(frozen=True, slots=True)
class StoredFiles:
    """The shared files as etcd has them, still encrypted."""

    # None if etcd has no files.
    manifest: KeyValue | None
    # The chunks by their etcd key.
    chunks: Mapping[bytes, bytes]


def manifest_key(group: Group) -> bytes:
    """Return the key of the manifest."""
    return group.key("files")


def chunk_key(group: Group, name: str, version: int, index: int) -> bytes:
    """Return the key for one chunk of a version of a file."""
    return group.key(f"files/{name}/{version:016x}/{index}")


def read_manifest_revision(group: Group, consistent: bool) -> RequestGenerator[int]:
    """Return the revision of the manifest, or 0 if there is none.

    Unless `consistent` is true, the result may be slightly stale, but costs etcd no write.
    """
    read = Range(manifest_key(group))
    request = consistent_read(group, read) if consistent else Transaction((), (read,))
    manifests = as_result((yield request)).ranges[0]
    return manifests[0].mod_revision if manifests else 0


def read_manifest(group: Group) -> RequestGenerator[StoredFiles]:
    """Read the manifest without the chunks."""
    manifests = as_result((yield consistent_read(group, Range(manifest_key(group))))).ranges[0]
    return StoredFiles(manifests[0] if manifests else None, {})


def read_all(group: Group) -> RequestGenerator[StoredFiles]:
    """Read the manifest and all chunks at the same revision."""
    request = consistent_read(
        group, Range(manifest_key(group)), Range(group.key("files/"), is_prefix=True)
    )
    manifests, chunks = as_result((yield request)).ranges
    manifest = manifests[0] if manifests else None
    return StoredFiles(manifest, {chunk.key: chunk.value for chunk in chunks})


def write(
    group: Group,
    term: int,
    manifest_revision: int,
    manifest: bytes,
    chunks: Mapping[bytes, bytes],
    superseded: Iterable[tuple[str, int]],
) -> RequestGenerator[bool]:
    """Write the chunks, replace the manifest, and then delete old versions.

    `superseded` has the name and the new version of each changed file, or `DELETED`.

    Return False if the writer's `term` as the leader is over, or if the manifest has changed since
    `manifest_revision`. That can happen if etcd executes an earlier upload after it has timed out.
    The chunks written so far then have no effect.
    """
    # A term is identified by the revision at which its leader created the key `leader`.
    is_our_term = etcd_operations.CreateRevisionIs(group.key("leader"), term)
    for batch in _split_into_batches([Put(key, value) for key, value in chunks.items()]):
        if not as_result((yield Transaction((is_our_term,), batch))).succeeded:
            return False
    is_unchanged = etcd_operations.ModRevisionIs(manifest_key(group), manifest_revision)
    commit = Transaction((is_our_term, is_unchanged), (Put(manifest_key(group), manifest),))
    if not as_result((yield commit)).succeeded:
        return False
    deletions = [_delete_old_versions(group, name, version) for name, version in superseded]
    for batch in _split_into_batches(deletions):
        yield Transaction((is_our_term,), batch)
    return True


def _delete_old_versions(group: Group, name: str, version: int) -> Delete:
    """Return the deletion of all versions of a file before `version`, or of all for `DELETED`.

    This includes chunks that a failed attempt has left behind.
    """
    prefix = group.key(f"files/{name}/")
    if version == DELETED:
        return Delete(prefix, etcd_operations.prefix_end(prefix))
    return Delete(prefix, group.key(f"files/{name}/{version:016x}"))


def _split_into_batches(operations: Iterable[Operation]) -> list[tuple[Operation, ...]]:
    """Group operations so that each batch fits in one request."""
    batches: list[list[Operation]] = []
    free_bytes = 0
    for operation in operations:
        size = len(operation.value) if isinstance(operation, Put) else 0
        if not batches or size > free_bytes or len(batches[-1]) == etcd_operations.MAX_OPERATIONS:
            batches.append([])
            free_bytes = MAX_REQUEST_BYTES
        batches[-1].append(operation)
        free_bytes -= size
    return [tuple(batch) for batch in batches]
