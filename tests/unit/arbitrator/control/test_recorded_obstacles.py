"""The obstacles of guests get one event for each change, also across a restart."""

import json
from unittest.mock import Mock

import pytest

from tests.unit.arbitrator.control.helpers import run_control_server
from tests.unit.arbitrator.control.reports import connect, report
from thirdvote.arbitrator.clusters.fault_watch import CHANGE_BURST, CHANGE_INTERVAL_S
from thirdvote.arbitrator.clusters.metadata_file import MetadataPersister
from thirdvote.arbitrator.clusters.recorded_faults import OverdueNode, RecordedFaults
from thirdvote.core.model.events import GUEST_EVENTS
from thirdvote.types import LogLevel

FOUND = "the guest check found that in a failover, {} would stay down, because {}"
NO_DISK = "a disk is not on the other node"
NO_ISO = "an ISO image is not on the other node"
REPAIRED = ("guest-cleared", "the guest check no longer finds an obstacle for VM 100")
EXEMPT = ("guest-cleared", "the guest check found that HA is no longer meant to fail over VM 100")
UNCHECKED = (
    "guest-unchecked",
    "the hourly guest check no longer runs, so the obstacle for VM 100 may remain",
)


def watch(server):
    """Connect a node, and return the list to which the kinds and texts of events are added."""
    events = []
    server.events.subscribe(
        lambda event: event.event in GUEST_EVENTS and events.append((event.event, event.text)),
        LogLevel.INFO,
    )
    connect(server)
    return events


@pytest.mark.parametrize(
    ("result", "expected"),
    [
        ("vm:100=ok", REPAIRED),
        ("vm:100=note", REPAIRED),
        ("vm:100=exempt", EXEMPT),
        ("vm:101=ok", EXEMPT),
        ("none", EXEMPT),
        ("off", UNCHECKED),
        ("vm:100=iso", ("guest-obstacle", FOUND.format("VM 100", NO_ISO))),
    ],
)
async def test_each_change_has_one_event(harness, client, result, expected):
    events = watch(harness.server)
    for guests in ("vm:100=disk", "vm:100=unknown", result, result):
        await report(client, guests=guests)
    assert events == [("guest-obstacle", FOUND.format("VM 100", NO_DISK)), expected]


async def test_result_without_news_is_not_written(harness, client):
    events = watch(harness.server)
    await report(client, guests="vm:100=disk vm:101=ok")
    await report(client, node=2)
    harness.server.records.on_changed = on_changed = Mock()

    for guests in ("failed", "", "vm:100=unknown vm:101=unknown", "vm:100=disk vm:101=note"):
        await report(client, guests=guests)
        await report(client, node=2)

    assert len(events) == 1
    on_changed.assert_not_called()


async def test_guests_with_the_same_word_share_an_event(harness, client):
    events = watch(harness.server)
    many = " ".join(f"vm:{vmid}=disk" for vmid in range(100, 400))
    await report(client, guests=f"{many} ct:400=iso")
    await report(client, guests=f"{many} ct:400=iso ct:401=disk")
    assert [text for _, text in events] == [
        FOUND.format("VM 100, VM 101, VM 102 and 297 more", NO_DISK),
        FOUND.format("CT 400", NO_ISO),
        FOUND.format("CT 401", NO_DISK),
    ]


async def test_flapping_result_is_limited_and_ends_true(harness, client):
    server = harness.server
    events = watch(server)
    for guests in ["vm:100=disk", "vm:100=ok"] * 20 + ["vm:100=iso"]:
        await report(client, guests=guests)
    assert len(events) == CHANGE_BURST

    later = server.now() + CHANGE_INTERVAL_S
    server.now = lambda: later
    await harness.fault_watcher.check_all()
    assert events[CHANGE_BURST:] == [("guest-obstacle", FOUND.format("VM 100", NO_ISO))]


async def test_restart_neither_repeats_nor_ends_an_obstacle(tmp_path):
    kinds = []
    for guests in ("vm:100=disk", "", "failed", "vm:100=unknown", "vm:100=disk", "vm:100=ok"):
        (directory := tmp_path / str(len(kinds))).mkdir()
        async with run_control_server(directory) as harness:
            persister = MetadataPersister(tmp_path / "names", harness.server)
            events = watch(harness.server)
            client = await harness.connect()
            await report(client, node=2)
            await report(client, guests=guests)
            await persister.stop()
        kinds.append([kind for kind, _ in events])
    assert kinds == [["guest-obstacle"], [], [], [], [], ["guest-cleared"]]


async def test_file_without_obstacles_has_no_new_key(harness, tmp_path):
    persister = MetadataPersister(tmp_path / "names", harness.server)
    overdue = OverdueNode(node=2, off_since=0.0, for_s=60)
    harness.server.records.set_faults("c", RecordedFaults(overdue_nodes=(overdue,)))
    await persister.stop()
    line = (tmp_path / "names").read_text().splitlines()[1]
    assert list(json.loads(line)["faults"]) == ["dead_links", "overdue_nodes"]


async def test_older_helper_files_end_the_entry_without_a_repair(harness, client):
    events = watch(harness.server)
    await report(client, guests="vm:100=disk")
    await report(client)
    assert events[1:] == [UNCHECKED]
