"""The computer from which the owner of a Docker host uses the dashboard.

It has a real Chromium, a fake webhook, and a fake mail server that offers STARTTLS and requires a
login.
"""

import ctypes
import os
import shlex
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from playwright.sync_api import sync_playwright

from tests.e2e.lab.machine import Machine
from tests.support.chromium import CHROMIUM
from tests.support.fakes.notification_servers import FakeSmtpServer, FakeWebhookServer
from tests.support.samples.tls_material import make_authority

# The last byte of the address.
DESKTOP_NUMBER = 40

# Generous for a busy machine. Only a failing test waits this long.
TIMEOUT_MS = 120_000

# From <sched.h>. Python has this constant only since 3.12.
CLONE_NEWNET = 0x40000000


class Desktop(Machine):
    """A machine whose programs run on the test host, but in the lab's network."""

    def __init__(self, switch, folder):
        super().__init__(switch, "desktop", DESKTOP_NUMBER, folder)

    @contextmanager
    def open_browser(self):
        """Start Chromium, and yield a page that accepts the dashboard's certificate."""
        command = shlex.join(self._namespaces.network_command(CHROMIUM))
        launcher = self.folder / "chromium"
        launcher.write_text(f'#!/bin/sh\nexec {command} "$@"\n', encoding="utf-8")
        launcher.chmod(0o755)
        with (
            sync_playwright() as playwright,
            playwright.chromium.launch(
                executable_path=launcher, args=["--no-sandbox", "--no-proxy-server"]
            ) as browser,
        ):
            page = browser.new_page(ignore_https_errors=True)
            page.set_default_timeout(TIMEOUT_MS)
            yield page

    def create_mail_server(self, user, password):
        """Return a mail server on this machine's address. Use it as a context manager."""
        certificate = make_authority(self.folder / "authority").issue("mail.example.org")
        return self._create_server(FakeSmtpServer, certificate=certificate, login=(user, password))

    def create_webhook(self):
        """Return a webhook server on this machine's address. Use it as a context manager."""
        return self._create_server(FakeWebhookServer)

    def _create_server(self, server_class, **options):
        # A socket stays in the network in which it was created. Only the pool's thread moves.
        with ThreadPoolExecutor(1, initializer=self._enter_network) as pool:
            return pool.submit(server_class, (self.address, 0), **options).result()

    def _enter_network(self):
        libc = ctypes.CDLL(None, use_errno=True)
        with Path(f"/proc/{self.pid}/ns/net").open("rb") as namespace:
            if libc.setns(namespace.fileno(), CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


@contextmanager
def running_desktop(switch, folder):
    """Yield a `Desktop` that is powered on."""
    desktop = Desktop(switch, folder)
    try:
        desktop.power_on()
        yield desktop
    finally:
        desktop.end()
