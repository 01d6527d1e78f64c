"""Fuzz message framing and decoding."""

from __future__ import annotations

from random import Random
from zlib import crc32

from tests.golden.vectors.reader import exchanges, message_vectors
from tests.stress.fuzz.engine import Target
from tests.stress.fuzz.mutate import chunks, mutate
from thirdvote.core.protocol.codec import HEADER, Frame, FrameReader, SkippedFrame, decode, encode
from thirdvote.core.protocol.errors import DecodeError

MAXIMUM_SIZE = 32_768


def seeds():
    """Return the golden messages, and the client side of each captured exchange."""
    conversations = [b"".join(step.client for step in exchange.steps) for exchange in exchanges()]
    return [vector.data for vector in message_vectors()] + conversations


def mutator(rng, data, others):
    """Append up to four other inputs, then mutate the result."""
    appended = rng.choices(others, k=rng.choice((0, 0, 1, 4)))
    return mutate(rng, b"".join((data, *appended)), others)


def run(data):
    """Check that framing does not depend on chunking, and that decoded messages round-trip."""
    frames = _read_frames([data])
    assert _read_frames(chunks(Random(crc32(data)), data)) == frames, "chunks make a difference"
    for frame in frames:
        if isinstance(frame, Frame):
            _check_round_trip(frame)


def _read_frames(parts):
    reader = FrameReader(MAXIMUM_SIZE)
    frames: list[Frame | SkippedFrame] = []
    for chunk in parts:
        reader.feed(chunk)
        frames.extend(iter(reader.next_frame, None))
    assert len(reader.drain()) < MAXIMUM_SIZE, "the reader keeps more than one message"
    return frames


def _check_round_trip(frame):
    """Assert that a decodable message survives being encoded and decoded again."""
    try:
        message = decode(frame.type, frame.body)
    except DecodeError:
        return
    encoded = encode(message)
    message_type, length = HEADER.unpack_from(encoded)
    assert (message_type, length) == (frame.type, len(encoded) - HEADER.size)
    if length:
        assert decode(frame.type, encoded[HEADER.size :]) == message, (
            "written and read again it is another message"
        )


TARGET = Target(run, seeds, mutator)
