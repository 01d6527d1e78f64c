"""python -m tests.stress.lockstep [--seconds N] [--seed S] [--algorithm NAME] [--process]: random
clusters, side by side with the stock server.
"""

import argparse
import sys
import tempfile
import time
from itertools import count
from pathlib import Path

from tests.stress.lockstep.compare import DivergenceError
from tests.stress.lockstep.run import Runner
from tests.stress.lockstep.scenario import generate_scenario
from tests.stress.lockstep.servers import SocketServer
from tests.stress.lockstep.thirdvote_servers import MemoryServer, start_thirdvote
from thirdvote.types import Algorithm

ALGORITHMS = {
    "ffsplit": Algorithm.FFSPLIT,
    "lms": Algorithm.LMS,
    "2nodelms": Algorithm.TWO_NODE_LMS,
}


def main():
    """Compare the servers until the time is up, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.stress.lockstep", description=__doc__)
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument(
        "--seed", type=int, default=0, help="the first story's; the next ones follow"
    )
    parser.add_argument("--algorithm", choices=ALGORITHMS, help="only this one")
    parser.add_argument(
        "--process",
        action="store_true",
        help="our server as a process instead of the arbiter in memory",
    )
    arguments = parser.parse_args()
    algorithm = ALGORITHMS[arguments.algorithm] if arguments.algorithm else None
    deadline = time.monotonic() + arguments.seconds

    def scenarios():
        for seed in count(arguments.seed):
            if time.monotonic() > deadline:
                return
            yield generate_scenario(seed, algorithm)

    with tempfile.TemporaryDirectory(prefix="lockstep-") as directory:
        process = start_thirdvote(Path(directory)) if arguments.process else None
        runner = Runner(
            Path(directory), MemoryServer if process is None else lambda: SocketServer(process)
        )
        try:
            runner.run(scenarios())
        except DivergenceError as divergence:
            print(divergence, file=sys.stderr)
            return 1
        finally:
            runner.stop()
            if process is not None:
                process.stop()
            print(runner.summary())
    return 0


if __name__ == "__main__":
    sys.exit(main())
