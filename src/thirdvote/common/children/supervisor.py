"""Keep a service running in a child process: the dashboard, or the enrolment process.

This is the parent's side. `child_process` has the child's side, and describes the lines that the
two exchange.
"""

from __future__ import annotations

import asyncio
import json
import socket
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any

from thirdvote.common.children.child_process import (
    NO_EFFECT,
    OFFER_KEYS,
    PROBLEM_LINE_PREFIX,
    TRACEBACK_PREFIX,
    build_argv,
    build_environment,
    encode_settings,
    lower_priority,
)
from thirdvote.common.system import tracebacks
from thirdvote.common.system.log import LEVELS
from thirdvote.common.system.tasks import wait_with_timeout
from thirdvote.core.model.events import LogEvent
from thirdvote.core.model.offers import Offer
from thirdvote.core.portable.quoting import escape_unprintable
from thirdvote.errors import describe_error
from thirdvote.types import ClusterName, LogLevel, format_cluster_name

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

    from thirdvote.explain.status_response import InvalidSetting

# The delay before a child is restarted. It doubles after each failure.
MIN_RESTART_DELAY_S = 1.0
MAX_RESTART_DELAY_S = 60.0

# The delay returns to its minimum once a child has run for this long.
BACKOFF_RESET_S = 60.0

# The time between SIGTERM and SIGKILL.
TERMINATE_TIMEOUT_S = 3.0

# The time for a child to exit by itself after it has closed its output.
EXIT_TIMEOUT_S = 1.0

# A child counts as hung after two consecutive timeouts. One is not enough: if the arbitrator itself
# was paused, the timeout can expire before the waiting heartbeats are read.
HEARTBEAT_TIMEOUT_S = 60.0
MAX_HEARTBEAT_TIMEOUTS = 2

# The same until a child's first line. On the slowest boards, it needs over two minutes to load, and
# a restart would only begin that again.
MAX_STARTUP_TIMEOUTS = 5

MAX_LINE_BYTES = 8_192

# A line with a traceback may be longer than other lines. A character takes up to four bytes.
MAX_TRACEBACK_LINE_BYTES = 4 * (tracebacks.MAX_TRACEBACK_CHARS + 2 * tracebacks.MAX_LINE_CHARS)

# The parent pauses after each line, so that a verbose child cannot keep it from serving nodes.
LINE_THROTTLE_S = 0.01


@dataclass(frozen=True, slots=True)
class ChildProblem:
    """Something that a running child currently cannot do, and how to fix it."""

    text: str
    hint: str
    command: str = ""


@dataclass(frozen=True, slots=True)
class SpawnOptions:
    """The options for one start of a supervised child."""

    settings: DataclassInstance
    # File descriptors that the child inherits, and that stay open in the parent.
    descriptors: Sequence[int] = ()
    # Sockets that the child inherits, and that the parent then closes.
    sockets: Sequence[socket.socket] = ()
    # Shown in the status until the child replaces or clears it, or exits.
    problem: ChildProblem | None = None


class ChildSupervisor:
    """Keeps a module running in a child process, and restarts it with exponential backoff.

    All its state belongs to the thread of the event loop in which `start` is called.

    Args:
        name: The child's name in log messages.
        on_event: Called with each event that the child reports, and with warnings about restarts.
        wait_for_demand: If given, the child runs on demand. It is started with the options that
            this coroutine returns, and exits with status 0 when it is no longer needed.
    """

    def __init__(
        self,
        name: str,
        module: str,
        settings: DataclassInstance,
        on_event: Callable[[LogEvent], None],
        wait_for_demand: Callable[[], Awaitable[SpawnOptions]] | None = None,
    ) -> None:
        self.name = name
        self.module = module
        self.settings = settings
        self._on_event = on_event
        self._wait_for_demand = wait_for_demand
        self._process: asyncio.subprocess.Process | None = None
        self._supervise_task: asyncio.Task[None] | None = None
        self._spawn_task: asyncio.Task[asyncio.subprocess.Process] | None = None
        self._is_idle = False
        self._restarts = 0
        self._restart_delay_s = MIN_RESTART_DELAY_S
        self._started_at = 0.0
        # What the current child has reported. The invalid settings are keyed by their effect.
        self._problem: ChildProblem | None = None
        self._invalid_settings: dict[str, InvalidSetting] = {}

    def start(self, delay_s: float = 0.0) -> None:
        """Start supervising in a background task, after `delay_s`."""
        self._supervise_task = asyncio.get_running_loop().create_task(self._supervise(delay_s))

    def status(self) -> dict[str, Any]:
        """Return the child's section of the status. "idle" means that it is waiting for demand."""
        return {
            "pid": None if self._process is None else self._process.pid,
            "restarts": self._restarts,
            "idle": self._is_idle,
            "problem": None if self._problem is None else asdict(self._problem),
        }

    def list_invalid_settings(self) -> list[InvalidSetting]:
        """Return the invalid settings that the child has reported."""
        return list(self._invalid_settings.values())

    async def stop(self, force: bool = False) -> None:
        """Stop supervising, and terminate the child.

        Pass True to kill it with no grace period, if it has no work to finish.
        """
        if self._supervise_task is None:
            return
        self._supervise_task.cancel()
        await asyncio.gather(self._supervise_task, return_exceptions=True)
        if self._spawn_task is not None:
            await asyncio.gather(self._spawn_task, return_exceptions=True)
        if self._process is not None:
            await _terminate(self._process, force)

    @property
    def _runs_on_demand(self) -> bool:
        return self._wait_for_demand is not None

    async def _supervise(self, delay_s: float) -> None:
        if delay_s:
            await asyncio.sleep(delay_s)
        while True:
            self._started_at = time.monotonic()
            failure = await self._run_once()
            uptime_s = time.monotonic() - self._started_at
            if uptime_s >= BACKOFF_RESET_S or failure is None:
                self._restart_delay_s = MIN_RESTART_DELAY_S
            if failure is None:
                # Even a child that exits cleanly must not be restarted in a tight loop.
                await asyncio.sleep(MIN_RESTART_DELAY_S - uptime_s)
                continue
            restarts = "can start again" if self._runs_on_demand else "starts again"
            text = (
                f"the {self.name} {failure}, and {restarts} in {self._restart_delay_s:.0f} s. "
                "Votes are not affected"
            )
            self._on_event(LogEvent(LogLevel.WARNING, self.name, text))
            await asyncio.sleep(self._restart_delay_s)
            self._restart_delay_s = min(2 * self._restart_delay_s, MAX_RESTART_DELAY_S)
            self._restarts += 1

    async def _run_once(self) -> str | None:
        """Wait until the child is needed, and run it until it exits.

        Returns a description of the failure for the log, such as "was ended by signal 9", or None
        if an on-demand child exited with status 0.
        """
        self._is_idle = self._runs_on_demand
        try:
            if self._wait_for_demand is None:
                options = SpawnOptions(self.settings)
            else:
                options = await self._wait_for_demand()
            self._started_at = time.monotonic()
            self._problem = options.problem
            self._invalid_settings = {}
            self._spawn_task = asyncio.get_running_loop().create_task(self._spawn(options))
            # Shielded, so that `stop` still learns of a process that is being created.
            process = await asyncio.shield(self._spawn_task)
        except Exception as error:
            # The host may be out of memory or threads, so a later attempt can succeed.
            if not isinstance(error, OSError):
                tracebacks.report_exception(error)
            reason = describe_error(error) or type(error).__name__.lower()
            return f"cannot be started ({reason})"
        finally:
            self._is_idle = False
        return await self._monitor(process, options.settings)

    async def _monitor(
        self, process: asyncio.subprocess.Process, settings: DataclassInstance
    ) -> str | None:
        """Send a new child its settings, and handle its output until it exits or hangs.

        Returns the same as `_run_once`.
        """
        assert process.stdin is not None
        assert process.stdout is not None
        with suppress(OSError):
            process.stdin.write(encode_settings(settings))
            await process.stdin.drain()
        silence_s = await self._read_output(process.stdout)

        # Wait first, because signalling a child that has just exited would lose its exit status.
        await wait_with_timeout(process.wait(), EXIT_TIMEOUT_S)
        await _terminate(process)
        self._process = None
        self._problem = None
        self._invalid_settings = {}
        if silence_s is not None:
            return f"has hung for {silence_s:.0f} s, and was ended"
        status = process.returncode or 0
        if status == 0 and self._runs_on_demand:
            return None
        if status < 0:
            return f"was ended by signal {-status}"
        return f"ended with exit status {status}"

    async def _spawn(self, options: SpawnOptions) -> asyncio.subprocess.Process:
        try:
            socket_descriptors = [sock.fileno() for sock in options.sockets]
            self._process = await asyncio.create_subprocess_exec(
                *build_argv(self.module),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                env=build_environment(),
                limit=MAX_TRACEBACK_LINE_BYTES,
                start_new_session=True,
                pass_fds=(*options.descriptors, *socket_descriptors),
            )
        finally:
            for sock in options.sockets:
                sock.close()
        lower_priority(self._process.pid)
        return self._process

    async def _read_output(self, stream: asyncio.StreamReader) -> float | None:
        """Handle the child's lines. Return how long it has hung, or None when its output closes."""
        timeouts = 0
        max_timeouts = MAX_STARTUP_TIMEOUTS
        while timeouts < max_timeouts:
            try:
                async with asyncio.timeout(HEARTBEAT_TIMEOUT_S):
                    line = await stream.readline()
            except TimeoutError:
                timeouts += 1
                continue
            except ValueError:
                continue  # The line exceeded the stream's limit, and asyncio has discarded it.
            if not line:
                return None
            timeouts = 0
            max_timeouts = MAX_HEARTBEAT_TIMEOUTS
            self._handle_line(line)
            await asyncio.sleep(LINE_THROTTLE_S)
        return timeouts * HEARTBEAT_TIMEOUT_S

    def _handle_line(self, line: bytes) -> None:
        if line.startswith(TRACEBACK_PREFIX):
            _relay_traceback(line)
        elif len(line) > MAX_LINE_BYTES:
            pass  # Only a traceback may be this long.
        elif line.startswith(PROBLEM_LINE_PREFIX):
            self._record_problem(line)
        elif (event := parse_event(line)) is not None:
            self._on_event(event)

    def _record_problem(self, line: bytes) -> None:
        """Store a problem, or clear it if its text is empty. A malformed line is ignored."""
        with suppress(ValueError, TypeError, KeyError, RecursionError):
            fields = json.loads(line)
            effect = escape_unprintable(str(fields["effect"]))
            text = escape_unprintable(str(fields["text"]))
            hint = escape_unprintable(str(fields["hint"]))
            if effect == NO_EFFECT:
                command = escape_unprintable(str(fields.get("command", "")))
                self._problem = ChildProblem(text, hint, command) if text else None
                return
            # Removing the old entry first keeps the settings in the order of their latest report.
            self._invalid_settings.pop(effect, None)
            if text:
                kind = escape_unprintable(str(fields.get("kind", "")))
                self._invalid_settings[effect] = {
                    "effect": effect,
                    "text": text,
                    "hint": hint,
                    "kind": kind,
                }
                if key := fields.get("key"):
                    self._invalid_settings[effect]["key"] = escape_unprintable(str(key))


async def _terminate(process: asyncio.subprocess.Process, force: bool = False) -> None:
    """Send SIGTERM, or SIGKILL if `force` is true, and wait. Kill the process if it lingers."""
    # Send only one signal now. A second one to a child that has just exited would reap it, and
    # asyncio would log a warning about the missing exit status.
    if process.returncode is None:
        with suppress(ProcessLookupError):
            if force:
                process.kill()
            else:
                process.terminate()
    if not await wait_with_timeout(process.wait(), TERMINATE_TIMEOUT_S):
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()


def _relay_traceback(line: bytes) -> None:
    """Log the traceback that a child has sent. A malformed line is ignored."""
    with suppress(ValueError, TypeError, KeyError, RecursionError, OverflowError):
        fields = json.loads(line)
        text = str(fields["traceback"])[: tracebacks.MAX_TRACEBACK_CHARS]
        entry = tracebacks.TracebackEntry(
            fingerprint=str(fields["fingerprint"]),
            summary=str(fields["summary"]),
            lines=tuple(text.splitlines()),
            repeats=int(fields["repeats"]),
        )
        tracebacks.relay(entry)


def parse_event(line: bytes) -> LogEvent | None:
    """Parse a line from a child, and return None if it is not a valid event.

    The child is exposed to the network, so its output is not trusted.
    """
    try:
        fields = json.loads(line)
        level = LEVELS[fields["level"]]
        event_name = str(fields["event"])
        text = str(fields["text"])
        cluster = None
        if fields.get("cluster") is not None:
            raw_cluster = str(fields["cluster"]).encode("utf-8", "surrogateescape")
            cluster = format_cluster_name(ClusterName(raw_cluster))
    except (ValueError, TypeError, KeyError, RecursionError):
        return None
    address = fields.get("address")
    offer = None
    if all(fields.get(key) for key in OFFER_KEYS):
        offer = Offer(cluster=cluster, **{key: str(fields[key]) for key in OFFER_KEYS})
    return LogEvent(
        level,
        event_name,
        text,
        cluster,
        address=None if address is None else str(address),
        # `EventReporter.warning` sends its hint under this key.
        hint=str(fields.get("remedy", "")),
        offer=offer,
        is_audit="audit" in fields,
    )
