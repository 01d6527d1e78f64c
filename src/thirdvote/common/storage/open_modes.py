"""Close the arbitrator's files to other users, and report those that were or still are open.

Share tools and inherited ACLs change modes behind the owner's back. Refusing to start would not
make a key secret again, and would cost a lone node its quorum, so nothing here raises an error.

Closing a file destroys the evidence, so its name is first added to `EXPOSED_FILE`. Another user may
have planted links, so whatever is reached through a link is examined, but never changed.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from thirdvote.common.storage import own_files
from thirdvote.common.storage.private_file import (
    change_mode,
    find_excess_bits,
    is_link,
    open_private,
)
from thirdvote.common.system.deployment import format_host_command, has_managed_volume, repair_hint
from thirdvote.common.system.mounts import find_mount
from thirdvote.core.portable.quoting import escape_unprintable, format_command
from thirdvote.core.settings import CONTROL_SOCKET, Settings

# With `fsGroup`, Kubernetes adds these mode bits to each directory of a volume at every mount. It
# also lets the group read and write the files. We remove that access, so that a sidecar cannot read
# the keys.
FSGROUP_MODE_BITS = stat.S_ISGID | stat.S_IRWXG

# The deepest files are like before-restore-DATE/pki/ca.key. The limit also ends a loop of links.
MAX_DEPTH = 3

# Enough for the names of all files in a data directory, many times over.
MAX_RECORD_BYTES = 65_536

# A message names this many files, and counts the rest.
MAX_NAMED_FILES = 3

_GROUP_AND_OTHERS = stat.S_IRWXG | stat.S_IRWXO

_MOVE_HINT = (
    "the file system or an ACL overrides the modes: "
    "move the data directory to a file system such as ext4, or to a named volume"
)


class Exposure(NamedTuple):
    """A report for the owner."""

    # Identifies the report in alerts.
    key: str
    # The title of a notification. The files are named in `hint`.
    text: str
    hint: str


class _OpenFile(NamedTuple):
    """A file, directory or socket that allows other users too much."""

    path: Path
    device: int
    inode: int
    mode: int
    owner_uid: int
    is_secret: bool
    # False if the only extra access is that of a group with which the files are shared on purpose.
    is_exposed: bool
    is_linked: bool


class ModeGuard:
    """Examines and closes the files of one arbitrator. `check` blocks."""

    def __init__(self, settings: Settings) -> None:
        self._data = Path(settings.data)
        self._control = Path(settings.control) if settings.control else None
        # With the certificates of corosync-qnetd, its Unix group needs the data directory.
        self._is_shared_with_group = bool(settings.certificates)
        self._is_managed = has_managed_volume()
        self._owner_files = own_files.find_owner_files(settings)
        # These directories include the top, and may contain other people's files as well.
        self._owner_directories = {up for name in self._owner_files for up in Path(name).parents}
        self._sockets = {self._control, Path(settings.qnetd_socket)}
        self._still_open: list[_OpenFile] = []

    def check(self) -> list[Exposure]:
        """Close what can be closed, and return what the owner has to know."""
        open_files = self._scan()
        # Repeating the record or a failed repair would keep a disk awake.
        if open_files != self._still_open:
            is_recorded = self._record(open_files)
            for file in open_files:
                # Without a record, the mode is the only evidence for the next check or start.
                if is_recorded or not file.is_exposed:
                    self._close(file)
            handled = open_files if is_recorded else []
            open_files = self._scan()
            # A file that was opened between the two scans still needs its record and its repair.
            self._still_open = [file for file in open_files if file in handled]
        return self._describe([file for file in open_files if file.is_exposed])

    def _scan(self) -> list[_OpenFile]:
        open_files: list[_OpenFile] = []
        with suppress(OSError):
            # The administrator may have moved the whole directory, and left a link.
            is_trusted = self._data.lstat().st_uid in (0, os.geteuid())
            is_linked = self._data.is_symlink() and not is_trusted
            status = self._data.stat()
            shared_bits = self._get_shared_bits(status.st_mode)
            # Kubernetes decides the mode of a volume's top, and lets only this pod reach it.
            is_pod_volume = self._is_managed and status.st_uid != os.geteuid()
            extra_bits = find_excess_bits(status.st_mode, is_secret=False)
            if self._is_shared_with_group:
                extra_bits &= ~stat.S_IRWXG
            if extra_bits and not is_pod_volume:
                is_exposed = bool(extra_bits & ~shared_bits)
                open_files.append(_to_open_file(self._data, status, False, is_exposed, is_linked))
            with _open_directory(self._data) as descriptor:
                reach = _reach(status.st_mode)
                open_files += self._walk(descriptor, Path(), reach, shared_bits, is_linked)
        if self._control is not None and self._control != self._data / CONTROL_SOCKET:
            with suppress(OSError):
                status = self._control.lstat()
                extra_bits = find_excess_bits(status.st_mode, is_secret=False)
                if stat.S_ISSOCK(status.st_mode) and extra_bits:
                    shared_bits = self._get_shared_bits(self._control.parent.stat().st_mode)
                    is_exposed = bool(extra_bits & ~shared_bits)
                    open_files.append(
                        _to_open_file(self._control, status, False, is_exposed, False)
                    )
        return open_files

    def _get_shared_bits(self, directory_mode: int) -> int:
        """Return the permission bits that Kubernetes adds on purpose below a directory."""
        has_fsgroup = self._is_managed and directory_mode & FSGROUP_MODE_BITS == FSGROUP_MODE_BITS
        return stat.S_IRWXG if has_fsgroup else 0

    def _walk(
        self, parent: int, directory: Path, reach: int, shared_bits: int, is_linked: bool
    ) -> Iterator[_OpenFile]:
        """Yield the open files below `directory`, which is relative to the data directory.

        `reach` has the permission bits of the classes of users who can enter that directory.
        """
        is_top = not directory.name
        for name in sorted(os.listdir(parent)):
            path = directory / name
            if own_files.is_clutter(name) or not self._is_own(path):
                continue
            with suppress(OSError):
                status = os.stat(name, dir_fd=parent, follow_symlinks=False)
                is_symlink = stat.S_ISLNK(status.st_mode)
                if is_symlink:
                    status = os.stat(name, dir_fd=parent)
                mode = status.st_mode
                is_directory = stat.S_ISDIR(mode)
                is_expected = own_files.is_own_directory(name) or path in self._owner_directories
                if is_top and is_directory and not is_expected:
                    continue
                if stat.S_ISSOCK(mode) and name not in own_files.PRIVILEGED_SOCKETS:
                    continue
                # The target of a link is not protected by the directories above the link.
                own_reach = _GROUP_AND_OTHERS if is_symlink else reach
                is_secret = stat.S_ISREG(mode) and own_files.is_secret(path)
                # An open secret counts even in a closed directory, which may have been open too.
                extra_bits = find_excess_bits(mode, is_secret=is_secret)
                is_behind_link = is_linked or is_symlink
                # An editor leaves the owner's file readable, which is safe in a closed directory.
                if self._owner_files.get(str(path)) and not is_behind_link:
                    extra_bits |= mode & reach
                exposed_bits = extra_bits & ~shared_bits & (mode if is_secret else own_reach)
                if extra_bits:
                    yield _to_open_file(
                        self._data / path, status, is_secret, bool(exposed_bits), is_behind_link
                    )
                if is_directory and len(path.parts) < MAX_DEPTH:
                    with _open_directory(name, parent, follow=is_symlink) as child:
                        inner_reach = own_reach & _reach(mode)
                        yield from self._walk(child, path, inner_reach, shared_bits, is_behind_link)

    def _is_own(self, path: Path) -> bool:
        """Return whether the arbitrator uses a path, which is relative to the data directory."""
        is_named = str(path) in self._owner_files or self._data / path in self._sockets
        return is_named or path in self._owner_directories or own_files.is_own_file(path.parts[0])

    def _close(self, file: _OpenFile) -> None:
        if file.is_linked or self._is_shared(file) or os.geteuid() not in (0, file.owner_uid):
            return
        kept_bits = stat.S_IRWXU
        if file.path == self._data and self._is_shared_with_group:
            kept_bits |= stat.S_ISGID | stat.S_IRWXG
        with suppress(OSError):
            # The identity guards against a link that has appeared in the path since the scan.
            path = file.path.resolve() if stat.S_ISDIR(file.mode) else file.path
            change_mode(path, file.mode & kept_bits, identity=(file.device, file.inode))

    def _is_shared(self, file: _OpenFile) -> bool:
        """Return whether others rely on a directory's mode, as with /tmp or a shared folder."""
        if stat.S_ISDIR(file.mode) and file.mode & stat.S_ISVTX:
            return True
        for directory in self._owner_directories:
            if not (self._data / directory).is_relative_to(file.path):
                continue
            with suppress(OSError), _open_directory(self._data / directory) as descriptor:
                for name in os.listdir(descriptor):  # noqa: PTH208 - this is a descriptor
                    if not (self._is_own(directory / name) or own_files.is_clutter(name)):
                        return True
        return False

    def _record(self, open_files: Sequence[_OpenFile]) -> bool:
        """Add the exposed files to `EXPOSED_FILE`, and return whether all are listed there."""
        exposed = [file for file in open_files if file.is_exposed]
        # Before the first start, the directory holds nothing that could have been stolen.
        if not {file.path for file in exposed} - {self._data, self._data / "lock"}:
            is_used = any(os.path.lexists(self._data / name) for name in ("pki", "ledger.db"))
            if not is_used:
                return True
        recorded = {*_read_record(self._data), own_files.EXPOSED_FILE}
        names = [name for name in self._list_names(exposed) if name not in recorded]
        if not names:
            return True
        flags = os.O_WRONLY | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK
        try:
            descriptor = open_private(self._data / own_files.EXPOSED_FILE, flags)
            with os.fdopen(descriptor, "wb") as file:
                file.write("".join(f"{name}\n" for name in names).encode())
                file.flush()
                os.fsync(file.fileno())
        except OSError:
            return False
        return True

    def _list_names(self, files: Sequence[_OpenFile]) -> list[str]:
        """Return the names for a message, beginning with the keys."""
        ranked = sorted(files, key=lambda file: (not file.is_secret, file.path.suffix != ".key"))
        prefix = f"{self._data}/"
        return [escape_unprintable(str(file.path).removeprefix(prefix)) for file in ranked]

    def _describe(self, exposed: Sequence[_OpenFile]) -> list[Exposure]:
        if not exposed:
            outcome = ", and the files are private again"
            return describe_past_exposure(self._data, self._owner_files, outcome)
        names = self._list_names(exposed)
        access, remedy = _assess(names, self._owner_files)
        hint = (
            f"this affects {self._data} ({_join(names)}); "
            f"{self._closing_hint(exposed[0])}. Then, if {remedy}"
        )
        return [Exposure("files-open", f"other users can {access}", hint)]

    def _closing_hint(self, file: _OpenFile) -> str:
        if self._is_shared(file):
            return (
                f"{file.path} is shared or contains other files, so give the arbitrator "
                "a directory of its own, or remove the other users' write permission"
            )
        if file.is_linked:
            command = format_command("chmod", "go-rwx", file.path)
            return f"{file.path} is behind a link. Check where it leads, then run `{command}`"
        mount = find_mount(file.path)
        if file.owner_uid != os.geteuid() and not (mount and mount.has_fixed_owners):
            owner = f"{os.geteuid()}:{os.getegid()}"
            chown = repair_hint(self._data, "chown", "-R", owner, self._data)
            # The mount table does not reveal whether a FUSE file system stores owners.
            if mount and mount.fs_type.startswith("fuse"):
                chown += f". If that changes nothing, {_MOVE_HINT}"
            return (
                f"{file.path} belongs to user {file.owner_uid}, so the arbitrator cannot "
                f"change its mode. If only the arbitrator uses the directory, {chown}"
            )
        return (
            "the arbitrator could not change the modes. "
            f"If the disk is writable and has free space, {_MOVE_HINT}"
        )


def _open_without_atime(path: str | Path, flags: int, parent: int | None = None) -> int:
    """Open for reading. Updating the access time would wake the disk, even with `relatime`."""
    try:
        return os.open(path, flags | os.O_NOATIME, dir_fd=parent)
    except PermissionError:  # Only the owner may use O_NOATIME.
        return os.open(path, flags, dir_fd=parent)


@contextmanager
def _open_directory(
    path: str | Path, parent: int | None = None, *, follow: bool = True
) -> Iterator[int]:
    flags = os.O_RDONLY | os.O_DIRECTORY | (0 if follow else os.O_NOFOLLOW)
    descriptor = _open_without_atime(path, flags, parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _to_open_file(
    path: Path, status: os.stat_result, is_secret: bool, is_exposed: bool, is_linked: bool
) -> _OpenFile:
    identity = (status.st_dev, status.st_ino, status.st_mode, status.st_uid)
    return _OpenFile(path, *identity, is_secret, is_exposed, is_linked or is_link(status))


def _reach(mode: int) -> int:
    """Return the permission bits of the classes of users who can enter a directory."""
    return _GROUP_AND_OTHERS if mode & (stat.S_IXGRP | stat.S_IXOTH) else 0


def _read_record(data: Path) -> list[str]:
    with suppress(OSError):
        flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
        descriptor = _open_without_atime(data / own_files.EXPOSED_FILE, flags)
        try:
            text = os.read(descriptor, MAX_RECORD_BYTES).decode(errors="replace")
        finally:
            os.close(descriptor)
        return [escape_unprintable(line) for line in text.splitlines()]
    return []


def describe_past_exposure(
    data: Path, owner_files: Mapping[str, bool], outcome: str = ""
) -> list[Exposure]:
    """Return a report if files were open earlier, and the owner has not dealt with that yet."""
    names = _read_record(data)
    if not names:
        return []
    access, remedy = _assess(names, owner_files)
    remove = format_host_command(format_command("rm", data / own_files.EXPOSED_FILE))
    hint = (
        f"this affected {data} ({_join(names)}){outcome}. "
        f"If {remedy}. Otherwise, dismiss this warning: {remove}"
    )
    return [Exposure("files-were-open", f"other users could {access}", hint)]


def _assess(names: Sequence[str], owner_files: Mapping[str, bool]) -> tuple[str, str]:
    """Return what others could do with these files, and the remedy, which follows an "if"."""
    access = "change the arbitrator's files"
    if any(own_files.is_secret(Path(name)) for name in names):
        access = "read the arbitrator's keys or passwords"
    elif any(map(owner_files.get, names)):
        access = "read secrets in the arbitrator's settings"
    steps = []
    if supplied := [name for name in names if name in owner_files]:
        steps.append(f"check {', '.join(supplied)}, and replace any passwords or keys there")
    # This step comes last, because the command also ends the warning.
    if len(supplied) < len(names):
        steps.append("replace the keys with `thirdvote ca renew --all`")
    condition = "someone you do not trust can log in to this host or open its shares"
    return access, f"{condition}, {'. Then '.join(steps)}"


def _join(names: Sequence[str]) -> str:
    listed = ", ".join(names[:MAX_NAMED_FILES])
    omitted_count = len(names) - MAX_NAMED_FILES
    return f"{listed} and {omitted_count} more" if omitted_count > 0 else listed
