"""Tests for the expiry of the dashboard's history, on a host whose clock can be wrong."""

import sqlite3
from contextlib import asynccontextmanager, closing

import pytest

from tests.support.samples.clusters import build_cluster
from tests.support.samples.histories import HOUR_S, EventScript
from thirdvote.common.history.history_file import DASHBOARD_FILE
from thirdvote.dashboard.state.store import Store
from thirdvote.dashboard.state.store_file import DAY_S, EventQuery, ReadCursor, StoredHistory
from thirdvote.dashboard.web.pages.timeline import LaneState, build_timeline

START = 1_800_000_000.0
RETENTION_DAYS = 10

clock_errors = pytest.mark.parametrize(
    "error_s",
    [365 * DAY_S, 9 * DAY_S, -30 * DAY_S, -START],
    ids=["a year ahead", "days ahead", "a month behind", "1970"],
)


class FakeHost:
    """Runs a real `Store` with a fake clock."""

    def __init__(self, directory):
        self.directory = directory
        self.elapsed_s = 0.0
        self.error_s = 0.0
        self.clusters = [build_cluster()]

    def time(self):
        return START + self.elapsed_s + self.error_s

    def monotonic(self):
        return self.elapsed_s

    @asynccontextmanager
    async def boot(self):
        self.store = Store(self.directory, RETENTION_DAYS, 1_000, print)
        try:
            yield
        finally:
            await self.store.close()

    async def run(self, text, hours=1):
        """Log an event, and then let time pass."""
        event = {"level": "info", "event": "operator", "text": text}
        await self.store.add([event], (), ReadCursor(None, self.time()))
        await self.store.record_snapshot(self.clusters, self.time())
        self.elapsed_s += hours * HOUR_S
        await self.store.record_snapshot(self.clusters, self.time())

    async def read_texts(self):
        return [event.text for event in reversed((await self.store.events(EventQuery())).events)]

    def execute(self, sql):
        with closing(sqlite3.connect(self.directory / DASHBOARD_FILE)) as database:
            return database.execute(sql).fetchall()


@pytest.fixture
def host(tmp_path, monkeypatch):
    host = FakeHost(tmp_path)
    monkeypatch.setattr("thirdvote.dashboard.state.store.time", host)
    return host


@clock_errors
@pytest.mark.parametrize("is_upgrade", [False, True])
@pytest.mark.sample("True-a year ahead", "True-days ahead")
async def test_boots_with_a_wrong_clock_delete_nothing(host, error_s, is_upgrade):
    async with host.boot():
        await host.run("real", hours=48)
    if is_upgrade:
        host.execute("DROP TABLE hours")
    host.error_s = error_s
    for _ in range(3):
        async with host.boot():
            await host.run("wrong", hours=5)

    host.error_s = 0.0
    host.clusters = []
    async with host.boot():
        await host.run("corrected")

        assert await host.read_texts() == ["real", "wrong", "wrong", "wrong", "corrected"]
        trips = await host.store.round_trips("office", "2026-01-01", "2999-01-01", 1_000)
        assert "2027-01-15T08:00:00+00:00" in [trip.time for trip in trips]


@clock_errors
async def test_expiry_continues_after_a_jump_of_the_clock(host, error_s):
    async with host.boot():
        await host.run("real", hours=48)
        host.error_s = error_s
        await host.run("wrong", hours=5)
        host.error_s = 0.0
        await host.run("corrected", hours=7 * 24)
        assert await host.read_texts() == ["real", "wrong", "corrected"]

        await host.run("recent", hours=4 * 24)
        # A time that is ahead expires once it has passed.
        assert await host.read_texts() == (["wrong", "recent"] if error_s > 0 else ["recent"])


async def test_history_expires_on_a_host_that_is_off_at_night(host):
    for day in range(30):
        host.elapsed_s = day * DAY_S
        async with host.boot():
            await host.run(str(day), hours=8)
            texts = await host.read_texts()

    assert texts == [str(day) for day in range(20, 30)]
    assert host.execute("SELECT count(*) FROM hours") == [(RETENTION_DAYS * 24 + 1,)]


@clock_errors
def test_timeline_continues_after_a_wrong_clock(error_s):
    script = EventScript(START).cut_power(START + DAY_S, 2).start(START + 1.5 * DAY_S, 2)
    script.add(START + 2 * DAY_S, "stopped")
    script.add(START + 2 * DAY_S + error_s, "started").start(START + 2 * DAY_S + error_s, 1, 2)
    script.restart_arbitrator(START + 3 * DAY_S).cut_power(START + 4 * DAY_S, 2)

    lane = build_timeline(StoredHistory(script.events), START + 5 * DAY_S, {}).lanes[2]

    changes = zip(lane.times, lane.states, strict=True)
    failures = [at for at, state in changes if state is LaneState.FAILED]
    assert failures == [START + DAY_S, START + 4 * DAY_S]
