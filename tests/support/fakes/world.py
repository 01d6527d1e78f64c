"""A harness that drives the real voting state machine with fake clients, without I/O.

A test sends each node's messages one by one. Time stands still until the test advances it.
"""

from __future__ import annotations

from dataclasses import replace

from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.protocol.codec import Frame, FrameReader, decode, encode
from thirdvote.core.protocol.messages import (
    AskForVote,
    EchoRequest,
    HeuristicsChange,
    Init,
    Message,
    NodeList,
    Preinit,
    SetOption,
    VoteInfo,
    VoteInfoReply,
)
from thirdvote.core.settings import Settings
from thirdvote.core.voting.interface import (
    CheckTcpAck,
    Close,
    ClusterRecord,
    Connected,
    ConnectionEnd,
    Disconnected,
    EmitEvent,
    HolderRecord,
    Input,
    Persist,
    Persisted,
    Received,
    RecoveredState,
    Send,
    StartHandshake,
    TcpAckChecked,
    TimerExpired,
)
from thirdvote.core.voting.state_machine import VotingStateMachine
from thirdvote.explain.phrases.reasons import format_reason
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
    Vote,
)

LOWEST = TieBreaker(TieBreakerMode.LOWEST)
HIGHEST = TieBreaker(TieBreakerMode.HIGHEST)
# Hands the vote over as corosync-qnetd does.
STOCK_SETTINGS = Settings(tls=TlsSupport.UNSUPPORTED, handover=Handover.STOCK)
# Uses the safe handover, which is the default of `thirdvote serve`.
SAFE_SETTINGS = Settings(tls=TlsSupport.UNSUPPORTED)


ECHO_INTERVAL_S = 2.0


def format_plain_reason(reason, format_time="{:.1f} s".format):
    """Format a reason for a reader, with node IDs instead of node names."""
    return format_reason(reason, {}, format_time)


def make_cluster_record(
    *node_ids, partition=(), heartbeat_ms=8000, algorithm=Algorithm.FFSPLIT, nodes=2, ring=0
):
    """Return a ledger record in which these nodes hold the vote.

    `partition` defaults to the holders.
    """
    holders = tuple(HolderRecord(NodeId(node_id), heartbeat_ms, ring=ring) for node_id in node_ids)
    return ClusterRecord(algorithm, frozenset(map(NodeId, partition or node_ids)), holders, nodes)


def ring(node_id, sequence):
    """Return the ring ID with this representative node and sequence number."""
    return RingId(NodeId(node_id), sequence)


def make_node_infos(*node_ids):
    """Return the entries of a node list with these IDs."""
    return tuple(NodeInfo(NodeId(node_id)) for node_id in node_ids)


def parse_frames(data):
    """Yield the protocol frames in a byte string."""
    reader = FrameReader(1 << 24)
    reader.feed(data)
    while (frame := reader.next_frame()) is not None:
        assert isinstance(frame, Frame)
        yield frame


def parse_messages(data):
    """Yield the decoded protocol messages in a byte string."""
    return (decode(frame.type, frame.body) for frame in parse_frames(data))


class FakeClient:
    """A fake node's connection to the state machine.

    The methods that send a message return what `drain` returns afterwards.

    Attributes:
        received: The messages that have arrived since the last `drain`.
        auto_reply: Whether the client replies to each VOTE_INFO by itself.
        acks_tcp: Whether the node's kernel acknowledges data, even if the daemon does not reply.
        number: The sequence number of the last message sent.
        closed: Why the arbitrator closed the connection, or None.
        effective_vote: The last vote received, ignoring NO_CHANGE.
    """

    def __init__(self, world, connection, cluster):
        self.world = world
        self.connection = connection
        self.cluster = cluster
        self.received: list[Message] = []
        self.auto_reply = True
        self.acks_tcp = False
        self.number = 0
        self.closed: str | None = None
        self.is_tls_started = False
        self.effective_vote: Vote | None = None

    def send(self, *messages):
        """Send messages in a single chunk of data."""
        return self.send_bytes(b"".join(encode(message) for message in messages))

    def send_bytes(self, data):
        self.world.step(Received(self.connection, data))
        return self.drain()

    def drain(self):
        """Return the received messages in order, and forget them."""
        messages = self.received
        self.received = []
        return messages

    def receive(self, data):
        """Handle data from the arbitrator."""
        for message in parse_messages(data):
            self.received.append(message)
            vote = getattr(message, "vote", None)
            if vote is not None and vote is not Vote.NO_CHANGE:
                self.effective_vote = vote
            if isinstance(message, VoteInfo) and self.auto_reply:
                reply = VoteInfoReply(message.sequence_number)
                self.world.enqueue(Received(self.connection, encode(reply)))

    def next_number(self):
        self.number += 1
        return self.number

    def preinit(self):
        return self.send(Preinit(self.next_number(), ClusterName(self.cluster)))

    def init(
        self,
        node_id,
        algorithm=Algorithm.FFSPLIT,
        tie_breaker=LOWEST,
        ring_id=None,
        heartbeat_ms=8000,
        lease=None,
    ):
        ring_id = ring_id or ring(node_id, 1)
        return self.send(
            Init(
                self.next_number(),
                (),
                (),
                NodeId(node_id),
                algorithm,
                heartbeat_ms,
                tie_breaker,
                ring_id,
                lease,
            )
        )

    def config(self, *node_ids, changed=False, version=None):
        kind = NodeListType.CHANGED_CONFIG if changed else NodeListType.INITIAL_CONFIG
        return self.send(
            NodeList(
                self.next_number(), kind, config_version=version, nodes=make_node_infos(*node_ids)
            )
        )

    def membership(self, ring_id, *node_ids, heuristics=None):
        return self.send(
            NodeList(
                self.next_number(),
                NodeListType.MEMBERSHIP,
                ring_id=ring_id,
                nodes=make_node_infos(*node_ids),
                heuristics=heuristics,
            )
        )

    def quorum(self, *node_ids, quorate=True):
        return self.send(
            NodeList(
                self.next_number(),
                NodeListType.QUORUM,
                quorate=quorate,
                nodes=make_node_infos(*node_ids),
            )
        )

    def heuristics(self, value):
        return self.send(HeuristicsChange(self.next_number(), value))

    def ask_for_vote(self):
        return self.send(AskForVote(self.next_number()))

    def keep_active_partition(self, enabled):
        return self.send(SetOption(self.next_number(), None, enabled))

    def echo(self):
        # Reuse a body that holds only a sequence number, without its 6-byte frame header.
        body = encode(VoteInfoReply(self.next_number()))[6:]
        return self.send(EchoRequest(body))

    def leave(self, ending=ConnectionEnd.GOODBYE, *, delivered=True, in_transit=False):
        """Disconnect the client."""
        reason = Reason(ReasonCode.END_OF_STREAM)
        self.world.step(Disconnected(self.connection, ending, reason, delivered, in_transit))

    def drain_vote_infos(self):
        """Drain the received messages, and return the VOTE_INFOs. Use without `auto_reply`."""
        return [message for message in self.drain() if isinstance(message, VoteInfo)]

    def reply_to(self, *messages):
        """Reply to VOTE_INFOs that the client has held back."""
        return self.send(*(VoteInfoReply(message.sequence_number) for message in messages))


class VotingWorld:
    """The real voting state machine with a fake clock, a fake disk and fake clients.

    Attributes:
        ledger: The records that have reached the disk.
        persists: All `Persist` effects so far.
        is_disk_blocked: If set, a write does not finish until `complete_writes` is called.
        events: All events that the state machine has emitted.
        address: A template for the host of a new connection, filled in with its number.
        is_local: Whether new connections come from the arbitrator's own host.
    """

    def __init__(self, settings=STOCK_SETTINGS, recovered=None):
        self.now = 1000.0
        self.state_machine = VotingStateMachine(settings, recovered or RecoveredState(self.now))
        self.ledger: dict[ClusterName, ClusterRecord | None] = {}
        self.persists: list[Persist] = []
        self.is_disk_blocked = False
        self.clients: dict[int, FakeClient] = {}
        self.events: list[EmitEvent] = []
        self.address = "192.0.2.{}"
        self.is_local = False
        self._pending_inputs: list[Input] = []

    def connect(self, cluster=b"c"):
        """Open a connection, and return its client, which has not yet sent anything."""
        client = FakeClient(self, len(self.clients) + 1, cluster)
        self.clients[client.connection] = client
        host = self.address.format(client.connection % 250)
        self.step(Connected(client.connection, host + ":4000", self.is_local))
        return client

    def join(
        self,
        node_id,
        *config,
        cluster=b"c",
        algorithm=Algorithm.FFSPLIT,
        tie_breaker=LOWEST,
        messages_before=0,
        lease=None,
    ):
        """Return a client that has completed INIT, and has sent `config` if it is not empty."""
        client = self.connect(cluster)
        client.number = messages_before
        client.preinit()
        client.init(node_id, algorithm, tie_breaker, lease=lease)
        if config:
            client.config(*config)
        return client

    def connect_cluster(self, *node_ids, algorithm=Algorithm.FFSPLIT, tie_breaker=LOWEST):
        """Connect all nodes of a cluster in one ring, and return their drained clients."""
        clients = [
            self.join(node_id, *node_ids, algorithm=algorithm, tie_breaker=tie_breaker)
            for node_id in node_ids
        ]
        for client in clients:
            client.membership(ring(node_ids[0], 10), *node_ids)
        for client in clients:
            client.drain()
        return clients

    def connect_settled_cluster(self, *node_ids, algorithm=Algorithm.FFSPLIT, tie_breaker=LOWEST):
        """Like `connect_cluster`, but wait until every vote has taken effect.

        Each node has also reported quorum, and has just sent an echo.
        """
        clients = self.connect_cluster(*node_ids, algorithm=algorithm, tie_breaker=tie_breaker)
        for client in clients:
            client.quorum(*node_ids)
        self.pass_time(12.0, *clients)
        for client in clients:
            client.echo()
            client.drain()
        return clients

    def enqueue(self, event):
        """Queue an input until the effects of the current one have been applied."""
        self._pending_inputs.append(event)

    def step(self, event):
        """Feed an input to the state machine, followed by all inputs that its effects cause."""
        self.apply_effects(self.state_machine.step(event, self.now))
        while self._pending_inputs:
            self.apply_effects(self.state_machine.step(self._pending_inputs.pop(0), self.now))

    def apply_effects(self, effects):
        for effect in effects:
            match effect:
                case Send(connection, data):
                    self.clients[connection].receive(data)
                case StartHandshake(connection, _):
                    self.clients[connection].is_tls_started = True
                case Close(connection, reason):
                    self.clients[connection].closed = format_plain_reason(reason)
                case Persist(ticket, cluster, record):
                    self.persists.append(effect)
                    if not self.is_disk_blocked:
                        self.ledger[cluster] = record
                        self.enqueue(Persisted((ticket,)))
                case CheckTcpAck(connection):
                    self.enqueue(TcpAckChecked(connection, self.clients[connection].acks_tcp))
                case EmitEvent():
                    self.events.append(effect)

    def complete_writes(self, *persists, problem=""):
        """Finish blocked writes. They fail if `problem` is not empty."""
        if not problem:
            self.ledger.update({persist.cluster: persist.record for persist in persists})
        self.step(Persisted(tuple(persist.ticket for persist in persists), problem))

    def pass_time(self, seconds, *echoing):
        """Advance the clock, and fire each timer at its deadline.

        Each client in `echoing` sends an echo now, and then every `ECHO_INTERVAL_S`.
        """
        while echoing and seconds > ECHO_INTERVAL_S:
            self.pass_time(ECHO_INTERVAL_S, *echoing)
            seconds -= ECHO_INTERVAL_S
        for client in echoing:
            client.echo()
        end = self.now + seconds
        steps_at_same_time = 0
        while (deadline := self.state_machine.deadline()) is not None and deadline <= end:
            steps_at_same_time = steps_at_same_time + 1 if deadline <= self.now else 0
            assert steps_at_same_time < 1_000, "the state machine's deadline does not advance"
            self.now = max(self.now, deadline)
            self.step(TimerExpired())
        self.now = end

    def snapshot(self, cluster=b"c"):
        snapshot = self.state_machine.snapshot(
            ClusterName(cluster), self.now, format_reason=format_plain_reason
        )
        assert snapshot is not None
        return snapshot

    def holders(self, cluster=b"c"):
        return [holder.node for holder in self.snapshot(cluster).holders]

    def remaining_wait_s(self, cluster=b"c"):
        """Return how much longer a decided vote may be held back.

        Return None if no vote is held back, or if the wait has no deadline.
        """
        return self.snapshot(cluster).waiting_s

    def event_reasons(self, kind):
        """Return the reasons of all events of this kind, as text."""
        return [format_plain_reason(event.why) for event in self.events if event.kind is kind]

    def votes(self, cluster=b"c"):
        """Return the effective vote of each connected node, by node ID."""
        snapshot = self.state_machine.snapshot(ClusterName(cluster), self.now)
        if snapshot is None:
            return {}
        return {node.node: self.clients[node.connection].effective_vote for node in snapshot.nodes}


def make_connected_pair(settings=STOCK_SETTINGS, algorithm=Algorithm.FFSPLIT):
    """Return a world and the clients of two nodes that have just been granted the vote."""
    world = VotingWorld(settings)
    return world, *world.connect_cluster(1, 2, algorithm=algorithm)


def make_settled_pair(settings=SAFE_SETTINGS, algorithm=Algorithm.FFSPLIT):
    """Return a world and the clients of two nodes that have had the vote for a while."""
    world = VotingWorld(settings)
    return world, *world.connect_settled_cluster(1, 2, algorithm=algorithm)


def make_split_pair(settings=SAFE_SETTINGS, algorithm=Algorithm.FFSPLIT):
    """Return a world and the clients of two holders that have just reported separate rings.

    Node 2 has lost, but holds back its replies.
    """
    world, node1, node2 = make_settled_pair(settings, algorithm)
    node2.auto_reply = False
    node2.membership(ring(2, 14), 2)
    node1.membership(ring(1, 14), 1)
    return world, node1, node2


def with_limits(settings=STOCK_SETTINGS, **limits):
    """Return a copy of the settings with these limits changed."""
    return replace(settings, limits=replace(settings.limits, **limits))  # type: ignore[arg-type]
