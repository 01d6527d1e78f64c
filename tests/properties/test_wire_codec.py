"""Property tests for encoding and decoding messages."""

from __future__ import annotations

from typing import Any

from hypothesis import example, given
from hypothesis import strategies as st

from thirdvote.core.protocol.codec import HEADER, MESSAGE_SCHEMAS, decode, encode
from thirdvote.core.protocol.errors import DecodeError
from thirdvote.core.protocol.messages import EchoReply, EchoRequest, MessageType
from thirdvote.types import (
    Heuristics,
    Lease,
    NodeId,
    NodeInfo,
    NodeListType,
    NodeState,
    RingId,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
    Vote,
)


def unsigned(bits):
    return st.integers(0, 2**bits - 1)


positive = st.integers(1, 2**32 - 1)
uint16_lists = st.lists(unsigned(16), max_size=40).map(tuple)
ring_ids = st.builds(RingId, unsigned(32).map(NodeId), unsigned(64))
tie_breakers = st.sampled_from(
    [TieBreaker(TieBreakerMode.LOWEST), TieBreaker(TieBreakerMode.HIGHEST)]
) | st.builds(TieBreaker, st.just(TieBreakerMode.NODE_ID), unsigned(32).map(NodeId))
node_infos = st.builds(
    NodeInfo,
    positive.map(NodeId),
    unsigned(32),
    st.none() | st.sampled_from(NodeState),
)

# The strategy for each message field that is encoded as one option.
SINGLE_FIELDS: dict[str, st.SearchStrategy[Any]] = {
    "sequence_number": unsigned(32),
    "cluster_name": st.binary(max_size=300),
    "tls_supported": st.sampled_from(TlsSupport),
    "client_certificate_required": st.booleans(),
    "supported_messages": uint16_lists,
    "supported_options": uint16_lists,
    "supported_algorithms": uint16_lists,
    "error_code": unsigned(16),
    "maximum_request_size": unsigned(32),
    "maximum_reply_size": unsigned(32),
    "node_id": unsigned(32),
    "algorithm": unsigned(16),
    "heartbeat_ms": unsigned(32),
    "ring_id": ring_ids,
    "config_version": unsigned(64),
    "list_type": st.sampled_from(NodeListType),
    "vote": st.sampled_from(Vote),
    "quorate": st.booleans(),
    "tie_breaker": tie_breakers,
    "heuristics": st.sampled_from((Heuristics.PASS, Heuristics.FAIL)),
    "keep_active_partition": st.booleans(),
    "token_ms": unsigned(32),
    "lone_lease_ms": unsigned(32),
    "lease": st.builds(Lease, lease_ms=positive, timeout_ms=positive, sync_timeout_ms=positive),
}


texts = st.text(st.characters(codec="utf-8"), max_size=80)
# The strategy for one item of each field that is encoded as an option per item.
REPEATED_FIELDS = {
    "nodes": node_infos,
    "names": st.tuples(unsigned(32), texts),
    "arbitrators": texts,
}


# Echoes have an opaque body instead of fields.
MESSAGE_CLASSES = [
    schema.message_class
    for schema in MESSAGE_SCHEMAS.values()
    if schema.message_class not in (EchoRequest, EchoReply)
]


def encode_body(message):
    return encode(message)[HEADER.size :]


@st.composite
def messages(draw):
    """Draw a message with at least one option. An empty one can be encoded but not decoded."""
    message_class = draw(st.sampled_from(MESSAGE_CLASSES))
    names = [name for _, name in MESSAGE_SCHEMAS[message_class.type].fields]
    fields = {
        name: draw(st.none() | SINGLE_FIELDS[name]) for name in names if name not in REPEATED_FIELDS
    }
    for name in names:
        if name in REPEATED_FIELDS:
            fields[name] = tuple(draw(st.lists(REPEATED_FIELDS[name], max_size=20)))
    if all(value is None or value == () for value in fields.values()):
        fields["sequence_number"] = draw(SINGLE_FIELDS["sequence_number"])
    return message_class(**fields)


@given(messages())
def test_round_trip(message):
    data = encode(message)

    type_number, length = HEADER.unpack_from(data)
    body = data[HEADER.size :]
    assert type_number == message.type
    assert length == len(body)
    assert decode(message.type, body) == message


@given(messages())
def test_echo_returns_any_body_unchanged(message):
    body = encode_body(message)

    request = decode(MessageType.ECHO_REQUEST, body)

    assert isinstance(request, EchoRequest)
    assert request == EchoRequest(body, message.sequence_number)
    assert encode_body(EchoReply(request.body)) == body


def option_bytes(number, value):
    return number.to_bytes(2, "big") + len(value).to_bytes(2, "big") + value


SEQUENCE_NUMBER_OPTION = 0

runs_of_options = st.lists(
    st.tuples(st.integers(0, 26), st.binary(max_size=14)).map(lambda option: option_bytes(*option)),
    max_size=8,
).map(b"".join)


@given(st.sampled_from(MessageType), st.binary(max_size=200) | runs_of_options)
@example(MessageType.NODE_LIST, b"\0\x11\0\x04\0\x11\0\0")  # A NODE_INFO inside a NODE_INFO.
def test_any_body_decodes_or_raises_decode_error(message_type, body):
    result = try_decode(message_type, body)

    if isinstance(result, DecodeError):
        assert str(result)
        if result.sequence_number is not None:
            value = result.sequence_number.to_bytes(4, "big")
            assert option_bytes(SEQUENCE_NUMBER_OPTION, value) in body
    else:
        assert result.type is message_type


def try_decode(message_type, body):
    """Return the decoded message, or the error that decoding raised."""
    try:
        return decode(message_type, body)
    except DecodeError as error:
        return error


@given(messages(), st.data())
def test_truncated_body_fails_or_decodes_as_prefix(message, data):
    body = encode_body(message)
    prefix = body[: data.draw(st.integers(0, len(body) - 1))]

    try:
        shorter = decode(message.type, prefix)
    except DecodeError:
        return

    assert len(encode_body(shorter)) == len(prefix)
    assert body.startswith(prefix)
