"""Execute a list of steps, and undo them in reverse order if one fails or the user interrupts.

A signal does not abort the running command. It only sets a flag, which is checked between steps
and while waiting. A step that fails is undone too, so its undo must cope with partial work.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from types import FrameType

from thirdvote.errors import UserError
from thirdvote.node_setup.execution.host import Host, LinePrinter, Systemd, filter_hosts

POLL_INTERVAL_S = 0.3

# SIGHUP arrives when the terminal closes, or its SSH connection breaks.
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Interrupted(UserError):
    """A signal asked the run to stop."""


class FollowUpError(UserError):
    """The change has succeeded and stays, but the user has to complete it."""


@dataclass
class InterruptFlag:
    """Records that a signal has arrived, so that the run can stop at a safe point."""

    is_set: bool = False

    def check(self) -> None:
        """Raise `Interrupted` if a signal has arrived."""
        if self.is_set:
            raise Interrupted("interrupted", None)

    def wait(self, condition: Callable[[], bool], timeout_s: float) -> bool:
        """Poll until `condition` holds. Return False on timeout, or raise `Interrupted`."""
        deadline = time.monotonic() + timeout_s
        while True:
            self.check()
            if condition():
                return True
            if time.monotonic() >= deadline:
                return False
            time.sleep(POLL_INTERVAL_S)

    def wait_for_hosts(
        self, hosts: Sequence[Host], condition: Callable[[Host], bool], timeout_s: float
    ) -> Host | None:
        """Poll until `condition` holds on all hosts.

        Return None on success. On timeout, return the first host on which it does not hold.
        """
        lagging: list[Host] = []

        def holds_everywhere() -> bool:
            lagging[:] = filter_hosts(hosts, lambda host: not condition(host))
            return not lagging

        return None if self.wait(holds_everywhere, timeout_s) else lagging[0]

    def _on_signal(self, signum: int, frame: FrameType | None) -> None:
        self.is_set = True


@contextmanager
def interruptible() -> Iterator[InterruptFlag]:
    """Within the block, let `SIGNALS` set the yielded flag instead of ending the process."""
    interruption = InterruptFlag()
    previous_handlers = {}
    for signum in SIGNALS:
        # An ignored signal stays ignored, such as SIGHUP under nohup.
        if signal.getsignal(signum) is not signal.SIG_IGN:
            previous_handlers[signum] = signal.signal(signum, interruption._on_signal)
    try:
        yield interruption
    finally:
        for signum, handler in previous_handlers.items():
            signal.signal(signum, handler)


@dataclass(frozen=True, slots=True)
class SetupStep:
    """An action, and optionally the action that reverses it."""

    # Printed before `do`. A step without a description is silent.
    description: str
    do: Callable[[], None]
    undo: Callable[[], None] | None = None
    # Printed before `undo`, unless it is empty.
    undo_description: str = ""
    # The change has succeeded when this step is reached. From here on, nothing is interrupted or
    # undone.
    is_final: bool = False
    # Printed instead of `description`, except in a dry run.
    progress: str | None = None


def summarize(steps: Sequence[SetupStep], hosts: Sequence[Host]) -> list[SetupStep]:
    """Print one line for each node, and one for the last step, which waits for the result."""
    lines = [f"{host.name}: set up the quorum device" for host in hosts]
    headings = [SetupStep("", lambda: None, progress=line) for line in lines]
    last = max(index for index, step in enumerate(steps) if step.description)
    return [*headings, *(replace(step, progress="") for step in steps[:last]), *steps[last:]]


def undo_only_step(undo: Callable[[], None], description: str = "") -> SetupStep:
    """Return a step that does nothing, to schedule `undo` after the undos of all later steps."""
    return SetupStep("", lambda: None, undo, description)


def restart_on_undo_step(
    hosts: Sequence[Host], services: Systemd, print_line: LinePrinter
) -> SetupStep:
    """Return a step whose undo starts the daemons on `hosts`.

    Put it first, so that its undo runs after Corosync has loaded the old device again.
    """

    def undo() -> None:
        for host in hosts:
            # A failure on one node must not leave the daemon stopped on the others.
            description = f"{host.name}: start {services.unit(host)} again"
            _undo_step(undo_only_step(partial(services.restore, host), description), print_line)

    return undo_only_step(undo)


def perform(
    steps: Sequence[SetupStep], print_line: LinePrinter, interruption: InterruptFlag
) -> None:
    """Execute the steps. On an exception, undo those that were started, and re-raise it.

    Nothing is undone once a step with `is_final` has been reached. Such a step may raise
    `FollowUpError`, which is re-raised only after the remaining steps have cleaned up.
    """
    started: list[SetupStep] = []
    is_committed = False
    follow_up: FollowUpError | None = None
    try:
        for step in steps:
            if step.is_final:
                is_committed = True
                started.clear()
            if not is_committed:
                interruption.check()
                started.append(step)
            progress = step.description if step.progress is None else step.progress
            if progress:
                print_line(progress)
            try:
                step.do()
            except FollowUpError as error:
                follow_up = error
    except BaseException as error:
        _undo(started, print_line, error)
        raise
    if follow_up is not None:
        raise follow_up


def _undo(steps: list[SetupStep], print_line: LinePrinter, cause: BaseException) -> None:
    """Undo the steps in reverse order. If an undo fails, report that and continue."""
    to_undo = [step for step in reversed(steps) if step.undo is not None]
    if to_undo:
        reason = cause if isinstance(cause, UserError) else "internal error"
        print_line(f"{reason}: undoing all changes")
    for step in to_undo:
        _undo_step(step, print_line)


def _undo_step(step: SetupStep, print_line: LinePrinter) -> None:
    """Undo one step, and print any error instead of raising it."""
    assert step.undo is not None
    if step.undo_description:
        print_line(f"undo: {step.undo_description}")
    try:
        step.undo()
    except UserError as error:
        hint = f" ({error.hint})" if error.hint else ""
        print_line(f"this could not be undone: {error}{hint}")
    except Exception as error:
        description = step.undo_description or step.description
        print_line(
            f"this could not be undone, do it by hand: {description}: "
            f"{type(error).__name__}: {error}"
        )
