"""Measures on real Corosync nodes what a LAN cable that loses packets does to their quorum.

`python -m bench.packet_loss --write` puts the table into bench/README.md.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import product
from pathlib import Path
from random import Random
from typing import NamedTuple

from bench import documents
from bench.machine import describe_invocation
from bench.measurements import PACKET_LOSS_PATH
from tests.e2e.lab.arbitrator import QnetdArbitrator, ThirdvoteArbitrator
from tests.e2e.lab.certificates import CertificateCache
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.requirements import get_nodes_skip_reason
from tests.e2e.lab.second_link import add_second_link
from tests.e2e.lab.settings import Settings
from tests.e2e.lab.watch import OVERLAP_RESOLUTION_S, Change
from thirdvote.core.portable.quorum_device import DEFAULT_TIMEOUT_MS, RECOMMENDED_TIMEOUT_MS
from thirdvote.core.voting.ha_guests import MIN_CONTACT_S

SERVERS = {
    "corosync-qnetd": partial(QnetdArbitrator, server="stock"),
    "thirdvote": ThirdvoteArbitrator,
}
# The quorum device's timeout, and the number of Corosync links.
SETUPS = {
    "default `timeout`": (DEFAULT_TIMEOUT_MS, 1),
    f"`timeout: {RECOMMENDED_TIMEOUT_MS}`": (RECOMMENDED_TIMEOUT_MS, 1),
    "two links": (RECOMMENDED_TIMEOUT_MS, 2),
}

# After a shorter contact, thirdvote would count the loser of the first split as stale at once.
HEALTHY_S = MIN_CONTACT_S + 20
# This is longer than any wait that ends without a person.
DEAD_LINK_S = 50
# A node with HA guests fences itself after this long without quorum.
WATCHDOG_S = 60

OVERLAPS_LABEL = "both nodes had quorum, although split"


class Outcome(NamedTuple):
    """The result of one trial. The last two fields are about the healthy node."""

    has_split: bool
    overlap_s: float
    longest_without_quorum_s: float
    ends_with_quorum: bool


def find_longest_without_quorum(changes: Sequence[Change], end: float) -> float:
    """Return the longest time for which a node lacked quorum, given its changes up to `end`."""
    longest_s = current_s = 0.0
    end_times = [change.at for change in changes[1:]] + [end]
    for change, until in zip(changes, end_times, strict=True):
        current_s = 0.0 if change.state.quorate else current_s + until - change.at
        longest_s = max(longest_s, current_s)
    return longest_s


def run_trial(
    server: str, setup: str, seed: int, root: Path, certificates: CertificateCache
) -> Outcome:
    """Start a cluster, let one node's LAN cable lose packets, and then let it fail."""
    random = Random(seed)
    percent = random.randint(20, 80)
    lossy_s = random.uniform(70, 100)

    timeout_ms, links = SETUPS[setup]
    settings = Settings(timeout_ms=timeout_ms)
    directory = root / f"{server}-{timeout_ms}-{links}-{seed}"
    with running_cluster(settings, 2, SERVERS[server], directory, certificates) as cluster:
        faulty, healthy = reversed(cluster.nodes) if seed % 2 else cluster.nodes
        if links == 2:
            add_second_link(cluster)
        time.sleep(HEALTHY_S)

        started_at = time.monotonic()
        cluster.switch.lose_packets(faulty.name, percent)
        time.sleep(lossy_s)
        cluster.switch.partition([faulty.name], [healthy.name, cluster.arbitrator.name])
        time.sleep(DEAD_LINK_S)

        changes = cluster.watch.changes(started_at)
        healthy_changes = [change for change in changes if change.node == healthy.number]
        outcome = Outcome(
            has_split=any(len(change.state.ring) == 1 for change in changes),
            overlap_s=cluster.watch.overlap(started_at),
            longest_without_quorum_s=find_longest_without_quorum(healthy_changes, time.monotonic()),
            ends_with_quorum=healthy_changes[-1].state.quorate,
        )
    print(f"{directory.name}, {percent} % at {faulty.name}: {outcome}", file=sys.stderr, flush=True)
    return outcome


def _summarize(outcomes: Sequence[Outcome]) -> dict[str, str]:
    overlaps = [trial.overlap_s for trial in outcomes if trial.overlap_s > OVERLAP_RESOLUTION_S]
    outages = sum(trial.longest_without_quorum_s >= WATCHDOG_S for trial in outcomes)
    waits = sum(not trial.ends_with_quorum for trial in outcomes)
    return {
        "trials": str(len(outcomes)),
        "the cluster split": str(sum(trial.has_split for trial in outcomes)),
        OVERLAPS_LABEL: str(len(overlaps)),
        "longest overlap, s": f"{max(overlaps, default=0):.1f}",
        f"the healthy node lacked quorum for {WATCHDOG_S} s in a row": str(outages),
        "the healthy node lacked quorum at the end": str(waits),
    }


def _measure(trial_count: int, cluster_count: int) -> dict[str, dict[str, str]]:
    """Run the same trials for each setup, side by side so that they meet the same load."""
    with (
        tempfile.TemporaryDirectory(prefix="thirdvote-loss-") as root,
        ThreadPoolExecutor(cluster_count) as pool,
    ):
        certificates = CertificateCache(Path(root) / "certificates")
        jobs_by_setup = {}
        for seed, setup, server in product(range(trial_count), SETUPS, SERVERS):
            job = pool.submit(run_trial, server, setup, seed, Path(root), certificates)
            jobs_by_setup.setdefault(f"{server}, {setup}", []).append(job)
    return {
        setup: _summarize([job.result() for job in jobs]) for setup, jobs in jobs_by_setup.items()
    }


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.packet_loss", description=__doc__)
    parser.add_argument("--trials", type=int, default=30, help="per setup (default: %(default)s)")
    parser.add_argument("--at-once", type=int, default=12, help="clusters (default: %(default)s)")
    parser.add_argument("--write", action="store_true", help="update bench/README.md")
    arguments = parser.parse_args()
    if reason := get_nodes_skip_reason():
        print(f"error: {reason}", file=sys.stderr)
        return 1
    summaries = _measure(arguments.trials, arguments.at_once)
    print(json.dumps(summaries, indent=1))
    if arguments.write:
        document = {"run": describe_invocation("bench.packet_loss"), "servers": summaries}
        PACKET_LOSS_PATH.write_text(json.dumps(document, indent=1) + "\n", encoding="utf-8")
        documents.main()
    # With one link, an overlap is a known exception to the guarantee.
    if int(summaries["thirdvote, two links"][OVERLAPS_LABEL]):
        print(f"fault: thirdvote, two links: {OVERLAPS_LABEL}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
