"""Find out why a data directory or a file is unusable, and what to do about that."""

from __future__ import annotations

import errno
import fcntl
import os
import pwd
import socket
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from thirdvote.common.storage.own_files import is_clutter, is_own_file
from thirdvote.common.storage.private_file import is_out_of_inodes, open_private
from thirdvote.common.system import deployment
from thirdvote.common.system.mounts import find_mount
from thirdvote.core.portable.quoting import format_command, quoted
from thirdvote.core.settings import LEDGER_FILE
from thirdvote.errors import describe_error

_READ_WRITE = os.R_OK | os.W_OK
_FULL_ACCESS = _READ_WRITE | os.X_OK

# The access that the vote needs, by path within the data directory.
_NEEDED_ACCESS = {
    Path(): _FULL_ACCESS,
    Path("lock"): _READ_WRITE,
    Path("pki"): os.R_OK | os.X_OK,
    Path("pki/ca.crt"): os.R_OK,
    Path("pki/server.crt"): os.R_OK,
    Path("pki/server.key"): os.R_OK,
    Path(LEDGER_FILE): _READ_WRITE,
}

# File systems return one of these for a feature that they lack. FUSE may return EIO.
_UNSUPPORTED_ERRNOS = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.ENOLCK, errno.EIO)

# The remedy for an empty directory would start a new arbitrator, which no node trusts.
_LATE_DISK_HINT = "if its disk is not mounted yet, mount it and change nothing else. Otherwise, "


def find_obstacle(data: Path, uid: int) -> str:
    """Return what keeps user `uid` from voting with this directory, and the remedy, or ""."""
    return _check_access(data, uid) or _check_file_system(data, uid)


def find_obstacle_to(path: Path) -> str:
    """Like `find_obstacle`, for an unusable file. Return "" unless it is an arbitrator's.

    Any process can recognize a data directory by its lock file, which the start creates first.
    """
    locks = (directory / "lock" for directory in (path, *path.parents))
    lock = next(filter(os.path.isfile, locks), None)
    if lock is None:
        return ""
    data = lock.parent
    relative = path.relative_to(data)
    if not all(map(is_own_file, relative.parts[:1])):
        return ""
    # An unprivileged user who runs a command must not be told to take over the directory.
    uid = os.geteuid() if os.access(lock, os.W_OK) else find_user(data)
    needed = {**_NEEDED_ACCESS, relative.parent: _FULL_ACCESS}
    needed.setdefault(relative, os.R_OK)
    return _check_access(data, uid, needed) or _check_file_system(data, uid)


def find_user(data: Path) -> int:
    """Return the ID of the user who runs the arbitrator, as seen by another command."""
    # Commands in a container run as its user, unless they are run as root.
    if not deployment.runs_on_host() and os.geteuid() != 0:
        return os.geteuid()
    with suppress(OSError):
        status = data.stat()
        # A volume may belong to root and be shared through its group. The lock file then shows the
        # arbitrator's user.
        is_shared_volume = status.st_uid == 0 and status.st_mode & stat.S_IWGRP
        return (data / "lock").stat().st_uid if is_shared_volume else status.st_uid
    return 0


def advise_on_error(data: Path, error: OSError) -> str:
    """Return the hint for an error with which this process failed to lock the directory."""
    if isinstance(error, PermissionError):
        hint = _check_access(data, os.geteuid()) or _explain_denial(data)
    else:
        hint = _advise_on_disk(data, error.errno) or _check_file_system(data, os.geteuid())
    hint = hint or f"look at it: {deployment.format_repair_command(data, 'ls', '-ld', data)}"
    # Another directory means new keys and an empty ledger, so no existing node would get the vote.
    return hint if _may_contain_data(data) else f"{hint}; or choose another with --data"


def advise_on_file(path: Path, error: OSError) -> str:
    """Return the hint for an error with any file, inside or outside a data directory."""
    # Whatever is below a closed directory seems to be missing.
    existing = next(filter(os.path.exists, (path, *path.parents)), path)
    if hint := _advise_on_disk(existing, error.errno):
        return hint
    match error.errno:
        case errno.ENOENT if not os.path.lexists(path.parent):
            return f"create the directory first: {format_command('mkdir', '-p', path.parent)}"
        case errno.EISDIR:
            return f"it is a folder: name a file, for example in {path}"
        case errno.EACCES | errno.EPERM:
            hint = find_obstacle_to(path) or _advise_on_denied_file(existing)
        case errno.ENOLCK | errno.ENOSYS | errno.EOPNOTSUPP:
            hint = find_obstacle_to(path)
    return hint or f"look at it: {format_command('ls', '-ld', path)}"


def _advise_on_denied_file(path: Path) -> str:
    """Suggest no chown, because the path may be a system directory or another user's."""
    with suppress(OSError):
        # A file that can be read was being replaced, which its directory has to allow.
        culprit = path.parent if path.is_file() and os.access(path, os.R_OK) else path
        owner = culprit.stat().st_uid
        if owner == os.geteuid():
            return f"run: {format_command('chmod', 'u+rwX', culprit)}"
        return f"{culprit} belongs to {user_name(owner)}: {deployment.run_as_root_hint()}"
    return ""


def _advise_on_disk(path: Path, error_number: int | None) -> str:
    """Return the remedy for an error that concerns the whole file system, and otherwise ""."""
    match error_number:
        case errno.ENOSPC | errno.EDQUOT:
            options = []
            with suppress(OSError):
                options = ["-i"] if is_out_of_inodes(path) else []
            command = deployment.format_repair_command(path, "df", *options, path)
            return f"free up space on its file system: {command}"
        case errno.EROFS:
            return deployment.read_only_hint(path)
        case errno.EIO | errno.EUCLEAN:
            return deployment.FAILING_DISK_HINT
    return ""


def _may_contain_data(data: Path) -> bool:
    """Return whether an arbitrator may have used the directory, or True if that is unknown."""
    try:
        return bool(_list_names(data) - {"lock"})
    except (FileNotFoundError, NotADirectoryError):
        # A link may point to a disk that is not mounted.
        return data.is_symlink()
    except OSError:
        return True


def _list_names(data: Path) -> set[str]:
    return {path.name for path in data.iterdir() if not is_clutter(path.name)}


def _check_access(data: Path, uid: int, needed: Mapping[Path, int] = _NEEDED_ACCESS) -> str:
    for name, access in needed.items():
        path = data / name
        with suppress(OSError):
            status = path.stat()
            if _is_denied(path, status, uid, access):
                subject = "the directory" if path == data else str(path)
                if status.st_uid != uid:
                    return _advise_on_owner(data, uid, f"{subject} belongs to user {status.st_uid}")
                chmod = deployment.repair_hint(data, "chmod", "u+rwX", path)
                return f"{subject} is closed to its owner: {chmod}"
    return ""


def _is_denied(path: Path, status: os.stat_result, uid: int, access: int) -> bool:
    # The kernel also knows about ACLs and capabilities, but answers only for this process.
    if uid == os.getuid() and os.access(path, access):
        return False
    if status.st_uid == uid:
        return (status.st_mode >> 6) & access != access
    # Another user's groups are unknown, so that user is assumed to be a member.
    may_be_member = uid != os.getuid() or status.st_gid in (os.getegid(), *os.getgroups())
    granted = status.st_mode >> 3 if may_be_member else status.st_mode
    is_other_root = uid == 0 and os.getuid() != 0
    return granted & access != access and not is_other_root


def _advise_on_owner(data: Path, uid: int, cause: str) -> str:
    """Offer a chown in a container only for our own files: a folder on a NAS may be shared."""
    cause += f", but the arbitrator is user {uid}"
    if not _may_contain_data(data):
        cause = _LATE_DISK_HINT + cause
    cause = deployment.missing_user_hint() + cause
    mount = find_mount(data)
    if mount is not None and mount.has_fixed_owners:
        return f"{cause}. Its file system ({mount.fs_type}) needs the mount option uid={uid}"
    owner = f"{uid}:{os.getegid()}" if uid == os.geteuid() else str(uid)
    chown = deployment.repair_hint(data, "chown", "-R", owner, data)
    if deployment.runs_on_host():
        return f"{cause}. If only the arbitrator uses the directory, {chown}"
    with suppress(OSError):
        names = _list_names(data)
        # Without a lock file, no arbitrator has used this directory.
        if names and "lock" not in names:
            example = quoted(min(names))
            return f"{cause}, and it has files of others, such as {example}: mount an empty folder"
        command = deployment.format_volume_command(data, "chown", "-R", owner, data)
        if command is not None and all(map(is_own_file, names)):
            return f"{cause}. On the host run: {command}"
    return cause + deployment.volume_owner_hint(data, owner)


def _explain_denial(data: Path) -> str:
    """Return the hint for a denial that the owners and modes in the directory do not explain."""
    if not deployment.runs_on_host():
        if not os.path.lexists(data):
            return "mount a volume there"
        return (
            "its owner and mode are right, so an ACL or SELinux on the host blocks the container. "
            "With SELinux, mount it with `:Z`"
        )
    if os.path.lexists(data):
        return "its owner and mode are right, so check for an ACL or a security module"
    owner = ("-o", os.geteuid(), "-g", os.getegid())
    create = format_command("install", "-d", *owner, "-m", 700, data)
    return f"{_LATE_DISK_HINT}as root run: {create}"


def _check_file_system(data: Path, uid: int) -> str:
    """Try to write and lock a file and to create a socket, if this process is allowed to."""
    probe = data / f".new-probe-{os.getpid()}"
    feature = ""
    try:
        with open(probe, "xb", buffering=0, opener=open_private) as file:
            # Root may write to reserved blocks, which are of no use to the arbitrator.
            usage = os.statvfs(data)
            if uid != 0 and usage.f_bfree and not usage.f_bavail:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            file.write(b"\n")
            feature = "locks"
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        feature = "sockets"
        probe.unlink()
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(str(probe))
    except OSError as error:
        mount = find_mount(data)
        subject = f"the file system of {data}" + (f" ({mount.fs_type})" if mount else "")
        if feature and error.errno in _UNSUPPORTED_ERRNOS:
            return (
                f"{subject} does not support {feature}: "
                "move the directory to a file system such as ext4, or to a named volume"
            )
        if hint := _advise_on_disk(data, error.errno):
            return f"{subject} cannot be written ({describe_error(error)}): {hint}"
    finally:
        with suppress(OSError):
            probe.unlink()
    return ""


def user_name(uid: int) -> str:
    """Return the name of a user, or the numeric ID if it has no name."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
