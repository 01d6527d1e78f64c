"""Lock the data directory, so that only one arbitrator uses it at a time.

The lock is a flock on the file `lock` in that directory. Because /proc/locks lists such locks, they
also reveal which arbitrators are running on this host.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from thirdvote.common.storage.private_file import open_private
from thirdvote.common.system.deployment import (
    describe_other_instance,
    stop_other_instance_hint,
)
from thirdvote.core.portable.quoting import format_command
from thirdvote.core.settings import CONTROL_SOCKET
from thirdvote.errors import UserError, describe_error, user_error_from

# The environment variable that passes the lock's file descriptor across `exec`.
_LOCK_FD_VARIABLE = "_THIRDVOTE_LOCK_FD"


class _Flock(NamedTuple):
    """A held lock in /proc/locks."""

    pid: int
    inode: int


@contextmanager
def lock_data_directory(data: Path) -> Iterator[int]:
    """Lock the data directory, creating it if necessary, and yield the lock's file descriptor.

    The lock is released when the block or the process ends. The lock file, which contains the
    process ID, is left in place.

    Raises:
        UserError: If another arbitrator holds the lock, or the directory is unusable.
    """
    try:
        data.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = open_private(data / "lock", os.O_RDWR)
    except OSError as error:
        raise _unusable_error(data, error) from None
    try:
        _adopt_inherited_lock(descriptor)
        _acquire(data, descriptor)
        yield descriptor
    finally:
        os.close(descriptor)


def keep_lock_across_exec(descriptor: int) -> None:
    """Pass the lock to `lock_data_directory` in the program that this process executes next."""
    os.set_inheritable(descriptor, True)
    os.environ[_LOCK_FD_VARIABLE] = str(descriptor)


def _adopt_inherited_lock(descriptor: int) -> None:
    """Move the lock that this process held before `exec`, if any, to `descriptor`."""
    value = os.environ.pop(_LOCK_FD_VARIABLE, None)
    if value is None:
        return
    inherited = int(value)
    # The files differ if the new settings name another data directory.
    if os.path.sameopenfile(inherited, descriptor):
        os.dup2(inherited, descriptor, inheritable=False)
        os.lseek(descriptor, 0, os.SEEK_SET)  # `_acquire` overwrites the process ID.
    os.close(inherited)


def _acquire(data: Path, descriptor: int) -> None:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise _in_use_error(data) from None
    except OSError as error:
        raise _unusable_error(data, error) from None
    # The process ID is only for people, so a full disk must not prevent the start. Overwriting
    # before truncating needs no space, except on copy-on-write file systems.
    with suppress(OSError):
        written = os.write(descriptor, f"{os.getpid()}\n".encode())
        os.ftruncate(descriptor, written)


def _in_use_error(data: Path) -> UserError:
    owner_pid = find_lock_owner(data)
    alternative = "choose another directory with --data"
    if owner_pid is None:
        location, hint = describe_other_instance(alternative)
        return UserError(f"another thirdvote serve is running on {data}, {location}", hint)
    return UserError(
        f"another thirdvote serve is running on {data} (pid {owner_pid})",
        f"{stop_other_instance_hint(_stop_command(owner_pid))}, or {alternative}",
    )


def _stop_command(pid: int) -> str:
    """Return `systemctl stop` if the process belongs to a thirdvote unit, and otherwise `kill`."""
    with suppress(OSError):
        cgroups = Path(f"/proc/{pid}/cgroup").read_text(encoding="utf-8")
        unit = re.search(r"/(thirdvote[\w.@-]*\.service)$", cgroups, re.MULTILINE)
        if unit is not None:
            return f"systemctl stop {unit[1].removesuffix('.service')}"
    return f"kill {pid}"


def _unusable_error(data: Path, error: OSError) -> UserError:
    # The diagnosis is imported only after a failure, so that it does not delay opening the port.
    from thirdvote.common.storage.diagnosis import advise_on_error

    message = f"cannot use the data directory {data} ({describe_error(error)})"
    return user_error_from(error, message, advise_on_error(data, error))


def find_lock_owner(data: Path) -> int | None:
    """Return the ID of the process that has locked `data`, or None if no visible process has.

    This asks the kernel. Trying the lock could keep an arbitrator from starting, and the process ID
    in the file is meaningless if it was written in another container.
    """
    with suppress(OSError):
        lock_inode = (data / "lock").stat().st_ino
        return next((lock.pid for lock in _iter_flocks() if lock.inode == lock_inode), None)
    return None


def _iter_flocks() -> Iterator[_Flock]:
    """Yield each flock that a visible process holds. Raise OSError if /proc/locks is unreadable."""
    for line in Path("/proc/locks").read_text(encoding="ascii").splitlines():
        # For example: "1: FLOCK ADVISORY WRITE 1234 08:01:5678 0 EOF". A process that is still
        # waiting for its lock has "->" in the second field.
        _, lock_type, _, _, pid, device_and_inode, *_ = line.split()
        # Before 4.9, Linux also lists the locks of other containers, with process ID 0.
        if lock_type == "FLOCK" and pid != "0":
            _device, _, inode = device_and_inode.rpartition(":")
            yield _Flock(int(pid), int(inode))


def find_running_instances() -> dict[int, str]:
    """Return the data directory of each arbitrator on this host, by process ID.

    An arbitrator is recognized by an open lock file next to a control socket. Arbitrators in
    containers are not found, and only root finds those of other users.
    """
    directories = {}
    with suppress(OSError):
        for pid in sorted({lock.pid for lock in _iter_flocks()}):
            for path in iter_open_files(pid):
                if path.name == "lock" and os.path.lexists(path.with_name(CONTROL_SOCKET)):
                    directories[pid] = str(path.parent)
    return directories


def format_command_for_running(*arguments: str) -> str:
    """Return a thirdvote command with `--data` for each running arbitrator, or "" if none runs."""
    return " or ".join(
        f"`{format_command('thirdvote', *arguments, '--data', data)}`"
        for data in find_running_instances().values()
    )


def iter_open_files(pid: int) -> Iterator[Path]:
    """Yield the files that a process has open. A socket has a name such as "socket:[1234]"."""
    with suppress(OSError):  # The process has exited, or belongs to another user.
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(OSError):  # The file was closed in the meantime.
                yield link.readlink()


def lock_pid_file(path: str) -> None:
    """Lock a PID file until this process exits, as corosync-qnetd and corosync-qdevice do.

    This is a POSIX write lock, so child processes do not inherit it. The file is not removed.

    Raises:
        UserError: If another process holds the lock, or the file cannot be written.
    """
    lock_file = Path(path)
    descriptor = None
    try:
        lock_file.parent.mkdir(mode=0o770, parents=True, exist_ok=True)
        descriptor = os.open(lock_file, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o640)
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.ftruncate(descriptor, 0)
        os.write(descriptor, f"{os.getpid()}\n".encode())
    except OSError as error:
        # EACCES means "locked" only if it came from `lockf`, and not from opening the file.
        if descriptor is not None and error.errno in (errno.EAGAIN, errno.EACCES):
            raise UserError(
                f"Another instance is running: it holds the lock on {lock_file}",
                f"its process id is in {lock_file}",
            ) from None
        raise UserError(
            f"Can't acquire lock on {lock_file} ({describe_error(error)})",
            "choose another file with -S lock_file=FILE",
        ) from None
