"""Tests for notifications to systemd. test_listener.py covers the port that systemd holds."""

import asyncio
import errno
import os
import socket

import pytest

from thirdvote.common.system.systemd import get_watchdog_interval_s, notify, start_watchdog


@pytest.mark.parametrize("abstract", [False, True])
def test_systemd_is_notified(tmp_path, monkeypatch, abstract):
    name = f"@thirdvote-{os.getpid()}" if abstract else str(tmp_path / "n")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(name.replace("@", "\0") if abstract else name)
        monkeypatch.setenv("NOTIFY_SOCKET", name)
        notify("READY=1")
        assert manager.recv(100) == b"READY=1"


@pytest.mark.parametrize("path", ["", "relative", "/nobody/listens/here"])
def test_notifying_without_systemd_does_nothing(monkeypatch, path):
    monkeypatch.setenv("NOTIFY_SOCKET", path)
    notify("READY=1")


@pytest.mark.parametrize(
    ("microseconds", "process", "interval"),
    [
        ("3000000", "", 1.5),
        ("3000000", "own", 1.5),
        ("3000000", "1", None),
        ("", "", None),
        ("0", "", None),
        ("x", "", None),
    ],
)
def test_watchdog_interval_is_half_the_timeout(monkeypatch, microseconds, process, interval):
    monkeypatch.setenv("WATCHDOG_USEC", microseconds)
    monkeypatch.setenv("WATCHDOG_PID", str(os.getpid()) if process == "own" else process)
    assert get_watchdog_interval_s() == interval


async def test_watchdog_pings_need_no_free_file_descriptor(tmp_path, monkeypatch):
    def fail_too_many_files(*_):
        raise OSError(errno.EMFILE, "Too many open files")

    loop = asyncio.get_running_loop()
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "n"))
    monkeypatch.setenv("WATCHDOG_PID", "")
    monkeypatch.setenv("WATCHDOG_USEC", "")
    await start_watchdog(loop)  # Without a timeout, the task ends at once.

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "n"))
        manager.setblocking(False)
        monkeypatch.setenv("WATCHDOG_USEC", "2000")
        task = start_watchdog(loop)
        assert await loop.sock_recv(manager, 100) == b"WATCHDOG=1"

        monkeypatch.setattr(socket, "socket", fail_too_many_files)
        assert [await loop.sock_recv(manager, 100) for _ in range(3)] == [b"WATCHDOG=1"] * 3
        task.cancel()
