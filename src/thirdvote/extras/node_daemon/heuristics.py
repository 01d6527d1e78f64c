"""Run the node's heuristics: health check commands that must all succeed within a time limit.

    runner = HeuristicsRunner(on_result, warn, AdvancedSettings())
    runner.set_commands({"ping": "/bin/ping -c 1 -W 1 10.0.0.1"})
    runner.run(1, 5.0)                    # Later calls on_result(1, Heuristics.PASS).

A run passes when every command has exited with status 0. It fails at the first other status, or
when it times out. A new run replaces the previous one, which then has no result. Commands that
outlive their run get SIGTERM, and later SIGKILL.

Each command has a thread that starts it and waits for it. Starting a program on a hung disk or
network file system, which heuristics are meant to detect, therefore blocks only that thread. Later
runs do not start the same command again until the blocked start has returned.
"""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from thirdvote.common.qdevice.advanced import AdvancedSettings
from thirdvote.common.system.tasks import wait_with_timeout
from thirdvote.core.protocol.stock_text import split_words
from thirdvote.errors import describe_error
from thirdvote.extras.node_daemon.libcorosync import start_thread
from thirdvote.types import Heuristics

# At shutdown, how long to wait for running commands after SIGTERM, and again after SIGKILL.
TERMINATE_TIMEOUT_S = 1.0


@dataclass(slots=True, eq=False)
class _Command:
    """One execution of a command, in its own process group so that signals reach its children."""

    name: str
    # None until the process has started.
    process: subprocess.Popen[bytes] | None = None
    # The command's run has ended, so its result is not needed.
    is_cancelled: bool = False
    kill_timer: asyncio.TimerHandle | None = None

    def send_signal(self, signum: signal.Signals) -> None:
        if self.process is None:
            return
        # PermissionError: the process may have switched to another user.
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self.process.pid, signum)


@dataclass(slots=True)
class _Run:
    number: int
    timeout_s: float
    # The names of the commands that have not finished.
    pending: set[str]
    # The names of the commands that an earlier run is still trying to start.
    delayed: set[str] = field(default_factory=set)
    timer: asyncio.TimerHandle | None = None
    commands: list[_Command] = field(default_factory=list)


class HeuristicsRunner:
    """Runs the commands concurrently, one run at a time.

    Args:
        on_result: Called with the number and result of a run, but not from within `run`.
        warn: Called with messages for the log.

    Attributes:
        running: The commands that have not exited, including those of earlier runs.
    """

    def __init__(
        self,
        on_result: Callable[[int, Heuristics], None],
        warn: Callable[[str], None],
        advanced: AdvancedSettings,
    ) -> None:
        self.running: list[_Command] = []
        self._on_result = on_result
        self._warn = warn
        self._advanced = advanced
        self._argv_by_name: dict[str, list[str]] = {}
        self._current_run: _Run | None = None
        self._command_exited = asyncio.Event()

    def set_commands(self, commands: Mapping[str, str]) -> None:
        """Set the command lines, by name, for future runs."""
        self._argv_by_name = {name: _split_command_line(line) for name, line in commands.items()}

    def run(self, number: int, timeout_s: float) -> None:
        """Start a run, cancelling the previous one. Without commands, its result is UNDEFINED."""
        self._cancel_current_run()
        loop = asyncio.get_running_loop()
        run = _Run(number, timeout_s, pending=set(self._argv_by_name))
        self._current_run = run
        if not self._argv_by_name:
            run.timer = loop.call_later(0, self._finish, run, Heuristics.UNDEFINED)
            return
        run.timer = loop.call_later(timeout_s, self._on_timeout, run)
        for name in self._argv_by_name:
            self._start_command(run, name)

    async def close(self) -> None:
        """Terminate all running commands. No further results are reported."""
        self._cancel_current_run()
        for signum in (signal.SIGTERM, signal.SIGKILL):
            for command in self.running:
                command.send_signal(signum)
            if await wait_with_timeout(self._wait_for_all_commands(), TERMINATE_TIMEOUT_S):
                return
        names = ", ".join(command.name for command in self.running)
        self._warn(
            f"{names} of the heuristics is left behind: "
            "it hangs in the kernel, on a disk or a network file system"
        )

    async def _wait_for_all_commands(self) -> None:
        while self.running:
            self._command_exited.clear()
            await self._command_exited.wait()

    def _start_command(self, run: _Run, name: str) -> None:
        loop = asyncio.get_running_loop()
        is_still_starting = any(
            command.name == name and command.process is None for command in self.running
        )
        if is_still_starting:
            run.delayed.add(name)
            return
        if len(self.running) >= self._advanced.heuristics_max_processes:
            failure = (
                f"cannot start: {len(self.running)} processes of earlier runs have not ended yet"
            )
            loop.call_soon(self._record_outcome, run, name, failure)
            return

        command = _Command(name)
        run.commands.append(command)
        self.running.append(command)
        execute = partial(self._execute, run, command, self._argv_by_name[name], loop)
        try:
            start_thread(execute, f"heuristics {name}")
        except RuntimeError as error:
            # The system allows no more threads.
            loop.call_soon(self._on_command_ended, run, command, f"cannot start: {error}")

    def _cancel_current_run(self) -> None:
        run = self._current_run
        if run is None:
            return
        self._current_run = None
        if run.timer is not None:
            run.timer.cancel()
        for command in run.commands:
            command.is_cancelled = True
            if command in self.running:
                self._terminate(command, signal.SIGTERM)

    def _terminate(self, command: _Command, signum: signal.Signals) -> None:
        """Send a signal, and then SIGKILL at intervals until the command has exited."""
        command.send_signal(signum)
        interval_s = self._advanced.heuristics_kill_list_interval / 1000
        command.kill_timer = asyncio.get_running_loop().call_later(
            interval_s, self._terminate, command, signal.SIGKILL
        )

    def _finish(self, run: _Run, result: Heuristics) -> None:
        if self._current_run is run:
            self._cancel_current_run()
            self._on_result(run.number, result)

    def _on_timeout(self, run: _Run) -> None:
        pending = ", ".join(sorted(run.pending))
        self._warn(f"heuristics: {pending} took longer than {run.timeout_s:g} s")
        if run.delayed:
            delayed = ", ".join(sorted(run.delayed))
            self._warn(
                f"heuristics: {delayed} cannot start, because the file system of its program hangs"
            )
        self._finish(run, Heuristics.FAIL)

    def _record_outcome(self, run: _Run, name: str, failure: str) -> None:
        """Mark a command as finished. `failure` is empty if it succeeded."""
        run.pending.discard(name)
        if self._current_run is run and failure:
            self._warn(f"heuristics: {name} {failure}")
            self._finish(run, Heuristics.FAIL)
        elif not run.pending:
            self._finish(run, Heuristics.PASS)

    def _execute(
        self, run: _Run, command: _Command, argv: list[str], loop: asyncio.AbstractEventLoop
    ) -> None:
        """Start a command and wait for it to exit. This runs in the command's thread."""
        failure = ""
        # RuntimeError: the daemon has exited, and the event loop is closed.
        with suppress(RuntimeError):
            try:
                _reset_priority_of_children()
                command.process = self._spawn(argv)
                if command.is_cancelled:
                    command.send_signal(signal.SIGTERM)
                loop.call_soon_threadsafe(self._start_if_delayed, command.name)
                # Leave the reaping to the event loop, which could otherwise signal a reused PID.
                os.waitid(os.P_PID, command.process.pid, os.WEXITED | os.WNOWAIT)
            except (OSError, ValueError) as error:
                failure = f"cannot start: {describe_error(error)}"
            loop.call_soon_threadsafe(self._on_command_ended, run, command, failure)

    def _spawn(self, argv: list[str]) -> subprocess.Popen[bytes]:
        if not argv or not argv[0]:
            raise ValueError("there is no command")
        program = argv[0]
        if not self._advanced.heuristics_use_execvp and "/" not in program:
            raise ValueError(f"no such file or directory, so write the full path of {program}")
        # With vfork, these versions block all threads until the program's file has been opened.
        # Python's documentation allows setting this private flag.
        if sys.version_info < (3, 11, 4):
            subprocess._USE_VFORK = False  # type: ignore[misc]
        return subprocess.Popen(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            process_group=0,
        )

    def _start_if_delayed(self, name: str) -> None:
        """Start a command of the current run that was waiting for an earlier start to return."""
        run = self._current_run
        if run is not None and name in run.delayed:
            run.delayed.remove(name)
            self._start_command(run, name)

    def _on_command_ended(self, run: _Run, command: _Command, failure: str) -> None:
        self.running.remove(command)
        self._start_if_delayed(command.name)
        self._command_exited.set()
        if command.kill_timer is not None:
            command.kill_timer.cancel()
        if command.process is not None:
            failure = _describe_exit_status(command.process.wait())
        self._record_outcome(run, command.name, failure)


def _describe_exit_status(status: int) -> str:
    """Return how a process failed, or an empty string if it succeeded."""
    if status < 0:
        return f"was ended by signal {-status}"
    if status > 0:
        return f"ended with status {status}"
    return ""


def _reset_priority_of_children() -> None:
    """Give the processes that this thread starts an ordinary priority.

    The thread itself keeps the daemon's priority, because the daemon has to wait whenever the
    thread holds the GIL.
    """
    policy = os.sched_getscheduler(0)
    if policy != os.SCHED_OTHER:
        os.sched_setscheduler(0, policy | os.SCHED_RESET_ON_FORK, os.sched_getparam(0))


def _split_command_line(line: str) -> list[str]:
    words = split_words(line.encode(errors="surrogateescape"))
    return [word.decode(errors="surrogateescape") for word in words]
