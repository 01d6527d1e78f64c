"""The seed for the timing of faults on real clusters. Set TEST_SEED to try other timings."""

import os
import zlib

SEED = os.environ.get("TEST_SEED", "1")


def derive_seed(*names):
    """Return the seed for the fault that `names` identify."""
    return zlib.crc32(repr((SEED, names)).encode())
