"""Tests for the dashboard process."""

from __future__ import annotations

import asyncio
import signal
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S, arbitrator_process
from tests.support.servers.dashboard import create_dashboard
from tests.support.waiting import poll_until
from thirdvote.common.net.tcp import listen_tcp
from thirdvote.dashboard.__main__ import run_with_restart
from thirdvote.errors import UserError


@pytest.mark.slow
def test_dashboard_ends_with_the_arbitrator(tmp_path):
    port = free_port()
    with arbitrator_process(tmp_path, "--dashboard", f"127.0.0.1:{port}") as arbitrator:
        arbitrator.wait_for_log("dashboard: ", f"127.0.0.1:{port} (http)")
        assert get_status_code(port, "/healthz") == 200
        poll_until(lambda: get_status_code(port, "/readyz") == 200, "the dashboard is ready")

        token = (arbitrator.data / "dashboard" / "token").read_text().strip()
        assert get_status_code(port, "/api/v1/status") == 401
        assert get_status_code(port, "/api/v1/status", {"Authorization": f"Bearer {token}"}) == 200
        assert token not in arbitrator.log()

        pid = arbitrator.status()["dashboard"]["pid"]
        arbitrator.kill(signal.SIGKILL)
        poll_until(lambda: not Path(f"/proc/{pid}").exists(), "the dashboard exits")


@pytest.mark.slow
def test_port_in_use_is_logged_and_not_fatal(tmp_path):
    with (
        listen_tcp("127.0.0.1", 0, 4, 1) as occupied,
        arbitrator_process(
            tmp_path, "--dashboard", f"127.0.0.1:{occupied.getsockname()[1]}"
        ) as arbitrator,
    ):
        assert "--dashboard" in arbitrator.wait_for_log("dashboard: the dashboard cannot be served")
        assert arbitrator.status()["dashboard"]["restarts"] == 0


async def test_service_is_restarted_after_a_bug(tmp_path, monkeypatch):
    bugs = [KeyError("x"), KeyError("x")]

    async def service():
        if bugs:
            async with asyncio.TaskGroup():  # This wraps the error in an exception group.
                raise bugs.pop()

    dashboard = create_dashboard(tmp_path)
    monkeypatch.setattr("thirdvote.dashboard.__main__.CRASH_RESTART_DELAY_S", 0.0)
    await run_with_restart(service, dashboard.context.report)

    assert len(dashboard.events) == 2
    for entry in dashboard.events:
        message, _, _location = entry["text"].partition(" at ")
        assert message == "a fault of the program, please report it: KeyError: 'x'"


async def test_user_error_is_not_reported_as_bug(tmp_path, monkeypatch):
    errors = [UserError("the file has no URL", "write one")]

    async def service():
        if errors:
            async with asyncio.TaskGroup():
                raise errors.pop()

    dashboard = create_dashboard(tmp_path)
    monkeypatch.setattr("thirdvote.dashboard.__main__.CRASH_RESTART_DELAY_S", 0.0)
    await run_with_restart(service, dashboard.context.report)
    assert [entry["text"] for entry in dashboard.events] == [
        "the file has no URL (hint: write one)"
    ]


def get_status_code(port, path, headers=None):
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", headers=dict(headers or {}))
    try:
        with urllib.request.urlopen(request, timeout=WAIT_TIMEOUT_S) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        return error.code
