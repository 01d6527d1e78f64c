"""Byte-level mutations. All randomness comes from `rng`, so a seed reproduces a run."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random

# Builds a new input from a known one, optionally with parts of others.
Mutator = Callable[[Random, bytes, Sequence[bytes]], bytes]

# The size limit of a mutant: about three messages of the maximum size.
MAX_MUTANT_BYTES = 100_000

# fmt: off
BOUNDARY_VALUES = (
    0, 1, 2, 3, 4, 5, 6, 7, 8, 12, 17, 18, 23, 24, 0x7F, 0x80, 0xFF, 0x7FFA, 0x7FFF, 0x8000, 0xFFFF,
    0x7FFFFFFF, 0xFFFFFFFF,
)
# fmt: on


def flip_bit(rng, data):
    """Invert one bit."""
    data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)


def set_byte(rng, data):
    """Replace one byte with a random value."""
    data[rng.randrange(len(data))] = rng.randrange(256)


def set_boundary_value(rng, data):
    """Overwrite a possible length, type or value field with a boundary value."""
    width = rng.choice((1, 2, 4))
    offset = rng.randrange(len(data))
    value = rng.choice(BOUNDARY_VALUES) & (256**width - 1)
    data[offset : offset + width] = value.to_bytes(width, "big")


def adjust_byte(rng, data):
    """Change one byte by 1 or 2 in either direction."""
    offset = rng.randrange(len(data))
    data[offset] = (data[offset] + rng.choice((-2, -1, 1, 2))) % 256


def truncate(rng, data):
    """Drop everything from a random offset on."""
    del data[rng.randrange(len(data)) :]


def remove_range(rng, data):
    """Delete up to 39 bytes."""
    start = rng.randrange(len(data))
    del data[start : start + rng.randrange(1, 40)]


def repeat_range(rng, data):
    """Insert copies of up to 39 bytes."""
    start = rng.randrange(len(data))
    chunk = data[start : start + rng.randrange(1, 40)]
    data[start:start] = chunk * rng.choice((1, 1, 1, 2, 100))


def insert_bytes(rng, data):
    """Insert up to 19 random bytes."""
    offset = rng.randrange(len(data) + 1)
    data[offset:offset] = rng.randbytes(rng.randrange(1, 20))


MUTATIONS: Sequence[Callable[[Random, bytearray], None]] = (
    flip_bit,
    set_byte,
    set_boundary_value,
    set_boundary_value,
    adjust_byte,
    truncate,
    remove_range,
    repeat_range,
    insert_bytes,
)


def splice(rng, data, other):
    """Join a random prefix of `data` to a random suffix of `other`."""
    return data[: rng.randrange(len(data) + 1)] + other[rng.randrange(len(other) + 1) :]


def mutate(rng, data, others):
    """Apply a few random mutations, sometimes after splicing with another input."""
    if rng.random() < 0.3:
        data = splice(rng, data, rng.choice(others))
    mutant = bytearray(data)
    for _ in range(rng.choice((1, 1, 2, 3, 6))):
        if mutant:
            rng.choice(MUTATIONS)(rng, mutant)
    return bytes(mutant[:MAX_MUTANT_BYTES])


def dictionary_mutator(words):
    """Return a mutator for text that mostly inserts tokens from the dictionary `words`."""

    def mutator(rng, data, others):
        if rng.random() < 0.4:
            return mutate(rng, data, others)
        text = bytearray(data)
        for _ in range(rng.choice((1, 1, 2, 4))):
            offset = rng.randrange(len(text) + 1)
            text[offset : offset + rng.choice((0, 0, 1, 4, 12))] = rng.choice(words)
        return bytes(text[:MAX_MUTANT_BYTES])

    return mutator


def chunks(rng, data):
    """Split `data` at random offsets, as a network might."""
    parts = []
    start = 0
    while start < len(data):
        end = start + rng.choice((1, 2, 5, 6, 7, 30, 1024, len(data)))
        parts.append(data[start:end])
        start = end
    return parts
