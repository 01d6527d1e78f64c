"""Run random fault sequences on clusters of real nodes, and tally the results."""

from __future__ import annotations

import itertools
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from tests.e2e.lab.arbitrator import Arbitrator, QnetdArbitrator, ThirdvoteArbitrator
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.fleet import Plan, run_fault
from tests.e2e.lab.random_steps import DAEMON_KILL_STEPS, PARTITION_STEPS, random_fault
from tests.e2e.lab.settings import Settings

NODES = 2

# The memory limit of `thirdvote node` at any time.
MAX_RESIDENT_KB = 40 * 1024

# Every third seed gives a sequence that never separates the nodes, so quorum must not be lost.
GENTLE_SEED_MODULUS = 3

MAX_FAILED_STARTS = 3


@dataclass(frozen=True)
class ClusterKind:
    """A cluster setup to run faults on."""

    name: str
    settings: Settings
    arbitrator: Callable[..., Arbitrator]
    # Fault steps to exclude.
    without: frozenset[str] = frozenset()
    # Whether the arbitrator guarantees that two partitions are never quorate.
    safe: bool = True

    @property
    def plan(self):
        return Plan(self.name, self.settings, NODES, self.arbitrator, ())


# In the last kind the daemons are never restarted, so a memory leak would show.
KINDS = (
    ClusterKind("ours on both nodes", Settings(own_daemons=frozenset({1, 2})), ThirdvoteArbitrator),
    ClusterKind(
        "one of each, heuristics",
        Settings(own_daemons=frozenset({1}), timeout_ms=4000, heuristics_s=0.5),
        ThirdvoteArbitrator,
    ),
    ClusterKind(
        "ours at corosync-qnetd",
        Settings(own_daemons=frozenset({1, 2})),
        partial(QnetdArbitrator, server="stock"),
        DAEMON_KILL_STEPS,
        safe=False,
    ),
)


@dataclass
class MemorySamples:
    """The time and memory of the first and the last sample of one daemon process."""

    first_at: float
    first_kb: int
    last_at: float
    last_kb: int

    def __str__(self):
        return (
            f"{self.first_kb / 1024:.1f} to {self.last_kb / 1024:.1f} MiB in "
            f"{(self.last_at - self.first_at) / 60:.0f} minutes"
        )


@dataclass
class Tally:
    """The results for one kind of cluster."""

    sequences: int = 0
    # Sequences in which a busy machine, not a fault, made Corosync lose its token.
    disturbed: int = 0
    failures: list[str] = field(default_factory=list)
    # Keyed by node ID and process ID.
    memory: dict[tuple[int, int], MemorySamples] = field(default_factory=dict)

    def sample_memory(self, cluster):
        now = time.monotonic()
        for node in cluster.nodes:
            if node.has_own_daemon and node.qdevice is not None and node.qdevice.running:
                resident = node.qdevice.resident_kb
                samples = self.memory.setdefault(
                    (node.number, node.qdevice.pid), MemorySamples(now, resident, now, resident)
                )
                samples.last_at = now
                samples.last_kb = resident


# Reports one line, and the evidence for it, if any.
Report = Callable[[str, str], None]


def run(kind, deadline, directory, tally, report, seed=None):
    """Run fault sequences until the monotonic `deadline`, and finish the last one.

    A cluster that cannot be repaired is replaced.
    """
    failed_starts = 0
    for number in itertools.count():
        if time.monotonic() >= deadline or failed_starts == MAX_FAILED_STARTS:
            return
        try:
            with running_cluster(
                kind.settings, NODES, kind.arbitrator, directory / str(number)
            ) as cluster:
                failed_starts = 0
                for result in _sequences(kind, cluster, deadline, seed):
                    record_result(kind, result, tally, report)
                    if result.error is None:
                        tally.sample_memory(cluster)
        except Exception as error:
            failed_starts += 1
            tally.failures.append(f"{kind.name}: a cluster did not start or end")
            report(tally.failures[-1], _format_error(error))


def _sequences(kind, cluster, deadline, seed):
    for number in itertools.count(1):
        if time.monotonic() >= deadline:
            return
        sequence_seed = random.getrandbits(32) if seed is None else seed
        without = (
            kind.without | PARTITION_STEPS
            if sequence_seed % GENTLE_SEED_MODULUS == 0
            else kind.without
        )
        result = run_fault(kind.plan, cluster, random_fault(number, NODES, without), sequence_seed)
        yield result
        if result.error is not None:
            return


def record_result(kind, result, tally, report):
    """Record and report the result of one sequence."""
    tally.sequences += 1
    outcome = result.outcome
    lost = outcome.lost if outcome is not None and result.fault.keeps else ()
    if outcome is not None and lost and all(len(change.state.ring) < NODES for change in lost):
        tally.disturbed += 1
        report(
            f"{kind.name}: {result.fault.name}: corosync lost its token by itself", outcome.evidence
        )
        return
    try:
        outcome = result.expect_safe() if kind.safe else result.expect()
        assert not lost, f"quorum was lost: {lost}\n{outcome.evidence}\n{result.logs}"
    except Exception as error:
        details = _format_error(error)
        tally.failures.append(f"{kind.name}: {result.fault.name}: {details.partition(chr(10))[0]}")
        report(tally.failures[-1], details)
    else:
        report(f"{kind.name}: {result.fault.name}: all votes are back", "")


def _format_error(error):
    return "\n".join([f"{error}" or repr(error), *getattr(error, "__notes__", ())])
