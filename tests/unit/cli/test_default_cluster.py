"""Tests for commands that are run without the cluster's name."""

import pytest

from tests.support.command_line import run_thirdvote
from tests.support.fakes.control_socket import CONNECTED_STORY, fake_control_socket
from thirdvote.control_client import ControlClient
from thirdvote.doctor import collect_node
from thirdvote.doctor.observations import NodeFacts
from thirdvote.errors import UsageError, UserError

STORY = ("names pve1 pve2", *CONNECTED_STORY)
LOST_NODES = [
    {"node": node, "connected": False, "because": "silent", "until": None, "until_s": None}
    for node in (1, 2)
]


@pytest.fixture
def run(tmp_path, capsys, monkeypatch):
    """Return a function that runs a command on a host that is not a node, and returns stdout."""
    send_to_fake = ControlClient.request

    def request(client, fields):
        if fields["command"] in ("may-be-off", "release") and fields["cluster"] != "story":
            raise UserError(f"{fields['cluster']} is not known", "check the name")
        if fields["command"] == "may-be-off":
            nodes = [fields["node"]] if fields.get("allowed") else []
            limits = [{"node": node, "for_s": fields["for_s"]} for node in nodes if fields["for_s"]]
            return {"may_be_off": nodes, "off_limits": limits}
        return send_to_fake(client, fields)

    monkeypatch.setattr(ControlClient, "request", request)
    monkeypatch.setattr(collect_node, "collect_quick", lambda host: NodeFacts(host.name, ""))

    def run(command, story=STORY, offline=()):
        status = {"absent": [{"name": name} for name in offline]}
        with fake_control_socket(tmp_path / "c", story, status=status, lost=LOST_NODES):
            assert run_thirdvote(*command.split(), "--control", tmp_path / "c") == 0
        return capsys.readouterr().out

    return run


@pytest.mark.parametrize(
    ("short", "full"),
    [
        ("may-be-off", "may-be-off story"),
        ("may-be-off pve2", "may-be-off story pve2"),
        ("may-be-off 2 --no", "may-be-off story 2 --no"),
        ("name", "name story"),
        ("name 1=a pve2=b", "name story 1=a pve2=b"),
        ("release", "release story"),
        ("release pve2", "release story pve2"),
        ("plan", "plan --cluster story"),
    ],
)
@pytest.mark.sample(
    "may-be-off pve2-may-be-off story pve2",
    "name-name story",
    "name 1=a pve2=b-name story 1=a pve2=b",
    "release-release story",
)
def test_name_is_optional_only_with_one_cluster(run, monkeypatch, short, full):
    monkeypatch.setattr("thirdvote.cli.output.confirm", print)

    assert run(short) == run(full)
    with pytest.raises(UserError):
        run(short, offline=["attic"])
    with pytest.raises(UserError):
        run(short, story=())


def test_may_be_off_is_turned_off_by_no(run):
    assert run("may-be-off pve2").startswith("pve2 may be off\n")
    assert run("may-be-off pve2 --no") == "no node may be off\n"


def test_may_be_off_takes_a_limit(run):
    assert "pve2 may be off for up to 14 h at a time" in run("may-be-off pve2 --for 14h")
    for arguments in ("--for 14h", "pve2 --for 14h --no", "pve2 --for tonight"):
        with pytest.raises(UserError, match="--for"):
            run(f"may-be-off {arguments}")


def test_mistyped_cluster_is_not_taken_for_a_node(run):
    with pytest.raises(UserError, match="stroy is not known"):
        run("release stroy")
    with pytest.raises(UserError, match="stroy is not known"):
        run("may-be-off stroy", offline=["attic"])


def test_unknown_node_error_names_the_nodes(run):
    with pytest.raises(UserError, match="no cluster or node is called 'pve3'") as caught:
        run("may-be-off pve3")
    assert caught.value.hint == "the nodes are pve1 and pve2"


def test_cluster_wins_over_a_node_with_its_name(run):
    out = run("may-be-off story", story=("names story pve2", *CONNECTED_STORY))

    assert out == "no node may be off\n"


@pytest.mark.parametrize("command", ["release", "release pve2"])
def test_short_release_cannot_skip_the_confirmation(run, command):
    with pytest.raises(UsageError, match="needs confirmation"):
        run(command)
    with pytest.raises(UsageError, match="--yes needs the cluster's name"):
        run(f"{command} --yes")
