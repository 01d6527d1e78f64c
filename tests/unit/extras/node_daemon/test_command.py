"""Tests for the options of `thirdvote node`."""

import os
from unittest.mock import Mock

import pytest

from thirdvote.cli.main import main
from thirdvote.errors import UsageError, UserError
from thirdvote.extras.node_daemon import command, service
from thirdvote.extras.node_daemon.configuration import NoDeviceError


@pytest.fixture
def run_node(monkeypatch, tmp_path):
    """Return a function that runs `thirdvote node` and returns the daemon's options."""
    run_daemon = Mock(return_value=3)
    monkeypatch.setattr(service, "run", run_daemon)

    def run_node(*arguments):
        lock = f"lock_file={tmp_path}/lock"
        status = main(["node", "--set", lock, *arguments], lambda settings, reload: None)
        assert status == run_daemon.return_value
        (options,) = run_daemon.call_args.args
        return options

    return run_node


def test_default_options(run_node):
    options = run_node()

    assert options.certificates is None
    assert options.lease_ms == 1_000
    assert options.real_time is True


def test_options_are_passed_to_daemon(run_node):
    log_options = ["--log-format", "json", "--log-level", "debug"]

    options = run_node("--certificates", "/etc/x", "--lease", "off", *log_options, "--no-real-time")

    assert options.certificates == "/etc/x"
    assert options.lease_ms is None
    assert options.real_time is False
    assert options.log_format == "json"
    assert options.log_level == "debug"


def test_lease_and_advanced_settings_are_parsed(run_node):
    options = run_node(
        "--lease", "2.5s", "--set", "max_cs_try_again=3", "--set", "net_nss_qnetd_cn=Vote"
    )

    assert options.lease_ms == 2_500
    assert options.advanced.max_cs_try_again == 3
    assert options.advanced.net_nss_qnetd_cn == "Vote"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--lease", "249"], "--lease is '249', but must be off, or 250 to 60000 ms"),
        (["--lease", "soon"], "--lease is 'soon'"),
        (["--set", "max_cs_try_again"], "--set takes NAME=VALUE, not 'max_cs_try_again'"),
        (["--set", "foo=1"], "--set: Unknown option 'foo'"),
        (["--set", "max_cs_try_again=0"], "--set: Invalid value '0' for option 'max_cs_try_again'"),
    ],
)
def test_invalid_option_is_reported(run_node, arguments, message):
    with pytest.raises(UsageError) as error:
        run_node(*arguments)
    assert message in str(error.value)
    assert error.value.hint


def test_missing_device_has_its_own_exit_status(monkeypatch, tmp_path, capfd):
    monkeypatch.setattr(service, "run", Mock(side_effect=NoDeviceError()))

    status = main(["node", "--set", f"lock_file={tmp_path}/lock"], lambda settings, reload: None)

    assert status == command.EXIT_NOT_CONFIGURED
    assert "Corosync on this node has no quorum device" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("user_id", "hint"),
    [(0, "stop the other device daemon first"), (1_000, "run this command as root")],
    ids=["root", "other user"],
)
def test_hint_for_a_failed_lock_depends_on_the_user(run_node, monkeypatch, user_id, hint):
    monkeypatch.setattr(command, "lock_pid_file", Mock(side_effect=UserError("it is locked")))
    monkeypatch.setattr(os, "geteuid", lambda: user_id)

    with pytest.raises(UserError, match="it is locked") as raised:
        run_node()

    assert raised.value.hint.startswith(hint)
