"""Tests for how `join`, `setup`, `tune` and `remove` interpret their options.

No node is contacted. test_setup.py runs the commands against a fake cluster.
"""

import io
from unittest.mock import Mock

import pytest

from tests.support.command_line import run_thirdvote
from thirdvote.cli import setup
from thirdvote.core.portable.join_url import JoinUrl, Token
from thirdvote.errors import UsageError

URL = JoinUrl("192.0.2.20", 5443, Token(bytes(8), bytes(16), bytes(32))).text


@pytest.fixture(autouse=True)
def run_task(monkeypatch):
    """Replace the function that would contact the nodes."""
    mock = Mock()
    monkeypatch.setattr(setup, "run_task", mock)
    return mock


@pytest.fixture
def join_task(monkeypatch):
    mock = Mock()
    monkeypatch.setattr(setup, "join_task", mock)
    return mock


def test_join_uses_the_address_in_the_url(run_task, join_task, capsys):
    assert run_thirdvote("join", URL, "--dry-run") == 0

    access, _ = run_task.call_args.args
    _, options = join_task.call_args.args
    assert access.dry_run is True
    assert options == setup.JoinOptions(
        "192.0.2.20", None, force=False, replace_device=False, install_packages=False
    )
    assert "other users of this host can read the URL" in capsys.readouterr().err


@pytest.mark.parametrize("command", [["join"], ["setup", "pve1", "pve2", "--token"]])
@pytest.mark.parametrize("flag", ["--force", "--replace", "--install"])
def test_join_options_reach_the_task(join_task, command, flag):
    assert run_thirdvote(*command, URL, "--host", "192.0.2.21", "--timeout", "2500", flag) == 0

    _, options = join_task.call_args.args
    assert options == setup.JoinOptions(
        "192.0.2.21",
        2_500,
        force=flag == "--force",
        replace_device=flag == "--replace",
        install_packages=flag == "--install",
    )


def test_setup_on_arbitrator_host_signs_locally(join_task, tmp_path):
    arguments = ["pve1", "--arbitrator", "192.0.2.20", "--replace", "--data", tmp_path]
    assert run_thirdvote("setup", *arguments) == 0

    enrolment, _ = join_task.call_args.args
    assert enrolment == setup.LocalEnrolment(
        tmp_path, tmp_path / "control.sock", port=5403, replace=True
    )


@pytest.mark.parametrize("command", ["tune", "remove"])
@pytest.mark.parametrize(("arguments", "nodes"), [([], None), (["pve1,pve2"], ("pve1", "pve2"))])
def test_nodes_default_to_the_local_cluster(run_task, command, arguments, nodes):
    assert run_thirdvote(command, *arguments, "--ssh", "ssh -p 2022") == 0

    access, _ = run_task.call_args.args
    assert access == setup.AccessOptions(nodes, ("ssh", "-p", "2022"), dry_run=False, by_hand=False)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["tune", "pve1", "--by-hand"], "exclude each other"),
        (["remove", "pve1", "--by-hand"], "works only on a node"),
        (["remove", "--by-hand"], "there is no terminal"),
    ],
)
def test_by_hand_needs_a_node_and_a_terminal(run_task, monkeypatch, arguments, message):
    monkeypatch.setattr("sys.stdin", io.StringIO())

    with pytest.raises(UsageError, match=message):
        run_thirdvote(*arguments)

    run_task.assert_not_called()
