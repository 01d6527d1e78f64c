"""Tests for the field `guests` of a node's report."""

import pytest

from tests.unit.arbitrator.control.reports import SETUP, connect, report

LISTED = [{"vmid": 100, "kind": "vm", "state": "ok"}, {"vmid": 101, "kind": "ct", "state": "disk"}]
BAD_VALUES = [
    "failed",
    None,
    7,
    True,
    ["vm:100=ok"],
    {"vm:100": "ok"},
    " ",
    "vm:100=ok ",
    "vm:100=ok\n",
    "vm:100",
    "vm:0=ok",
    "vm:100=OK",
    "lxc:100=ok",
    "vm:\u0661=ok",
    "vm:100=ok ct:100=disk",
    "none vm:100=ok",
    " ".join(f"vm:{100 + number}=ok" for number in range(501)),
]


async def get_result(client):
    (cluster,) = (await client.get_snapshot())["clusters"]
    return cluster["guest_check"], cluster["guests"]


def get_has_ha(harness):
    return harness.server.voting.get_reported_timeouts()[b"c"].has_ha


async def test_only_the_first_nodes_result_counts(harness, client):
    connect(harness.server)
    await report(client, node=2, guests="vm:100=iso")
    assert await get_result(client) == (None, None)

    await report(client, guests="ct:101=disk vm:100=ok")
    await report(client, node=2)
    assert await get_result(client) == ("done", LISTED)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"guests": ""}, ("pending", LISTED)),
        ({"guests": "none"}, ("done", [])),
        ({"guests": "off"}, ("off", None)),
        ({}, ("unavailable", None)),
        ({"guests": "vm:100=newer"}, ("done", [LISTED[0] | {"state": "unknown"}])),
    ],
)
async def test_next_report_replaces_or_keeps_the_result(harness, client, fields, expected):
    connect(harness.server)
    await report(client, guests="vm:100=ok ct:101=disk")
    await report(client, **fields)
    assert await get_result(client) == expected


async def test_five_hundred_guests_are_listed(harness, client):
    connect(harness.server)
    await report(client, guests=" ".join(f"vm:{10**8 + n}=unknown" for n in range(500)))
    assert len((await get_result(client))[1]) == 500


async def test_larger_cluster_has_no_result(harness, client):
    connect(harness.server, nodes=(1, 2, 3, 4))
    await report(client, guests="vm:100=disk")
    assert await get_result(client) == ("unavailable", None)


@pytest.mark.parametrize("value", BAD_VALUES, ids=lambda value: ascii(value)[:25])
async def test_bad_value_costs_nothing_else(harness, client, value):
    connect(harness.server)
    await report(client, guests="vm:100=ok ct:101=disk")

    assert await report(client, guests=value, token=9_000) == {"ok": True}

    assert await get_result(client) == ("failed", LISTED)
    assert harness.server.voting.get_reported_timeouts()[b"c"].token_ms == 9_000


@pytest.mark.parametrize(
    ("stored", "reports", "expected"),
    [
        (None, [{"guests": "none"}], False),
        (False, [{"guests": "vm:100=exempt"}], True),
        (False, [{"guests": "failed"}, {"guests": "off"}, {"has_ha": True}], False),
        (True, [{"guests": "vm:100=ok"}, {"guests": "none"}], False),
        (True, [{"guests": ""}, {"guests": "none"}], False),
        # After a restart, the result may be older than the stored record.
        (True, [{"guests": "none"}], True),
        (True, [{}, {"guests": "none"}], True),
        (None, [{"guests": "none", "watchdog": True}, {"guests": "none"}], True),
        (None, [{"guests": "none"}, {"node": 2, "watchdog": True}, {"guests": "none"}], True),
        (None, [{"node": 2, "watchdog": True}, {"guests": ""}, {"guests": "none"}], True),
        (
            None,
            [{"node": 2, "watchdog": True}, {"node": 2}, {"guests": ""}, {"guests": "none"}],
            False,
        ),
    ],
)
async def test_result_updates_the_record_of_ha(harness, client, stored, reports, expected):
    await client.report_timeouts(SETUP | {"has_ha": stored})
    connect(harness.server)
    for fields in reports:
        await report(client, **fields)
    assert get_has_ha(harness) is expected


async def test_result_alone_causes_no_write(harness, client):
    connect(harness.server)
    await report(client, guests="vm:100=ok", links_down=[])
    harness.server.records.on_changed = lambda: pytest.fail("a write is due")
    for result in ("vm:100=ok", "failed", "vm:100=note vm:101=ok"):
        assert await report(client, guests=result, links_down=[]) == {"ok": True}
