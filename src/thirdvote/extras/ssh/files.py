"""An in-memory file system with the few files that a corosync-qnetd host would have.

It belongs to an enrolment window, the period in which a cluster may obtain its certificate, and is
discarded with it. A node reads the CA certificate and the certificates that were signed for it. It
may write a few small files: certificate requests, public keys, and whatever else its tools leave
behind. There are no links. This module does no I/O.

After `pvecm qdevice setup` for the cluster "web", it has these files:

    /etc/corosync/qnetd/nssdb/qnetd-cacert.crt   the CA certificate, read-only
    /etc/corosync/qnetd/nssdb/cluster-web.crt    the signed certificate, read-only
    /root/.ssh/authorized_keys                   the node's public key
    /tmp/qdevice-net-node.crq                    the certificate request
"""

from __future__ import annotations

import errno
import posixpath
from dataclasses import dataclass

from thirdvote.certificates.paths import STOCK_DIRECTORY
from thirdvote.core.portable.quoting import format_command
from thirdvote.errors import ThirdvoteError

HOME = "/root"
NSSDB = str(STOCK_DIRECTORY)
CA_PATH = f"{NSSDB}/qnetd-cacert.crt"
AUTHORIZED_KEYS = f"{HOME}/.ssh/authorized_keys"

# The directories that always exist. They are names in memory, not directories of this host.
FIXED_DIRECTORIES = (
    "/",
    "/tmp",  # noqa: S108
    HOME,
    f"{HOME}/.ssh",
    "/etc",
    "/etc/corosync",
    "/etc/corosync/qnetd",
    NSSDB,
    "/run",
    "/var",
    "/var/tmp",  # noqa: S108
)
WRITABLE_DIRECTORIES = frozenset(
    {"/tmp", "/var/tmp", HOME, f"{HOME}/.ssh", NSSDB, "/run"}  # noqa: S108
)

MAX_PATH_BYTES = 1_024
MAX_NAME_BYTES = 255
# A certificate request takes at most a quarter of this, and a cluster's public keys half.
MAX_FILE_BYTES = 65_536
MAX_FILES = 16
# The number of directories that a node may create.
MAX_DIRECTORIES = 16


class VirtualFileError(ThirdvoteError):
    """A file operation failed. `errno` is the closest matching error number."""

    def __init__(self, error_number: int, message: str) -> None:
        super().__init__(message)
        self.errno = error_number


@dataclass(frozen=True, slots=True)
class Entry:
    """The metadata of a file or directory."""

    name: str
    is_directory: bool
    size: int
    modified: int


@dataclass(slots=True)
class _File:
    data: bytearray
    modified: int
    is_read_only: bool = False


class VirtualFileSystem:
    """The files of an enrolment window.

    Paths must be absolute and normalized, and times are in seconds since the epoch. Operations
    that fail raise `VirtualFileError`.
    """

    def __init__(self, ca_certificate: bytes, created_at: int) -> None:
        self._created_at = created_at
        self._files = {
            CA_PATH: _File(bytearray(ca_certificate), created_at, is_read_only=True),
            AUTHORIZED_KEYS: _File(bytearray(), created_at),
        }
        # The directories that the node has created, with their creation times.
        self._directories: dict[str, int] = {}

    def stat(self, path: str) -> Entry:
        """Return the metadata of a file or directory that must exist."""
        name = path.rpartition("/")[2] or "/"
        if path in self._files:
            file = self._files[path]
            return Entry(name, is_directory=False, size=len(file.data), modified=file.modified)
        self.check_exists(path)
        is_fixed = path in FIXED_DIRECTORIES
        modified = self._created_at if is_fixed else self._directories[path]
        return Entry(name, is_directory=True, size=0, modified=modified)

    def is_file(self, path: str) -> bool:
        return path in self._files

    def is_directory(self, path: str) -> bool:
        return path in FIXED_DIRECTORIES or path in self._directories

    def exists(self, path: str) -> bool:
        return self.is_file(path) or self.is_directory(path)

    def check_exists(self, path: str) -> None:
        if not self.exists(path):
            raise VirtualFileError(errno.ENOENT, f"there is no {path} here{_signing_hint(path)}")

    def list_directory(self, path: str) -> list[Entry]:
        """Return the entries of a directory, sorted by name."""
        if not self.is_directory(path):
            error_number = errno.ENOTDIR if path in self._files else errno.ENOENT
            raise VirtualFileError(error_number, f"{path} is not a folder here")
        all_paths = {*self._files, *self._directories, *FIXED_DIRECTORIES} - {"/"}
        return [self.stat(child) for child in sorted(all_paths) if posixpath.dirname(child) == path]

    def read(self, path: str) -> bytes:
        if self.is_directory(path):
            raise VirtualFileError(errno.EISDIR, f"{path} is a folder")
        self.check_exists(path)
        return bytes(self._files[path].data)

    def put_ca_certificate(self, certificate: bytes, now: int) -> None:
        """Replace the CA certificate if it has changed."""
        if certificate != self._files[CA_PATH].data:
            self._files[CA_PATH] = _File(bytearray(certificate), now, is_read_only=True)

    def put_certificate(self, cluster_name: str, certificate: bytes, now: int) -> str:
        """Store a signed certificate where the stock tool would, and return its path."""
        path = certificate_path(cluster_name)
        if path in self._directories:
            self.remove_directory(path, recursive=True)
        self._files[path] = _File(bytearray(certificate), now, is_read_only=True)
        return path

    def open_for_writing(
        self, path: str, now: int, *, truncate: bool, exclusive: bool = False
    ) -> None:
        """Prepare a file for writing, and create it if it is missing.

        `truncate` and `exclusive` correspond to O_TRUNC and O_EXCL.
        """
        if self.is_directory(path):
            raise VirtualFileError(errno.EISDIR, f"{path} is a folder")
        file = self._files.get(path)
        if file is None:
            self._check_parent_writable(path)
            if len(self._files) >= MAX_FILES:
                raise VirtualFileError(
                    errno.EDQUOT, f"more than {MAX_FILES} files are not kept here"
                )
            self._files[path] = _File(bytearray(), now)
            return
        if exclusive:
            raise VirtualFileError(errno.EEXIST, f"{path} is there already")
        if file.is_read_only:
            raise VirtualFileError(errno.EACCES, f"{path} cannot be written: it is made by signing")
        if truncate:
            file.data.clear()
            file.modified = now

    def write(self, path: str, offset: int, data: bytes, now: int) -> None:
        """Write to an existing file. A gap before `offset` is filled with zero bytes."""
        file = self._files.get(path)
        if file is None or file.is_read_only:
            raise VirtualFileError(errno.ENOENT, f"{path} is gone")
        if offset < 0 or offset + len(data) > MAX_FILE_BYTES:
            raise VirtualFileError(
                errno.EFBIG,
                f"{path} would have more than {MAX_FILE_BYTES} bytes: "
                "a request for a certificate is far smaller",
            )
        if offset > len(file.data):
            file.data.extend(bytes(offset - len(file.data)))
        file.data[offset : offset + len(data)] = data
        file.modified = now

    def truncate(self, path: str, size: int) -> None:
        """Cut a file to `size`, or pad it with zero bytes."""
        file = self._files.get(path)
        if file is None or file.is_read_only:
            raise VirtualFileError(errno.EACCES, f"{path} cannot be written")
        if not 0 <= size <= MAX_FILE_BYTES:
            raise VirtualFileError(
                errno.EFBIG, f"{path} would have more than {MAX_FILE_BYTES} bytes"
            )
        del file.data[size:]
        file.data.extend(bytes(size - len(file.data)))

    def remove(self, path: str) -> None:
        """Remove a file. Signed certificates can be removed, but the CA certificate cannot."""
        if path == CA_PATH or self.is_directory(path):
            raise VirtualFileError(errno.EACCES, f"{path} cannot be removed")
        self.check_exists(path)
        del self._files[path]

    def rename(self, old: str, new: str, *, overwrite: bool) -> None:
        """Rename a writable file. With `overwrite`, it may replace another writable file."""
        self.check_exists(old)
        if old not in self._files or self._files[old].is_read_only:
            raise VirtualFileError(errno.EACCES, f"{old} cannot be renamed")
        target = self._files.get(new)
        is_blocked_by_file = target is not None and (target.is_read_only or not overwrite)
        if self.is_directory(new) or is_blocked_by_file:
            raise VirtualFileError(errno.EEXIST, f"{new} is there already")
        self._check_parent_writable(new)
        self._files[new] = self._files.pop(old)

    def create_directory(self, path: str, now: int) -> None:
        """Create a directory. This fails if it exists, which programs rely on for locking."""
        if self.exists(path):
            raise VirtualFileError(errno.EEXIST, f"{path} is there already")
        self._check_parent_writable(path)
        if len(self._directories) >= MAX_DIRECTORIES:
            raise VirtualFileError(
                errno.EDQUOT, f"more than {MAX_DIRECTORIES} folders are not kept here"
            )
        self._directories[path] = now

    def remove_directory(self, path: str, *, recursive: bool = False) -> None:
        """Remove a directory that the node has created. It must be empty unless `recursive`."""
        if path in FIXED_DIRECTORIES:
            raise VirtualFileError(errno.EACCES, f"{path} cannot be removed")
        if path not in self._directories:
            raise VirtualFileError(errno.ENOENT, f"there is no folder {path} here")
        all_paths = (*self._files, *self._directories)
        descendants = [other for other in all_paths if other.startswith(f"{path}/")]
        if descendants and not recursive:
            raise VirtualFileError(errno.ENOTEMPTY, f"{path} is not empty")
        for descendant in descendants:
            self._files.pop(descendant, None)
            self._directories.pop(descendant, None)
        del self._directories[path]

    def _check_parent_writable(self, path: str) -> None:
        parent = posixpath.dirname(path)
        if parent in WRITABLE_DIRECTORIES or parent in self._directories:
            return
        raise VirtualFileError(
            errno.EACCES if self.is_directory(parent) else errno.ENOENT,
            f"{path} cannot be made here: send the certificate request to /tmp",
        )


def resolve_path(path: str) -> str:
    """Return an absolute path without `.`, `..`, `~` or repeated slashes.

    Raises:
        VirtualFileError: If the path contains a NUL, or it or one of its names is too long.
    """
    if "\0" in path:
        raise VirtualFileError(errno.EINVAL, "a path has a NUL in it")
    if len(path.encode("utf-8", "surrogateescape")) > MAX_PATH_BYTES:
        raise VirtualFileError(errno.ENAMETOOLONG, f"a path has more than {MAX_PATH_BYTES} bytes")

    first_name, slash, rest = path.partition("/")
    if first_name in ("~", "~root"):
        path = HOME + slash + rest
    if not path.startswith("/"):
        path = f"{HOME}/{path}"

    for name in path.split("/"):
        if len(name.encode("utf-8", "surrogateescape")) > MAX_NAME_BYTES:
            raise VirtualFileError(
                errno.ENAMETOOLONG, f"a name in a path has more than {MAX_NAME_BYTES} bytes"
            )
    # `normpath` keeps two leading slashes, as POSIX allows.
    return "/" + posixpath.normpath(path).lstrip("/")


def resolve_file_path(path: str) -> str:
    """Like `resolve_path`, but also reject an ending that only a directory can have."""
    resolved = resolve_path(path)
    if path.endswith(("/", "/.")):
        raise VirtualFileError(errno.EISDIR, f"{path} can only be a folder, and is not one here")
    return resolved


def certificate_path(cluster_name: str) -> str:
    """Return the path at which corosync-qnetd-certutil stores a signed certificate."""
    return f"{NSSDB}/cluster-{cluster_name}.crt"


def parse_certificate_path(path: str) -> str | None:
    """Return the cluster whose certificate belongs at this path, or None for other paths."""
    prefix = f"{NSSDB}/cluster-"
    suffix = ".crt"
    if path.startswith(prefix) and path.endswith(suffix):
        return path[len(prefix) : -len(suffix)]
    return None


def _signing_hint(path: str) -> str:
    """Explain how to get a missing certificate. Return an empty string for other paths."""
    cluster = parse_certificate_path(path)
    if cluster is None:
        return ""
    command = format_command("corosync-qnetd-certutil", "-s", "-c", "FILE", "-n", cluster)
    return f": sign the request first, with {command}"
