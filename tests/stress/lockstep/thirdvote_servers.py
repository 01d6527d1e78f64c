"""thirdvote as a lockstep server: the state machine in memory, or the real process."""

from __future__ import annotations

import os
import sys
from collections import defaultdict

from tests.stress.lockstep.servers import Process, pop_messages
from tests.support.ports import free_port
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.settings import Limits, Settings
from thirdvote.core.voting.interface import (
    Close,
    Connected,
    ConnectionEnd,
    Disconnected,
    Received,
    Send,
)
from thirdvote.core.voting.state_machine import VotingStateMachine
from thirdvote.types import Handover, TlsSupport


def start_thirdvote(directory):
    """Start `thirdvote serve` on a free port, with stock handover and without TLS."""
    port = free_port()
    options = [
        "--data",
        str(directory / "data"),
        "--listen",
        f"127.0.0.1:{port}",
        "--tls",
        "off",
        "--handover",
        "stock",
    ]
    options += ["--enroll-ssh", "off", "--enroll-https", "off", "--dashboard", "off"]
    environment = os.environ | {
        "THIRDVOTE_LIMITS_HEARTBEAT_MS_MIN": "4",
        "THIRDVOTE_LIMITS_DEAD_PEER_ENABLED": "off",
    }
    return Process(
        [sys.executable, "-m", "thirdvote", "serve", *options],
        port,
        directory / "ours.log",
        environment,
    )


class MemoryServer:
    """The real voting state machine behind the `Server` protocol, without I/O."""

    def __init__(self):
        limits = Limits(heartbeat_ms_min=4, dead_peer_enabled=False)
        self._machine = VotingStateMachine(
            Settings(tls=TlsSupport.UNSUPPORTED, handover=Handover.STOCK, limits=limits)
        )
        self._connections: dict[int, int] = {}
        self._count = 0
        self._outbox: dict[int, list[bytes]] = defaultdict(list)

    def connect(self, slot):
        self._count += 1
        self._connections[slot] = self._count
        self._apply(self._machine.step(Connected(self._count, "192.0.2.1:40000"), 0.0))

    def send(self, slot, data):
        self._apply(self._machine.step(Received(self._connections[slot], data), 0.0))

    def close(self, slot):
        self._apply(
            self._machine.step(
                Disconnected(
                    self._connections.pop(slot),
                    ConnectionEnd.GOODBYE,
                    Reason(ReasonCode.END_OF_STREAM),
                ),
                0.0,
            )
        )

    def settle(self, wait_s=0.0):
        """Do nothing: steps are synchronous, and the clock does not advance."""

    def drain(self):
        received = self._outbox
        self._outbox = defaultdict(list)
        return dict(received)

    def _apply(self, effects):
        slots = {connection: slot for slot, connection in self._connections.items()}
        for effect in effects:
            match effect:
                case Send(connection, data) if connection in slots:
                    self._outbox[slots[connection]] += pop_messages(bytearray(data))
                case Close(connection, reason):
                    raise AssertionError(f"connection {connection} was closed: {reason}")
                case _:
                    pass
