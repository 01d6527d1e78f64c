"""Simulated clusters whose arbitrator has a real ledger file, which fills up, moves or is deleted.

`DiskFails` fills the disk. In `KillArbitrator`, `disk_old` moves the data directory.
"""

import errno
from dataclasses import replace
from functools import partial
from itertools import count
from math import inf
from random import Random

import pytest

from tests.support.hypothesis_examples import scale_examples
from tests.support.samples.ledgers import move_to_another_disk, read_records
from thirdvote.arbitrator.ledger.file import LedgerFile
from thirdvote.arbitrator.ledger.writer import RETRY_INTERVAL_S, LedgerWriter
from thirdvote.sim import invariants, world
from thirdvote.sim.arbitrator import Disk
from thirdvote.sim.faults import run
from thirdvote.sim.schedule import (
    ARBITRATOR,
    DiskFails,
    Heal,
    KillArbitrator,
    PowerCut,
    PowerOn,
    Schedule,
    Setup,
    Shutdown,
    Split,
    StopDaemon,
)
from thirdvote.types import Algorithm

STOCK_DAEMONS = Setup(timeout_ms=2_500, token_ms=3_000, has_reported_timeouts=True, ha_guests=True)
OWN_DAEMONS = replace(STOCK_DAEMONS, thirdvote_nodes=(1, 2))

# A node that has run alone for this long may have taken over the other node's guests.
STALE_AFTER_S = 30.0


class FillableLedgerFile(LedgerFile):
    def __init__(self, path, disk):
        super().__init__(path)
        self._disk = disk

    def _allocate(self):
        if self._disk.fails:
            raise OSError(errno.ENOSPC, "No space left on device")

    def _record_open(self, *arguments):
        self._allocate()
        super()._record_open(*arguments)

    def _replace_records(self, batch):
        self._allocate()
        super()._replace_records(batch)


class RealDisk(Disk):
    """Runs the real writer and ledger file in simulated time, in place of the writer's thread."""

    def __init__(self, directory, engine, random, write_s, *, stops_cleanly):
        super().__init__(engine, random, write_s)
        directory.mkdir()
        self._path = directory / "ledger.db"
        self._stops_cleanly = stops_cleanly
        self._writer = None
        self._look_after_store()

    def recover(self, now):
        self._writer = LedgerWriter(
            FillableLedgerFile(self._path, self),
            on_written=None,
            on_error_changed=lambda error: None,
            recovery_period_s=100.0,
            clock=lambda: self._engine.now,
        )
        self._writer._thread.start = lambda: None
        result = self._writer.open()
        self.records = dict(result.records)
        return result.to_recovered_state(now)

    def crash(self):
        self._queued = []
        self._in_flight = []
        if self._writer is None:
            return
        if self._stops_cleanly():
            self._writer._close_store()
        elif self._writer._is_open:
            self._writer.ledger._close_connection()
            # A killed process leaves its log behind.
            self._path.with_name("ledger.db-wal").write_bytes(b"\0")
        self._writer = None

    def lose(self):
        self._path.unlink(missing_ok=True)

    def restore_backup(self):
        move_to_another_disk(self._path.parent)

    def _look_after_store(self):
        if self._writer is not None:
            self._writer._attempt(self._writer._check_health)
            self._writer._mark_complete_if_due()
        self._engine.after(RETRY_INTERVAL_S, self._look_after_store)

    def _finish_write(self, batch, done):
        if batch is not self._in_flight:
            return
        for request in batch:
            self._writer.submit(request.ticket, request.cluster, request.record)
        self._writer.on_written = partial(self._on_written, batch, done)
        pending, _ = self._writer._wait_for_work()
        self._writer._commit(pending)

    def _on_written(self, batch, done, tickets, error):
        # The simulator checks each vote against `records`. A vote may be missing from the file only
        # if the next start would distrust it.
        if not self._path.with_suffix(".generation").exists():
            self._apply(batch)
        elif self._writer._is_open:
            self.records = read_records(self._path)
        done(error)


@pytest.fixture
def simulate(tmp_path, monkeypatch):
    directories = (tmp_path / str(number) for number in count())

    # These are faults of a disk. In a tmpfs, which `tmp_path` may be, no move is ever believed.
    monkeypatch.setattr("thirdvote.arbitrator.ledger.file.detect_memory_storage", lambda _: None)

    # A full disk makes the real writer abandon the ledger, so the next start may wait longer.
    damages_ledger = invariants.damages_ledger
    monkeypatch.setattr(
        invariants,
        "damages_ledger",
        lambda fault: damages_ledger(fault) or isinstance(fault, DiskFails),
    )

    def simulate(setup, faults, until, stops_cleanly=lambda: True):
        disks = []

        def create_disk(*arguments):
            disks.append(RealDisk(next(directories), *arguments, stops_cleanly=stops_cleanly))
            return disks[0]

        monkeypatch.setattr(world, "Disk", create_disk)
        outcome = run(Schedule(seed=1, setup=setup, faults=tuple(faults), until=until))
        disks[0].crash()
        assert outcome.failure is None, outcome.schedule
        assert not has_stale_quorum(outcome), outcome.schedule
        return outcome

    return simulate


def has_stale_quorum(outcome):
    """Return whether a node got quorum on its own after the other one had run alone for long."""
    alone_since = {}
    alone_s = {1: 0.0, 2: 0.0}
    for change in outcome.changes:
        node = change.node
        alone_s[node] += max(0.0, change.at - alone_since.pop(node, inf))
        if change.report.members == {1, 2}:
            alone_s = {1: 0.0, 2: 0.0}
        elif change.report.quorate:
            alone_since[node] = change.at
            if alone_s[3 - node] > STALE_AFTER_S:
                return True
    return False


def find_quorate_nodes(outcome):
    """Return the nodes that have quorum just before the final repair."""
    until = outcome.schedule.until
    reports = {change.node: change.report for change in outcome.changes if change.at < until}
    return {node for node, report in reports.items() if report.quorate}


def restart(at):
    return KillArbitrator(at=at, restart_s=5.0)


def move(at):
    return KillArbitrator(at=at, restart_s=5.0, disk_old=True)


def full_disk(at, until=200.0):
    return DiskFails(at=at, seconds=until - at)


NODE_2_OFF = Shutdown(at=20.0, node=2)
NODE_1_REBOOTS = (Shutdown(at=50.0, node=1), PowerOn(at=70.0, host=1))
NODE_2_REPLACES_1 = (PowerCut(at=90.0, host=1), PowerOn(at=110.0, host=2))

# The faults, and the nodes that have quorum in the end.
STORIES = {
    "full, stale node": ((full_disk(10, 102), NODE_2_OFF, restart(100), *NODE_2_REPLACES_1), set()),
    "full, reboot": ((NODE_2_OFF, full_disk(40), *NODE_1_REBOOTS), {1}),
    "full, restarts": ((NODE_2_OFF, full_disk(40), restart(50), restart(90)), {1}),
    "full, reboot, restart": ((NODE_2_OFF, full_disk(40), *NODE_1_REBOOTS, restart(100)), {1}),
    "full, return, failover": (
        (NODE_2_OFF, full_disk(40), PowerOn(at=50.0, host=2), PowerCut(at=100.0, host=1)),
        {2},
    ),
    "abandoned, restart": ((full_disk(10), NODE_2_OFF, restart(100)), set()),
    "abandoned, space, restart": ((full_disk(10, 99), NODE_2_OFF, restart(99.5)), {1}),
    "abandoned, move": ((full_disk(10, 102), NODE_2_OFF, move(100)), set()),
    "abandoned, space, move": ((full_disk(10, 99), NODE_2_OFF, move(100)), {1}),
    "move": ((NODE_2_OFF, move(100)), {1}),
    "two moves": ((NODE_2_OFF, move(40), move(100)), {1}),
    "move while in doubt": ((NODE_2_OFF, move(80), move(100)), set()),
    "move, then node off, restart": ((move(5), replace(NODE_2_OFF, at=40.0), restart(60)), {1}),
    "move, stale node": ((NODE_2_OFF, move(100), *NODE_2_REPLACES_1), set()),
    "move during a reboot": ((NODE_2_OFF, move(60), *NODE_1_REBOOTS), set()),
    "move during a split": ((Split(at=20.0, sides=((1,), (2,))), move(100)), set()),
}


@pytest.mark.parametrize("setup", [STOCK_DAEMONS, OWN_DAEMONS], ids=["stock", "own"])
@pytest.mark.parametrize(("faults", "quorate"), STORIES.values(), ids=STORIES)
@pytest.mark.sample("*-stock", "full, stale node-own", "full, return, failover-own")
def test_who_has_quorum_after_ledger_faults(simulate, setup, faults, quorate):
    assert find_quorate_nodes(simulate(setup, faults, until=160.0)) == quorate


@pytest.mark.slow
def test_random_ledger_faults_are_safe(simulate):
    for seed in range(scale_examples(60)):
        rng = Random(seed)
        setup = replace(
            STOCK_DAEMONS,
            thirdvote_nodes=rng.choice(((), (), (), (1,), (1, 2))),
            algorithm=rng.choice((Algorithm.FFSPLIT, Algorithm.FFSPLIT, Algorithm.LMS)),
        )
        faults = []
        at = 10.0
        while at < 400.0:
            faults += draw_faults(rng, at)
            at += rng.choice((3.0, 15.0, 50.0)) * rng.uniform(0.7, 1.3)
        simulate(setup, faults, until=470.0, stops_cleanly=partial(rng.choice, (True, False)))


def draw_faults(rng, at):
    node, other = rng.sample((1, 2), 2)
    return rng.choice(
        (
            [DiskFails(at=at, seconds=rng.uniform(20.0, 300.0))],
            [restart(at)],
            [move(at)],
            [replace(restart(at), disk_lost=rng.random() < 0.3)],
            [Shutdown(at=at, node=node)],
            [PowerCut(at=at, host=node), restart(at + 1), PowerOn(at=at + 2, host=other)],
            [PowerOn(at=at, host=node)],
            [StopDaemon(at=at, node=node, restart_s=10.0)],
            [Split(at=at, sides=((node,), (other,)))],
            [Split(at=at, sides=((node,), (other, ARBITRATOR)))],
            [Heal(at=at), PowerOn(at=at, host=node), PowerOn(at=at, host=other)],
        )
    )
