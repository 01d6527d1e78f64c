"""Lock the data directory, so that only one arbitrator uses it at a time.

The lock is a flock on the file `lock` in that directory. Because /proc/locks lists such locks, they
also reveal which arbitrators are running on this host.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from thirdvote.common.storage.own_files import is_own_file
from thirdvote.common.storage.private_file import open_private
from thirdvote.common.system.deployment import (
    FAILING_DISK_HINT,
    PerDeployment,
    describe_other_instance,
    format_repair_command,
    format_volume_command,
    read_only_hint,
    stop_other_instance_hint,
    volume_owner_hint,
)
from thirdvote.core.portable.quoting import format_command, quoted
from thirdvote.core.settings import CONTROL_SOCKET
from thirdvote.errors import UserError, describe_error, user_error_from

# The environment variable that passes the lock's file descriptor across `exec`.
_LOCK_FD_VARIABLE = "_THIRDVOTE_LOCK_FD"

_SELINUX_HINT = (
    "its owner is right, so SELinux on the host probably blocks the container: mount it with `:Z`"
)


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
    hint = _repair_hint(data, error)
    # Another directory means new keys and an empty ledger, so no existing node would get the vote.
    if not _may_contain_data(data):
        hint += "; or choose another with --data"
    return user_error_from(
        error, f"cannot use the data directory {data} ({describe_error(error)})", hint
    )


def _may_contain_data(data: Path) -> bool:
    """Return whether an arbitrator may have used the directory, or True if that is unknown."""
    try:
        return any(path.name != "lock" for path in data.iterdir())
    except (FileNotFoundError, NotADirectoryError):
        # A link may point to a disk that is not mounted.
        return data.is_symlink()
    except OSError:
        return True


def _repair_hint(data: Path, error: OSError) -> str:
    """Return how to repair the directory."""
    match error.errno:
        case errno.ENOSPC | errno.EDQUOT:
            return f"free up space on its file system: {format_repair_command(data, 'df', data)}"
        case errno.EACCES | errno.EPERM:
            build_hint = PerDeployment(
                service=_permission_hint,
                manual=_permission_hint,
                container=_volume_permission_hint,
                home_assistant=_volume_permission_hint,
                kubernetes=_volume_permission_hint,
            ).current
            return build_hint(data, os.geteuid(), os.getegid())
        case errno.EROFS:
            return read_only_hint(data)
        case errno.EIO | errno.EUCLEAN:
            return FAILING_DISK_HINT
        case _:
            return f"look at it: {format_repair_command(data, 'ls', '-ld', data)}"


def _permission_hint(data: Path, uid: int, gid: int) -> str:
    """Return how to gain access to the data directory outside a container."""
    try:
        owner_uid = data.lstat().st_uid
    except OSError:
        create = format_command("install", "-d", "-o", uid, "-g", gid, "-m", 700, data)
        return f"as root run: {create}"
    if owner_uid == uid:
        return f"run: {format_command('chmod', 'u+rwx', data)}"
    # Name the owner before suggesting chown, because that user may still need the directory.
    chown = format_command("chown", "-R", f"{uid}:{gid}", data)
    return (
        f"it belongs to user {owner_uid}, this is user {uid}; "
        f"if only the arbitrator uses it, as root run: {chown}"
    )


def _volume_permission_hint(data: Path, uid: int, gid: int) -> str:
    """Return what to do on a container's host to make the data directory accessible."""
    try:
        status = data.lstat()
    except OSError:
        return "mount a volume there"
    if status.st_uid != uid:
        chown_hint = _volume_chown_hint(data, f"{uid}:{gid}")
        return f"it belongs to user {status.st_uid}, this is user {uid}{chown_hint}"
    if status.st_mode & stat.S_IRWXU == stat.S_IRWXU:
        return _SELINUX_HINT
    command = format_volume_command(data, "chmod", "u+rwx", data)
    chmod_hint = f"On the host run: {command}" if command else "Change its mode on the host"
    return f"its owner may not use it. {chmod_hint}"


def _volume_chown_hint(data: Path, owner: str) -> str:
    """Return the text that continues "it belongs to user 0, this is user 1000" for a volume.

    It offers a chown on the host only if all files are the arbitrator's, because a directory on a
    NAS may be shared with users and other programs.
    """
    with suppress(OSError):
        names = sorted({path.name for path in data.iterdir()} - {"lost+found"})
        # Without a lock file, no arbitrator has used this directory.
        if names and "lock" not in names:
            example = quoted(names[0])
            return f", and it has files of others, such as {example}: mount an empty folder"
        command = format_volume_command(data, "chown", "-R", owner, data)
        if command is not None and all(map(is_own_file, names)):
            return f". On the host run: {command}"
    return volume_owner_hint(data, owner)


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
            for path in _iter_open_files(pid):
                if path.name == "lock" and os.path.lexists(path.with_name(CONTROL_SOCKET)):
                    directories[pid] = str(path.parent)
    return directories


def format_command_for_running(*arguments: str) -> str:
    """Return a thirdvote command with `--data` for each running arbitrator, or "" if none runs."""
    return " or ".join(
        f"`{format_command('thirdvote', *arguments, '--data', data)}`"
        for data in find_running_instances().values()
    )


def _iter_open_files(pid: int) -> Iterator[Path]:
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
