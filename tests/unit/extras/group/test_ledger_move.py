"""Tests for moving the ledger from SQLite to etcd and back.

`tests/e2e/test_group_ledger_move.py` covers the same with real processes.
"""

import time
from types import SimpleNamespace

import pytest

from tests.support.etcd_model import run_operation
from tests.support.samples.ledgers import NODE_1_RECORD, WEB
from tests.unit.extras.group.fake_etcd import GROUP, URL
from thirdvote.arbitrator.ledger.file import LedgerFile
from thirdvote.core.settings import LEDGER_FILE
from thirdvote.core.settings.etcd_url import parse_etcd_url
from thirdvote.errors import UserError
from thirdvote.extras.group import etcd_operations, leaving, membership
from thirdvote.extras.group.etcd import EtcdClient, EtcdError
from thirdvote.extras.group.etcd_operations import Candidate, Put, Transaction
from thirdvote.extras.group.leaving import leave_group, rejoin_group
from thirdvote.extras.group.ledger_etcd import EtcdLedger
from thirdvote.extras.group.membership import GroupMembership, HighestRevision
from thirdvote.sim.etcd import Store

CANDIDATE = Candidate(GROUP, lease=11, lease_s=30, name="a", since="")


@pytest.fixture
def fake_etcd(monkeypatch):
    store = Store()
    client = SimpleNamespace(
        group=GROUP,
        revision=0,
        close=lambda: None,
        run=lambda operation, limit_s=None: run_operation(store, operation),
    )
    monkeypatch.setattr(leaving, "EtcdClient", lambda url: client)
    return client


def write_local_ledger(path, records):
    """Write the ledger that a standalone arbitrator leaves on disk."""
    ledger = LedgerFile(path)
    ledger.open()
    ledger.write(records)
    ledger.mark_complete()
    ledger.close()


def become_leader(client, data):
    """Win the election, and return the term and its unopened ledger in etcd."""
    term = client.run(etcd_operations.campaign(CANDIDATE)).term
    return term, EtcdLedger(
        client, GROUP, term, HighestRevision(data / "seen"), hold_s=5.0, data_dir=data
    )


def test_records_move_to_etcd_and_back(fake_etcd, tmp_path):
    """After each move the ledger is incomplete, so clusters without a record wait."""
    write_local_ledger(tmp_path / LEDGER_FILE, {WEB: NODE_1_RECORD})
    term, ledger = become_leader(fake_etcd, tmp_path)

    loaded = ledger.open()
    assert loaded.records == {WEB: NODE_1_RECORD}
    assert loaded.incomplete_reason
    assert loaded.already_reported
    assert "with the records of 1 cluster. The earlier ledger is" in loaded.log_message

    fake_etcd.run(etcd_operations.resign(CANDIDATE, term, is_clean_handover=True))
    membership.write(tmp_path, GroupMembership("etcd://192.0.2.1/main"))
    message = leave_group(tmp_path)
    assert "with the records of 1 cluster from etcd" in message

    loaded = LedgerFile(tmp_path / LEDGER_FILE).open()
    assert loaded.records == {WEB: NODE_1_RECORD}
    assert loaded.incomplete_reason
    assert loaded.already_reported


def test_stale_records_do_not_move_to_etcd(fake_etcd, tmp_path):
    write_local_ledger(tmp_path / LEDGER_FILE, {WEB: NODE_1_RECORD})
    (tmp_path / "ledger.generation").unlink()
    _, ledger = become_leader(fake_etcd, tmp_path)

    loaded = ledger.open()

    assert loaded.records == {}
    assert loaded.incomplete_reason


def test_records_are_discarded_if_two_ledgers_exist(fake_etcd, tmp_path):
    """Either ledger may lack the other's latest votes, as after an interrupted move."""
    _, ledger = become_leader(fake_etcd, tmp_path)
    ledger.open()
    ledger.write({WEB: NODE_1_RECORD})
    write_local_ledger(tmp_path / LEDGER_FILE, {WEB: NODE_1_RECORD})

    loaded = ledger.open()

    assert loaded.records == {}
    assert loaded.incomplete_reason
    assert "a cluster with a missing node waits" in loaded.log_message


@pytest.fixture
def member_data(memory_etcd, tmp_path, monkeypatch):
    """Return the data directory of a member whose attempts to leave are not retried."""
    monkeypatch.setattr(leaving, "MIGRATION_TIMEOUT_S", 0.0)
    membership.write(tmp_path, GroupMembership(URL))
    return tmp_path


def read_leader(etcd):
    return etcd.run(etcd_operations.read_snapshot(GROUP, signer=None)).leader


def rejoin(data, url):
    return rejoin_group(data, EtcdClient(parse_etcd_url(url)), url)


def test_arbitrator_without_group_has_nothing_to_leave(tmp_path):
    assert leave_group(tmp_path) == ""


def test_group_stays_closed_across_restarts(memory_etcd, member_data):
    memory_etcd.hand_over()
    assert "no other arbitrator can lead" in leave_group(member_data)
    closer = read_leader(memory_etcd)

    assert leave_group(member_data) == ""

    assert closer.has_left
    assert read_leader(memory_etcd) == closer


def test_member_cannot_leave_while_another_leads(memory_etcd, member_data):
    memory_etcd.elect("b")

    with pytest.raises(UserError, match="b leads the arbitrators to which this one belongs"):
        leave_group(member_data)

    assert not membership.read(member_data).has_left


def test_member_cannot_leave_group_that_another_closed(memory_etcd, member_data):
    candidate, term = memory_etcd.elect(f"b{etcd_operations.STANDALONE_SUFFIX}")
    memory_etcd.run(etcd_operations.close_group(candidate, term))

    with pytest.raises(UserError, match="b has left the arbitrators") as caught:
        leave_group(member_data)

    assert "`thirdvote group remove b`" in caught.value.hint


def test_member_does_not_leave_if_deposed_while_waiting(memory_etcd, member_data, monkeypatch):
    """Without a clean handover, it has to wait until the previous leader has stopped."""

    def lose_leader_key(delay_s):
        memory_etcd.end_lease(memory_etcd.store.keys[GROUP.key("leader")].lease)

    clock = SimpleNamespace(time=time.time, monotonic=lambda: 0.0, sleep=lose_leader_key)
    monkeypatch.setattr(leaving, "time", clock)

    with pytest.raises(UserError, match="another arbitrator has been elected in the meantime"):
        leave_group(member_data)

    assert not membership.read(member_data).has_left


def test_leaving_without_etcd_discards_old_local_ledger(memory_etcd, member_data):
    write_local_ledger(member_data / LEDGER_FILE, {WEB: NODE_1_RECORD})
    memory_etcd.error = EtcdError("etcd is down")

    warning = leave_group(member_data)

    assert "a new one begins: etcd is down" in warning
    assert "or starts when its host returns" in warning
    assert membership.read(member_data).has_left
    assert not (member_data / LEDGER_FILE).exists()


def test_former_member_keeps_its_ledger_without_etcd(memory_etcd, member_data):
    memory_etcd.hand_over()
    leave_group(member_data)
    memory_etcd.error = EtcdError("etcd is down")

    assert "cannot ask the etcd of its former group" in leave_group(member_data)

    assert (member_data / LEDGER_FILE).exists()


def test_corrupt_record_prevents_leaving(memory_etcd, member_data):
    memory_etcd.hand_over()
    memory_etcd.store.execute(Transaction((), (Put(GROUP.ledger + WEB, b"corrupt"),)))

    with pytest.raises(UserError, match="the ledger cannot be taken over from etcd"):
        leave_group(member_data)


def test_rejoining_returns_term_that_closed_group(memory_etcd, member_data):
    memory_etcd.hand_over()
    leave_group(member_data)
    closer = read_leader(memory_etcd)

    assert rejoin(member_data, URL) == (closer.term, closer.id)
    assert not membership.read(member_data).has_left


def test_member_rejects_url_of_another_group(member_data):
    with pytest.raises(UserError, match="belongs to the group 'main'") as raised:
        rejoin(member_data, "etcd://127.0.0.1/other")

    # Only changing the setting is unsafe if the old group's etcd is down.
    assert "sqlite" not in raised.value.hint
    assert membership.read(member_data).ledger == URL


def test_member_accepts_new_address_of_same_etcd(memory_etcd, member_data):
    memory_etcd.elect("b")

    rejoin(member_data, "etcd://127.0.0.1:2380/main")

    assert membership.read(member_data).ledger == "etcd://127.0.0.1:2380/main"


def test_member_rejects_new_etcd_while_old_has_leader(memory_etcd, member_data):
    """Nodes would accept the leaders of both."""
    memory_etcd.elect("b")
    empty_etcd = SimpleNamespace(
        group=GROUP, run=lambda operation, limit_s: run_operation(Store(), operation)
    )

    with pytest.raises(UserError, match="names another etcd than before"):
        rejoin_group(member_data, empty_etcd, "etcd://127.0.0.1:2380/main")

    assert membership.read(member_data).ledger == URL
