"""Tests for stopping and waking a node of a real cluster while another node stays off.

Corosync delivers no message from the start of a new ring until all its members have their answer
from the arbitrator. A wait for the node that is still off would therefore stall the running ones.
"""

import time
from random import Random

import pytest

from tests.e2e.lab.echo_timing import sleep_until_between_echoes
from tests.e2e.lab.scene import Scene
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from tests.support.waiting import poll_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

SETTINGS = Settings(token_ms=QUICK_TOKEN_MS)
NODES = 4

RUNNING = frozenset({1, 2})
MAX_STALL_S = 2.0

# The manual asks for this time between two shutdowns.
SHUTDOWN_GAP_S = 30
VOTE_TIMEOUT_S = 90


@pytest.mark.parametrize("spare", [4, 3], ids=["first off", "last off"])
def test_spare_nodes_leave_and_return_without_a_stall(cluster, spare):
    shut_down(cluster, 4, remaining={1, 2, 3})
    time.sleep(SHUTDOWN_GAP_S)

    start = time.monotonic()
    shut_down(cluster, 3, remaining=RUNNING)
    assert_no_stall(cluster, RUNNING, start)

    start = time.monotonic()
    wake(cluster, spare)
    wait_for_vote(cluster, RUNNING | {spare})
    assert_no_stall(cluster, RUNNING | {spare}, start)


def assert_no_stall(cluster, members, start):
    for node_id in RUNNING:
        changes = [change for change in cluster.watch.changes(start) if change.node == node_id]
        began_at = min(change.at for change in changes if change.state.ring == members)
        ended_at = min(change.at for change in changes if change.state.members == members)
        assert ended_at - began_at < MAX_STALL_S
        assert cluster.watch.lost_quorum(node_id, start) == []


def shut_down(cluster, node_id, remaining):
    node = cluster.node(node_id)
    # A daemon that stops just before its next echo looks like one that has given up.
    sleep_until_between_echoes(Scene(cluster, Random(0)), node_id)
    node.stop_qdevice()
    node.corosync.stop()
    cluster.cut_power(node)
    wait_for_vote(cluster, remaining)


def wake(cluster, node_id):
    """Start a node, and let its daemon report its own ring before Corosync meets the others.

    That is the usual order at boot. The partition makes it certain.
    """
    node = cluster.node(node_id)
    cluster.switch.partition([node.name], [cluster.node(other).name for other in RUNNING])
    cluster.start_node(node)
    poll_until(lambda: has_reported_own_ring(cluster, node_id), "the woken node reports its ring")
    cluster.switch.heal()


def has_reported_own_ring(cluster, node_id):
    return f"Membership node list:\t{node_id}\n" in cluster.arbitrator.qnetd_tool("-l")


def wait_for_vote(cluster, members):
    """Wait until these nodes are quorate in a ring of their own, and count the third vote."""
    cluster.watch.wait(
        lambda states: all(
            state.quorate and state.cast and state.members == members
            for state in (states[node_id] for node_id in members)
        ),
        VOTE_TIMEOUT_S,
        f"nodes {sorted(members)} have the vote",
    )
