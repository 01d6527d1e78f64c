"""Fixtures that send notifications in-process.

A subprocess needs a second of CPU time to import apprise.
"""

from __future__ import annotations

import logging

import pytest

from tests.support.fakes.child_call import fake_call_in_subprocess
from tests.support.fakes.internet import FakeInternet
from thirdvote.common.children import child_process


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
