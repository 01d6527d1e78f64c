"""Run many schedules in parallel, summarise the results, and shrink failing schedules."""

from __future__ import annotations

import gc
import multiprocessing
import signal
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass, field, fields, replace
from functools import partial
from itertools import islice

from thirdvote.errors import UserError
from thirdvote.sim.faults import Outcome, run
from thirdvote.sim.generate import Overrides, draw
from thirdvote.sim.invariants import MAX_OVERLAP_S, Invariant, Measurements, Violation
from thirdvote.sim.schedule import Schedule, Setup

# The number of runs that a worker does before it reports, which takes about half a second.
BATCH_SIZE = 50

# The number of batches that are queued per worker, so that none runs out of work.
PREFETCH_BATCHES = 4

Batch = tuple[Schedule, ...]

# Runs one schedule. Tests pass a function that makes further checks.
Run = Callable[[Schedule], Outcome]


@dataclass(slots=True)
class Summary(Measurements):
    """The combined results of several runs.

    Attributes:
        faults: The number of scheduled faults, by type.
        overlaps: The number of runs with an unexcused overlap longer than `MAX_OVERLAP_S`.
    """

    runs: int = 0
    steps: int = 0
    faults: Counter[str] = field(default_factory=Counter)
    overlaps: int = 0
    failures: list[tuple[Schedule, Violation]] = field(default_factory=list)

    def add(self, outcome: Outcome) -> None:
        self.runs += 1
        self.steps += outcome.steps
        self.faults.update(type(fault).__name__ for fault in outcome.schedule.faults)
        if outcome.measurements.overlap_s > MAX_OVERLAP_S:
            self.overlaps += 1
        if outcome.failure is not None:
            self.failures.append((outcome.schedule, outcome.failure))
        self.include(outcome.measurements)

    def merge(self, other: Summary) -> None:
        self.runs += other.runs
        self.steps += other.steps
        self.faults.update(other.faults)
        self.overlaps += other.overlaps
        self.failures += other.failures
        self.include(other)


def run_seeds(first_seed: int, runs: int, jobs: int, overrides: Overrides) -> Iterator[Summary]:
    """Run the random schedules of consecutive seeds, and yield summaries as `run_all` does."""
    return run_all((draw(seed, overrides) for seed in range(first_seed, first_seed + runs)), jobs)


def run_all(schedules: Iterable[Schedule], jobs: int, run: Run = run) -> Iterator[Summary]:
    """Run the schedules in `jobs` processes, and yield the running total after each batch.

    The same `Summary` object is yielded each time. The caller may stop at any point.
    """
    batches = _iter_batches(schedules)
    summaries = (
        map(partial(_run_batch, run), batches) if jobs == 1 else _run_in_pool(run, batches, jobs)
    )
    total = Summary()
    for summary in summaries:
        total.merge(summary)
        yield total


def _iter_batches(schedules: Iterable[Schedule]) -> Iterator[Batch]:
    remaining = iter(schedules)
    while batch := tuple(islice(remaining, BATCH_SIZE)):
        yield batch


def _run_in_pool(run: Run, batches: Iterable[Batch], jobs: int) -> Iterator[Summary]:
    """Yield each batch's summary in order. Few batches are queued ahead, to bound memory use."""
    pool = ProcessPoolExecutor(jobs, multiprocessing.get_context("fork"), _init_worker)
    pending: deque[Future[Summary]] = deque()
    try:
        for batch in batches:
            pending.append(pool.submit(_run_batch, run, batch))
            if len(pending) > PREFETCH_BATCHES * jobs:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()
    except BrokenProcessPool:
        raise UserError(
            "a process of the simulator was killed",
            "if the memory was full, use fewer processes: --jobs 1",
        ) from None
    finally:
        pool.shutdown(cancel_futures=True)


def _run_batch(run: Run, batch: Batch) -> Summary:
    """Run a batch with garbage collection off. Worlds have cycles, so collect at the end."""
    summary = Summary()
    gc_was_enabled = gc.isenabled()
    gc.disable()
    try:
        for schedule in batch:
            summary.add(_run_guarded(run, schedule))
    finally:
        if gc_was_enabled:
            gc.enable()
        gc.collect()
    return summary


def _run_guarded(run: Run, schedule: Schedule) -> Outcome:
    """Run a schedule. An error outside the simulation counts as a failure of just this run."""
    try:
        return run(schedule)
    except Exception as error:
        text = f"{type(error).__name__}: {error}"
        failure = Violation(Invariant.PROGRAM, at=0.0, step=0, text=text)
        return Outcome(schedule, failure, Measurements(), changes=(), steps=0)


def _init_worker() -> None:
    """Leave Ctrl-C to the parent, and exempt the inherited objects from garbage collection."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    gc.freeze()


MAX_SHRINK_RUNS = 400
DEFAULT_SETUP = Setup()

# Shrinking never resets these, because they define what kind of cluster has failed.
_FIXED_SETUP_FIELDS = ("handover", "nodes", "algorithm", "arbitrators")


def run_and_shrink(schedule: Schedule, run: Run = run) -> Outcome | None:
    """Run a schedule and shrink it. Return None if it does not fail."""
    outcome = _run_guarded(run, schedule)
    return None if outcome.failure is None else shrink(outcome, partial(_run_guarded, run))


def shrink(outcome: Outcome, run: Run = run) -> Outcome:
    """Simplify a failed run's schedule for as long as it still breaks the same invariant.

    Return the outcome of the simplest schedule found within `MAX_SHRINK_RUNS` runs.
    """
    assert outcome.failure is not None
    invariant = outcome.failure.invariant
    runs = 0
    has_shrunk = True
    while has_shrunk and runs < MAX_SHRINK_RUNS:
        has_shrunk = False
        failed_at = outcome.failure.at if outcome.failure else 0.0
        for candidate in _simplify(outcome.schedule, failed_at):
            runs += 1
            result = run(candidate)
            if result.failure is not None and result.failure.invariant is invariant:
                outcome = result
                has_shrunk = True
                break
            if runs >= MAX_SHRINK_RUNS:
                break
    return outcome


def _simplify(schedule: Schedule, failed_at: float) -> Iterator[Schedule]:
    """Yield variants with fewer faults, a setup closer to the default, or rounder times."""
    faults = schedule.faults
    before_failure = tuple(fault for fault in faults if fault.at <= failed_at)
    if len(before_failure) < len(faults):
        yield replace(schedule, faults=before_failure)

    for index in range(len(faults)):
        yield replace(schedule, faults=faults[:index] + faults[index + 1 :])

    for name in (setup_field.name for setup_field in fields(Setup)):
        default = getattr(DEFAULT_SETUP, name)
        if name not in _FIXED_SETUP_FIELDS and getattr(schedule.setup, name) != default:
            yield replace(schedule, setup=replace(schedule.setup, **{name: default}))

    for index, fault in enumerate(faults):
        if round(fault.at, 1) != fault.at:
            rounded = replace(fault, at=round(fault.at, 1))
            yield replace(schedule, faults=(*faults[:index], rounded, *faults[index + 1 :]))
