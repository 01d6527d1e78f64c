"""A byte encoding of scenarios, so that mutating the bytes mutates the scenario.

    scenario := settings:u8 record*
    record   := action:u8 operand:u8 length:u16 payload[length]

Any byte string is a valid scenario: targets reduce the action and the operand to their valid range,
and the last payload may be truncated.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, replace

from tests.stress.fuzz.mutate import mutate

RECORD = struct.Struct(">BBH")
MAX_PAYLOAD_BYTES = 0xFFFF


@dataclass(frozen=True, slots=True)
class Record:
    """One action. The meaning of `operand` depends on the target, e.g. a connection slot."""

    action: int
    operand: int = 0
    payload: bytes = b""


@dataclass(frozen=True, slots=True)
class Scenario:
    """A byte that selects the target's settings, and the actions to play."""

    settings: int
    records: tuple[Record, ...]


def parse(data):
    """Decode any bytes as a scenario."""
    return Scenario(data[0] if data else 0, tuple(_records(data, 1)))


def _records(data, offset):
    while offset + RECORD.size <= len(data):
        action, operand, length = RECORD.unpack_from(data, offset)
        offset += RECORD.size
        yield Record(action, operand, data[offset : offset + length])
        offset += length


def write(scenario):
    """Encode a scenario."""
    return bytes((scenario.settings,)) + b"".join(
        RECORD.pack(record.action, record.operand, len(record.payload)) + record.payload
        for record in scenario.records
    )


def scenario_mutator(random_record, mutate_payload=mutate):
    """Return a mutator that usually edits whole records, and sometimes the raw bytes.

    `random_record` generates new records, and `mutate_payload` mutates their payloads.
    """

    def mutator(rng, data, others):
        if rng.random() < 0.1:
            return mutate(rng, data, others)
        scenario = parse(data)
        records = list(scenario.records)
        for _ in range(rng.choice((1, 2, 4, 8))):
            _mutate_records(
                rng, records, parse(rng.choice(others)).records, random_record, mutate_payload
            )
        settings = scenario.settings if rng.random() < 0.9 else rng.randrange(256)
        return write(Scenario(settings, tuple(records)))

    return mutator


def _mutate_records(rng, records, others, random_record, mutate_payload):
    """Insert, splice, delete, duplicate or mutate records at a random position."""
    index = rng.randrange(len(records) + 1)
    choice = rng.randrange(8)
    if choice < 2:
        records.insert(index, random_record(rng))
    elif choice == 2 and others:
        records[index:index] = others[rng.randrange(len(others)) :]
    elif choice == 3:
        del records[index : index + rng.randrange(1, 4)]
    elif index < len(records):
        record = records[index]
        if choice == 4:
            records[index] = replace(record, operand=rng.randrange(256))
        elif choice == 5:
            records.insert(index, record)
        else:
            payload = mutate_payload(
                rng, record.payload, [record.payload, *(other.payload for other in others[:4])]
            )
            records[index] = replace(record, payload=payload[:MAX_PAYLOAD_BYTES])
