"""Share CPU time fairly between connections when the arbitrator is overloaded.

A TLS handshake costs as much as a dozen echoes (the nodes' heartbeats), and after a restart
thousands of nodes want one in the same second. `Scheduler` queues such work and runs it in short
time slices, so that connected nodes still get prompt replies. `CpuBudget` identifies connections
that use more than their share. This module does no I/O.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, TypeVar

# About four handshakes on a slow CPU. The delay must stay below a tenth of the shortest interval
# between two echoes, which is 83 ms.
TIME_SLICE_S = 0.002

# corosync-qdevice gives up 8 s after it starts to connect, and has other steps to wait for too.
STALE_AFTER_S = 4.0

# Any peer can claim to belong to a cluster that needs the vote urgently, so every fourth turn goes
# to the others.
MAX_CONSECUTIVE_URGENT = 3

# The capacity of a `CpuBudget`. A split of two nodes needs a tenth of this, plus any link test.
CPU_BURST_S = 0.02

# The seconds of CPU time that a `CpuBudget` regains per second.
CPU_REFILL_RATE = 0.1

T = TypeVar("T")


class FairQueue(Generic[T]):
    """A queue with three priorities, each of which is served in order of arrival.

    1. Urgent items, such as nodes that have joined or are joining, and nodes that their cluster
       may need for quorum.
    2. Normal items.
    3. Stale items: normal ones that have waited for more than `STALE_AFTER_S`. Their nodes are
       about to give up and reconnect, so the work is probably wasted.

    All times are in seconds on a monotonic clock.
    """

    def __init__(self) -> None:
        self._urgent: deque[T] = deque()
        # Pairs of arrival time and item.
        self._normal: deque[tuple[float, T]] = deque()
        self._stale: deque[T] = deque()
        self._consecutive_urgent = 0

    def __len__(self) -> int:
        return len(self._urgent) + len(self._normal) + len(self._stale)

    def push(self, item: T, now: float, *, urgent: bool) -> None:
        if urgent:
            self._urgent.append(item)
        else:
            self._normal.append((now, item))

    def pop(self, now: float) -> T:
        """Remove and return the next item, or raise IndexError if the queue is empty."""
        while self._normal and self._normal[0][0] < now - STALE_AFTER_S:
            _, item = self._normal.popleft()
            self._stale.append(item)

        others_are_waiting = bool(self._normal or self._stale)
        must_yield = others_are_waiting and self._consecutive_urgent >= MAX_CONSECUTIVE_URGENT
        if self._urgent and not must_yield:
            self._consecutive_urgent += 1
            return self._urgent.popleft()

        self._consecutive_urgent = 0
        if self._normal:
            _, item = self._normal.popleft()
            return item
        return self._stale.popleft()


class Scheduler(Generic[T]):
    """Passes queued items to `handler`, yielding to the event loop after each `TIME_SLICE_S`."""

    def __init__(
        self,
        handler: Callable[[T], object],
        call_soon: Callable[[Callable[[], None]], object],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.clock = clock
        self._handler = handler
        self._call_soon = call_soon
        self._queue: FairQueue[T] = FairQueue()
        self._is_scheduled = False

    def submit(self, item: T, *, urgent: bool) -> None:
        self._queue.push(item, self.clock(), urgent=urgent)
        self._schedule_slice()

    def _schedule_slice(self) -> None:
        if not self._is_scheduled and self._queue:
            self._is_scheduled = True
            self._call_soon(self._run_slice)

    def _run_slice(self) -> None:
        self._is_scheduled = False
        now = self.clock()
        deadline = now + TIME_SLICE_S
        try:
            while self._queue and now < deadline:
                self._handler(self._queue.pop(now))
                now = self.clock()
        finally:
            self._schedule_slice()


@dataclass(slots=True, weakref_slot=True)
class CpuBudget:
    """A token bucket of CPU time. While it is empty, its connections must queue for each read.

    The nodes of each cluster share a budget, and so do all connections that have not joined one.
    A flood therefore gets only the time that others leave unused. A node needs about 0.1 ms for an
    echo, and a few ms when its membership changes.
    """

    remaining_s: float = CPU_BURST_S
    refilled_at: float = 0.0

    def is_exhausted(self, now: float) -> bool:
        """Return whether the budget is used up, after refilling it for the elapsed time."""
        refill_s = CPU_REFILL_RATE * (now - self.refilled_at)
        self.remaining_s = min(CPU_BURST_S, self.remaining_s + refill_s)
        self.refilled_at = now
        return self.remaining_s <= 0

    def consume(self, seconds: float) -> None:
        # Cap the debt, so that a node is served promptly again soon after it stops flooding.
        self.remaining_s = max(-CPU_BURST_S, self.remaining_s - seconds)
