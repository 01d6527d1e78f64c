"""Tests for signals that arrive before, during and at the end of a service."""

import asyncio
import signal

import pytest

from tests.support.loop_clock import wait_until
from thirdvote.arbitrator.process import loop_factory
from thirdvote.common.system import signals


@pytest.fixture(params=[None, loop_factory()], ids=["asyncio", "preferred"])
def runner(request):
    signals.defer_signals()
    with asyncio.Runner(loop_factory=request.param) as runner:
        yield runner
    signal.pthread_sigmask(signal.SIG_UNBLOCK, signals.DEFERRED_SIGNALS)


def install_recording_handlers():
    calls = []
    signals.install_handlers(
        asyncio.get_running_loop(), lambda: calls.append("stop"), lambda: calls.append("reload")
    )
    return calls


@pytest.mark.parametrize("moment", ["before", "during", "at the end"])
def test_sigterm_prevents_a_restart(runner, moment):
    async def serve():
        if moment == "before":
            signal.raise_signal(signal.SIGTERM)
        calls = install_recording_handlers()
        if moment != "before":
            signal.raise_signal(signal.SIGTERM)
        if moment != "at the end":
            # uvloop delivers a signal twice if it arrived just before the handlers.
            await wait_until(lambda: "stop" in calls)
        signals.remove_handlers(asyncio.get_running_loop())

    runner.run(serve())

    assert not signals.block_for_exec()


def test_sighup_reloads_once_and_allows_a_restart(runner):
    async def serve():
        calls = install_recording_handlers()
        await asyncio.sleep(0)
        signals.remove_handlers(asyncio.get_running_loop())
        return calls

    signal.raise_signal(signal.SIGHUP)

    assert runner.run(serve()) == ["reload"]
    assert runner.run(serve()) == []
    assert signals.block_for_exec()


def test_handled_sighup_is_not_replayed(runner):
    async def serve_twice():
        loop = asyncio.get_running_loop()
        first_calls = install_recording_handlers()
        signal.raise_signal(signal.SIGHUP)
        await wait_until(lambda: "reload" in first_calls)
        signals.remove_handlers(loop)

        second_calls = install_recording_handlers()
        await asyncio.sleep(0)
        signals.remove_handlers(loop)
        return first_calls, second_calls

    assert runner.run(serve_twice()) == (["reload"], [])
