"""Tests for node names in the log, history and commands of a running arbitrator."""

from __future__ import annotations

import signal
import socket
import subprocess
import sys
from dataclasses import replace

import pytest

from tests.support.servers.arbitrator_process import (
    ArbitratorProcess,
    arbitrator_process,
    make_node_infos,
    ring,
)
from thirdvote.control_client import ControlClient
from thirdvote.core.protocol.messages import NodeList, NodeListReply
from thirdvote.types import NodeListType

pytestmark = pytest.mark.slow


def run_thirdvote(arbitrator, *arguments):
    command = [sys.executable, "-m", "thirdvote", *arguments]
    command += ["--control", str(arbitrator.control_path)]
    result = subprocess.run(
        command,
        capture_output=True,
        text=True,
        check=False,
        stdin=subprocess.DEVNULL,
        env=arbitrator.environment,
    )
    assert result.returncode == 0, result.stderr
    return result.stdout


def fetch_history(arbitrator):
    with ControlClient(arbitrator.control_path) as client:
        return client.request({"command": "history", "cluster": "prod"})["events"]


def query_qnetd_socket(arbitrator, request):
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(arbitrator.qnetd_path))
        client.sendall(request)
        return b"".join(iter(lambda: client.recv(4_096), b""))


def test_names_apply_at_once_and_survive_a_restart(tmp_path):
    settings = tmp_path / "thirdvote.toml"
    settings.write_text("")
    arbitrator = ArbitratorProcess(tmp_path, "--tls", "off", "--config", str(settings))
    try:
        arbitrator.start()
        with arbitrator.node() as node:
            node.join(b"prod", 1)
            node.send_node_lists(ring(1, 1), configured=[1, 2], members=[1])
            arbitrator.wait_for_log("joined", 'cluster "prod" node 1 (')

            run_thirdvote(arbitrator, "name", "prod", "1=pve1", "2=Rack 3")
            arbitrator.wait_for_log("nodes are named by user ", ": 1 is pve1, 2 is Rack 3")
            assert "Rack 3" in run_thirdvote(arbitrator, "clusters")

            # Programs parse the output of corosync-qnetd-tool, so it must not contain names.
            listing = query_qnetd_socket(arbitrator, b"list verbose\n")
            assert b"Node ID 1:" in listing
            assert b"pve1" not in listing

        # The new name is also applied to earlier events.
        arbitrator.wait_for_log("left", 'cluster "prod" pve1 (node 1, ')
        joined = next(event for event in fetch_history(arbitrator) if event["event"] == "joined")
        assert joined["node"] == 1
        assert joined["node_name"] == "pve1"

        # A name in the settings file overrides the one from the command.
        settings.write_text('[clusters.prod.names]\n1 = "above"\n')
        arbitrator.kill(signal.SIGHUP)
        assert arbitrator.wait_for_log("info", "reload").endswith("Changed: clusters")

        assert arbitrator.stop() == 0
        assert len((arbitrator.data / "names.jsonl").read_text().splitlines()) == 2
        arbitrator.notified.clear()
        arbitrator.start()
        _heading, *rows = run_thirdvote(arbitrator, "name", "prod").splitlines()
        assert [" ".join(row.split()) for row in rows] == [
            "node 1 above given here, or in the settings file",
            "node 2 Rack 3 given here, or in the settings file",
        ]
    finally:
        arbitrator.stop()


def test_nodes_can_only_name_their_own_cluster(tmp_path):
    # Only the first and the last name are valid.
    names = (
        (1, "pve1"),
        (2, "node 1"),
        (3, "x\x1b[2J"),
        (4, "<b>x</b>"),
        (5, "y" * 65),
        (6, ""),
        (7, "PVE1x"),
    )
    with (
        arbitrator_process(tmp_path, "--tls", "off") as arbitrator,
        arbitrator.node() as prod_node,
        arbitrator.node() as lab_node,
    ):
        prod_node.join(b"prod", 1)
        lab_node.join(b"lab", 1)
        config = NodeList(
            9, NodeListType.INITIAL_CONFIG, nodes=make_node_infos([1, 2]), names=names
        )
        repetitive_config = replace(config, names=((1, "lab1"),) * 1_000)

        prod_reply = prod_node.ask(config)
        lab_reply = lab_node.ask(repetitive_config)

        assert isinstance(prod_reply, NodeListReply)
        assert isinstance(lab_reply, NodeListReply)
        arbitrator.wait_for_log(
            "named", 'cluster "prod": nodes are named by corosync.conf: 1 is pve1, 7 is PVE1x'
        )
        arbitrator.wait_for_log("named", 'cluster "lab"', "1 is lab1")
        names_by_cluster = {
            name: [entry["name"] for entry in cluster["names"]]
            for name, cluster in arbitrator.clusters().items()
        }
        assert names_by_cluster == {"prod": ["pve1", "PVE1x"], "lab": ["lab1"]}
