"""Measures on real Corosync nodes how long a node that is left alone has no quorum when its
arbitrator pauses.

`python -m bench.pauses --write` puts the table into bench/README.md.
"""

from __future__ import annotations

import argparse
import json
import random
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise, product
from pathlib import Path

from bench import documents
from bench.handover_table import Summary
from bench.machine import describe_invocation
from bench.measurements import PAUSES_PATH
from tests.e2e.lab.arbitrator import Arbitrator, ThirdvoteArbitrator
from tests.e2e.lab.certificates import CertificateCache
from tests.e2e.lab.cluster import Cluster, running_cluster
from tests.e2e.lab.faults import suspend_arbitrator
from tests.e2e.lab.requirements import get_nodes_skip_reason
from tests.e2e.lab.scene import (
    Scene,
    get_last_send_time,
    heartbeat_s,
    is_only_quorate_partition,
    settle_timeout_s,
    wait_until_stable,
)
from tests.e2e.lab.settings import Settings
from tests.e2e.lab.watch import Change
from thirdvote.core.portable.quorum_device import (
    DEFAULT_TIMEOUT_MS,
    MIN_DEVICE_TIMEOUT_MS,
    RECOMMENDED_TIMEOUT_MS,
)

DEFAULT_TIMEOUTS_MS = (MIN_DEVICE_TIMEOUT_MS, RECOMMENDED_TIMEOUT_MS, DEFAULT_TIMEOUT_MS)
DEFAULT_PAUSES_S = (2.0, 4.0)

SURVIVOR_ID = 1
LOST_NODE_ID = 2


def time_without_quorum(changes: Sequence[Change], end: float) -> float:
    """Return how long the survivor was inquorate, given the changes up to `end` in order."""
    survivor_changes = [change for change in changes if change.node == SURVIVOR_ID]
    intervals = pairwise([change.at for change in survivor_changes] + [end])
    return sum(
        until - since
        for change, (since, until) in zip(survivor_changes, intervals, strict=True)
        if not change.state.quorate
    )


def measure(
    timeout_ms: int,
    pause_s: float,
    runs: int,
    directory: Path,
    certificates: CertificateCache,
) -> list[float]:
    """Return the survivor's time without quorum in each run, on a cluster of its own."""
    settings = Settings(timeout_ms=timeout_ms)
    cluster_directory = directory / f"{timeout_ms}-{pause_s:g}"
    with running_cluster(
        settings, 2, ThirdvoteArbitrator, cluster_directory, certificates
    ) as cluster:
        cluster.cut_power(cluster.node(LOST_NODE_ID))
        return [_measure_outage(cluster, pause_s, run, runs) for run in range(runs)]


def _measure_outage(cluster: Cluster[Arbitrator], pause_s: float, run: int, runs: int) -> float:
    _wait_for_quorum(cluster)
    time.sleep(heartbeat_s(cluster.settings))
    last_sent_at = get_last_send_time(cluster.node(SURVIVOR_ID))
    assert last_sent_at is not None, "the survivor is not connected to its arbitrator"

    # Spread the runs evenly over a heartbeat.
    phase = (run + 0.5) / runs
    scene = Scene(cluster, random.Random(run), phase, {SURVIVOR_ID: last_sent_at})
    scene.pause_within_heartbeat(SURVIVOR_ID)

    paused_at = time.monotonic()
    suspend_arbitrator(pause_s)(scene)
    _wait_for_quorum(cluster)
    outage_s = time_without_quorum(cluster.watch.changes(paused_at), time.monotonic())
    print(
        f"timeout {cluster.settings.timeout_ms}: pause of {pause_s:g} s: "
        f"no quorum for {outage_s:.2f} s",
        file=sys.stderr,
        flush=True,
    )
    return outage_s


def _wait_for_quorum(cluster: Cluster[Arbitrator]) -> None:
    partition = frozenset({SURVIVOR_ID})
    wait_until_stable(
        cluster.watch,
        lambda states: is_only_quorate_partition(states, partition),
        settle_timeout_s(cluster),
        "the survivor has quorum",
    )


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.pauses", description=__doc__)
    parser.add_argument(
        "--timeout",
        type=int,
        action="append",
        help="a quorum.device.timeout in ms (may be repeated)",
    )
    parser.add_argument(
        "--pause",
        type=float,
        action="append",
        help="how long the arbitrator pauses, in seconds (may be repeated)",
    )
    parser.add_argument(
        "--runs", type=int, default=6, help="runs of each pause (default: %(default)s)"
    )
    parser.add_argument(
        "--write", action="store_true", help="put what was measured into bench/README.md"
    )
    return parser.parse_args()


def main() -> int:
    arguments = _parse_arguments()
    if reason := get_nodes_skip_reason():
        print(f"error: {reason}", file=sys.stderr)
        return 1
    timeouts_ms = arguments.timeout or DEFAULT_TIMEOUTS_MS
    pauses_s = arguments.pause or DEFAULT_PAUSES_S

    with (
        tempfile.TemporaryDirectory(prefix="thirdvote-pauses-") as root,
        ThreadPoolExecutor(len(timeouts_ms) * len(pauses_s)) as pool,
    ):
        certificates = CertificateCache(Path(root) / "certificates")
        futures = {
            (timeout_ms, pause_s): pool.submit(
                measure, timeout_ms, pause_s, arguments.runs, Path(root), certificates
            )
            for timeout_ms, pause_s in product(timeouts_ms, pauses_s)
        }

    rows: dict[str, dict[str, str]] = {}
    for (timeout_ms, pause_s), future in futures.items():
        summary = Summary.from_values(future.result())
        rows.setdefault(str(timeout_ms), {})[f"{pause_s:g}"] = str(summary)
    print(json.dumps(rows, indent=1))
    if arguments.write:
        document = {"run": describe_invocation("bench.pauses"), "timeouts": rows}
        PAUSES_PATH.write_text(json.dumps(document, indent=1) + "\n", encoding="utf-8")
        documents.main()
    return 0


if __name__ == "__main__":
    sys.exit(main())
