"""Tests for starting the enrolment process on demand.

Both `SocketActivator` and the `EnrolmentServer` that receives its sockets run in the test's
process.
"""

import asyncio
import json
import os
import socket
from dataclasses import replace

import pytest

from tests.support.loop_clock import wait_until
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.arbitrator import socket_activation
from thirdvote.arbitrator.socket_activation import (
    MAX_IDLE_TIMEOUT_S,
    SocketActivator,
    compute_idle_timeout,
)
from thirdvote.common.children.child_process import EventReporter
from thirdvote.common.children.enrolment_settings import EnrolmentSettings
from thirdvote.core.settings import OFF
from thirdvote.enrolment.context import EnrolmentContext
from thirdvote.enrolment.process import EnrolmentServer


@pytest.fixture
def activation(tmp_path):
    """Yield a `SocketActivator`, its SSH port, and the messages it has logged."""
    port = free_port()
    messages = []
    settings = EnrolmentSettings(str(tmp_path), enroll_ssh=f"127.0.0.1:{port}", enroll_https=OFF)
    activator = SocketActivator(
        settings, get_idle_timeout=lambda: 60.0, emit=lambda event: messages.append(event.text)
    )
    yield activator, port, messages
    activator.close()
    assert not (tmp_path / "enroll.sock").exists()


class FakeEndpoint:
    """A fake enrolment endpoint that sends "hello" to each client."""

    name = "ssh"
    is_busy = False

    def commands(self):
        return {}

    def status(self):
        return {}

    async def start(self, listening):
        self.task = asyncio.create_task(self._greet(listening))

    async def _greet(self, listening):
        while True:
            connection, *_ = await listening.accept()
            with connection:
                connection.send(b"hello")

    async def stop(self):
        self.task.cancel()


async def run_enrolment_server(start, on_message=str):
    """Run the enrolment server on duplicates of the sockets, until it has been idle for 50 ms."""
    sockets = {name: os.dup(number) for name, number in start.settings.sockets.items()}
    reporter = EventReporter(
        "enrolment", write_line=lambda line: on_message(json.loads(line)["text"]), clock=lambda: 0.0
    )
    context = EnrolmentContext(replace(start.settings, sockets=sockets, idle_s=0.05), reporter)
    await asyncio.wait_for(EnrolmentServer(context, [FakeEndpoint()]).run(), WAIT_TIMEOUT_S)


async def test_first_connection_activates_the_process(activation):
    activator, port, messages = activation
    waiting = asyncio.create_task(activator.wait_until_needed())
    await wait_until(lambda: messages)
    await asyncio.wait([waiting], timeout=0.2)
    assert not waiting.done()
    assert messages == [f"ssh listens on 127.0.0.1:{port}; closed until `thirdvote enroll open`"]

    with socket.create_connection(("127.0.0.1", port)):
        start = await asyncio.wait_for(waiting, WAIT_TIMEOUT_S)
    assert sorted(start.settings.sockets) == ["control", "ssh"]
    assert sorted(start.descriptors) == sorted(start.settings.sockets.values())


async def test_connection_during_shutdown_activates_again(activation):
    activator, port, activator_messages = activation
    clients = []
    messages = []

    def on_message(text):
        """Record the message without its details, and connect while the server is stopping."""
        summary, _, _ = text.partition(",")
        messages.append(summary)
        if text.startswith("stopped"):
            clients.append(socket.create_connection(("127.0.0.1", port)))

    waiting = asyncio.create_task(activator.wait_until_needed())
    await wait_until(lambda: activator_messages)
    clients.append(socket.create_connection(("127.0.0.1", port)))
    await run_enrolment_server(await waiting, on_message)
    assert len(clients) == 2

    second_start = await asyncio.wait_for(activator.wait_until_needed(), WAIT_TIMEOUT_S)
    await run_enrolment_server(second_start)
    assert [client.recv(10) for client in clients] == [b"hello", b"hello"]
    assert messages == ["started for a connection over ssh", "stopped"]
    for client in clients:
        client.close()


async def test_status_requests_do_not_prevent_idle_exit(activation, tmp_path):
    activator, _, messages = activation
    waiting = asyncio.create_task(activator.wait_until_needed())
    # The socket's file exists a moment before it listens. The message about SSH comes after both.
    await wait_until(lambda: messages)

    async def poll_status():
        while True:
            reader, writer = await asyncio.open_unix_connection(str(tmp_path / "enroll.sock"))
            writer.write(b'{"command": "status"}\n')
            assert b'"ok": true' in await reader.readline()
            writer.close()
            await asyncio.sleep(0.005)

    polling = asyncio.create_task(poll_status())
    await run_enrolment_server(await waiting)
    assert not polling.done()
    polling.cancel()


async def test_port_in_use_is_logged_once_and_retried(activation, monkeypatch):
    activator, port, messages = activation
    monkeypatch.setattr(socket_activation, "BIND_RETRY_S", 0.02)
    with socket.create_server(("127.0.0.1", port)):
        waiting = asyncio.create_task(activator.wait_until_needed())
        await wait_until(lambda: messages)
        await asyncio.wait([waiting], timeout=0.3)

        assert len(messages) == 1
        assert messages[0].startswith(
            f"ssh cannot be used: 127.0.0.1:{port} is in use by another program"
        )
    await wait_until(lambda: len(messages) > 1)
    with socket.create_connection(("127.0.0.1", port)):
        start = await asyncio.wait_for(waiting, WAIT_TIMEOUT_S)

    assert start.settings.problems == {}


async def test_password_file_activates_once_at_startup(tmp_path):
    settings = EnrolmentSettings(
        str(tmp_path),
        enroll_ssh=f"127.0.0.1:{free_port()}",
        enroll_https=OFF,
        enroll_password_file="secret",
        enroll_always=True,
    )
    activator = SocketActivator(settings, get_idle_timeout=lambda: 60.0, emit=str)
    await asyncio.wait_for(activator.wait_until_needed(), WAIT_TIMEOUT_S)
    second_activation = asyncio.create_task(activator.wait_until_needed())
    await asyncio.wait([second_activation], timeout=0.2)
    assert not second_activation.done()

    second_activation.cancel()
    activator.close()


@pytest.mark.parametrize(
    ("quick_restarts", "expected_s"),
    [(0, 60.0), (1, 120.0), (2, 240.0), (10, MAX_IDLE_TIMEOUT_S), (100_000, MAX_IDLE_TIMEOUT_S)],
)
def test_idle_timeout_doubles_with_each_restart(quick_restarts, expected_s):
    assert compute_idle_timeout(60.0, quick_restarts) == expected_s


def test_configured_idle_timeout_may_exceed_the_maximum():
    assert compute_idle_timeout(86_400.0, quick_restarts=3) == 86_400.0
