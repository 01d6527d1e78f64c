"""Encode and decode messages, and split a byte stream into frames.

    message := type:u16  length:u32  body[length]       big-endian

The body is a sequence of options (see `options`) in any order. If an option is repeated, the last
value wins, except for `REPEATABLE_OPTIONS`, whose values are collected. Decoding takes linear time.

For example, `AskForVote(sequence_number=7)` is these 14 bytes:

    00 0c   00 00 00 08   00 00      00 04    00 00 00 07
    type    length        option 0   length   value

No message has a codec of its own. Each field of its dataclass is matched with an option by name
(`OPTIONS_BY_FIELD`), and that option converts the value.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any, get_args

from thirdvote.core.protocol.errors import DecodeError, ReplyCode
from thirdvote.core.protocol.messages import (
    EchoReply,
    EchoRequest,
    Message,
    MessageType,
    OptionType,
)
from thirdvote.core.protocol.options import (
    OPTIONS,
    REPEATABLE_OPTIONS,
    iter_options,
    read_option,
    write_option,
)
from thirdvote.types import Heuristics

# The message type and the length of the body, which excludes this header.
HEADER = struct.Struct(">HI")

# The option header of a sequence number. Nearly every echo has just this option, in 8 bytes.
SEQUENCE_ONLY_PREFIX = b"\x00\x00\x00\x04"

# The option that carries each message field. The `body` field of an echo is not an option.
OPTIONS_BY_FIELD = {option.field or option.name.lower(): option for option in OptionType}


@dataclass(frozen=True, slots=True)
class MessageSchema:
    """A message class, and its (option, field name) pairs in wire order."""

    message_class: type[Message]
    fields: tuple[tuple[OptionType, str], ...]


def _build_schema(message_class: type[Message]) -> MessageSchema:
    names = [field.name for field in fields(message_class) if field.name in OPTIONS_BY_FIELD]
    return MessageSchema(message_class, tuple((OPTIONS_BY_FIELD[name], name) for name in names))


MESSAGE_SCHEMAS: Mapping[MessageType, MessageSchema] = {
    message_class.type: _build_schema(message_class) for message_class in get_args(Message)
}


def encode(message: Message) -> bytes:
    """Return the message with its header.

    Fields that are None are omitted. So is `Heuristics.UNDEFINED`, which has no wire value.
    """
    body = message.body if isinstance(message, EchoRequest | EchoReply) else _write_fields(message)
    return HEADER.pack(message.type, len(body)) + body


def decode(message_type: MessageType, body: bytes) -> Message:
    """Parse a message body, without checking that required options are present.

    Raises:
        DecodeError: If the body is malformed. No input causes any other exception.
    """
    is_echo = message_type is MessageType.ECHO_REQUEST or message_type is MessageType.ECHO_REPLY
    # Nearly all traffic is plain echoes, so they bypass the general parser.
    if is_echo and len(body) == 8 and body.startswith(SEQUENCE_ONLY_PREFIX):
        sequence_number = int.from_bytes(body[4:], "big")
        if message_type is MessageType.ECHO_REQUEST:
            return EchoRequest(body, sequence_number)
        return EchoReply(body, sequence_number)

    schema = MESSAGE_SCHEMAS[message_type]
    values = _read_options(body)
    arguments = {name: values[option] for option, name in schema.fields if option in values}
    if is_echo:
        arguments["body"] = body
    return schema.message_class(**arguments)


def _read_options(body: bytes) -> dict[int, Any]:
    values: dict[int, Any] = {}
    repeated: dict[int, list[Any]] = {}
    try:
        for number, raw in iter_options(body):
            if number in REPEATABLE_OPTIONS:
                repeated.setdefault(number, []).append(read_option(number, raw))
            elif number in OPTIONS:
                values[number] = read_option(number, raw)
    except DecodeError as error:
        # The error reply should repeat the sequence number, if we got far enough to read it.
        raise DecodeError(str(error), values.get(OptionType.MSG_SEQ_NUMBER)) from None
    return values | {number: tuple(items) for number, items in repeated.items()}


def _write_fields(message: Message) -> bytes:
    parts: list[bytes] = []
    for option, name in MESSAGE_SCHEMAS[message.type].fields:
        value = getattr(message, name)
        if value is None or value is Heuristics.UNDEFINED:
            continue
        if option in REPEATABLE_OPTIONS:
            parts += [write_option(option, item) for item in value]
        else:
            parts.append(write_option(option, value))
    return b"".join(parts)


_MESSAGE_TYPES = {int(message_type): message_type for message_type in MessageType}


# Every message needs a frame, and a frozen one would take twice as long to create.
@dataclass(slots=True)
class Frame:
    """One message with its undecoded body."""

    type: MessageType
    body: bytes


@dataclass(frozen=True, slots=True)
class SkippedFrame:
    """A message that was discarded unread. `code` is UNSUPPORTED_MESSAGE or MESSAGE_TOO_LONG."""

    code: ReplyCode


class FrameReader:
    """Splits a byte stream into frames, using bounded memory.

    After each `feed`, call `next_frame` until it returns None. The buffer then holds less than one
    message. A message that is too long or has an unknown type is discarded as it arrives, because a
    header can announce up to 4 GiB, and is reported once all of it has passed.

    `maximum_size` includes the header, and may be changed between messages.
    """

    def __init__(self, maximum_size: int) -> None:
        self.maximum_size = maximum_size
        self._buffer = bytearray()
        # Why the current message is being discarded, or None if it is not.
        self._skip_reason: ReplyCode | None = None
        self._bytes_to_skip = 0

    def feed(self, data: bytes) -> None:
        self._buffer += self._skip(data) if self._bytes_to_skip else data

    def next_frame(self) -> Frame | SkippedFrame | None:
        """Remove and return the next frame, or return None if more bytes are needed."""
        if self._skip_reason is None and len(self._buffer) >= HEADER.size:
            type_number, body_length = HEADER.unpack_from(self._buffer)
            message_type = _MESSAGE_TYPES.get(type_number)
            size = HEADER.size + body_length
            if message_type is None:
                self._start_skipping(size, ReplyCode.UNSUPPORTED_MESSAGE)
            elif size > self.maximum_size:
                self._start_skipping(size, ReplyCode.MESSAGE_TOO_LONG)
            elif len(self._buffer) >= size:
                body = bytes(self._buffer[HEADER.size : size])
                del self._buffer[:size]
                return Frame(message_type, body)

        # A skipped message is reported only after its last byte has been discarded.
        if self._skip_reason is None or self._bytes_to_skip:
            return None
        skipped = SkippedFrame(self._skip_reason)
        self._skip_reason = None
        return skipped

    def drain(self) -> bytes:
        """Reset the reader and return its buffered bytes, for example to pass them to TLS."""
        buffered = bytes(self._buffer)
        self._buffer = bytearray()
        self._skip_reason = None
        self._bytes_to_skip = 0
        return buffered

    def _start_skipping(self, size: int, reason: ReplyCode) -> None:
        self._skip_reason = reason
        self._bytes_to_skip = size
        self._buffer = bytearray(self._skip(bytes(self._buffer)))

    def _skip(self, data: bytes) -> bytes:
        """Consume the bytes that belong to the skipped message, and return the rest."""
        skipped = min(len(data), self._bytes_to_skip)
        self._bytes_to_skip -= skipped
        return data[skipped:]
