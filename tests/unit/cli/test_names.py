"""Tests for `thirdvote name`."""

import json

import pytest
from click.shell_completion import ShellComplete

from tests.support.command_line import run_thirdvote
from tests.support.fakes.control_socket import fake_control_socket
from thirdvote.cli.main import thirdvote
from thirdvote.errors import UsageError, UserError

NAMES = "names pve1 pve2"
# The steps that the fake control socket plays to set up a cluster, which is called "story".
CLUSTER_STEPS = ("cluster ffsplit of nodes 1 2 3 4", "nodes 1 2 3 start together in ring 1.a")
STORY = (NAMES, *CLUSTER_STEPS)


@pytest.fixture
def run(tmp_path, capsys):
    """Return a function that runs `thirdvote name` and returns stdout and the names sent."""

    def run(*arguments, story=STORY):
        with fake_control_socket(tmp_path / "c", story) as requests:
            exit_code = run_thirdvote("name", *arguments, "--control", tmp_path / "c")
            assert exit_code == 0
        sent_names = [request["names"] for request in requests if request.get("names")]
        return capsys.readouterr().out, sent_names

    return run


def test_names_are_shown_with_their_source(run):
    out, sent = run("story")

    assert out == (
        "story:\n"
        "  node 1  pve1     from corosync.conf\n"
        "  node 2  pve2     from corosync.conf\n"
        "  node 3  no name\n"
        "  node 4  no name\n"
    )
    assert sent == []


def test_node_is_selected_by_id_or_current_name(run):
    out, sent = run("story", "PVE2=Rack 3 = unten", "3 = pve3", "4=")

    assert sent == [
        [
            {"node": 2, "name": "Rack 3 = unten"},
            {"node": 3, "name": "pve3"},
            {"node": 4, "name": ""},
        ]
    ]
    assert "  node 2  Rack 3 = unten  given here, or in the settings file\n" in out


def test_names_as_json(run):
    out, _ = run("story", "--json")

    first_node, *_ = json.loads(out)
    assert first_node == {"node": 1, "name": "pve1", "source": "cluster"}


def test_names_of_offline_cluster_are_shown(run):
    out, _ = run("story", story=[NAMES])

    assert "node 2  pve2" in out


@pytest.mark.parametrize("argument", ["pve1", "=x"])
def test_malformed_assignment_is_rejected(run, argument):
    with pytest.raises(UsageError, match="is not NODE=NAME"):
        run("story", argument)


def test_unknown_node_is_rejected(run):
    with pytest.raises(UsageError, match="no node called 'pve9'"):
        run("story", "pve9=x")


def test_node_is_not_selected_by_dns_name(run):
    """A DNS name may belong to another node, which later commands would select by mistake."""
    with pytest.raises(UsageError, match="according to DNS"):
        run("story", "pve1=storage", story=("hosts pve1 pve2", *CLUSTER_STEPS))


def test_unknown_cluster_is_rejected(run):
    with pytest.raises(UserError, match="cluster stroy is not connected"):
        run("stroy", "1=pve1")


def test_shell_completes_node_ids(tmp_path):
    with fake_control_socket(tmp_path / "c", STORY):
        arguments = ["name", "--control", str(tmp_path / "c"), "story"]
        items = ShellComplete(thirdvote, {}, "thirdvote", "_X").get_completions(arguments, "")
    assert [item.value for item in items] == ["1=", "2=", "3=", "4="]
