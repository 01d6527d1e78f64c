"""Tests for the advice that comes with warnings about certificates."""

from datetime import timedelta
from unittest.mock import patch

import pytest

from tests.support.samples.certificate_requests import NOW
from thirdvote.certificates import (
    expiry,
    paths,
    revocation_list,
    rollover,
    server_certificates,
    signing,
    x509_utils,
)


@pytest.fixture
def pki(tmp_path):
    server_certificates.ensure(tmp_path, NOW)
    return paths.pki_layout(tmp_path)


def collect_warnings(pki, now=NOW):
    return expiry.collect_warnings(pki.path.parent, now)


def install_expiring_server_certificate(pki):
    """Replace the server's certificate with one that expires in ten days, long before its CA."""
    key = x509_utils.read_key(pki.server_key, "key")
    ca = rollover.read_authority(pki)
    with patch.object(signing, "VALIDITY", timedelta(days=10)):
        certificate = signing.sign_server_certificate(key.public_key(), ca, NOW)
    rollover.write_certificates(pki.server_certificate, [certificate], "certificate")


def test_expiring_server_certificate_can_be_renewed(pki):
    install_expiring_server_certificate(pki)

    (warning,) = collect_warnings(pki)

    assert warning.until == f"{NOW + timedelta(days=10):%Y-%m-%d}"
    assert "it is renewed at the next start" in warning.text


def test_renewal_asks_for_a_ca_key_that_is_kept_offline(pki):
    install_expiring_server_certificate(pki)
    pki.ca_key.unlink()

    (warning,) = collect_warnings(pki)

    assert f"put {pki.ca_key} back and run `thirdvote ca renew`" in warning.text


def test_key_of_another_ca_is_reported(pki):
    rollover.write_key(pki.ca_key, signing.new_key(), "key")

    (warning,) = collect_warnings(pki)

    assert warning.text.startswith(f"no cluster can be connected: {pki.ca_key} is not the key of")


def test_corrupt_list_is_reported_until_its_copy_is_removed(pki):
    corrupt_copy = pki.path / revocation_list.CORRUPT_FILE
    corrupt_copy.write_text("garbage")
    (warning,) = collect_warnings(pki)
    assert warning.text.startswith("the list of revoked certificates was damaged")
    assert f"rm {corrupt_copy}" in warning.text

    corrupt_copy.unlink()
    assert collect_warnings(pki) == []
