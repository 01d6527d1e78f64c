"""Damage a real ledger, start a real arbitrator, and check which node of two gets the vote."""

import os
import sqlite3
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.fakes.raw_nodes import BOTH_NODES, connect_fake_nodes, receive_until
from tests.support.rights import needs_mount
from tests.support.samples.ledgers import (
    WEB,
    fill_file_system,
    make_record,
    mount_tmpfs,
    move_to_another_disk,
    run_and_crash,
)
from tests.support.servers import arbitrator_main
from tests.support.servers.arbitrator_process import ring
from thirdvote.arbitrator.ledger import file as ledger_file
from thirdvote.arbitrator.ledger.file import LedgerError, LedgerFile
from thirdvote.core.protocol.messages import NodeListReply
from thirdvote.types import NodeListType, TlsSupport

_restored_process = arbitrator_main.restored_process
settings = arbitrator_main.settings

AT_ONCE = "at once"
AFTER_A_WAIT = "once unrecorded votes have expired"
ON_CONFIRMATION = "only after a confirmation"

RECORDED_RING = 9
NODE_2_ALONE = {WEB: make_record(2, ring=RECORDED_RING)}


@pytest.fixture
def path(settings):
    path = Path(settings.data) / "ledger.db"
    path.parent.mkdir()
    return path


@contextmanager
def opened(path):
    with closing(LedgerFile(path)) as ledger:
        ledger.open()
        yield ledger


def record_holders(path, *node_ids):
    with opened(path) as ledger:
        ledger.write({WEB: make_record(*node_ids, ring=RECORDED_RING)})
        ledger.mark_complete()


def find_when_granted(settings, node_id=1, sequence=RECORDED_RING):
    """Start an arbitrator, connect a lone Proxmox VE node, and return when it gets the vote."""
    cluster = {}

    def is_membership_reply(message):
        return isinstance(message, NodeListReply) and message.list_type is NodeListType.MEMBERSHIP

    def use(arbitrator):
        with connect_fake_nodes(arbitrator, WEB, node_id) as (node,):
            node.send_node_lists(ring(node_id, sequence), BOTH_NODES, (node_id,), config_version=3)
            receive_until(node, is_membership_reply)
            cluster.update(arbitrator.clusters()["web"])

    arbitrator_main.serve_until(replace(settings, tls=TlsSupport.UNSUPPORTED), use)
    awaited = [holder["why"] for holder in cluster["holders"] if holder["node"] != node_id]
    assert cluster["nodes"][0]["has_vote"] is (not awaited)
    if not awaited:
        return AT_ONCE
    return ON_CONFIRMATION if awaited == ["knows-guests"] else AFTER_A_WAIT


def restart(path):
    with opened(path):
        pass


def kill(path):
    run_and_crash(path, "pass")


def kill_after_granting_node_2(path):
    run_and_crash(path, "ledger.write({WEB: make_record(2)})")


def move(path):
    move_to_another_disk(path.parent)


def roll_back(path):
    old_bytes = path.read_bytes()
    record_holders(path, 2)
    path.write_bytes(old_bytes)


def abandon(path):
    with opened(path) as ledger:
        assert ledger.defer(NODE_2_ALONE)


def abandon_recover_and_kill(path):
    record = f"{{WEB: make_record(1, ring={RECORDED_RING})}}"
    run_and_crash(path, f"ledger.defer({{WEB: make_record(2)}}); ledger.write({record})")


def remove_generation(path):
    path.with_suffix(".generation").unlink()


def remove_wal(path):
    path.with_name("ledger.db-wal").unlink()


def end_recovery_period(path):
    with opened(path) as ledger:
        ledger.mark_complete()


def doubt_as_earlier_releases_did(path):
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        database.execute("UPDATE about SET doubtful = 1")


def copy_from_memory(path):
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        database.execute("UPDATE about SET inode = inode || '@1f'")


def name_steps(value):
    return value if isinstance(value, str) else "+".join(step.__name__ for step in value)


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ([restart], AT_ONCE),
        ([kill], AT_ONCE),
        ([abandon_recover_and_kill], AT_ONCE),
        ([move], AFTER_A_WAIT),
        ([kill, move], ON_CONFIRMATION),
        ([move, restart, move], ON_CONFIRMATION),
        ([doubt_as_earlier_releases_did, move], ON_CONFIRMATION),
        ([copy_from_memory], ON_CONFIRMATION),
        ([roll_back], ON_CONFIRMATION),
        ([roll_back, move], ON_CONFIRMATION),
        ([roll_back, end_recovery_period], ON_CONFIRMATION),
        ([abandon], ON_CONFIRMATION),
        ([abandon, move], ON_CONFIRMATION),
        ([abandon, restart, move], ON_CONFIRMATION),
        ([Path.unlink], ON_CONFIRMATION),
        ([Path.unlink, restart], ON_CONFIRMATION),
        ([remove_generation], ON_CONFIRMATION),
        ([kill_after_granting_node_2, remove_wal], ON_CONFIRMATION),
    ],
    ids=name_steps,
)
def test_vote_for_the_recorded_node(settings, path, monkeypatch, steps, expected):
    if move in steps:
        # The temporary directory may be in memory, where no copy is believed.
        monkeypatch.setattr(ledger_file, "detect_memory_storage", lambda directory: None)
    record_holders(path, 1)
    for step in steps:
        step(path)

    assert find_when_granted(settings) == expected


@pytest.mark.parametrize(("node_id", "sequence"), [(2, RECORDED_RING), (1, RECORDED_RING + 4)])
def test_moved_ledger_does_not_cover_another_ring(settings, path, node_id, sequence):
    record_holders(path, 1)
    move(path)

    assert find_when_granted(settings, node_id, sequence) == ON_CONFIRMATION


def test_locked_ledger_is_read_with_its_log(settings, path, monkeypatch):
    monkeypatch.setattr(ledger_file, "BUSY_TIMEOUT_S", 0.01)
    record_holders(path, 1)
    kill_after_granting_node_2(path)

    with closing(sqlite3.connect(path, isolation_level=None)) as other_program:
        other_program.execute("BEGIN IMMEDIATE")
        assert find_when_granted(settings, node_id=2) == AT_ONCE


@needs_mount
class TestFullDisk:
    @pytest.fixture
    def filler(self, path):
        with mount_tmpfs(path.parent):
            record_holders(path, 1)
            yield path.with_name("films")

    @staticmethod
    def try_to_start_three_times(path, filler, free_pages=0):
        for _ in range(3):
            fill_file_system(filler)
            os.truncate(filler, filler.stat().st_size - free_pages * 4_096)
            with suppress(LedgerError):
                restart(path)

    def test_lone_node_keeps_the_vote(self, settings, path, filler):
        with opened(path):
            fill_file_system(filler)
        # Each amount of space makes a different step of the start fail.
        for free_pages in range(14):
            self.try_to_start_three_times(path, filler, free_pages)
        filler.unlink()
        kill(path)

        assert find_when_granted(settings) == AT_ONCE

    def test_failed_starts_do_not_hide_a_removed_log(self, settings, path, filler):
        run_and_crash(path, "ledger._database.execute('PRAGMA wal_checkpoint')")
        remove_wal(path)
        path.with_name("ledger.db-shm").unlink()
        self.try_to_start_three_times(path, filler)
        filler.unlink()

        assert find_when_granted(settings) == ON_CONFIRMATION
