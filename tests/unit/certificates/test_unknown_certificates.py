"""Tests for certificates missing from the inventory when a stolen CA is replaced."""

from datetime import UTC, datetime

import pytest

from tests.support.samples.certificate_requests import make_csr
from thirdvote.certificates import (
    arbitrator_client,
    cluster_certificates,
    expiry,
    inventory,
    paths,
    revocation_list,
    rollover,
    server_certificates,
    signing,
    unknown_certificates,
    x509_utils,
)
from thirdvote.certificates.revocation import DISPLAYED_SERIAL_DIGITS
from thirdvote.errors import UserError

NOW = datetime.now(UTC)


@pytest.fixture
def data(tmp_path):
    server_certificates.ensure(tmp_path, NOW)
    cluster_certificates.sign(tmp_path, make_csr("office"), "office", NOW)
    return tmp_path


def present_unknown_certificate(data, name):
    """Simulate a node presenting a certificate signed elsewhere, and return its serial number."""
    certificate = signing.sign_cluster_certificate(
        signing.new_key().public_key(), name, server_certificates.load_authority(data), NOW
    )
    signed = x509_utils.to_inventory_entry(certificate, name, "seen", "", None)
    fields = {
        "serial_number": signed.serial_number,
        "authority": signed.authority,
        "cluster": name,
        "subject": name,
        "node": None,
        "fingerprint_sha256": signed.fingerprint_sha256,
        "valid_from": signed.valid_from.isoformat(),
        "valid_until": signed.valid_until.isoformat(),
    }
    arbitrator_client.record_certificates(data, [], NOW, departed=[fields])
    return signed.serial_number


def is_revoked(data, serial):
    return int(serial, 16) in revocation_list.read(data / "pki").certificates


def replace_ca(data):
    rollover.begin(paths.pki_layout(data), NOW)


def undecided_serials(data):
    return {
        entry.serial_number
        for entry in unknown_certificates.list_undecided(paths.pki_layout(data), NOW)
    }


def revoke_forged(data):
    """Revoke the certificates that are provably forged, and return their serial numbers."""
    return [entry.serial_number for entry in unknown_certificates.revoke_forged(data, NOW)]


def test_complete_inventory_proves_a_forgery(data):
    serial = present_unknown_certificate(data, "office")
    assert revoke_forged(data) == [serial]
    assert is_revoked(data, serial)

    replace_ca(data)
    assert undecided_serials(data) == set()

    serial_of_new_ca = present_unknown_certificate(data, "lab")
    assert serial_of_new_ca in revoke_forged(data)


@pytest.mark.parametrize("state", ["restored", "lost"])
def test_incomplete_inventory_proves_nothing(data, state):
    if state == "restored":
        inventory.mark_incomplete(data / "pki")
    else:
        (data / "pki" / "inventory.db").unlink()
    serial = present_unknown_certificate(data, "lab")
    assert unknown_certificates.revoke_forged(data, NOW) == []
    assert undecided_serials(data) == set(), "there is nothing to decide until the CA is replaced"

    replace_ca(data)
    assert undecided_serials(data) == {serial}

    (warning,) = expiry.collect_warnings(data, NOW)
    assert f"'lab' {serial[:DISPLAYED_SERIAL_DIGITS]}" in warning.text
    assert "thirdvote ca renew --ours NUMBER" in warning.text


def test_certificates_not_claimed_by_admin_are_revoked(data):
    inventory.mark_incomplete(data / "pki")
    lab, branch, thief, office = (
        present_unknown_certificate(data, name) for name in ("lab", "branch", "thief", "office")
    )
    replace_ca(data)
    with pytest.raises(
        UserError, match="'office' has certificates that are on record, and others that are not"
    ):
        unknown_certificates.apply_decision(data, ["office"], "a person", NOW)
    with pytest.raises(UserError, match="no certificate in question fits 'nobody'"):
        unknown_certificates.apply_decision(data, [lab, "nobody"], "a person", NOW)
    assert undecided_serials(data) == {lab, branch, thief, office}

    unknown_certificates.apply_decision(
        data, [lab[:DISPLAYED_SERIAL_DIGITS], "branch"], "a person", NOW
    )
    assert undecided_serials(data) == set()
    assert not is_revoked(data, lab)
    assert not is_revoked(data, branch)
    assert is_revoked(data, thief)
    assert is_revoked(data, office)


def test_answering_none_revokes_all_undecided(data):
    inventory.mark_incomplete(data / "pki")
    serial = present_unknown_certificate(data, "lab")
    replace_ca(data)
    unknown_certificates.apply_decision(data, [unknown_certificates.NONE_ANSWER], "a person", NOW)
    assert is_revoked(data, serial)
