"""Split a listing of clusters into batches, between which the event loop can serve nodes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from thirdvote.core.voting.state_machine import VotingStateMachine
from thirdvote.types import ClusterName

# Eight two-node clusters take about half a millisecond to list.
NODES_PER_BATCH = 16


def batch_clusters(
    voting: VotingStateMachine, names: Iterable[ClusterName]
) -> Iterator[list[ClusterName]]:
    """Yield the names in batches, each of which ends once it has `NODES_PER_BATCH` nodes."""
    batch: list[ClusterName] = []
    node_count = 0
    for name in names:
        batch.append(name)
        node_count += voting.get_cluster_size(name)
        if node_count >= NODES_PER_BATCH:
            yield batch
            batch = []
            node_count = 0
    if batch:
        yield batch
