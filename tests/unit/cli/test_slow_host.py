"""Tests that commands wait long enough for an arbitrator on a very slow host."""

import re
from types import SimpleNamespace

import pytest

from tests.style.tree import ROOT
from thirdvote.cli import options
from thirdvote.common.storage.data_lock import lock_data_directory
from thirdvote.dashboard.context import DashboardContext
from thirdvote.explain import node_commands
from thirdvote.node_setup import https_request

# How long the arbitrator or its enrolment process needs to start on a host that is 50 times slower.
SLOW_START_S = 40


@pytest.fixture
def clock(monkeypatch):
    """Fake a container whose control socket opens after `SLOW_START_S`."""
    clock = SimpleNamespace(now=0.0)

    def sleep(seconds):
        clock.now += 1

    monkeypatch.setattr(options, "time", SimpleNamespace(monotonic=lambda: clock.now, sleep=sleep))
    monkeypatch.setattr(options, "is_listening", lambda path: clock.now >= SLOW_START_S)
    monkeypatch.setattr(options, "is_arbitrator_container", lambda: True)
    return clock


def test_command_waits_for_a_slow_start(tmp_path, clock):
    with lock_data_directory(tmp_path):
        assert options.wait_for_start(tmp_path / "control.sock", [tmp_path])


def test_command_gives_up_sooner_without_an_arbitrator(tmp_path, clock):
    assert not options.wait_for_start(tmp_path / "control.sock", [tmp_path])
    assert clock.now == options.STARTUP_TIMEOUT_S


def test_nodes_wait_for_a_slow_enrolment_process():
    script = (ROOT / "src/thirdvote/node_setup/proxmox_files/thirdvote-take-over").read_text()
    (take_over_timeout,) = re.findall(r"--max-time (\d+)", script)
    assert int(take_over_timeout) > SLOW_START_S
    assert node_commands.DOWNLOAD_TIMEOUT_S > node_commands.CONNECT_TIMEOUT_S > SLOW_START_S
    assert https_request.TIMEOUT_S > SLOW_START_S


def test_dashboard_waits_for_a_slow_enrolment_process(tmp_path):
    client = DashboardContext.enrolment.fget(SimpleNamespace(data=tmp_path))
    assert client._timeout_s > SLOW_START_S
