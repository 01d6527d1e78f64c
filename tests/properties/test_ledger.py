"""Property tests that the ledger acts as a durable dictionary across batches and restarts."""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.hypothesis_examples import scale_examples
from thirdvote.arbitrator.ledger.file import (
    LedgerFile,
    LedgerLoadResult,
    record_from_row,
    record_to_row,
)
from thirdvote.core.voting.interface import ClusterRecord, HolderRecord
from thirdvote.types import Algorithm, ClusterName, NodeId

uint32s = st.integers(0, 2**32 - 1)
node_ids = uint32s.map(NodeId)
holders = st.lists(st.builds(HolderRecord, node_id=node_ids, heartbeat_ms=uint32s), max_size=4).map(
    tuple
)
records = st.builds(
    ClusterRecord,
    algorithm=st.sampled_from(Algorithm),
    partition=st.frozensets(node_ids, max_size=5),
    holders=holders,
)
# A few fixed names make it likely that batches overwrite each other's records.
common_names = st.sampled_from([b"", b"a", b"b", b"\x00", b"\xff"])
names = st.one_of(common_names, st.binary(max_size=40)).map(ClusterName)
# In a batch, None deletes the cluster's record.
batches = st.dictionaries(names, st.one_of(st.none(), records), min_size=1, max_size=8)


@given(names, records)
def test_record_round_trips_through_row(name, record):
    row = record_to_row(name, record)

    assert record_from_row(row) == (name, record)


@settings(max_examples=scale_examples(25), deadline=None)
@given(st.lists(st.one_of(batches, st.just("restart")), max_size=12))
@pytest.mark.slow
def test_ledger_behaves_like_dictionary(steps):
    expected: dict[ClusterName, ClusterRecord] = {}
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "ledger.db"
        ledger = LedgerFile(path)
        ledger.open()
        ledger.mark_complete()

        for step in [*steps, "restart"]:
            if isinstance(step, dict):
                ledger.write(step)
                merged = expected | step
                expected = {name: record for name, record in merged.items() if record is not None}
            else:
                ledger.close()
                ledger = LedgerFile(path)
                loaded = ledger.open()
                assert loaded == LedgerLoadResult(expected)
            assert ledger.record_count == len(expected)
        ledger.close()
