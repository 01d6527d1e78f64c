"""Create files and directories that only their owner can access, and write them durably.

An administrator may run commands as root, while the arbitrator runs as another user. Whatever root
creates here is therefore given to the owner of the parent directory, or the arbitrator could not
write to it later. That user could plant links to make root change other files, so owners and
modes are changed only through `_open_without_links`. The public functions raise OSError on failure.
"""

from __future__ import annotations

import errno
import os
import stat
import threading
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from itertools import count
from pathlib import Path
from typing import BinaryIO

FILE_MODE = 0o600
DIRECTORY_MODE = 0o700

# A file system that is kept in memory.
TMPFS_DIR = "/dev/shm"  # noqa: S108


def open_private(path: str | Path, flags: int) -> int:
    """Open a file, and create it as private if it is missing. Usable as `open`'s `opener`."""
    try:
        # With O_EXCL, the kernel follows no link. Only a file that is created here is given away.
        descriptor = os.open(path, flags | os.O_CREAT | os.O_EXCL, FILE_MODE)
    except FileExistsError:
        if flags & os.O_EXCL:
            raise
        return _open_existing(Path(path), flags)
    with suppress(OSError):  # Some file systems have no owners.
        copy_owner(Path(path), Path(path).parent)
    return descriptor


def create_private(path: Path) -> None:
    """Create a file as private if it is missing, while other threads may use it with SQLite.

    Closing a descriptor releases all POSIX locks of this process on that file. Another process
    could then write in the middle of a transaction, which corrupts the database. An existing file
    is not opened for writing at all, so this does not block on a frozen file system either.
    """
    # No other thread may find the new file, and lock it, before its descriptor is closed.
    with _get_creation_lock(path.absolute()):
        if os.path.exists(path):  # noqa: PTH110 - `Path.exists` raises some errors
            # This only checks a link. Closing a descriptor with O_PATH releases no lock.
            os.close(_open_existing(path, os.O_PATH))
        else:
            os.close(open_private(path, os.O_RDWR))


@cache
def _get_creation_lock(_path: Path) -> threading.Lock:
    """Return a lock for one path, so that a disk that hangs delays no file elsewhere."""
    return threading.Lock()


def _open_existing(path: Path, flags: int) -> int:
    """Open a file. Root follows another user's link only to a file of that user."""
    if os.geteuid() != 0:
        return os.open(path, flags | os.O_CREAT, FILE_MODE)
    if flags & os.O_NOFOLLOW or not path.is_symlink():
        return os.open(path, flags | os.O_CREAT | os.O_NOFOLLOW, FILE_MODE)
    with ExitStack() as stack:
        link = _pin(stack, path, os.O_NOFOLLOW)
        link_owner = os.fstat(link).st_uid
        target = path.parent / os.readlink("", dir_fd=link)
        if link_owner == 0:
            return os.open(target, flags | os.O_CREAT, FILE_MODE)
        file = _pin(stack, target)
        if os.fstat(file).st_uid != link_owner:
            raise OSError(errno.ELOOP, "it is a link to a file of another user", str(path))
        return os.open(_descriptor_path(file), flags & ~os.O_CREAT)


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


def copy_owner(path: Path, reference: Path) -> None:
    """If running as root, give a file the same owner as `reference`, without following a link.

    If `reference` is a directory above the file, the way from there must have no link either.
    """
    if os.geteuid() != 0:
        return
    top = reference if reference in path.parents else path.parent
    with _open_without_links(path, top) as (file, directory):
        owner = (directory if top == reference else reference).stat()
        try:
            os.chown(file, owner.st_uid, owner.st_gid)
        except PermissionError:
            # In a container or on NFS, even root may not be allowed to. That is harmless only if
            # the arbitrator runs as the same user, as the owner of its lock file shows.
            with suppress(OSError):
                if (reference / "lock").lstat().st_uid == file.stat().st_uid:
                    return
            raise


def change_mode(
    path: Path, mode: int, identity: tuple[int, int] | None = None, top: Path | None = None
) -> None:
    """Change a mode, unless `path` is a link or lacks the device and inode in `identity`.

    If `top` is given, the way from that directory to the file must have no link either.
    """
    with _open_without_links(path, top or path.parent) as (file, _):
        status = file.stat()
        if identity not in (None, (status.st_dev, status.st_ino)):
            raise OSError(errno.ELOOP, "the file was replaced", str(path))
        file.chmod(mode)


def find_excess_bits(mode: int, *, is_secret: bool) -> int:
    """Return the bits of a mode that let other users change a file, or access a secret at all."""
    return mode & (stat.S_IRWXG | stat.S_IRWXO if is_secret else stat.S_IWGRP | stat.S_IWOTH)


def is_link(status: os.stat_result) -> bool:
    """Return whether a directory entry may stand for a file elsewhere that must not be changed."""
    # A hard link matters only to root, because other users can change only their own files.
    is_hard_link = status.st_nlink > 1 and not stat.S_ISDIR(status.st_mode)
    return stat.S_ISLNK(status.st_mode) or (is_hard_link and os.geteuid() == 0)


@contextmanager
def _open_without_links(path: Path, top: Path) -> Iterator[tuple[Path, Path]]:
    """Yield paths for the file and for `top` that no rename can redirect. `top` may be a link."""
    with ExitStack() as stack:
        directory = _descriptor_path(_pin(stack, top))
        file = directory
        for name in path.relative_to(top).parts:
            descriptor = _pin(stack, file / name, os.O_NOFOLLOW)
            file = _descriptor_path(descriptor)
            if is_link(os.fstat(descriptor)):
                raise OSError(errno.ELOOP, "it is a link, or behind one", str(path))
        yield file, directory


def _pin(stack: ExitStack, path: Path, flags: int = 0) -> int:
    """Return a descriptor that only identifies a file, and that `stack` closes."""
    # Closing an ordinary descriptor would release SQLite's locks, and a socket cannot be opened.
    descriptor = os.open(path, os.O_PATH | flags)
    stack.callback(os.close, descriptor)
    return descriptor


def _descriptor_path(descriptor: int) -> Path:
    """Return a path for a descriptor. `fchmod` and `fchown` reject those from `_pin`."""
    return Path(f"/proc/self/fd/{descriptor}")


def write_atomically(path: Path, lines: Iterable[str]) -> None:
    """Replace a file so that even a power cut leaves either the old or the new contents.

    This also syncs the directory, including the entries of files that were created there earlier.
    """
    temporary = path.with_name(f".new-{path.name}")
    try:
        # A leftover could be a link to another file.
        temporary.unlink(missing_ok=True)
        with open(temporary, "x", encoding="utf-8", errors="replace", opener=open_private) as file:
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
