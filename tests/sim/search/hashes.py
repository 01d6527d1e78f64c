"""`python -m tests.sim.search.hashes`:
do simulated arbitrators vote as before, and is their log the same?

Prints two hashes over many simulated worlds. A change of a sentence changes only the second one.

* votes: all messages to nodes, ends of connections and ledger records
* log: the text of everything that happens
"""

import argparse
import sys
from concurrent.futures import ProcessPoolExecutor
from hashlib import sha256
from multiprocessing import get_context
from pathlib import Path
from unittest.mock import patch

from thirdvote.arbitrator.ledger.records import encode_batch
from thirdvote.core.voting.interface import Close, Persist, Send
from thirdvote.core.voting.state_machine import VotingStateMachine
from thirdvote.sim.command import replay_command
from thirdvote.sim.faults import run
from thirdvote.sim.generate import DaemonMix, Overrides, draw
from thirdvote.types import Handover

# About 30 s of CPU time.
DEFAULT_SEED_COUNT = 200

# The configurations to simulate. A value of 3 means that every third seed is run with it.
SEED_STRIDE_BY_OVERRIDES = {
    Overrides(Handover.SAFE, daemons=DaemonMix.ANY): 1,
    Overrides(Handover.FAST, daemons=DaemonMix.ANY): 3,
    Overrides(Handover.STOCK, daemons=DaemonMix.ANY): 3,
    Overrides(Handover.SAFE, daemons=DaemonMix.ANY, arbitrators=3): 5,
}


def list_worlds(seed_count):
    """Return the seed and the overrides of each simulation run."""
    return [
        (seed, overrides)
        for seed in range(seed_count)
        for overrides, stride in SEED_STRIDE_BY_OVERRIDES.items()
        if seed % stride == 0
    ]


def hash_world(world):
    """Simulate one world, and return the hash of its votes and the hash of its log."""
    vote_hash = sha256()
    real_step = VotingStateMachine.step

    def hashed_step(state_machine, event, now):
        effects = real_step(state_machine, event, now)
        for effect in effects:
            match effect:
                case Send(connection, data):
                    vote_hash.update(f"{now:.6f} send {connection} {data.hex()}\n".encode())
                case Close(connection):
                    vote_hash.update(f"{now:.6f} close {connection}\n".encode())
                case Persist(_, cluster, record):
                    vote_hash.update(
                        f"{now:.6f} persist {encode_batch({cluster: record})}\n".encode()
                    )
        return effects

    with patch.object(VotingStateMachine, "step", hashed_step):
        outcome = run(draw(*world), tracing=True)
    return vote_hash.hexdigest(), sha256("\n".join(outcome.trace).encode()).hexdigest()


def parse_arguments():
    parser = argparse.ArgumentParser(prog="python -m tests.sim.search.hashes", description=__doc__)
    parser.add_argument(
        "--seeds",
        type=int,
        default=DEFAULT_SEED_COUNT,
        help=f"the number of seeds (default {DEFAULT_SEED_COUNT})",
    )
    parser.add_argument(
        "--write", metavar="FILE", type=Path, help="write the hashes of each world to this file"
    )
    parser.add_argument(
        "--compare",
        metavar="FILE",
        type=Path,
        help="name the first world that differs from this file",
    )
    return parser.parse_args()


def main():
    """Print both hashes, and return 1 if the votes differ from those in the `--compare` file."""
    arguments = parse_arguments()
    worlds = list_worlds(arguments.seeds)
    # Each row has the hash of the votes, the hash of the log, and the command that replays the run.
    with ProcessPoolExecutor(mp_context=get_context("fork")) as pool:
        rows = [
            [*hashes, replay_command(*world)]
            for world, hashes in zip(worlds, pool.map(hash_world, worlds), strict=True)
        ]
    if arguments.write:
        arguments.write.parent.mkdir(parents=True, exist_ok=True)
        arguments.write.write_text("".join(f"{' '.join(row)}\n" for row in rows))
    baseline = rows
    if arguments.compare:
        baseline = [line.split(" ", 2) for line in arguments.compare.read_text().splitlines()]
    if [row[2] for row in baseline] != [row[2] for row in rows]:
        sys.exit(f"{arguments.compare} has other worlds: use the same --seeds for both")
    first_difference = {}
    for column, name in enumerate(("votes", "log")):
        first_difference[name] = next(
            (row[2] for row, old in zip(rows, baseline, strict=True) if row[column] != old[column]),
            None,
        )
        total = sha256("".join(row[column] for row in rows).encode()).hexdigest()[:20]
        if first_difference[name]:
            result = f"differs first in: {first_difference[name]}"
        elif arguments.compare:
            result = "as before"
        else:
            result = ""
        print(f"{name:<5}  {total}  {result}".rstrip())
    return 1 if first_difference["votes"] else 0


if __name__ == "__main__":
    sys.exit(main())
