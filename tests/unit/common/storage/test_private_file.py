"""Tests for files that only their owner can read."""

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from thirdvote.arbitrator.ledger_file import Generation, write_generation
from thirdvote.common.storage.private_file import memfd_path, open_private


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_files_created_by_root_inherit_owner(tmp_path):
    os.chown(tmp_path, 1234, 5678)
    os.close(open_private(tmp_path / "lock", os.O_RDWR))
    write_generation(tmp_path / "ledger.generation", Generation(1, closed=False))
    for path in tmp_path.iterdir():
        status = path.stat()
        assert status.st_uid == 1234
        assert status.st_gid == 5678
        assert status.st_mode & 0o777 == 0o600


@pytest.mark.parametrize("missing_in", ["python", "kernel"])
def test_in_memory_works_without_memfd_create(monkeypatch, missing_in):
    if missing_in == "python":
        monkeypatch.delattr(os, "memfd_create", raising=False)
    else:
        error = OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
        monkeypatch.setattr(os, "memfd_create", Mock(side_effect=error), raising=False)
    with memfd_path(b"secret") as path:
        file = Path(path)
        # OpenSSL opens the path twice, for the certificate and for the key.
        assert [file.read_bytes(), file.read_bytes()] == [b"secret", b"secret"]
        status = file.stat()
        assert status.st_dev == Path("/dev/shm").stat().st_dev
        assert status.st_nlink == 0
        assert status.st_mode & 0o777 == 0o600
