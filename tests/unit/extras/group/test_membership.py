"""Tests for the group state that an arbitrator stores in its data directory."""

import pytest

from tests.support.ports import free_port
from thirdvote.core.settings import GROUP_KEY_FILE
from thirdvote.extras.group import membership
from thirdvote.extras.group.encryption import encode_key, generate_key
from thirdvote.extras.group.leaving import leave_group
from thirdvote.extras.group.membership import GroupKey, GroupMembership


@pytest.mark.parametrize("damage", ["", "c2hvcnQ=", None], ids=["empty", "too short", "missing"])
def test_signing_continues_after_key_is_lost_or_corrupt(tmp_path, damage):
    """Otherwise the next leader would conclude that the ledger was tampered with."""
    path = tmp_path / GROUP_KEY_FILE
    key = GroupKey(tmp_path)
    path.write_text(encode_key(generate_key()))
    signer = key.get_signer()
    assert signer is not None

    if damage is None:
        path.unlink()
    else:
        path.write_text(damage)
    assert key.get_signer() is signer

    # The cipher accepts a byte order mark, so the group would otherwise run without signatures.
    path.write_text(f"{encode_key(generate_key())}\r\n", encoding="utf-8-sig")
    assert key.get_signer() not in (None, signer)


@pytest.mark.parametrize(
    "ledger", ["damaged", "etcd://127.0.0.1:{}/gone", "etcds://127.0.0.1:{}/gone?ca=/none"]
)
def test_standalone_start_works_without_former_etcd(tmp_path, ledger):
    membership.write(
        tmp_path, GroupMembership(ledger.format(free_port()), closed_term=7, has_left=True)
    )

    message = leave_group(tmp_path)

    assert message.startswith(
        "this arbitrator votes alone, and cannot ask the etcd of its former group"
    )


def test_etcd_files_follow_moved_data_directory(tmp_path):
    old_data = tmp_path / "before"
    data = tmp_path / "data"
    (old_data / "etcd").mkdir(parents=True)
    (old_data / "etcd" / "password-file").write_text("secret")
    ledger = "etcd://arbitrator@192.0.2.1/main?hold=5s&password-file={}/etcd/password-file"
    membership.write(old_data, GroupMembership(ledger.format(old_data), "joined"))
    assert membership.read(old_data).ledger == ledger.format(old_data)

    old_data.rename(data)
    assert membership.read(data).ledger == ledger.format(data)

    # For a missing file, the original path is kept, so that the error names it.
    (data / "etcd" / "password-file").unlink()
    assert membership.read(data).ledger == ledger.format(old_data)
