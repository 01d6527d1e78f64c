"""Fuzz the voting state machine with connections from two clusters, next to a bystander.

The bystander is a third, well-behaved cluster. The invariants are:

- No step raises, and the output of a step is bounded by its input.
- The bystander receives only replies to its own messages, and retains its votes.
- A connection represents one node of one cluster while it is open, and none afterwards.
- No two partitions of a cluster hold the vote.
"""

from __future__ import annotations

from dataclasses import replace
from random import Random
from zlib import crc32

from tests.stress.fuzz.engine import Target
from tests.stress.fuzz.mutate import chunks
from tests.stress.fuzz.records import parse, scenario_mutator
from tests.stress.fuzz.script import SLOTS, Action, cluster_for_slot, random_record, seeds
from tests.stress.fuzz.votes import VoteTracker, decode_vote_messages
from tests.support.fakes.world import format_plain_reason
from thirdvote.core.model.reasons import free_text_reason
from thirdvote.core.protocol.codec import HEADER, Frame, FrameReader, decode, encode
from thirdvote.core.protocol.errors import DecodeError
from thirdvote.core.protocol.messages import (
    EchoReply,
    EchoRequest,
    Init,
    NodeList,
    Preinit,
    VoteInfo,
    VoteInfoReply,
)
from thirdvote.core.protocol.messages import StartTls as StartTlsMessage
from thirdvote.core.settings import ClusterSettings, Settings
from thirdvote.core.voting.interface import (
    CheckTcpAck,
    Close,
    ClusterRecord,
    Connected,
    ConnectionEnd,
    Disconnected,
    EmitEvent,
    HandshakeCompleted,
    Persist,
    Persisted,
    Received,
    Reconfigure,
    RecoveredState,
    ReleaseNodes,
    Send,
    StartHandshake,
    Stopping,
    TcpAckChecked,
    TimerExpired,
)
from thirdvote.core.voting.state_machine import VotingStateMachine
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Handover,
    NodeId,
    NodeInfo,
    NodeListType,
    RingId,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
)

BYSTANDER = ClusterName(b"the bystander \x00 a name that no damage to bytes makes up")
BYSTANDER_HEARTBEAT_S = 8.0
ECHO = EchoRequest(bytes.fromhex("0000 0004 00000007"))

# Besides its own reply and events, a message can cause a vote and an event for each node.
EFFECTS_PER_MESSAGE = 4 * SLOTS + 8
# The longest message other than an echo is INIT_REPLY, at 140 bytes.
BYTES_PER_EFFECT = 200
# The length of an event's text, not counting quoted input.
CHARACTERS_PER_EVENT = 500

# Check identities only every few records, because the check costs as much as a message.
IDENTITY_CHECK_INTERVAL = 4


def run(data):
    """Play a scenario and check the invariants."""
    scenario = parse(data)
    harness = _start_harness(scenario.settings)
    for number, record in enumerate(scenario.records):
        harness.play(record)
        if number % IDENTITY_CHECK_INTERVAL == 0:
            harness.check_identities()
    harness.check_identities()
    harness.check_bystander()
    harness.stop()


def _start_harness(settings):
    harness = _Harness(_settings(settings), auto_reply=bool(settings & 64))
    harness.join_bystander()
    return harness


def _settings(bits):
    """Derive the server's settings from the bits of the scenario's settings byte."""
    defaults = Settings()
    if not bits & 128:
        handover = Handover.SAFE
    elif bits & 32:
        handover = Handover.FAST
    else:
        handover = Handover.STOCK
    limits = replace(
        defaults.limits,
        clusters=2 if bits & 16 else defaults.limits.clusters,
        dead_peer_enabled=not bits & 32,
    )
    return replace(
        defaults,
        tls=TlsSupport(bits % 3),
        test_algorithm=bool(bits & 4),
        client_certificate=not bits & 8,
        handover=handover,
        late_answers=bool(bits & 4),
        clusters={BYSTANDER: ClusterSettings(handover=Handover.SAFE, late_answers=False)},
        limits=limits,
    )


class _Harness:
    """Stands in for the I/O layer around the real state machine, and checks every effect."""

    def __init__(self, settings: Settings, auto_reply):
        self.settings = settings
        # Whether the nodes reply to each VOTE_INFO, as well-behaved nodes do.
        self.auto_reply = auto_reply
        self.machine = VotingStateMachine(settings)
        self.now = 1_000.0
        self.votes = VoteTracker()

        # The connection ID for each slot.
        self.slots: dict[int, int] = {}
        self.last_connection = 0
        self.open_connections: set[int] = set()
        self.in_handshake: set[int] = set()
        # An upper bound on the bytes that the state machine has buffered for each connection.
        self.buffered_bytes: dict[int, int] = {}
        self.readers: dict[int, FrameReader] = {}
        self.identities: dict[int, tuple[ClusterName, NodeId]] = {}

        self.bystanders: tuple[int, ...] = ()
        self.bystander_echo_at = 0.0

        self.ledger: dict[ClusterName, ClusterRecord | None] = {}
        self.is_ledger_complete = True
        self.disk_is_full = False
        self.pending_writes: list[Persist] = []

    def play(self, record):
        slot = record.operand % SLOTS
        connection = self.slots.get(slot)
        match Action(record.action % len(Action)):
            case Action.RECEIVE:
                self.receive(slot, record.payload)
            case Action.RECEIVE_CHUNKED:
                for chunk in chunks(Random(crc32(record.payload)), record.payload):
                    self.receive(slot, chunk)
            case Action.DISCONNECT if connection is not None:
                self.votes.on_disconnect(connection, in_order=bool(record.payload))
                self.forget(connection)
                self.step(
                    Disconnected(
                        connection,
                        ConnectionEnd.GOODBYE if record.payload else ConnectionEnd.CLOSED,
                        free_text_reason("fuzz"),
                    )
                )
            case Action.SECURE if connection in self.in_handshake:
                assert connection is not None
                self.in_handshake.discard(connection)
                self.step(HandshakeCompleted(connection, (record.payload,)))
            case Action.FILL_DISK:
                self.disk_is_full = not record.payload
            case Action.RELEASE:
                self.votes.on_release(cluster_for_slot(slot), self.open_connections)
                self.step(ReleaseNodes(cluster_for_slot(slot), frozenset(map(NodeId, range(5)))))
            case Action.RESTART:
                self.restart()
            case Action.CHANGE_POLICY:
                handover = tuple(Handover)[record.payload[0] % 3 if record.payload else 0]
                self.step(Reconfigure(replace(self.settings, handover=handover)))
            case Action.WAIT:
                self.wait((record.payload[0] if record.payload else 1) / 8)
            case _:
                pass

    def restart(self):
        records = {cluster: record for cluster, record in self.ledger.items() if record is not None}
        self.machine = VotingStateMachine(
            self.settings, RecoveredState(self.now, records, self.is_ledger_complete)
        )
        self.slots = {}
        self.open_connections = set()
        self.in_handshake = set()
        self.buffered_bytes = {}
        self.identities = {}
        self.join_bystander()

    def receive(self, slot, data):
        connection = self.slots.get(slot)
        if connection is None:
            connection = self.slots[slot] = self.connect(f"192.0.2.{slot}:4000")
        self.step(Received(connection, data))

    def connect(self, address):
        self.last_connection += 1
        self.open_connections.add(self.last_connection)
        self.step(Connected(self.last_connection, address))
        return self.last_connection

    def wait(self, seconds):
        """Advance the clock, firing all deadlines and bystander heartbeats on time."""
        end = self.now + seconds
        while True:
            deadline = self.machine.deadline()
            next_time = min(end, self.bystander_echo_at, end if deadline is None else deadline)
            self.now = max(self.now, next_time)
            if self.now >= self.bystander_echo_at:
                self.send_bystander_echoes()
            elif deadline is not None and deadline <= self.now:
                self.step(TimerExpired())
                next_deadline = self.machine.deadline()
                assert next_deadline is None or next_deadline > self.now, (
                    "the deadline that was served is asked for again"
                )
            else:
                return

    def stop(self):
        effects = self.machine.step(Stopping(), self.now)
        closed = [effect.connection for effect in effects if isinstance(effect, Close)]
        assert sorted(closed) == sorted(self.open_connections), (
            "stopping closes each connection once"
        )
        assert self.machine.get_counts() == (0, 0)

    def join_bystander(self):
        self.bystanders = (self.connect("198.51.100.1:4000"), self.connect("198.51.100.2:4000"))
        nodes = tuple(NodeInfo(NodeId(number)) for number in (1, 2))
        for number, connection in enumerate(self.bystanders, start=1):
            self.send_as_bystander(connection, Preinit(1, BYSTANDER))
            if self.settings.tls is not TlsSupport.UNSUPPORTED:
                self.send_as_bystander(connection, StartTlsMessage(2))
                self.step(HandshakeCompleted(connection, (BYSTANDER,)))
            ring = RingId(NodeId(1), 9)
            tie_breaker = TieBreaker(TieBreakerMode.LOWEST)
            self.send_as_bystander(
                connection,
                Init(
                    3,
                    (),
                    (),
                    NodeId(number),
                    Algorithm.FFSPLIT,
                    int(BYSTANDER_HEARTBEAT_S * 1000),
                    tie_breaker,
                    ring,
                ),
            )
            self.send_as_bystander(
                connection, NodeList(4, NodeListType.INITIAL_CONFIG, nodes=nodes)
            )
            self.send_as_bystander(
                connection, NodeList(5, NodeListType.MEMBERSHIP, ring_id=ring, nodes=nodes)
            )
        self.send_bystander_echoes()

    def send_as_bystander(self, connection, message):
        """Send a bystander's message. After a membership, reply to the first three VOTE_INFOs.

        A well-behaved node replies to each VOTE_INFO, and a bystander may have received several.
        """
        self.step(Received(connection, encode(message)))
        if isinstance(message, NodeList) and message.list_type is NodeListType.MEMBERSHIP:
            for node in self.bystanders:
                self.step(
                    Received(
                        node, b"".join(encode(VoteInfoReply(number)) for number in range(1, 4))
                    )
                )

    def send_bystander_echoes(self):
        for connection in self.bystanders:
            effects = self.machine.step(Received(connection, encode(ECHO)), self.now)
            assert effects == [Send(connection, encode(EchoReply(ECHO.body)))], (
                "the bystander's echo is answered, and nothing else happens"
            )
        self.bystander_echo_at = self.now + BYSTANDER_HEARTBEAT_S

    def check_bystander(self):
        self.send_bystander_echoes()
        assert self.machine.get_counts()[0] == len(self.open_connections)
        cluster = self.machine.snapshot(BYSTANDER, self.now)
        assert [node.has_vote for node in cluster.nodes] == [True, True], (
            "the bystander keeps its votes"
        )

    def check_identities(self):
        identities = [
            (node.connection, (name, node.node))
            for name, cluster in self.clusters().items()
            for node in cluster.nodes
        ]
        current = dict(identities)
        assert len(current) == len(set(current.values())) == len(identities), (
            "one connection is one node"
        )
        assert current.keys() <= self.open_connections, (
            "a node is there only as long as its connection"
        )
        previous = {
            connection: identity
            for connection, identity in self.identities.items()
            if connection in self.open_connections
        }
        assert previous.items() <= current.items(), "a connection stays the node that it joined as"
        self.identities = current

    def clusters(self):
        """Return snapshots by raw cluster name, since two printed names may be identical."""
        return {
            name: self.machine.snapshot(name, self.now) for name in self.machine.get_cluster_names()
        }

    def step(self, event):
        """Feed an event to the state machine, then check and apply its effects."""
        if isinstance(event, Received) and self.feed_reader(event):
            self.votes.on_received(event.connection, self.now)
        effects = self.machine.step(event, self.now)
        self.check_bounds(event, effects)
        self.check_votes(effects)
        for effect in effects:
            self.check_addressee(event, effect)
            if isinstance(effect, StartHandshake):
                self.in_handshake.add(effect.connection)
        for effect in effects:
            if isinstance(effect, Close):
                self.forget(effect.connection)
        for effect in effects:
            if isinstance(effect, Persist):
                self.persist(effect)
            elif isinstance(effect, CheckTcpAck):
                self.step(TcpAckChecked(effect.connection, acknowledged=False))
            elif isinstance(effect, Send) and self.auto_reply:
                self.reply_to_vote_infos(effect)

    def check_addressee(self, event, effect):
        has_source = isinstance(event, Connected | Received | HandshakeCompleted | Disconnected)
        source = event.connection if has_source else 0
        if isinstance(effect, Send | StartHandshake | Close):
            assert effect.connection in self.open_connections, (
                "an effect is for a connection that is there"
            )
            about_bystander = isinstance(event, Persisted) or source in self.bystanders
            assert about_bystander or effect.connection not in self.bystanders, (
                "the bystander is left alone"
            )
        is_node_event = isinstance(effect, EmitEvent) and effect.node is not None
        if is_node_event and effect.connection in self.identities:
            assert (effect.cluster, effect.node) == self.identities[effect.connection], (
                "what is told of a node is told under its name"
            )

    def reply_to_vote_infos(self, effect):
        if effect.connection not in self.open_connections or effect.connection in self.bystanders:
            return
        for message in decode_vote_messages(effect.data):
            if isinstance(message, VoteInfo):
                reply = encode(VoteInfoReply(message.sequence_number))
                self.step(Received(effect.connection, reply))

    def feed_reader(self, event):
        """Buffer the data, and return whether it completes a decodable message.

        Bytes that are swallowed by an unfinished message are not a sign of life.
        """
        reader = self.readers.setdefault(
            event.connection, FrameReader(self.settings.limits.receive_size)
        )
        reader.feed(event.data)
        frames = [
            frame
            for frame in iter(reader.next_frame, None)
            if isinstance(frame, Frame) and _is_decodable(frame)
        ]
        return bool(frames)

    def persist(self, write):
        """Write ledger records in order, including those that an earlier write triggers."""
        self.pending_writes.append(write)
        if len(self.pending_writes) > 1:
            # An outer call is already draining the queue.
            return
        while self.pending_writes:
            write = self.pending_writes[0]
            if self.disk_is_full:
                self.is_ledger_complete = False
            else:
                self.ledger[write.cluster] = write.record
            self.step(Persisted((write.ticket,), "it is full" if self.disk_is_full else ""))
            del self.pending_writes[0]

    def check_votes(self, effects):
        for effect in effects:
            if isinstance(effect, Send) and effect.connection not in self.bystanders:
                self.votes.on_sent(effect.connection, effect.data, self.clusters, self.now)

    def check_bounds(self, event, effects):
        if isinstance(event, Received):
            buffered = self.buffered_bytes.get(event.connection, 0) + len(event.data)
            self.buffered_bytes[event.connection] = min(buffered, self.settings.limits.receive_size)
            received = buffered
        else:
            # Each connection may have had an echo waiting for its reply.
            received = len(self.open_connections) * self.settings.limits.receive_size
        messages = (
            1 + len(event.data) // HEADER.size
            if isinstance(event, Received)
            else len(self.open_connections) + 1
        )
        sent = sum(len(effect.data) for effect in effects if isinstance(effect, Send))
        logged = sum(
            len(format_plain_reason(effect.why))
            for effect in effects
            if isinstance(effect, EmitEvent)
        )
        assert len(effects) <= messages * EFFECTS_PER_MESSAGE, "a step wants too much done"
        assert sent <= received + messages * EFFECTS_PER_MESSAGE * BYTES_PER_EFFECT, (
            "a step sends too much"
        )
        assert logged <= 4 * received + messages * EFFECTS_PER_MESSAGE * CHARACTERS_PER_EVENT, (
            "a step says too much"
        )

    def forget(self, connection):
        """Drop a connection that either end has closed. Its ID is never reused."""
        self.open_connections.discard(connection)
        self.in_handshake.discard(connection)
        self.buffered_bytes.pop(connection, None)
        self.readers.pop(connection, None)
        self.slots = {slot: number for slot, number in self.slots.items() if number != connection}


def _is_decodable(frame):
    try:
        decode(frame.type, frame.body)
    except DecodeError:
        return False
    return True


def replay(scenario):
    """Play a scenario and print each action, to help with debugging a failure."""
    harness = _start_harness(scenario.settings)
    for record in scenario.records:
        action = Action(record.action % len(Action))
        print(f"{action.name} slot {record.operand % SLOTS}: {record.payload.hex()}")
        harness.play(record)


TARGET = Target(run, seeds, scenario_mutator(random_record))
