"""Tests for what a leader trusts in the ledger, and for how it reports failures."""

import pytest

from tests.support.samples.ledgers import DB, NODE_1_RECORD, WEB
from tests.unit.extras.group.fake_etcd import GROUP, URL
from thirdvote.arbitrator.ledger.file import LedgerError
from thirdvote.core.settings import GROUP_KEY_FILE
from thirdvote.core.settings.etcd_url import parse_etcd_url
from thirdvote.extras.group.etcd import EtcdClient, EtcdError
from thirdvote.extras.group.etcd_operations import Put, Transaction
from thirdvote.extras.group.ledger_etcd import EtcdLedger
from thirdvote.extras.group.membership import REVISION_FILE, HighestRevision


@pytest.fixture
def create_ledger(memory_etcd, tmp_path):
    """Elect a leader, and return a function that creates an unopened ledger for its term."""
    _, term = memory_etcd.elect("a")

    def create(**options):
        client = EtcdClient(parse_etcd_url(URL))
        highest_revision = HighestRevision(tmp_path / REVISION_FILE)
        return EtcdLedger(client, GROUP, term, highest_revision, 5.0, tmp_path, **options)

    return create


@pytest.fixture
def ledger(create_ledger, tmp_path):
    """Return an open ledger that is signed, complete, and has one record."""
    (tmp_path / GROUP_KEY_FILE).write_text("ours" * 11)
    ledger = create_ledger()
    ledger.open()
    ledger.write({WEB: NODE_1_RECORD})
    ledger.mark_complete()
    return ledger


def overwrite_record(etcd):
    """Write a record as a client without the group key would."""
    etcd.store.execute(Transaction((), (Put(GROUP.ledger + WEB, b"corrupt"),)))


def overwrite_seal(etcd, value):
    etcd.store.execute(Transaction((), (Put(GROUP.key("changes"), value),)))


def test_complete_ledger_is_trusted(ledger, create_ledger):
    reopened = create_ledger()

    loaded = reopened.open()

    assert loaded.records == {WEB: NODE_1_RECORD}
    assert not loaded.incomplete_reason
    assert reopened.record_count == 1


def test_new_ledger_is_incomplete_for_the_next_leader_too(create_ledger):
    first = create_ledger().open()
    second = create_ledger().open()

    assert first.is_first_start
    assert first.incomplete_reason == "no earlier votes are on record"
    assert second.incomplete_reason == first.incomplete_reason


def test_leader_never_votes_from_memory(ledger):
    """The next leader would trust a ledger that lacks the vote."""
    assert not ledger.defer({DB: NODE_1_RECORD})


def test_records_are_discarded_after_restore(ledger, create_ledger, memory_etcd):
    backup = memory_etcd.store.copy()
    ledger.write({WEB: None})
    memory_etcd.store = backup

    loaded = create_ledger().open()

    assert loaded.records == {}
    assert "restored from a backup" in loaded.incomplete_reason
    assert GROUP.ledger + WEB not in memory_etcd.store.keys


def test_records_are_discarded_after_unsigned_write(ledger, create_ledger, memory_etcd):
    overwrite_record(memory_etcd)

    loaded = create_ledger().open()

    assert loaded.records == {}
    assert "without the group's key" in loaded.incomplete_reason


@pytest.mark.parametrize("is_first_ledger_forged", [False, True])
def test_records_are_discarded_if_the_signature_is_removed(
    create_ledger, memory_etcd, tmp_path, is_first_ledger_forged
):
    (tmp_path / GROUP_KEY_FILE).write_text("ours" * 11)
    if is_first_ledger_forged:
        overwrite_seal(memory_etcd, b"1 forged")
    ledger = create_ledger()
    ledger.open()
    ledger.write({WEB: NODE_1_RECORD})
    overwrite_seal(memory_etcd, b"1")

    assert create_ledger().open().records == {}


def test_permitted_unsigned_ledger_is_read_once(ledger, create_ledger, memory_etcd):
    overwrite_seal(memory_etcd, b"1")
    permitted = create_ledger(may_read_unsigned=True)

    assert permitted.open().records == {WEB: NODE_1_RECORD}
    # Opening has signed it.
    assert create_ledger().open().records == {WEB: NODE_1_RECORD}

    overwrite_seal(memory_etcd, b"1")
    assert permitted.open().records == {}


def test_permission_does_not_excuse_a_wrong_signature(ledger, create_ledger, memory_etcd):
    overwrite_seal(memory_etcd, b"1 forged")

    assert create_ledger(may_read_unsigned=True).open().records == {}


def test_corrupt_record_is_reported_in_group_without_key(create_ledger, memory_etcd):
    create_ledger().open()
    overwrite_record(memory_etcd)

    with pytest.raises(LedgerError, match="cannot be read") as caught:
        create_ledger().open()

    assert "del /thirdvote/main/ledger/CLUSTER" in caught.value.hint


def test_deposed_leader_cannot_write(ledger, memory_etcd):
    memory_etcd.end_lease(memory_etcd.store.keys[GROUP.key("leader")].lease)

    with pytest.raises(LedgerError, match="another arbitrator leads"):
        ledger.write({WEB: None})

    assert GROUP.ledger + WEB in memory_etcd.store.keys


def test_empty_batch_detects_failed_etcd(ledger, memory_etcd):
    memory_etcd.error = EtcdError("etcd is down", "start it")

    with pytest.raises(LedgerError, match="etcd is down") as caught:
        ledger.write({})

    assert caught.value.hint == "start it"
