"""Find a path's mount, and a container's volumes and ID, in the mount table of this process."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

MOUNTINFO_PATH = Path("/proc/self/mountinfo")

# Engines mount these files from a directory on the host that is named after the container's ID.
ENGINE_MOUNTED_FILES = frozenset({"/etc/hostname", "/etc/hosts", "/etc/resolv.conf"})
CONTAINER_ID_IN_PATH_RE = re.compile(r"/([0-9a-f]{12})[0-9a-f]{52}/")

# The directory in which an engine stores a named volume.
VOLUME_IN_PATH_RE = re.compile(r"/volumes/([\w.-]+)/_data$")


class Mount(NamedTuple):
    """A line of the mount table."""

    mount_id: str
    # The mounted directory's path within its own file system.
    root: str
    mount_point: str
    fs_type: str
    source: str
    fs_options: str

    @property
    def has_fixed_owners(self) -> bool:
        """Whether mount options usually decide the owners and modes. FUSE calls NTFS `fuseblk`."""
        return self.fs_type in ("vfat", "exfat", "ntfs", "fuseblk", "cifs", "smb3")


def find_container_id() -> str | None:
    """Return the short form of this container's ID, or None if the mounts do not reveal it."""
    for mount in _iter_mounts():
        if mount.mount_point not in ENGINE_MOUNTED_FILES:
            continue
        if match := CONTAINER_ID_IN_PATH_RE.search(mount.root):
            return match[1]
    return None


def is_on_volume(directory: Path) -> bool:
    """Return whether `directory` is on a volume, and not in the container's own file system."""
    return find_volume_mount_point(directory) is not None


def find_named_volume_mount(directory: Path) -> str | None:
    """Return `NAME:MOUNT_POINT` if the directory is on a named volume."""
    mount_point = find_volume_mount_point(directory)
    for mount in _iter_mounts():
        if mount.mount_point == mount_point and (match := VOLUME_IN_PATH_RE.search(mount.root)):
            return f"{match[1]}:{mount_point}"
    return None


def find_volume_mount_point(directory: Path) -> str | None:
    """Return the mount point of the volume that contains `directory`, ignoring / and tmpfs."""
    volumes = {mount.mount_point for mount in _iter_mounts() if mount.fs_type != "tmpfs"} - {"/"}
    for path in (directory, *directory.parents):
        if str(path) in volumes:
            return str(path)
    return None


def find_mount(path: Path) -> Mount | None:
    """Return the mount that contains `path`, or None if the path cannot be examined."""
    try:
        mount_id = _find_mount_id(path)
    except OSError:
        return None
    return next((mount for mount in _iter_mounts() if mount.mount_id == mount_id), None)


def _find_mount_id(path: Path) -> str | None:
    """Return the ID of the mount that contains `path`. Raise OSError if it cannot be opened."""
    # Ask the kernel first: comparing paths also matches mounts that are covered.
    if match := re.search(r"^mnt_id:\s*(\d+)", _read_fd_info(path), re.MULTILINE):
        return match[1]
    # Linux before 3.15, as on older Synology models, does not report the ID.
    ids = {Path(mount.mount_point): mount.mount_id for mount in _iter_mounts()}
    path = path.resolve()
    return next((ids[parent] for parent in (path, *path.parents) if parent in ids), None)


def _read_fd_info(path: Path) -> str:
    descriptor = os.open(path, os.O_PATH)
    try:
        return Path(f"/proc/self/fdinfo/{descriptor}").read_text(encoding="ascii")
    finally:
        os.close(descriptor)


def _iter_mounts() -> Iterator[Mount]:
    """Yield this process's mounts, or none if they cannot be read. proc(5) has the format."""
    with suppress(OSError):
        for line in MOUNTINFO_PATH.read_text(encoding="utf-8", errors="replace").splitlines():
            # For example: "36 35 98:0 /srv/data /var/lib/thirdvote rw - ext4 /dev/sda1 rw"
            mount_info, _, fs_info = line.partition(" - ")
            match mount_info.split(" "), fs_info.split(" ", 2):
                case [mount_id, _, _, root, mount_point, *_], [fs_type, source, fs_options]:
                    yield Mount(
                        mount_id=mount_id,
                        root=_unescape_mount_field(root),
                        mount_point=_unescape_mount_field(mount_point),
                        fs_type=fs_type,
                        source=source,
                        fs_options=fs_options,
                    )


def _unescape_mount_field(field: str) -> str:
    """Decode the three-digit octal escapes that the kernel uses for spaces and some others."""
    head, *escaped_parts = field.split("\\")
    return head + "".join(chr(int(part[:3], 8)) + part[3:] for part in escaped_parts)
