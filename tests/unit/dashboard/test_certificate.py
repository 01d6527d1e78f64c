"""Tests for user-supplied TLS certificates of the dashboard."""

import pytest
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    pkcs12,
)

from tests.support.samples.certificate_requests import NOW
from thirdvote.common.certificates import signing
from thirdvote.common.children.dashboard_settings import DashboardSettings
from thirdvote.dashboard.certificate import TlsContextLoader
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
