"""Create files and directories that only their owner can access, and write them durably.

An administrator may run commands as root, while the arbitrator runs as another user. Whatever root
creates here is therefore given to the owner of the parent directory, or the arbitrator could not
write to it later. The public functions raise OSError on failure.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import BinaryIO

FILE_MODE = 0o600
DIRECTORY_MODE = 0o700

# A file system that is kept in memory.
TMPFS_DIR = "/dev/shm"  # noqa: S108


def open_private(path: str | Path, flags: int) -> int:
    """Open a file, and create it as private if it is missing. Usable as `open`'s `opener`."""
    descriptor = os.open(path, flags | os.O_CREAT | os.O_CLOEXEC, FILE_MODE)
    with suppress(OSError):  # Some file systems have no owners.
        copy_owner(descriptor, Path(path).parent)
    return descriptor


def make_private_directory(directory: Path) -> None:
    """Create a private directory and any missing parents, unless it exists."""
    missing = [path for path in (directory, *directory.parents) if not os.path.lexists(path)]
    directory.mkdir(mode=DIRECTORY_MODE, parents=True, exist_ok=True)
    for path in reversed(missing):
        copy_owner(path, path.parent)


def make_unique_directory(preferred: Path) -> Path:
    """Create a new private directory, adding a number to its name if `preferred` exists.

    Even a name with a timestamp can collide, for example if the clock has stopped.
    """
    for number in count():
        directory = preferred.with_name(f"{preferred.name}-{number}") if number else preferred
        with suppress(FileExistsError):
            directory.mkdir(mode=DIRECTORY_MODE)
            copy_owner(directory, directory.parent)
            return directory
    raise AssertionError("never ends")


def copy_owner(target: int | Path, reference: Path) -> None:
    """If running as root, give a file descriptor or path the same owner as `reference`."""
    if os.geteuid() != 0:
        return
    status = reference.stat()
    # A symbolic link could lead to another user's file, so it is not followed. For a descriptor,
    # `os.chown` accepts only follow_symlinks=True.
    try:
        os.chown(target, status.st_uid, status.st_gid, follow_symlinks=isinstance(target, int))
    except PermissionError:
        # In a container or on NFS, even root may not be allowed to. That is harmless only if the
        # arbitrator runs as the same user, as the owner of its lock file shows.
        with suppress(OSError):
            if (reference / "lock").lstat().st_uid == os.stat(target).st_uid:  # noqa: PTH116
                return
        raise


def change_mode(path: Path, mode: int, identity: tuple[int, int] | None = None) -> None:
    """Change a mode, unless `path` is a link or lacks the device and inode in `identity`."""
    # Closing an ordinary descriptor would release SQLite's locks, and a socket cannot be opened.
    descriptor = os.open(path, os.O_PATH | os.O_NOFOLLOW)
    try:
        status = os.fstat(descriptor)
        if stat.S_ISLNK(status.st_mode) or identity not in (None, (status.st_dev, status.st_ino)):
            raise OSError(errno.ELOOP, "the file was replaced", str(path))
        # This is `fchmod` for an O_PATH descriptor, as the C library implements it.
        Path(f"/proc/self/fd/{descriptor}").chmod(mode)
    finally:
        os.close(descriptor)


def write_atomically(path: Path, lines: Iterable[str]) -> None:
    """Replace a file so that even a power cut leaves either the old or the new contents.

    This also syncs the directory, including the entries of files that were created there earlier.
    """
    temporary = path.with_name(f".new-{path.name}")
    try:
        with open(temporary, "w", encoding="utf-8", errors="replace", opener=open_private) as file:
            file.writelines(lines)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(path)
    except OSError:
        with suppress(OSError):
            temporary.unlink(missing_ok=True)
        raise
    fsync_path(path.parent)


@contextmanager
def memfd_path(content: bytes) -> Iterator[str]:
    """Yield the path of an in-memory file with `content`, for libraries that only accept paths.

    The path is valid only in this process.
    """
    with _open_memory_file() as file:
        file.write(content)
        file.flush()
        yield f"/proc/self/fd/{file.fileno()}"


def _open_memory_file() -> BinaryIO:
    """Open a new file that is kept in memory and has no name."""
    # Python lacks memfd_create if it was built against an old glibc, as conda's is. The call fails
    # before Linux 3.17, as on older Synology models.
    with suppress(AttributeError, OSError):
        return os.fdopen(os.memfd_create("content", os.MFD_CLOEXEC), "wb")
    import tempfile

    return tempfile.TemporaryFile("wb", dir=TMPFS_DIR)


def is_read_only(directory: Path) -> bool:
    """Return whether the file system of `directory` rejects writes, without writing to it."""
    if os.statvfs(directory).f_flag & os.ST_RDONLY:
        return True
    # After a disk error, the kernel may reject all writes but still report a writable file system.
    try:
        fsync_path(directory)
    except OSError as error:
        return error.errno in (errno.EROFS, errno.EIO)
    return False


def is_out_of_inodes(directory: Path) -> bool:
    """Return whether the file system of `directory` has no free inodes."""
    file_system = os.statvfs(directory)
    # A file system without a fixed number of inodes, such as Btrfs, reports a total of 0.
    return file_system.f_files != 0 and file_system.f_favail == 0


def fsync_path(path: Path) -> None:
    """Flush a file's contents, or a directory's entries, to disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
