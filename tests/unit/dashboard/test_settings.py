"""Tests for the dashboard's settings, and for how the arbitrator starts its process."""

import asyncio
import socket

import pytest

from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.common.children.dashboard_settings import DashboardRestartPolicy, DashboardSettings
from thirdvote.core.settings import OFF, Settings
from thirdvote.core.settings.options import parse_listen


def test_dashboard_runs_unless_everything_is_off():
    assert DashboardSettings.from_settings(Settings(dashboard=OFF, notify="json://h")).is_needed()
    assert not DashboardSettings.from_settings(Settings(dashboard=OFF)).is_needed()


@pytest.mark.parametrize("name", ["notify", "heartbeat"])
def test_saved_url_keeps_process_running_without_web_ui(tmp_path, name):
    settings = DashboardSettings(str(tmp_path), dashboard=OFF)
    (tmp_path / "dashboard").mkdir()
    (tmp_path / "dashboard" / name).write_text("")
    assert not settings.is_needed()

    (tmp_path / "dashboard" / name).write_text("https://h/secret\n")
    assert settings.is_needed()


@pytest.mark.parametrize(
    ("settings", "uses_tls"),
    [
        (Settings(), False),
        (Settings(dashboard="[::1]:5480"), False),
        (Settings(dashboard="localhost:5480"), False),
        (Settings(dashboard="*:5480"), True),
        (Settings(dashboard="192.0.2.1:5480"), True),
        (Settings(dashboard="*:5480", dashboard_tls="off"), False),
        (Settings(dashboard_tls="on"), True),
        (Settings(dashboard_certificate="/c"), True),
        (Settings(dashboard="off", notify="json://h"), False),
    ],
)
def test_tls_defaults_to_on_for_non_loopback_address(settings, uses_tls):
    assert DashboardSettings.from_settings(settings).uses_tls is uses_tls


def plan_next_start(policy):
    """Return the settings and sockets with which the next process would start."""
    return asyncio.run(policy.wait_for_demand())


def test_port_in_use_is_detected_before_start():
    with socket.create_server(("127.0.0.1", 0)) as other:
        address = f"127.0.0.1:{other.getsockname()[1]}"
        settings = DashboardSettings(data="/data", control="", dashboard=address)
        start = plan_next_start(DashboardRestartPolicy(settings))

    assert start.problem.text == f"{address} is in use by another program"


def test_first_process_inherits_the_open_port():
    settings = DashboardSettings(data="/data", control="", dashboard=f"127.0.0.1:{free_port()}")
    policy = DashboardRestartPolicy(settings)
    socket.create_connection(parse_listen(settings.dashboard), timeout=WAIT_TIMEOUT_S).close()

    first = plan_next_start(policy)
    second = plan_next_start(policy)

    (listening,) = first.sockets
    with listening:
        assert listening.fileno() == first.settings.page_socket
        assert second.sockets == ()
        assert second.settings.page_socket is None

        # If the port is in use, the process gets no socket and waits for the port itself.
        while_in_use = plan_next_start(DashboardRestartPolicy(settings))
        assert while_in_use.sockets == ()


def test_later_processes_are_marked_as_restarts():
    policy = DashboardRestartPolicy(DashboardSettings(data="/data", control="", dashboard=OFF))
    starts = [plan_next_start(policy) for _ in range(3)]
    assert [start.settings.is_restart for start in starts] == [False, True, True]
