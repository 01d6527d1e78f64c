"""Tests that the last release can use a data directory in which an obstacle is recorded."""

import pytest

from tests.compat.archives import export_source
from tests.compat.make_data import NODE_REPORT
from tests.compat.releases import LAST_RELEASE
from tests.support.servers.arbitrator_process import arbitrator_process, ring
from tests.support.waiting import poll_until
from thirdvote.control_client import ControlClient

pytestmark = pytest.mark.slow


def request(arbitrator, command, **fields):
    with ControlClient(arbitrator.control_path) as client:
        return client.request({"command": command, "cluster": "office", **fields})


def test_names_and_history_survive_a_rollback(tmp_path, monkeypatch):
    with arbitrator_process(tmp_path) as arbitrator, arbitrator.node() as node:
        node.join(b"office", 1, arbitrator.client_context("office"))
        node.send_node_lists(ring(1, 1), configured=(1, 2), members=(1,))
        poll_until(arbitrator.clusters, "the node has joined")
        request(arbitrator, "name-nodes", names=[{"node": 2, "name": "pve2"}])
        request(arbitrator, "node-report", report=NODE_REPORT | {"node": 1, "guests": "vm:100=iso"})
    assert "obstructed_guests" in (tmp_path / "data" / "names.jsonl").read_text()

    monkeypatch.setenv("PYTHONPATH", str(export_source(LAST_RELEASE, tmp_path / "last")))
    with arbitrator_process(tmp_path) as arbitrator:
        (offline,) = request(arbitrator, "snapshot")["snapshot"]["absent"]
        events = request(arbitrator, "history")["events"]
    assert offline["names"][0]["name"] == "pve2"
    assert "guest-obstacle" in [event["event"] for event in events]
    assert not list((tmp_path / "data").glob("*.broken"))
