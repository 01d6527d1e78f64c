"""Tests for `LiveState` and its `ChangeFeed`."""

from __future__ import annotations

import asyncio
import json

import pytest

from tests.support.samples.clusters import (
    build_cluster,
    build_degraded_cluster,
    build_node,
    build_node_names,
)
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.dashboard import NOW, STATUS
from thirdvote.api.shapes import Absent, Event, Health, Level
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.dashboard.state.change_feed import (
    ENCODE_BATCH_SIZE,
    MAX_BUFFERED_EVENTS,
    MAX_BUFFERED_REMOVALS,
    ChangeFeed,
)
from thirdvote.dashboard.state.live_state import Change, LiveState

LATER = "2026-01-31T12:00:05+00:00"


def make_state():
    """Return an empty live state, and the list of the changes that it publishes."""
    changes: list[Change] = []
    state = LiveState()
    state.subscribe(changes.append)
    return state, changes


def test_only_changed_clusters_are_published():
    state, changes = make_state()
    state.set_clusters([build_cluster(name="web"), build_cluster(name="db")], NOW)
    state.set_clusters([build_cluster(name="web"), build_cluster(name="db")], LATER)
    state.set_cluster("web", build_degraded_cluster(name="web"), LATER)

    assert changes == [Change(("web", "db")), Change(("web",))]
    assert [(name, view.seen_at) for name, view in state.clusters.items()] == [
        ("db", NOW),
        ("web", LATER),
    ]


def test_offline_cluster_stays_while_expected():
    state, changes = make_state()
    state.set_clusters([build_cluster()], NOW)
    state.set_clusters([], LATER)  # The cluster left while the arbitrator was replying.
    view = state.clusters["office"]
    assert view.cluster is None
    assert view.condition.health == Health.BAD
    assert view.condition.lost == (1, 2)
    assert view.seen_at == LATER

    state.set_clusters([], LATER, [Absent(name="office", nodes=(1, 2))])
    assert state.clusters == {"office": view}

    state.set_clusters([], LATER)
    state.forget("office")
    assert state.clusters == {}
    assert changes == 3 * [Change(("office",))]


def test_offline_cluster_keeps_node_names():
    state, _ = make_state()
    state.set_clusters([build_cluster(names=build_node_names("pve1", "pve2"))], NOW)
    state.set_clusters([], LATER)
    assert state.clusters["office"].names == build_node_names("pve1", "pve2")


def test_new_names_are_shown_at_once():
    state, changes = make_state()
    state.set_clusters([build_degraded_cluster()], NOW)
    state.set_node_names("office", build_node_names("pve1", "pve2"))
    state.set_node_names("office", build_node_names("pve1", "pve2"))
    state.set_node_names("unknown", build_node_names("pve1"))
    view = state.clusters["office"]
    assert view.condition.sentence == "pve2 is offline; pve1 keeps running"
    assert view.cluster.names == build_node_names("pve1", "pve2")

    state.set_clusters([], LATER)
    state.set_node_names("office", build_node_names("attic"))
    assert state.clusters["office"].names == build_node_names("attic")
    assert len(changes) == 4


def make_feed(*names):
    state = LiveState()
    state.set_status(to_json(STATUS))
    state.set_clusters([build_cluster(name=name) for name in names], NOW)
    return state, ChangeFeed(state, lambda: 1.0)


def make_event(number):
    return Event(id=number, time=NOW, level=Level.INFO, event="joined", text="came")


async def read_messages(stream, chunks=1):
    """Return the kind and data of each server-sent event in the next `chunks` chunks."""
    received = [await asyncio.wait_for(anext(stream), WAIT_TIMEOUT_S) for _ in range(chunks)]
    messages = []
    for block in b"".join(received).decode().split("\n\n"):
        if "data: " in block:
            fields = dict(line.split(": ", 1) for line in block.split("\n"))
            messages.append((fields["event"], json.loads(fields["data"])))
    return messages


async def read_kinds(stream, chunks=1):
    return [kind for kind, _ in await read_messages(stream, chunks)]


def cluster_names(messages):
    """Return the names in a series of "clusters" messages."""
    return [view["name"] for _, data in messages for view in data["clusters"]]


async def test_reader_gets_the_state_and_then_changes():
    state, feed = make_feed("db", "web")
    stream = feed.read(None)

    (first_kind, status), (second_kind, snapshot) = await read_messages(stream, chunks=3)
    assert first_kind == "status"
    assert status["clusters"] == STATUS.clusters
    assert second_kind == "clusters"
    assert [view["name"] for view in snapshot["clusters"]] == ["db", "web"]
    assert snapshot["anew"] is True

    state.set_cluster("web", build_degraded_cluster(name="web"), NOW)
    state.publish_event(make_event(7))
    state.forget("db")
    state.set_status(None)

    event, status, changes = [data for _, data in await read_messages(stream)]
    assert event["id"] == 7
    assert status is None
    assert changes["forgotten"] == ["db"]
    assert changes["anew"] is False
    (web,) = changes["clusters"]
    assert web["condition"]["lost"] == [2]


async def test_ages_and_round_trips_are_not_changes():
    state, feed = make_feed("web")
    stream = feed.read(None, begins_with_state=False)
    await read_messages(stream)
    node1 = build_node(1, last_heard_s=3.0, membership_for_s=9.0, round_trip_s=0.5)
    state.set_cluster(
        "web",
        build_cluster(node1, build_node(2), name="web"),
        NOW,
    )
    state.publish_event(make_event(1))

    assert await read_kinds(stream) == ["event"]


async def test_returning_reader_continues_after_its_last_event():
    state, feed = make_feed("web")
    position = feed._latest
    state.publish_event(make_event(8))
    assert [event["id"] for _, event in await read_messages(feed.read(position), chunks=2)] == [8]

    for unknown in (0, feed._latest + 1):
        assert await read_kinds(feed.read(unknown), chunks=3) == [
            "status",
            "clusters",
        ]


async def test_slow_reader_skips_states_and_ends_on_overflow():
    state, feed = make_feed("web")
    stream = feed.read(None)
    await read_messages(stream, chunks=3)
    for number in range(100):
        state.set_cluster("web", build_cluster(name="web", waiting=f"{number}"), NOW)
    ((_, changed),) = await read_messages(stream)
    assert [view["cluster"]["waiting"] for view in changed["clusters"]] == ["99"]

    for number in range(MAX_BUFFERED_EVENTS + 1):
        state.publish_event(make_event(number))
    assert [chunk async for chunk in stream] == []


async def test_many_clusters_are_sent_in_batches():
    names = [f"c{number:04}" for number in range(3 * ENCODE_BATCH_SIZE)]
    state, feed = make_feed(*names)
    stream = feed.read(None)

    _status, *batches = await read_messages(stream, chunks=5)
    assert cluster_names(batches) == names
    assert [data["anew"] for _, data in batches] == [True, False, False]

    state.set_clusters([build_degraded_cluster(name=name) for name in names], NOW)
    batches = await read_messages(stream, chunks=3)
    assert cluster_names(batches) == names


@pytest.mark.slow
async def test_memory_of_forgotten_clusters_is_bounded():
    state, feed = make_feed()
    position = feed._latest
    for number in range(MAX_BUFFERED_REMOVALS + 1):
        state.set_cluster(f"c{number}", build_cluster(name=f"c{number}"), NOW)
        state.forget(f"c{number}")

    assert len(feed._clusters) == MAX_BUFFERED_REMOVALS
    assert await read_kinds(feed.read(position), chunks=3) == [
        "status",
        "clusters",
    ]
