"""Route the tracebacks of unexpected exceptions to the log.

Any thread can call `log_traceback`. The entry goes to the sink that this process has attached: its
log, or the pipe to its parent. Entries bypass the event system, so the history, the dashboard and
notifications never receive them.

On the way, a `RepeatFilter` drops repeats. If the same error occurs 50 times within
`REPEAT_INTERVAL_S`, the sink gets one entry with the traceback at once, and another with
`repeats=49` when the interval ends. A parent passes its children's entries to `relay`.
"""

from __future__ import annotations

import binascii
import sys
import threading
import traceback
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from thirdvote.core.portable.quoting import escape_unprintable
from thirdvote.errors import UserError

if TYPE_CHECKING:
    import asyncio

# After its traceback was logged, an error is only counted for up to this long.
REPEAT_INTERVAL_S = 600.0

# With more distinct errors than this, the interval ends early.
MAX_TRACKED_ERRORS = 1_024

# Entries that wait while no log is open, for example while a standby becomes the leader.
MAX_PENDING_ENTRIES = 16

MAX_LINE_CHARS = 500
MAX_TRACEBACK_CHARS = 30_000

# Each line also counts for its prefix in the log, which limits the number of short lines.
_LINE_OVERHEAD_CHARS = 20


@dataclass(frozen=True, slots=True)
class TracebackEntry:
    """A log entry: an error with its traceback, or the number of its suppressed repeats."""

    # Equal for repeats of the same error; see `_fingerprint`.
    fingerprint: str
    # The exception's type and message.
    summary: str
    # The traceback. Empty if the entry reports repeats.
    lines: tuple[str, ...] = ()
    # The number of suppressed repeats, or 0 for a first occurrence.
    repeats: int = 0


Sink = Callable[[TracebackEntry], None]


class RepeatFilter:
    """Passes on the first occurrence of each error per interval, and counts the others."""

    def __init__(self, sink: Sink) -> None:
        self._sink = sink
        # Reentrant, because the garbage collector can report a failed task at any point.
        self._lock = threading.RLock()
        # Both are keyed by fingerprint, and cover the errors of the current interval.
        self._summaries: dict[str, str] = {}
        self._repeats: dict[str, int] = {}
        self._timer: threading.Timer | None = None

    def add(self, fingerprint: str, build_entry: Callable[[], TracebackEntry]) -> None:
        """Record an occurrence. A repeat is cheap, because `build_entry` is not called for it."""
        with self._lock:
            if fingerprint in self._repeats:
                self._repeats[fingerprint] += 1
                return
            if len(self._repeats) >= MAX_TRACKED_ERRORS:
                self.flush()
            self._repeats[fingerprint] = 0
        self._start_timer()
        # Formatting reads source files, so other threads must not have to wait for it.
        entry = build_entry()
        self._sink(entry)
        with self._lock:
            self._summaries[fingerprint] = entry.summary

    def flush(self) -> None:
        """Report the suppressed repeats and start a new interval."""
        with self._lock:
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None
            repeats = self._repeats
            summaries = self._summaries
            self._repeats = {}
            self._summaries = {}
        for fingerprint, count in repeats.items():
            if count:
                summary = summaries.get(fingerprint, "an exception")
                self._sink(TracebackEntry(fingerprint, summary, repeats=count))

    def _start_timer(self) -> None:
        with self._lock:
            if self._timer is not None:
                return
            timer = self._timer = threading.Timer(REPEAT_INTERVAL_S, self.flush)
        timer.daemon = True
        try:
            timer.start()
        except RuntimeError:
            # The system is out of threads. The next new error tries again.
            self._timer = None


def _emit(entry: TracebackEntry) -> None:
    """Pass an entry to the most recently attached sink, or queue it until there is one."""
    # The slice is a copy, because another thread may detach the sink.
    sinks = _sinks[-1:]
    if sinks:
        sinks[0](entry)
    else:
        _pending.append(entry)


_sinks: list[Sink] = []
_pending: deque[TracebackEntry] = deque(maxlen=MAX_PENDING_ENTRIES)
_filter = RepeatFilter(_emit)


def attach(sink: Sink) -> Callable[[], None]:
    """Send this process's tracebacks to `sink`, including those of threads that crash.

    The sink is called from any thread and must not block. Returns a function that reports the
    remaining repeats and detaches the sink.
    """
    previous_hooks = (threading.excepthook, sys.unraisablehook)
    threading.excepthook = sys.unraisablehook = _handle_uncaught
    _sinks.append(sink)
    while _pending:
        sink(_pending.popleft())

    def detach() -> None:
        if sink in _sinks:
            _filter.flush()
            _sinks.remove(sink)
            threading.excepthook, sys.unraisablehook = previous_hooks

    return detach


def report_exception(error: BaseException) -> str:
    """Log the traceback of an unexpected exception, and return its one-line summary.

    Use the summary for events and the status. A `UserError` or `MemoryError` is not a bug, so its
    traceback is not logged.
    """
    if _is_bug(error):
        log_traceback(error)
    return format_internal_error(error)


def _is_bug(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return any(_is_bug(member) for member in error.exceptions)
    return not isinstance(error, UserError | MemoryError)


def format_internal_error(error: BaseException) -> str:
    """Summarize an exception in one line, with its source location if it is a bug."""
    if isinstance(error, UserError):
        return error.with_hint
    if isinstance(error, MemoryError):
        return "the system gives this process no more memory"
    location = ""
    # Unlike extract_tb, walk_tb reads no source files, which could block the event loop.
    if frames := list(traceback.walk_tb(error.__traceback__)):
        frame, line_number = frames[-1]
        location = f" at {frame.f_code.co_filename}:{line_number}"
    return f"a fault of the program, please report it: {describe(error)}{location}"


def log_traceback(error: BaseException) -> None:
    """Log the traceback of `error`, or count it as a repeat. Never raises."""
    # The caller is recovering from an error, possibly from a lack of memory, and must carry on.
    with suppress(Exception):
        fingerprint = _fingerprint(error)
        _filter.add(fingerprint, partial(_build_entry, fingerprint, error))


def relay(entry: TracebackEntry) -> None:
    """Log an entry from a child process, whose content is not trusted.

    Repeats are limited here too, because each new child starts without any counts.
    """
    entry = replace(
        entry,
        fingerprint=_clean_line(entry.fingerprint),
        summary=_clean_line(entry.summary),
        lines=_clean_lines(entry.lines),
    )
    if entry.repeats:
        _emit(entry)
    else:
        _filter.add(entry.fingerprint, lambda: entry)


def handle_loop_exception(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log the exception of a task or callback. For `loop.set_exception_handler`."""
    if not _sinks:
        loop.default_exception_handler(context)
        return
    error = context.get("exception")
    # Some reports have only a message, such as that of a task that was destroyed while pending.
    log_traceback(RuntimeError(context.get("message")) if error is None else error)


def describe(error: BaseException) -> str:
    """Return the type and message of `error`."""
    try:
        message = str(error)
    except Exception:
        message = "<str() failed>"
    return f"{type(error).__name__}: {message}"


def _handle_uncaught(arguments: threading.ExceptHookArgs | sys.UnraisableHookArgs) -> None:
    error = arguments.exc_value
    if error is not None and not isinstance(error, SystemExit):
        log_traceback(error)


def _fingerprint(error: BaseException) -> str:
    """Identify an error by the types and code locations of all exceptions in its traceback.

    Messages are left out, because a peer could vary them to get around the limit.
    """
    # An ordered set: recursion, or raising the same object again, does not make a new error.
    parts: dict[object, None] = {}
    visited: set[int] = set()
    remaining = [error]
    while remaining:
        current = remaining.pop()
        if id(current) in visited:
            continue
        visited.add(id(current))
        parts[type(current).__qualname__] = None
        for frame, line_number in traceback.walk_tb(current.__traceback__):
            parts[frame.f_code.co_filename, line_number] = None
        if current.__cause__ is not None:
            remaining.append(current.__cause__)
        elif current.__context__ is not None and not current.__suppress_context__:
            remaining.append(current.__context__)
        if isinstance(current, BaseExceptionGroup):
            remaining.extend(current.exceptions)
    return f"{binascii.crc32(ascii(list(parts)).encode()):08x}"


def _build_entry(fingerprint: str, error: BaseException) -> TracebackEntry:
    lines: list[str] = []
    for block in traceback.format_exception(error):
        # A block is a frame or a message. A huge message must not crowd out the frames.
        lines += _truncate(block.rstrip("\n"), 2 * MAX_LINE_CHARS).split("\n")
    return TracebackEntry(fingerprint, _clean_line(describe(error)), _clean_lines(lines))


def _truncate(text: str, max_chars: int) -> str:
    return text if len(text) <= max_chars else text[: max_chars - 1] + "…"


def _clean_line(text: str) -> str:
    """Escape control characters and limit the length."""
    escaped = escape_unprintable(_truncate(text, MAX_LINE_CHARS))
    return _truncate(escaped, MAX_LINE_CHARS)


def _clean_lines(lines: Iterable[str]) -> tuple[str, ...]:
    """Clean each line, and cut the middle out of a traceback that is too long."""
    cleaned = [_clean_line(line) for line in lines]
    if len(_take_lines(cleaned, MAX_TRACEBACK_CHARS)) == len(cleaned):
        return tuple(cleaned)
    half = (MAX_TRACEBACK_CHARS - MAX_LINE_CHARS) // 2  # leaves room for the marker
    head = _take_lines(cleaned, half)
    tail = _take_lines(reversed(cleaned), half)
    omitted = len(cleaned) - len(head) - len(tail)
    return (*head, f"[{omitted} lines omitted]", *reversed(tail))


def _take_lines(lines: Iterable[str], max_chars: int) -> list[str]:
    """Return the leading lines that fit into `max_chars`."""
    taken = []
    for line in lines:
        max_chars -= len(line) + _LINE_OVERHEAD_CHARS
        if max_chars < 0:
            break
        taken.append(line)
    return taken
