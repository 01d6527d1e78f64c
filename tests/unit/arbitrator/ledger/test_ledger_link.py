"""Tests for what `open_ledger` and `LedgerLink` pass between a store and the server."""

import asyncio
from unittest.mock import Mock

import pytest

from tests.support.samples.ledgers import NODE_1_RECORD, WEB
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.arbitrator.ledger.file import LedgerError, LedgerLoadResult
from thirdvote.arbitrator.ledger.link import open_ledger
from thirdvote.core.settings import Settings
from thirdvote.core.voting.failover_bounds import recovery_period_s
from thirdvote.core.voting.interface import Persist, RecoveredState
from thirdvote.types import LogLevel

RECORDS = {WEB: NODE_1_RECORD}


def make_fake_store(contents, write_error=None):
    return Mock(open=lambda: contents, write=Mock(side_effect=write_error), defer=lambda _: False)


async def persist_record(store):
    """Persist a record with ticket 7, and return the fake server once it has the result."""
    has_result = asyncio.Event()
    server = Mock(on_persisted=Mock(side_effect=lambda *_: has_result.set()))
    link = (await open_ledger(store, Settings())).link
    link.connect(server)
    link.persist(Persist(ticket=7, cluster=WEB, record=NODE_1_RECORD))
    await asyncio.wait_for(has_result.wait(), WAIT_TIMEOUT_S)
    await link.close()
    return server


@pytest.mark.parametrize(
    ("contents", "doubts"),
    [
        (LedgerLoadResult(RECORDS), {}),
        (LedgerLoadResult(RECORDS, "new"), {"complete": False}),
        (LedgerLoadResult(RECORDS, "old", is_stale=True), {"complete": False, "stale": True}),
        (
            LedgerLoadResult(RECORDS, "a copy", is_stale=True, is_moved=True),
            {"complete": False, "stale": True, "moved": True},
        ),
    ],
    ids=["intact", "incomplete", "stale", "moved"],
)
async def test_state_machine_learns_of_every_doubt(contents, doubts):
    called_at = asyncio.get_running_loop().time()
    opened = await open_ledger(make_fake_store(contents), Settings())
    await opened.link.close()

    state = opened.recovered_state
    assert state.started >= called_at
    assert state == RecoveredState(state.started, RECORDS, **doubts)
    assert opened.load_result == contents


async def test_server_learns_that_the_record_is_stored():
    store = make_fake_store(LedgerLoadResult())

    server = await persist_record(store)

    store.write.assert_called_once_with(RECORDS)
    server.on_persisted.assert_called_once_with((7,), "")


async def test_server_learns_of_a_failed_write():
    """Without the error message, it would grant a vote that is not on record."""
    error = LedgerError("it is full", needs_reopen=False)

    server = await persist_record(make_fake_store(LedgerLoadResult(), error))

    server.on_persisted.assert_called_once_with((7,), "it is full")
    (event,) = server.emit.call_args.args
    assert event.level is LogLevel.ERROR


async def test_writer_waits_for_the_whole_recovery_period():
    """With a shorter one, a restart could trust a ledger that lacks a vote which still counts."""
    link = (await open_ledger(make_fake_store(LedgerLoadResult()), Settings())).link
    await link.close()

    assert link.writer.recovery_period_s == recovery_period_s(Settings())


async def test_close_writes_pending_records_but_grants_nothing():
    store = make_fake_store(LedgerLoadResult())
    server = Mock()
    link = (await open_ledger(store, Settings())).link
    link.connect(server)

    link.persist(Persist(ticket=7, cluster=WEB, record=NODE_1_RECORD))
    await link.close()

    store.write.assert_called_once_with(RECORDS)
    store.close.assert_called_once_with()
    server.on_persisted.assert_not_called()
