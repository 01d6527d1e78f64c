"""Tests for the events that reach the history although the log's rate limit drops them."""

import asyncio
from types import SimpleNamespace

import pytest

from thirdvote.arbitrator.event_publisher import EventPublisher
from thirdvote.common.children.child_process import EventReporter
from thirdvote.common.children.supervisor import parse_event
from thirdvote.common.system.log import EventLog, format_json
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.settings import Limits
from thirdvote.types import LogLevel

COUNT = 60
ADDRESS = "192.0.2.1:40000"


def publish_repeatedly(event):
    """Return how many copies of an event reach the log, and how many reach a subscriber."""
    lines = []
    received = []
    log = EventLog(lines.append, format_json, LogLevel.INFO, Limits(log_per_second=0.001))
    publisher = EventPublisher(asyncio.get_running_loop(), log)
    publisher.subscribe(received.append, LogLevel.INFO)
    for _ in range(COUNT):
        publisher.publish(event)
    publisher.cancel_timer()
    return len(lines), len(received)


def report_from_child(method):
    lines = []
    method(EventReporter("dashboard", lines.append, lambda: 0.0), "it happened", None, ADDRESS)
    return parse_event(lines[0].encode())


@pytest.mark.parametrize(
    "event",
    [
        LogEvent(LogLevel.INFO, EventKind.REMOVED, "", "office"),
        LogEvent(LogLevel.INFO, EventKind.OPERATOR, "", "office", 1),
        LogEvent(LogLevel.INFO, EventKind.CHANGED, "", "office", 1),
        LogEvent(LogLevel.INFO, EventKind.DECIDED, "", "office"),
        LogEvent(LogLevel.INFO, EventKind.PROTOCOL_ERROR, "", "office", 1),
        report_from_child(EventReporter.audit),
    ],
)
async def test_only_the_log_limits_owners_and_joined_nodes(event):
    assert publish_repeatedly(event) == (Limits().log_burst, COUNT)


@pytest.mark.parametrize(
    "event",
    [
        LogEvent(LogLevel.WARNING, EventKind.REFUSED, "", "office", 1, address=ADDRESS),
        LogEvent(LogLevel.INFO, EventKind.PROTOCOL_ERROR, "", "office", address=ADDRESS),
        report_from_child(EventReporter.info),
    ],
)
async def test_other_peers_are_limited_everywhere(event):
    assert publish_repeatedly(event) == (Limits().log_burst, Limits().log_burst)


def test_repeated_refusal_reaches_the_history_as_rarely_as_the_log():
    lines = []
    received = []
    clock = SimpleNamespace(now=0.0, time=lambda: clock.now, call_later=lambda *_: None)
    publisher = EventPublisher(clock, EventLog(lines.append, format_json, LogLevel.INFO, Limits()))
    publisher.subscribe(received.append, LogLevel.INFO)
    for second in range(3_601):
        clock.now = float(second)
        publisher.publish(LogEvent(LogLevel.WARNING, EventKind.REFUSED, "", address=ADDRESS))
    assert len(received) == len(lines) <= Limits().log_burst + 6
