"""Tests for `Server`, with real sockets and a scripted voting state machine.

Connections get the IDs 1, 2, ... in the order in which they are made. The first argument of effects
such as `Send` and `Close` is that ID.
"""

import asyncio
import contextlib
import errno
import os
import socket
import time
from itertools import count
from typing import cast
from unittest.mock import patch

import pytest

from tests.support.loop_clock import advance_loop_clock, wait_until
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.unsaved_server import create_unsaved_server
from thirdvote.arbitrator import memory_trimmer
from thirdvote.arbitrator.deadline_timer import STALL_THRESHOLD_S
from thirdvote.arbitrator.network.connection import READ_BUDGET_BYTES, Connection
from thirdvote.arbitrator.network.listener import Listener
from thirdvote.arbitrator.network.scheduler import CpuBudget
from thirdvote.common.net.tcp import listen_tcp
from thirdvote.common.system import tracebacks
from thirdvote.common.system.log import FORMATTERS, REPEAT_INTERVAL_S, EventLog
from thirdvote.core.model.events import EventKind
from thirdvote.core.model.reasons import Reason, ReasonCode, free_text_reason, make_reason
from thirdvote.core.settings import Limits, Settings
from thirdvote.core.voting.interface import (
    CheckTcpAck,
    Close,
    Closing,
    Connected,
    ConnectionEnd,
    Disconnected,
    EmitEvent,
    Persist,
    Persisted,
    Received,
    Reconfigure,
    Send,
    Stopping,
    TcpAckChecked,
    TimerExpired,
)
from thirdvote.core.voting.state_machine import VotingStateMachine
from thirdvote.types import ClusterName, LogLevel, NodeId

JOINED = EmitEvent(
    LogLevel.INFO,
    EventKind.JOINED,
    free_text_reason("joined"),
    cluster=ClusterName(b"c"),
    node=NodeId(1),
    connection=1,
    address="h:1",
)


class FakeStateMachine:
    """A fake state machine that records its inputs.

    Each `Received` or `TimerExpired` consumes one item of `responses`, which is a list of effects
    to return or an exception to raise.
    """

    def __init__(self):
        self.inputs = []
        self.times = []
        self.responses = []
        self.next_deadline = None

    def step(self, event, now):
        self.inputs.append(event)
        self.times.append(now)
        if not self.responses or not isinstance(event, Received | TimerExpired):
            return []
        response = self.responses.pop(0)
        if isinstance(response, Exception):
            raise response
        return response

    def deadline(self):
        return self.next_deadline


class Harness:
    """A running server with its fake state machine, its port and its log."""

    def __init__(self, server, voting, port, log_lines):
        self.server = server
        self.voting = voting
        self.port = port
        self.log_lines = log_lines

    async def connect(self):
        peer = socket.socket()
        peer.setblocking(False)
        await asyncio.get_running_loop().sock_connect(peer, ("127.0.0.1", self.port))
        return peer

    async def wait_for_inputs(self, count):
        """Wait until the state machine has `count` inputs. Each new connection causes one."""
        await wait_until(lambda: len(self.voting.inputs) == count)

    def step(self):
        """Make the server run the state machine, and then read its next deadline."""
        self.server.feed(Received(1, b""))

    async def send(self, peer, data):
        """Send data, and wait until the state machine has received it."""
        before = len(self.voting.inputs)
        await asyncio.get_running_loop().sock_sendall(peer, data)
        await wait_until(
            lambda: any(isinstance(event, Received) for event in self.voting.inputs[before:])
        )


@contextlib.asynccontextmanager
async def run_server(limits=None, level=LogLevel.INFO, max_connections=10):
    loop = asyncio.get_running_loop()
    voting = FakeStateMachine()
    log_lines = []
    settings = Settings(limits=limits or Limits())
    log = EventLog(log_lines.append, FORMATTERS["text"], level, settings.limits)
    server = create_unsaved_server(
        loop, cast(VotingStateMachine, voting), settings, None, log, max_connections
    )
    listening = listen_tcp("127.0.0.1", port=0, ip_version=4, backlog=10)
    listener = Listener(
        loop, listening, on_accept=server.on_accept, on_exhausted=server.on_resources_exhausted
    )
    listener.start()
    try:
        yield Harness(server, voting, listening.getsockname()[1], log_lines)
    finally:
        listener.close()
        await server.stop()


async def receive(peer):
    return await asyncio.wait_for(
        asyncio.get_running_loop().sock_recv(peer, 65_536), WAIT_TIMEOUT_S
    )


async def test_effects_are_applied_in_order():
    async with run_server() as harness:
        first = await harness.connect()
        second = await harness.connect()
        await harness.wait_for_inputs(2)
        connection_ids = [
            event.connection for event in harness.voting.inputs if isinstance(event, Connected)
        ]
        assert connection_ids == [1, 2]

        harness.voting.responses = [
            [
                Send(2, b"a"),
                Send(2, b"b"),
                Send(1, b"c"),
                Send(2, b"d"),
                Close(2, free_text_reason("enough")),
                Send(2, b"late"),
            ]
        ]
        await harness.send(first, b"x")
        assert await receive(first) == b"c"

        received = b""
        while chunk := await receive(second):
            received += chunk
        assert received == b"abd"

        first.close()
        end_of_stream = Disconnected(1, ConnectionEnd.CLOSED, Reason(ReasonCode.END_OF_STREAM))
        await wait_until(lambda: end_of_stream in harness.voting.inputs)
        second.close()


async def test_time_is_frozen_while_effects_cause_more_steps():
    """A TCP ACK check is valid for 50 ms.

    When a decision took longer than that, two silent nodes used to be checked alternately until
    they were released.
    """
    async with run_server() as harness:
        peer = await harness.connect()
        loop = asyncio.get_running_loop()
        await harness.wait_for_inputs(1)
        harness.voting.responses = [[CheckTcpAck(1)]]
        # Each reading of this clock is a second later.
        with patch.object(loop, "time", count(loop.time()).__next__):
            harness.server.feed(TimerExpired())
        assert [type(event) for event in harness.voting.inputs] == [
            Connected,
            TimerExpired,
            TcpAckChecked,
        ]

        _, expired_at, checked_at = harness.voting.times
        assert checked_at == expired_at
        peer.close()


async def test_ledger_results_are_spread_over_turns():
    async with run_server() as harness:
        # Each reading of this clock is a second later, so a turn has time for one ticket.
        harness.server._ledger_results.clock = count().__next__
        harness.server.on_persisted((7, 8, 9), "disk full")

        handled_after_turn = []
        for _ in range(3):
            await asyncio.sleep(0)
            handled_after_turn.append(len(harness.voting.inputs))

    assert handled_after_turn == [1, 2, 3]
    assert harness.voting.inputs[:3] == [Persisted((ticket,), "disk full") for ticket in (7, 8, 9)]


async def test_closed_socket_is_not_reported_as_silent():
    """A killed daemon needs a longer wait than a power cut, also while its end is queued."""
    async with run_server() as harness:
        peer = await harness.connect()
        await harness.wait_for_inputs(1)
        connection = harness.server._connections[1]
        connection.has_joined = True
        with (
            patch.object(harness.server, "schedule_read"),
            patch.object(type(connection.cpu_budget), "is_exhausted", return_value=True),
        ):
            peer.close()
            await wait_until(lambda: connection.has_unreported_disconnect)

        harness.voting.responses = [[CheckTcpAck(1)]]
        harness.server.feed(TimerExpired())
        connection.resume_read()

        assert [type(event) for event in harness.voting.inputs] == [
            Connected,
            Closing,
            TimerExpired,
            Disconnected,
        ]


async def test_nothing_is_sent_after_losing_leadership():
    async with run_server() as harness:
        peer = await harness.connect()
        may_send = iter((True, False))
        harness.server._may_send = lambda: next(may_send)
        harness.voting.responses = [[Send(1, b"in time")], [Send(1, b"late")]]
        await harness.send(peer, b"x")
        assert await receive(peer) == b"in time"

        await harness.send(peer, b"x")
        assert await receive(peer) == b""
        peer.close()


async def test_abort_all_closes_every_connection():
    async with run_server() as harness:
        peers = [await harness.connect(), await harness.connect()]
        await harness.wait_for_inputs(2)
        harness.server.abort_all()
        assert [await receive(peer) for peer in peers] == [b"", b""]
        for peer in peers:
            peer.close()


async def test_effect_for_closed_connection_is_dropped():
    async with run_server() as harness:
        peer = await harness.connect()
        # Only connection 1 exists.
        harness.voting.responses = [
            [Send(99, b"a"), Close(98, free_text_reason("x")), Send(1, b"b")]
        ]
        await harness.send(peer, b"x")

        assert await receive(peer) == b"b"
        peer.close()


async def test_state_machine_bug_closes_only_one_connection():
    async with run_server() as harness:
        healthy = await harness.connect()
        failing = await harness.connect()
        await harness.wait_for_inputs(2)
        harness.voting.responses = [ZeroDivisionError("a bug"), [Send(1, b"fine")]]
        await harness.send(failing, b"x")
        assert await receive(failing) == b""

        await harness.send(healthy, b"x")
        assert await receive(healthy) == b"fine"

        (line,) = [line for line in harness.log_lines if "fault" in line]
        assert "ZeroDivisionError: a bug" in line

        healthy.close()
        failing.close()


async def test_traceback_goes_only_to_the_log():
    async with run_server() as harness:
        events = []
        harness.server.events.subscribe(events.append, LogLevel.DEBUG)
        detach = tracebacks.attach(harness.server.log.write_traceback)
        peer = await harness.connect()
        await harness.wait_for_inputs(1)
        harness.voting.responses = [ZeroDivisionError("a bug")]
        await harness.send(peer, b"x")
        assert await receive(peer) == b""

        detach()
        assert any("in _step" in line for line in harness.log_lines)

        (event,) = [event for event in events if "a bug" in event.text]
        assert event.event == "fault"
        assert "_step" not in event.text
        peer.close()


async def test_failing_effect_closes_only_its_connection(monkeypatch):
    """Memory runs out for a long message, for a log line and for a ledger record."""
    real_send = Connection.send

    def send(connection, data, messages):
        if len(data) > 100:
            raise MemoryError
        real_send(connection, data, messages)

    def submit_record(effect):
        raise MemoryError

    monkeypatch.setattr(Connection, "send", send)
    async with run_server() as harness:
        first = await harness.connect()
        second = await harness.connect()
        await harness.wait_for_inputs(2)
        monkeypatch.setattr(harness.server, "_submit_record", submit_record)
        monkeypatch.setattr(harness.server.log, "_format", MemoryError)
        decided = EmitEvent(
            LogLevel.INFO,
            EventKind.DECIDED,
            free_text_reason("who has the vote"),
            cluster=ClusterName(b"c"),
        )
        harness.voting.responses = [
            [
                Persist(ticket=7, cluster=ClusterName(b"c"), record=None),
                Send(1, bytes(101)),
                decided,
                Send(2, b"fine"),
            ]
        ]
        await harness.send(second, b"x")
        assert await receive(second) == b"fine"
        assert await receive(first) == b""
        failed_write = Persisted((7,), "the system gives this process no more memory")
        assert failed_write in harness.voting.inputs
        second.close()


async def test_out_of_memory_in_state_machine_exits(monkeypatch):
    exit_codes = []

    monkeypatch.setattr(os, "_exit", exit_codes.append)
    async with run_server() as harness:
        peer = await harness.connect()
        harness.voting.responses = [MemoryError()]
        await harness.send(peer, b"x")

        assert exit_codes == [os.EX_SOFTWARE]
        peer.close()


async def test_only_earlier_deadline_replaces_the_timer():
    async with run_server() as harness:
        now = harness.server.now()
        harness.voting.next_deadline = now + 3_600
        harness.step()
        first_timer = harness.server._timer._handle
        harness.voting.next_deadline = now + 7_200
        harness.step()
        assert harness.server._timer._handle is first_timer

        harness.voting.next_deadline = now + 0.001
        harness.voting.responses = [[], []]
        harness.step()
        assert harness.server._timer._handle is not first_timer

        await wait_until(lambda: TimerExpired() in harness.voting.inputs)
        harness.voting.next_deadline = None


async def test_timer_is_rearmed_if_deadline_moved_later():
    async with run_server() as harness:
        harness.voting.next_deadline = harness.server.now() + 0.01
        harness.step()
        harness.voting.next_deadline = harness.server.now() + 3_600
        first_timer = harness.server._timer._handle
        await wait_until(lambda: harness.server._timer._handle is not first_timer)
        assert TimerExpired() not in harness.voting.inputs


async def keep_loop_busy():
    while True:
        time.sleep(0.005)  # noqa: ASYNC251  # Block every iteration of the loop.
        await asyncio.sleep(0)


@pytest.mark.parametrize("is_busy", [False, True])
async def test_sockets_are_drained_before_timer_after_stall(is_busy):
    async with run_server() as harness:
        peer = await harness.connect()
        await harness.wait_for_inputs(1)
        harness.voting.next_deadline = harness.server.now() + 0.01
        harness.step()
        sent_bytes = 3 * READ_BUDGET_BYTES + 1
        await asyncio.get_running_loop().sock_sendall(peer, b"x" * sent_bytes)
        time.sleep(0.01 + 2 * STALL_THRESHOLD_S)  # noqa: ASYNC251  # Stall the process.
        harness.voting.responses = []
        busy = asyncio.create_task(keep_loop_busy()) if is_busy else None
        await wait_until(lambda: TimerExpired() in harness.voting.inputs)
        if busy is not None:
            busy.cancel()
        harness.voting.next_deadline = None

        timer_index = harness.voting.inputs.index(TimerExpired())
        before_timer = harness.voting.inputs[:timer_index]
        read_sizes = [len(event.data) for event in before_timer if isinstance(event, Received)]

        assert sum(read_sizes) == sent_bytes
        peer.close()


def make_event(level, text):
    return EmitEvent(
        level,
        EventKind.CHANGED,
        free_text_reason(text),
        cluster=ClusterName(b"c"),
        node=NodeId(1),
        connection=1,
        address="h:1",
    )


async def test_subscribers_and_log_have_separate_levels():
    async with run_server(level=LogLevel.WARNING) as harness:
        events = []
        harness.server.events.subscribe(events.append, LogLevel.INFO)
        harness.voting.responses = [
            [
                make_event(LogLevel.DEBUG, "a"),
                make_event(LogLevel.INFO, "b"),
                make_event(LogLevel.WARNING, "c"),
            ],
            [make_event(LogLevel.WARNING, "d")],
        ]
        harness.step()
        assert [event.text for event in events] == ["b", "c"]

        harness.server.events.unsubscribe(events.append)
        harness.step()
        logged_texts = [line.split()[-1] for line in harness.log_lines]
        assert logged_texts == ["c", "d"]


async def test_rejected_peer_is_logged_as_warning():
    """The state machine uses the debug level, since most unauthenticated peers just leave.

    A rejected one, however, may be a node that needs an operator's attention.
    """
    async with run_server() as harness:
        peer = await harness.connect()
        left = EmitEvent(
            LogLevel.DEBUG,
            EventKind.LEFT,
            make_reason(ReasonCode.DISCONNECTED, free_text_reason("wrong certificate")),
            cluster=ClusterName(b"c"),
            node=None,
            connection=1,
            address="h:1",
        )
        harness.voting.responses = [[Close(1, free_text_reason("wrong certificate")), left]]
        await harness.send(peer, b"x")
        assert await receive(peer) == b""

        (line,) = harness.log_lines
        assert line.endswith('warning refused: cluster "c" (h:1): wrong certificate')
        peer.close()


async def test_excess_connections_are_closed_with_limited_log():
    async with run_server(Limits(log_burst=2, log_per_second=0.01), max_connections=1) as harness:
        first = await harness.connect()
        harness.voting.responses = [[JOINED]]
        await harness.send(first, b"x")
        input_count = len(harness.voting.inputs)
        for _ in range(5):
            peer = await harness.connect()
            with contextlib.suppress(ConnectionResetError):
                assert await receive(peer) == b""
            peer.close()

        # Of the five rejections, only `log_burst` are logged.
        rejections = [line for line in harness.log_lines if "refused" in line]
        assert rejections == harness.log_lines[-2:]
        assert len(harness.voting.inputs) == input_count

        harness.server.log.report_suppressed(harness.server.now())
        assert "3 more like this were not written" in harness.log_lines[-1]
        first.close()


async def test_oldest_pending_connection_is_evicted(monkeypatch):
    """The state machine gets the same event as for any other disconnect."""
    monkeypatch.setattr("thirdvote.arbitrator.network.listener.EVICTION_GRACE_S", 0.0)
    async with run_server(Limits(connections_before_init=2)) as harness:
        peers = [await harness.connect() for _ in range(4)]
        for peer in peers[:2]:
            with contextlib.suppress(ConnectionResetError):
                assert await receive(peer) == b""
        disconnects = [event for event in harness.voting.inputs if isinstance(event, Disconnected)]
        reason = make_reason(ReasonCode.EVICTED, Reason(ReasonCode.TOO_MANY_WAIT, figures=(2,)))

        assert disconnects == [
            Disconnected(connection_id, ConnectionEnd.LOST, reason, delivered=True)
            for connection_id in (1, 2)
        ]
        assert harness.server.admission.pending_count == 2
        assert harness.server.admission.connection_count == 2
        for peer in peers:
            peer.close()


async def test_joined_node_is_no_longer_pending():
    async with run_server() as harness:
        peer = await harness.connect()
        await wait_until(lambda: harness.server.admission.pending_count == 1)
        harness.voting.responses = [[JOINED], [JOINED]]
        await harness.send(peer, b"x")
        await harness.send(peer, b"x")
        assert harness.server.admission.pending_count == 0
        assert harness.server.admission.connection_count == 1

        peer.close()
        await wait_until(lambda: harness.server.admission.connection_count == 0)


async def test_stop_closes_remaining_connections():
    async with run_server() as harness:
        peer = await harness.connect()
        await harness.wait_for_inputs(1)
        peer.shutdown(socket.SHUT_WR)
        await harness.server.stop()

        assert harness.voting.inputs.count(Stopping()) == 1
        assert await receive(peer) == b""
        peer.close()


async def test_stop_aborts_connections_that_stay_open(monkeypatch):
    """The fake state machine closes nothing, like a node that does not read its last bytes."""
    monkeypatch.setattr("thirdvote.arbitrator.server.LINGER_S", 0.0)
    async with run_server() as harness:
        with await harness.connect() as peer:
            await harness.send(peer, b"x")

            await harness.server.stop()

            assert await receive(peer) == b""
            assert harness.voting.inputs[-1] == Disconnected(
                1, ConnectionEnd.LOST, Reason(ReasonCode.SERVER_STOPS)
            )


async def test_failure_to_create_transport_frees_the_slot(monkeypatch):
    async def fail(*arguments):
        raise OSError(errno.ENOMEM, "Cannot allocate memory")

    monkeypatch.setattr(asyncio.get_running_loop(), "connect_accepted_socket", fail)
    async with run_server() as harness:
        with await harness.connect() as peer:
            assert await receive(peer) == b""

        assert [type(event) for event in harness.voting.inputs] == [Connected, Disconnected]
        assert harness.server.admission.connection_count == 0


async def test_bug_in_deferred_read_closes_the_connection(monkeypatch):
    def resume_read(connection):
        raise ZeroDivisionError("a bug")

    monkeypatch.setattr(Connection, "resume_read", resume_read)
    monkeypatch.setattr(CpuBudget, "is_exhausted", lambda budget, now: True)
    async with run_server() as harness:
        with await harness.connect() as peer:
            await asyncio.get_running_loop().sock_sendall(peer, b"x")
            assert await receive(peer) == b""

        (line,) = [line for line in harness.log_lines if "fault" in line]
        assert "ZeroDivisionError: a bug" in line


async def test_bug_in_any_callback_is_logged():
    async with run_server() as harness:
        asyncio.get_running_loop().call_soon(lambda: 1 / 0)
        await asyncio.sleep(0)

        (line,) = [line for line in harness.log_lines if "fault" in line]
        assert "ZeroDivisionError" in line


async def test_exhausted_resources_are_logged_as_warning():
    async with run_server() as harness:
        harness.server.on_resources_exhausted("too many open files")

        (line,) = harness.log_lines
        assert "warning" in line
        assert "too many open files" in line


async def test_suppressed_events_are_counted_in_the_log():
    async with run_server(Limits(log_burst=1, log_per_second=0.0001)) as harness:
        for number in range(3):
            harness.server.on_resources_exhausted(f"failure {number}")
        assert len(harness.log_lines) == 1

        await advance_loop_clock(REPEAT_INTERVAL_S)

        await wait_until(lambda: "2 more like this were not written" in harness.log_lines[-1])


async def test_reconfigure_applies_limits_immediately():
    async with run_server() as harness:
        settings = Settings(limits=Limits(send_buffers=7, log_burst=3))
        harness.server.reconfigure(settings, 55)
        assert harness.server.limits.send_buffers == 7
        assert harness.server.admission.max_connections == 55
        assert harness.voting.inputs[-1] == Reconfigure(settings)


async def test_memory_is_trimmed_after_many_disconnects(monkeypatch):
    trims = []
    monkeypatch.setattr(memory_trimmer, "MALLOC_TRIM_THRESHOLD", 2)
    monkeypatch.setattr(memory_trimmer, "MALLOC_TRIM_DELAY_S", 0.0)
    monkeypatch.setattr(memory_trimmer, "trim_memory", lambda: trims.append(1))
    async with run_server() as harness:
        peers = [await harness.connect() for _ in range(3)]
        await wait_until(lambda: harness.server.admission.connection_count == 3)
        for peer in peers[:2]:
            peer.close()
        await wait_until(lambda: trims)
        peers[2].close()
        await wait_until(lambda: harness.server.admission.connection_count == 0)

        assert trims == [1]
