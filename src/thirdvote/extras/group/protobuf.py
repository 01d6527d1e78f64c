"""Encode and decode the few protobuf messages that the etcd client needs.

A protobuf message is a sequence of fields, each with a number, a wire type and a value. Fields that
are 0 or empty may be omitted. The field numbers here come from etcd's `etcdserverpb/rpc.proto` and
`mvccpb/kv.proto`. A protobuf library would need files generated for its particular version.

On the wire, each field starts with a key, `number << 3 | wire type`. Keys and integers are
*varints*, which take as many bytes as they need. Bytes and nested messages follow their length. For
example, `encode_message((1, b"hi"), (3, 5))` gives `0a 02 68 69` for field 1, and `18 05` for
field 3.

These are the messages of a transaction, with the numbers of the fields that are used:

    TxnRequest           1 compare, 2 success, 3 failure
    Compare              2 target, 3 key, 5 create_revision, 6 mod_revision
    RequestOp            one of 1 RangeRequest, 2 PutRequest, 3 DeleteRangeRequest
    RangeRequest         1 key, 2 range_end, 8 keys_only
    PutRequest           1 key, 2 value, 3 lease
    DeleteRangeRequest   1 key, 2 range_end
    TxnResponse          1 ResponseHeader, 2 succeeded, 3 ResponseOp (repeated)
    ResponseHeader       3 revision
    ResponseOp           1 RangeResponse
    RangeResponse        2 KeyValue (repeated)
    KeyValue             1 key, 2 create_revision, 3 mod_revision, 4 version, 5 value, 6 lease

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TypeAlias, assert_never

from thirdvote.extras.group.etcd_operations import (
    Condition,
    CreateRevisionIs,
    Delete,
    KeyValue,
    Operation,
    Put,
    Range,
    Transaction,
    TransactionResult,
    prefix_end,
)

# Wire types. The decoder also accepts types 1 and 5, which have a fixed length.
VARINT = 0
LENGTH_DELIMITED = 2

VARINT_BITS = 64

Value: TypeAlias = int | bytes


def encode_message(*fields: tuple[int, Value]) -> bytes:
    """Encode (field number, value) pairs. Integers must not be negative, and 0 is omitted."""
    parts: list[bytes] = []
    for number, value in fields:
        if not isinstance(value, int):
            key = _encode_varint(number << 3 | LENGTH_DELIMITED)
            parts += (key, _encode_varint(len(value)), value)
        elif value:
            parts += (_encode_varint(number << 3 | VARINT), _encode_varint(value))
    return b"".join(parts)


def _encode_varint(number: int) -> bytes:
    """Encode an integer with seven bits per byte, least significant first.

    The top bit of a byte is set if another byte follows.
    """
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


@dataclass(frozen=True, slots=True)
class DecodedMessage:
    """A message as (field number, value) pairs. Missing fields read as 0 or empty."""

    fields: tuple[tuple[int, Value], ...]

    def get_int(self, field: int) -> int:
        for number, value in self.fields:
            if number == field and isinstance(value, int):
                return value
        return 0

    def get_bytes(self, field: int) -> bytes:
        return next(self.iter_bytes(field), b"")

    def iter_bytes(self, field: int) -> Iterator[bytes]:
        """Iterate over the values of a repeated field."""
        return (
            value for number, value in self.fields if number == field and isinstance(value, bytes)
        )

    def get_message(self, field: int) -> DecodedMessage:
        return decode_message(self.get_bytes(field))


def decode_message(data: bytes) -> DecodedMessage:
    """Decode a message, or raise `ValueError`."""
    fields: list[tuple[int, Value]] = []
    offset = 0
    try:
        while offset < len(data):
            key, offset = _read_varint(data, offset)
            match key & 7:
                case 0:
                    number, offset = _read_varint(data, offset)
                    fields.append((key >> 3, number))
                    continue
                case 1:
                    length = 8
                case 2:
                    length, offset = _read_varint(data, offset)
                case 5:
                    length = 4
                case kind:
                    raise ValueError(f"a field of the unknown kind {kind}")
            if offset + length > len(data):
                raise ValueError("a field is cut off")
            fields.append((key >> 3, data[offset : offset + length]))
            offset += length
    except IndexError:
        raise ValueError("a number is cut off") from None
    return DecodedMessage(tuple(fields))


def _read_varint(data: bytes, offset: int) -> tuple[int, int]:
    """Return the integer at `offset`, and the offset after it."""
    number = shift = 0
    while True:
        byte = data[offset]
        offset += 1
        number |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return number, offset
        # 64 bits fit into ten bytes, which carry 70.
        if shift >= VARINT_BITS + 6:
            raise ValueError("a number is too long")


def encode_transaction(request: Transaction) -> bytes:
    """Encode a `TxnRequest`."""
    return encode_message(
        *((1, _encode_condition(condition)) for condition in request.conditions),
        *((2, _encode_operation(operation)) for operation in request.then),
        *((3, _encode_operation(operation)) for operation in request.otherwise),
    )


def _encode_condition(condition: Condition) -> bytes:
    """Encode a `Compare`. Its operator is omitted, because EQUAL is 0."""
    is_create = isinstance(condition, CreateRevisionIs)
    target = 1 if is_create else 2  # CREATE or MOD
    field = 5 if is_create else 6  # create_revision or mod_revision
    # `encode_message` would omit a revision of 0, and etcd would then compare nothing.
    revision = _encode_varint(field << 3 | VARINT) + _encode_varint(condition.revision)
    return encode_message((2, target), (3, condition.key)) + revision


def _encode_operation(operation: Operation) -> bytes:
    """Encode a `RequestOp`."""
    match operation:
        case Range(key, is_prefix, without_value):
            range_end = encode_message((2, prefix_end(key))) if is_prefix else b""
            keys_only = encode_message((8, int(without_value)))
            return encode_message((1, encode_message((1, key)) + range_end + keys_only))
        case Put(key, value, lease):
            return encode_message((2, encode_message((1, key), (2, value), (3, lease))))
        case Delete(key, until):
            range_end = encode_message((2, until)) if until else b""
            return encode_message((3, encode_message((1, key)) + range_end))
        case _:
            assert_never(operation)


def decode_transaction_result(response: DecodedMessage) -> TransactionResult:
    """Decode a `TxnResponse`, or raise `ValueError`."""
    # Field 3 has a response for each operation. Only those to a `Range` have field 1.
    range_responses: list[bytes] = []
    for operation_response in response.iter_bytes(3):
        range_responses += decode_message(operation_response).iter_bytes(1)
    ranges = []
    for range_response in range_responses:
        items = decode_message(range_response).iter_bytes(2)
        ranges.append(tuple(_decode_key_value(decode_message(item)) for item in items))
    header = response.get_message(1)
    succeeded = bool(response.get_int(2))
    return TransactionResult(succeeded, tuple(ranges), revision=header.get_int(3))


def _decode_key_value(fields: DecodedMessage) -> KeyValue:
    return KeyValue(
        key=fields.get_bytes(1),
        value=fields.get_bytes(5),
        create_revision=fields.get_int(2),
        mod_revision=fields.get_int(3),
        lease=fields.get_int(6),
        version=fields.get_int(4),
    )
