"""Fixtures shared by the tests of `thirdvote doctor`."""

import pytest

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.doctor import collect_arbitrator, collect_node, health_check, remote


@pytest.fixture(autouse=True)
def generous_timeouts(monkeypatch):
    """Raise doctor's timeouts, so that a slow program on a busy machine does not count as hung."""
    for module, name in (
        (collect_arbitrator, "CONTROL_TIMEOUT_S"),
        (collect_node, "QUICK_TIMEOUT_S"),
        (health_check, "RESPONSE_TIMEOUT_S"),
        (remote, "RELAY_TIMEOUT_S"),
    ):
        monkeypatch.setattr(module, name, WAIT_TIMEOUT_S)
