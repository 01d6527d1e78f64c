"""Fixtures shared by the tests of the arbitrator."""

import pytest

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.arbitrator import history
from thirdvote.common.system import log


@pytest.fixture(autouse=True)
def long_flush_timeouts(monkeypatch):
    """Wait until the history and the log are written, which may take long on a busy machine."""
    for module in (history, log):
        monkeypatch.setattr(module, "SHUTDOWN_FLUSH_TIMEOUT_S", WAIT_TIMEOUT_S)
