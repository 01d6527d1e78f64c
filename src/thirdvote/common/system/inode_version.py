"""Read an inode's version, which tells a file from an earlier one with the same inode number.

The file system chooses the version when it creates the file, and writes do not change it.
`lsattr -v` shows it.
"""

from __future__ import annotations

import fcntl
import os
import struct
from pathlib import Path
from typing import NamedTuple

from thirdvote.common.system.mounts import find_mount

# These store the version on the disk, as tests/e2e/test_ledger_remount.py shows. Others, above all
# FUSE, may report a different value after each mount.
STABLE_FS_TYPES = frozenset({"ext4", "xfs", "btrfs"})

# In the number of an ioctl, these architectures mark a read with bit 30. All others use bit 31.
_BIT_30_MACHINES = ("alpha", "mips", "parisc", "ppc", "sparc")

_LONG_BYTES = struct.calcsize("l")


class InodeVersion(NamedTuple):
    """A version, which can be compared only with others from the same type of file system."""

    fs_type: str
    number: int


def read_inode_version(path: Path) -> InodeVersion | None:
    """Return the file's version, or None unless its file system is known to preserve it.

    This opens and closes the file, which releases all POSIX locks of this process on it.

    Raises:
        OSError: If the file cannot be opened.
    """
    mount = find_mount(path)
    if mount is None or mount.fs_type not in STABLE_FS_TYPES:
        return None
    request = getversion_request(os.uname().machine, _LONG_BYTES)
    # Without O_NONBLOCK, a named pipe would block the call.
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        reply = fcntl.ioctl(descriptor, request, bytes(_LONG_BYTES))
    except OSError:
        return None
    finally:
        os.close(descriptor)
    # The ioctl is declared with a long, but file systems write an int.
    (number,) = struct.unpack_from("I", reply)
    return InodeVersion(mount.fs_type, number)


def getversion_request(machine: str, long_bytes: int) -> int:
    """Return FS_IOC_GETVERSION, which Linux defines as `_IOR('v', 1, long)`."""
    read_bit = 30 if machine.startswith(_BIT_30_MACHINES) else 31
    return 1 << read_bit | long_bytes << 16 | ord("v") << 8 | 1
