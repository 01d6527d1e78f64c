"""Property tests for `FrameReader`."""

from __future__ import annotations

from copy import deepcopy
from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from thirdvote.core.protocol.codec import HEADER, Frame, FrameReader, SkippedFrame
from thirdvote.core.protocol.errors import ReplyCode
from thirdvote.core.protocol.messages import MessageType

MAX_FRAME_BYTES = 64
LAST_MESSAGE_TYPE = 17

# Pairs of a type number and a body. Some types are unknown, and some bodies are too long.
wire_messages = st.tuples(st.integers(0, 20), st.binary(max_size=MAX_FRAME_BYTES + 10))


def to_bytes(message):
    type_number, body = message
    return HEADER.pack(type_number, len(body)) + body


def expected_frame(message):
    type_number, body = message
    if type_number > LAST_MESSAGE_TYPE:
        return SkippedFrame(ReplyCode.UNSUPPORTED_MESSAGE)
    if len(to_bytes(message)) > MAX_FRAME_BYTES:
        return SkippedFrame(ReplyCode.MESSAGE_TOO_LONG)
    return Frame(MessageType(type_number), body)


@st.composite
def chunked_streams(draw):
    """Draw (complete messages, the bytes of a partial one, both as arbitrary chunks)."""
    sent = draw(st.lists(wire_messages, max_size=6))
    unfinished = to_bytes(draw(wire_messages))
    partial = unfinished[: draw(st.integers(0, len(unfinished) - 1))]
    stream = b"".join(map(to_bytes, sent)) + partial
    cuts = sorted(draw(st.lists(st.integers(0, len(stream)), max_size=12)))
    return sent, partial, [stream[start:end] for start, end in pairwise([0, *cuts, len(stream)])]


def read_frames(reader):
    return list(iter(reader.next_frame, None))


def buffered_size(reader):
    """Return how many bytes the reader holds, without consuming them."""
    return len(deepcopy(reader).drain())


@given(chunked_streams())
def test_chunking_is_irrelevant_and_buffer_is_bounded(case):
    sent, _, chunks = case
    reader = FrameReader(MAX_FRAME_BYTES)
    frames: list[Frame | SkippedFrame] = []

    for chunk in chunks:
        reader.feed(chunk)
        assert buffered_size(reader) < MAX_FRAME_BYTES + len(chunk)
        frames += read_frames(reader)
        assert buffered_size(reader) < MAX_FRAME_BYTES

    assert frames == [expected_frame(message) for message in sent]


@given(chunked_streams(), st.integers(0, 8))
def test_drain_returns_exactly_the_unread_bytes(case, read_count):
    """STARTTLS relies on this: it stops after some messages and needs all that follows."""
    sent, partial, _ = case
    readable = [message for message in sent if isinstance(expected_frame(message), Frame)]
    stream = b"".join(map(to_bytes, readable))
    reader = FrameReader(MAX_FRAME_BYTES)
    reader.feed(stream + partial)

    for message in readable[:read_count]:
        assert reader.next_frame() == expected_frame(message)
    unread = reader.drain()

    assert unread == b"".join(map(to_bytes, readable[read_count:])) + partial
    assert reader.next_frame() is None


@given(st.binary(max_size=300), st.integers(HEADER.size, 100))
def test_arbitrary_bytes_respect_size_limit(data, maximum):
    reader = FrameReader(maximum)
    reader.feed(data)

    for frame in read_frames(reader):
        assert isinstance(frame, SkippedFrame) or HEADER.size + len(frame.body) <= maximum
    assert len(reader.drain()) < maximum
