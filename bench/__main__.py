"""Measures speed and memory of the arbitrator and of corosync-qnetd.

bench/README.md explains the figures.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
import traceback
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from pathlib import Path

from bench import beside, dashboard, documents, group, idle, ledger, memory, restart, scale
from bench.charts import draw_charts
from bench.crowd import raise_file_limit, run_event_loop
from bench.image import measuring_image
from bench.machine import describe_environment, keep_cpus_awake, measure_loopback_round_trip_s
from bench.measurements import PERFORMANCE_PATH
from bench.performance_tables import FORMATTERS
from bench.results import QNETD, SERVERS, Results
from bench.run import FULL_PLAN, QUICK_PLAN, Run
from bench.servers import BenchError, is_qnetd_installed
from bench.targets import find_faults

PARTS: dict[str, Callable[[Run], Awaitable[None]]] = {
    "scale": scale.measure,
    "restart": restart.measure,
    "start": restart.measure_start,
    "ledger": ledger.measure,
    "memory": memory.measure,
    "idle": idle.measure,
    "beside": beside.measure,
    "dashboard": dashboard.measure,
    "group": group.measure,
}
QUICK_PARTS = ["scale", "restart", "start", "ledger"]

IMAGE_DIRECTORY = Path(__file__).with_name("images")


def _log(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


async def _run_parts(run: Run, parts: list[str]) -> None:
    for part in parts:
        started_at = time.monotonic()
        try:
            await PARTS[part](run)
        except Exception as error:
            # Continue, so that one failure does not discard the results of the other parts.
            run.record_failure(f"{part}: {error or type(error).__name__}")
            if not isinstance(error, BenchError):
                traceback.print_exc()
        _log(f"{part} took {time.monotonic() - started_at:.0f} s")


def _measure_baseline_latency() -> dict[str, str]:
    """Return an entry for `Results.environment` with the machine's minimum round-trip time."""
    text = f"{measure_loopback_round_trip_s() * 1e6:.0f} µs with the CPUs idle in between"
    with keep_cpus_awake() as are_awake:
        if are_awake:
            text = (
                f"{measure_loopback_round_trip_s() * 1e6:.0f} µs with the CPUs kept awake, "
                f"as in the latency tables; {text}"
            )
    return {"loopback round trip of 20 bytes": text}


def _find_available_servers() -> tuple[str, ...]:
    if is_qnetd_installed():
        return SERVERS
    _log(
        "no comparison: corosync-qnetd or certutil is missing "
        "(apt-get install corosync-qnetd libnss3-tools)"
    )
    return tuple(name for name in SERVERS if name != QNETD)


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__)
    parser.add_argument(
        "--quick",
        action="store_true",
        help=f"only {', '.join(QUICK_PARTS)}, and less of each: about 90 s",
    )
    parser.add_argument(
        "--only", nargs="+", choices=PARTS, metavar="PART", help=f"of {', '.join(PARTS)}"
    )
    parser.add_argument(
        "--image",
        action="store_true",
        help="build the container image and measure it, instead of this Python and its libraries",
    )
    parser.add_argument(
        "--write",
        action="store_true",
        help="put the measured figures and their pictures into bench/README.md; implies --image",
    )
    arguments = parser.parse_args()
    arguments.image |= arguments.write
    if arguments.image and os.geteuid() != 0:
        parser.error("--image and --write need root, and the programs of `make test-programs`")
    return arguments


def main() -> int:
    arguments = _parse_arguments()
    raise_file_limit()
    servers = _find_available_servers()
    plan = QUICK_PLAN if arguments.quick else FULL_PLAN
    default_parts = QUICK_PARTS if arguments.quick else list(PARTS)

    with (
        measuring_image() if arguments.image else nullcontext() as image_software,
        tempfile.TemporaryDirectory(prefix="thirdvote-bench-") as directory,
    ):
        environment = describe_environment(
            " ".join(["python -m bench", *sys.argv[1:]]), Path(directory)
        )
        if image_software:
            environment["thirdvote"] = image_software
        if not arguments.only:
            environment |= _measure_baseline_latency()
        results = Results(environment)
        run = Run(plan, servers, results, Path(directory), _log)
        run_event_loop(_run_parts(run, arguments.only or default_parts))

    published = Results.from_json(PERFORMANCE_PATH.read_text(encoding="utf-8"))
    is_full_run = not (arguments.quick or arguments.only)
    faults = [*run.faults, *find_faults(results, published, is_full_run=is_full_run)]
    if arguments.write and arguments.only and results.failures:
        faults.append("nothing was saved, because old values would pass for those of this run")
    elif arguments.write:
        if arguments.only:
            results = published.merged_with(results)
        PERFORMANCE_PATH.write_text(results.to_json(), encoding="utf-8")
        draw_charts(results, IMAGE_DIRECTORY)
        documents.main()

    print("\n\n".join(formatter(results) for formatter in FORMATTERS.values()))
    for message in faults:
        _log(f"fault: {message}")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
