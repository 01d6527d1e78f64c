"""`python -m tests.stress.fuzz --seconds 600`: any input at length. A failure leaves its input in a
file, which `--replay` runs again.

The fuzzer checks that two partitions never have the vote at once, that no other cluster is
affected, that replies have a limited size, that a token yields only one certificate, and that
unauthenticated peers learn nothing.

Where atheris is installed it steers by what the inputs reach; elsewhere they are drawn at
random.
"""

import argparse
import itertools
import secrets
import sys
import time
from pathlib import Path

from tests.stress.fuzz import distil, guided
from tests.stress.fuzz.engine import (
    TARGET_WEIGHTS,
    Failure,
    attempt,
    first_failure,
    inputs,
    known_inputs,
    load_target,
    smallest_failure,
)


def fuzz(name, seconds, seed):
    """Fuzz one target, with atheris if it is installed. Return the failure, or None."""
    target = load_target(name)
    if guided.is_available():
        started_at = time.monotonic()
        outcome = guided.run(name, seconds, seed)
        elapsed_s = time.monotonic() - started_at
        print(
            f"{name}: seed {seed}, {outcome.inputs} inputs in {elapsed_s:.0f} s reached "
            f"{outcome.branches} "
            "branches",
            flush=True,
        )
        if outcome.failing_input is None:
            return None
        report = attempt(target, outcome.failing_input)
        if report is None:
            return Failure(
                outcome.failing_input,
                f"it failed only where it was found: see {guided.WORK_DIRECTORY / name}.log",
            )
        return smallest_failure(target, outcome.failing_input, report)
    counter = itertools.count()
    deadline = time.monotonic() + seconds
    candidates = itertools.takewhile(
        lambda _: time.monotonic() < deadline, inputs(target, known_inputs(name), seed)
    )
    failure = first_failure(target, (data for data, _ in zip(candidates, counter, strict=False)))
    print(f"{name}: seed {seed}, {next(counter)} inputs", flush=True)
    return failure


def parse_arguments():
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m tests.stress.fuzz", description=__doc__)
    parser.add_argument("--seconds", type=float, default=60.0, help="in all")
    parser.add_argument("--seed", type=int, help="of a run that is to be repeated")
    parser.add_argument(
        "--target",
        choices=sorted(TARGET_WEIGHTS),
        action="append",
        help="only this one (may be repeated)",
    )
    parser.add_argument(
        "--replay", type=Path, help="run --target on the input in this file, and on nothing else"
    )
    parser.add_argument(
        "--keep",
        action="store_true",
        help="put what led further into tests/stress/fuzz/corpus, as few inputs as reach the same",
    )
    return parser.parse_args()


def main():
    """Fuzz, replay an input or update the corpus, and return the exit status."""
    arguments = parse_arguments()
    names = arguments.target or list(TARGET_WEIGHTS)
    if arguments.replay is not None:
        reports = [attempt(load_target(name), arguments.replay.read_bytes()) for name in names]
        print("\n".join(report or "nothing wrong" for report in reports))
        return 1 if any(reports) else 0
    if arguments.keep:
        for name in names:
            print(distil.update_corpus(name), flush=True)
        return 0
    seed = secrets.randbelow(2**32) if arguments.seed is None else arguments.seed
    for name in names:
        total_weight = sum(TARGET_WEIGHTS[selected] for selected in names)
        failure = fuzz(name, arguments.seconds * TARGET_WEIGHTS[name] / total_weight, seed)
        if failure is not None:
            print(
                f"{failure.report}\nseed {seed}; again with: "
                f"python -m tests.stress.fuzz --target {name} --replay {failure.save(name)}"
            )
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
