"""Tests that a failure names its likeliest cause, with real apprise and fake servers."""

import socketserver

import pytest

from tests.support.fakes.notification_servers import FakeSmtpServer, FakeWebhookServer
from tests.support.ports import free_port
from thirdvote.dashboard.notify.apprise_client import AppriseLogCapture, send
from thirdvote.dashboard.notify.email_form import build_email_url
from thirdvote.dashboard.notify.messages import build_test_message
from thirdvote.dashboard.notify.url_hints import CONNECTION_HINTS, Cause

pytestmark = pytest.mark.usefixtures("apprise_log")

LOGIN = {"user": "me@example.org", "password": "secret-word"}


class FakeScriptedServer(FakeSmtpServer):
    """Sends the given replies in order, whatever it receives, and then hangs up."""

    def __init__(self, *script):
        self._script = script
        super().__init__()

    def _create_server(self):
        script = self._script

        class Handler(socketserver.StreamRequestHandler):
            def handle(self):
                for position, reply in enumerate(script):
                    if position:
                        self.rfile.readline()
                    self.wfile.write(f"{reply}\r\n".encode())

        return socketserver.TCPServer(self._address, Handler)


def send_test(url):
    AppriseLogCapture()
    return str(send(url, build_test_message("")))


def submit_form(port, **fields):
    form = {"server": "127.0.0.1", "encryption": "none", "recipients": "you@example.org"}
    return send_test(build_email_url(form | {"port": str(port)} | fields))


def form_hint(cause):
    return CONNECTION_HINTS[cause].for_form or CONNECTION_HINTS[cause].for_url


@pytest.mark.parametrize(
    ("server", "fields", "cause"),
    [
        ({}, {"encryption": "ssl"}, Cause.NEEDS_STARTTLS),
        ({}, {"encryption": "starttls"}, Cause.NO_STARTTLS),
        ({}, LOGIN, Cause.NEEDS_ENCRYPTION),
        ({"MAIL": "530 5.7.0 Must issue a STARTTLS command first"}, {}, Cause.NEEDS_ENCRYPTION),
        ({"login": ("me", "other")}, LOGIN, Cause.LOGIN_REFUSED),
        ({"login": ("me", "other")}, {}, Cause.NEEDS_LOGIN),
        ({"RCPT": "554 5.7.1 Relay access denied"}, {}, Cause.NEEDS_LOGIN),
        ({"MAIL": "550 not yours"}, {}, Cause.SENDER_REFUSED),
        ({"RCPT": "553 5.7.1 Sender address rejected"}, {}, Cause.SENDER_REFUSED),
        ({"END": "554 5.2.252 SendAsDenied"}, {}, Cause.SENDER_REFUSED),
        ({"RCPT": "550 5.1.1 no such user"}, {}, Cause.RECIPIENT_REFUSED),
    ],
)
def test_mail_failure_names_the_field_to_change(server, fields, cause):
    with FakeSmtpServer(**server) as smtp:
        assert form_hint(cause) in submit_form(smtp.port, **fields)


@pytest.mark.parametrize(
    ("script", "cause"), [((), Cause.NEEDS_SSL), (("* OK IMAP4 ready",), Cause.NOT_SMTP)]
)
def test_wrong_kind_of_port_is_recognized(script, cause):
    with FakeScriptedServer(*script) as server:
        assert form_hint(cause) in submit_form(server.port)


def test_refused_login_is_reported_although_server_hangs_up():
    script = ("220 mail", "250-mail\r\n250 AUTH PLAIN LOGIN", "535 5.7.8 Bad credentials")
    with FakeScriptedServer(*script) as server:
        error = submit_form(server.port, **LOGIN)

    assert "535 5.7.8" in error
    assert form_hint(Cause.LOGIN_REFUSED) in error


def test_hint_uses_the_terms_in_which_target_was_entered():
    port = free_port()
    hint = CONNECTION_HINTS[Cause.NO_CONNECTION]

    assert hint.for_form in submit_form(port)
    assert hint.for_url in send_test(f"mailto://127.0.0.1:{port}?from=me@example.org")
    assert hint.for_url in send_test(f"json://127.0.0.1:{port}")


@pytest.mark.parametrize(("status", "cause"), [(401, Cause.TOKEN_REFUSED), (404, Cause.NOT_FOUND)])
def test_http_status_gets_a_hint(status, cause):
    with FakeWebhookServer() as webhook:
        webhook.reject = lambda title, text: status
        assert CONNECTION_HINTS[cause].for_url in send_test(webhook.url())


def test_https_to_a_plain_port_gets_a_hint():
    with FakeSmtpServer() as plain_server:
        error = send_test(f"jsons://127.0.0.1:{plain_server.port}")
    assert CONNECTION_HINTS[Cause.NO_TLS].for_url in error
