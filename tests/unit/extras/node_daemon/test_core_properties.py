"""Property test that the daemon never votes without a lease.

This must hold whatever Corosync and the arbitrator do, and whenever they do it.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from hypothesis import given, settings
from hypothesis import strategies as st

from thirdvote.common.qdevice.settings import DeviceSettings
from thirdvote.core.protocol.client_rules import DisconnectCause
from thirdvote.core.protocol.client_session import CorosyncState, NodeIdentity
from thirdvote.core.protocol.codec import Frame, FrameReader, decode, encode
from thirdvote.core.protocol.messages import (
    STOCK_OPTIONS,
    AskForVote,
    AskForVoteReply,
    EchoReply,
    EchoRequest,
    Init,
    InitReply,
    Message,
    MessageType,
    NodeList,
    NodeListReply,
    OptionType,
    Preinit,
    PreinitReply,
    VoteInfo,
)
from thirdvote.extras.node_daemon.core import QdeviceStateMachine
from thirdvote.extras.node_daemon.core_interface import (
    ConfigChanged,
    Connect,
    ConnectionLost,
    ConnectResult,
    Poll,
    QuorumChanged,
    Received,
    RingChanged,
    Send,
    SetTimeouts,
    TimerExpired,
)
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Lease,
    NodeId,
    NodeInfo,
    RingId,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
    Vote,
)

LEASE = Lease(lease_ms=1_000, timeout_ms=500, sync_timeout_ms=1_000)
LEASE_TIMEOUTS = SetTimeouts(LEASE.timeout_ms, LEASE.sync_timeout_ms)
MAX_MESSAGE_BYTES = 32_768
BOTH_NODES = (NodeInfo(NodeId(1)), NodeInfo(NodeId(2)))
IDENTITY = NodeIdentity(
    ClusterName(b"c"),
    NodeId(1),
    Algorithm.FFSPLIT,
    TieBreaker(TieBreakerMode.LOWEST),
    tls=TlsSupport.UNSUPPORTED,
    lease=LEASE,
)
SETTINGS = DeviceSettings(IDENTITY, "192.0.2.20")

# Repeated actions are drawn more often. "time" and "silent" only let time pass.
ACTIONS = (
    *("time", "time", "time", "echo", "echo", "vote", "vote", "deny", "ring", "quorum", "config"),
    *("lost", "refused", "connect", "silent"),
)
# Each step is an action and a delay in seconds.
STEPS = st.lists(st.tuples(st.sampled_from(ACTIONS), st.floats(0, 1.5)), max_size=60)


@dataclass
class Simulation:
    """A real daemon state machine, Corosync's ring, and a fake arbitrator driven by the test."""

    now: float = 0.0
    ring: int = 5
    connection_id: int = 0
    leased_until: float = 0.0
    timeouts: SetTimeouts | None = None
    pending_echoes: list[tuple[float, EchoRequest]] = field(default_factory=list)
    pending_requests: list[Message] = field(default_factory=list)
    reader: FrameReader = field(default_factory=lambda: FrameReader(MAX_MESSAGE_BYTES))

    def __post_init__(self):
        corosync_state = CorosyncState(
            self.ring_id,
            config=BOTH_NODES,
            members=BOTH_NODES,
            quorum=BOTH_NODES,
            quorate=True,
            config_version=1,
        )
        self.daemon = QdeviceStateMachine(SETTINGS, corosync_state, jitter=lambda: 0.3)
        self.apply_effects(self.daemon.start(self.now))

    @property
    def ring_id(self):
        return RingId(NodeId(1), self.ring)

    def step(self, event):
        self.apply_effects(self.daemon.step(event, self.now))
        deadline = self.daemon.deadline()
        assert deadline is None or deadline >= self.now

    def apply_effects(self, effects):
        """Apply the daemon's effects, and check the property at each poll."""
        for effect in effects:
            match effect:
                case Connect(number):
                    self.connection_id = number
                    self.reader = FrameReader(MAX_MESSAGE_BYTES)
                    self.pending_echoes = []
                    self.pending_requests = []
                case Send(data):
                    self.reader.feed(data)
                    while isinstance(frame := self.reader.next_frame(), Frame):
                        self.on_message(decode(frame.type, frame.body))
                case SetTimeouts():
                    self.timeouts = effect
                case Poll(ring_id, cast):
                    if cast and ring_id == self.ring_id:
                        assert self.now <= self.leased_until, "a vote was cast without a lease"
                        assert self.timeouts == LEASE_TIMEOUTS, "the vote would outlast the lease"

    def on_message(self, message):
        match message:
            case EchoRequest():
                self.pending_echoes.append((self.now, message))
            case Preinit() | Init() | NodeList() | AskForVote():
                self.pending_requests.append(message)

    def send(self, message):
        self.step(Received(self.connection_id, encode(message)))

    def wait(self, seconds):
        end = self.now + seconds
        for _ in range(400):
            deadline = self.daemon.deadline()
            if deadline is None or deadline > end:
                break
            self.now = max(self.now, deadline)
            self.step(TimerExpired())
        else:
            raise AssertionError("the daemon's deadline does not advance")
        self.now = end

    def answer_echo(self):
        """Answer the oldest pending echo, which extends the lease."""
        if self.pending_echoes:
            sent_at, echo = self.pending_echoes.pop(0)
            self.leased_until = max(self.leased_until, sent_at + LEASE.lease_ms / 1000)
            self.send(EchoReply(echo.body, echo.sequence_number))

    def reply(self, vote):
        """Reply to the oldest pending request, or send an unsolicited vote if there is none."""
        if not self.pending_requests:
            self.send(VoteInfo(1, vote=vote, ring_id=self.ring_id))
            return
        match self.pending_requests.pop(0):
            case Preinit(number):
                self.send(
                    PreinitReply(number, TlsSupport.UNSUPPORTED, client_certificate_required=False)
                )
            case Init(number):
                reply = InitReply(
                    error_code=0,
                    supported_messages=tuple(MessageType),
                    supported_options=(*STOCK_OPTIONS, OptionType.LEASE),
                    sequence_number=number,
                    maximum_request_size=MAX_MESSAGE_BYTES,
                    maximum_reply_size=MAX_MESSAGE_BYTES,
                    supported_algorithms=tuple(Algorithm),
                )
                self.send(reply)
            case NodeList(number, kind, _, ring_id):
                self.send(NodeListReply(number, kind, ring_id or self.ring_id, vote))
            case AskForVote(number):
                self.send(AskForVoteReply(number, vote, self.ring_id))

    def perform(self, action):
        match action:
            case "echo":
                self.answer_echo()
            case "vote":
                self.reply(Vote.ACK)
            case "deny":
                self.reply(Vote.NACK)
            case "ring":
                self.ring += 4
                self.step(RingChanged(self.ring_id, BOTH_NODES))
            case "quorum":
                self.step(QuorumChanged(quorate=True, nodes=BOTH_NODES))
            case "config":
                self.step(ConfigChanged(SETTINGS, BOTH_NODES, version=1))
            case "lost":
                self.step(ConnectionLost(self.connection_id, DisconnectCause.END_OF_STREAM, "gone"))
            case "refused":
                self.step(ConnectResult(self.connection_id, "connection refused"))
            case "connect":
                # Answer the handshake and the reports, so that the node gets a vote and a lease.
                self.step(ConnectResult(self.connection_id))
                for _ in range(4):
                    self.reply(Vote.ACK)
                self.answer_echo()
                for _ in range(2):
                    self.reply(Vote.ACK)


@settings(deadline=None)
@given(STEPS)
def test_no_vote_without_lease(steps):
    simulation = Simulation()
    simulation.perform("connect")
    for action, seconds in steps:
        simulation.wait(seconds if action in ("time", "silent") else seconds / 20)
        simulation.perform(action)


def test_simulation_grants_votes():
    """Otherwise the property above would hold vacuously."""
    simulation = Simulation()
    simulation.perform("connect")
    assert simulation.daemon.vote_caster.casts_vote
    for _ in range(9):
        simulation.wait(0.3)
        simulation.answer_echo()
    assert simulation.daemon.vote_caster.casts_vote
    simulation.wait(1.1)
    assert not simulation.daemon.vote_caster.casts_vote
