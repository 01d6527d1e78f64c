"""Tests for the `node-report` command, and for what snapshots show of the reports."""

import json
import time
from hashlib import sha256

import pytest

from tests.unit.arbitrator.control.helpers import TIMES, left_event, run_control_server
from tests.unit.arbitrator.control.reports import (
    DEBIAN_FILES,
    FILES,
    GUARD_PATH,
    SETUP,
    connect,
    report,
    select,
)
from thirdvote.api.codec import from_json
from thirdvote.api.shapes import Cluster
from thirdvote.arbitrator.clusters.metadata_file import MetadataPersister
from thirdvote.core.model.cluster import REPORT_GRACE_S
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import NodeList
from thirdvote.core.protocol.options import NodeListType
from thirdvote.core.voting.interface import Received
from thirdvote.core.voting.node_reports import MAX_REPORT_AGE_S
from thirdvote.explain.advice.links import find_silent_nodes
from thirdvote.node_setup.nodes import node_files
from thirdvote.types import NodeInfo, RingId


async def get_cluster(client):
    (cluster,) = (await client.get_snapshot())["clusters"]
    return cluster


def advance(server, seconds):
    now = server.now
    server.now = lambda: now() + seconds


@pytest.mark.parametrize(
    "changes",
    [
        {"node": 3},
        {"cluster": "other"},
        {"ring": "1"},
        {"consensus": 10**9},
        {"config_version": -1},
        {"votes": 2**32},
        {"links": [8]},
        {"links_down": [[1]]},
        {"links_down": [[2, 2]]},
        {"links_down": [[1, 2]] * 2_000},
        {"files": []},
        {"files": {"a": 1}},
        {"watchdog": None},
    ],
)
async def test_invalid_report_changes_nothing(harness, client, changes):
    connect(harness.server)
    assert "error" in await report(client, **changes)
    assert harness.server.voting.get_reported_timeouts() == {}
    assert (await get_cluster(client))["links"] == []


async def test_links_show_only_while_the_report_is_current(harness, client):
    connect(harness.server)
    await report(client)
    await report(client, ring="1.0", links_down=[])
    assert (await get_cluster(client))["links"] == [{"node": 1, "links": [0, 1], "down": [[1, 2]]}]

    ring = NodeList(4, NodeListType.MEMBERSHIP, nodes=(NodeInfo(1),), ring_id=RingId(1, 26))
    harness.server.feed(Received(1_000, encode(ring)))
    assert (await get_cluster(client))["links"] == []
    await report(client, ring="1.1a")
    assert (await get_cluster(client))["links"]
    advance(harness.server, MAX_REPORT_AGE_S)
    assert (await get_cluster(client))["links"] == []


async def test_edit_is_doubted_only_if_no_report_follows(harness, client):
    await client.report_timeouts(SETUP)
    connect(harness.server, version=5)
    assert not (await get_cluster(client))["times"]["outdated"]
    advance(harness.server, REPORT_GRACE_S)
    assert (await get_cluster(client))["times"]["outdated"]

    await report(client, config_version=5)
    times = (await get_cluster(client))["times"]
    assert (times["outdated"], times["boot_guard"]) == (False, True)


def form_ring(server, sequence, members):
    nodes = tuple(map(NodeInfo, members))
    ring = NodeList(sequence, NodeListType.MEMBERSHIP, nodes=nodes, ring_id=RingId(1, sequence))
    # `server.feed` would ignore `advance`.
    server._step(Received(1_000, encode(ring)), server.now())


async def test_new_ring_gives_nodes_time_to_report(harness, client):
    async def list_silent_nodes():
        return find_silent_nodes(from_json(Cluster, await get_cluster(client)))

    connect(harness.server)
    form_ring(harness.server, 5, (1, 2))
    await client.report_timeouts(SETUP)
    advance(harness.server, REPORT_GRACE_S)
    assert await list_silent_nodes() == [1]

    form_ring(harness.server, 9, (1, 2))
    assert await list_silent_nodes() == []


async def test_lowered_timeout_is_not_doubted_in_a_new_ring(harness, client):
    connect(harness.server)
    await client.report_timeouts(SETUP)
    await report(client, timeout=2_500, config_version=5)
    advance(harness.server, REPORT_GRACE_S)
    form_ring(harness.server, 9, (1,))
    assert not (await get_cluster(client))["times"]["outdated"]


async def test_added_node_counts_as_unguarded(harness, client):
    await client.report_timeouts(SETUP)
    connect(harness.server, nodes=(1, 2, 3), version=5)
    await report(client, config_version=5)
    cluster = await get_cluster(client)
    assert not any(cluster["times"][key] for key in ("boot_guard", "take_over", "has_timer"))
    assert not cluster["is_without_ha"]


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        (FILES, (True, True, False)),
        (FILES | {node_files.TAKE_OVER.path: "old"}, (True, True, True)),
        (FILES | {GUARD_PATH: "old"}, (True, True, True)),
        (FILES | {GUARD_PATH: sha256(b"").hexdigest()}, (False, True, True)),
        ({path: FILES[path] for path in FILES if path != GUARD_PATH}, (False, True, True)),
        (select(node_files.GUARD_FILES) | {GUARD_PATH: "old"}, (False, True, True)),
        (DEBIAN_FILES | {node_files.SHUTDOWN_ORDER.path: "edited"}, (False, False, False)),
        (DEBIAN_FILES | {node_files.TAKE_OVER.path: "old"}, (False, True, False)),
        (DEBIAN_FILES | {f.path: "old" for f in node_files.SHUTDOWN_NOTICE}, (False, False, False)),
        (DEBIAN_FILES | {node_files.REPORT_SCRIPT.path: "old"}, (False, False, True)),
        (select(set(node_files.ALL_FILES) - set(node_files.SHUTDOWN_NOTICE)), (True, True, True)),
        (select(node_files.GUARD_FILES), (True, True, True)),
        (DEBIAN_FILES, (False, False, False)),
    ],
)
async def test_helper_files_follow_the_report(harness, client, files, expected):
    connect(harness.server, nodes=(1,))
    await report(client, files=files)
    times = (await get_cluster(client))["times"]
    assert (times["boot_guard"], times["take_over"], times["files_outdated"]) == expected


async def test_watchdog_clears_no_ha_until_the_next_tune(harness, client):
    connect(harness.server)
    await client.report_timeouts(SETUP)
    assert not (await get_cluster(client))["is_without_ha"]
    await report(client)
    assert (await get_cluster(client))["is_without_ha"]
    await report(client, watchdog=True)
    await report(client)
    assert not (await get_cluster(client))["is_without_ha"]
    await client.report_timeouts(SETUP)
    assert (await get_cluster(client))["is_without_ha"]

    expired_at = time.time() + MAX_REPORT_AGE_S
    harness.server.records.known.clock = lambda: expired_at
    assert not (await get_cluster(client))["is_without_ha"]


async def test_tune_resets_values_and_repeats_write_nothing(harness, client):
    connect(harness.server)
    await report(client, token=9_000, wait_for_all=True)
    await client.report_timeouts(TIMES | {"timer": True})
    times = (await get_cluster(client))["times"]
    assert (times["token_ms"], times["wait_for_all"]) == (5_000, False)

    await report(client)
    writes = []
    harness.server.records.on_changed = lambda: writes.append(1)
    await report(client, ring="1.5", links_down=[])
    assert writes == []


async def test_setup_without_timer_keeps_reported_values(harness, client):
    """The script of 0.10.12 knows neither `consensus` nor HA, and triggers no new report."""
    connect(harness.server)
    await client.report_timeouts(SETUP)
    await report(client, token=9_000, consensus=24_000, sync_timeout=50_000, wait_for_all=True)
    form_ring(harness.server, 9, (1, 2))

    await client.report_timeouts(TIMES | {"config_version": 4})

    cluster = await get_cluster(client)
    keys = ("token_ms", "consensus_ms", "sync_timeout_ms", "wait_for_all")
    assert [cluster["times"][key] for key in keys] == [9_000, 24_000, 50_000, True]
    assert not cluster["is_without_ha"]

    # The timer reports a new version by itself.
    await client.report_timeouts(TIMES | {"config_version": 5})
    assert (await get_cluster(client))["times"]["token_ms"] == 5_000


async def test_setup_without_ssh_keeps_a_reported_watchdog(harness, client):
    connect(harness.server, nodes=(1,))
    await report(client, watchdog=True)
    await client.report_timeouts(TIMES | {"config_version": 4, "has_ha": False})
    assert not (await get_cluster(client))["is_without_ha"]


async def test_setup_cannot_set_the_saved_fields(harness, client):
    node = {"node": 1, "token": 100, "consensus": 100, "timeout": 100}
    await client.report_timeouts(TIMES | {"plain_token": 100, "nodes": [node]})
    (stored,) = harness.server.voting.get_reported_timeouts().values()
    assert (stored.token_ms, stored.nodes) == (5_000, ())


async def test_reports_survive_a_restart(tmp_path, harness, client):
    path = tmp_path / "names.jsonl"
    persister = MetadataPersister(path, harness.server)
    connect(harness.server)
    await client.report_timeouts(SETUP | {"proxmox": True})
    await report(client, consensus=12_000)
    await persister.stop()
    # The stored `token` covers `consensus`.
    assert json.loads(path.read_text().splitlines()[1])["times"]["token"] == 10_000

    (tmp_path / "second").mkdir()
    async with run_control_server(tmp_path / "second") as second:
        await MetadataPersister(path, second.server).stop()
        voting = second.server.voting
        assert voting.get_reported_timeouts() == harness.server.voting.get_reported_timeouts()
        second.server.records.known.on_event(left_event("c"), 0.0)
        (offline,) = (await (await second.connect()).get_snapshot())["absent"]
        assert offline["is_without_ha"]
        assert offline["proxmox"]


async def test_stop_and_start_of_ha_each_have_one_event(harness, client):
    await client.report_timeouts(SETUP | {"has_ha": True, "proxmox": True})
    connect(harness.server)
    ring = NodeList(
        4, NodeListType.MEMBERSHIP, nodes=(NodeInfo(1), NodeInfo(2)), ring_id=RingId(1, 1)
    )
    harness.server.feed(Received(1_000, encode(ring)))
    events = []
    harness.server.events.publish = events.append

    for ha_for_s in (9_000, 9_000, None, None, 3, 60):
        await report(client, ha_for_s=ha_for_s)

    texts = [event.text for event in events if event.event == "ha-changed"]
    assert [text.rpartition("HA ")[2] for text in texts] == ["is not running", "has just started"]
