"""Tests for the `subscribe` command, which streams events.

The `harness` and `client` fixtures are in conftest.py.
"""

import pytest

from tests.support.loop_clock import wait_until
from tests.unit.arbitrator.control.helpers import make_event, pluck, run_control_server
from thirdvote.core.settings import Limits
from thirdvote.types import (
    LogLevel,
)


async def test_subscription_filters_by_level_and_cluster(tmp_path):
    async with run_control_server(tmp_path) as harness:
        unfiltered = await harness.connect()
        filtered = await harness.connect()
        # A rejected request leaves the connection usable.
        response = await unfiltered.call(command="subscribe", level="loud")
        assert "level" in response["error"]
        assert await unfiltered.call(command="subscribe", level="debug") == {"ok": True}
        assert await filtered.call(command="subscribe", cluster="a") == {"ok": True}

        harness.server.emit(make_event("1", b"a", LogLevel.DEBUG))
        harness.server.emit(make_event("2", b"b"))
        harness.server.emit(make_event("3", b"a"))
        harness.server.emit(make_event("4"))

        events = [(await unfiltered.receive())["event"] for _ in range(4)]
        assert pluck(events, "text") == ["1", "2", "3", "4"]

        message = await filtered.receive()
        assert message == {
            "event": {"level": "info", "event": "changed", "cluster": "a", "text": "3"}
        }

        # A subscription ends when the client disconnects, or when the server stops.
        unfiltered.writer.close()
        await wait_until(lambda: len(harness.server.events._levels_by_subscriber) <= 2)
    assert await filtered.wait_closed()


@pytest.mark.parametrize(
    ("name", "expected_text"),
    [("a\nb", "2"), (r"a\nb", "2"), ("\udcff", "3"), (r"\xff", "3")],
    ids=["raw newline", "escaped newline", "raw byte", "escaped byte"],
)
async def test_subscription_accepts_raw_or_escaped_name(harness, client, name, expected_text):
    assert await client.call(command="subscribe", cluster=name) == {"ok": True}

    harness.server.emit(make_event("1", b"a"))
    harness.server.emit(make_event("2", b"a\nb"))
    harness.server.emit(make_event("3", b"\xff"))

    message = await client.receive()
    assert message["event"]["text"] == expected_text


async def test_subscription_rejects_non_string_name(client):
    response = await client.call(command="subscribe", cluster=5)

    assert "not a string" in response["error"]


async def test_slow_subscriber_is_disconnected(tmp_path):
    limits = Limits(control_queue=10, log_burst=1_000)
    async with run_control_server(tmp_path, limits) as harness:
        client = await harness.connect()
        assert await client.call(command="subscribe") == {"ok": True}

        for number in range(30):
            harness.server.emit(make_event(str(number)))

        events = [(await client.receive())["event"] for _ in range(limits.control_queue)]
        last_message = await client.receive()
        assert pluck(events, "text") == [str(number) for number in range(limits.control_queue)]
        assert last_message["error"] == "more than 10 events waited to be read"
        assert await client.wait_closed()
