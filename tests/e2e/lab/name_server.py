"""A DNS server that resolves every name to the same addresses, in round-robin order.

Usage: name_server.py ADDRESS...

This standalone program runs on a lab machine, and needs only the standard library.
"""

import socket
import struct
import sys

HEADER_BYTES = 12
TYPE_A = 1
CLASS_IN = 1
TTL_S = 0
# The flags of a response without an error.
RESPONSE_FLAGS = b"\x81\x80"
# A compressed name that points to the name in the question.
QUESTION_NAME_POINTER = b"\xc0\x0c"


def build_response(query, addresses):
    """Return a response that lists `addresses` for an A query, and nothing for other types."""
    # The question is a name that ends with a null byte, and two bytes each for type and class.
    name_end = query.index(b"\0", HEADER_BYTES) + 1
    question = query[HEADER_BYTES : name_end + 4]
    (query_type,) = struct.unpack_from(">H", query, name_end)
    records = [_build_record(address) for address in addresses] if query_type == TYPE_A else []

    query_id = query[:2]
    # The numbers of questions, answers, authority records and additional records.
    counts = struct.pack(">HHHH", 1, len(records), 0, 0)
    return b"".join([query_id, RESPONSE_FLAGS, counts, question, *records])


def _build_record(address):
    data = socket.inet_aton(address)
    return QUESTION_NAME_POINTER + struct.pack(">HHIH", TYPE_A, CLASS_IN, TTL_S, len(data)) + data


def main(addresses):
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("", 53))
        while True:
            query, client = server.recvfrom(512)
            server.sendto(build_response(query, addresses), client)
            addresses = [*addresses[1:], addresses[0]]


if __name__ == "__main__":
    main(sys.argv[1:])
