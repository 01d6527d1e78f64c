"""Tests for the virtual file system and its SFTP server."""

import asyncio
import errno
import inspect
from contextlib import contextmanager, suppress

import asyncssh
import pytest

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.enrolment_ssh import run_ssh_service
from thirdvote.extras.ssh.files import (
    CA_PATH,
    HOME,
    MAX_DIRECTORIES,
    MAX_FILE_BYTES,
    MAX_FILES,
    MAX_PATH_BYTES,
    NSSDB,
    VirtualFileError,
    VirtualFileSystem,
    certificate_path,
    resolve_path,
)
from thirdvote.extras.ssh.sftp import MAX_HANDLES, VirtualSftpServer


def make_file_system():
    return VirtualFileSystem(b"the authority", created_at=1_000)


def put(file_system, path, data=b"x"):
    file_system.open_for_writing(path, now=2_000, truncate=True)
    file_system.write(path, offset=0, data=data, now=2_000)


@contextmanager
def raises_errno(*expected):
    with pytest.raises(VirtualFileError) as caught:
        yield
    assert caught.value.errno in expected


# Members of `asyncssh.SFTPServer` that touch no files and need no override.
NON_FILE_METHODS = {
    "__init__",
    "channel",
    "connection",
    "env",
    "logger",
    "convert_attrs",
    "format_longname",
    "_to_sftpname",
}


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/tmp/a", "/tmp/a"),
        ("a", f"{HOME}/a"),
        (".", "/root"),
        ("", "/root"),
        ("~", "/root"),
        ("~/x", f"{HOME}/x"),
        ("~root/.ssh", f"{HOME}/.ssh"),
        ("~other/x", f"{HOME}/~other/x"),
        ("/", "/"),
        ("//tmp//./a/", "/tmp/a"),
        ("/tmp/../etc/shadow", "/etc/shadow"),
        ("/../../../..", "/"),
        (f"{NSSDB}/../../../shadow", "/etc/shadow"),
    ],
)
def test_paths_stay_below_root(path, expected):
    assert resolve_path(path) == expected


@pytest.mark.parametrize(
    ("path", "expected_errno"),
    [
        ("/tmp/a\0b", errno.EINVAL),
        ("/" + "a/" * MAX_PATH_BYTES, errno.ENAMETOOLONG),
        ("/tmp/" + "a" * 256, errno.ENAMETOOLONG),
        ("/tmp/" + "ä" * 128, errno.ENAMETOOLONG),
    ],
    ids=["null byte", "long path", "long name", "long name in bytes"],
)
def test_invalid_paths_are_rejected(path, expected_errno):
    with raises_errno(expected_errno):
        resolve_path(path)


@pytest.mark.parametrize(
    "path", ["/a", "/etc/passwd", "/etc/corosync/a", "/var/a", "/nowhere/a", "/tmp/folder/a"]
)
def test_files_cannot_be_created_in_other_directories(path):
    with raises_errno(errno.EACCES, errno.ENOENT):
        put(make_file_system(), path)


def test_signed_certificates_are_read_only():
    file_system = make_file_system()
    certificate = file_system.put_certificate("web", b"certificate", now=5)
    assert file_system.read(certificate) == b"certificate"

    for path in (CA_PATH, certificate):
        with raises_errno(errno.EACCES):
            put(file_system, path)
        with raises_errno(errno.ENOENT):
            file_system.write(path, offset=0, data=b"x", now=0)
        with raises_errno(errno.EACCES):
            file_system.truncate(path, size=0)

    # Only the cluster's certificate can be removed.
    with raises_errno(errno.EACCES):
        file_system.remove(CA_PATH)
    file_system.remove(certificate)
    assert not file_system.is_file(certificate)


def test_file_size_is_limited():
    file_system = make_file_system()
    put(file_system, "/tmp/a", b"x" * MAX_FILE_BYTES)

    for offset in (MAX_FILE_BYTES, 1 << 62, -1):
        with raises_errno(errno.EFBIG):
            file_system.write("/tmp/a", offset, b"x", now=0)
    with raises_errno(errno.EFBIG):
        file_system.truncate("/tmp/a", size=1 << 62)

    assert len(file_system.read("/tmp/a")) == MAX_FILE_BYTES


def test_file_count_is_limited():
    file_system = make_file_system()
    put(file_system, "/tmp/a", b"x" * MAX_FILE_BYTES)

    with raises_errno(errno.EDQUOT):
        for number in range(MAX_FILES):
            put(file_system, f"/tmp/{number}")


def test_directory_can_be_created_and_removed_once():
    file_system = make_file_system()
    lock = "/run/.crmsh_lock_directory"

    file_system.create_directory(lock, now=7)
    with raises_errno(errno.EEXIST):
        file_system.create_directory(lock, now=8)
    assert file_system.stat(lock).modified == 7

    file_system.remove_directory(lock)
    with raises_errno(errno.ENOENT):
        file_system.remove_directory(lock)


def test_built_in_directories_are_protected():
    file_system = make_file_system()

    with raises_errno(errno.EACCES):
        file_system.create_directory("/etc/x", now=8)
    with raises_errno(errno.EACCES):
        file_system.remove_directory("/tmp")


def test_directory_count_is_limited():
    file_system = make_file_system()

    with raises_errno(errno.EDQUOT):
        for number in range(MAX_DIRECTORIES + 1):
            file_system.create_directory(f"/run/{number}", now=0)


def test_path_is_never_both_file_and_directory():
    file_system = make_file_system()
    put(file_system, "/tmp/a")
    file_system.create_directory("/tmp/lock", now=0)
    for directory in ("/tmp/lock", f"{HOME}/.ssh"):
        with raises_errno(errno.EEXIST):
            file_system.rename("/tmp/a", directory, overwrite=True)

    file_system.create_directory(certificate_path("web"), now=0)
    file_system.put_certificate("web", b"certificate", now=0)
    assert not file_system.is_directory(certificate_path("web"))


def test_all_sftp_file_methods_are_overridden():
    base_methods = {
        name
        for name, member in vars(asyncssh.SFTPServer).items()
        if inspect.isfunction(member) or isinstance(member, property)
    }
    not_overridden = (
        {name for name in base_methods if not name.startswith("_")}
        - vars(VirtualSftpServer).keys()
        - NON_FILE_METHODS
    )
    assert sorted(not_overridden) == []


async def test_sftp_writes_reads_and_removes_files(tmp_path):
    async with run_ssh_service(tmp_path) as server:
        password = await server.open()
        async with server.connect(password) as connection, connection.start_sftp_client() as sftp:
            async with sftp.open("/tmp/a", "wb") as file:
                await file.write(b"request")
            async with sftp.open("/tmp/a", "ab") as file:
                await file.write(b" and more")
            async with sftp.open("/tmp/a", "rb") as file:
                assert await file.read() == b"request and more"
            assert await sftp.getsize("/tmp/a") == len(b"request and more")

            await sftp.rename("/tmp/a", "/tmp/b")
            assert sorted(await sftp.listdir("/tmp")) == ["b"]

            # These requests only need to succeed.
            await sftp.posix_rename("/tmp/b", "/tmp/c")
            await sftp.chmod("/tmp/c", 0o600)
            await sftp.truncate("/tmp/c", 3)
            await sftp.remove("/tmp/c")
            await sftp.mkdir("/run/lock")
            await sftp.rmdir("/run/lock")

            assert await sftp.realpath("../tmp/./x") == "/tmp/x"
            async with sftp.open(CA_PATH, "rb") as file:
                assert await file.read() == (server.data / "pki" / "ca.crt").read_bytes()


async def test_client_that_writes_too_much_is_disconnected(tmp_path):
    async with run_ssh_service(tmp_path) as server:
        password = await server.open()
        async with server.connect(password) as connection, connection.start_sftp_client() as sftp:
            file = await sftp.open("/tmp/a", "wb")
            await file.write(b"x" * MAX_FILE_BYTES, 0)
            with pytest.raises(asyncssh.SFTPFailure, match="would have more than"):
                await file.write(b"x", MAX_FILE_BYTES)
            with pytest.raises(asyncssh.SFTPFailure):
                await file.write(b"x", 1 << 40)

            # The server hangs up at some point during these writes.
            for number in range(100):
                with suppress(asyncssh.SFTPError, asyncssh.DisconnectError, ConnectionError):
                    await file.write(b"x" * 16_384, MAX_FILE_BYTES + number)
            await asyncio.wait_for(connection.wait_closed(), WAIT_TIMEOUT_S)
    assert "far too much was sent to /tmp/a" in server.texts()


async def test_open_files_are_limited(tmp_path):
    async with run_ssh_service(tmp_path) as server:
        password = await server.open()
        async with server.connect(password) as connection, connection.start_sftp_client() as sftp:
            files = [await sftp.open(CA_PATH, "rb") for _ in range(MAX_HANDLES)]
            with pytest.raises(asyncssh.SFTPFailure, match="files are open at once"):
                await sftp.open(CA_PATH, "rb")
            await files[0].close()
            await sftp.open(CA_PATH, "rb")
