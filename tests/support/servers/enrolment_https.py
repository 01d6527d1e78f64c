"""The real HTTPS enrolment service in a thread, for tests of the server and of its clients."""

from __future__ import annotations

import asyncio
import json
import re
import threading
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support.ports import free_port
from tests.support.samples.certificate_requests import NOW
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.certificates import inventory, paths, server_certificates
from thirdvote.common.children.child_process import EventReporter
from thirdvote.common.children.enrolment_settings import EnrolmentSettings
from thirdvote.common.children.enrolment_sockets import open_socket
from thirdvote.common.net.accept_queue import AcceptQueue
from thirdvote.core.portable import join_url
from thirdvote.core.settings import OFF
from thirdvote.enrolment.context import EnrolmentContext
from thirdvote.enrolment.https import HttpsService
from thirdvote.enrolment.window_manager import WindowManager


@dataclass
class FakeClock:
    """The service's monotonic and wall clock, which a test advances by setting `now`."""

    now: float = NOW.timestamp()


@dataclass
class HttpsServer:
    """A running `HttpsService`, with its fake clock and the events that it has reported."""

    service: HttpsService
    data: Path
    clock: FakeClock
    events: list[dict[str, Any]]
    loop: asyncio.AbstractEventLoop
    threads: list[threading.Thread] = field(default_factory=list)

    def run(self, coroutine):
        """Run a coroutine in the service's event loop, and return its result."""
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result(WAIT_TIMEOUT_S)

    def token(self, cluster="office", **options):
        """Create an enrolment token, and return its parsed join URL."""
        response = self.run(_request_token(self.service, {"cluster": cluster, **options}))
        return join_url.parse(str(response["url"]))

    @property
    def port(self):
        return int(self.service.status()["listen"].rpartition(":")[2])


def extract_join_url(line):
    """Return the URL, with the token appended, from a join command for pasting."""
    return "/".join(re.findall(r"(https://\S+) \| THIRDVOTE_TOKEN=(\S+)", line)[0])


async def _request_token(service, request):
    return await service.commands()["token"](request)


@contextmanager
def run_https_service(data, address=None, **options):
    """Run the service, and yield an `HttpsServer`. `options` are enrolment settings.

    Missing certificates are created in `data`, dated by the real clock.
    """
    server_certificates.ensure(data)
    events: list[dict[str, Any]] = []
    clock = FakeClock()
    reporter = EventReporter("enrolment", lambda line: events.append(json.loads(line)), lambda: 0.0)
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    settings = EnrolmentSettings(
        data=str(data),
        enroll_ssh=OFF,
        enroll_https=address or f"127.0.0.1:{free_port()}",
        **options,
    )
    context = EnrolmentContext(settings, reporter)
    service = HttpsService(context, WindowManager(context, lambda: clock.now, lambda: clock.now))
    server = HttpsServer(service, data, clock, events, loop)
    sock = open_socket("https", settings)
    accept_queue = AcceptQueue(sock)
    try:
        server.run(service.start(accept_queue))
        yield server
    finally:
        server.run(service.stop())
        loop.call_soon_threadsafe(accept_queue.stop)
        loop.call_soon_threadsafe(loop.stop)
        thread.join(WAIT_TIMEOUT_S)
        sock.close()
        loop.close()


def load_inventory(harness):
    """Return the records of all certificates that were signed."""
    return inventory.load(paths.pki_layout(harness.data).path)


def unrevoked_clusters(harness):
    """Return the cluster of each certificate that is not revoked."""
    return [entry.cluster for entry in load_inventory(harness) if entry.revoked_at is None]
