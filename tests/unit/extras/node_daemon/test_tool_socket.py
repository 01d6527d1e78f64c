"""Tests for the socket that `corosync-qdevice-tool` connects to."""

import asyncio
import shutil
import stat
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.common.qdevice.advanced import AdvancedSettings
from thirdvote.errors import UserError
from thirdvote.extras.node_daemon.tool_socket import ToolSocket

STOCK_TOOL = shutil.which("corosync-qdevice-tool", path="/usr/sbin:/usr/bin")


@dataclass
class FakeDaemon:
    """The daemon behind the socket. `text` is its status, or None if it has none."""

    path: Path
    text: str | None = "State:\t\t\tConnected\n"
    shutdown_count: int = 0

    def status(self, verbose):
        if self.text is None:
            return None
        return self.text + ("more\n" if verbose else "")

    def shutdown(self):
        self.shutdown_count += 1

    async def send(self, request):
        reader, writer = await asyncio.open_unix_connection(str(self.path))
        writer.write(request)
        try:
            return await asyncio.wait_for(reader.read(-1), WAIT_TIMEOUT_S)
        finally:
            writer.close()


@asynccontextmanager
async def local_socket(directory, advanced=None):
    path = directory / "run" / "qdevice.sock"
    daemon = FakeDaemon(path)
    tool_socket = ToolSocket(
        replace(advanced or AdvancedSettings(), local_socket_file=str(path)),
        daemon.status,
        daemon.shutdown,
    )
    tool_socket.start()
    try:
        yield daemon
    finally:
        await tool_socket.stop()
    assert not path.exists()


@pytest.mark.parametrize(
    ("line", "response"),
    [
        (b"status \n", b"OK\nState:\t\t\tConnected\n"),
        (b"STATUS Verbose\n", b"OK\nState:\t\t\tConnected\nmore\n"),
        (b"\n", b"Error\nNo command specified\n"),
        (b"list\n", b"Error\nUnknown command 'list'\n"),
    ],
)
async def test_responses_match_stock_daemon(tmp_path, line, response):
    async with local_socket(tmp_path) as daemon:
        assert await daemon.send(line) == response
        assert daemon.shutdown_count == 0


async def test_shutdown_request_stops_daemon(tmp_path):
    async with local_socket(tmp_path) as daemon:
        assert await daemon.send(b"shutdown\n") == b"OK\n"
        assert daemon.shutdown_count == 1


@pytest.mark.parametrize(
    ("status", "response"),
    [
        pytest.param(None, b"Error\nCan't get QDevice status\n", id="missing"),
        pytest.param("x" * 70_000, b"Error\nInternal IPC buffer too small\n", id="too long"),
    ],
)
async def test_unusable_status_is_reported(tmp_path, status, response):
    async with local_socket(tmp_path) as daemon:
        daemon.text = status

        assert await daemon.send(b"status\n") == response


@pytest.mark.skipif(STOCK_TOOL is None, reason="needs the package corosync-qdevice")
async def test_stock_tool_works(tmp_path):
    async with local_socket(tmp_path) as daemon:
        tool = await asyncio.create_subprocess_exec(
            STOCK_TOOL, "-sv", "-p", str(daemon.path), stdout=asyncio.subprocess.PIPE
        )
        output, _ = await asyncio.wait_for(tool.communicate(), WAIT_TIMEOUT_S)
        assert output == b"State:\t\t\tConnected\nmore\n"
        assert tool.returncode == 0


@pytest.mark.parametrize(("umask", "mode"), [(None, 0o770), (0o007, 0o770), (0o077, 0o700)])
async def test_socket_has_configured_mode(tmp_path, umask, mode):
    async with local_socket(tmp_path, AdvancedSettings(local_socket_umask=umask)) as daemon:
        assert stat.S_IMODE(daemon.path.stat().st_mode) == mode


def test_unknown_group_is_rejected(tmp_path):
    advanced = AdvancedSettings(
        local_socket_file=str(tmp_path / "s"), local_socket_gid="no such group"
    )
    with pytest.raises(UserError, match="there is no group 'no such group'"):
        ToolSocket(advanced, lambda _: "", lambda: None)
