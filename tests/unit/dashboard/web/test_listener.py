"""Tests for the dashboard's behaviour before and at the first HTTP connection."""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
import ssl
import subprocess
import sys
import urllib.request
from dataclasses import replace
from subprocess import PIPE
from unittest.mock import Mock

import pytest

from tests.support.ports import free_port
from tests.support.samples.tls_material import make_authority
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.dashboard import create_dashboard
from thirdvote.common.children.child_process import encode_settings
from thirdvote.common.children.dashboard_settings import DashboardSettings
from thirdvote.dashboard.web import certificate as certificate_module
from thirdvote.dashboard.web import listener
from thirdvote.dashboard.web.certificate import TlsContextLoader

SCRIPT_ENVIRONMENT = {"PYTHONPATH": os.pathsep.join(sys.path), "PATH": "/nowhere"}

# Prints the number of enabled services, and then the names of all imported modules.
LIST_MODULES_SCRIPT = """
import sys
from thirdvote.common.children.child_process import EventReporter
from thirdvote.dashboard.__main__ import (
    DashboardContext, DashboardSettings, EventCounters, LiveState, enabled_services
)

state = LiveState()
settings = DashboardSettings(data="/nowhere", control="/nowhere/control.sock", \
dashboard="127.0.0.1:0")
reporter = EventReporter("dashboard", print, None)
context = DashboardContext(settings, state, None, reporter, EventCounters(state))
started = [*enabled_services(context)]
print(len(started), *sys.modules)
"""

HEAVY_MODULES = {
    "apprise",
    "argon2",
    "click",
    "cryptography",
    "email",
    "http",
    "jinja2",
    "markdown_it",
    "markupsafe",
    "paho",
    "prometheus_client",
    "starlette",
}


def test_web_server_is_imported_lazily():
    """Otherwise it would use memory during weeks without any visitor."""
    result = subprocess.run(
        [sys.executable, "-c", LIST_MODULES_SCRIPT],
        capture_output=True,
        text=True,
        check=True,
        env=SCRIPT_ENVIRONMENT,
        timeout=WAIT_TIMEOUT_S,
    )
    service_count, *modules = result.stdout.split()

    assert service_count == "4"
    assert HEAVY_MODULES & set(modules) == set()


# Runs the dashboard with an idle timeout of 0.1 s.
SHORT_IDLE_SCRIPT = """
import sys
from thirdvote.common.http import http_server
from thirdvote.dashboard import __main__
from thirdvote.dashboard.web import listener

listener.IDLE_SHUTDOWN_S = http_server.IDLE_CHECK_INTERVAL_S = 0.1
sys.exit(__main__.main())
"""


def test_process_exits_when_idle(tmp_path):
    """Exiting frees the web server's memory. The arbitrator starts a new process."""
    port = free_port()
    settings = DashboardSettings(
        data=str(tmp_path), control=str(tmp_path / "c.sock"), dashboard=f"127.0.0.1:{port}"
    )
    with subprocess.Popen(
        [sys.executable, "-c", SHORT_IDLE_SCRIPT], stdin=PIPE, stdout=PIPE, env=SCRIPT_ENVIRONMENT
    ) as process:
        try:
            process.stdin.write(encode_settings(settings))
            process.stdin.flush()
            assert any(b"the dashboard listens on" in line for line in process.stdout)

            health_url = f"http://127.0.0.1:{port}/healthz"
            with urllib.request.urlopen(health_url, timeout=WAIT_TIMEOUT_S) as response:
                assert response.read() == b"ok\n"

            assert process.wait(WAIT_TIMEOUT_S) == 0
        finally:
            process.kill()


async def fetch_common_name(port, authority):
    """Connect with TLS, and return the common name in the server's certificate."""
    client_context = ssl.create_default_context(cafile=str(authority.path))
    client_context.check_hostname = False
    _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=client_context)
    subject = dict(writer.get_extra_info("peercert")["subject"][0])
    writer.close()
    return subject["commonName"]


def watch_refreshes(monkeypatch):
    """Check the certificate file often, and return a semaphore that each check releases."""
    refreshes = asyncio.Semaphore(0)
    real_refresh = TlsContextLoader.refresh

    def refresh(loader):
        real_refresh(loader)
        refreshes.release()

    monkeypatch.setattr(certificate_module, "RELOAD_INTERVAL_S", 0.01)
    monkeypatch.setattr(TlsContextLoader, "refresh", refresh)
    return refreshes


async def test_first_visitor_gets_renewed_certificate(tmp_path, monkeypatch):
    authority = make_authority(tmp_path / "authority")
    path = tmp_path / "page.pem"
    shutil.copy(authority.issue("first"), path)
    port = free_port()
    refreshes = watch_refreshes(monkeypatch)
    dashboard = create_dashboard(tmp_path, dashboard_tls="on", dashboard_certificate=str(path))
    settings = replace(dashboard.context.settings, dashboard=f"127.0.0.1:{port}")
    context = replace(dashboard.context, settings=settings)

    task = asyncio.create_task(listener.serve(context))
    try:
        await refreshes.acquire()
        shutil.copy(authority.issue("second"), tmp_path / "new")
        (tmp_path / "new").replace(path)
        # The first check may have begun before the file was replaced.
        for _ in range(2):
            await refreshes.acquire()
        common_name = await fetch_common_name(port, authority)
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    assert common_name == "second"


async def test_bug_at_startup_closes_the_port_and_is_reported(tmp_path, monkeypatch):
    """Otherwise browsers would wait in the backlog of a port that is never served."""
    monkeypatch.setattr(listener, "TlsContextLoader", Mock(side_effect=AttributeError("a bug")))
    dashboard = create_dashboard(tmp_path, dashboard_tls="on", dashboard_certificate="page.pem")

    with socket.create_server(("127.0.0.1", 0)) as inherited:
        address = inherited.getsockname()
        with pytest.raises(AttributeError):
            await listener.serve(dashboard.context, inherited)
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection(*address)

    (report,) = [event for event in dashboard.events if "effect" in event]
    assert "AttributeError: a bug" in report["text"]
