"""The computer from which the owner of a Docker host uses the dashboard.

It has a real Chromium, and a fake mail server that requires STARTTLS and a login.
"""

import base64
import ctypes
import os
import shlex
import shutil
import socketserver
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from email import message_from_bytes, policy
from pathlib import Path

from playwright.sync_api import sync_playwright

from tests.e2e.lab.machine import Machine
from tests.support.fakes.notification_servers import FakeNotificationServer
from tests.support.samples.tls_material import make_authority

CHROMIUM = shutil.which("chromium")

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
        # A socket stays in the network in which it was created. Only the pool's thread moves.
        with ThreadPoolExecutor(1, initializer=self._enter_network) as pool:
            future = pool.submit(FakeSubmissionServer, self.address, certificate, user, password)
            return future.result()

    def _enter_network(self):
        libc = ctypes.CDLL(None, use_errno=True)
        with Path(f"/proc/{self.pid}/ns/net").open("rb") as namespace:
            if libc.setns(namespace.fileno(), CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


class FakeSubmissionServer(FakeNotificationServer):
    """Accepts mail only after STARTTLS and a login, as a provider's server on port 587 does."""

    def __init__(self, host, certificate, user, password):
        self.tls_context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        self.tls_context.load_cert_chain(certificate)
        self.login = [user, password]
        super().__init__((host, 0))

    def _create_server(self):
        server = socketserver.ThreadingTCPServer(self._address, _SubmissionHandler)
        server.daemon_threads = True
        server.receiver = self
        return server


class _SubmissionHandler(socketserver.StreamRequestHandler):
    is_logged_in = False

    def handle(self):
        self._reply("220 mail.example.org")
        while line := self.rfile.readline():
            verb, *arguments = line.decode().split()
            match verb.upper():
                case "EHLO":
                    is_encrypted = isinstance(self.request, ssl.SSLSocket)
                    extension = "AUTH PLAIN" if is_encrypted else "STARTTLS"
                    self._reply(f"250-mail.example.org\r\n250 {extension}")
                case "STARTTLS":
                    self._start_tls()
                case "AUTH":
                    self._log_in(arguments[-1])
                case "QUIT":
                    self._reply("221 bye")
                case _ if not self.is_logged_in:
                    self._reply("530 5.7.0 Authentication required")
                case "DATA":
                    self._receive_mail()
                case _:
                    self._reply("250 ok")

    def _start_tls(self):
        self._reply("220 go ahead")
        self.request = self.server.receiver.tls_context.wrap_socket(self.request, server_side=True)
        self.setup()

    def _log_in(self, response):
        _identity, *login = base64.b64decode(response).decode().split("\0")
        self.is_logged_in = login == self.server.receiver.login
        self._reply("235 ok" if self.is_logged_in else "535 5.7.8 Authentication failed")

    def _receive_mail(self):
        self._reply("354 end with a dot")
        lines = iter(self.rfile.readline, b".\r\n")
        mail = message_from_bytes(b"".join(lines), policy=policy.default)
        text = mail.get_body(("plain", "html")).get_content()
        self.server.receiver.on_message({"subject": mail["Subject"], "text": text})
        self._reply("250 ok")

    def _reply(self, text):
        self.wfile.write(f"{text}\r\n".encode())
