"""Tests that `EventReader` stores every event of the arbitrator once and in order.

Events arrive through a subscription, and through the arbitrator's history, which is `kept` in the
fake. An event that is emitted with `is_heard=False` reaches only the history.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sqlite3
import threading
import time
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass, field

import pytest

from tests.support.fakes.arbitrator_client import FakeArbitratorClient
from tests.support.loop_clock import wait_until
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S, ArbitratorProcess
from thirdvote.api.shapes import Event
from thirdvote.common.history.history_file import DASHBOARD_FILE
from thirdvote.common.storage import database
from thirdvote.common.system.formatting import format_iso_ms
from thirdvote.control_client import ControlClient
from thirdvote.dashboard.state import event_reader
from thirdvote.dashboard.state.event_reader import (
    HISTORY_RESET_TEXT,
    NO_HISTORY_TEXT,
    QUEUE_FULL_TEXT,
    EventReader,
    find_gaps,
)
from thirdvote.dashboard.state.store import Store
from thirdvote.dashboard.state.store_file import EventQuery, ReadCursor
from thirdvote.errors import UserError


@dataclass
class Harness:
    arbitrator: FakeArbitratorClient
    store: Store
    published: list[Event] = field(default_factory=list)
    changed_clusters: list[str] = field(default_factory=list)

    async def wait_for_stored(self, count):
        """Wait until `count` events are stored, and return their page."""
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while True:
                page = await self.store.events(EventQuery(limit=1_000))
                if len(page.events) >= count:
                    return page
                await asyncio.sleep(0.01)

    async def wait_for_published(self, text):
        """Wait until the reader has published an event with this text."""
        await wait_until(lambda: text in [event.text for event in self.published])


@asynccontextmanager
async def running_reader(directory, arbitrator):
    store = Store(directory, retention_days=90, max_events=10_000, warn=print)
    harness = Harness(arbitrator, store)
    reader = EventReader(
        arbitrator, store, harness.published.append, harness.changed_clusters.append
    )

    async def listen():
        while True:
            with suppress(UserError):
                await reader.listen()

    async def read():
        while True:
            with suppress(UserError):
                await reader.read()
            await asyncio.sleep(0.01)

    tasks = [asyncio.create_task(listen()), asyncio.create_task(read())]
    try:
        yield harness
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await store.close()


def texts(page):
    """Return the event texts, oldest first."""
    return [event.text for event in reversed(page.events)]


async def test_past_and_missed_events_are_read(tmp_path):
    arbitrator = FakeArbitratorClient()
    arbitrator.emit_event("long ago", is_heard=False, at=time.time() - 3_600)
    async with running_reader(tmp_path, arbitrator) as harness:
        arbitrator.emit_event("a")
        page = await harness.wait_for_stored(2)
        assert texts(page) == ["long ago", "a"]
        assert [event.text for event in harness.published] == ["a"]

    arbitrator.emit_event("b", is_heard=False)
    async with running_reader(tmp_path, arbitrator) as harness:
        page = await harness.wait_for_stored(3)
        assert texts(page) == ["long ago", "a", "b"]

        arbitrator.close_subscription()
        arbitrator.emit_event("c", is_heard=False)
        page = await harness.wait_for_stored(4)
        assert texts(page) == ["long ago", "a", "b", "c"]
        assert page.gaps == ()
        assert [event.text for event in harness.published] == ["b", "c"]


async def test_missing_event_between_pages_is_a_gap(tmp_path, monkeypatch):
    arbitrator = FakeArbitratorClient()
    start = time.time() - 100
    for number in range(25):
        arbitrator.emit_event(str(number), is_heard=False, at=start + number)
    assert arbitrator.kept is not None

    del arbitrator.kept[10]
    monkeypatch.setattr(event_reader, "HISTORY_PAGE_SIZE", 10)
    async with running_reader(tmp_path, arbitrator) as harness:
        page = await harness.wait_for_stored(24)
        assert texts(page) == [str(number) for number in range(25) if number != 10]

        (gap,) = page.gaps
        assert gap.since == format_iso_ms(start + 9)
        assert gap.until == format_iso_ms(start + 11)


async def test_without_a_history_the_subscription_is_used(tmp_path):
    arbitrator = FakeArbitratorClient(kept=None)
    async with running_reader(tmp_path, arbitrator) as harness:
        arbitrator.emit_event("a")
        page = await harness.wait_for_stored(1)
        assert texts(page) == ["a"]
        assert page.gaps == ()

        arbitrator.close_subscription()
        arbitrator.emit_event("b")
        page = await harness.wait_for_stored(2)
        assert texts(page) == ["a", "b"]
        assert [gap.because for gap in page.gaps] == [NO_HISTORY_TEXT]


async def test_subscription_is_used_while_disk_is_full(tmp_path):
    arbitrator = FakeArbitratorClient()
    async with running_reader(tmp_path, arbitrator) as harness:
        arbitrator.emit_event("a")
        await harness.wait_for_stored(1)
        arbitrator.problem = "database or disk is full"
        arbitrator.emit_event("b")
        await harness.wait_for_stored(2)
        arbitrator.problem = None
        arbitrator.emit_event("c")
        page = await harness.wait_for_stored(3)
        assert texts(page) == ["a", "b", "c"]
        assert page.gaps == ()


async def test_locked_database_loses_or_duplicates_no_event(tmp_path):
    arbitrator = FakeArbitratorClient()
    arbitrator.emit_event("a")
    async with running_reader(tmp_path, arbitrator) as harness:
        await harness.wait_for_stored(1)
    with (
        closing(sqlite3.connect(tmp_path / DASHBOARD_FILE, isolation_level=None)) as other,
        pytest.MonkeyPatch.context() as patched,
    ):
        patched.setattr(database, "BUSY_TIMEOUT_S", 0.01)
        other.execute("PRAGMA locking_mode = EXCLUSIVE")
        other.execute("BEGIN IMMEDIATE")
        async with running_reader(tmp_path, arbitrator) as harness:
            arbitrator.emit_event("b")
            await harness.wait_for_published("b")
            other.close()
            arbitrator.emit_event("c")
            page = await harness.wait_for_stored(3)
            assert texts(page) == ["a", "b", "c"]
            assert page.gaps == ()

            await harness.wait_for_published("c")


async def test_request_to_busy_arbitrator_is_retried(tmp_path):
    arbitrator = FakeArbitratorClient(refusals=1)
    async with running_reader(tmp_path, arbitrator) as harness:
        arbitrator.emit_event("a")
        page = await harness.wait_for_stored(1)
        assert texts(page) == ["a"]


@pytest.mark.parametrize(("has_history", "stored"), [(True, "abcdefg"), (False, "abcg")])
@pytest.mark.parametrize("fails", [True, False])
async def test_full_queue_ends_in_catching_up_or_a_gap(
    tmp_path, monkeypatch, has_history, stored, fails
):
    monkeypatch.setattr(event_reader, "MAX_QUEUED_EVENTS", 3)
    arbitrator = FakeArbitratorClient(kept=[] if has_history else None)
    is_asked = asyncio.Event()
    may_answer = asyncio.Event()
    errors = [UserError("timed out")] * 2 if fails else []
    answer = arbitrator.request

    async def answer_late(request):
        is_asked.set()
        await may_answer.wait()
        if errors:
            raise errors.pop()
        return await answer(request)

    monkeypatch.setattr(arbitrator, "request", answer_late)
    async with running_reader(tmp_path, arbitrator) as harness:
        # The reader is stuck with this event, which still counts towards the limit.
        arbitrator.emit_event("a", cluster="a")
        await is_asked.wait()
        for text in "bcdef":
            arbitrator.close_subscription()
            arbitrator.emit_event(text, cluster=text)
        # Alerts depend on this callback.
        await wait_until(lambda: harness.changed_clusters == list("abcdef"))

        may_answer.set()
        await harness.wait_for_published("c")
        arbitrator.emit_event("g")
        await harness.wait_for_published("g")

        page = await harness.wait_for_stored(len(stored))
        assert texts(page) == list(stored)
        assert [gap.because for gap in page.gaps].count(QUEUE_FULL_TEXT) == int(not has_history)


async def test_history_reset_is_a_gap(tmp_path):
    arbitrator = FakeArbitratorClient()
    arbitrator.emit_event("a", is_heard=False)
    async with running_reader(tmp_path, arbitrator) as harness:
        await harness.wait_for_stored(1)

    # Each new history begins with another ID.
    for first_id, text, total in ((50, "b", 2), (1 << 40, "c", 3)):
        arbitrator.kept = []
        arbitrator.first_id = first_id
        arbitrator.emit_event(text, is_heard=False, at=time.time() + 1)
        async with running_reader(tmp_path, arbitrator) as harness:
            page = await harness.wait_for_stored(total)

        newest_event, *_ = page.events
        assert newest_event.text == text
        assert page.gaps[0].because == HISTORY_RESET_TEXT


def test_missing_events_are_counted_from_ids():
    def events(*numbers):
        return [{"id": number, "time": format_iso_ms(60.0 * number)} for number in numbers]

    assert find_gaps(events(5, 6, 7), None) == []
    assert find_gaps(events(5, 6, 7), ReadCursor(after=4, known_until=240.0)) == []
    (gap,) = find_gaps(events(7, 8, 11, 12), ReadCursor(after=4, known_until=240.0))
    assert gap.since == 240.0
    assert gap.until == 660.0
    assert "4 events" in gap.reason


@pytest.mark.slow
def test_killing_both_processes_keeps_events_intact(tmp_path):
    """No event is lost or duplicated, even though the subscription queue also overflows."""

    def dashboard_has_caught_up():
        # A query writes the queued events first. Without it, both files can lack the last ones.
        with ControlClient(arbitrator.control_path) as client:
            client.request({"command": "history", "limit": 1})
        last_written = read_event_rows(tmp_path, "history.db")[-1:]
        return last_written == read_event_rows(tmp_path, "dashboard.db")[-1:]

    options = ["--tls", "off", "--dashboard", f"127.0.0.1:{free_port()}"]
    arbitrator = ArbitratorProcess(tmp_path, *options, limits={"control_queue": 5})
    stop_churn = threading.Event()
    churn = threading.Thread(target=churn_connections, args=(arbitrator, stop_churn))
    try:
        arbitrator.start()
        churn.start()
        wait_for_more_events(tmp_path)

        # Kill the dashboard, which the arbitrator then restarts.
        killed_pid = get_dashboard_pid(arbitrator)
        os.kill(killed_pid, signal.SIGKILL)
        poll_patiently(lambda: get_dashboard_pid(arbitrator) not in (0, killed_pid))
        wait_for_more_events(tmp_path)

        # Kill and restart the arbitrator.
        arbitrator.stop(signal.SIGKILL)
        arbitrator.notified.clear()
        arbitrator.start()
        wait_for_more_events(tmp_path)

        stop_churn.set()
        churn.join(WAIT_TIMEOUT_S)
        poll_patiently(lambda: arbitrator.status()["connections"] == 0)
        poll_patiently(dashboard_has_caught_up)
    finally:
        stop_churn.set()
        churn.join(WAIT_TIMEOUT_S)
        arbitrator.stop()

    arbitrator_rows = read_event_rows(tmp_path, "history.db")
    dashboard_rows = read_event_rows(tmp_path, "dashboard.db")
    assert len(arbitrator_rows) > 50
    assert dashboard_rows == arbitrator_rows[: len(dashboard_rows)]
    # What the arbitrator records while it stops is read only after its next start.
    unread_kinds = {kind for _, kind, *_ in arbitrator_rows[len(dashboard_rows) :]}
    assert not unread_kinds & {"joined", "left"}


def churn_connections(arbitrator, stop_churn):
    """Keep connecting and disconnecting nodes of new clusters, ignoring arbitrator failures."""
    number = 0
    while not stop_churn.is_set():
        number += 1
        with suppress(OSError, AssertionError), arbitrator.node() as node:
            node.join(f"c{number}".encode(), 1)
        stop_churn.wait(0.005)


def get_dashboard_pid(arbitrator):
    """Return the PID of the dashboard, or 0 if it is not running."""
    return arbitrator.status()["dashboard"]["pid"] or 0


def wait_for_more_events(directory):
    """Wait until the dashboard has stored over 20 more events."""
    before = len(read_event_rows(directory, "dashboard.db"))
    poll_patiently(lambda: len(read_event_rows(directory, "dashboard.db")) > before + 20)


def read_event_rows(directory, name):
    path = directory / "data" / name
    if not path.exists():
        return []
    with closing(
        sqlite3.connect(f"file:{path}?mode=ro", uri=True, timeout=WAIT_TIMEOUT_S)
    ) as database:
        if database.execute("SELECT 1 FROM sqlite_master WHERE name = 'events'").fetchone() is None:
            return []
        return database.execute(
            "SELECT level, event, cluster, node, address, text FROM events ORDER BY id"
        ).fetchall()


def poll_patiently(condition):
    """Poll `condition`, ignoring errors: on a busy machine, the arbitrator may reply late."""
    deadline = time.monotonic() + 3 * WAIT_TIMEOUT_S
    while True:
        with suppress(UserError):
            if condition():
                return
        assert time.monotonic() < deadline
        time.sleep(0.05)
