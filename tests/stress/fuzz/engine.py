"""The list of fuzz targets, and a simple mutation engine that needs no coverage feedback."""

from __future__ import annotations

import hashlib
import importlib
import tempfile
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from random import Random

from tests.stress.fuzz import corpus
from tests.stress.fuzz.mutate import Mutator, mutate

# Each target's relative share of the run time. A target is a module of this package.
TARGET_WEIGHTS = {
    "server": 6,
    "wire": 2,
    "node": 3,
    "control": 1,
    "login": 3,
    "certificates": 1,
    "joining": 2,
    "takeover": 1,
    "page": 3,
    "connection": 1,
    "texts": 2,
}

# The CPU time limit for one input (at most 100 KB). A slower one would stall all other clients.
CPU_LIMIT_S = 5.0


# The time limit for shrinking one failure.
SHRINK_S = 20.0


@dataclass(frozen=True)
class Target:
    """A fuzz target. `run` raises an exception if an input exposes a bug."""

    run: Callable[[bytes], None]
    seeds: Callable[[], list[bytes]]
    mutator: Mutator = mutate


def load_target(name):
    """Import a single target, so that the dependencies of the others are not loaded."""
    return importlib.import_module(f"tests.stress.fuzz.{name}").TARGET


def known_inputs(name):
    """Return a target's seeds and its saved corpus, without duplicates."""
    return list(dict.fromkeys([*load_target(name).seeds(), *corpus.read(name)]))


@dataclass(frozen=True)
class Failure:
    """The smallest failing input that was found, and its traceback."""

    data: bytes
    report: str

    def save(self, name):
        """Write the input to a temporary file, and return its path."""
        digest = hashlib.sha256(self.data).hexdigest()[:12]
        path = Path(tempfile.gettempdir()) / f"thirdvote-fuzz-{name}-{digest}"
        path.write_bytes(self.data)
        return path


def inputs(target, known, seed):
    """Yield the known inputs, followed by an endless series of mutants."""
    yield from known
    rng = Random(seed)
    while True:
        yield target.mutator(rng, rng.choice(known), known)


def first_failure(target, candidates):
    """Return the first failure, shrunk, or None if all candidates pass."""
    for data in candidates:
        report = attempt(target, data)
        if report is not None:
            return smallest_failure(target, data, report)
    return None


def smallest_failure(target, data, report):
    """Shrink a failing input. Fall back on `report` if the failure does not recur."""
    smallest = shrink(data, lambda shorter: attempt(target, shorter) is not None, SHRINK_S)
    return Failure(smallest, attempt(target, smallest) or report)


def run(target, data):
    """Run one input, and raise if it fails or uses too much CPU time."""
    started_at = time.process_time()
    target.run(data)
    assert time.process_time() - started_at < CPU_LIMIT_S, "it takes too long"


def attempt(target, data):
    """Run one input, and return the traceback, or None if it passes."""
    try:
        run(target, data)
    except Exception:
        return traceback.format_exc()
    return None


def shrink(data, predicate, seconds):
    """Remove ever smaller chunks while `predicate` holds, for at most `seconds`."""
    deadline = time.monotonic() + seconds
    size = len(data) // 2
    while size and time.monotonic() < deadline:
        start = 0
        while start < len(data) and time.monotonic() < deadline:
            shorter = data[:start] + data[start + size :]
            if predicate(shorter):
                data = shorter
            else:
                start += size
        size //= 2
    return data
