"""Waiting for a condition in synchronous tests. Async tests use `loop_clock.wait_until`."""

import time
from pathlib import Path

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S

# Polls take at most a quarter of the time, unless that would delay a test by more than 2 s.
BACKOFF_FACTOR = 3
MAX_BACKOFF_S = 2.0


def poll_until(condition, description, timeout_s=WAIT_TIMEOUT_S, interval_s=0.05):
    """Call `condition` until it returns a true value, and return that value."""
    deadline = time.monotonic() + timeout_s
    while True:
        started_at = time.monotonic()
        if result := condition():
            return result
        assert time.monotonic() < deadline, f"timed out after {timeout_s} s: {description}"
        pause_after_poll(started_at, interval_s)


def pause_after_poll(started_at, interval_s):
    """Sleep for `interval_s`, or longer if the poll that began at `started_at` was slow.

    A poll that starts a program would otherwise take processor time from what the test waits for.
    """
    backoff_s = min(BACKOFF_FACTOR * (time.monotonic() - started_at), MAX_BACKOFF_S)
    time.sleep(max(interval_s, backoff_s))


def has_exited(pid):
    """Return whether a process that is not our child has exited, even if nobody has reaped it."""
    # A pidfd would be simpler, but conda's Python lacks `os.pidfd_open`.
    try:
        status = Path(f"/proc/{pid}/status").read_text(encoding="ascii").splitlines()
    except (FileNotFoundError, ProcessLookupError):
        return True
    # The main thread can be a zombie while other threads still hold the files open.
    return "State:\tZ (zombie)" in status and "Threads:\t1" in status
