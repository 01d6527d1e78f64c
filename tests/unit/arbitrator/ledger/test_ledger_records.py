"""Tests that each field of a ledger record is stored even if it is the only one that is set."""

from dataclasses import fields, replace

import pytest

from tests.support.samples.ledgers import DB, NODE_1_RECORD, WEB
from thirdvote.arbitrator.ledger.records import (
    decode_records,
    encode_batch,
    record_from_row,
    record_to_row,
)
from thirdvote.core.voting.interface import ClusterRecord, HolderRecord, RecordedPolicy
from thirdvote.types import Algorithm, Lease

HOLDER_CHANGES = [
    ("node_id", 2),
    ("heartbeat_ms", 1_000),
    ("unattended", True),
    ("presumed", True),
    ("lease", Lease(1, 2, 3)),
    ("lease", Lease(1, 2, 3, 4)),
    ("ring", 2**64 - 1),
    ("algorithm", Algorithm.LMS),
]
POLICY_CHANGES = [
    ("timeout_ms", 11),
    ("sync_timeout_ms", 12),
    ("token_ms", 13),
    ("told_token_ms", 14),
    ("told_timeout_ms", 15),
    ("consensus_token_ms", 16),
    ("wait_for_all", not RecordedPolicy().wait_for_all),
]
(HOLDER,) = NODE_1_RECORD.holders
RECORD_CHANGES = [
    ("algorithm", Algorithm.LMS),
    ("partition", frozenset({2, 3})),
    ("nodes", 4),
    ("certificates", (b"a" * 32,)),
    ("strangers", (b"b" * 32,)),
    ("old_copies", frozenset({2})),
    ("is_marked", True),
    ("has_replication", True),
    ("has_replication", False),
    ("rejoined", frozenset({2})),
    ("may_run_twice", True),
    ("is_stale", True),
    ("unsynced", frozenset({2})),
    ("unflushed", frozenset({2})),
    *(("holders", (replace(HOLDER, **{name: value}),)) for name, value in HOLDER_CHANGES),
    *(("policy", RecordedPolicy(**{name: value})) for name, value in POLICY_CHANGES),
]


@pytest.mark.parametrize(("name", "value"), RECORD_CHANGES)
def test_single_field_survives_both_stored_forms(name, value):
    record = replace(NODE_1_RECORD, **{name: value})

    assert record_from_row(record_to_row(WEB, record)) == (WEB, record)
    assert decode_records(encode_batch({WEB: record})) == {WEB: record}


@pytest.mark.parametrize(
    ("record_type", "changes"),
    [
        (ClusterRecord, RECORD_CHANGES),
        (HolderRecord, HOLDER_CHANGES),
        (RecordedPolicy, POLICY_CHANGES),
    ],
)
def test_every_field_has_a_sample(record_type, changes):
    assert {field.name for field in fields(record_type)} == {name for name, _ in changes}


def test_deletion_is_encoded_as_none():
    assert encode_batch({DB: None}) == {DB: None}
