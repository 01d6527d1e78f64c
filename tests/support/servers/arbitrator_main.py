"""Run the arbitrator's main function in the test's process.

A test file that calls `serve_until` needs both fixtures.
"""

import gc
import resource
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Event

import pytest

from tests.support.fakes.child_call import fake_call_in_subprocess
from tests.support.servers.arbitrator_process import RunningArbitrator
from thirdvote.arbitrator.start import serve
from thirdvote.common.children import child_process
from thirdvote.control_client import ControlClient, NotRunning
from thirdvote.core.settings import OFF, Settings
from thirdvote.errors import UserError


@pytest.fixture(autouse=True)
def restored_process():
    """Undo the process-wide settings that the arbitrator changes."""
    fd_limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    thresholds = gc.get_threshold()
    interval = sys.getswitchinterval()
    yield
    gc.set_threshold(*thresholds)
    sys.setswitchinterval(interval)
    resource.setrlimit(resource.RLIMIT_NOFILE, fd_limits)


@pytest.fixture
def settings(tmp_path, monkeypatch):
    """Settings for an arbitrator that starts no child processes."""
    monkeypatch.setattr(child_process, "call_in_subprocess", fake_call_in_subprocess)
    return Settings(
        data=str(tmp_path / "data"),
        listen_host="127.0.0.1",
        listen_port=0,
        control=str(tmp_path / "c.sock"),
        qnetd_socket=str(tmp_path / "q.sock"),
        host_names=False,
        enroll_ssh=OFF,
        enroll_https=OFF,
        dashboard=OFF,
    )


def serve_until(settings, use, reload=None):
    """Run the arbitrator in this thread until `use` returns in another."""
    has_ended = Event()

    def wait_for_port():
        """Return the vote port, or None if the arbitrator failed to start."""
        while not has_ended.is_set():
            with suppress(NotRunning), ControlClient(settings.control) as client:
                status = client.request({"command": "status"})["status"]
                _, _, port = status["listen"].rpartition(":")
                return int(port)
            time.sleep(0.001)
        return None

    def run_client():
        try:
            vote_port = wait_for_port()
            if vote_port is not None:
                use(RunningArbitrator(Path(settings.data), settings.control, vote_port))
        finally:
            with suppress(UserError), ControlClient(settings.control) as client:
                client.request({"command": "shutdown"})

    with ThreadPoolExecutor(1) as pool:
        client_future = pool.submit(run_client)
        try:
            serve(settings, reload)
        finally:
            has_ended.set()
        client_future.result()
