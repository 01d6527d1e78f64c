"""Serve SFTP and the legacy scp protocol from a login's virtual file system.

Nothing here touches this host's files. SFTP clients replace our error messages with their own, so
ours are also written to standard error, where the user sees them.
"""

from __future__ import annotations

import errno
import stat
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, NoReturn, cast

import asyncssh
from asyncssh.channel import SSHChannel

from thirdvote.errors import UserError
from thirdvote.extras.ssh.files import (
    AUTHORIZED_KEYS,
    MAX_FILE_BYTES,
    Entry,
    VirtualFileError,
    resolve_file_path,
    resolve_path,
)
from thirdvote.extras.ssh.login import LoginSession

# The number of files that one session can have open.
MAX_HANDLES = 8

# A client is disconnected once the failed writes to one open file exceed this size in total.
MAX_REJECTED_BYTES = 4 * MAX_FILE_BYTES

MAX_READ_BYTES = 65_536

FILE_PERMISSIONS = 0o600
DIRECTORY_PERMISSIONS = 0o700


@dataclass(slots=True)
class _Handle:
    """An open file. It refers to a path, and so does not follow a file that is renamed."""

    path: str
    is_writable: bool
    is_appending: bool
    # The total size of the writes that have failed.
    rejected_bytes: int = 0


def _unsupported(feature: str) -> Any:
    """Return a method that rejects every request."""

    def reject(server: VirtualSftpServer, *args: object) -> NoReturn:
        server._reject(VirtualFileError(errno.EOPNOTSUPP, f"there is no {feature} here"))

    return reject


class VirtualSftpServer(asyncssh.SFTPServer):
    """An SFTP server for the files of one login.

    Every method of the base class that accesses real files is overridden, which a test verifies.
    """

    def __init__(self, channel: SSHChannel[bytes], login: LoginSession) -> None:
        super().__init__(cast("asyncssh.SSHServerChannel[bytes]", channel))
        self._login = login
        self._files = login.file_system
        self._handle_count = 0
        # Legacy scp runs as a command, whereas SFTP is a subsystem.
        self._is_legacy_scp = self.channel.get_command() is not None

    def format_user(self, uid: int | None) -> str:
        return "root"

    def format_group(self, gid: int | None) -> str:
        return "root"

    def map_path(self, path: bytes) -> bytes:
        return path

    reverse_map_path = map_path

    def realpath(self, path: bytes) -> bytes:
        return self._resolve(path).encode("utf-8", "surrogateescape")

    def _resolve(self, path: bytes, resolver: Callable[[str], str] = resolve_path) -> str:
        with self._translate_errors():
            return resolver(path.decode("utf-8", "surrogateescape") or ".")

    def stat(self, path: bytes) -> asyncssh.SFTPAttrs:
        return self._get_attributes(self._resolve(path))

    lstat = stat

    def fstat(self, file_obj: object) -> asyncssh.SFTPAttrs:
        return self._get_attributes(_as_handle(file_obj).path)

    def _get_attributes(self, path: str) -> asyncssh.SFTPAttrs:
        try:
            return _to_attributes(self._files.stat(path))
        except VirtualFileError as error:
            # Not logged, because programs routinely check for a file before they write it.
            raise asyncssh.SFTPNoSuchFile(str(error)) from None

    async def scandir(self, path: bytes) -> AsyncIterator[asyncssh.SFTPName[bytes]]:
        for name in self.listdir(path):
            yield name

    def listdir(self, path: bytes) -> list[asyncssh.SFTPName[bytes]]:
        """List a directory. asyncssh up to 2.10 (Debian 12) calls this instead of `scandir`."""
        with self._translate_errors():
            entries = self._files.list_directory(self._resolve(path))
        return [
            asyncssh.SFTPName(
                entry.name.encode("utf-8", "surrogateescape"), attrs=_to_attributes(entry)
            )
            for entry in entries
        ]

    def open(self, path: bytes, pflags: int, attrs: asyncssh.SFTPAttrs) -> object:
        if self._handle_count >= MAX_HANDLES:
            self._reject(
                VirtualFileError(errno.EMFILE, f"more than {MAX_HANDLES} files are open at once")
            )
        handle = _Handle(
            self._resolve(path, resolve_file_path),
            is_writable=bool(pflags & asyncssh.FXF_WRITE),
            is_appending=bool(pflags & asyncssh.FXF_APPEND),
        )
        with self._translate_errors():
            if handle.is_writable:
                self._open_for_writing(handle, pflags)
            else:
                # Fail now, rather than at the first read, if this is not a file.
                self._files.read(handle.path)
        self._handle_count += 1
        return handle

    def _open_for_writing(self, handle: _Handle, pflags: int) -> None:
        if not pflags & asyncssh.FXF_CREAT:
            self._files.check_exists(handle.path)
        self._files.open_for_writing(
            handle.path,
            self._login.now(),
            truncate=bool(pflags & asyncssh.FXF_TRUNC),
            exclusive=bool(pflags & asyncssh.FXF_EXCL),
        )

    def read(self, file_obj: object, offset: int, size: int) -> bytes:
        handle = _as_handle(file_obj)
        if offset < 0:
            return b""
        with self._translate_errors():
            data = self._files.read(handle.path)
        return data[offset : offset + min(size, MAX_READ_BYTES)]

    def write(self, file_obj: object, offset: int, data: bytes) -> int:
        handle = _as_handle(file_obj)
        if not handle.is_writable:
            self._reject(VirtualFileError(errno.EACCES, f"{handle.path} was opened for reading"))
        try:
            if handle.is_appending:
                offset = self._files.stat(handle.path).size
            self._files.write(handle.path, offset, data, self._login.now())
        except VirtualFileError as error:
            is_first_failure = handle.rejected_bytes == 0
            handle.rejected_bytes += len(data)
            if handle.rejected_bytes > MAX_REJECTED_BYTES:
                reason = f"far too much was sent to {handle.path}"
                self._login.log_rejection(reason)
                self._login.disconnect(reason)
            self._reject(error, report=is_first_failure)
        return len(data)

    def close(self, file_obj: object) -> None:
        """Close a file. If the client wrote `authorized_keys`, its keys can log in from now on."""
        handle = _as_handle(file_obj)
        self._handle_count -= 1
        # The file may have been removed while it was open.
        if not self._files.is_file(handle.path):
            return
        if handle.is_writable and handle.path == AUTHORIZED_KEYS:
            self._authorize_keys(self._files.read(handle.path))

    def _authorize_keys(self, data: bytes) -> None:
        if not data.strip():
            return  # The client has only created or emptied the file.
        try:
            self._login.authorize_keys(data.decode("utf-8", "replace"))
        except UserError as error:
            self._reject(VirtualFileError(errno.EINVAL, str(error)))

    def setstat(self, path: bytes, attrs: asyncssh.SFTPAttrs) -> None:
        self._set_attributes(self._resolve(path), attrs)

    lsetstat = setstat

    def fsetstat(self, file_obj: object, attrs: asyncssh.SFTPAttrs) -> None:
        self._set_attributes(_as_handle(file_obj).path, attrs)

    def _set_attributes(self, path: str, attrs: asyncssh.SFTPAttrs) -> None:
        """Set the size of a file, and ignore all other attributes."""
        with self._translate_errors():
            self._files.check_exists(path)
            if attrs.size is not None:
                self._files.truncate(path, attrs.size)

    def remove(self, path: bytes) -> None:
        with self._translate_errors():
            self._files.remove(self._resolve(path))

    def mkdir(self, path: bytes, attrs: asyncssh.SFTPAttrs) -> None:
        try:
            self._files.create_directory(self._resolve(path), self._login.now())
        except VirtualFileError as error:
            self._reject(error, report=error.errno != errno.EEXIST)

    def rmdir(self, path: bytes) -> None:
        with self._translate_errors():
            self._files.remove_directory(self._resolve(path))

    def rename(self, oldpath: bytes, newpath: bytes) -> None:
        with self._translate_errors():
            self._files.rename(self._resolve(oldpath), self._resolve(newpath), overwrite=False)

    def posix_rename(self, oldpath: bytes, newpath: bytes) -> None:
        with self._translate_errors():
            self._files.rename(self._resolve(oldpath), self._resolve(newpath), overwrite=True)

    readlink = symlink = link = _unsupported("link")
    lock = unlock = _unsupported("lock")
    statvfs = fstatvfs = _unsupported("file system")
    open56 = _unsupported("newer version of SFTP")

    def fsync(self, file_obj: object) -> None:
        """Do nothing, because the files are in memory."""

    def exit(self) -> None:
        # When scp uses SFTP, it fails if the server ends without an exit status.
        if not self._is_legacy_scp:
            self.channel.exit(0)

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except VirtualFileError as error:
            self._reject(error)

    def _reject(self, error: VirtualFileError, *, report: bool = True) -> NoReturn:
        """Raise the matching SFTP error. With `report`, also log it and show it to the user."""
        if report:
            self._login.log_rejection(str(error))
            # Legacy scp displays the message of the error itself.
            if not self._is_legacy_scp:
                self.channel.write_stderr(f"{error}\n".encode("utf-8", "backslashreplace"))
        match error.errno:
            case errno.ENOENT:
                raise asyncssh.SFTPNoSuchFile(str(error))
            case errno.EACCES:
                raise asyncssh.SFTPPermissionDenied(str(error))
            case errno.EOPNOTSUPP:
                raise asyncssh.SFTPOpUnsupported(str(error))
            case _:
                raise asyncssh.SFTPFailure(str(error))


def _to_attributes(entry: Entry) -> asyncssh.SFTPAttrs:
    if entry.is_directory:
        file_type = asyncssh.FILEXFER_TYPE_DIRECTORY
        mode = stat.S_IFDIR | DIRECTORY_PERMISSIONS
    else:
        file_type = asyncssh.FILEXFER_TYPE_REGULAR
        mode = stat.S_IFREG | FILE_PERMISSIONS
    return asyncssh.SFTPAttrs(
        type=file_type,
        size=entry.size,
        uid=0,
        gid=0,
        permissions=mode,
        atime=entry.modified,
        mtime=entry.modified,
        nlink=1,
    )


def _as_handle(file_obj: object) -> _Handle:
    assert isinstance(file_obj, _Handle)
    return file_obj
