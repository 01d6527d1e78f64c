"""Tests that no request over HTTPS revokes a certificate that a node needs for quorum."""

import pytest

from tests.support.enrolment_client import post_json, post_receipt, request_certificate
from tests.support.fakes.survivor import fake_survivor
from tests.support.servers.enrolment_https import (
    load_inventory,
    run_https_service,
    unrevoked_clusters,
)
from thirdvote.certificates import tokens
from thirdvote.core.settings import TOKENS_FILE
from thirdvote.enrolment import https


@pytest.fixture
def harness(tmp_path):
    with run_https_service(tmp_path) as running:
        yield running


def enroll(harness, **options):
    """Get a certificate with a new token, and return the token and the serial number."""
    known = {entry.serial_number for entry in load_inventory(harness)}
    token = harness.token(**options).token
    assert request_certificate(harness, token).status == 200
    (serial_number,) = {entry.serial_number for entry in load_inventory(harness)} - known
    return token, serial_number


@pytest.mark.parametrize(("force", "status", "valid"), [(False, 403, 2), (True, 200, 1)])
def test_replacing_a_needed_certificate_takes_force(harness, monkeypatch, force, status, valid):
    _, old_serial = enroll(harness)
    token, _ = enroll(harness, replace=True, force=force)
    fake_survivor(monkeypatch, old_serial)

    assert post_receipt(harness, token, "/keep").status == status
    assert len(unrevoked_clusters(harness)) == valid


def test_survivor_with_the_new_certificate_may_keep_it(harness, monkeypatch):
    enroll(harness)
    token, new_serial = enroll(harness, replace=True)
    fake_survivor(monkeypatch, new_serial)

    assert post_receipt(harness, token, "/keep").status == 200
    assert len(unrevoked_clusters(harness)) == 1


def test_token_cannot_take_back_a_needed_certificate(harness, monkeypatch):
    token, serial_number = enroll(harness)
    fake_survivor(monkeypatch, serial_number)

    assert request_certificate(harness, token).status == 403
    assert post_receipt(harness, token, "/give-back").status == 403
    assert [entry.revoked_at for entry in load_inventory(harness)] == [None]


def test_cluster_that_needs_the_vote_cannot_leave(harness, monkeypatch):
    async def authenticate_cluster(*arguments):
        return "office"

    monkeypatch.setattr(https, "authenticate_cluster", authenticate_cluster)
    enroll(harness)
    fake_survivor(monkeypatch)

    assert post_json(harness, {}, "/leave").status == 403
    assert unrevoked_clusters(harness) == ["office"]


def test_force_is_stored_outside_the_tokens_entry(harness):
    """Earlier versions reject the whole file if an entry has an unknown key."""
    harness.token(replace=True, force=True)
    text = (harness.data / TOKENS_FILE).read_text()

    assert '"force"' not in text
    assert tokens.parse_token_file(text).issued[0].force
