"""The event loop and clocks of the discrete-event simulation.

Simulated time jumps from one scheduled callback to the next. The engine keeps the *true time*. Each
host has a `Clock`, whose *local time* has its own offset and drift.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable

Callback = Callable[[], object]

# More than LIVELOCK_STEPS steps within LIVELOCK_WINDOW_S are a livelock: the programs keep replying
# to each other while time stands still. Correct runs take up to 140 steps.
LIVELOCK_WINDOW_S = 0.001
LIVELOCK_STEPS = 1_000


# Added to deadlines. Otherwise, rounding could make a clock read just before its deadline.
EPSILON_S = 1e-9


class LivelockError(Exception):
    """Simulated time has stopped advancing."""


class Timer:
    """A handle for a scheduled callback. `Timer()` is a placeholder that is not set."""

    __slots__ = ("callback",)

    def __init__(self, callback: Callback | None = None) -> None:
        self.callback = callback

    @property
    def is_set(self) -> bool:
        return self.callback is not None

    def cancel(self) -> None:
        self.callback = None


class Engine:
    """Runs callbacks in the order of their simulated time.

    Attributes:
        now: The true time in seconds.
        steps: The number of callbacks run, plus the inputs that the arbitrators have handled.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self.steps = 0
        self.stopped = False
        self._window_started_at = 0.0
        self._window_first_step = 0
        self._sequence = 0
        self._heap: list[tuple[float, int, Timer]] = []

    def at(self, when: float, callback: Callback) -> Timer:
        """Schedule a callback for a true time, or for now if that time has passed.

        Callbacks for the same time run in the order in which they were scheduled.
        """
        timer = Timer(callback)
        self._sequence += 1
        due = when if when > self.now else self.now
        heapq.heappush(self._heap, (due, self._sequence, timer))
        return timer

    def after(self, seconds: float, callback: Callback) -> Timer:
        return self.at(self.now + seconds, callback)

    def stop(self) -> None:
        """Make `run` return after the current callback."""
        self.stopped = True

    def count_step(self) -> None:
        """Count a step, and raise `LivelockError` if time has stood still for too many."""
        self.steps += 1
        if self.now > self._window_started_at + LIVELOCK_WINDOW_S:
            self._window_started_at = self.now
            self._window_first_step = self.steps
        elif self.steps > self._window_first_step + LIVELOCK_STEPS:
            raise LivelockError(f"{LIVELOCK_STEPS:,} steps within {LIVELOCK_WINDOW_S} s")

    def run(self, until: float) -> None:
        """Run all callbacks due up to and including `until`, or until `stop` is called."""
        heap = self._heap
        self.stopped = False
        while heap and heap[0][0] <= until and not self.stopped:
            when, _, timer = heapq.heappop(heap)
            callback = timer.callback
            if callback is not None:
                timer.callback = None
                self.now = when
                self.count_step()
                callback()
        if not self.stopped:
            self.now = until


class Clock:
    """A host's monotonic clock, which has an arbitrary offset and runs slightly fast or slow."""

    def __init__(self, engine: Engine, rate: float, offset: float) -> None:
        self._engine = engine
        self._rate = rate
        self._offset = offset

    def now(self) -> float:
        return self._engine.now * self._rate + self._offset

    def to_true_time(self, local: float) -> float:
        """Convert a reading of this clock to true time."""
        return (local - self._offset) / self._rate

    def after(self, seconds: float, callback: Callback) -> Timer:
        """Run `callback` when this clock has advanced by `seconds`."""
        return self._engine.after(seconds / self._rate, callback)

    def at(self, local: float, callback: Callback) -> Timer:
        """Run `callback` when this clock reads `local`."""
        return self._engine.at(self.to_true_time(local) + EPSILON_S, callback)


class Alarm:
    """A reusable timer that wakes a state machine at its next deadline, in local time."""

    def __init__(self, clock: Clock, callback: Callback) -> None:
        self._clock = clock
        self._callback = callback
        self._timer = Timer()
        self._deadline = 0.0

    def set(self, deadline: float | None) -> None:
        """Arm the alarm, unless `deadline` is None or the alarm is already due no later.

        The callback can therefore run too early. It is then expected to set the alarm again.
        """
        if deadline is None or (self._timer.is_set and self._deadline <= deadline):
            return
        self._timer.cancel()
        self._deadline = deadline
        self._timer = self._clock.at(deadline, self._callback)

    def cancel(self) -> None:
        self._timer.cancel()
