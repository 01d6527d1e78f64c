"""Tests that a failure names its likeliest cause, with real apprise and fake servers."""

import socketserver

import pytest
import requests

from tests.support.fakes.notification_servers import FakeSmtpServer, FakeWebhookServer
from tests.support.ports import free_port
from thirdvote.dashboard.notify.alerting.messages import build_test_message
from thirdvote.dashboard.notify.queue.failures import Cause
from thirdvote.dashboard.notify.targets.email_form import build_email_url
from thirdvote.dashboard.notify.transport.apprise_client import send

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
    return send(url, build_test_message("")).text


def submit_form(port, **fields):
    form = {"server": "127.0.0.1", "encryption": "none", "recipients": "you@example.org"}
    return send_test(build_email_url(form | {"port": str(port)} | fields))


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
        assert cause.form_hint in submit_form(smtp.port, **fields)


@pytest.mark.parametrize(
    ("script", "cause"), [((), Cause.NEEDS_SSL), (("* OK IMAP4 ready",), Cause.NOT_SMTP)]
)
def test_wrong_kind_of_port_is_recognized(script, cause):
    with FakeScriptedServer(*script) as server:
        assert cause.form_hint in submit_form(server.port)


def test_refused_login_is_reported_although_server_hangs_up():
    script = ("220 mail", "250-mail\r\n250 AUTH PLAIN LOGIN", "535 5.7.8 Bad credentials")
    with FakeScriptedServer(*script) as server:
        error = submit_form(server.port, **LOGIN)

    assert "535 5.7.8" in error
    assert Cause.LOGIN_REFUSED.form_hint in error


@pytest.mark.parametrize(
    "steps",
    [
        (),
        ("220 mail", "250-mail\r\n250 AUTH PLAIN"),
        ("220 mail", "250-mail\r\n250 AUTH PLAIN", "235 ok"),
        ("220 mail", "250-mail\r\n250 AUTH PLAIN", "235 ok", "250 ok"),
    ],
    ids=["greeting", "login", "sender", "recipient"],
)
def test_reply_is_shown_as_one_line_of_safe_text(steps):
    reply = f'554-It\'s "ungültig".\r\n554 See {LOGIN["password"]} \x1b[2J'
    with FakeScriptedServer(*steps, reply) as server:
        error = submit_form(server.port, **LOGIN)

    assert '554 It\'s "ungültig". See … ' in error
    assert error.isprintable()


def test_hint_uses_the_terms_in_which_target_was_entered():
    port = free_port()
    cause = Cause.NO_CONNECTION

    assert cause.form_hint in submit_form(port)
    assert cause.hint in send_test(f"mailto://127.0.0.1:{port}?from=me@example.org")
    assert cause.hint in send_test(f"json://127.0.0.1:{port}")


@pytest.mark.parametrize(("status", "cause"), [(401, Cause.TOKEN_REFUSED), (404, Cause.NOT_FOUND)])
def test_http_status_gets_a_hint(status, cause):
    with FakeWebhookServer() as webhook:
        webhook.reject = lambda title, text: status
        assert cause.hint in send_test(webhook.url())


def test_https_to_a_plain_port_gets_a_hint():
    with FakeSmtpServer() as plain_server:
        error = send_test(f"jsons://127.0.0.1:{plain_server.port}")
    assert Cause.NO_TLS.hint in error
    assert "write http://" in error


def test_hanging_webhook_gets_a_hint(internet):
    def respond(request):
        try:
            raise TimeoutError
        except OSError as error:
            raise requests.ReadTimeout from error

    internet.respond = respond
    assert "webhook must respond" in send_test("json://nas/hook")


def test_error_at_quit_is_no_failure():
    with FakeSmtpServer(QUIT="x" * 9_000) as smtp:
        assert send(smtp.url(), build_test_message("")) is None
