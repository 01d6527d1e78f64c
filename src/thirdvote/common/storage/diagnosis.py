"""Find out why a data directory is unusable, for the start, `status` and `doctor`."""

from __future__ import annotations

import errno
import fcntl
import os
import socket
import stat
from contextlib import suppress
from pathlib import Path

from thirdvote.common.storage.own_files import is_clutter, is_own_file
from thirdvote.common.system import deployment
from thirdvote.common.system.mounts import find_mount
from thirdvote.core.portable.quoting import format_command, quoted
from thirdvote.core.settings import LEDGER_FILE

_READ_WRITE = os.R_OK | os.W_OK

# The access that the vote needs, by path within the data directory.
_NEEDED_ACCESS = {
    "": _READ_WRITE | os.X_OK,
    "lock": _READ_WRITE,
    "pki": os.R_OK | os.X_OK,
    "pki/ca.crt": os.R_OK,
    "pki/server.crt": os.R_OK,
    "pki/server.key": os.R_OK,
    LEDGER_FILE: _READ_WRITE,
}

# File systems return one of these for a feature that they lack. FUSE may return EIO.
_UNSUPPORTED_ERRNOS = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.ENOLCK, errno.EIO)

# The remedy for an empty directory would start a new arbitrator, which no node trusts.
_LATE_DISK_HINT = "if its disk is not mounted yet, mount it and change nothing else. Otherwise, "


def find_obstacle(data: Path, uid: int) -> str:
    """Return what keeps user `uid` from voting with this directory, and the remedy, or ""."""
    return _check_access(data, uid) or _check_features(data)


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
    match error.errno:
        case errno.ENOSPC | errno.EDQUOT:
            command = deployment.format_repair_command(data, "df", data)
            hint = f"free up space on its file system: {command}"
        case errno.EROFS:
            hint = deployment.read_only_hint(data)
        case errno.EIO | errno.EUCLEAN:
            hint = deployment.FAILING_DISK_HINT
        case errno.EACCES | errno.EPERM:
            hint = _check_access(data, os.geteuid()) or _explain_denial(data)
        case _:
            command = deployment.format_repair_command(data, "ls", "-ld", data)
            hint = _check_features(data) or f"look at it: {command}"
    # Another directory means new keys and an empty ledger, so no existing node would get the vote.
    return hint if _may_contain_data(data) else f"{hint}; or choose another with --data"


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


def _check_access(data: Path, uid: int) -> str:
    for name, access in _NEEDED_ACCESS.items():
        path = data / name
        with suppress(OSError):
            status = path.stat()
            if _is_denied(path, status, uid, access):
                subject = str(path) if name else "the directory"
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


def _check_features(data: Path) -> str:
    """Try to lock a file and to create a socket, if this process can write to the directory."""
    probe = data / f".new-probe-{os.getpid()}"
    try:
        descriptor = os.open(probe, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
    except OSError:
        return ""
    feature = "locks"
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        feature = "sockets"
        probe.unlink()
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(str(probe))
    except OSError as error:
        if error.errno in _UNSUPPORTED_ERRNOS:
            mount = find_mount(data)
            kind = f" ({mount.fs_type})" if mount else ""
            return (
                f"the file system of {data}{kind} does not support {feature}: "
                "move the directory to a file system such as ext4, or to a named volume"
            )
    finally:
        os.close(descriptor)
        with suppress(OSError):
            probe.unlink()
    return ""
