"""Tests for the command line of the program that nodes download. No task is really run."""

import os
from unittest.mock import Mock

import pytest

from thirdvote.core.portable.bootstrap_command import TOKEN_ENV_VAR
from thirdvote.core.portable.join_url import Token
from thirdvote.core.portable.stop_wait import REMEDY_HINT, SCOPE_TEXT, Answer
from thirdvote.node_setup import standalone
from thirdvote.node_setup.execution.console import DeclinedError
from thirdvote.node_setup.execution.steps import Interrupted
from thirdvote.node_setup.runner import AccessOptions
from thirdvote.node_setup.tasks.join_common import JoinOptions

TOKEN = Token(bytes(8), bytes(16), bytes(32))
URL = "https://192.0.2.9:6443/join"


@pytest.fixture(autouse=True)
def runner(monkeypatch):
    """Pretend to be root with a token, and return a mock of the functions of `runner`."""
    runner = Mock()
    for name in ("run_task", "join_task", "tune_task", "remove_task"):
        monkeypatch.setattr(standalone, name, getattr(runner, name))
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setenv(TOKEN_ENV_VAR, TOKEN.text)
    return runner


def test_default_is_to_join_the_host_in_the_url(runner):
    assert standalone.main(URL, []) == standalone.EXIT_OK

    _, options = runner.join_task.call_args.args
    assert options == JoinOptions("192.0.2.9", install_packages=True)
    access, task, _ = runner.run_task.call_args.args
    assert access == AccessOptions(nodes=None, ssh=("ssh",), dry_run=False)
    assert task is runner.join_task.return_value


def test_options_reach_the_join(runner):
    join_arguments = ["--host", "[2001:db8::9]", "--timeout", "2.5s", "--force", "--replace"]

    standalone.main(URL, [*join_arguments, "--dry-run", "--by-hand", "--ssh", "ssh -i 'my key'"])

    _, options = runner.join_task.call_args.args
    assert options == JoinOptions(
        "2001:db8::9", 2_500, force=True, replace_device=True, install_packages=True
    )
    access, _, _ = runner.run_task.call_args.args
    assert access == AccessOptions(None, ("ssh", "-i", "my key"), dry_run=True, by_hand=True)


def test_token_is_taken_out_of_the_environment(runner):
    standalone.main(URL, ["tune", "--timeout", "default"])

    runner.tune_task.assert_called_once_with(10_000, 6443)
    assert TOKEN_ENV_VAR not in os.environ, "child processes would inherit the token"


@pytest.mark.parametrize(("options", "wait_s"), [([], None), (["--wait", "20m"], 1_200)])
def test_ok_to_stop_exits_with_the_answers_status(runner, monkeypatch, options, wait_s):
    monkeypatch.setattr(standalone, "ask_arbitrator", runner.ask)
    runner.ask.return_value = Answer("not-yet")

    assert standalone.main("", ["ok-to-stop", *options]) == 75
    assert runner.ask.call_args.args[1] == wait_s
    assert standalone.main("", ["ok-to-stop", "--wait", "soon"]) == standalone.EXIT_USAGE


@pytest.mark.parametrize(
    ("options", "verdict", "note"),
    [
        ([], "yes", ""),
        (["--ignore-guests"], "yes", SCOPE_TEXT),
        ([], "no", f"hint: {REMEDY_HINT}"),
    ],
)
def test_ok_to_stop_checks_guests_by_default(runner, monkeypatch, capsys, options, verdict, note):
    monkeypatch.setattr(standalone, "ask_arbitrator", runner.ask)
    runner.ask.return_value = Answer(verdict)

    standalone.main("", ["ok-to-stop", *options])

    assert runner.ask.call_args.kwargs == {"ignore_guests": bool(options)}
    assert capsys.readouterr().err.split() == note.split()


def test_only_joining_needs_a_token(runner, monkeypatch, capsys):
    monkeypatch.delenv(TOKEN_ENV_VAR)

    assert standalone.main(URL, ["join"]) == standalone.EXIT_FAILURE
    assert "there is no token" in capsys.readouterr().err
    runner.run_task.assert_not_called()

    assert standalone.main(URL, ["tune"]) == standalone.EXIT_OK
    runner.tune_task.assert_called_once_with(None, 6443)

    assert standalone.main(URL, ["remove"]) == standalone.EXIT_OK
    runner.remove_task.assert_called_once_with(purge=True, port=6443)


def test_other_users_can_only_read_the_help(runner, monkeypatch, capsys):
    monkeypatch.setattr(os, "geteuid", lambda: 1_000)

    assert standalone.main(URL, ["--help"]) == standalone.EXIT_OK
    assert standalone.main(URL, []) == standalone.EXIT_FAILURE

    stdout, stderr = capsys.readouterr()
    assert stdout == standalone.HELP
    assert stderr.startswith("error: only root can change a cluster\nhint: become root first")
    runner.run_task.assert_not_called()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--dry"], "unrecognized arguments: --dry"),
        (["--timeout", "soon"], "which is neither a number of ms nor 'default'"),
        (["--host", "192.0.2"], "which is not a whole address"),
        (["--host", "192.0.2.9:5403"], "leave out the port: --host 192.0.2.9."),
        (["--host", "two words"], "--host is 'two words', but must be"),
    ],
    ids=["abbreviation", "timeout", "partial address", "port", "not an address"],
)
def test_invalid_option_is_a_usage_error(runner, capsys, arguments, message):
    assert standalone.main(URL, arguments) == standalone.EXIT_USAGE
    assert message in capsys.readouterr().err
    runner.run_task.assert_not_called()


def test_declining_is_not_reported_as_an_error(runner, capsys):
    runner.run_task.side_effect = DeclinedError("")

    assert standalone.main(URL, []) == standalone.EXIT_FAILURE

    stdout, stderr = capsys.readouterr()
    assert stdout.endswith("nothing was changed. To do it later, run the command again\n")
    assert stderr == ""


def test_interrupted_run_has_its_own_exit_status(runner):
    runner.run_task.side_effect = Interrupted("interrupted")
    assert standalone.main(URL, []) == standalone.EXIT_INTERRUPTED


def test_bug_shows_a_traceback_only_on_request(runner, monkeypatch, capsys):
    runner.run_task.side_effect = ValueError("two\nlines")

    assert standalone.main(URL, []) == standalone.EXIT_INTERNAL_ERROR
    error, hint, alternatives = capsys.readouterr().err.splitlines()
    assert error == "error: this is a bug in thirdvote (ValueError: two lines)"
    assert "THIRDVOTE_DEBUG=1" in hint
    assert alternatives == standalone.ALTERNATIVES_HINT

    monkeypatch.setenv("THIRDVOTE_DEBUG", "1")
    monkeypatch.setenv(TOKEN_ENV_VAR, TOKEN.text)
    with pytest.raises(ValueError, match="two"):
        standalone.main(URL, [])


@pytest.mark.parametrize(
    "arguments", [["remove", "--force"], ["tune", "--force"], ["remove", "--timeout", "2500"]]
)
def test_option_of_another_task_gets_a_warning(arguments, capsys):
    assert standalone.main(URL, arguments) == standalone.EXIT_OK

    assert f"warning: {arguments[1]}" in capsys.readouterr().err


@pytest.mark.parametrize("arguments", [[], ["--help"]])
def test_command_has_a_help_without_join(runner, capsys, arguments):
    assert standalone.main("", arguments) == standalone.EXIT_OK

    stdout = capsys.readouterr().out
    assert stdout.startswith("usage: thirdvote-cluster ok-to-stop|tune|check|remove")
    assert "join" not in stdout
    assert "PASTED" not in stdout
    runner.run_task.assert_not_called()


@pytest.mark.parametrize("arguments", [["join"], ["--yes"]])
def test_command_cannot_join(runner, capsys, arguments):
    assert standalone.main("", arguments) == standalone.EXIT_USAGE
    assert "`thirdvote enroll open`" in capsys.readouterr().err
    runner.run_task.assert_not_called()


def test_command_uses_the_default_port(runner):
    standalone.main("", ["tune"])
    standalone.main("", ["remove"])

    runner.tune_task.assert_called_once_with(None, 5443)
    runner.remove_task.assert_called_once_with(purge=True, port=5443)


@pytest.mark.parametrize("url", ["", URL])
def test_only_the_command_says_that_it_does_not_update(url, capsys):
    standalone.main(url, ["tune"])
    assert ("After an update of the arbitrator" in capsys.readouterr().out) == (not url)


def test_bug_in_the_hourly_check_logs_two_lines(monkeypatch, capsys):
    monkeypatch.setattr(standalone, "check_guests", Mock(side_effect=ValueError))

    assert standalone.main("", ["check"]) == standalone.EXIT_INTERNAL_ERROR
    assert len(capsys.readouterr().err.splitlines()) == 2
