"""Start and stop the servers under test, each with its own directory and port."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import subprocess
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from bench.image import get_thirdvote_command
from bench.nodes import PLAIN, TLS
from bench.results import QNETD, THIRDVOTE_SAFE, THIRDVOTE_STOCK
from tests.support.fakes.systemd import FakeSystemd
from tests.support.ports import free_port
from thirdvote.core.protocol.codec import HEADER, encode
from thirdvote.core.protocol.messages import Preinit
from thirdvote.types import ClusterName

START_TIMEOUT_S = 30.0

# corosync-qnetd takes seconds to close thousands of connections.
STOP_TIMEOUT_S = 30.0

# How often a starting server is polled. This limits the precision of the measured start time.
POLL_INTERVAL_S = 0.002

HANDOVER_BY_SERVER = {THIRDVOTE_STOCK: "stock", THIRDVOTE_SAFE: "safe"}


class BenchError(Exception):
    """A benchmark cannot continue."""


@dataclass(slots=True)
class Server:
    """A server process, which can be restarted on the same port and with the same data."""

    name: str
    # Returns the command line for a port and an existing directory.
    build_command: Callable[[int, Path], list[str]]
    directory: Path
    tls: bool
    # A free port is chosen at the first start if this is 0.
    port: int = 0
    # A fake systemd that keeps the listening socket open during a restart.
    manager: FakeSystemd | None = None
    process: asyncio.subprocess.Process | None = field(default=None, repr=False)

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    @property
    def security(self) -> str:
        """The connection type, as `bench.crowd` and `bench.probe` expect it in their arguments."""
        return TLS if self.tls else PLAIN

    async def spawn(self) -> None:
        """Create the process, without waiting until it accepts connections."""
        self.port = self.port or free_port()
        environment = {
            name: value for name, value in os.environ.items() if not name.startswith("THIRDVOTE_")
        }
        with (self.directory / "log").open("ab") as log:
            command = self.build_command(self.port, self.directory)
            spawn_options: dict[str, Any] = {}
            if self.manager is not None:
                environment |= self.manager.environment
                command, spawn_options = self.manager.start(command)
            self.process = await asyncio.create_subprocess_exec(
                *command, stdout=log, stderr=log, env=environment, **spawn_options
            )

    async def start(self, timeout_s: float = START_TIMEOUT_S) -> float:
        """Spawn the process, wait until it replies to a node, and return the elapsed seconds."""
        started_at = time.monotonic()
        await self.spawn()
        assert self.process is not None
        while not await _is_responding(self.port):
            if self.process.returncode is not None or time.monotonic() > started_at + timeout_s:
                await self.stop()
                log_tail = (self.directory / "log").read_text(errors="replace")[-2_000:]
                raise BenchError(f"{self.name} does not start: {log_tail}")
            await asyncio.sleep(POLL_INTERVAL_S)
        return time.monotonic() - started_at

    async def kill(self) -> None:
        assert self.process is not None
        self.process.kill()
        await self.process.wait()

    async def stop(self) -> None:
        if self.process is None or self.process.returncode is not None:
            return
        self.process.send_signal(signal.SIGTERM)
        try:
            await asyncio.wait_for(self.process.wait(), STOP_TIMEOUT_S)
        except TimeoutError:
            await self.kill()


@asynccontextmanager
async def running(server: Server) -> AsyncIterator[Server]:
    """Start a server, and stop it at the end of the block."""
    try:
        await server.start()
        yield server
    finally:
        await server.stop()


def is_qnetd_installed() -> bool:
    """Return whether both corosync-qnetd and certutil are installed."""
    return shutil.which("corosync-qnetd") is not None and shutil.which("certutil") is not None


def create_server(name: str, directory: Path, *, tls: bool = True) -> Server:
    """Prepare one of `results.SERVERS`. None of them requires a client certificate."""
    if name != QNETD:
        handover = HANDOVER_BY_SERVER[name]
        return create_thirdvote(directory, "--handover", handover, name=name, tls=tls)
    directory.mkdir(parents=True)
    _create_nss_database(directory)
    return Server(name, partial(_qnetd_command, tls=tls), directory, tls)


def create_thirdvote(
    directory: Path, *options: str, name: str = THIRDVOTE_SAFE, tls: bool = True
) -> Server:
    """Prepare `thirdvote serve`. Enrolment and the dashboard are off unless `options` set them."""
    directory.mkdir(parents=True)
    return Server(name, partial(_thirdvote_command, options=options, tls=tls), directory, tls)


def _create_nss_database(directory: Path) -> None:
    """Create the CA and the server certificate of corosync-qnetd."""
    database = directory / "nssdb"
    database.mkdir()
    noise = directory / "noise"
    noise.write_bytes(os.urandom(40))
    common = ["-d", f"sql:{database}", "-z", str(noise), "-v", "12", "-k", "rsa", "-g", "2048"]
    authority = ["-n", "QNet CA", "-s", "CN=QNet CA", "-x", "-t", "CTu,u,u"]
    server = ["-n", "QNetd Cert", "-s", "CN=Qnetd Server", "-c", "QNet CA", "-t", "u,u,u"]
    _run("certutil", "-N", "-d", f"sql:{database}", "--empty-password")
    _run("certutil", "-S", *authority, "-m", "1", *common)
    _run("certutil", "-S", *server, "-m", "2", *common)


def _qnetd_command(port: int, directory: Path, tls: bool) -> list[str]:
    address = ["-l", "127.0.0.1", "-p", str(port)]
    security = ["-s", "on" if tls else "off", "-c", "off"]
    paths = (
        f"nss_db_dir={directory / 'nssdb'},lock_file={directory / 'lock'}"
        f",local_socket_file={directory / 'socket'}"
    )
    return ["corosync-qnetd", "-f", *address, *security, "-S", paths]


def _thirdvote_command(
    port: int, directory: Path, options: tuple[str, ...], tls: bool
) -> list[str]:
    command = [*get_thirdvote_command(), "serve"]
    command += ["--data", str(directory / "data"), "--control", str(directory / "control")]
    command += ["--listen", f"127.0.0.1:{port}"]
    # Match the configuration of corosync-qnetd, for a fair comparison.
    command += ["--tls", "on" if tls else "off", "--client-cert", "off", "--late-answers", "off"]
    command += ["--enroll-ssh", "off", "--enroll-https", "off", "--dashboard", "off"]
    return [*command, *options]


async def _is_responding(port: int) -> bool:
    """Send a PREINIT, because a server may accept connections before it can reply."""
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
    except OSError:
        return False
    try:
        writer.write(encode(Preinit(1, ClusterName(b"knock"))))
        await asyncio.wait_for(reader.readexactly(HEADER.size), START_TIMEOUT_S)
    except (OSError, asyncio.IncompleteReadError):
        return False
    finally:
        writer.close()
    return True


def _run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True, stdin=subprocess.DEVNULL)
