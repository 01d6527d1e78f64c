"""Tests for the protobuf encoding of etcd messages."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from thirdvote.extras.group.etcd_operations import (
    CreateRevisionIs,
    Delete,
    KeyValue,
    Put,
    Range,
    Transaction,
)
from thirdvote.extras.group.protobuf import (
    decode_message,
    decode_transaction_result,
    encode_message,
    encode_transaction,
)

NUMBERS = st.integers(0, (1 << 64) - 1)


@given(st.dictionaries(st.integers(1, 1_000), NUMBERS | st.binary(max_size=300)))
def test_fields_round_trip(fields):
    decoded = decode_message(encode_message(*fields.items()))
    for number, value in fields.items():
        if isinstance(value, int):
            assert decoded.get_int(number) == value
        else:
            assert decoded.get_bytes(number) == value


@given(st.binary(max_size=50))
def test_arbitrary_bytes_raise_only_value_error(data):
    with suppress(ValueError):
        decode_transaction_result(decode_message(data))


@pytest.mark.parametrize(
    "data",
    [b"\x08", b"\x0a\x05abc", b"\x0b", b"\x08" + b"\xff" * 20],
    ids=["no value", "short string", "unknown wire type", "endless integer"],
)
def test_truncated_message_is_rejected(data):
    with pytest.raises(ValueError):
        decode_message(data)


def test_transaction_wire_format():
    """The revision is encoded even though it is 0, or etcd would compare nothing."""
    request = Transaction(
        conditions=(CreateRevisionIs(b"a", revision=0),),
        then=(Range(b"b", is_prefix=True), Put(b"c", b"1", lease=5)),
        otherwise=(Delete(b"d"),),
    )
    assert encode_transaction(request).hex(" ") == (
        "0a 07 10 01 1a 01 61 28 00 12 08 0a 06 0a 01 62 12 01 63 12 0a 12 08 0a 01 63 12 01 "
        "31 18 05 1a 05 1a 03 0a 01 64"
    )


def test_response_with_key_is_decoded():
    """Each pair is a field number from etcd's schema, and its value."""
    key = encode_message((1, b"a"), (2, 3), (3, 4), (4, 1), (5, b"value"), (6, 7))
    range_response = encode_message((2, key), (4, 1))  # the keys and their count
    header = encode_message((3, 9))  # the revision
    response = encode_message((1, header), (2, 1), (3, encode_message((1, range_response))))

    decoded = decode_transaction_result(decode_message(response))

    expected_key = KeyValue(b"a", b"value", create_revision=3, mod_revision=4, lease=7, version=1)
    assert decoded.succeeded is True
    assert decoded.revision == 9
    assert decoded.ranges == ((expected_key,),)
