"""Tests that a real arbitrator records each vote on disk before it sends the ACK.

The nodes are fakes. `make_record` returns the ledger record in which the given nodes hold the vote.
"""

from __future__ import annotations

import random
import re
import shutil
import signal
import sqlite3
import subprocess
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.support.fakes.raw_nodes import (
    BOTH_NODES,
    connect_fake_nodes,
    get_vote,
    receive_until,
    wait_for_vote,
)
from tests.support.rights import needs_loop_device
from tests.support.samples.ledgers import (
    WEB,
    fill_file_system,
    make_record,
    mount_image,
    read_holders,
    read_records,
)
from tests.support.servers.arbitrator_process import (
    WAIT_TIMEOUT_S,
    arbitrator_process,
    ring,
)
from tests.support.waiting import poll_until
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import (
    EchoReply,
    EchoRequest,
    NodeListReply,
    StartTls,
)
from thirdvote.types import Vote

pytestmark = pytest.mark.slow

# The payload of an echo is arbitrary. This one is a message without its 6-byte header.
ECHO = EchoRequest(encode(StartTls(7))[6:])
KILLS = 12
CLUSTERS = 6


def wait_for_record(path, record):
    """Wait for a record. Changes that no ACK depends on are written with a short delay."""
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while read_records(path).get(WEB) != record:
        assert time.monotonic() < deadline, read_records(path)
        time.sleep(0.01)


def data_version(database):
    """Return a number that changes whenever another connection has written."""
    version: int = database.execute("PRAGMA data_version").fetchone()[0]
    return version


def report_full_membership(nodes):
    """Let each node report a ring with both nodes of its cluster."""
    for node in nodes:
        node.send_node_lists(ring(1, 5), configured=BOTH_NODES, members=BOTH_NODES)


def report_alone(node, node_id):
    """Let a node report a later ring, of which it is the only member."""
    node.send_node_lists(ring(node_id, 9), configured=BOTH_NODES, members=(node_id,))


def test_vote_is_recorded_first_and_echoes_write_nothing(tmp_path):
    with (
        arbitrator_process(tmp_path, "--tls", "off", "--late-answers", "off") as arbitrator,
        connect_fake_nodes(arbitrator, b"web", *BOTH_NODES) as nodes,
    ):
        path = arbitrator.data / "ledger.db"
        report_full_membership(nodes)
        for node, node_id in zip(nodes, BOTH_NODES, strict=True):
            wait_for_vote(node, Vote.ACK)
            assert node_id in read_holders(path, b"web")
        status = arbitrator.status()["ledger"]
        assert status["records"] == 1
        assert status["last_commit_ms"] > 0

        with closing(sqlite3.connect(path, isolation_level=None)) as database:
            wait_for_record(path, make_record(*BOTH_NODES, ring=5))
            version_before = data_version(database)
            for node in nodes * 2:
                node.send(ECHO)
                receive_until(node, lambda message: isinstance(message, EchoReply))
            assert data_version(database) == version_before


def received_ack(node):
    """Drain the connection to a killed arbitrator, and return whether an ACK arrived."""
    has_ack = False
    while (message := node.receive()) is not None:
        has_ack |= get_vote(message) is Vote.ACK
    return has_ack


def kill_while_granting(arbitrator, clusters, delay_s, wait_for_first_ack):
    """Connect the clusters' nodes, kill the arbitrator, and return those that got an ACK.

    Each node is identified by a (cluster, node ID) pair.
    """
    with ExitStack() as stack:
        nodes = {
            (cluster, node_id): stack.enter_context(arbitrator.node())
            for cluster in clusters
            for node_id in BOTH_NODES
        }
        for (cluster, node_id), node in nodes.items():
            node.join(cluster, node_id)
        report_full_membership(nodes.values())

        granted = []
        if wait_for_first_ack:
            first = (clusters[0], BOTH_NODES[0])
            wait_for_vote(nodes[first], Vote.ACK)
            granted.append(first)
        time.sleep(delay_s)
        arbitrator.stop(signal.SIGKILL)
        return granted + [key for key, node in nodes.items() if received_ack(node)]


def test_kill_loses_no_granted_vote(tmp_path):
    """Every second kill waits for the first ACK, so it hits the grants even on a slow machine."""
    rng = random.Random(4)
    total_granted = 0
    for attempt in range(KILLS):
        clusters = [b"%d-%d" % (attempt, index) for index in range(CLUSTERS)]
        delay_s = rng.uniform(0, 0.02)
        with arbitrator_process(tmp_path, "--tls", "off") as arbitrator:
            granted = kill_while_granting(
                arbitrator, clusters, delay_s, wait_for_first_ack=attempt % 2 == 1
            )

        path = arbitrator.data / "ledger.db"
        holders = {cluster: read_holders(path, cluster) for cluster in clusters}
        for cluster, node_id in granted:
            assert node_id in holders[cluster], cluster
        total_granted += len(granted)
    assert total_granted > KILLS, "too few votes were granted before the kills"


@pytest.mark.differs("S40")
def test_other_partition_waits_for_holder_after_kill(tmp_path):
    # The cluster splits, node 1 keeps the vote, and the arbitrator is killed.
    with (
        arbitrator_process(tmp_path, "--tls", "off") as arbitrator,
        connect_fake_nodes(arbitrator, b"web", *BOTH_NODES) as (holder, other),
    ):
        report_full_membership([holder, other])
        wait_for_vote(holder, Vote.ACK)
        wait_for_vote(other, Vote.ACK)
        report_alone(holder, node_id=1)
        report_alone(other, node_id=2)
        wait_for_vote(other, Vote.NACK)
        wait_for_vote(holder, Vote.ACK)
        wait_for_record(arbitrator.data / "ledger.db", make_record(1, ring=9))
        arbitrator.stop(signal.SIGKILL)

    # After the restart, node 2 is the first to reconnect.
    with (
        arbitrator_process(tmp_path, "--tls", "off") as arbitrator,
        connect_fake_nodes(arbitrator, b"web", 2) as (other,),
    ):
        report_alone(other, node_id=2)
        reply = other.receive()
        assert isinstance(reply, NodeListReply)
        while reply is not None and get_vote(reply) is None:
            reply = other.receive()
        assert reply is not None
        assert get_vote(reply) is not Vote.ACK
        waiting = arbitrator.clusters()["web"]["waiting"]
        assert re.match(r"until \d\d:\d\d:\d\d for node 1, which ", waiting), waiting

        with connect_fake_nodes(arbitrator, b"web", 1) as (holder,):
            report_alone(holder, node_id=1)
            wait_for_vote(holder, Vote.ACK)


def test_corrupt_ledger_blocks_votes_until_moved_away(tmp_path):
    path = tmp_path / "data" / "ledger.db"
    path.parent.mkdir()
    path.write_bytes(b"nothing that could be read" * 400)
    with (
        arbitrator_process(tmp_path, "--tls", "off") as arbitrator,
        connect_fake_nodes(arbitrator, b"web", *BOTH_NODES) as nodes,
    ):
        report_full_membership(nodes)
        arbitrator.wait_for_log('cluster "web"', "is damaged (file is not a database)")
        first_node = arbitrator.clusters()["web"]["nodes"][0]
        assert first_node["has_vote"] is False

        path.rename(path.with_suffix(".db.broken"))
        for node in nodes:
            wait_for_vote(node, Vote.ACK)
        arbitrator.wait_for_log(" info    ledger: the ledger can be written again")
        assert read_holders(path, b"web") == {1, 2}
        assert arbitrator.status()["ledger"]["state"] == "ok"


@pytest.mark.parametrize("kind", ["ext4", "btrfs"])
@needs_loop_device
def test_votes_continue_on_a_full_disk(tmp_path, kind):
    is_supported = kind in Path("/proc/filesystems").read_text(encoding="ascii")
    if not is_supported or shutil.which(f"mkfs.{kind}") is None:
        pytest.skip(f"needs {kind} with its tools")
    data = tmp_path / "data"

    def fill_disk():
        # Btrfs frees some space with each commit.
        for _ in range(3):
            fill_file_system(data / "films")
            subprocess.run(["sync", "--file-system", data], check=True)

    def connect_and_get_votes(arbitrator, cluster):
        with connect_fake_nodes(arbitrator, cluster, *BOTH_NODES) as nodes:
            report_full_membership(nodes)
            for node in nodes:
                wait_for_vote(node, Vote.ACK)

    with mount_image(data, kind, 128 << 20):
        with arbitrator_process(tmp_path, "--tls", "off") as arbitrator:
            connect_and_get_votes(arbitrator, b"before")
            fill_disk()
            connect_and_get_votes(arbitrator, b"full")
            arbitrator.wait_for_log("do not restart the arbitrator first")
            assert arbitrator.stop() == 0

        fill_disk()
        with arbitrator_process(tmp_path, "--tls", "off") as arbitrator:
            connect_and_get_votes(arbitrator, b"restarted")
            (data / "films").unlink()
            subprocess.run(["sync", "--file-system", data], check=True)
            poll_until(lambda: arbitrator.status()["ledger"]["state"] == "ok", "the repair")
        assert read_holders(data / "ledger.db", b"restarted") == {1, 2}
