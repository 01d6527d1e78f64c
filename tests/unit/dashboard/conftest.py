"""Fixtures that make notifications cheaper to test, mainly by sending them in-process.

A subprocess needs a second of CPU time to import apprise.
"""

from __future__ import annotations

import logging

import pytest

from tests.support.fakes.child_call import fake_call_in_subprocess
from tests.support.fakes.internet import FakeInternet
from tests.support.fakes.outbox_connection import keep_outboxes_open
from thirdvote.common.children import child_process
from thirdvote.dashboard.notify.queue import outbox


@pytest.fixture(autouse=True, scope="module")
def _skip_outbox_syncs():
    """Keep SQLite from syncing. It would do so dozens of times for each new outbox."""
    real_initialize = outbox._initialize

    def initialize(database):
        database.execute("PRAGMA synchronous = OFF")
        real_initialize(database)

    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(outbox, "_initialize", initialize)
        yield


@pytest.fixture
def apprise_log(monkeypatch):
    """Restore the configuration of apprise's logger after the test."""
    logger = logging.getLogger("apprise")
    monkeypatch.setattr(logger, "handlers", [])
    monkeypatch.setattr(logger, "propagate", True)
    monkeypatch.setattr(logger, "level", logger.level)


@pytest.fixture
def internet(apprise_log, monkeypatch):
    """Answer apprise's HTTP requests without a network."""
    fake = FakeInternet()
    monkeypatch.setattr("thirdvote.dashboard.notify.transport.responses._original_send", fake.send)
    return fake


@pytest.fixture
def in_process_sender(apprise_log, monkeypatch):
    """Send notifications from a thread instead of a subprocess."""
    monkeypatch.setattr(child_process, "call_in_subprocess", fake_call_in_subprocess)


@pytest.fixture
def lasting_outboxes():
    """Open each outbox's file only once, for tests in which it stays intact."""
    with keep_outboxes_open():
        yield
