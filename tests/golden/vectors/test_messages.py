"""Tests that each recorded stock message decodes correctly and re-encodes to the same bytes."""

from __future__ import annotations

from dataclasses import fields

import pytest

from tests.golden.vectors.reader import message_vectors
from thirdvote.core.protocol.codec import Frame, FrameReader, decode, encode
from thirdvote.core.protocol.errors import DecodeError
from thirdvote.core.protocol.messages import EchoReply, EchoRequest, MessageType, StartTls
from thirdvote.types import (
    Heuristics,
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

HEADER_BYTES = 6
VECTORS = message_vectors()

# A message without any option can be encoded, but every receiver must reject it.
UNDECODABLE = {"starttls_no_seq_empty_body"}

FIELD_BY_OPTION = {
    "MSG_SEQ_NUMBER": "sequence_number",
    "CLUSTER_NAME": "cluster_name",
    "TLS_SUPPORTED": "tls_supported",
    "TLS_CLIENT_CERT_REQUIRED": "client_certificate_required",
    "SUPPORTED_MESSAGES": "supported_messages",
    "SUPPORTED_OPTIONS": "supported_options",
    "REPLY_ERROR_CODE": "error_code",
    "SERVER_MAXIMUM_REQUEST_SIZE": "maximum_request_size",
    "SERVER_MAXIMUM_REPLY_SIZE": "maximum_reply_size",
    "NODE_ID": "node_id",
    "SUPPORTED_DECISION_ALGORITHMS": "supported_algorithms",
    "DECISION_ALGORITHM": "algorithm",
    "HEARTBEAT_INTERVAL": "heartbeat_ms",
    "RING_ID": "ring_id",
    "CONFIG_VERSION": "config_version",
    "NODE_LIST_TYPE": "list_type",
    "VOTE": "vote",
    "QUORATE": "quorate",
    "TIE_BREAKER": "tie_breaker",
    "HEURISTICS": "heuristics",
    "KEEP_ACTIVE_PARTITION_TIE_BREAKER": "keep_active_partition",
}


def parse_option(option, value):
    """Convert the JSON value of an option to the value that the decoder should produce."""
    match option:
        case "CLUSTER_NAME":
            return value.encode()
        case "TLS_SUPPORTED":
            return TlsSupport(value)
        case "TLS_CLIENT_CERT_REQUIRED" | "QUORATE" | "KEEP_ACTIVE_PARTITION_TIE_BREAKER":
            return bool(value)
        case "SUPPORTED_MESSAGES" | "SUPPORTED_OPTIONS" | "SUPPORTED_DECISION_ALGORITHMS":
            return tuple(value)
        case "RING_ID":
            return RingId(NodeId(value["node_id"]), value["seq"])
        case "NODE_LIST_TYPE":
            return NodeListType(value)
        case "VOTE":
            return Vote[value]
        case "TIE_BREAKER":
            return TieBreaker(TieBreakerMode(value["mode"]), NodeId(value["node_id"]))
        case "HEURISTICS":
            return Heuristics(value)
        case _:
            return int(value)


def parse_node_info(entry):
    values = dict(entry)
    state = values.get("NODE_STATE")
    return NodeInfo(
        NodeId(values["NODE_ID"]),
        values.get("DATA_CENTER_ID", 0),
        None if state is None else NodeState(state),
    )


def expected_fields(options):
    expected: dict[str, object] = {
        FIELD_BY_OPTION[name]: parse_option(name, value)
        for name, value in options
        if name != "NODE_INFO"
    }
    nodes = tuple(parse_node_info(value) for name, value in options if name == "NODE_INFO")
    return expected | ({"nodes": nodes} if nodes else {})


def read_single_frame(data):
    reader = FrameReader(32_768)
    reader.feed(data)
    frame = reader.next_frame()
    assert isinstance(frame, Frame)
    assert reader.next_frame() is None
    return frame


DECODABLE = [vector for vector in VECTORS if vector.name not in UNDECODABLE]


@pytest.mark.parametrize("vector", DECODABLE, ids=lambda vector: vector.name)
def test_message_round_trip(vector):
    frame = read_single_frame(vector.data)

    message = decode(frame.type, frame.body)

    assert message.type is MessageType[vector.message]
    defaults = {field.name: field.default for field in fields(message)}
    expected = defaults | expected_fields(vector.options)
    if isinstance(message, EchoRequest | EchoReply):
        expected["body"] = vector.data[HEADER_BYTES:]
    actual = {field.name: getattr(message, field.name) for field in fields(message)}
    assert actual == expected
    assert encode(message) == vector.data


def test_empty_starttls_encodes_but_does_not_decode():
    (vector,) = (vector for vector in VECTORS if vector.name in UNDECODABLE)
    assert encode(StartTls()) == vector.data
    with pytest.raises(DecodeError, match="no option at all"):
        decode(MessageType.STARTTLS, read_single_frame(vector.data).body)


def test_vectors_cover_every_message_type():
    assert {vector.message for vector in VECTORS} == {kind.name for kind in MessageType}
    assert len(VECTORS) == 150
