"""Tests that commands wait long enough for an arbitrator on a very slow host."""

import re
from types import SimpleNamespace

from tests.style.tree import ROOT
from thirdvote.dashboard.context import DashboardContext
from thirdvote.explain import node_commands
from thirdvote.node_setup import https_request

# How long the arbitrator or its enrolment process needs to start on a host that is 50 times slower.
SLOW_START_S = 40


def test_nodes_wait_for_a_slow_enrolment_process():
    script = (ROOT / "src/thirdvote/node_setup/proxmox_files/thirdvote-take-over").read_text()
    (take_over_timeout,) = re.findall(r"--max-time (\d+)", script)
    assert int(take_over_timeout) > SLOW_START_S
    assert node_commands.DOWNLOAD_TIMEOUT_S > node_commands.CONNECT_TIMEOUT_S > SLOW_START_S
    assert https_request.TIMEOUT_S > SLOW_START_S


def test_dashboard_waits_for_a_slow_enrolment_process(tmp_path):
    client = DashboardContext.enrolment.fget(SimpleNamespace(data=tmp_path))
    assert client._timeout_s > SLOW_START_S
