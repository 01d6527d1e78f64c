"""Tests for the `ok-to-stop` command and its turns. The rules are tested in `explain`."""

import asyncio
from dataclasses import replace

import pytest

from tests.support.samples.clusters import build_cluster, build_node
from tests.unit.arbitrator.control.helpers import add_offline_cluster, join, left_event
from thirdvote.arbitrator.clusters.offline_clusters import OfflineClusters
from thirdvote.arbitrator.clusters.turns import NOTICE_S, TURN_S
from thirdvote.core.model.cluster import Peer
from thirdvote.core.model.event_details import DisconnectKind, EventDetails
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.types import LogLevel

NODES = [
    build_node(node, membership_for_s=900.0, responsive=True, quorate=True, tls=True)
    for node in (1, 2)
]
PVE1 = {"cluster": "c", "node": 1}
PVE2 = {"cluster": "c", "node": 2}
OTHER = {"cluster": "d", "node": 1}
ARBITRATOR = {}


def report_ring(server, node, *members):
    details = EventDetails(members=members, configured=(1, 2))
    server.emit(LogEvent(LogLevel.INFO, EventKind.CHANGED, "", "c", node, details=details))


@pytest.fixture
def server(harness):
    """Return a server whose clusters "c" and "d" always look healthy."""
    server = harness.server
    join(server, b"c", b"d")
    server.voting.snapshot = lambda name, *_: replace(build_cluster(*NODES), name=name.decode())
    server.emit(LogEvent(LogLevel.INFO, EventKind.JOINED, "", "c", 2))
    report_ring(server, 1, 1, 2)
    report_ring(server, 2, 1, 2)
    return server


def advance(server, seconds):
    now = server.now
    server.now = lambda: now() + seconds


async def ask(client, machine, **fields):
    """Return the answer's code, which is empty for a yes."""
    response = await client.call(command="ok-to-stop", **machine, **fields)
    return response["ok_to_stop"]["why"]


async def get_turn(client, machine):
    return (await client.call(command="ok-to-stop", **machine)).get("turn")


async def test_looking_takes_no_turn(server, client):
    assert [await ask(client, machine) for machine in (PVE1, PVE2, ARBITRATOR)] == ["", "", ""]


@pytest.mark.parametrize(
    ("holder", "expected"),
    [(PVE1, ["", "turn", "", "turn"]), (ARBITRATOR, ["turn", "turn", "turn", ""])],
)
async def test_turn_holds_back_the_other_machines(server, client, holder, expected):
    assert await ask(client, holder, take=True) == ""
    machines = (PVE1, PVE2, OTHER, ARBITRATOR)
    assert [await ask(client, machine) for machine in machines] == expected
    assert [bool(await get_turn(client, machine)) for machine in machines] == list(
        map(bool, expected)
    )


@pytest.mark.parametrize("machines", [(PVE1, PVE2), (ARBITRATOR, PVE1), (PVE1, ARBITRATOR)])
async def test_only_one_of_two_requests_gets_the_turn(harness, server, machines):
    clients = [await harness.connect() for _ in machines]
    answers = await asyncio.gather(*map(lambda *pair: ask(*pair, take=True), clients, machines))
    assert sorted(answers) == ["", "turn"]


async def test_turn_ends_when_the_node_has_left_the_ring(server, client):
    await ask(client, PVE1, take=True)
    turn = await get_turn(client, PVE2)

    # Neither a split nor a restart of its daemon ends the node's shutdown.
    report_ring(server, 2, 2)
    report_ring(server, 2, 1, 2)
    server.emit(left_event("c"))
    assert await ask(client, PVE2, turn=turn) == "turn"

    report_ring(server, 2, 2)
    assert await ask(client, PVE2, turn=turn) == ""


@pytest.mark.parametrize(
    ("ending", "expected"), [(DisconnectKind.SILENT, "turn"), (DisconnectKind.STOPPED, "")]
)
async def test_last_nodes_turn_ends_only_with_a_clean_stop(server, client, ending, expected):
    await ask(client, PVE1, take=True)
    server.emit(replace(left_event("c", ending), node=2))
    server.emit(left_event("c", ending))
    assert await ask(client, PVE2) == expected


async def test_node_outside_the_ring_takes_the_turn(server, client):
    healthy = server.voting.snapshot
    first, second = (replace(node, membership_list=(Peer(node=node.node),)) for node in NODES)
    split = build_cluster(first, replace(second, quorate=False, has_vote=False, ring_id="2.1"))
    server.voting.snapshot = lambda *_: replace(split, name="c")
    assert await ask(client, PVE2, take=True) == ""

    server.voting.snapshot = healthy
    assert await ask(client, PVE1, take=True) == "turn"


@pytest.mark.parametrize("waiter", [PVE2, ARBITRATOR])
async def test_unused_turn_gives_its_waiter_no_yes(server, client, waiter):
    await ask(client, PVE1, take=True)
    turn = await get_turn(client, waiter)
    advance(server, TURN_S)

    assert await ask(client, waiter, turn=turn, take=True) == "turn-lapsed"
    assert await ask(client, PVE1) == await ask(client, waiter) == ""


async def test_turn_of_an_earlier_process_has_lapsed(server, client):
    assert await ask(client, PVE1, turn="00000000-0") == "turn-lapsed"


async def test_other_clusters_lapse_is_not_revealed(server, client):
    await ask(client, OTHER, take=True)
    advance(server, TURN_S / 2)
    await ask(client, PVE1, take=True)
    turn = await get_turn(client, PVE2)
    advance(server, TURN_S / 2)
    await ask(client, OTHER)
    assert await get_turn(client, PVE2) == turn


async def test_each_yes_renews_the_turn_without_an_event(harness, server, client):
    events = []
    server.events.publish = events.append
    for _ in range(3):
        await ask(client, PVE1, take=True)
        advance(server, TURN_S - 1)
        assert await ask(client, PVE2, take=True) == "turn"
    assert [(event.event, event.node) for event in events] == [("turn", 1)]


@pytest.mark.parametrize("holder", [None, PVE2, ARBITRATOR], ids=str)
async def test_notice_holds_back_even_the_turns_holder(server, client, holder):
    if holder is not None:
        await ask(client, holder, take=True)
    await ask(client, PVE1, stopping=True)
    assert [await ask(client, machine, take=True) for machine in (PVE2, ARBITRATOR)] == ["turn"] * 2


async def test_notice_takes_no_turn_and_cannot_lapse(server, client):
    await ask(client, PVE1, stopping=True)
    assert await ask(client, OTHER) == ""
    assert await get_turn(client, PVE2) is await get_turn(client, ARBITRATOR) is None
    advance(server, NOTICE_S)
    assert await ask(client, PVE2, take=True) == ""


async def test_repeats_renew_the_notice_without_an_event(server, client):
    events = []
    server.events.publish = events.append
    for _ in range(3):
        await ask(client, PVE1, stopping=True)
        advance(server, NOTICE_S - 1)
        assert await ask(client, PVE2) == "turn"
    assert [(event.node, event.text) for event in events] == [(1, "has begun to shut down")]


async def test_notice_renews_the_nodes_own_turn(server, client):
    await ask(client, PVE1, take=True)
    turn = await get_turn(client, PVE2)
    advance(server, TURN_S - 1)
    await ask(client, PVE1, stopping=True)
    advance(server, TURN_S - 1)
    assert await ask(client, PVE2, turn=turn) == "turn"


@pytest.mark.parametrize(
    ("ending", "expected"), [(DisconnectKind.SILENT, "turn"), (DisconnectKind.STOPPED, "")]
)
async def test_only_a_clean_stop_ends_a_notice_early(server, client, ending, expected):
    await ask(client, PVE1, stopping=True)
    server.emit(left_event("c", ending))
    assert await ask(client, PVE2) == expected


async def test_notice_counts_only_from_a_connected_node(server, client):
    healthy = server.voting.snapshot
    server.voting.snapshot = lambda *_: replace(build_cluster(NODES[1]), name="c")
    await ask(client, PVE1, stopping=True)
    server.voting.snapshot = healthy
    assert await ask(client, PVE2) == ""


async def test_notice_during_the_arbitrators_request_counts(server, client, monkeypatch):
    async def give_notice(_):
        server.records.turns.record_notice("c", 1, server.now())

    monkeypatch.setattr(OfflineClusters, "load_history", give_notice)
    assert await ask(client, ARBITRATOR) == "turn"


@pytest.mark.parametrize(("needed_vote", "expected"), [(True, "needs-vote"), (False, "")])
async def test_offline_cluster_counts_for_the_arbitrator(server, client, needed_vote, expected):
    add_offline_cluster(server, "attic", needed_vote=needed_vote)
    assert await ask(client, ARBITRATOR, take=True) == expected


@pytest.mark.parametrize(
    "fields",
    [{"cluster": "c"}, {"node": 1}, PVE1 | {"node": 0}, PVE1 | {"node": 3}, PVE1 | {"node": True}],
)
async def test_invalid_machine_is_not_the_arbitrator(server, client, fields):
    assert "error" in await client.call(command="ok-to-stop", take=True, **fields)
    assert await ask(client, PVE2) == ""
