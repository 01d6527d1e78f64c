"""Tests for the event history and `thirdvote release`, against a real arbitrator process."""

from __future__ import annotations

import signal
import subprocess
import sys
import time

import pytest

from tests.support.fakes.raw_nodes import ECHO, wait_for_vote
from tests.support.servers.arbitrator_process import (
    ArbitratorProcess,
    arbitrator_process,
    make_node_infos,
    ring,
)
from thirdvote.control_client import ControlClient
from thirdvote.core.protocol.messages import NodeList, VoteInfo, VoteInfoReply
from thirdvote.types import NodeListType, Vote

pytestmark = pytest.mark.slow


def fetch_history(arbitrator, cluster=None):
    request = {"command": "history"}
    if cluster is not None:
        request["cluster"] = cluster
    with ControlClient(arbitrator.control_path) as client:
        return client.request(request)["events"]


def event_kinds(events):
    """Return the kind of each event, ignoring the ledger's startup events."""
    return [event["event"] for event in events if event["event"] != "ledger"]


def run_thirdvote(arbitrator, *args):
    command = [sys.executable, "-m", "thirdvote", *args, "--control", str(arbitrator.control_path)]
    return subprocess.run(
        command,
        capture_output=True,
        text=True,
        check=False,
        stdin=subprocess.DEVNULL,
        env=arbitrator.environment,
    )


def restart(arbitrator):
    arbitrator.notified.clear()
    arbitrator.start()


def test_history_survives_stop_and_kill(tmp_path):
    arbitrator = ArbitratorProcess(tmp_path, "--tls", "off")
    try:
        arbitrator.start()
        with arbitrator.node() as node:
            node.join(b"web", 1)
            arbitrator.wait_for_log("joined", "web")
        arbitrator.wait_for_log("left", "web")
        assert event_kinds(fetch_history(arbitrator, "web"))[:2] == ["started", "joined"]

        assert arbitrator.stop() == 0
        restart(arbitrator)
        events = fetch_history(arbitrator)
        assert event_kinds(events)[-3:] == ["left", "stopped", "started"]

        # After a kill, a "history" event takes the place of "stopped".
        arbitrator.stop(signal.SIGKILL)
        restart(arbitrator)
        events = fetch_history(arbitrator, "web")
        assert event_kinds(events)[-3:] == ["started", "history", "started"]
        (crash_text,) = [event["text"] for event in events if event["event"] == "history"]
        assert crash_text.startswith("the arbitrator was not shut down")
        assert crash_text in run_thirdvote(arbitrator, "history", "web").stdout
    finally:
        arbitrator.stop()


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGKILL])
def test_cluster_is_reported_missing_after_ledger_deletion(tmp_path, signum):
    arbitrator = ArbitratorProcess(tmp_path, "--tls", "off")
    try:
        arbitrator.start()
        with arbitrator.node() as node:
            node.join(b"web", 1)
            arbitrator.wait_for_log("joined", "web")
            # The history is flushed before it is queried, so the event will survive a kill.
            assert "joined" in event_kinds(fetch_history(arbitrator, "web"))
            arbitrator.stop(signum)

        for path in arbitrator.data.glob("ledger.db*"):
            path.unlink()
        restart(arbitrator)

        status = run_thirdvote(arbitrator, "status").stdout
        assert "not back yet: web. The arbitrator has just started" in status
        clusters = run_thirdvote(arbitrator, "clusters").stdout
        assert "web: no node has connected again yet" in clusters
    finally:
        arbitrator.stop()


def test_history_can_be_turned_off(tmp_path):
    with arbitrator_process(tmp_path, "--tls", "off", "--history", "off") as arbitrator:
        assert arbitrator.status()["history"] == {"kept": False, "problem": None}
        result = run_thirdvote(arbitrator, "history")
        assert result.returncode == 1
        assert result.stderr.splitlines()[0] == "thirdvote: error: no history is kept"
    assert not (arbitrator.data / "history.db").exists()


def test_releasing_a_lost_node_moves_the_vote_at_once(tmp_path):
    """Node 2 disconnects without notice, so it may still report quorum.

    With its heartbeat of 120 s, the wait for it would outlast this test's timeout.
    """
    with arbitrator_process(tmp_path, "--tls", "off") as arbitrator, arbitrator.node() as node1:
        with arbitrator.node() as node2:
            for node, node_id in ((node1, 1), (node2, 2)):
                node.preinit(b"web")
                node.init(node_id, heartbeat_ms=120_000)
                node.send_node_lists(ring(1, 4), configured=(1, 2), members=(1, 2))
            for node in (node1, node2):
                wait_for_vote(node, Vote.ACK)
        arbitrator.wait_for_log("left", "node 2")

        # Node 1 forms a ring alone, and has to wait for the vote.
        membership = NodeList(
            node1.next_number(),
            NodeListType.MEMBERSHIP,
            nodes=make_node_infos((1,)),
            ring_id=ring(1, 8),
        )
        node1.send(membership)
        arbitrator.wait_for_log("held-back")

        # Node 1 cannot answer probes while the commands run. A heartbeat that follows the open
        # probe keeps it connected, whereas an answer would only last until the next probe.
        while not isinstance(probe := node1.receive(), VoteInfo):
            assert probe is not None, "the arbitrator closed the connection"
        time.sleep(0.01)  # uvloop's clock counts whole milliseconds, and has to advance.
        node1.send(ECHO)

        (cluster,) = arbitrator.clusters().values()
        assert cluster["waiting_s"] > 25
        assert cluster["bounds"]["overlap_s"] == 0.0
        assert [holder["node"] for holder in cluster["holders"] if not holder["connected"]] == [2]
        assert "node 2, until " in run_thirdvote(arbitrator, "clusters", "web").stdout

        connected = run_thirdvote(arbitrator, "release", "web", "1", "--yes")
        assert connected.stderr.startswith(
            "thirdvote: error: node 1 of web is connected: it is not lost\n"
        )

        unconfirmed = run_thirdvote(arbitrator, "release", "web")
        assert unconfirmed.returncode == 2
        assert "there is no terminal" in unconfirmed.stderr

        released = run_thirdvote(arbitrator, "release", "web", "--yes")
        assert released.returncode == 0
        assert released.stderr == ""
        assert "node 2 is confirmed as off\nleave node 2 " in released.stdout
        node1.send(VoteInfoReply(probe.sequence_number))
        wait_for_vote(node1, Vote.ACK)
        arbitrator.wait_for_log(
            "warning operator:", 'cluster "web" node 2', "has confirmed that node 2 is off"
        )
        kinds = event_kinds(fetch_history(arbitrator, "web"))
        assert {"held-back", "operator", "released"} <= set(kinds)

        repeated = run_thirdvote(arbitrator, "release", "web", "--yes")
        assert "there is nothing to release" in repeated.stderr
