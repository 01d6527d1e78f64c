"""Tests with real processes and etcd for which unsigned ledgers a group's leader accepts."""

import asyncio
from contextlib import contextmanager

import pytest

from tests.support.fakes.node_pair import connect_fake_pairs
from tests.support.samples.ledgers import NODE_1_RECORD, WEB
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.support.servers.group_members import wait_until_leader
from thirdvote.arbitrator.ledger.records import encode_batch

pytestmark = [pytest.mark.slow, needs_etcd]

REJECTION_TEXT = "without the group's key"


@pytest.fixture
def etcd(tmp_path):
    with run_etcd(tmp_path) as etcd:
        yield etcd


@pytest.fixture
def run_leader(etcd, tmp_path):
    """Return a function that runs the group's only member for one term."""

    @contextmanager
    def run(tls="on"):
        options = ("--tls", tls, "--ledger", etcd.url("main"))
        with arbitrator_process(tmp_path / "a", *options) as arbitrator:
            yield wait_until_leader(arbitrator)

    return run


def write_unsigned_ledger(etcd):
    """Write a complete ledger with one record, as a client without the group's key can."""
    (record,) = encode_batch({WEB: NODE_1_RECORD}).values()
    etcd.ctl("put", "/thirdvote/main/ledger/web", record.decode())
    etcd.ctl("put", "/thirdvote/main/changes", "1")
    etcd.ctl("del", "/thirdvote/main/doubt")


def assert_ledger_rejected(arbitrator):
    ledger = arbitrator.status()["ledger"]
    assert (ledger["records"], ledger["past_complete"]) == (0, False)
    arbitrator.wait_for_log(REJECTION_TEXT)


async def split_cluster(arbitrator):
    async with connect_fake_pairs(arbitrator, "office") as (pair,):
        await pair.split()


def test_new_group_rejects_unsigned_ledger_in_first_term(etcd, run_leader):
    write_unsigned_ledger(etcd)
    with run_leader() as arbitrator:
        assert_ledger_rejected(arbitrator)


def test_new_group_rejects_unsigned_ledger_in_second_term(etcd, run_leader):
    with run_leader():
        pass
    write_unsigned_ledger(etcd)
    with run_leader() as arbitrator:
        assert_ledger_rejected(arbitrator)


def test_ledger_imported_by_a_new_group_is_signed_at_once(run_leader, tmp_path):
    with arbitrator_process(tmp_path / "a", "--tls", "on") as arbitrator:
        asyncio.run(split_cluster(arbitrator))
    for _ in range(2):
        with run_leader() as arbitrator:
            assert arbitrator.status()["ledger"]["records"] == 1
            assert REJECTION_TEXT not in arbitrator.log()


def test_group_without_tls_keeps_its_ledger_until_signed(etcd, run_leader):
    write_unsigned_ledger(etcd)
    for tls in ("off", "off", "on", "on"):
        with run_leader(tls) as arbitrator:
            ledger = arbitrator.status()["ledger"]
            assert (ledger["records"], ledger["past_complete"]) == (1, True)

    write_unsigned_ledger(etcd)
    with run_leader() as arbitrator:
        assert_ledger_rejected(arbitrator)
