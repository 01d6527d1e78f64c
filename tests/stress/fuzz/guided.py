"""Run one target under atheris, a coverage-guided fuzzer.

The target runs in a subprocess because libFuzzer exits the process when it is done.
"""

from __future__ import annotations

import importlib
import importlib.util
import os
import re
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

from tests.stress.fuzz import engine
from tests.stress.fuzz.engine import known_inputs, load_target
from tests.stress.fuzz.mutate import MAX_MUTANT_BYTES

# Holds a directory of interesting inputs for each target, for the next run, and its libFuzzer log.
WORK_DIRECTORY = Path("build/fuzz")

INPUT_TIMEOUT_S = 60
MEMORY_LIMIT_MB = 1_024

_EXECUTED = re.compile(r"stat::number_of_executed_units: (\d+)")
_COVERAGE = re.compile(r"cov: (\d+) ft: (\d+)")


@dataclass(frozen=True)
class Outcome:
    """The number of inputs run and of branches covered, and the failing input, if any."""

    inputs: int
    branches: int
    failing_input: bytes | None


def is_available():
    """Return whether atheris is installed."""
    return importlib.util.find_spec("atheris") is not None


def run(name, seconds, seed):
    """Fuzz a target in a subprocess for about `seconds`."""
    directory = WORK_DIRECTORY / name
    log = WORK_DIRECTORY / f"{name}.log"
    directory.mkdir(parents=True, exist_ok=True)
    with _scratch_directory() as scratch, log.open("w") as log_file:
        seed_directory = scratch / "known"
        artifact_directory = scratch / "failed"
        seed_directory.mkdir()
        artifact_directory.mkdir()
        for number, data in enumerate(known_inputs(name)):
            (seed_directory / str(number)).write_bytes(data)
        options = {
            "max_total_time": max(1, round(seconds)),
            "seed": seed or 1,  # libFuzzer picks a random seed for 0.
            "timeout": INPUT_TIMEOUT_S,
            "rss_limit_mb": MEMORY_LIMIT_MB,
            "max_len": MAX_MUTANT_BYTES,
            "artifact_prefix": f"{artifact_directory}/",
            "print_final_stats": 1,
        }
        command = [
            sys.executable,
            "-m",
            "tests.stress.fuzz.guided",
            name,
            *(f"-{key}={value}" for key, value in options.items()),
            str(directory),
            str(seed_directory),
        ]
        process = subprocess.run(
            command,
            stdout=log_file,
            stderr=log_file,
            env={**os.environ, "TMPDIR": str(scratch)},
            check=False,
        )
        artifacts = [path.read_bytes() for path in artifact_directory.iterdir()]
    text = log.read_text(errors="replace")
    if not process.returncode:
        # After a clean exit, an artifact is only an input that was slow on a busy machine.
        artifacts = []
    elif not artifacts:
        raise RuntimeError(f"{name} ended with status {process.returncode}: see {log}")
    executed = _EXECUTED.findall(text)
    coverage = _COVERAGE.findall(text)
    return Outcome(
        int(executed[-1]) if executed else 0,
        int(coverage[-1][0]) if coverage else 0,
        artifacts[0] if artifacts else None,
    )


@contextmanager
def _scratch_directory():
    """Yield a temporary directory, in memory if possible: some targets sync files."""
    memory = Path("/dev/shm")
    with tempfile.TemporaryDirectory(
        prefix="thirdvote-fuzz-", dir=memory if os.access(memory, os.W_OK) else None
    ) as directory:
        yield Path(directory)


def _fuzz(name, options):
    """Hand control to libFuzzer. This function does not return."""
    atheris: Any = importlib.import_module("atheris")
    with atheris.instrument_imports(include=["thirdvote"]):
        target = load_target(name)
        known = known_inputs(name)

        def mutator(data, size_max, seed):
            rng = Random(seed)
            if rng.random() < 0.5:
                return bytes(atheris.Mutate(data, size_max))
            return target.mutator(rng, data, known)[:size_max]

        atheris.Setup([name, *options], partial(engine.run, target), custom_mutator=mutator)
        atheris.Fuzz()


if __name__ == "__main__":
    _fuzz(sys.argv[1], sys.argv[2:])
