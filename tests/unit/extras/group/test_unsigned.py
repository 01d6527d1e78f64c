"""Tests for when a data directory permits its leader to read unsigned values."""

import json

import pytest

from thirdvote.core.settings import GROUP_FILE, GROUP_KEY_FILE, SHARED_SETTINGS_FILE, Settings
from thirdvote.errors import UserError
from thirdvote.extras.group import membership, unsigned
from thirdvote.extras.group.membership import GroupMembership
from thirdvote.types import TlsSupport

URL = "etcd://192.0.2.1/main"


@pytest.fixture
def first_release(tmp_path):
    """The data directory of a member with version 0.1.0."""
    fields = {"ledger": URL, "joined": None, "left": 0, "has_left": False}
    (tmp_path / GROUP_FILE).write_text(json.dumps(fields))
    (tmp_path / GROUP_KEY_FILE).touch()
    return tmp_path


def test_first_release_is_permitted_once(first_release):
    assert [unsigned.use_permission(first_release) for _ in range(2)] == [True, False]


def test_permission_is_void_once_a_leader_has_signed(first_release):
    (first_release / "enroll").mkdir()
    (first_release / SHARED_SETTINGS_FILE).touch()

    assert not unsigned.use_permission(first_release)


def test_permission_that_cannot_be_revoked_is_not_used(first_release, monkeypatch):
    def fail(*arguments):
        raise UserError("the disk is full", None)

    monkeypatch.setattr(membership, "write", fail)

    assert not unsigned.use_permission(first_release)


@pytest.mark.parametrize("content", [None, "", "{}", json.dumps({"ledger": URL, "closed_as": ""})])
def test_missing_evidence_permits_nothing(first_release, content):
    (first_release / GROUP_FILE).unlink()
    if content is not None:
        (first_release / GROUP_FILE).write_text(content)

    assert not unsigned.use_permission(first_release)


@pytest.mark.parametrize("tls", list(TlsSupport))
def test_only_a_group_without_tls_is_permitted_later(tmp_path, tls):
    membership.write(tmp_path, GroupMembership(URL))
    unsigned.permit_if_keyless(Settings(data=str(tmp_path), tls=tls))
    # A term without a key must not use up the permission.
    unsigned.use_permission(tmp_path)
    (tmp_path / GROUP_KEY_FILE).touch()

    assert unsigned.use_permission(tmp_path) is (tls is TlsSupport.UNSUPPORTED)


def test_turning_tls_off_does_not_permit_a_signing_group(tmp_path):
    membership.write(tmp_path, GroupMembership(URL))
    (tmp_path / GROUP_KEY_FILE).touch()

    unsigned.permit_if_keyless(Settings(data=str(tmp_path), tls=TlsSupport.UNSUPPORTED))

    assert not unsigned.use_permission(tmp_path)
