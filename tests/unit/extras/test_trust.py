"""Tests that the MQTT and etcd clients trust the same servers as all other clients."""

import socket
import ssl

import pytest

from tests.support.fakes.notification_servers import FakeWebhookServer
from tests.support.samples import trust_cases
from tests.support.samples.trust_cases import HOST
from thirdvote.core.settings.etcd_url import parse_etcd_url
from thirdvote.extras.group import etcd
from thirdvote.extras.mqtt import publisher

trust_case = trust_cases.trust_case


def create_etcd_context(ca_file):
    query = f"?ca={ca_file}" if ca_file else ""
    return etcd._create_tls_context(parse_etcd_url(f"etcds://{HOST}{query}"))


def is_trusted(context, certificate):
    with (
        FakeWebhookServer().with_tls(certificate) as server,
        socket.create_connection(("127.0.0.1", server.port)) as sock,
    ):
        try:
            context.wrap_socket(sock, server_hostname=HOST).close()
        except ssl.SSLCertVerificationError:
            return False
    return True


@pytest.mark.parametrize(
    "create_context", [publisher._create_tls_context, create_etcd_context], ids=["mqtt", "etcd"]
)
def test_named_and_system_cas_follow_the_rules(create_context, trust_case, monkeypatch):
    named = create_context(str(trust_case.ca_file))
    monkeypatch.setenv("SSL_CERT_FILE", str(trust_case.ca_file))
    system = create_context("")

    assert is_trusted(named, trust_case.certificate) is trust_case.is_accepted
    assert is_trusted(system, trust_case.certificate) is trust_case.is_accepted
