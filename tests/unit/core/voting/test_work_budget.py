"""Tests that each step of the state machine does bounded work and defers the rest."""

from dataclasses import replace
from unittest.mock import patch

from tests.support.fakes.world import SAFE_SETTINGS, VotingWorld, make_settled_pair, ring
from thirdvote.core.voting import work_budget
from thirdvote.core.voting.interface import Closing, ConnectionEnd, Reconfigure, TimerExpired
from thirdvote.core.voting.release_rules import ReleaseRules
from thirdvote.core.voting.safe_handover import SafeHandover
from thirdvote.types import Handover

LARGE_CLUSTER = tuple(range(1, 33))

# Long enough for a silent node with the default heartbeat to time out.
SILENCE_S = 60.0

NO_CONNECTIONS_OR_CLUSTERS = (0, 0)


# A budget small enough that `CLUSTER_NAMES`, with two nodes each, need several steps.
SMALL_BUDGET = 8
CLUSTER_NAMES = [b"cluster-%d" % index for index in range(20)]


def join_cluster(world, name, node_ids):
    """Connect all nodes of a cluster in one ring, and return their clients."""
    clients = [world.join(node_id, *node_ids, cluster=name) for node_id in node_ids]
    for client in clients:
        client.membership(ring(1, 10), *node_ids)
    return clients


def silence(clients):
    for client in clients:
        client.auto_reply = False


def spy_on(owner, method):
    """Patch a method with a mock that counts the calls and passes them on."""
    return patch.object(owner, method, autospec=True, side_effect=getattr(owner, method))


def count_evaluations_per_step(world, seconds):
    """Advance the clock in one jump, as after a pause, and run steps until nothing is due."""
    world.now += seconds
    counts = []
    while (deadline := world.state_machine.deadline()) is not None and deadline <= world.now:
        with spy_on(SafeHandover, "_evaluate") as evaluate:
            effects = world.state_machine.step(TimerExpired(), world.now)
        counts.append(evaluate.call_count)
        world.apply_effects(effects)
    return counts


def test_large_silent_cluster_expires_over_many_steps():
    world = VotingWorld(SAFE_SETTINGS)
    silence(join_cluster(world, b"large", LARGE_CLUSTER))

    counts = count_evaluations_per_step(world, SILENCE_S)
    world.pass_time(SILENCE_S)

    connections_per_step = work_budget.MAX_NODES_PER_CLUSTER // len(LARGE_CLUSTER)
    assert max(counts) <= connections_per_step + 1  # The cluster has its own timer.
    assert world.state_machine.get_counts() == NO_CONNECTIONS_OR_CLUSTERS


def test_small_cluster_is_not_queued_behind_large_one():
    world = VotingWorld(SAFE_SETTINGS)
    large = join_cluster(world, b"large", LARGE_CLUSTER)
    small = join_cluster(world, b"small", (1, 2))
    silence(large + small)
    for client in large + small:
        client.drain()

    world.now += SILENCE_S
    world.step(TimerExpired())

    assert all(client.drain_vote_infos() for client in small)
    assert not all(client.drain_vote_infos() for client in large)


def test_many_silent_clusters_expire_over_many_steps(monkeypatch):
    monkeypatch.setattr(work_budget, "MAX_NODES_PER_STEP", SMALL_BUDGET)
    world = VotingWorld(SAFE_SETTINGS)
    for name in CLUSTER_NAMES:
        silence(join_cluster(world, name, (1, 2)))

    counts = count_evaluations_per_step(world, SILENCE_S)
    world.pass_time(SILENCE_S)

    assert max(counts) <= 8  # Four connection timers and four cluster timers.
    assert world.state_machine.get_counts() == NO_CONNECTIONS_OR_CLUSTERS


def test_new_settings_reach_all_clusters_in_batches(monkeypatch):
    monkeypatch.setattr(work_budget, "MAX_NODES_PER_STEP", SMALL_BUDGET)
    world = VotingWorld(SAFE_SETTINGS)
    for name in CLUSTER_NAMES:
        join_cluster(world, name, (1, 2))

    def count_updated():
        return sum(world.snapshot(name).handover == "fast" for name in CLUSTER_NAMES)

    clusters_per_step = SMALL_BUDGET // 2
    world.step(Reconfigure(replace(SAFE_SETTINGS, handover=Handover.FAST)))
    assert count_updated() == clusters_per_step

    world.step(TimerExpired())
    assert count_updated() == 2 * clusters_per_step

    world.pass_time(0.0)
    assert count_updated() == len(CLUSTER_NAMES)


def test_lost_nodes_are_collected_once_per_evaluation():
    world = VotingWorld(SAFE_SETTINGS)
    clients = join_cluster(world, b"c", LARGE_CLUSTER)
    half = len(LARGE_CLUSTER) // 2
    survivor_ids = LARGE_CLUSTER[:half]
    survivors = clients[:half]
    silence(clients[half:])
    for client in survivors:
        client.membership(ring(1, 14), *survivor_ids)
    world.pass_time(2.0)

    with spy_on(ReleaseRules, "_collect_lost_nodes") as collect:
        survivors[0].quorum(*survivor_ids, quorate=False)

    assert world.snapshot().waiting
    assert collect.call_count == 1


def test_queued_disconnect_keeps_the_wait_for_a_killed_daemon():
    """A connection whose end is queued must not time out as if its node had gone silent."""
    world, survivor, killed = make_settled_pair()
    killed.auto_reply = False
    world.step(Closing(killed.connection))
    world.pass_time(SILENCE_S, survivor)
    assert killed.closed is None

    killed.leave(ConnectionEnd.CLOSED)
    survivor.membership(ring(1, 14), 1)

    sync_timeout_s = 30.0
    assert world.remaining_wait_s() > sync_timeout_s


def test_snapshot_of_list_with_repeated_ids_is_bounded():
    world = VotingWorld(SAFE_SETTINGS)
    configured_ids = [1, 2] * 900
    world.join(1, *configured_ids)

    (node,) = world.snapshot().nodes

    assert [peer.node for peer in node.config_list] == [1, 2]
