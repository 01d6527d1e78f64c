"""Run a test's own program as a real child process of a `ChildSupervisor`."""

import asyncio

from tests.support.loop_clock import wait_until
from thirdvote.common.children.supervisor import ChildSupervisor
from thirdvote.core.settings import Settings


def install_program(directory, monkeypatch, program):
    """Let child processes import `program` as the module `child_of_this_test`."""
    (directory / "child_of_this_test.py").write_text(program, encoding="utf-8")
    monkeypatch.setenv("PYTHONPATH", str(directory))


def make_supervisor(directory, monkeypatch, program):
    """Return a supervisor for `program` and the list that collects its events."""
    install_program(directory, monkeypatch, program)
    events = []
    return ChildSupervisor("enrolment", "child_of_this_test", Settings(), events.append), events


def supervise_until(process, condition):
    """Run a supervisor until `condition` holds, and return its status from just before the stop."""

    async def run():
        process.start()
        await wait_until(condition)
        status = process.status()
        await process.stop()
        return status

    return asyncio.run(run())
