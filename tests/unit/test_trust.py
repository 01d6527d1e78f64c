"""Tests that mail, push, the heartbeat and the API client trust the same real TLS servers."""

import ssl
from contextlib import suppress

import pytest
import urllib3

from tests.support.fakes.notification_servers import (
    FakeHeartbeatServer,
    FakeSmtpServer,
    FakeWebhookServer,
)
from tests.support.samples import trust_cases
from tests.support.samples.tls_material import make_authority
from tests.support.samples.trust_cases import HOST
from thirdvote.client import Client
from thirdvote.dashboard import heartbeat_request
from thirdvote.dashboard.notify.alerting.messages import build_test_message
from thirdvote.dashboard.notify.queue.failures import Cause
from thirdvote.dashboard.notify.transport.apprise_client import send
from thirdvote.dashboard.notify.transport.library_tls import enforce_trust_rules
from thirdvote.errors import UserError

trust_case = trust_cases.trust_case

MAIL_OPTIONS = "from=nas@example.org&to=owner@example.org"


def assert_notified(server, url, is_expected):
    with server:
        failure = send(url, build_test_message(""))
    assert len(server.messages) == is_expected
    assert (failure and failure.cause) == (None if is_expected else Cause.UNTRUSTED_CERTIFICATE)


def test_mail_with_starttls(trust_case, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(trust_case.ca_file))
    server = FakeSmtpServer(certificate=trust_case.certificate)
    url = f"mailtos://{HOST}:{server.port}?{MAIL_OPTIONS}"
    assert_notified(server, url, trust_case.is_accepted)


def test_mail_with_smtps(trust_case, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(trust_case.ca_file))
    server = FakeSmtpServer().with_tls(trust_case.certificate)
    url = f"mailtos://{HOST}:{server.port}?{MAIL_OPTIONS}&mode=ssl"
    assert_notified(server, url, trust_case.is_accepted)


def test_push(trust_case, monkeypatch):
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(trust_case.ca_file))
    server = FakeWebhookServer().with_tls(trust_case.certificate)
    assert_notified(server, f"jsons://{HOST}:{server.port}/hook", trust_case.is_accepted)


def test_push_keeps_the_stricter_name_check_of_urllib3(tmp_path, monkeypatch):
    """Its version 2 rejects a host name that is only in the subject, and version 1 accepts it."""
    authority = make_authority(tmp_path)
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(authority.path))
    server = FakeWebhookServer().with_tls(authority.issue(HOST))
    is_old = urllib3.__version__.startswith("1.")
    assert_notified(server, f"jsons://{HOST}:{server.port}/hook", is_expected=is_old)


@pytest.mark.filterwarnings("ignore:Unverified HTTPS request")
def test_push_can_skip_verification(tmp_path):
    server = FakeWebhookServer().with_tls(make_authority(tmp_path).issue("other"))
    assert_notified(server, f"jsons://{HOST}:{server.port}/hook?verify=no", is_expected=True)


def test_heartbeat(trust_case, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(trust_case.ca_file))
    with FakeHeartbeatServer().with_tls(trust_case.certificate) as server:
        error = heartbeat_request.request(f"https://{HOST}:{server.port}/ping")
    assert len(server.messages) == trust_case.is_accepted
    assert ("certificate" in error) is not trust_case.is_accepted


@pytest.mark.parametrize("is_system_ca", [False, True], ids=["ca", "SSL_CERT_FILE"])
def test_api_client(trust_case, is_system_ca, monkeypatch):
    if is_system_ca:
        monkeypatch.setenv("SSL_CERT_FILE", str(trust_case.ca_file))
    ca = None if is_system_ca else str(trust_case.ca_file)
    # The server is no dashboard, so the client rejects its response in any case.
    with FakeHeartbeatServer().with_tls(trust_case.certificate) as server, suppress(UserError):
        Client(f"https://{HOST}:{server.port}", "token", ca).status()
    assert len(server.messages) == trust_case.is_accepted


def test_rules_reach_only_the_contexts_of_apprise():
    """Its XMPP service uses asyncio, which wraps no socket."""

    def is_strict_when_used():
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_hostname=HOST)
        return ssl.VERIFY_X509_STRICT in context.verify_flags

    with enforce_trust_rules():
        assert not is_strict_when_used()
    assert is_strict_when_used()
