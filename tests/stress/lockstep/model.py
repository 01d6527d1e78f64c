"""Base class of the corosync-qnetd models, in which each known defect can be switched off.

A model serves one cluster and implements the `Server` protocol. It is deliberately naive: it
follows the protocol reference step by step, with plain loops. With all defects on, it must match
the stock server byte for byte. That shows that the listed defects are the only differences between
the stock server and thirdvote.

    S5   A second INIT is rejected, but its ring ID is stored and keep-active-partition is reset.
    S21  Duplicate IDs in a node list are counted more than once (ffsplit, 2nodelms).

The algorithms and their defects are in `model_ffsplit` and `model_stock_lms`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import defaultdict
from dataclasses import dataclass
from typing import ClassVar

from tests.stress.lockstep.servers import pop_messages
from thirdvote.core.protocol.codec import decode, encode
from thirdvote.core.protocol.errors import ReplyCode
from thirdvote.core.protocol.messages import (
    AskForVote,
    AskForVoteReply,
    HeuristicsChange,
    HeuristicsChangeReply,
    Init,
    InitReply,
    MessageType,
    NodeList,
    NodeListReply,
    Preinit,
    PreinitReply,
    ServerError,
    SetOption,
    SetOptionReply,
    VoteInfo,
    VoteInfoReply,
)
from thirdvote.types import (
    Algorithm,
    Heuristics,
    NodeListType,
    RingId,
    TieBreakerMode,
    TlsSupport,
    Vote,
)

HEARTBEAT_MS_RANGE = range(4, 120_001)


class StockCrashError(Exception):
    """The stock server would crash at this point."""


class RejectedError(Exception):
    """The algorithm rejects a request with an error code."""

    def __init__(self, code):
        super().__init__(code.name)
        self.code = code


@dataclass(eq=False)
class Client:
    """The server's state for one connection."""

    slot: int
    joined: bool = False
    node_id: int = 0
    ring: RingId | None = None
    config: list[int] | None = None
    membership: list[int] | None = None
    heuristics: Heuristics = Heuristics.UNDEFINED
    # The heuristics result before the current message.
    heuristics_before: Heuristics = Heuristics.UNDEFINED
    keep_active: bool = False
    # The sequence number of the last VOTE_INFO.
    vote_info_number: int = 0
    pending: Vote | None = None
    pending_is_sent: bool = False
    # The last decision of lms or 2nodelms, or None for a newcomer.
    result: Vote | None = None


class Model(ABC):
    """Message handling that all algorithms share. Subclasses decide the votes."""

    algorithm: ClassVar[Algorithm]

    def __init__(self, tie_breaker, defects):
        self.tie_breaker = tie_breaker
        self.defects = frozenset(defects)
        self.clients: dict[int, Client] = {}
        self._outbox: dict[int, list[bytes]] = defaultdict(list)

    def connect(self, slot):
        self.clients[slot] = Client(slot)

    def send(self, slot, data):
        (message,) = pop_messages(bytearray(data))
        message_type = MessageType(int.from_bytes(message[:2], "big"))
        self._receive(self.clients[slot], decode(message_type, message[6:]))

    def close(self, slot):
        client = self.clients[slot]
        if client.joined:
            self.on_disconnect(client)
        del self.clients[slot]

    def settle(self, wait_s=0.0):
        """Do nothing: a model replies synchronously, and by default has no timers."""
        assert wait_s >= 0

    def drain(self):
        received = self._outbox
        self._outbox = defaultdict(list)
        return dict(received)

    @property
    def nodes(self):
        return sorted(
            (client for client in self.clients.values() if client.joined),
            key=lambda client: client.node_id,
        )

    def node_ids(self, message):
        ids = [int(entry.node_id) for entry in message.nodes]
        return ids if "S21" in self.defects else list(dict.fromkeys(ids))

    def emit(self, client, message):
        self._outbox[client.slot].append(encode(message))

    def send_vote_info(self, client, vote):
        client.vote_info_number += 1
        self.emit(client, VoteInfo(client.vote_info_number, vote, client.ring))

    @abstractmethod
    def on_disconnect(self, client):
        """Handle a disconnect. The client is still in `nodes`."""

    @abstractmethod
    def on_config(self, client, ids, *, initial):
        """Store a configuration list and return the vote, or raise `RejectedError` first."""

    @abstractmethod
    def on_membership(self, client, ids, ring, heuristics):
        """Store a membership list and return the vote, or raise `RejectedError` first."""

    @abstractmethod
    def on_quorum(self, client):
        """Return the vote in reply to a quorum list."""

    @abstractmethod
    def on_heuristics(self, client, heuristics):
        """Store a heuristics result and return the vote."""

    @abstractmethod
    def on_ask_for_vote(self, client):
        """Return the vote in reply to ASK_FOR_VOTE."""

    @abstractmethod
    def on_vote_info_reply(self, client, number):
        """Handle the reply to the VOTE_INFO with this sequence number."""

    def _receive(self, client, message):
        match message:
            case Preinit():
                self.emit(
                    client, PreinitReply(message.sequence_number, TlsSupport.UNSUPPORTED, True)
                )
            case Init():
                self._init(client, message)
            case _ if not client.joined:
                self.emit(client, ServerError(message.sequence_number, ReplyCode.INIT_REQUIRED))
            case SetOption(number, heartbeat_ms, keep_active):
                if heartbeat_ms is not None and heartbeat_ms not in HEARTBEAT_MS_RANGE:
                    self.emit(client, ServerError(number, ReplyCode.INVALID_HEARTBEAT))
                    return
                client.keep_active = client.keep_active if keep_active is None else keep_active
                self.emit(client, SetOptionReply(number, heartbeat_ms, keep_active))
            case VoteInfoReply(int(number)):
                self.on_vote_info_reply(client, number)
            case NodeList() | HeuristicsChange() | AskForVote():
                try:
                    self._serve(client, message)
                except RejectedError as error:
                    self.emit(client, ServerError(message.sequence_number, error.code))
            case _:
                raise AssertionError(f"no story has {message}")

    def _init(self, client, init):
        assert init.node_id is not None
        code = self._admission(init)
        if code is ReplyCode.NO_ERROR:
            client.joined = True
            client.node_id = int(init.node_id)
            client.ring = init.ring_id
        elif client.joined and "S5" in self.defects:
            client.ring = init.ring_id
            client.keep_active = False
        # All message types and all option types.
        supported = tuple(range(18)), tuple(range(24))
        self.emit(
            client,
            InitReply(int(code), *supported, init.sequence_number, 32_768, 32_768, (0, 1, 2, 3)),
        )

    def _admission(self, init):
        for node in self.nodes:
            if init.tie_breaker != self.tie_breaker:
                return ReplyCode.TIE_BREAKER_DIFFERS
            if init.algorithm != self.algorithm:
                return ReplyCode.ALGORITHM_DIFFERS
            if init.node_id == node.node_id:
                return ReplyCode.DUPLICATE_NODE_ID
        return ReplyCode.NO_ERROR

    def _serve(self, client, message):
        number = message.sequence_number
        match message:
            case NodeList():
                vote = self._node_list(client, message)
                self.emit(client, NodeListReply(number, message.list_type, client.ring, vote))
            case HeuristicsChange():
                assert message.heuristics is not None
                vote = self.on_heuristics(client, message.heuristics)
                self.emit(
                    client, HeuristicsChangeReply(number, vote, client.ring, message.heuristics)
                )
            case AskForVote():
                vote = self.on_ask_for_vote(client)
                self.emit(client, AskForVoteReply(number, vote, client.ring))

    def _node_list(self, client, message):
        ids = self.node_ids(message)
        match message.list_type:
            case NodeListType.MEMBERSHIP:
                assert message.ring_id is not None
                return self.on_membership(
                    client, ids, message.ring_id, message.heuristics or Heuristics.UNDEFINED
                )
            case NodeListType.QUORUM:
                return self.on_quorum(client)
            case _:
                return self.on_config(
                    client, ids, initial=message.list_type is NodeListType.INITIAL_CONFIG
                )

    def tie_breaker_node(self, ids):
        match self.tie_breaker.mode:
            case TieBreakerMode.LOWEST:
                return min(ids)
            case TieBreakerMode.HIGHEST:
                return max(ids)
            case TieBreakerMode.NODE_ID:
                return int(self.tie_breaker.node_id)
