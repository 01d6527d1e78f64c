"""Tests for nodes that return and may be stale, and for ACKs in Corosync's queue.

Each story has its own cluster with Corosync's default token timeout. They run in parallel, because
they spend most of their time waiting.
"""

import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import pairwise
from threading import Semaphore

import pytest

from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.cluster import ALL_VOTES_TIMEOUT_S, running_cluster
from tests.e2e.lab.fleet import MAX_PARALLEL_STARTS
from tests.e2e.lab.namespaces import LabCommandError
from tests.e2e.lab.scene import ARBITRATOR
from tests.e2e.lab.settings import Settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

PASTED = Settings(timeout_ms=2_500)
PVECM = Settings()
OWN_DAEMONS = replace(PASTED, own_daemons=frozenset({1, 2}))

# Long enough for Corosync's `sync_timeout`, and for every wait of the arbitrator that has an end.
WATCH_S = 120.0

# HA needs 6 s of quorum to start a guest.
MAX_STALE_QUORUM_S = 2.0


def wait(cluster, condition, description):
    return cluster.watch.wait(condition, ALL_VOTES_TIMEOUT_S, description)


def make_node_1_stale(cluster):
    """Let node 2 run alone. Node 1 is the tie-breaker, so only being stale can make it lose."""
    cluster.switch.partition(["n1"], ["n2", ARBITRATOR])
    wait(cluster, lambda now: now[2].is_quorate_alone and not now[1].quorate, "a failover")
    cluster.switch.partition(["n1"], ["n2"])
    wait_for_connection(cluster, node_id=1)


def wait_for_connection(cluster, node_id):
    deadline = time.monotonic() + ALL_VOTES_TIMEOUT_S
    while True:
        with suppress(LabCommandError):  # A daemon that has only just started has no socket yet.
            if "State:\t\t\tConnected" in cluster.node(node_id).qdevice_tool():
                return
        assert time.monotonic() < deadline, f"node {node_id} does not connect"
        time.sleep(0.2)


def measure_quorum_s(cluster, node_id, since, watch_s=WATCH_S):
    """Wait for `watch_s`, and return for how long the node was quorate in a ring of its own."""
    time.sleep(watch_s)
    changes = [change for change in cluster.watch.changes(since) if change.node == node_id]
    times = [*(change.at for change in changes), time.monotonic()]
    quorum_s = sum(
        end - start
        for change, (start, end) in zip(changes, pairwise(times), strict=True)
        if change.state.quorate and change.state.ring == {node_id}
    )
    print(f"node {node_id} had quorum for {quorum_s:.3f} s")
    return quorum_s


def assert_node_1_gets_no_quorum(cluster, since):
    assert measure_quorum_s(cluster, 1, since) <= MAX_STALE_QUORUM_S


def unfinished_reunion(cluster):
    """Node 2's daemon does not poll in the shared ring, and node 2 is then cut off."""
    make_node_1_stale(cluster)
    cluster.node(2).qdevice.signal(signal.SIGSTOP)
    cluster.switch.heal()
    met_at = wait(cluster, lambda now: now[1].ring == {1, 2}, "a shared ring")
    time.sleep(2.0)
    cluster.switch.partition(["n1", ARBITRATOR], ["n2"])
    cluster.node(2).qdevice.signal(signal.SIGCONT)

    assert_node_1_gets_no_quorum(cluster, met_at)
    assert all(change.state.members != {1, 2} for change in cluster.watch.changes(met_at))


def vote_in_a_broken_reunion(cluster):
    """The nodes meet without the arbitrator. Node 1 reaches it just after node 2 was cut off."""
    make_node_1_stale(cluster)
    cluster.switch.partition(["n1", "n2"], [ARBITRATOR])
    met_at = wait(cluster, lambda now: now[1].members == {1, 2}, "a finished ring")
    cluster.switch.partition(["n1", ARBITRATOR], ["n2"])

    assert_node_1_gets_no_quorum(cluster, met_at)
    assert any(change.state.cast for change in cluster.watch.changes(met_at) if change.node == 1)


def second_split(cluster):
    """The nodes are in contact for a second, and both keep their connection to the arbitrator."""
    make_node_1_stale(cluster)
    cluster.switch.heal()
    met_at = wait(cluster, lambda now: now[1].members == {1, 2}, "a finished ring")
    time.sleep(1.0)
    cluster.switch.partition(["n1"], ["n2"])

    assert_node_1_gets_no_quorum(cluster, met_at)
    assert cluster.watch.now[2].is_quorate_alone


def flapping_tie_breaker(cluster):
    """Node 1's only link drops out for 4.5 s, works for some seconds, and then fails for good."""
    start = time.monotonic()
    cluster.switch.partition(["n1"], ["n2", ARBITRATOR])
    time.sleep(4.5)
    # Corosync usually recovers too late to avoid a split. This makes sure of it.
    cluster.switch.partition(["n1"], ["n2"])
    wait(cluster, lambda now: now[1].members == {1} and now[2].members == {2}, "a split")
    cluster.switch.heal()
    wait(cluster, lambda now: now[2].members == {1, 2}, "a finished ring")
    time.sleep(3.0)
    cluster.switch.partition(["n1"], ["n2", ARBITRATOR])

    wait(cluster, lambda now: now[2].is_quorate_alone and not now[1].quorate, "a failover")
    assert cluster.watch.lost_quorum(2, start) == []


def shutdown_at_three_votes(cluster):
    """A script reboots one node after the other, and waits only for three votes."""
    for node, survivor in ((cluster.node(1), 2), (cluster.node(2), 1)):
        start = time.monotonic()
        node.stop_qdevice()
        node.corosync.stop()
        cluster.cut_power(node)
        wait(cluster, lambda now, alone=survivor: now[alone].is_quorate_alone, "a handover")
        assert cluster.watch.lost_quorum(survivor, start) == []
        cluster.restore()


def shut_down_node_1(cluster):
    node = cluster.node(1)
    node.stop_qdevice()
    node.corosync.stop()
    cluster.cut_power(node)
    wait(cluster, lambda now: now[2].is_quorate_alone, "a handover")


def black_out(cluster):
    cluster.arbitrator.power_off()
    for node in cluster.nodes:
        if node.on:
            cluster.cut_power(node)


def start_node_1_alone(cluster):
    cluster.arbitrator.power_on()
    cluster.arbitrator.start_server()
    cluster.start_node(cluster.node(1))
    wait_for_connection(cluster, node_id=1)


def assert_node_1_waits_for_node_2(cluster):
    since = time.monotonic()
    start_node_1_alone(cluster)
    assert measure_quorum_s(cluster, 1, since, watch_s=60.0) == 0
    cluster.restore()


def second_power_cut(cluster):
    """A blackout follows node 1's return: first after 25 s, and then after a minute."""
    shut_down_node_1(cluster)
    cluster.restore()
    time.sleep(25.0)
    black_out(cluster)
    assert_node_1_waits_for_node_2(cluster)

    time.sleep(60.0)
    black_out(cluster)
    start_node_1_alone(cluster)
    wait(cluster, lambda now: now[1].is_quorate_alone, "node 1 gets the vote")


def old_snapshot(cluster):
    """The ledger's files are overwritten with those from before node 1 returned three times."""
    data = cluster.arbitrator.authority.parent
    cluster.arbitrator.stop_server()
    snapshot = {path: path.read_bytes() for path in data.glob("ledger.*")}
    assert snapshot
    cluster.restore()
    for _ in range(3):
        shut_down_node_1(cluster)
        cluster.restore()
    shut_down_node_1(cluster)
    black_out(cluster)
    for path in set(data.glob("ledger.*")) - snapshot.keys():
        path.unlink()
    for path, content in snapshot.items():
        path.write_bytes(content)

    assert_node_1_waits_for_node_2(cluster)
    assert "its ring number is" in cluster.arbitrator.server.log.read_text(encoding="utf-8")


def queued_vote_in_a_long_wait(cluster):
    """Node 1 gets an ACK in a broken ring, and then has to wait beyond its `sync_timeout`."""
    # With this token timeout in its settings, the arbitrator waits over 30 s for a lost node.
    config = cluster.arbitrator.folder / "thirdvote.toml"
    config.write_text("[clusters.lab]\ntoken = 30000\n", encoding="utf-8")
    cluster.arbitrator.options += ("--config", str(config))
    cluster.arbitrator.stop_server()
    cluster.restore()

    cluster.switch.partition(["n1"], [ARBITRATOR])
    wait(cluster, lambda now: not now[1].cast, "node 1 gives up its vote")
    cluster.switch.partition(["n1", ARBITRATOR], ["n2"])
    timed_out_at = wait(cluster, lambda now: now[1].members == {1}, "the sync wait ends")

    assert 0 < measure_quorum_s(cluster, 1, timed_out_at, watch_s=15.0) <= MAX_STALE_QUORUM_S
    wait(cluster, lambda now: now[1].is_quorate_alone, "node 1 gets the vote in the end")


STORIES = {
    "unfinished reunion": (unfinished_reunion, PVECM),
    "vote in a broken reunion": (vote_in_a_broken_reunion, PASTED),
    "second split": (second_split, PASTED),
    "second split after pvecm": (second_split, PVECM),
    "flapping tie-breaker": (flapping_tie_breaker, PASTED),
    "shutdown at three votes": (shutdown_at_three_votes, PASTED),
    "second power cut": (second_power_cut, PASTED),
    "second power cut with thirdvote node": (second_power_cut, OWN_DAEMONS),
    "old snapshot": (old_snapshot, PASTED),
    "old snapshot with thirdvote node": (old_snapshot, OWN_DAEMONS),
    "queued vote in a long wait": (
        queued_vote_in_a_long_wait,
        replace(PASTED, sync_timeout_ms=5_000),
    ),
}


@pytest.fixture(scope="module")
def stories(real_nodes, tmp_path_factory, certificates):
    """The future of each story, by name."""
    start_slots = Semaphore(MAX_PARALLEL_STARTS)

    def run_story(story, settings, directory):
        with ExitStack() as stack:
            with start_slots:
                cluster = stack.enter_context(
                    running_cluster(settings, 2, ThirdvoteArbitrator, directory, certificates)
                )
            try:
                story(cluster)
            except AssertionError as error:
                error.add_note(cluster.evidence())
                raise

    with ThreadPoolExecutor(len(STORIES)) as pool:
        yield {
            name: pool.submit(run_story, *story, tmp_path_factory.mktemp("reunion"))
            for name, story in STORIES.items()
        }


@pytest.mark.parametrize("name", STORIES)
def test_story(stories, name):
    stories[name].result()
