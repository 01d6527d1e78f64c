"""Tests for files that only their owner can read."""

import errno
import os
import threading
from concurrent import futures
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.rights import needs_other_users
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.arbitrator.ledger.file import Generation, write_generation
from thirdvote.common.storage import private_file
from thirdvote.common.storage.private_file import (
    change_mode,
    copy_owner,
    create_private,
    memfd_path,
    open_private,
    write_atomically,
)

USER = 1234


@pytest.fixture
def data(tmp_path):
    """The data directory of an unprivileged arbitrator, which is a link to another disk."""
    (tmp_path / "disk").mkdir()
    os.chown(tmp_path / "disk", USER, USER)
    (tmp_path / "data").symlink_to("disk")
    return tmp_path / "data"


@pytest.fixture
def outside(tmp_path):
    """A file of root outside the data directory."""
    path = tmp_path / "outside" / "file"
    path.parent.mkdir()
    path.write_text("kept")
    path.chmod(0o640)
    return path


def link_as_user(link, target):
    link.symlink_to(target)
    os.lchown(link, USER, USER)


def describe(path):
    return path.stat().st_uid, path.stat().st_mode & 0o777, path.read_text()


@needs_other_users
@pytest.mark.parametrize("kind", ["symlink", "hard link", "directory"])
def test_owner_and_mode_are_not_changed_through_a_link(data, outside, kind):
    path = data / "pki" / "file"
    if kind == "directory":
        link_as_user(path.parent, outside.parent)
    else:
        path.parent.mkdir()
        (link_as_user if kind == "symlink" else Path.hardlink_to)(path, outside)

    with pytest.raises(OSError, match="is a link"):
        copy_owner(path, data)
    with pytest.raises(OSError, match="is a link"):
        change_mode(path, 0o666, top=data)
    assert describe(outside) == (0, 0o640, "kept")


@needs_other_users
def test_root_does_not_write_through_a_link_of_the_user(data, outside):
    link_as_user(data / "lock", outside)
    link_as_user(data / "dangling", outside.with_name("new"))
    link_as_user(data / ".new-names", outside)

    with pytest.raises(OSError, match="a file of another user"):
        open_private(data / "lock", os.O_WRONLY | os.O_TRUNC)
    with pytest.raises(FileNotFoundError):
        open_private(data / "dangling", os.O_WRONLY)
    with pytest.raises(OSError, match="a file of another user"):
        create_private(data / "lock")
    with pytest.raises(FileNotFoundError):
        create_private(data / "dangling")
    write_atomically(data / "names", ["new"])

    assert describe(outside) == (0, 0o640, "kept")
    assert list(outside.parent.iterdir()) == [outside]
    assert describe(data / "names") == (USER, 0o600, "new")


@needs_other_users
def test_opening_a_hard_link_keeps_its_owner(data, outside):
    (data / "lock").hardlink_to(outside)
    os.close(open_private(data / "lock", os.O_RDWR))
    assert describe(outside) == (0, 0o640, "kept")


@needs_other_users
@pytest.mark.parametrize("owner", [0, USER])
def test_link_to_a_file_of_its_owner_is_opened(data, outside, owner):
    (data / "ledger.db").symlink_to("../outside/file")
    os.lchown(data / "ledger.db", owner, owner)
    os.chown(outside, owner, owner)

    create_private(data / "ledger.db")
    with open(data / "ledger.db", "w", opener=open_private) as file:
        file.write("new")
    assert describe(outside) == (owner, 0o640, "new")


def test_new_file_is_closed_before_another_thread_gets_it(tmp_path, monkeypatch):
    path = tmp_path / "notify.db"
    is_open = threading.Event()
    may_close = threading.Event()

    def open_slowly(opened_path, flags):
        descriptor = open_private(opened_path, flags)
        if opened_path == path:
            is_open.set()
            may_close.wait()
        return descriptor

    monkeypatch.setattr(private_file, "open_private", open_slowly)
    with futures.ThreadPoolExecutor() as executor:
        try:
            executor.submit(create_private, path)
            assert is_open.wait(WAIT_TIMEOUT_S)
            same_file = executor.submit(create_private, path)
            executor.submit(create_private, tmp_path / "other.db").result(WAIT_TIMEOUT_S)
            assert futures.wait([same_file], timeout=0.1).not_done
        finally:
            may_close.set()

    same_file.result()
    assert describe(path) == (os.geteuid(), 0o600, "")


@needs_other_users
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
