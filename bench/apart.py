"""Measures on real Corosync nodes whether the vote moves when the arbitrator is restarted while the
nodes are apart.

`python -m bench.apart --write` puts the table into bench/README.md.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from bench import documents
from bench.handover import ARBITRATOR_FACTORIES
from bench.handover_table import Summary
from bench.machine import describe_invocation
from bench.measurements import APART_PATH
from tests.e2e.lab.arbitrator import Arbitrator
from tests.e2e.lab.certificates import CertificateCache
from tests.e2e.lab.cluster import Cluster, running_cluster
from tests.e2e.lab.requirements import get_nodes_skip_reason
from tests.e2e.lab.scene import find_quorate_partition, get_last_send_time, settle_timeout_s
from tests.e2e.lab.settings import Settings
from tests.e2e.lab.watch import Change

SERVER_LABELS = {"stock": "corosync-qnetd", "safe": "thirdvote"}

DEFAULT_CLUSTERS_PER_SERVER = 2

# A cluster has settled when both nodes are connected, and the same one is quorate for this long.
STEADY_S = 5.0

POLL_INTERVAL_S = 0.1


class Restart(NamedTuple):
    """The effect of one restart of the arbitrator. The field names appear in the progress log."""

    # Whether the other node became quorate, even briefly.
    moved: bool
    # How long neither node was quorate.
    without_s: float


def wait_for_holder(cluster: Cluster[Arbitrator]) -> int:
    """Wait until the split cluster has settled, and return the ID of the quorate node."""
    deadline = time.monotonic() + settle_timeout_s(cluster)
    steady_since = time.monotonic()
    previous_partition = None
    while time.monotonic() < deadline:
        cluster.watch.read()
        are_connected = all(get_last_send_time(node) is not None for node in cluster.nodes)
        partition = find_quorate_partition(cluster.watch.now) if are_connected else None
        if partition is None or partition != previous_partition:
            steady_since = time.monotonic()
            previous_partition = partition
        elif time.monotonic() > steady_since + STEADY_S:
            (node_id,) = partition
            return node_id
        time.sleep(POLL_INTERVAL_S)
    raise AssertionError(f"no node has quorum for {STEADY_S:g} s: {cluster.watch.format_states()}")


def time_without_quorum(changes: Sequence[Change], end: float) -> float:
    """Return how long no node was quorate, given the changes up to `end` in chronological order."""
    is_quorate_by_node: dict[int, bool] = {}
    total_s = 0.0
    end_times = [change.at for change in changes[1:]] + [end]
    for change, until in zip(changes, end_times, strict=True):
        is_quorate_by_node[change.node] = change.state.quorate
        if not any(is_quorate_by_node.values()):
            total_s += until - change.at
    return total_s


def restart_arbitrator(cluster: Cluster[Arbitrator], old_holder: int) -> tuple[int, Restart]:
    """Restart the arbitrator, and return the node that then holds the vote, and the effect."""
    started_at = time.monotonic()
    cluster.arbitrator.stop_server()
    cluster.arbitrator.start_server()
    new_holder = wait_for_holder(cluster)
    changes = cluster.watch.changes(started_at)
    has_moved = any(change.state.quorate for change in changes if change.node != old_holder)
    return new_holder, Restart(has_moved, time_without_quorum(changes, time.monotonic()))


def measure(
    server: str, restart_count: int, directory: Path, certificates: CertificateCache
) -> list[Restart]:
    """Split a two-node cluster, and restart its arbitrator repeatedly."""
    restarts = []
    factory = ARBITRATOR_FACTORIES[server]
    with running_cluster(Settings(), 2, factory, directory, certificates) as cluster:
        cluster.switch.partition(["n1"], ["n2"])
        holder = wait_for_holder(cluster)
        for _ in range(restart_count):
            holder, restart = restart_arbitrator(cluster, holder)
            message = f"{SERVER_LABELS[server]}: node {holder} has the vote, {restart}"
            print(message, file=sys.stderr, flush=True)
            restarts.append(restart)
    return restarts


def _measure_in_parallel(restart_count: int, cluster_count: int) -> dict[str, list[Restart]]:
    """Distribute each server's restarts over `cluster_count` clusters, and run them all at once."""
    restarts_by_server: dict[str, list[Restart]] = {server: [] for server in SERVER_LABELS}
    with (
        tempfile.TemporaryDirectory(prefix="thirdvote-apart-") as root,
        ThreadPoolExecutor(len(SERVER_LABELS) * cluster_count) as pool,
    ):
        certificates = CertificateCache(Path(root) / "certificates")
        jobs = []
        for server in SERVER_LABELS:
            for index in range(cluster_count):
                count = len(range(index, restart_count, cluster_count))
                directory = Path(root) / f"{server}{index}"
                jobs.append((server, pool.submit(measure, server, count, directory, certificates)))
        for server, future in jobs:
            restarts_by_server[server] += future.result()
    return restarts_by_server


def _summarize(restarts: Sequence[Restart]) -> dict[str, str]:
    outages = Summary.from_values(restart.without_s for restart in restarts)
    return {
        "restarts": str(len(restarts)),
        "the vote moved to the other node": str(sum(restart.moved for restart in restarts)),
        "no node had quorum, s": str(outages),
    }


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.apart", description=__doc__)
    parser.add_argument(
        "--restarts", type=int, default=60, help="restarts of each program (default: %(default)s)"
    )
    parser.add_argument(
        "--at-once",
        type=int,
        default=DEFAULT_CLUSTERS_PER_SERVER,
        help="clusters of each program (default: %(default)s)",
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
    restarts = _measure_in_parallel(arguments.restarts, arguments.at_once)
    summaries = {label: _summarize(restarts[server]) for server, label in SERVER_LABELS.items()}
    print(json.dumps(summaries, indent=1))
    if arguments.write:
        document = {"run": describe_invocation("bench.apart"), "servers": summaries}
        APART_PATH.write_text(json.dumps(document, indent=1) + "\n", encoding="utf-8")
        documents.main()
    if any(restart.moved for restart in restarts["safe"]):
        print("fault: thirdvote moved the vote to the other node", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
