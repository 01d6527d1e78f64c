"""Tests for splitting clusters into batches."""

from tests.support.fakes.world import SAFE_SETTINGS, VotingWorld
from thirdvote.arbitrator.cluster_batches import NODES_PER_BATCH, batch_clusters


def test_batches_are_limited_by_nodes_not_by_clusters():
    world = VotingWorld(SAFE_SETTINGS)
    sizes = {b"large-1": NODES_PER_BATCH, b"large-2": NODES_PER_BATCH, b"small-1": 2, b"small-2": 2}
    for name, size in sizes.items():
        world.join(1, *range(1, size + 1), cluster=name)

    batches = list(batch_clusters(world.state_machine, [*sizes, b"disconnected"]))

    assert batches == [[b"large-1"], [b"large-2"], [b"small-1", b"small-2", b"disconnected"]]
