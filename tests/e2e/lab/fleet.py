"""Injects faults into many clusters in parallel, since a fault test spends most time waiting."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Any

from tests.e2e.lab.arbitrator import Arbitrator
from tests.e2e.lab.certificates import CertificateCache
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.network import Switch
from tests.e2e.lab.scene import Fault, Outcome, detection_s, heartbeat_s, observe
from tests.e2e.lab.settings import Settings
from tests.e2e.lab.watch import OVERLAP_RESOLUTION_S, was_cast_in_failing_ring
from tests.support.seed import derive_seed

# Starting a cluster is the CPU-intensive part, and must not disturb any measurement.
MAX_PARALLEL_STARTS = 2
# The time for all clusters to start, on a host that has other work too.
START_TIMEOUT_S = 600

MAX_ATTEMPTS = 3

# More events than one fault and its repair cause.
MAX_EVENTS = 500

# Corosync logs this after a stall, with a Unix time and a duration, both in milliseconds.
NOT_SCHEDULED = re.compile(r"was not scheduled \(@(\d+)\) for ([\d.]+) ms")

# How long a vote may count if it waited in Corosync's queue while the ring was failing.
MAX_QUEUED_VOTE_S = 0.5


@dataclass(frozen=True)
class Plan:
    """One cluster, and the faults to inject into it in sequence."""

    name: str
    settings: Settings
    nodes: int
    # Creates the arbitrator.
    kind: Callable[[Switch, Path], Arbitrator]
    faults: tuple[Fault, ...]
    # The range of the random delay before each fault. None means up to two heartbeats.
    pause_s: tuple[float, float] | None = None
    # Whether results have `events`. The arbitrator must then be `thirdvote serve`.
    records_events: bool = False


@dataclass(frozen=True)
class Result:
    """The result of injecting one fault."""

    plan: Plan
    fault: Fault
    outcome: Outcome | None
    # The error that prevented an outcome, or the cluster's recovery afterwards.
    error: Exception | None
    logs: str
    # The arbitrator's history as JSON, from the fault until the cluster had settled.
    events: tuple[dict[str, Any], ...] = ()

    def get_reasons(self, kind):
        """Return the reason that each event of this kind gives, as JSON."""
        return [_get_reason(event) for event in self.events if event["event"] == kind]

    @property
    def longest_planned_wait_s(self):
        """The longest delay that the arbitrator announced for a vote. Load cannot increase it."""
        waits_s = [
            _get_reason(event)["until"] - _get_time(event)
            for event in self.events
            if event["event"] == "held-back" and "until" in _get_reason(event)
        ]
        return max(waits_s, default=0.0)

    def expect(self):
        """Return the outcome, or raise the run's error."""
        if self.error is not None:
            raise self.error
        assert self.outcome is not None
        return self.outcome

    def expect_safe(self):
        """Like `expect`, but also assert that there was no overlap or needless loss of quorum."""
        outcome = self.expect()
        assert not self.violation, f"{self.violation}\n{outcome.evidence}\n{self.logs}"
        return outcome

    @property
    def violation(self):
        """A description of the safety violation, or "" if there was none."""
        if self.outcome is None:
            return ""
        if self.outcome.overlap_s > OVERLAP_RESOLUTION_S:
            return f"two sides had quorum for {self.outcome.overlap_s:.2f} s"
        return (
            f"quorum was lost: {self.outcome.lost}"
            if self.fault.keeps and self.outcome.lost
            else ""
        )


def run_in_parallel(plans, folder, on_result=lambda result: None, certificates=None):
    """Start all clusters, then inject their faults, and return the results.

    Each cluster has its own thread, which calls `on_result` after each fault.
    """
    plans = list(plans)
    all_started = threading.Barrier(len(plans))
    start_slots = threading.Semaphore(MAX_PARALLEL_STARTS)
    cache = certificates or CertificateCache(folder / "certificates")

    def run_plan(plan):
        with ExitStack() as stack:
            try:
                with start_slots:
                    directory = folder / re.sub(r"\W+", "-", plan.name)
                    cluster = stack.enter_context(
                        running_cluster(plan.settings, plan.nodes, plan.kind, directory, cache)
                    )
            except Exception as error:
                all_started.wait(START_TIMEOUT_S)
                return [Result(plan, fault, None, error, "") for fault in plan.faults]
            all_started.wait(START_TIMEOUT_S)
            return list(_run_faults(plan, cluster, on_result))

    with ThreadPoolExecutor(len(plans)) as pool:
        futures: list[Future[list[Result]]] = [pool.submit(run_plan, plan) for plan in plans]
        return [result for future in futures for result in future.result()]


def _run_faults(plan, cluster, on_result):
    """Yield a result for each fault. If a repair fails, the remaining faults get its error."""
    repair_error: Exception | None = None
    for index, fault in enumerate(plan.faults):
        result = (
            run_fault(plan, cluster, fault, derive_seed(plan.name, index, fault.name))
            if repair_error is None
            else Result(plan, fault, None, repair_error, "")
        )
        if result.error is not None and repair_error is None:
            try:
                cluster.restore()
            except Exception as error:
                repair_error = error
        on_result(result)
        yield result


def run_fault(plan, cluster, fault, seed):
    """Inject a fault, and then restore all votes. `seed` determines the timing.

    A safety violation leads to another attempt in two cases:

    - Corosync got no CPU time for a token timeout. That is a different fault, of the test host.
    - During random steps, a stock daemon's vote waited in Corosync's queue. docs/guarantees.md
      excludes that case.
    """
    for _ in range(MAX_ATTEMPTS):
        start = time.time()
        result = _try_fault(plan, cluster, fault, seed)
        if (
            result.error is not None
            or not result.violation
            or not (has_corosync_stalled(cluster, start) or _was_vote_queued(cluster, result))
        ):
            break
    return result


def has_corosync_stalled(cluster, since):
    """Return whether a Corosync has logged a stall of a token timeout since a Unix time."""
    for node in cluster.nodes:
        for time_ms, duration_ms in NOT_SCHEDULED.findall(
            (node.logs / "corosync" / "corosync.log").read_text(errors="replace")
        ):
            if int(time_ms) / 1000 >= since and float(duration_ms) >= cluster.settings.token_ms:
                return True
    return False


def _was_vote_queued(cluster, result):
    """Return whether a stock daemon that regained its vote in a failing ring explains the overlap.

    `thirdvote node` casts no vote in such a ring.
    """
    outcome = result.outcome
    if (
        not result.fault.is_random
        or outcome is None
        or not OVERLAP_RESOLUTION_S < outcome.overlap_s < MAX_QUEUED_VOTE_S
    ):
        return False
    changes = cluster.watch.changes(outcome.start)
    within_s = detection_s(cluster)
    return any(
        was_cast_in_failing_ring(changes, node.number, within_s)
        for node in cluster.nodes
        if not node.has_own_daemon
    )


def _try_fault(plan, cluster, fault, seed):
    outcome = None
    logs = ""
    try:
        outcome = observe(
            cluster, fault, seed, plan.pause_s or (0.0, 2 * heartbeat_s(plan.settings))
        )
        settled_at = time.monotonic()
        logs = cluster.evidence()
        cluster.restore()
        events = _read_events(cluster, outcome.start, settled_at) if plan.records_events else ()
        overlap_s = cluster.watch.overlap(outcome.start)
        # An overlap during the repair counts too.
        if overlap_s > outcome.overlap_s:
            logs = cluster.evidence()
            outcome = replace(outcome, overlap_s=overlap_s)
    except Exception as error:
        error.add_note(f"{plan.name}: {fault.name}")
        error.add_note(cluster.evidence())
        return Result(plan, fault, outcome, error, logs)
    return Result(plan, fault, outcome, None, logs, events)


def _read_events(cluster, start, end):
    """Return the arbitrator's events between two monotonic times."""
    with cluster.arbitrator.control_client() as client:
        events = client.request({"command": "history", "limit": MAX_EVENTS})["events"]
    clock_offset_s = time.time() - time.monotonic()
    return tuple(event for event in events if start <= _get_time(event) - clock_offset_s <= end)


def _get_time(event):
    return datetime.fromisoformat(event["time"]).timestamp()


def _get_reason(event):
    return event["fact"]["why"]["parts"][0]
