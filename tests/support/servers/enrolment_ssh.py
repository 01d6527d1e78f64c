"""The real SSH enrolment service in the test's event loop, with a fake clock."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import asyncssh

from tests.support.ports import free_port
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.certificates import server_certificates
from thirdvote.common.children.child_process import EventReporter
from thirdvote.common.children.enrolment_settings import EnrolmentSettings
from thirdvote.common.children.enrolment_sockets import open_socket
from thirdvote.common.net.accept_queue import AcceptQueue
from thirdvote.core.settings import OFF
from thirdvote.enrolment.context import EnrolmentContext
from thirdvote.enrolment.window_manager import WindowManager
from thirdvote.extras.ssh.service import SshService

# The password for tests that configure one instead of having it generated.
FIXED_PASSWORD = "a password of ours"

REQUEST_PATH = "/tmp/qdevice-net-node.crq"


@dataclass
class SshServer:
    """A running `SshService` and its events. A test advances the clock by changing `now[0]`."""

    service: SshService
    windows: WindowManager
    port: int
    events: list[dict[str, Any]]
    data: Path
    now: list[float] = field(default_factory=lambda: [1_000.0])

    async def open(self, **request):
        """Open an enrolment window, and return its password."""
        response = await self.service.commands()["open"](request)
        return str(response["password"] or FIXED_PASSWORD)

    async def close(self, **request):
        await self.service.commands()["close"](request)

    def connect(self, password, key=None, user="root"):
        """Return an async context manager for a real SSH connection to the service."""
        return asyncssh.connect(
            "127.0.0.1",
            self.port,
            username=user,
            password=password,
            client_keys=[key] if key is not None else [],
            known_hosts=None,
            config=None,
            agent_path=None,
            connect_timeout=WAIT_TIMEOUT_S,
        )

    def texts(self):
        return "\n".join(event["text"] for event in self.events)


def create_ssh_service(settings):
    """Return an `SshService` that has not been started and discards its events."""
    context = EnrolmentContext(settings, EventReporter("enrolment", lambda line: None, lambda: 0.0))
    return SshService(context, WindowManager(context))


@asynccontextmanager
async def run_ssh_service(directory, **settings):
    """Run the service on a free loopback port, and yield an `SshServer`."""
    data = directory / "data"
    if not data.exists():
        server_certificates.ensure(data)
    events: list[dict[str, Any]] = []
    port = free_port()
    enrolment_settings = EnrolmentSettings(
        data=str(data), enroll_ssh=f"127.0.0.1:{port}", enroll_https=OFF, **settings
    )
    now = [1_000.0]
    reporter = EventReporter(
        "enrolment", lambda line: events.append(json.loads(line)), lambda: now[0]
    )
    context = EnrolmentContext(enrolment_settings, reporter)
    windows = WindowManager(context, lambda: now[0], lambda: 1_800_000_000 + now[0])
    service = SshService(context, windows)
    await service.start(AcceptQueue(open_socket("ssh", enrolment_settings)))
    try:
        yield SshServer(service, windows, port, events, data, now)
    finally:
        await service.stop()


async def request_certificate(connection, cluster, csr=None):
    """Upload a certificate request, and return the result of the command that signs it."""
    async with connection.start_sftp_client() as sftp, sftp.open(REQUEST_PATH, "wb") as file:
        await file.write(csr if csr is not None else make_csr(cluster))
    return await connection.run(f"corosync-qnetd-certutil -s -c {REQUEST_PATH} -n '{cluster}'")


async def assert_enrolls(connection, cluster):
    result = await request_certificate(connection, cluster)
    assert result.exit_status == 0, result.stderr
