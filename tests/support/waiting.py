"""Waiting for a condition in synchronous tests. Async tests use `loop_clock.wait_until`."""

import time

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S


def poll_until(condition, description, timeout_s=WAIT_TIMEOUT_S, interval_s=0.05):
    """Call `condition` until it returns a true value, and return that value."""
    deadline = time.monotonic() + timeout_s
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out after {timeout_s} s: {description}"
        time.sleep(interval_s)
    return result
