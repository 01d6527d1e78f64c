"""Tests for the `history` command, and for what a restarted arbitrator reads from the history.

The `client` fixture, in conftest.py, connects to an arbitrator that keeps no history. In a
snapshot, "absent" lists offline clusters.
"""

import os

import pytest

from tests.unit.arbitrator.control.helpers import (
    left_event,
    make_event,
    open_history,
    pluck,
    run_control_server,
)
from thirdvote.arbitrator.clusters.node_names import to_log_event
from thirdvote.core.model.event_details import DisconnectKind
from thirdvote.core.model.events import EventKind
from thirdvote.core.model.reasons import Reason, ReasonCode, make_reason
from thirdvote.core.voting.interface import (
    EmitEvent,
)
from thirdvote.types import (
    ClusterName,
    LogLevel,
    NodeId,
)


async def test_history_stores_ids_and_shows_current_names(tmp_path):
    reason = make_reason(ReasonCode.NO_VOTE, Reason(ReasonCode.CAME_LATER, (NodeId(1),)))
    effect = EmitEvent(
        LogLevel.INFO, EventKind.VOTE_SENT, reason, cluster=ClusterName(b"c"), node=NodeId(2)
    )
    with open_history(tmp_path) as history:
        async with run_control_server(tmp_path, history=history) as harness:
            history.append(to_log_event(effect, float))
            client = await harness.connect()
            (before,) = await client.get_history()
            assert before["text"] == "no vote: node 1 already had the vote when it connected"

            harness.server.records.set_node_names(
                ClusterName(b"c"), "cluster", {1: "pve1", 2: "pve2"}
            )
            (after,) = await client.get_history()
            assert after == before | {
                "text": "no vote: pve1 already had the vote when it connected",
                "node_name": "pve2",
            }


async def test_forgotten_cluster_stays_removed_after_restart(tmp_path):
    with open_history(tmp_path) as history:
        async with run_control_server(tmp_path, history=history) as harness:
            server = harness.server
            client = await harness.connect()
            server.events.subscribe(history.append, LogLevel.INFO)
            for cluster in ("office", "lab"):
                server.emit(left_event(cluster, DisconnectKind.SILENT))
            for _ in range(2):
                assert await client.call(command="forget-names", cluster="lab") == {"ok": True}
            events = await client.get_history(cluster="lab")

            assert [event["event"] for event in events] == ["left", "removed"]
        async with run_control_server(tmp_path, history=history) as harness:
            client = await harness.connect()
            absent = (await client.get_snapshot())["absent"]
            assert [entry["name"] for entry in absent] == ["office"]


async def test_history_filters_by_cluster_time_and_id(tmp_path):
    with open_history(tmp_path) as history:
        async with run_control_server(tmp_path, history=history) as harness:
            client = await harness.connect()
            assert await client.get_history() == []
            for number in range(250):
                history.append(make_event(str(number), b"a" if number % 2 else b"\xff"))

            events = await client.get_history()
            assert pluck(events, "text") == [str(number) for number in range(250)]

            latest_of_a = await client.get_history(cluster="a", limit=3)
            assert pluck(latest_of_a, "text") == ["245", "247", "249"]
            for name in ("\\xff", os.fsdecode(b"\xff")):
                (event,) = await client.get_history(cluster=name, limit=1)
                assert event["cluster"] == "\\xff"
            assert await client.get_history(cluster="\ud800") == []

            second_hundred = await client.get_history(after=events[99]["id"], limit=100)
            assert second_hundred == events[100:200]

            newest = events[-1]
            assert newest in await client.get_history(since=newest["time"])
            assert await client.get_history(since=newest["time"], cluster="b") == []


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"limit": 0}, "the limit is not a number above 0"),
        ({"limit": True}, "the limit is not a number above 0"),
        ({"after": "x"}, "after is not the id of an event"),
        ({"after": 1 << 63}, "after is not the id of an event"),
        ({"since": 5}, "since is not a time"),
        ({"since": "yesterday"}, "since is not a time"),
        ({"since": "2026-01-01T00:00:00"}, "since has no offset from UTC"),
        ({"cluster": 5}, "the cluster's name is not a string"),
    ],
    ids=[
        "limit is zero",
        "limit is a boolean",
        "after is a string",
        "after is too large",
        "since is a number",
        "since is a word",
        "since has no UTC offset",
        "cluster is a number",
    ],
)
async def test_invalid_history_request_is_rejected(tmp_path, arguments, error):
    with open_history(tmp_path) as history:
        async with run_control_server(tmp_path, history=history) as harness:
            client = await harness.connect()
            response = await client.call(command="history", **arguments)

    assert response["error"] == error


async def test_history_request_fails_during_shutdown(tmp_path):
    with open_history(tmp_path) as history:
        async with run_control_server(tmp_path, history=history) as harness:
            client = await harness.connect()
            history.stop()
            response = await client.call(command="history")

    assert response["error"] == "the arbitrator is stopping"


async def test_history_request_fails_if_history_is_off(client):
    response = await client.call(command="history")

    assert response["error"] == "no history is kept"
    assert "--history off" in response["hint"]
