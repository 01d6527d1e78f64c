"""Tests for the `may-be-off` command."""

import pytest

from tests.unit.arbitrator.control.helpers import run_control_server
from thirdvote.core.model.event_details import EventDetails
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.types import LogLevel, NodeId


def configure(harness, *node_ids):
    details = EventDetails(members=(NodeId(1),), configured=node_ids)
    event = LogEvent(LogLevel.INFO, EventKind.CHANGED, "", "c", 1, details=details)
    harness.server.records.known.on_event(event, 0.0)


async def set_switch(client, **fields):
    return await client.call(**{"command": "may-be-off", "cluster": "c", **fields})


async def test_switch_of_a_deleted_node_can_be_turned_off(tmp_path):
    async with run_control_server(tmp_path) as harness:
        client = await harness.connect()
        configure(harness, 1, 2, 3)
        await set_switch(client, node=3)
        assert (await set_switch(client, node=2))["may_be_off"] == [2, 3]

        configure(harness, 1, 2)
        assert (await set_switch(client, node=3, allowed=False))["may_be_off"] == [2]

        await client.call(command="forget-names", cluster="c")
        assert (await set_switch(client))["may_be_off"] == []


async def test_each_request_replaces_the_limit(tmp_path):
    async with run_control_server(tmp_path) as harness:
        client = await harness.connect()
        configure(harness, 1, 2)
        await set_switch(client, node=2, for_s=50_400)
        await set_switch(client, node=2, for_s=90)
        await set_switch(client, node=1)
        limits = (await set_switch(client))["off_limits"]
        assert limits == [{"node": 2, "for_s": 90, "exceeded": False}]
        assert (await set_switch(client, node=2))["off_limits"] == []

        await set_switch(client, node=2, for_s=90)
        assert (await set_switch(client, node=2, allowed=False, for_s=90))["off_limits"] == []


@pytest.mark.parametrize("for_s", [0, -1, 1.5, True, "14h", 10**9])
async def test_invalid_limit_is_rejected(tmp_path, for_s):
    async with run_control_server(tmp_path) as harness:
        configure(harness, 1, 2)
        assert not (await set_switch(await harness.connect(), node=2, for_s=for_s))["ok"]
        assert not harness.server.records.get("c").may_be_off


@pytest.mark.parametrize(
    "fields",
    [{"node": 3}, {"node": "2"}, {"node": True}, {"node": 2, "allowed": "no"}, {"cluster": "typo"}],
)
async def test_invalid_request_is_rejected(tmp_path, fields):
    async with run_control_server(tmp_path) as harness:
        configure(harness, 1, 2)
        response = await set_switch(await harness.connect(), **fields)
        assert not response["ok"]
        assert not harness.server.records.get("c").may_be_off
