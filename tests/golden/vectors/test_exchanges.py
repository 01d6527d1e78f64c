"""Tests that replay recorded conversations between one client and corosync-qnetd.

Our replies must be the same bytes as the stock server's, except for those in `DIFFERENCES`.
Labels such as S23 refer to docs/differences.md.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

import pytest

from tests.golden.vectors.reader import exchanges
from thirdvote.core.protocol.codec import decode, encode
from thirdvote.core.protocol.errors import ReplyCode
from thirdvote.core.protocol.messages import Init, InitReply, MessageType, Preinit, ServerError
from thirdvote.core.settings import Settings
from thirdvote.core.voting.interface import Close, Connected, Received, Send
from thirdvote.core.voting.state_machine import VotingStateMachine
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Handover,
    NodeId,
    RingId,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
)

NOW = 1_000.0
HEADER_BYTES = 6
SETTINGS = Settings(handover=Handover.STOCK, tls=TlsSupport.UNSUPPORTED, test_algorithm=True)
EXCHANGES = {exchange.name: exchange for exchange in exchanges()}


@dataclass(frozen=True)
class Difference:
    """How we deliberately deviate from the stock server in the last step of an exchange."""

    replies: tuple[bytes, ...]
    closes: bool
    reason: str


DIFFERENCES = {
    "unknown type with empty body: error code 0": Difference(
        (encode(ServerError(error_code=ReplyCode.UNSUPPORTED_MESSAGE)),),
        closes=False,
        reason=(
            "S23: the stock server reports an unsupported message as error 0, which is no error, "
            "when the message has no body"
        ),
    ),
    "starttls when server TLS is off: connection closed": Difference(
        (encode(ServerError(2, ReplyCode.UNEXPECTED_MESSAGE)),),
        closes=True,
        reason=("S29: the stock server closes silently, so a node cannot log the reason"),
    ),
}


class Conversation:
    """One in-memory connection to a voting state machine."""

    def __init__(self, state_machine, connection):
        self.state_machine = state_machine
        self.connection = connection
        self.closed = False
        state_machine.step(Connected(connection, "192.0.2.1:40122"), NOW)

    def send(self, data):
        """Send bytes, and return the replies."""
        effects = self.state_machine.step(Received(self.connection, data), NOW)
        self.closed |= any(isinstance(effect, Close) for effect in effects)
        return tuple(effect.data for effect in effects if isinstance(effect, Send))


def start_conversation(exchange, settings=SETTINGS):
    """Connect to a state machine in the state in which the exchange was recorded.

    Exchanges for the cluster "dup" are those of a second node, so the first node is connected.
    """
    state_machine = VotingStateMachine(settings)
    preinit = encode(Preinit(1, ClusterName(b"dup")))
    if exchange.steps[0].client == preinit:
        init = Init(
            sequence_number=2,
            node_id=NodeId(1),
            algorithm=Algorithm.FFSPLIT,
            heartbeat_ms=8_000,
            tie_breaker=TieBreaker(TieBreakerMode.LOWEST),
            ring_id=RingId(NodeId(1), 1),
        )
        first_node = Conversation(state_machine, connection=1)
        first_node.send(preinit)
        first_node.send(encode(init))
    return Conversation(state_machine, connection=2)


@pytest.mark.parametrize("name", sorted(EXCHANGES.keys() - DIFFERENCES.keys()))
def test_replies_match_stock_server(name):
    exchange = EXCHANGES[name]
    conversation = start_conversation(exchange)
    for number, step in enumerate(exchange.steps, start=1):
        assert conversation.send(step.client) == step.server, f"step {number}"
    assert conversation.closed == exchange.server_closed


@pytest.mark.parametrize("name", sorted(DIFFERENCES))
@pytest.mark.differs("S23")
def test_stock_defect_is_not_reproduced(name):
    exchange = EXCHANGES[name]
    difference = DIFFERENCES[name]
    conversation = start_conversation(exchange)
    *earlier_steps, last = exchange.steps
    for step in earlier_steps:
        assert conversation.send(step.client) == step.server
    assert difference.replies != last.server, "this entry of DIFFERENCES is obsolete"
    assert conversation.send(last.client) == difference.replies, difference.reason
    assert conversation.closed == difference.closes


@pytest.mark.differs("S27")
def test_test_algorithm_is_rejected_unless_enabled():
    """S27: the stock server lets any client choose `test`, which always grants the vote."""
    exchange = EXCHANGES["test algorithm: everything"]
    conversation = start_conversation(exchange, replace(SETTINGS, test_algorithm=False))
    preinit, init, *_ = exchange.steps
    assert conversation.send(preinit.client) == preinit.server

    (reply,) = conversation.send(init.client)

    message = decode(MessageType.INIT_REPLY, reply[HEADER_BYTES:])
    assert isinstance(message, InitReply)
    assert message.error_code == ReplyCode.UNSUPPORTED_ALGORITHM


@pytest.mark.parametrize("name", sorted(EXCHANGES.keys() - DIFFERENCES.keys()))
def test_fragmented_requests_get_same_replies(name):
    exchange = EXCHANGES[name]
    conversation = start_conversation(exchange)
    for step in exchange.steps:
        chunks = [step.client[start : start + 7] for start in range(0, len(step.client), 7)]
        replies = tuple(reply for chunk in chunks for reply in conversation.send(chunk))
        assert replies == step.server


def test_every_exchange_is_replayed():
    assert len(EXCHANGES) == 109
    assert DIFFERENCES.keys() < EXCHANGES.keys()
