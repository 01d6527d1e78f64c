"""Tests that commands, dashboard pages, messages and metrics agree on who leads."""

import asyncio
import re
from dataclasses import replace
from html import unescape

import pytest

from tests.support.fakes.control_socket import fake_control_socket
from tests.support.samples.groups import (
    as_standby,
    make_closed_group,
    make_isolated_standby,
    with_unreachable_etcd,
)
from thirdvote.cli.main import main
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.dashboard.state.live_state import LiveState
from thirdvote.dashboard.web.metrics import group_metrics
from thirdvote.dashboard.web.standby_page import StandbyApp
from thirdvote.doctor import health_check
from thirdvote.errors import UserError

NO_LEADER_TEXT = "the arbitrators have no leader"
UNKNOWN_TEXT = "the current leader is not known"
ISOLATED = make_isolated_standby()
LEADERLESS = replace(as_standby(), leader=None, since=None)


def run_command(*args):
    return main([*map(str, args)], lambda settings, reload: None)


def get_output(capsys, *args):
    """Run a command, and return its output on one line, followed by its error, if any."""
    error_text = ""
    try:
        run_command(*args)
    except UserError as error:
        error_text = str(error)
    return " ".join([*capsys.readouterr().out.split(), error_text])


def get_page_text(group, path):
    """Return the text of a standby's page, without markup."""
    scope = {
        "type": "http",
        "path": path,
        "raw_path": path.encode(),
        "query_string": b"",
        "method": "GET",
    }
    response = asyncio.run(StandbyApp(LiveState(group=group))._response(scope))
    return unescape(re.sub("<[^>]+>", "", response.body.decode()))


@pytest.mark.parametrize(
    ("group", "expected"),
    [
        pytest.param(as_standby(), "arbiter-a has led since ", id="leads"),
        pytest.param(
            ISOLATED, f"{UNKNOWN_TEXT}. The last known leader was arbiter-a", id="etcd is silent"
        ),
        pytest.param(replace(ISOLATED, before=None), UNKNOWN_TEXT, id="never known"),
        pytest.param(
            replace(ISOLATED, etcd=with_unreachable_etcd(1, 2, has_leader=False).etcd),
            UNKNOWN_TEXT,
            id="a minority answers",
        ),
        pytest.param(
            replace(ISOLATED, etcd=with_unreachable_etcd(1, has_leader=False).etcd),
            NO_LEADER_TEXT,
            id="no majority",
        ),
        pytest.param(make_closed_group(), NO_LEADER_TEXT, id="closed"),
        pytest.param(LEADERLESS, NO_LEADER_TEXT, id="nobody is elected"),
        pytest.param(
            replace(LEADERLESS, elected="arbiter-b"),
            "arbiter-b leads as soon as the last leader has certainly stopped",
            id="elected",
        ),
        pytest.param(
            replace(LEADERLESS, etcd=()), "the leader is not known yet", id="just started"
        ),
    ],
)
def test_all_outputs_agree_on_leader(group, expected, tmp_path, capsys):
    control = tmp_path / "c"
    with fake_control_socket(control, status={"group": to_json(group), "data": str(tmp_path)}):
        for command in (["status"], ["doctor", "--as", "arbitrator"], ["dashboard"]):
            output = get_output(capsys, *command, "--data", tmp_path, "--control", control)
            assert expected in output, command

        status = run_command("status", "--leader", "--control", control)
        assert status == 1
        assert capsys.readouterr().out == (f"{group.leader}\n" if group.leader else "")

        health = health_check.check(str(control))
        suffix = ": arbiter-a leads" if group.leader else ""
        assert health == f"the arbitrator is a standby{suffix}"

    for path in ("/", "/api/status"):
        assert expected[1:] in get_page_text(group, path)  # the first letter may be capitalised

    metrics = {metric.name: metric.samples[0].value for metric in group_metrics(group)}
    assert metrics["thirdvote_group_has_leader"] == bool(group.leader)
