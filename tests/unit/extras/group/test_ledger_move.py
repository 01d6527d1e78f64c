"""Tests for moving the ledger from SQLite to etcd and back.

`tests/e2e/test_group_ledger_move.py` covers the same with real processes.
"""

from types import SimpleNamespace

import pytest

from tests.unit.extras.group.test_etcd_operations import run_operation
from thirdvote.arbitrator.ledger_file import LedgerFile
from thirdvote.core.settings import LEDGER_FILE
from thirdvote.core.voting.interface import ClusterRecord, HolderRecord
from thirdvote.extras.group import etcd_operations, leaving, membership
from thirdvote.extras.group.etcd_operations import Candidate, Group
from thirdvote.extras.group.leaving import leave_group
from thirdvote.extras.group.ledger_etcd import EtcdLedger
from thirdvote.extras.group.membership import GroupMembership, HighestRevision
from thirdvote.sim.etcd import Store
from thirdvote.types import Algorithm, ClusterName, NodeId

GROUP = Group("main")
WEB = ClusterName(b"web")
RECORD = ClusterRecord(
    Algorithm.FFSPLIT,
    partition=frozenset({NodeId(1)}),
    holders=(HolderRecord(NodeId(1), heartbeat_ms=8_000),),
    nodes=2,
)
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
    write_local_ledger(tmp_path / LEDGER_FILE, {WEB: RECORD})
    term, ledger = become_leader(fake_etcd, tmp_path)

    loaded = ledger.open()
    assert loaded.records == {WEB: RECORD}
    assert loaded.incomplete_reason
    assert loaded.already_reported
    assert "with the records of 1 cluster. The earlier ledger is" in loaded.log_message

    fake_etcd.run(etcd_operations.resign(CANDIDATE, term, is_clean_handover=True))
    membership.write(tmp_path, GroupMembership("etcd://192.0.2.1/main"))
    message = leave_group(tmp_path)
    assert "with the records of 1 cluster from etcd" in message

    loaded = LedgerFile(tmp_path / LEDGER_FILE).open()
    assert loaded.records == {WEB: RECORD}
    assert loaded.incomplete_reason
    assert loaded.already_reported


def test_records_are_discarded_if_two_ledgers_exist(fake_etcd, tmp_path):
    """Either ledger may lack the other's latest votes, as after an interrupted move."""
    _, ledger = become_leader(fake_etcd, tmp_path)
    ledger.open()
    ledger.write({WEB: RECORD})
    write_local_ledger(tmp_path / LEDGER_FILE, {WEB: RECORD})

    loaded = ledger.open()

    assert loaded.records == {}
    assert loaded.incomplete_reason
    assert "a cluster with a missing node waits" in loaded.log_message
