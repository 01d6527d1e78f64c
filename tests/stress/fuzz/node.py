"""Fuzz the node daemon's state machine with arbitrator bytes, Corosync events and time.

The invariants are:

- No step raises, and nothing is sent on a closed connection.
- An expired deadline fires only once.
- The daemon casts its vote only for a ring that the arbitrator has named, and only after an ACK.
"""

from __future__ import annotations

from dataclasses import replace
from enum import IntEnum
from random import Random

from tests.stress.fuzz.engine import Target
from tests.stress.fuzz.records import Record, Scenario, parse, scenario_mutator, write
from thirdvote.common.qdevice.settings import DeviceSettings, HeuristicsMode, HeuristicsSettings
from thirdvote.core.protocol.client_rules import DisconnectCause
from thirdvote.core.protocol.client_session import CorosyncState, NodeIdentity
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import (
    STOCK_OPTIONS,
    AskForVoteReply,
    EchoReply,
    HeuristicsChangeReply,
    InitReply,
    MessageType,
    NodeListReply,
    OptionType,
    PreinitReply,
    ServerError,
    VoteInfo,
)
from thirdvote.extras.node_daemon.core import QdeviceStateMachine
from thirdvote.extras.node_daemon.core_interface import (
    ConfigChanged,
    Connect,
    ConnectionLost,
    ConnectResult,
    Disconnect,
    HandshakeCompleted,
    HeuristicsDone,
    Poll,
    QuorumChanged,
    Received,
    RingChanged,
    RunHeuristics,
    Send,
    StartHandshake,
    Stop,
    TimerExpired,
)
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Heuristics,
    Lease,
    NodeId,
    NodeInfo,
    NodeListType,
    RingId,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
    Vote,
)

BOTH_NODES = (NodeInfo(NodeId(1)), NodeInfo(NodeId(2)))
# Covers a reply, polls and log events. Joining the arbitrator needs the most.
EFFECTS_PER_MESSAGE = 12
# Enough for a minute: with the shortest lease, the daemon sends twelve echoes per second.
MAX_DEADLINES = 2_000


class Action(IntEnum):
    """The event that a record stands for."""

    # The arbitrator sends the payload.
    RECEIVE = 0
    # Time passes. The operand is the duration in eighths of a second.
    WAIT = 1
    # The pending connection attempt succeeds or, if there is a payload, fails.
    CONNECT_RESULT = 2
    COMPLETE_HANDSHAKE = 3
    LOSE_CONNECTION = 4
    # Corosync installs the ring that the operand numbers; without node 2 if there is a payload.
    RING = 5
    QUORUM = 6
    HEURISTICS = 7
    CONFIG = 8


def run(data):
    """Play a scenario and check the invariants."""
    scenario = parse(data)
    harness = _Harness(_settings(scenario.settings))
    for record in scenario.records:
        harness.play(record)
    harness.step(Stop())
    assert harness.daemon.step(TimerExpired(), harness.now) == [], "it goes on after its end"


def _settings(bits):
    """Derive the daemon's settings from the bits of the scenario's settings byte."""
    identity = NodeIdentity(
        ClusterName(b"c"),
        NodeId(1),
        Algorithm(bits % 4),
        TieBreaker(TieBreakerMode.LOWEST),
        tls=tuple(TlsSupport)[bits // 4 % 3],
        lease=Lease(1_000, 500, 1_000) if bits & 64 else None,
    )
    heuristics = (
        HeuristicsSettings(HeuristicsMode.ON, commands=(("ping", "/bin/true"),))
        if bits & 128
        else HeuristicsSettings()
    )
    return DeviceSettings(
        replace(identity, uses_heuristics=heuristics.is_enabled),
        "192.0.2.20",
        heuristics=heuristics,
    )


class _Harness:
    """Stands in for the I/O layer around the real state machine, and checks every effect."""

    def __init__(self, settings):
        self.settings = settings
        self.now = 1_000.0
        self.ring = RingId(NodeId(1), 1)
        # The IDs of the latest connection attempt and heuristics run; 0 before the first.
        self.connection = 0
        self.heuristics = 0
        self.is_connected = False
        self.in_handshake = False
        # Everything that the arbitrator has sent, on any connection.
        self.received = b""
        self.daemon = QdeviceStateMachine(
            self.settings,
            CorosyncState(self.ring, BOTH_NODES, BOTH_NODES, BOTH_NODES, True, 1),
            lambda: 0.3,
        )
        self.apply(self.daemon.start(self.now), 1)

    def play(self, record):
        match Action(record.action % len(Action)):
            case Action.RECEIVE if self.is_connected and not self.in_handshake:
                self.received += record.payload
                self.step(Received(self.connection, record.payload))
            case Action.WAIT:
                self.wait(record.operand / 8)
            case Action.CONNECT_RESULT if self.connection and not self.is_connected:
                self.is_connected = not record.payload
                self.step(ConnectResult(self.connection, "refused" if record.payload else ""))
            case Action.COMPLETE_HANDSHAKE if self.in_handshake:
                self.in_handshake = False
                self.step(HandshakeCompleted(self.connection))
            case Action.LOSE_CONNECTION if self.is_connected:
                self.is_connected = self.in_handshake = False
                self.step(
                    ConnectionLost(
                        self.connection, tuple(DisconnectCause)[record.operand % 3], "fuzz"
                    )
                )
            case Action.RING:
                self.ring = RingId(NodeId(1), record.operand)
                self.step(RingChanged(self.ring, BOTH_NODES[:1] if record.payload else BOTH_NODES))
            case Action.QUORUM:
                self.step(QuorumChanged(not record.payload, BOTH_NODES))
            case Action.HEURISTICS if self.heuristics:
                self.step(HeuristicsDone(self.heuristics, Heuristics(record.operand % 3)))
            case Action.CONFIG:
                self.step(
                    ConfigChanged(
                        self.settings,
                        tuple(map(NodeInfo, map(NodeId, range(1, record.operand)))),
                        record.operand,
                        1_000,
                    )
                )
            case _:
                pass

    def wait(self, seconds):
        end = self.now + seconds
        for _ in range(MAX_DEADLINES):
            deadline = self.daemon.deadline()
            if deadline is None or deadline > end:
                self.now = end
                return
            self.now = max(self.now, deadline)
            self.step(TimerExpired())
        raise AssertionError("deadlines follow each other without a pause")

    def step(self, event):
        messages = 1 + len(event.data) // 6 if isinstance(event, Received) else 2
        self.apply(self.daemon.step(event, self.now), messages)

    def apply(self, effects, messages):
        assert len(effects) <= messages * EFFECTS_PER_MESSAGE, "a step wants too much done"
        for effect in effects:
            match effect:
                case Connect(connection):
                    assert connection > self.connection, "a connection's number comes again"
                    self.connection = connection
                    self.is_connected = False
                    self.in_handshake = False
                case Send():
                    assert (self.is_connected, self.in_handshake) == (True, False), (
                        "nobody can be told this there"
                    )
                case StartHandshake():
                    assert self.is_connected
                    self.in_handshake = True
                case Disconnect():
                    self.is_connected = self.in_handshake = False
                case RunHeuristics(number, _):
                    self.heuristics = number
                case Poll(ring_id, True):
                    assert _encode_option(OptionType.VOTE, bytes((Vote.ACK,))) in self.received, (
                        "it casts a vote that nobody gave it"
                    )
                    assert (
                        _encode_option(OptionType.RING_ID, _encode_ring_id(ring_id))
                        in self.received
                    ), "it casts a vote that was given to another ring"
                case _:
                    pass


def _encode_option(kind, value):
    return kind.to_bytes(2, "big") + len(value).to_bytes(2, "big") + value


def _encode_ring_id(ring_id):
    return ring_id.node_id.to_bytes(4, "big") + ring_id.sequence.to_bytes(8, "big")


def seeds():
    """Return an encoded scenario for every third settings byte."""
    rng = Random(5403)
    return [
        write(Scenario(settings, tuple(_join_scenario(rng, settings))))
        for settings in range(0, 256, 3)
    ]


def _join_scenario(rng, settings):
    """Yield the records of a successful join, followed by random ones."""
    with_tls = settings // 4 % 3 > 0
    options = (*STOCK_OPTIONS, OptionType.LEASE) if settings & 64 else STOCK_OPTIONS
    yield Record(Action.HEURISTICS, Heuristics.PASS)
    yield Record(Action.CONNECT_RESULT)
    yield _message_record(
        PreinitReply(1, TlsSupport.SUPPORTED if with_tls else TlsSupport.UNSUPPORTED, True)
    )
    if with_tls:
        yield Record(Action.COMPLETE_HANDSHAKE)
    yield _message_record(
        InitReply(
            0, tuple(MessageType), options, 3 if with_tls else 2, 32_768, 32_768, tuple(Algorithm)
        )
    )
    yield Record(Action.HEURISTICS, Heuristics.PASS)
    for _ in range(rng.randrange(12)):
        yield random_record(rng)


def random_record(rng):
    """Return a random arbitrator message or another random action."""
    if rng.random() < 0.5:
        return _message_record(_random_message(rng))
    return Record(rng.choice(tuple(Action)), rng.randrange(4), rng.choice((b"", b"", b"\1")))


def _message_record(message):
    return Record(Action.RECEIVE, 0, encode(message))


def _random_message(rng):
    number = rng.randrange(1, 12)
    ring_id = RingId(NodeId(1), rng.choice((1, 1, 2, 3)))
    vote = rng.choice((Vote.ACK, *Vote))
    return rng.choice(
        (
            NodeListReply(number, rng.choice(tuple(NodeListType)), ring_id, vote),
            VoteInfo(number, vote, ring_id),
            AskForVoteReply(number, vote, ring_id),
            HeuristicsChangeReply(number, vote, ring_id, Heuristics.PASS),
            EchoReply(_encode_option(OptionType.MSG_SEQ_NUMBER, number.to_bytes(4, "big")), number),
            ServerError(number, rng.randrange(20)),
        )
    )


TARGET = Target(run, seeds, scenario_mutator(random_record))
