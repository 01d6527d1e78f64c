"""Simulate a crash at a chosen step of a change to the file system."""

import os
import sys

# The audit events that count as a step.
STEP_EVENTS = ("os.rename", "os.remove", "os.rmdir", "os.mkdir", "os.chown", "shutil.rmtree")


def run_until_crash(change, steps):
    """Run `change` in a child process that exits just before step number `steps`, counted from 1.

    Return whether `change` finished before it reached that step.
    """
    child_pid = os.fork()
    if child_pid:
        _, status = os.waitpid(child_pid, 0)
        return status == 0
    remaining = steps

    def count_step(event, arguments):
        nonlocal remaining
        if event in STEP_EVENTS:
            remaining -= 1
            if not remaining:
                os._exit(1)

    sys.addaudithook(count_step)
    change()
    os._exit(0)
