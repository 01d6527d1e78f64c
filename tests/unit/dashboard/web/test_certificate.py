"""Tests for user-supplied TLS certificates of the dashboard."""

import asyncio
import ssl
from contextlib import suppress

import pytest
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    pkcs12,
)

from tests.support.loop_clock import wait_until
from tests.support.samples.certificate_requests import NOW
from tests.support.servers.dashboard import create_dashboard
from thirdvote.certificates import signing
from thirdvote.common.children.dashboard_settings import DashboardSettings
from thirdvote.dashboard.web.certificate import TlsContextLoader, reload_periodically
from thirdvote.errors import UserError

KEY = signing.new_key()
CERTIFICATE = signing.new_authority(KEY, NOW).certificate
PEM_CERTIFICATE = CERTIFICATE.public_bytes(Encoding.PEM)
PKCS12_BUNDLE = pkcs12.serialize_key_and_certificates(
    name=b"", key=KEY, cert=CERTIFICATE, cas=None, encryption_algorithm=NoEncryption()
)


def encode_key(encoding=Encoding.PEM, encryption=None, private_key=KEY):
    return private_key.private_bytes(encoding, PrivateFormat.PKCS8, encryption or NoEncryption())


@pytest.mark.parametrize(
    ("certificate", "key", "reason", "hint"),
    [
        pytest.param(
            CERTIFICATE.public_bytes(Encoding.DER),
            encode_key(),
            "crt is not PEM",
            "openssl x509 -inform der -in ",
            id="DER certificate",
        ),
        pytest.param(
            PKCS12_BUNDLE,
            None,
            "crt is not PEM",
            "openssl pkcs12 ",
            id="PKCS 12",
        ),
        pytest.param(
            PEM_CERTIFICATE,
            encode_key(Encoding.DER),
            "key is not PEM",
            "openssl pkey -inform der -in ",
            id="DER key",
        ),
        pytest.param(
            PEM_CERTIFICATE,
            encode_key(encryption=BestAvailableEncryption(b"secret")),
            "key is encrypted",
            "openssl pkey -in ",
            id="encrypted key",
        ),
        pytest.param(PEM_CERTIFICATE, None, "crt has no key in it", "dashboard-key", id="no key"),
        pytest.param(
            encode_key(),
            PEM_CERTIFICATE,
            "crt has no certificate in it",
            "dashboard-certificate",
            id="swapped",
        ),
        pytest.param(
            PEM_CERTIFICATE,
            encode_key(private_key=signing.new_key()),
            "the key belongs to another certificate",
            "dashboard-key",
            id="wrong key",
        ),
    ],
)
def test_invalid_file_error_has_reason_and_hint(tmp_path, certificate, key, reason, hint):
    """The files are named "crt" and "key". If `key` is None, no key file is configured."""
    (tmp_path / "crt").write_bytes(certificate)
    if key is not None:
        (tmp_path / "key").write_bytes(key)
    settings = DashboardSettings(
        dashboard_certificate=f"{tmp_path}/crt",
        dashboard_key="" if key is None else f"{tmp_path}/key",
    )

    with pytest.raises(UserError) as caught:
        TlsContextLoader(settings)

    message = str(caught.value).replace(f"the key {tmp_path}/", "")
    assert reason in message
    assert hint in caught.value.hint


def fetch_served_certificate(server_context):
    """Do a TLS handshake in memory, and return the server's certificate as DER."""
    client_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client_context.check_hostname = False
    client_context.verify_mode = ssl.CERT_NONE
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    client = client_context.wrap_bio(to_client, to_server)
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    for peer in (client, server, client, server, client):
        with suppress(ssl.SSLWantReadError):
            peer.do_handshake()
    return client.getpeercert(binary_form=True)


async def test_previous_certificate_is_served_until_key_matches(tmp_path, monkeypatch):
    def replace_file(name, content):
        (tmp_path / "new").write_bytes(content)
        (tmp_path / "new").replace(tmp_path / name)

    monkeypatch.setattr("thirdvote.dashboard.web.certificate.RELOAD_INTERVAL_S", 0.01)
    replace_file("crt", PEM_CERTIFICATE)
    replace_file("key", encode_key())
    dashboard = create_dashboard(
        tmp_path, dashboard_certificate=f"{tmp_path}/crt", dashboard_key=f"{tmp_path}/key"
    )
    loader = TlsContextLoader(dashboard.context.settings)
    new_key = signing.new_key()
    renewed = signing.new_authority(new_key, NOW).certificate

    task = asyncio.create_task(reload_periodically(loader, dashboard.context.report))
    try:
        replace_file("crt", renewed.public_bytes(Encoding.PEM))
        await wait_until(lambda: dashboard.events)
        assert "keeps its previous certificate" in dashboard.events[0]["text"]
        assert fetch_served_certificate(loader.context) == CERTIFICATE.public_bytes(Encoding.DER)

        replace_file("key", encode_key(private_key=new_key))
        loader.refresh()
        assert fetch_served_certificate(loader.context) == renewed.public_bytes(Encoding.DER)
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def test_missing_file_is_named(tmp_path):
    with pytest.raises(UserError, match="crt: no such file"):
        TlsContextLoader(DashboardSettings(dashboard_certificate=f"{tmp_path}/crt"))
