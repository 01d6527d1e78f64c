"""Keep the daemon responsive on a node that is overloaded or swapping."""

from __future__ import annotations

import ctypes
import os
import threading

from thirdvote.errors import describe_error

# Flags for mlockall(2).
MCL_CURRENT = 1
MCL_FUTURE = 2
MCL_ONFAULT = 4

# The lowest real-time priority. It is above ordinary processes, but below Corosync, which has the
# highest and must be able to answer the daemon's calls.
REALTIME_PRIORITY = 1


def enter_real_time() -> list[str]:
    """Lock the daemon in memory and give it a real-time priority, as Corosync does for itself.

    Call this before starting any threads, so that they inherit both.

    Returns:
        A message for each step that failed. The daemon also works without them.
    """
    steps = (
        (_lock_memory, "lock its memory"),
        (_set_real_time_priority, "get a real-time priority"),
    )
    errors = []
    for step, description in steps:
        try:
            step()
        except OSError as error:
            errors.append(f"the daemon cannot {description}: {describe_error(error)}")
    return errors


def _lock_memory() -> None:
    """Lock each page when it is first used. Root has no limit on locked memory.

    Corosync locks everything up front, including unused parts of libraries, thread stacks and its
    ring buffers of 1 MiB each. With TLS and two connections to Corosync, the daemon was measured at
    36.5 MiB without locking, 36.7 MiB with this method, and 62.1 MiB with Corosync's.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.mlockall(MCL_CURRENT | MCL_FUTURE | MCL_ONFAULT) != 0:
        errno = ctypes.get_errno()
        raise OSError(errno, os.strerror(errno))


def _set_real_time_priority() -> None:
    assert threading.active_count() == 1, (
        "the priority belongs to a thread, and only threads that it starts inherit it"
    )
    os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(REALTIME_PRIORITY))
