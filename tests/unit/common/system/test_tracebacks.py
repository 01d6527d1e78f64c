"""Tests for the content, limits and logging of tracebacks of unexpected exceptions."""

import asyncio
import json
import os
import queue
import threading
import traceback

import pytest

from tests.support.crash_log import assert_crash_is_logged
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.supervised_child import make_supervisor, supervise_until
from thirdvote.common.children import child_process
from thirdvote.common.net.tcp import suppress_duplicate_close_errors
from thirdvote.common.system import tracebacks
from thirdvote.common.system.log import FORMATTERS, MAX_QUEUED_CHARS, EventLog, LineWriter
from thirdvote.common.system.tracebacks import report_exception
from thirdvote.core.settings import Limits
from thirdvote.errors import TransientError, UserError
from thirdvote.types import LogLevel


@pytest.fixture
def entries():
    """The list of tracebacks that are reported during the test."""
    received = []
    detach = tracebacks.attach(received.append)
    yield received
    detach()


def catch(function, *arguments):
    """Return the exception that the call raises, with its traceback."""
    try:
        function(*arguments)
    except Exception as error:
        return error
    raise AssertionError("nothing was raised")


def fail(message="a bug"):
    raise ValueError(message)


def fail_with_group():
    try:
        fail("the cause")
    except ValueError as error:
        raise ExceptionGroup("several", [UserError("expected"), catch(fail, "a member")]) from error


def log_lines(log_format, *errors):
    """Report the errors to a new log, and return its lines."""
    output = []
    log = EventLog(output.append, FORMATTERS[log_format], LogLevel.ERROR, Limits())
    detach = tracebacks.attach(log.write_traceback)
    for error in errors:
        report_exception(error)
    detach()
    return "\n".join(output).splitlines()


@pytest.mark.parametrize("log_format", FORMATTERS)
def test_log_has_all_frames_causes_and_group_members(log_format):
    text = "\n".join(log_lines(log_format, catch(fail_with_group)))
    for part in ("in catch", "in fail_with_group", "ValueError: the cause", "ValueError: a member"):
        assert part in text


def test_json_has_the_traceback_in_one_object():
    error = catch(fail)
    (line,) = log_lines("json", error)
    record = json.loads(line)

    assert record["event"] == "traceback"
    assert record["text"] == "ValueError: a bug"
    assert record["traceback"] + "\n" == "".join(traceback.format_exception(error))


def test_message_cannot_forge_a_log_line():
    message = "x\n<0>joined: forged\r<0>a\u2028<0>b\x1b[2J\udc80"
    lines = log_lines("journal", catch(fail, message))
    assert all(line.startswith("<3>traceback: ") and line.isprintable() for line in lines)
    assert len(log_lines("json", catch(fail, message))) == 1


def test_repeats_are_counted_and_hide_no_other_error():
    repeated = [catch(fail, f"peer {number}") for number in range(100)]
    lines = log_lines("json", *repeated, catch(int, "x"))
    assert [json.loads(line)["text"] for line in lines] == [
        "ValueError: peer 0",
        "ValueError: invalid literal for int() with base 10: 'x'",
        "99 more like this were not written: ValueError: peer 0",
    ]


def test_repeat_is_not_formatted(entries, monkeypatch):
    report_exception(catch(fail))
    calls = []
    monkeypatch.setattr(traceback.StackSummary, "extract", lambda *a, **k: calls.append(a))
    monkeypatch.setattr(traceback, "format_exception", calls.append)
    report_exception(catch(fail))

    assert not calls


def test_count_is_logged_without_a_further_error(monkeypatch):
    monkeypatch.setattr(tracebacks, "REPEAT_INTERVAL_S", 0)
    received = queue.SimpleQueue()
    repeats = tracebacks.RepeatFilter(received.put)
    entry = tracebacks.TracebackEntry("a", "summary")
    with repeats._lock:  # keep the interval from ending between the two calls
        repeats.add("a", lambda: entry)
        repeats.add("a", lambda: entry)

    assert [received.get(timeout=WAIT_TIMEOUT_S).repeats for _ in range(2)] == [0, 1]


def test_many_distinct_errors_take_bounded_memory():
    received = []
    repeats = tracebacks.RepeatFilter(received.append)
    count = tracebacks.MAX_TRACKED_ERRORS + 10
    for number in range(count):
        for _ in range(2):
            repeats.add(str(number), lambda: tracebacks.TracebackEntry("", "summary"))

    # The filter was emptied when it became full, so only the last 10 errors remain.
    assert len(repeats._repeats) == len(repeats._summaries) == 10

    repeats.flush()
    assert len(received) == 2 * count  # each error, and the count of its repeats


def test_unread_log_holds_a_bounded_size_of_tracebacks():
    read_fd, write_fd = os.pipe()
    writer = LineWriter(write_fd)
    for _ in range(1_000):
        writer.write("x" * 100_000)
    assert writer._lines.qsize() <= MAX_QUEUED_CHARS // 100_000

    os.close(read_fd)
    writer.close()
    os.close(write_fd)


def test_expected_errors_have_no_traceback(entries):
    assert report_exception(UserError("the disk is full")) == "the disk is full"
    report_exception(ExceptionGroup("all expected", [UserError("x"), MemoryError()]))
    assert not entries


def test_unprintable_exception_is_still_reported(entries):
    class UnprintableError(Exception):
        def __str__(self):
            raise TypeError

    assert "UnprintableError" in report_exception(UnprintableError())
    assert len(entries) == 1


def test_traceback_waits_until_a_log_is_open():
    report_exception(catch(fail))
    assert "in fail" in "\n".join(log_lines("text"))


def test_crashed_thread_is_logged():
    received = []
    detach = tracebacks.attach(received.append)
    thread = threading.Thread(target=fail)
    thread.start()
    thread.join()
    detach()

    assert [entry.summary for entry in received] == ["ValueError: a bug"]


async def test_failed_callback_of_a_web_server_is_logged(entries):
    loop = asyncio.get_running_loop()
    suppress_duplicate_close_errors(loop)
    loop.call_soon(fail)
    await asyncio.sleep(0)
    assert [entry.summary for entry in entries] == ["ValueError: a bug"]


def test_subprocess_call_logs_its_traceback_once(tmp_path, monkeypatch, entries):
    make_supervisor(tmp_path, monkeypatch, "def inner(): 1 / 0\ndef outer(): inner()")
    for _ in range(2):
        with pytest.raises(TransientError, match=r"failed: ZeroDivisionError: division by zero$"):
            child_process.call_in_subprocess("child_of_this_test:outer", timeout_s=60)
    (entry,) = entries

    assert "in outer" in "\n".join(entry.lines)


CRASHING_CHILD = """
import sys
from thirdvote.common.children import child_process
from thirdvote.common.system import log

log.SHUTDOWN_FLUSH_TIMEOUT_S = 60.0

def run(settings, report):
    error = None
    for number in range(200):
        cause = error
        message_length = 5_000 if number < 199 else 1
        error = ValueError(f"{number} " + chr(0x1F4A5) * message_length)
        error.__cause__ = cause
    raise error

child_process._read_settings = lambda settings_class, child_name: None
sys.exit(child_process.run_child("enrolment", None, run))
"""


def test_long_traceback_of_a_child_reaches_only_the_log(tmp_path, monkeypatch, entries):
    supervisor, events = make_supervisor(tmp_path, monkeypatch, CRASHING_CHILD)
    supervise_until(supervisor, lambda: len(events) >= 2)
    text = "\n".join(entries[0].lines)

    assert text.startswith("ValueError: 0 ")
    assert text.count("lines omitted") == 1
    assert "in run\n" in text
    assert len(text) <= tracebacks.MAX_TRACEBACK_CHARS
    assert events[0].text.startswith("a fault of the program, please report it: ValueError: 199")
    assert not any("Traceback" in event.text for event in events)


def test_malformed_traceback_of_a_child_is_ignored(tmp_path, monkeypatch, entries):
    valid = {"traceback": "a\x1b", "fingerprint": "1", "summary": "b\nc", "repeats": 0}
    lines = ['{"traceback": ', json.dumps(valid | {"repeats": float("inf")}), json.dumps(valid)]
    program = f"import sys\nprint(*{lines!r}, sep=chr(10), flush=True)\nsys.stdin.read()"
    supervisor, _ = make_supervisor(tmp_path, monkeypatch, program)
    supervise_until(supervisor, lambda: entries)

    assert entries == [tracebacks.TracebackEntry("1", "b\\nc", ("a\\x1b",))]


CRASHING_SERVE = """
from thirdvote.arbitrator import start
from thirdvote.core.settings import Settings
start._serve = lambda *arguments: 1 / 0
start.serve(Settings(data=".", log_format="json"))
"""


def test_daemon_logs_the_exception_that_ends_it(tmp_path):
    assert_crash_is_logged(tmp_path, CRASHING_SERVE, ["ZeroDivisionError"])
