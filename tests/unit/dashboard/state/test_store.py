"""Tests for the dashboard's persistent store.

The first tests use the synchronous `StoreFile`. The rest use `Store`, which runs it in a thread and
buffers round trips. Queries return events newest first.
"""

from __future__ import annotations

import asyncio
import sqlite3
import time
from contextlib import asynccontextmanager, closing, contextmanager
from datetime import datetime

import pytest

from tests.support.fakes.control_socket import HISTORY
from tests.support.samples.clusters import build_cluster, build_node_names
from tests.support.servers.dashboard import stored_clusters
from thirdvote.api.shapes import Gap, Level
from thirdvote.common.history.history_file import DASHBOARD_FILE
from thirdvote.common.storage.database import stat_signature
from thirdvote.core.model.events import event_from_json
from thirdvote.core.model.reasons import Reason, ReasonCode, as_json
from thirdvote.dashboard.state import store as store_module
from thirdvote.dashboard.state import store_file
from thirdvote.dashboard.state.store import MAX_PENDING_ROUND_TRIPS, Store
from thirdvote.dashboard.state.store_file import (
    COARSE_BUCKET_S,
    DAY_S,
    FINE_BUCKET_S,
    FINE_RETENTION_S,
    EventQuery,
    HistoryGap,
    ReadCursor,
    StoreFile,
    parse_timestamp,
)
from thirdvote.errors import UserError
from thirdvote.types import NodeId

NOON = parse_timestamp("2026-01-31T12:00:00+00:00", 0.0)


@contextmanager
def open_store_file(directory, max_events=1_000, name="d"):
    file = StoreFile(directory / name, max_events)
    try:
        yield file
    finally:
        file.close()


def make_event(text, minute, cluster="web", event="joined", level="info", node=None, reason=None):
    """Return a log event that happened `minute` minutes after `NOON`."""
    fields = {"level": level, "event": event, "text": text, "cluster": cluster, "node": node}
    if reason is not None:
        fields["fact"] = {"why": as_json(reason)}
    return event_from_json(fields, NOON + 60 * minute)


def store_events(file, *events, gaps=()):
    """Store events, and return the ID of the first."""
    return file.add_events(events, gaps, ReadCursor(after=None, known_until=NOON), min_id=0)


def find_texts(file, query):
    return [event.text for event in file.events(query).events]


@pytest.fixture
def mixed_events(tmp_path):
    """Yield a store file with five events of "web", one of "db", and two of no cluster."""
    with open_store_file(tmp_path) as file:
        store_events(
            file,
            make_event("Joined 0", minute=0, node=0),
            make_event("Joined 1", minute=1, node=1),
            make_event("Joined 2", minute=2, node=2),
            make_event("Joined 3", minute=3, node=3, level="warning"),
            make_event("Joined 4", minute=4, node=4),
        )
        store_events(
            file,
            make_event("listens", minute=5, cluster=None, event="started"),
            make_event("else", minute=6, cluster="db"),
            make_event("a stranger", minute=7, cluster=None, event="refused"),
        )
        yield file


def test_events_are_paged(mixed_events):
    first_page = mixed_events.events(EventQuery(limit=4, cluster="web"))
    last_page = mixed_events.events(EventQuery(cluster="web", before=first_page.older))

    # The arbitrator's start concerns every cluster.
    assert [event.text for event in first_page.events] == [
        "listens",
        "Joined 4",
        "Joined 3",
        "Joined 2",
    ]
    assert [event.text for event in last_page.events] == ["Joined 1", "Joined 0"]
    assert last_page.older is None


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        (EventQuery(limit=3), ["a stranger", "else", "listens"]),
        (EventQuery(level=Level.WARNING), ["Joined 3"]),
        (EventQuery(text="JOINED 1"), ["Joined 1"]),
        (EventQuery(node=2), ["Joined 2"]),
        (EventQuery(kinds=frozenset({"started", "refused"})), ["a stranger", "listens"]),
        (
            EventQuery(since="2026-01-31T13:01:00+01:00", until="2026-01-31T12:02:00Z"),
            ["Joined 2", "Joined 1"],
        ),
    ],
    ids=["limit", "level", "text", "node", "kinds", "period"],
)
def test_events_are_filtered(mixed_events, query, expected):
    assert find_texts(mixed_events, query) == expected


def test_query_with_invalid_time_is_rejected(mixed_events):
    with pytest.raises(UserError, match="is not a time"):
        mixed_events.events(EventQuery(since="yesterday"))


def test_gaps_are_on_the_page_of_their_time(tmp_path):
    events = [make_event(str(minute), minute) for minute in range(5)]
    gaps = (
        HistoryGap(since=NOON + 60, until=NOON + 90, reason="1"),
        HistoryGap(since=NOON + 180, until=NOON + 210, reason="3"),
    )
    with open_store_file(tmp_path) as file:
        store_events(file, *events, gaps=gaps)

        newest = file.events(EventQuery(limit=2))
        older = file.events(EventQuery(before=newest.older))
        before_any_gap = file.events(EventQuery(until="2026-01-31T12:00:30Z"))

    assert newest.gaps == (
        Gap(
            since="2026-01-31T12:03:00.000+00:00",
            until="2026-01-31T12:03:30.000+00:00",
            because="3",
        ),
    )
    assert [gap.because for gap in older.gaps] == ["1"]
    assert before_any_gap.gaps == ()


def test_busy_cluster_does_not_evict_other_events(tmp_path):
    with open_store_file(tmp_path, max_events=100) as file:
        store_events(
            file, *[make_event(f"quiet {number}", number, "quiet") for number in range(10)]
        )
        for minute in range(30):
            store_events(file, *[make_event("loud", minute, "loud") for _ in range(10)])
        assert len(find_texts(file, EventQuery(cluster="quiet", limit=1_000))) == 10
        assert 80 < len(find_texts(file, EventQuery(limit=1_000))) <= 100


def test_clusters_are_stored_until_removed(tmp_path):
    with open_store_file(tmp_path) as file:
        file.record_snapshot(
            [build_cluster(name="web"), build_cluster(name="db")], known_until=None, now=NOON
        )
        file.record_snapshot([build_cluster(name="web")], known_until=None, now=NOON + 60)
    with open_store_file(tmp_path) as file:
        assert [*stored_clusters(file)] == ["db", "web"]
        assert {trip.node for trip in file.round_trips("web", NOON, NOON + 60, 10)} == {1, 2}

        store_events(file, make_event("it is gone", minute=2, event="removed"))
        assert list(stored_clusters(file)) == ["db"]
        assert file.round_trips("web", NOON, NOON + 60, 10) == ()


def test_refused_node_is_shown_by_id_others_by_name(tmp_path):
    reason = Reason(ReasonCode.NOT_IN_RING, (NodeId(1),), (2,), detail="192.0.2.1:4000")
    with open_store_file(tmp_path) as file:
        store_events(
            file, make_event("as it was", minute=0, node=2, event="refused", reason=reason)
        )
        file.set_node_names("web", build_node_names("pve1", "pve2"))

        (rejection,) = file.events(EventQuery()).events

    assert rejection.text.startswith("node 2 cannot join, because ")
    assert "in the same ring as pve1" in rejection.text


def test_names_are_kept_while_cluster_has_events(tmp_path):
    names = build_node_names("pve1", "pve2")
    ring = Reason(ReasonCode.RING, (NodeId(1), NodeId(2)), detail="1.e")
    with open_store_file(tmp_path) as file:
        store_events(
            file,
            make_event("reports nodes 1, 2", minute=0, node=1, reason=ring),
            make_event("node 1 cannot join", minute=1, node=1, event="refused"),
        )
        clusters = [build_cluster(name="web", names=names), build_cluster(name="db")]
        file.record_snapshot(clusters, known_until=None, now=NOON)

    with open_store_file(tmp_path) as file:
        assert stored_clusters(file) == {"web": names, "db": ()}

        # The events of a removed cluster still use its names.
        store_events(file, make_event("it is gone", minute=2, event="removed"))
        _removal, rejection, report = file.events(EventQuery()).events
        assert report.text == "reports pve1, pve2 in ring 1.e"
        assert report.node == 1
        assert report.node_name == "pve1"
        # A rejected peer only claims to be node 1, so it does not get that node's name.
        assert rejection.text == "node 1 cannot join"
        assert rejection.node_name is None
        matches = find_texts(file, EventQuery(text="PVE1"))
        assert matches == ["node 1 cannot join", "reports pve1, pve2 in ring 1.e"]

        # A new name applies to old events too.
        file.set_node_names("web", build_node_names("pve1", "new"))
        matches = find_texts(file, EventQuery(kinds=frozenset({"joined"})))
        assert matches == ["reports pve1, new in ring 1.e"]

        # The names expire with the cluster's last event.
        store_events(file, make_event("listens", minute=2, cluster=None, event="started"))
        file.delete_expired(retention_s=0, now=NOON + 100)
        file.record_snapshot([build_cluster(name="web")], known_until=None, now=NOON + 200)
        assert stored_clusters(file)["web"] == ()


def test_missing_names_table_is_created(tmp_path):
    """Files written by the first release do not have this table."""
    with open_store_file(tmp_path) as file:
        file.record_snapshot([build_cluster(name="web")], known_until=None, now=NOON)
        file._database.execute("DROP TABLE names")
    with open_store_file(tmp_path) as file:
        assert stored_clusters(file)["web"] == ()

        file.set_node_names("web", build_node_names("pve1"))
        assert stored_clusters(file)["web"] == build_node_names("pve1")


def test_read_cursor_never_goes_back(tmp_path):
    with open_store_file(tmp_path) as file:
        file.record_snapshot([build_cluster()], known_until=NOON, now=NOON)
        assert file.read_cursor() is None

        cursor = ReadCursor(after=7, known_until=NOON + 10)
        file.add_events([make_event("a", minute=0)], gaps=(), cursor=cursor, min_id=0)
        file.record_snapshot([build_cluster()], known_until=NOON + 5, now=NOON + 30)
        assert file.read_cursor() == cursor

        file.record_snapshot([build_cluster()], known_until=NOON + 30, now=NOON + 30)
        assert file.read_cursor() == ReadCursor(after=7, known_until=NOON + 30)


def test_old_data_is_deleted_and_ids_continue(tmp_path):
    min_id = 1 << 50
    events = [make_event("a", minute=0), make_event("b", minute=1)]
    gap = HistoryGap(since=NOON, until=NOON + 1, reason="old")
    with open_store_file(tmp_path) as file:
        first_id = file.add_events(events, (gap,), ReadCursor(after=None, known_until=NOON), min_id)
        assert first_id == min_id
        file.record_snapshot([build_cluster()], known_until=None, now=NOON)

        file.delete_expired(retention_s=89 * DAY_S, now=NOON + 90 * DAY_S)

        # The newest event is retained, because IDs continue from it.
        assert find_texts(file, EventQuery()) == ["b"]
        assert file.events(EventQuery()).gaps == ()
        assert stored_clusters(file) == {}
        next_id = store_events(file, make_event("c", minute=2))
        assert next_id == first_id + len(events)


# The database IDs of the clusters "a" and "b" in the `trips_file` fixture.
CLUSTER_A = 1
CLUSTER_B = 2

# So many points that no buckets are merged.
ALL_POINTS = 1_000_000


@pytest.fixture
def trips_file(tmp_path):
    """Yield a store file with the clusters "a" and "b", which never expire."""
    with open_store_file(tmp_path) as file:
        file._database.executemany(
            "INSERT INTO clusters (name, nodes, seen) VALUES (?, '[]', 9e9)", [("a",), ("b",)]
        )
        yield file


def test_round_trips_have_min_mean_and_max(trips_file):
    assert trips_file.round_trips("a", since=0, until=NOON, points=10) == ()
    # The last sample is the first of a new five-minute bucket.
    for offset_s, trip_s in ((0, 0.001), (30, 0.002), (299, 0.006), (300, 0.5)):
        trips_file.add_trips(CLUSTER_A, {1: trip_s, 2: 0.1}, NOON + offset_s)
        trips_file.add_trips(CLUSTER_B, {1: 9.0}, NOON + offset_s)

    node1, node2, node1_later, _ = trips_file.round_trips("a", NOON, NOON + 3_000, points=100)

    assert node1.node == 1
    assert node2.node == 2
    assert node1.time == "2026-01-31T12:00:00+00:00"
    assert (node1.shortest_s, node1.mean_s, node1.longest_s) == pytest.approx((0.001, 0.003, 0.006))
    assert node1_later.time == "2026-01-31T12:05:00+00:00"
    assert node1_later.mean_s == 0.5
    assert trips_file.round_trips("a", since=0, until=NOON - COARSE_BUCKET_S, points=10) == ()


@pytest.mark.parametrize("points", [1, 2, 7, 100])
def test_round_trips_are_downsampled(trips_file, points):
    buckets = 50
    for number in range(buckets):
        trips_file.add_trips(
            CLUSTER_A, {1: 0.001 * (number + 1), 2: 0.1}, NOON + number * FINE_BUCKET_S
        )

    trips = trips_file.round_trips("a", NOON, NOON + buckets * FINE_BUCKET_S - 1, points)

    node1_trips = [trip for trip in trips if trip.node == 1]
    assert min(points, buckets // 2) <= len(node1_trips) <= points
    assert node1_trips[0].shortest_s == pytest.approx(0.001)
    assert node1_trips[-1].longest_s == pytest.approx(0.050)


def test_hourly_buckets_outlive_five_minute_buckets(trips_file, monkeypatch):
    now = NOON + FINE_RETENTION_S + 10 * COARSE_BUCKET_S
    last_hour = now - COARSE_BUCKET_S

    def bucket_times(since):
        trips = trips_file.round_trips("a", since, now, ALL_POINTS)
        return [f"{datetime.fromisoformat(trip.time):%H:%M}" for trip in trips]

    for sampled_at in (NOON, NOON + FINE_BUCKET_S, last_hour, last_hour + FINE_BUCKET_S):
        trips_file.add_trips(CLUSTER_A, {1: 0.001}, sampled_at)
    trips_file.delete_expired(retention_s=now - NOON + 1, now=now)
    assert bucket_times(since=NOON) == ["12:00", "21:00"]
    assert bucket_times(since=last_hour) == ["21:00", "21:05"]

    # The limit on the number of rows applies to hourly buckets too.
    monkeypatch.setattr(store_file, "MAX_ROUND_TRIP_ROWS", 1)
    trips_file.delete_expired(retention_s=now - NOON + 1, now=now)
    assert len(bucket_times(since=0)) == 1


@asynccontextmanager
async def open_store(directory):
    """Yield a store, and the list of its warnings."""
    warnings: list[str] = []
    store = Store(directory, retention_days=36_500, max_events=1_000, warn=warnings.append)
    try:
        yield store, warnings
    finally:
        await store.close()


async def add_events(store, *texts, after=1, now=NOON, gaps=()):
    """Add an event for each text, and return the event IDs."""
    events = [
        {"level": "info", "event": "joined", "text": text, "cluster": "web", "node": 1}
        for text in texts
    ]
    return [event.id for event in await store.add(events, gaps, ReadCursor(after, now))]


async def stored_texts(store):
    return [event.text for event in (await store.events(EventQuery())).events]


async def test_full_disk_becomes_a_gap(tmp_path):
    def raise_disk_full(*_):
        error = sqlite3.OperationalError("database or disk is full")
        error.sqlite_errorcode = sqlite3.SQLITE_FULL
        raise error

    earlier_gap = HistoryGap(since=NOON + 5, until=NOON + 9, reason="it was away")
    async with open_store(tmp_path) as (store, warnings):
        ids = await add_events(store, "a")
        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(StoreFile, "add_events", raise_disk_full)
            ids += await add_events(store, "b", "c", now=NOON + 10, gaps=(earlier_gap,))
            ids += await add_events(store, "d", now=NOON + 20)
            assert await stored_texts(store) == ["a"]

        ids += await add_events(store, "e", now=NOON + 30)

        assert ids == sorted(set(ids)), "IDs must keep increasing"
        assert await stored_texts(store) == ["e", "a"]
        page = await store.events(EventQuery())
        (gap,) = page.gaps
        assert gap.since == "2026-01-31T12:00:05.000+00:00"
        assert gap.until == "2026-01-31T12:00:30.000+00:00"
        assert "disk is full" in gap.because
        assert len(warnings) == 2


async def test_corrupt_file_is_replaced_and_leaves_gap(tmp_path):
    (tmp_path / DASHBOARD_FILE).write_bytes(b"rubbish" * 1_000)
    async with open_store(tmp_path) as (store, warnings):
        assert await store.read_cursor() is None

        await add_events(store, "a")
        page = await store.events(EventQuery())

        assert [event.text for event in page.events] == ["a"]
        assert len(warnings) == 1
        (gap,) = page.gaps
        assert gap.because.endswith("is now dashboard.db.broken")


async def test_new_store_waits_for_previous_writer(tmp_path):
    async with open_store(tmp_path) as (new, _):
        async with open_store(tmp_path) as (old, _):
            await add_events(old, "a", after=1)
            position_task = asyncio.create_task(new.read_cursor())
            await add_events(old, "b", after=2)
            assert not position_task.done()
        assert await position_task == ReadCursor(2, NOON)
        assert await stored_texts(new) == ["b", "a"]


def wal_signature(directory):
    """Return a value that changes with every write."""
    return stat_signature(directory / f"{DASHBOARD_FILE}-wal")


def count_round_trips(directory):
    """Return the number of round trips per node that would survive a power cut now."""
    query = "SELECT node, sum(count) FROM trips WHERE span = ? GROUP BY node"
    with closing(sqlite3.connect(directory / DASHBOARD_FILE)) as database:
        return dict(database.execute(query, (COARSE_BUCKET_S,)))


async def test_idle_store_does_not_write(tmp_path):
    """This lets the disk spin down."""
    async with open_store(tmp_path) as (store, _):
        await store.record_snapshot([build_cluster()], NOON)
        before = wal_signature(tmp_path)
        for second in range(30, 3_000, 30):
            await store.record_snapshot([build_cluster()], NOON + second)
        assert wal_signature(tmp_path) == before

    assert count_round_trips(tmp_path) == {1: 100, 2: 100}, "closing must write them"


async def test_pending_data_is_flushed_after_interval(tmp_path, monkeypatch):
    monkeypatch.setattr(store_module, "FLUSH_INTERVAL_S", 0.0)
    async with open_store(tmp_path) as (store, _):
        for count in (1, 2):
            await store.record_snapshot([build_cluster()], NOON)
            assert count_round_trips(tmp_path) == {1: count, 2: count}


async def test_round_trip_query_includes_pending_data(tmp_path):
    async with open_store(tmp_path) as (store, _):
        for _ in range(3):
            await store.record_snapshot([build_cluster()])
        assert await store.round_trips("office", "2026-01-31", "2999-01-31", 1)
        assert count_round_trips(tmp_path) == {1: 3, 2: 3}


async def test_data_around_an_event_is_written_at_once(tmp_path):
    async with open_store(tmp_path) as (store, _):
        for _ in range(2):
            await store.record_snapshot([build_cluster()], NOON)
        assert count_round_trips(tmp_path) == {1: 1, 2: 1}

        await add_events(store, "a")
        assert count_round_trips(tmp_path) == {1: 2, 2: 2}

        await store.record_snapshot([build_cluster()], NOON)
        assert count_round_trips(tmp_path) == {1: 3, 2: 3}


async def test_new_clusters_and_names_are_written_at_once(tmp_path):
    async with open_store(tmp_path) as (store, _):
        for names in ((), build_node_names("pve1", "pve2")):
            await store.record_snapshot([build_cluster(names=names)], NOON)
            with open_store_file(tmp_path, name=DASHBOARD_FILE) as file:
                assert stored_clusters(file) == {"office": names}


async def test_pending_data_does_not_restore_removed_cluster(tmp_path):
    async with open_store(tmp_path) as (store, _):
        for _ in range(2):
            await store.record_snapshot([build_cluster()], NOON)
        removed = {"level": "info", "event": "removed", "text": "it is gone", "cluster": "office"}
        await store.add([removed], (), ReadCursor(1, time.time()))

    assert count_round_trips(tmp_path) == {}


async def test_pending_round_trips_are_bounded(tmp_path):
    clusters = [build_cluster(name=str(number)) for number in range(MAX_PENDING_ROUND_TRIPS)]
    async with open_store(tmp_path) as (store, _):
        for _ in range(3):
            await store.record_snapshot(clusters, NOON)
        assert count_round_trips(tmp_path) == {
            1: 3 * MAX_PENDING_ROUND_TRIPS,
            2: 3 * MAX_PENDING_ROUND_TRIPS,
        }


async def test_incidents_are_built_from_stored_events(tmp_path):
    """In `HISTORY`, node 2 of the cluster "story" is lost, and does not come back."""
    async with open_store(tmp_path) as (store, _):
        await store.add(HISTORY, gaps=(), cursor=ReadCursor(after=None, known_until=NOON))

        (incident,) = await store.incidents("story", since=0.0)
        assert incident.timeline[0].nodes == (2,)
        assert await store.incidents("other", since=0.0) == ()
