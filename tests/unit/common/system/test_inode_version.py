"""Tests for reading an inode's version. tests/e2e/test_ledger_remount.py uses real mounts."""

import errno
import struct
from unittest.mock import Mock

import pytest

from thirdvote.common.system import inode_version
from thirdvote.common.system.inode_version import (
    InodeVersion,
    getversion_request,
    read_inode_version,
)


@pytest.fixture
def read_on_fake_mount(tmp_path, monkeypatch):
    def read(fs_type, reply):
        mount = Mock(fs_type=fs_type) if fs_type else None
        monkeypatch.setattr(inode_version, "find_mount", lambda path: mount)
        monkeypatch.setattr(inode_version, "fcntl", Mock(ioctl=Mock(side_effect=[reply])))
        (tmp_path / "file").touch()
        return read_inode_version(tmp_path / "file")

    return read


@pytest.mark.parametrize(
    ("machine", "long_bytes", "expected"),
    [
        ("x86_64", 8, 0x80087601),
        ("armv7l", 4, 0x80047601),
        # 32-bit Raspberry Pi OS often runs on a 64-bit kernel.
        ("aarch64", 4, 0x80047601),
        ("ppc64le", 8, 0x40087601),
        ("mips", 4, 0x40047601),
    ],
)
def test_request_depends_on_the_architecture(machine, long_bytes, expected):
    assert getversion_request(machine, long_bytes) == expected


def test_only_four_bytes_count(read_on_fake_mount):
    reply = struct.pack("I", 0xFFFFFFFE) + b"junk"
    assert read_on_fake_mount("ext4", reply) == InodeVersion("ext4", 0xFFFFFFFE)


@pytest.mark.parametrize("fs_type", ["fuse", "fuseblk", "overlay", "nfs4", "zfs", None])
def test_other_file_systems_have_no_version(read_on_fake_mount, fs_type):
    assert read_on_fake_mount(fs_type, bytes(8)) is None


def test_refused_ioctl_means_no_version(read_on_fake_mount):
    assert read_on_fake_mount("ext4", OSError(errno.ENOTTY, "Inappropriate ioctl")) is None
