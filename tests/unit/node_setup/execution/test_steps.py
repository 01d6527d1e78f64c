"""Tests for running setup steps, and for undoing them after an error or a signal."""

import os
import signal

import pytest

from thirdvote.errors import UserError
from thirdvote.node_setup.execution.steps import (
    Interrupted,
    InterruptFlag,
    SetupStep,
    interruptible,
    perform,
)


class StepRecorder:
    """Records in order what was done, undone and printed."""

    def __init__(self):
        self.log = []
        self.output = []

    def step(self, name, error=None, undo_error=None):
        def do():
            self.log.append(name)
            if error is not None:
                raise error

        def undo():
            self.log.append(f"undo {name}")
            if undo_error is not None:
                raise undo_error

        return SetupStep(f"do {name}", do, undo, f"restore {name}")

    def run(self, *steps, interruption=None):
        perform(steps, self.output.append, interruption or InterruptFlag())


@pytest.mark.parametrize("error", [UserError("stuck", "pull"), RuntimeError("stuck")])
def test_failed_undo_is_reported_and_others_continue(error):
    recorder = StepRecorder()
    with pytest.raises(UserError, match="it broke"):
        recorder.run(
            recorder.step("a"), recorder.step("b", error=UserError("it broke"), undo_error=error)
        )
    assert recorder.log[-1] == "undo a"

    (line,) = [line for line in recorder.output if "could not be undone" in line]
    assert "stuck" in line


@pytest.mark.parametrize("signal_number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_signal_is_noticed_between_steps(signal_number):
    recorder = StepRecorder()
    before = signal.getsignal(signal_number)
    with interruptible() as interruption, pytest.raises(Interrupted):
        recorder.run(
            recorder.step("a"),
            SetupStep("signal", lambda: os.kill(os.getpid(), signal_number)),
            recorder.step("b"),
            interruption=interruption,
        )

    assert recorder.log == ["a", "undo a"]
    assert signal.getsignal(signal_number) is before


def test_ignored_signal_stays_ignored():
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with interruptible() as interruption:
            os.kill(os.getpid(), signal.SIGHUP)
            interruption.check()
        assert signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    finally:
        signal.signal(signal.SIGHUP, before)


def test_wait_polls_until_success():
    results = iter([False, True])

    assert InterruptFlag().wait(lambda: next(results), timeout_s=10)


def test_wait_times_out():
    assert not InterruptFlag().wait(lambda: False, timeout_s=0)


def test_wait_raises_if_interrupted():
    with pytest.raises(Interrupted):
        InterruptFlag(is_set=True).wait(lambda: True, timeout_s=10)


def test_interruption_is_ignored_after_final_step():
    recorder = StepRecorder()
    interruption = InterruptFlag()

    def interrupt():
        interruption.is_set = True

    final_step = SetupStep("succeeds", interrupt, is_final=True)
    recorder.run(recorder.step("a"), final_step, recorder.step("b"), interruption=interruption)

    assert recorder.log == ["a", "b"]


def test_nothing_is_undone_after_final_step():
    recorder = StepRecorder()
    final_step = SetupStep("succeeds", lambda: None, is_final=True)
    failing_step = recorder.step("d", error=UserError("it broke"))

    with pytest.raises(UserError, match="it broke"):
        recorder.run(recorder.step("c"), final_step, failing_step)

    assert recorder.log == ["c", "d"]
