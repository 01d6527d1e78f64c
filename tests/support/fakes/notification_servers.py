"""Fake recipients of notifications: a webhook server and an SMTP server."""

from __future__ import annotations

import json
import socketserver
import ssl
import threading
import time
from base64 import b64decode
from contextlib import suppress
from email import message_from_bytes, policy
from http.server import BaseHTTPRequestHandler, HTTPServer, ThreadingHTTPServer
from typing import Any

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S


class FakeNotificationServer:
    """A server that runs in a thread and records the messages that it accepts.

    Attributes:
        is_failing: Makes the webhook server respond with status 503.
        reject: Called with the title and text of each message. It returns an HTTP status or an SMTP
            reply to reject the message, or None to accept it.
        delay_s: How long the webhook server waits before it responds.
        messages: The accepted messages.
    """

    def __init__(self, address=("127.0.0.1", 0)):
        self._address = address
        self.is_failing = False
        self.reject: Any = lambda title, text: None
        self.delay_s = 0.0
        self.messages: list[dict[str, Any]] = []
        self._condition = threading.Condition()
        self._server = self._create_server()
        self._thread = threading.Thread(
            target=self._server.serve_forever, kwargs={"poll_interval": 0.05}
        )

    def _create_server(self):
        raise NotImplementedError

    @property
    def port(self):
        return self._server.server_address[1]

    def with_tls(self, certificate):
        """Speak TLS from the first byte, with the chain and key in a PEM file. Return self."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate)
        # A client that closes with an unread ticket would reset the connection.
        context.num_tickets = 0
        self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        return self

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()

    def on_message(self, message):
        with self._condition:
            self.messages.append(message)
            self._condition.notify_all()

    def wait(self, count):
        """Wait for at least `count` messages, and return all of them."""
        with self._condition:
            assert self._condition.wait_for(
                lambda: len(self.messages) >= count, 2 * WAIT_TIMEOUT_S
            ), self.messages
            return list(self.messages)

    def assert_no_more_than(self, count, seconds):
        """Wait for `seconds`, and fail if the number of messages exceeds `count`."""
        with self._condition:
            assert not self._condition.wait_for(lambda: len(self.messages) > count, seconds), (
                self.messages
            )


class FakeWebhookServer(FakeNotificationServer):
    """Receives apprise's `json://` requests, which have a `title`, a `message` and a `type`."""

    def _create_server(self):
        receiver = self
        self.request_headers = []

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                receiver.request_headers.append(self.headers)
                content = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                if receiver.is_failing:
                    error = 503
                else:
                    error = receiver.reject(content["title"], content["message"])
                if not error:
                    receiver.on_message({**content, "path": self.path})
                time.sleep(receiver.delay_s)
                self.send_response(error or 200)
                self.end_headers()

            def log_message(self, *_):
                pass

        return HTTPServer(self._address, Handler)

    def url(self, secret="secret-token"):
        return f"json://127.0.0.1:{self.port}/{secret}"


class FakeHeartbeatServer(FakeNotificationServer):
    """Records the path of each GET request. While `gate` is cleared, it does not respond.

    It responds with `body`, or redirects to the path that `redirects` has for the requested one.
    """

    def _create_server(self):
        receiver = self
        self.gate = threading.Event()
        self.gate.set()
        self.body = b""
        self.redirects = {}

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                receiver.on_message({"path": self.path})
                receiver.gate.wait()
                with suppress(OSError):  # The client may have given up.
                    if self.path in receiver.redirects:
                        self.send_response(302)
                        self.send_header("Location", receiver.redirects[self.path])
                    else:
                        self.send_response(503 if receiver.is_failing else 200)
                    self.send_header("Content-Type", "text/html")
                    self.end_headers()
                    self.wfile.write(receiver.body)

            def log_message(self, *_):
                pass

        return ThreadingHTTPServer(self._address, Handler)

    def __exit__(self, *_):
        self.gate.set()
        super().__exit__()

    def url(self):
        return f"http://127.0.0.1:{self.port}/secret-token?status=up"


class FakeSmtpServer(FakeNotificationServer):
    """Speaks just enough SMTP to accept mail.

    `replies` overrides the reply to a command, such as RCPT, or with END the reply to the mail's
    content. If `certificate` is the path of a PEM file, the server offers STARTTLS. If `login` is a
    user name and a password, it requires AUTH PLAIN.
    """

    def __init__(self, *address, certificate=None, login=None, **replies):
        self.certificate = certificate
        self.login = login
        self.unknown_recipients = set()
        self.replies = {"QUIT": "221 bye", **replies}
        if login:
            self.replies["EHLO"] = "250-mail.example.org\r\n250 AUTH PLAIN"
        if certificate:
            self.replies["EHLO"] = "250-mail.example.org\r\n250-AUTH PLAIN\r\n250 STARTTLS"
            self.replies["STARTTLS"] = "220 go ahead"
        super().__init__(*address)

    def _create_server(self):
        server = socketserver.ThreadingTCPServer(self._address, _SmtpHandler)
        server.daemon_threads = True
        server.receiver = self
        return server

    def url(self):
        query = "from=arbitrator@example.org&to=admin@example.org&format=text"
        return f"mailto://127.0.0.1:{self.port}?{query}"


class _SmtpHandler(socketserver.StreamRequestHandler):
    def handle(self):
        self._needs_login = bool(self.server.receiver.login)
        self._reply("220 mail.example.org")
        while line := self.rfile.readline():
            verb = line.split()[0].upper().decode()
            if verb == "MAIL":
                self._recipients = []
            if verb in ("MAIL", "DATA") and self._needs_login:
                self._reply("530 5.7.0 authentication required")
            elif verb == "RCPT" and not self._add_recipient(line):
                self._reply("550 5.1.1 no such user")
            elif verb == "DATA":
                self._receive_mail()
            elif verb == "AUTH" and self.server.receiver.login:
                self._check_login(line)
            else:
                self._reply(self.server.receiver.replies.get(verb, "250 ok"))
            if verb == "STARTTLS" and not self._start_tls():
                return

    def _add_recipient(self, line):
        address = line.decode().partition("<")[2].partition(">")[0]
        is_known = address not in self.server.receiver.unknown_recipients
        if is_known:
            self._recipients.append(address)
        return is_known

    def _check_login(self, line):
        _, user, password = b64decode(line.split()[2]).decode().split("\0")
        if (user, password) == self.server.receiver.login:
            self._needs_login = False
            self._reply("235 welcome")
        else:
            # A careless server repeats the password.
            self._reply(f"535 5.7.8 wrong password {password} here")

    def _receive_mail(self):
        receiver = self.server.receiver
        self._reply("354 end with a dot")
        # A sender doubles a dot at the start of a line, so that only the end is a single dot.
        lines = (line.removeprefix(b".") for line in iter(self.rfile.readline, b".\r\n"))
        mail = message_from_bytes(b"".join(lines), policy=policy.default)
        text = _get_body_text(mail)
        if error := receiver.reject(mail["Subject"], text):
            self._reply(error)
        elif "END" in receiver.replies:
            self._reply(receiver.replies["END"])
        else:
            headers = {"subject": mail["Subject"], "from": mail["From"], "to": mail["To"]}
            receiver.on_message(
                {**headers, "text": text, "mail": mail, "recipients": self._recipients}
            )
            self._reply("250 ok")

    def _start_tls(self):
        """Perform the TLS handshake, and return whether it succeeded."""
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(self.server.receiver.certificate)
        try:
            self.request = context.wrap_socket(self.request, server_side=True)
        except OSError:  # The client rejected the certificate.
            return False
        self.setup()
        return True

    def _reply(self, text):
        self.wfile.write(f"{text}\r\n".encode())


def _get_body_text(mail):
    return str(mail.get_body(("plain", "html")).get_content())
