"""A harness that drives the node daemon's real state machine, without I/O."""

from dataclasses import replace

from thirdvote.common.qdevice.settings import DeviceSettings
from thirdvote.core.protocol.client_rules import DisconnectCause
from thirdvote.core.protocol.client_session import CorosyncState, NodeIdentity
from thirdvote.core.protocol.codec import Frame, FrameReader, decode, encode
from thirdvote.core.protocol.messages import (
    STOCK_OPTIONS,
    EchoReply,
    EchoRequest,
    InitReply,
    MessageType,
    OptionType,
    PreinitReply,
    VoteInfo,
)
from thirdvote.extras.node_daemon.core import QdeviceStateMachine
from thirdvote.extras.node_daemon.core_interface import (
    Connect,
    ConnectionLost,
    ConnectResult,
    EmitEvent,
    Poll,
    Received,
    Send,
    TimerExpired,
)
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Lease,
    NodeId,
    NodeInfo,
    NodeState,
    RingId,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
    Vote,
)

FIRST_RING = RingId(NodeId(1), 5)
NEW_RING = RingId(NodeId(1), 9)
BOTH_NODES = (NodeInfo(NodeId(1)), NodeInfo(NodeId(2)))
LOCAL_NODE = BOTH_NODES[:1]
QUORUM = (NodeInfo(NodeId(2), state=NodeState.MEMBER), NodeInfo(NodeId(1), state=NodeState.MEMBER))
LEASE = Lease(lease_ms=1_000, timeout_ms=500, sync_timeout_ms=1_000)
MAX_MESSAGE_BYTES = 32_768


def make_device_settings(**changes):
    """Return device settings. Each change applies to them or to the node's identity."""
    identity = NodeIdentity(
        ClusterName(b"c"),
        NodeId(1),
        Algorithm.FFSPLIT,
        TieBreaker(TieBreakerMode.LOWEST),
        tls=TlsSupport.UNSUPPORTED,
        lease=LEASE,
    )
    device_changes = {
        name: changes.pop(name)
        for name in list(changes)
        if name in ("heuristics", "wait_for_all", "timeout_ms")
    }
    return DeviceSettings(replace(identity, **changes), "192.0.2.20", **device_changes)


def filter_by_type(kind, items):
    return [item for item in items if isinstance(item, kind)]


class DaemonHarness:
    """A real daemon state machine, with a fake arbitrator that the test controls.

    `effects`, and the methods that inspect them, cover only the latest step or wait.
    """

    def __init__(self, device_settings=None, jitter=0.5, known=()):
        self.now = 100.0
        self.daemon = QdeviceStateMachine(
            device_settings or make_device_settings(),
            CorosyncState(
                FIRST_RING,
                config=BOTH_NODES,
                members=BOTH_NODES,
                quorum=QUORUM,
                quorate=True,
                config_version=1,
            ),
            lambda: jitter,
            known,
        )
        self.connection = 0
        self.effects = []
        self._sent = []
        self._echoes = []
        self._reader = FrameReader(MAX_MESSAGE_BYTES)
        self._record(self.daemon.start(self.now))

    def step(self, event, after=0.0):
        self.now += after
        self._record(self.daemon.step(event, self.now))
        deadline = self.daemon.deadline()
        assert deadline is None or deadline >= self.now
        return self.effects

    def wait(self, seconds):
        """Advance the clock and return all effects."""
        end = self.now + seconds
        effects = []
        steps = 0
        while (deadline := self.daemon.deadline()) is not None and deadline <= end:
            self.now = deadline
            steps += 1
            assert steps < 1_000, "the daemon's deadline does not advance"
            effects += self.daemon.step(TimerExpired(), self.now)
        self.now = end
        self._record(effects)
        return effects

    def wait_for(self, kind):
        """Advance the clock until an effect of this kind occurs; return the elapsed seconds."""
        started_at = self.now
        while not self.get_effects(kind):
            deadline = self.daemon.deadline()
            assert deadline is not None
            self.wait(deadline - self.now)
        return self.now - started_at

    def _record(self, effects):
        self.effects = effects
        self._sent = []
        for effect in effects:
            if isinstance(effect, Connect):
                self.connection = effect.connection
                self._reader = FrameReader(MAX_MESSAGE_BYTES)
                self._echoes = []
            if isinstance(effect, Send):
                self._reader.feed(effect.data)
        while isinstance(frame := self._reader.next_frame(), Frame):
            message = decode(frame.type, frame.body)
            self._sent.append(message)
            if isinstance(message, EchoRequest):
                self._echoes.append(message)

    def sent(self):
        return self._sent

    def sent_types(self):
        return [type(message) for message in self._sent]

    def polled_votes(self):
        return [poll.cast_vote for poll in self.get_effects(Poll)]

    def polls(self):
        """Return what was passed to Corosync, as pairs of (ring ID, whether the vote is cast)."""
        return [(poll.ring_id, poll.cast_vote) for poll in self.get_effects(Poll)]

    def get_effects(self, kind):
        return filter_by_type(kind, self.effects)

    def has_logged(self, level, text):
        return any(
            isinstance(effect, EmitEvent) and effect.level is level and text in effect.text
            for effect in self.effects
        )

    def receive(self, message, after=0.0):
        return self.step(Received(self.connection, encode(message)), after)

    def exchange_preinit(self):
        """Accept the connection, and reply that TLS is unsupported."""
        self.step(ConnectResult(self.connection))
        (preinit,) = self.sent()
        reply = PreinitReply(
            preinit.sequence_number,
            tls_supported=TlsSupport.UNSUPPORTED,
            client_certificate_required=False,
        )
        self.receive(reply)

    def lose_connection(self, reason="gone"):
        self.step(ConnectionLost(self.connection, DisconnectCause.END_OF_STREAM, reason))

    def connect(self, leased=False):
        """Complete the handshake, after which the daemon reports its state."""
        self.exchange_preinit()
        (init,) = self.sent()
        group_options = (OptionType.ARBITRATOR,) if self.daemon.addresses.known else ()
        extra_options = (*group_options, OptionType.LEASE) if leased else ()
        self.receive(
            InitReply(
                error_code=0,
                supported_messages=tuple(MessageType),
                supported_options=(*STOCK_OPTIONS, *extra_options),
                sequence_number=init.sequence_number,
                maximum_request_size=MAX_MESSAGE_BYTES,
                maximum_reply_size=MAX_MESSAGE_BYTES,
                supported_algorithms=tuple(Algorithm),
            )
        )

    def vote(self, vote, ring_id=FIRST_RING):
        """Send a vote from the arbitrator."""
        self.receive(VoteInfo(1, vote=vote, ring_id=ring_id))

    def answer_echoes(self):
        """Reply to all pending echoes and return the messages that the daemon sends in turn."""
        sent = []
        while self._echoes:
            echo = self._echoes.pop(0)
            self.receive(EchoReply(echo.body, echo.sequence_number))
            sent += self._sent
        return sent

    def acquire_vote(self, leased=True):
        """Connect and obtain the vote, with a fresh lease."""
        self.connect(leased)
        self.answer_echoes()
        self.vote(Vote.ACK)
        return self
