"""Dead links and overdue nodes get one event for each change, also across a restart."""

import json
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from tests.support.samples.clusters import build_degraded_cluster, build_reporting_cluster
from tests.support.samples.histories import EventScript
from tests.unit.arbitrator.control.helpers import run_control_server
from thirdvote.arbitrator.clusters.fault_watch import (
    CHANGE_BURST,
    CHANGE_INTERVAL_S,
    FaultWatcher,
)
from thirdvote.arbitrator.clusters.metadata_file import MetadataPersister
from thirdvote.arbitrator.clusters.offline_clusters import OfflineClusters
from thirdvote.arbitrator.clusters.recorded_faults import NO_FAULTS, update_links
from thirdvote.common.history.history_file import replay_events
from thirdvote.core.model.cluster import Peer
from thirdvote.core.model.event_details import DisconnectKind, EventDetails
from thirdvote.core.model.events import FAULT_EVENTS, EventKind, LogEvent
from thirdvote.core.settings import RECONNECT_GRACE_S
from thirdvote.errors import UserError
from thirdvote.explain.advice.links import find_dead_links
from thirdvote.types import ClusterName, LogLevel

DEAD = build_reporting_cluster([(1, 1), (2, 1)], age_s=5.0)
HEALTHY = build_reporting_cluster()
RESTARTED = build_reporting_cluster(reporters=(), age_s=5.0)
REPAIRED = build_reporting_cluster(age_s=5.0)
UNREADABLE = build_reporting_cluster(links=())
LOST = build_degraded_cluster(links=HEALTHY.links[:1])
# The nodes have too few samples to report a link as down.
REBOOTED = replace(REPAIRED, nodes=tuple(replace(node, ring_id="1.99") for node in REPAIRED.nodes))
ALONE = replace(RESTARTED, nodes=(replace(RESTARTED.nodes[0], config_list=(Peer(node=1),)),))
NAME = ClusterName(DEAD.name.encode())


@pytest.mark.parametrize(
    ("clusters", "kinds"),
    [
        ([DEAD, RESTARTED, DEAD, LOST, REBOOTED, UNREADABLE], []),
        ([RESTARTED, REPAIRED, HEALTHY], ["link-back"]),
        ([LOST, HEALTHY, DEAD], ["link-back", "link-down"]),
        ([build_reporting_cluster(links=(0,))], ["link-removed"]),
        ([LOST, ALONE], ["link-removed"]),
    ],
    ids=["undecided", "repaired", "dead again", "link removed", "node removed"],
)
def test_each_change_of_a_link_has_one_event(clusters, kinds):
    faults, (down,) = update_links(NO_FAULTS, DEAD, 0.0)
    assert down.text == "link 1 between pve1 and pve2 is down"
    events = []
    for cluster in clusters:
        faults, new_events = update_links(faults, cluster, 60.0)
        events += new_events
    assert [event.event for event in events] == kinds


@pytest.mark.parametrize(
    ("cluster", "links"), [(RESTARTED, [1]), (REBOOTED, [1]), (REPAIRED, []), (LOST, [])]
)
def test_dead_link_is_shown_until_a_report_clears_it(cluster, links):
    faults, _ = update_links(NO_FAULTS, DEAD, 0.0)
    assert list(find_dead_links(replace(cluster, dead_links=faults.dead_links))) == links


def watch(server, history=None):
    """Return a watcher, and the list to which its events are added."""
    events = []
    server.events.subscribe(
        lambda event: event.event in FAULT_EVENTS and events.append(event), LogLevel.INFO
    )
    return FaultWatcher(server, OfflineClusters(server, history)), events


def advance(server, seconds):
    later = server.now() + seconds
    server.now = lambda: later


def check(watcher, server, cluster):
    server.voting.snapshot = lambda *_: cluster
    watcher.check_links(NAME)


async def test_restart_neither_repeats_nor_forgets_a_link(tmp_path):
    kinds = []
    for cluster in (DEAD, DEAD, RESTARTED, REPAIRED, REPAIRED):
        (directory := tmp_path / str(len(kinds))).mkdir()
        async with run_control_server(directory) as harness:
            persister = MetadataPersister(tmp_path / "names", harness.server)
            watcher, events = watch(harness.server)
            check(watcher, harness.server, cluster)
            await persister.stop()
        kinds.append([event.event for event in events])
    assert kinds == [["link-down"], [], [], ["link-back"], []]


async def test_damaged_faults_cost_no_other_value(harness, tmp_path):
    line = {
        "cluster": "c",
        "names": {},
        "may_be_off": [2],
        "faults": {"dead_links": [{"link": ""}]},
    }
    (tmp_path / "names").write_text(f'{{"thirdvote-names": 1}}\n{json.dumps(line)}\n')
    await MetadataPersister(tmp_path / "names", harness.server).stop()
    assert harness.server.records.get("c").may_be_off == {2: None}
    assert harness.server.records.get("c").faults == NO_FAULTS


async def test_flapping_link_is_limited_and_ends_true(harness):
    server = harness.server
    watcher, events = watch(server)
    for cluster in [DEAD, REPAIRED] * 50 + [DEAD]:
        check(watcher, server, cluster)
    assert len(events) == CHANGE_BURST

    advance(server, CHANGE_INTERVAL_S)
    await watcher.check_all()
    assert [event.event for event in events[-2:]] == ["link-back", "link-down"]


async def test_each_exceeded_limit_has_one_event(harness):
    server = harness.server
    known_clusters = server.records.known
    watcher, events = watch(server)
    advance(server, RECONNECT_GRACE_S)

    def shut_down(at):
        known_clusters.clock = lambda: at
        ring = EventDetails(members=(1,), configured=(1, 2))
        stop = EventDetails(disconnect_kind=DisconnectKind.STOPPED)
        server.emit(LogEvent(LogLevel.INFO, EventKind.LEFT, "", "c", 2, details=stop))
        server.emit(LogEvent(LogLevel.INFO, EventKind.CHANGED, "", "c", 1, details=ring))

    async def check_at(at, for_s):
        known_clusters.clock = lambda: at
        server.records.set_may_be_off(ClusterName(b"c"), 2, "root", allowed=True, for_s=for_s)
        await watcher.check_all()

    shut_down(0.0)
    for at, for_s in [(50, 60), (70, 60), (80, 60), (90, 30), (100, 120), (130, 120)]:
        await check_at(at, for_s)
    shut_down(1_000.0)
    await check_at(2_000, 60)
    assert [(event.node, event.details.limit_s) for event in events] == [(2, 60), (2, 120), (2, 60)]


@pytest.mark.parametrize(("nodes", "overdue"), [((1, 2), []), ((1,), [2]), ((), [2])])
async def test_limits_wait_for_the_nodes_to_reconnect(harness, nodes, overdue):
    server = harness.server
    script = EventScript(0.0).add(100.0, "left", 2, disconnect_kind=DisconnectKind.STOPPED)
    script.add(105.0, "changed", 1, members=(1,), configured=(1, 2))
    fake_history = AsyncMock()
    fake_history.load_cluster_states.return_value = replay_events(script.events, 0.0)
    server.records.known.clock = lambda: 5_000.0
    server.records.set_may_be_off(ClusterName(b"office"), 2, "root", allowed=True, for_s=3_600)
    watcher, events = watch(server, fake_history)

    await watcher.check_all()
    ring = EventDetails(members=nodes, configured=(1, 2))
    for node in nodes:
        for kind in (EventKind.JOINED, EventKind.CHANGED):
            address = f"192.0.2.{node}:40001"
            event = LogEvent(LogLevel.INFO, kind, "", "office", node, details=ring)
            server.emit(replace(event, address=address))
    for _ in range(2):
        advance(server, RECONNECT_GRACE_S)
        await watcher.check_all()

    assert [event.node for event in events] == overdue


async def test_unreadable_history_is_tried_once(harness):
    server = harness.server
    fake_history = AsyncMock()
    fake_history.load_cluster_states.side_effect = UserError("it is damaged", "delete it")
    server.records.set_may_be_off(NAME, 2, "root", allowed=True, for_s=3_600)
    watcher, _ = watch(server, fake_history)

    counts = []
    for _ in range(3):
        await watcher.check_all()
        counts.append(fake_history.load_cluster_states.await_count)
        advance(server, RECONNECT_GRACE_S)

    assert counts == [0, 1, 1]
