"""Behaviour when an extra or the simulator is not installed."""

import socket
import sys
from unittest.mock import Mock

import pytest

from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.enrolment_process import EnrolmentHandle, enrolment_thread
from thirdvote.__main__ import dispatch
from thirdvote.cli.main import add_location_options
from thirdvote.common.children.dashboard_settings import DashboardSettings
from thirdvote.common.group_backend import GroupBackend, backend_for_settings
from thirdvote.common.optional import NotInstalledError, optional_import
from thirdvote.control_client import ArbitratorWarning
from thirdvote.core.settings import GROUP_FILE, OFF, SHARED_SETTINGS_FILE, Settings
from thirdvote.dashboard.__main__ import enabled_services
from thirdvote.errors import UserError

ENTRY_MODULES = (
    "extras.group.backend",
    "extras.group.command",
    "extras.mqtt.publisher",
    "extras.node_daemon.command",
    "extras.ssh.service",
    "extras.stock_names.stock_tool",
    "sim.demo",
)


@pytest.fixture(autouse=True)
def hide_optional_packages(monkeypatch):
    """Make imports of these modules fail, as None in `sys.modules` does."""
    for name in ENTRY_MODULES:
        monkeypatch.setitem(sys.modules, f"thirdvote.{name}", None)


@pytest.fixture
def ssh_fails_to_start(monkeypatch):
    """Make `enrolment_thread` wait for the SSH error instead of the SSH port."""
    monkeypatch.setattr(
        EnrolmentHandle, "wait_until_listening", lambda handle: handle.wait_for("ssh cannot")
    )


@pytest.mark.parametrize(
    "command",
    [
        "thirdvote group check --data /nowhere",
        "thirdvote node --help",
        "thirdvote demo",
        "corosync-qnetd-tool -s",
    ],
)
def test_command_reports_its_missing_package(command):
    program, *arguments = command.split()
    with pytest.raises(NotInstalledError, match=r"needs thirdvote\.\S+, which is not installed"):
        dispatch(program, arguments)


def test_hint_may_mention_a_missing_command():
    assert add_location_options({"data": "/data"}, "group check") == "group check"


@pytest.mark.parametrize("module", ["asyncssh", "thirdvote.cli.typo"])
def test_other_import_errors_are_not_hidden(module):
    with pytest.raises(ModuleNotFoundError), optional_import():
        raise ModuleNotFoundError(name=module)


def test_single_arbitrator_does_not_need_the_group(tmp_path):
    assert type(backend_for_settings(Settings(data=str(tmp_path)))) is GroupBackend


@pytest.mark.parametrize("name", [GROUP_FILE, SHARED_SETTINGS_FILE])
def test_member_never_falls_back_to_voting_alone(tmp_path, name):
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).touch()
    with pytest.raises(NotInstalledError):
        backend_for_settings(Settings(data=str(tmp_path)))


@pytest.mark.usefixtures("ssh_fails_to_start")
def test_enrolment_continues_with_https(tmp_path):
    with enrolment_thread(tmp_path, enroll_https=f"127.0.0.1:{free_port()}") as enrolment:
        enrolment.wait_for("ssh cannot be used: enrolment over SSH is not installed")
        enrolment.wait_for("https listens on")
        with pytest.warns(ArbitratorWarning, match="SSH is not installed"):
            assert enrolment.ask("open")["join_command"]
        assert len(enrolment.windows()) == 1
        with socket.create_connection(("127.0.0.1", enrolment.port), WAIT_TIMEOUT_S) as connection:
            assert connection.recv(1) == b""


@pytest.mark.usefixtures("ssh_fails_to_start")
def test_window_cannot_be_opened_without_any_endpoint(tmp_path):
    with enrolment_thread(tmp_path) as enrolment, pytest.raises(UserError, match="not installed"):
        enrolment.open()


def test_dashboard_continues_without_mqtt(tmp_path):
    settings = DashboardSettings(
        data=str(tmp_path), control="", dashboard=OFF, mqtt="mqtt://127.0.0.1"
    )
    context = Mock(settings=settings, data=tmp_path)
    # The poller, the heartbeat and notifications.
    assert len(list(enabled_services(context))) == 3

    (message,) = context.report.warning.call_args.args
    assert message.startswith("MQTT cannot be used: this needs thirdvote.extras.mqtt")
