"""Tests for recording a pause of the arbitrator's process."""

import asyncio
import time

import pytest

from tests.support.loop_clock import advance_loop_clock, settle
from tests.support.servers.unsaved_server import create_unsaved_server
from thirdvote.arbitrator.pause_detector import MIN_PAUSE_S, TICK_INTERVAL_S
from thirdvote.common.system.log import FORMATTERS, EventLog
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.settings import Settings
from thirdvote.core.voting.state_machine import VotingStateMachine
from thirdvote.types import LogLevel

LEFT = LogEvent(LogLevel.INFO, EventKind.LEFT, "is gone")


@pytest.fixture
def pause(monkeypatch):
    """Return a function that advances the time since the boot, which otherwise stands still."""
    pauses: list[float] = []
    monkeypatch.setattr(time, "clock_gettime", lambda clock: 1_000.0 + sum(pauses))
    return pauses.append


def start_server(**options):
    settings = Settings()
    log = EventLog(print, FORMATTERS["text"], LogLevel.INFO, settings.limits)
    voting = VotingStateMachine(settings)
    server = create_unsaved_server(
        asyncio.get_running_loop(), voting, settings, None, log, 10, **options
    )
    events: list[LogEvent] = []
    server.events.subscribe(events.append, LogLevel.INFO)
    server.watch_for_pauses()
    return server, events


async def tick():
    await advance_loop_clock(TICK_INTERVAL_S)
    await settle()


async def test_pause_is_recorded_once_and_before_its_effects(pause):
    server, events = start_server()
    pause(60)
    server.emit(LEFT)
    await tick()

    assert [event.event for event in events] == [EventKind.PAUSED, EventKind.LEFT]
    assert events[0].details.silent_s == 60
    assert events[0].text.startswith("the arbitrator was paused for 60 s")


async def test_idle_arbitrator_records_only_a_long_pause(pause):
    _, events = start_server()
    for seconds in (MIN_PAUSE_S - 1, MIN_PAUSE_S - 1, MIN_PAUSE_S):
        pause(seconds)
        await tick()
    assert [event.details.silent_s for event in events] == [MIN_PAUSE_S]


async def test_clock_change_is_no_pause(monkeypatch):
    _, events = start_server()
    monkeypatch.setattr(time, "time", lambda now=time.time: now() + 3_600)
    await tick()
    assert events == []


async def test_slow_shutdown_is_no_pause(pause):
    server, events = start_server()
    await server.stop()
    pause(60)
    server.emit(LEFT)
    assert events == [LEFT]


async def test_group_leader_records_no_pause(pause):
    server, events = start_server(may_send=lambda: True)
    pause(60)
    server.emit(LEFT)
    assert events == [LEFT]
