"""Tests that commands wait long enough for an arbitrator on a very slow host."""

import re
import subprocess
import sys
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from tests.style.tree import ROOT
from thirdvote.cli import options
from thirdvote.dashboard.context import DashboardContext
from thirdvote.explain.phrases import node_commands
from thirdvote.node_setup.enrol import https_request

# How long the arbitrator or its enrolment process needs to start on a host that is 50 times slower,
# while other processes compete. `bench/slow_first_use.py` measures it.
SLOW_START_S = 110

# The same for the enrolment process alone.
UNHINDERED_START_S = 40

# Locks the file in its first argument, and listens on a socket at each of the others.
FAKE_ARBITRATOR_SCRIPT = """
import fcntl, socket, sys
lock = open(sys.argv[1], "w")
fcntl.flock(lock, fcntl.LOCK_EX)
connected = socket.socketpair()
listeners = [socket.create_server(path, family=socket.AF_UNIX) for path in sys.argv[2:]]
print(flush=True)
sys.stdin.read()
"""


@contextmanager
def fake_arbitrator(data, *sockets):
    command = [sys.executable, "-c", FAKE_ARBITRATOR_SCRIPT, data / "lock", *sockets]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        yield


@pytest.fixture
def clock(monkeypatch):
    """Fake the time, and a control socket that opens after `SLOW_START_S`."""
    clock = SimpleNamespace(now=0.0, opens_at=SLOW_START_S, polls=0)

    def sleep(seconds):
        clock.now += seconds
        clock.polls += 1

    monkeypatch.setattr(options, "time", SimpleNamespace(monotonic=lambda: clock.now, sleep=sleep))
    monkeypatch.setattr(options, "is_listening", lambda path: clock.now >= clock.opens_at)
    return clock


def test_command_waits_for_a_slow_start_with_few_polls(tmp_path, clock):
    with fake_arbitrator(tmp_path):
        assert options.wait_for_start(tmp_path / "control.sock", [tmp_path])
    assert clock.polls < 100


def test_command_gives_up_on_a_start_that_hangs(tmp_path, clock):
    clock.opens_at = 2 * options.SLOW_STARTUP_TIMEOUT_S
    with fake_arbitrator(tmp_path):
        assert not options.wait_for_start(tmp_path / "control.sock", [tmp_path])


def test_command_gives_up_soon_if_the_socket_is_elsewhere(tmp_path, clock):
    with fake_arbitrator(tmp_path, tmp_path / "other.sock"):
        assert not options.wait_for_start(tmp_path / "control.sock", [tmp_path])


def test_command_gives_up_soon_if_the_process_is_hidden(tmp_path, clock, monkeypatch):
    monkeypatch.setattr(options.data_lock, "iter_open_files", lambda pid: ())
    with fake_arbitrator(tmp_path):
        assert not options.wait_for_start(tmp_path / "control.sock", [tmp_path])


def test_nodes_wait_for_a_slow_enrolment_process():
    script = (ROOT / "src/thirdvote/node_setup/proxmox_files/thirdvote-take-over").read_text()
    (take_over_timeout,) = re.findall(r"deadline=\$\(\(\$\(uptime_s\) \+ (\d+)", script)
    assert int(take_over_timeout) > SLOW_START_S
    assert node_commands.DOWNLOAD_TIMEOUT_S > node_commands.CONNECT_TIMEOUT_S > UNHINDERED_START_S
    assert https_request.TIMEOUT_S > UNHINDERED_START_S


def test_dashboard_waits_for_a_slow_enrolment_process(tmp_path):
    client = DashboardContext.enrolment.fget(SimpleNamespace(data=tmp_path))
    assert client._timeout_s > SLOW_START_S


@pytest.mark.parametrize(
    ("path", "pattern"),
    [
        ("compose.yaml", r"start_period: (\d+)s"),
        ("packaging/container/Containerfile", r"--start-period=(\d+)s"),
        ("packaging/kubernetes/thirdvote.yaml", r"initialDelaySeconds: (\d+)"),
        ("packaging/systemd/thirdvote.service", r"TimeoutStartSec=(\d+)"),
    ],
)
def test_recipe_waits_as_long_as_commands_for_the_start(path, pattern):
    (timeout_s,) = re.findall(pattern, (ROOT / path).read_text())
    assert int(timeout_s) == options.SLOW_STARTUP_TIMEOUT_S
