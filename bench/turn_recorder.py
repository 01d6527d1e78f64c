"""Run ``thirdvote`` and record the CPU time of each long turn of the voting process's event loop.

Usage: ``python -m bench.turn_recorder FILE serve ...``

Each line of FILE holds the monotonic time at which a turn ended, and its CPU time in seconds.
"""

import asyncio
import sys
import time
from pathlib import Path
from unittest.mock import patch

from thirdvote.__main__ import main as thirdvote_main
from thirdvote.arbitrator.process import ArbitratorService

MIN_RECORDED_S = 0.002


def main() -> int:
    output_path = Path(sys.argv.pop(1))
    original_run = ArbitratorService.run

    with output_path.open("w", buffering=1, encoding="ascii") as output:

        def sample(previous_cpu_time: float) -> None:
            cpu_time = time.thread_time()
            turn_s = cpu_time - previous_cpu_time
            if turn_s >= MIN_RECORDED_S:
                output.write(f"{time.monotonic()} {turn_s}\n")
            # A callback that schedules itself runs once in each turn.
            asyncio.get_running_loop().call_soon(sample, cpu_time)

        async def run_with_sampling(process: ArbitratorService) -> None:
            sample(time.thread_time())
            await original_run(process)

        with patch.object(ArbitratorService, "run", run_with_sampling):
            return thirdvote_main()


if __name__ == "__main__":
    sys.exit(main())
