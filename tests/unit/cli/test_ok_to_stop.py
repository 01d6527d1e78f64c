"""Tests for `thirdvote ok-to-stop`, with a real control socket and a fake clock."""

import json
import re
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from tests.support.command_line import run_thirdvote
from tests.support.samples.clusters import build_cluster, build_node
from tests.support.servers.settled_pairs import advance, serve_settled_pairs
from tests.unit.arbitrator.control.helpers import add_offline_cluster
from thirdvote.arbitrator.clusters.turns import TURN_S
from thirdvote.cli import ok_to_stop
from thirdvote.control_client import ControlClient
from thirdvote.core.portable.stop_wait import REMEDY_HINT
from thirdvote.errors import UsageError, UserError

YES = "yes: the other machines keep quorum\n"


@pytest.fixture
def pairs(request, tmp_path):
    with serve_settled_pairs(tmp_path, *getattr(request, "param", ["c"])) as pairs:
        yield pairs


@pytest.fixture
def run(pairs, capsys, monkeypatch):
    """Return a function that runs the command. Each pause of a wait calls the next of `steps`."""

    def run(arguments, *steps):
        remaining = list(steps)
        clock = SimpleNamespace(now=0.0, time=time.time, monotonic=lambda: clock.now)

        def sleep(seconds):
            clock.now += seconds
            if remaining:
                remaining.pop(0)()

        clock.sleep = sleep
        monkeypatch.setattr(ok_to_stop, "time", clock)
        status = run_thirdvote("ok-to-stop", *arguments.split(), "--control", pairs.control)
        return status, capsys.readouterr().out

    return run


@pytest.fixture
def socket(pairs):
    """Make the arbitrator absent, and bring it back."""
    hidden = pairs.control.with_name("hidden")
    return SimpleNamespace(
        hide=lambda: pairs.control.rename(hidden), show=lambda: hidden.rename(pairs.control)
    )


def name_node_2(pairs, name):
    request = {"command": "name-nodes", "cluster": "c", "names": [{"node": 2, "name": name}]}
    with ControlClient(pairs.control) as client:
        client.request(request)


def test_only_wait_takes_the_turn(run):
    assert [run(machine) for machine in ("1", "c 2", "arbitrator")] == [(0, YES)] * 3
    assert run("1 --wait 0") == (0, YES)
    assert run("2") == run("2 --wait 1m") == (75, "not yet: node 1 is about to stop\n")


def test_list_has_the_status_of_the_worst_answer(run):
    assert run("")[0] == 0
    run("1 --wait 0")
    status, text = run("c")
    assert status == 75
    assert [re.split(" {2,}|:", line)[:2] for line in text.splitlines()] == [
        ["c node 1", "yes"],
        ["c node 2", "not yet"],
        ["arbitrator", "not yet"],
    ]
    assert [entry["node"] for entry in json.loads(run("--json")[1])] == [1, 2, None]


@pytest.mark.parametrize("arguments", ["", "attic"])
def test_list_includes_an_offline_cluster(pairs, run, arguments):
    async def add():
        add_offline_cluster(pairs.server, "attic", needed_vote=True)

    pairs.https.run(add())
    status, text = run(arguments)
    assert status == 1
    assert re.match("attic node 1 +no: no node is connected.*\nattic node 2 +no", text)
    assert json.loads(run(f"{arguments} --json")[1])[-1]["why"] == "needs-vote"


def test_no_points_to_the_remedies(pairs, capsys):
    lone_node = build_node(1, [1], responsive=True, quorate=True)
    pairs.server.voting.snapshot = lambda *_: replace(build_cluster(lone_node), name="c")
    assert run_thirdvote("ok-to-stop", "c", "1", "--control", pairs.control) == 1
    assert REMEDY_HINT in capsys.readouterr().err


def test_wait_prints_each_reason_once(pairs, run):
    pairs.together_s = 1.0
    steps = [lambda age_s=age_s: setattr(pairs, "together_s", age_s) for age_s in (3.0, 900.0)]
    status, text = run("1 --wait 1m", *steps)
    assert status == 0
    assert re.fullmatch(rf"not yet: .* \(not before \d\d:\d\d:\d\d( UTC)?\)\n{YES}", text)


def test_wait_with_json_prints_one_object(pairs, run):
    pairs.together_s = 1.0
    status, text = run("1 --wait 5s --json")
    assert (status, json.loads(text)["verdict"]) == (75, "not-yet")


def test_wait_outlasts_an_absent_arbitrator(run, socket):
    socket.hide()
    with pytest.raises(UserError):
        run("1")
    assert run("1 --wait 5s")[0] == 1
    status, text = run("1 --wait 1m", socket.show)
    assert status == 0
    assert text.startswith("no: no arbitrator is running here")


def test_lapse_ends_the_wait_for_a_turn(pairs, run):
    run("1 --wait 0")
    status, text = run("2 --wait 1h", lambda: advance(pairs.server, TURN_S))
    assert status == 1
    assert text.endswith("was not seen to shut down\n")


def test_lost_connection_ends_the_wait_for_a_turn(pairs, run, socket):
    run("1 --wait 0")
    status, text = run("2 --wait 1h", socket.hide, socket.show)
    assert status == 1
    assert "another machine may still be about to stop" in text.splitlines()[-1]


@pytest.mark.parametrize("arguments", ["--wait 1m", "c --wait 1m", "1 --wait soon"])
def test_wait_needs_a_machine_and_a_time(run, arguments):
    with pytest.raises(UsageError, match="--wait"):
        run(arguments)


@pytest.mark.parametrize("arguments", ["3", "c pve9", "x", "x 1", "x arbitrator", "c 0"])
@pytest.mark.parametrize("option", ["", "--wait 1h"])
def test_unknown_machine_fails_at_once_with_status_1(run, arguments, option):
    with pytest.raises(UserError) as error:
        run(f"{arguments} {option}")
    assert error.type is UserError


def test_node_called_arbitrator_follows_its_cluster(pairs, run):
    assert json.loads(run("c arbitrator --json")[1])["node"] is None
    name_node_2(pairs, "arbitrator")
    assert json.loads(run("c arbitrator --json")[1])["node"] == 2
    assert json.loads(run("arbitrator --json")[1])["node"] is None


@pytest.mark.parametrize("pairs", [["c", "arbitrator"]], indirect=True)
def test_cluster_called_arbitrator_precedes_a_node(run):
    assert json.loads(run("arbitrator 1 --json")[1])["cluster"] == "arbitrator"
