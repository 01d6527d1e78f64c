"""Property tests that no input makes a node's session crash or send after it has closed."""

from __future__ import annotations

import struct

from hypothesis import given
from hypothesis import strategies as st

from thirdvote.core.protocol.client_rules import DisconnectAction, SessionState
from thirdvote.core.protocol.client_session import (
    ClientSession,
    Close,
    CorosyncState,
    NodeIdentity,
    Output,
    Send,
)
from thirdvote.core.protocol.codec import HEADER, encode
from thirdvote.core.protocol.messages import InitReply, MessageType, OptionType, PreinitReply
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Heuristics,
    NodeId,
    NodeInfo,
    RingId,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
    Vote,
)

RING = RingId(NodeId(1), 9)
NODES = (NodeInfo(NodeId(1)), NodeInfo(NodeId(2)))

PREINIT_REPLY = PreinitReply(
    sequence_number=1, tls_supported=TlsSupport.UNSUPPORTED, client_certificate_required=True
)
INIT_REPLY = InitReply(
    error_code=0,
    supported_messages=tuple(range(18)),
    supported_options=tuple(range(24)),
    sequence_number=2,
    maximum_request_size=32_768,
    maximum_reply_size=32_768,
    supported_algorithms=(0, 1, 2, 3),
)
HANDSHAKE_REPLIES = (encode(PREINIT_REPLY), encode(INIT_REPLY))

UNKNOWN_OPTION = 99
UNKNOWN_MESSAGE = 18
ENCODED_RING = struct.pack(">IQ", RING.node_id, RING.sequence)


def pack_option(option_type, value):
    return struct.pack(">HH", option_type, len(value)) + value


def pack_message(message_type, body):
    return HEADER.pack(message_type, len(body)) + body


# Random bytes are rarely valid, so add likely sequence numbers, enum values and the node's ring.
likely_values = st.sampled_from([b"\0\0\0\1", b"\0\0\0\2", b"\1", b"\2", ENCODED_RING])
option_types = st.sampled_from([*map(int, OptionType), UNKNOWN_OPTION])
options = st.builds(pack_option, option_types, st.binary(max_size=14) | likely_values)
bodies = st.lists(options, max_size=6).map(b"".join)
message_types = st.sampled_from([*map(int, MessageType), UNKNOWN_MESSAGE])
messages = st.builds(pack_message, message_types, bodies)
reply_counts = st.integers(0, len(HANDSHAKE_REPLIES))
chunks = st.lists(st.one_of(messages, st.binary(max_size=40)), max_size=12)

algorithms = st.sampled_from(list(Algorithm))


def make_session(algorithm, reply_count):
    """Return a session that has received the first `reply_count` handshake replies."""
    identity = NodeIdentity(
        ClusterName(b"c"), NodeId(1), algorithm, TieBreaker(TieBreakerMode.LOWEST)
    )
    corosync = CorosyncState(RING, config=NODES, members=NODES, quorum=NODES, quorate=True)
    session = ClientSession(identity, corosync, connecting_since=0.0)
    session.start()
    for reply in HANDSHAKE_REPLIES[:reply_count]:
        session.receive(reply, 0.0)
    session.send_initial_state()
    return session


def trigger_all_events(session, now):
    """Trigger every local event and return the outputs."""
    return [
        *session.on_membership_changed(RING, NODES, Heuristics.PASS),
        *session.on_config_changed(NODES, 2),
        *session.on_quorum_changed(NODES, True),
        *session.on_heuristics_changed(Heuristics.FAIL),
        *session.send_echo(now),
        *session.on_timer(now),
        *session.send_initial_state(),
        *session.on_handshake_completed(),
    ]


@given(algorithms, reply_counts, chunks)
def test_arbitrary_bytes_close_at_most_once(algorithm, reply_count, data):
    session = make_session(algorithm, reply_count)

    outputs: list[Output] = []
    for now, chunk in enumerate(data):
        outputs += session.receive(chunk, float(now))

    closes = [output for output in outputs if isinstance(output, Close)]
    assert len(closes) == (1 if session.state is SessionState.CLOSED else 0)
    if closes:
        assert outputs[-1] is closes[0]
        assert session.deadline() is None
        assert trigger_all_events(session, 1e6) == []
        if algorithm is Algorithm.LMS:
            assert closes[0].action is DisconnectAction.RECONNECT


@given(reply_counts, chunks)
def test_vote_counts_only_for_reported_ring(reply_count, data):
    session = make_session(Algorithm.FFSPLIT, reply_count)
    for chunk in data:
        previous_vote = session.vote

        outputs = session.receive(chunk, 0.0)

        counted_votes = [output for output in outputs if getattr(output, "counts", False)]
        assert all(vote.ring_id == RING for vote in counted_votes)
        if not counted_votes:
            assert session.vote is previous_vote


@given(reply_counts, messages)
def test_every_reply_is_complete_message(reply_count, data):
    session = make_session(Algorithm.FFSPLIT, reply_count)

    for output in session.receive(data, 0.0):
        if isinstance(output, Send):
            _, length = HEADER.unpack_from(output.data)
            assert len(output.data) == HEADER.size + length


@given(messages)
def test_only_ack_from_arbitrator_grants_vote(data):
    session = make_session(Algorithm.FFSPLIT, len(HANDSHAKE_REPLIES))
    trigger_all_events(session, 100.0)

    session.receive(data, 0.0)

    if session.vote is Vote.ACK:
        assert pack_option(OptionType.VOTE, bytes([Vote.ACK])) in data
