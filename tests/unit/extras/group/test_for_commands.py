"""Tests for commands that only the leader can execute."""

import io
from contextlib import ExitStack, contextmanager
from dataclasses import replace

import pytest

from tests.support.fakes.control_socket import fake_control_socket
from tests.support.samples.certificate_requests import make_csr
from tests.support.samples.groups import HEALTHY_GROUP, as_standby, with_third_arbitrator
from thirdvote.certificates import cluster_certificates, server_certificates
from thirdvote.cli.enroll import wait_for_enrolment
from thirdvote.cli.main import main
from thirdvote.cli.options import check_is_leader
from thirdvote.common.storage.data_lock import lock_data_directory
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.core.settings import GROUP_FILE
from thirdvote.errors import UserError
from thirdvote.extras.group import for_commands

NO_LEADER = replace(as_standby(), leader=None, since=None)


@pytest.fixture
def data(tmp_path):
    server_certificates.ensure(tmp_path)
    cluster_certificates.sign(tmp_path, make_csr("office"), "office")
    (tmp_path / GROUP_FILE).write_text("{}")
    return tmp_path


def fake_arbitrator(data, group):
    """Serve a fake control socket in `data` that reports this group status."""
    return fake_control_socket(data / "control.sock", status={"group": to_json(group)})


def run_command(data, *words):
    return main([*words, "--data", str(data)], lambda settings, reload: None)


def read_files(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize(
    "command",
    [
        "ca revoke office",
        "ca renew",
        "ca renew --authority",
        "dashboard",
        "dashboard password",
        "dashboard token",
        "dashboard token --new",
        "dashboard token --act",
    ],
)
def test_standby_changes_nothing_and_names_leader(data, command, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"a long password\n")))
    before = read_files(data)
    with (
        fake_arbitrator(data, as_standby()),
        pytest.raises(UserError, match="can do this: arbiter-a has led since") as caught,
    ):
        run_command(data, *command.split())

    assert caught.value.hint == "run the command on arbiter-a"
    assert read_files(data) == before


def test_leader_creates_token(data):
    with fake_arbitrator(data, HEALTHY_GROUP):
        status = run_command(data, "dashboard", "token", "--new")

    assert status == 0


def find_enrolment(data, find=lambda: None):
    """Wait until `find` returns the enrolment process, which by default never appears."""
    return wait_for_enrolment(data / "control.sock", [data], find)


def test_command_waits_for_first_leader(data, capsys, monkeypatch):
    groups = [NO_LEADER, NO_LEADER, HEALTHY_GROUP]
    results = [None, "found"]
    monkeypatch.setattr(for_commands, "fetch_status", lambda *_: {"group": to_json(groups.pop(0))})
    with fake_arbitrator(data, NO_LEADER):
        assert find_enrolment(data, lambda: results.pop(0)) == "found"
    assert "there is no leader yet" in capsys.readouterr().err


def test_command_times_out_without_leader(data, monkeypatch):
    monkeypatch.setattr(for_commands, "LEADER_WAIT_TIMEOUT_S", 0.1)
    monkeypatch.setattr("thirdvote.cli.options.STARTUP_TIMEOUT_S", 0.1)
    with (
        fake_arbitrator(data, NO_LEADER),
        pytest.raises(UserError, match="the arbitrators have no leader"),
    ):
        find_enrolment(data)
    with fake_arbitrator(data, HEALTHY_GROUP):
        assert find_enrolment(data) is None


def test_no_wait_without_arbitrator_or_enrolment(data, monkeypatch):
    monkeypatch.setattr("time.sleep", lambda seconds: pytest.fail("the command must not wait"))
    assert find_enrolment(data) is None
    with fake_control_socket(data / "control.sock", status={"enrolment": None}):
        assert find_enrolment(data) is None


@contextmanager
def starting_arbitrator(data, group, monkeypatch):
    """Lock the data directory, and advance a fake startup by one stage at each `time.sleep`."""
    with ExitStack() as stack:
        stack.enter_context(lock_data_directory(data))

        def start_up():
            yield  # no socket is open yet
            stack.enter_context(fake_arbitrator(data, group))
            yield
            (data / "enroll.sock").touch()
            yield

        stages = start_up()
        monkeypatch.setattr("time.sleep", lambda seconds: next(stages))
        yield


def test_command_waits_while_leader_starts(data, monkeypatch):
    """A new leader's control socket closes briefly, and its enrolment socket opens later."""
    with starting_arbitrator(data, HEALTHY_GROUP, monkeypatch):
        assert find_enrolment(data, lambda: (data / "enroll.sock").exists() or None)


def test_command_waits_while_standby_starts(data, monkeypatch):
    with (
        starting_arbitrator(data, as_standby(), monkeypatch),
        pytest.raises(UserError, match="arbiter-a has led"),
    ):
        check_is_leader(data, data / "control.sock")


def test_member_without_address_is_listed(capsys):
    for_commands.show_members(
        to_json(with_third_arbitrator(state="stands_by", address="", is_this=True))
    )
    line = next(line for line in capsys.readouterr().out.splitlines() if "arbiter-c" in line)
    assert line.endswith("  this one")


@pytest.mark.parametrize("group", [HEALTHY_GROUP, as_standby()], ids=["leader", "standby"])
def test_status_reports_outdated_local_settings(data, capsys, group):
    with fake_arbitrator(data, replace(group, outdated_settings=("handover",))):
        run_command(data, "status")

    notice = "1 setting was changed later on another arbitrator, whose value applies. `thirdvote"
    assert notice in capsys.readouterr().out
