"""Limit the work of the state machine, so that it keeps up with all clusters.

`WorkBudget` limits the batch work in one `VotingStateMachine.step`. The voting code has no clock,
so work is counted in nodes: evaluating a cluster once costs as much as the cluster has nodes. Work
that exceeds the budget stays due, and is done in a later step.

`LeaseRenewalBudget` limits the continuous work of renewing leases.
"""

from __future__ import annotations

from collections import Counter

from thirdvote.core.voting.cluster import Cluster
from thirdvote.types import RENEWALS_PER_LEASE, ClusterName, Lease

# Allows 256 evaluations of two-node clusters, or four of the largest ones.
MAX_NODES_PER_STEP = 512

# One cluster gets a quarter of that, which leaves room for the timers of others. The timer of each
# connection costs one evaluation, so up to eleven nodes (11 * 11 = 121) are handled in one step.
MAX_NODES_PER_CLUSTER = 128


class WorkBudget:
    """The work that one batch may still do, in total and for each cluster."""

    def __init__(self) -> None:
        self._spent = 0
        self._spent_by_cluster: Counter[ClusterName] = Counter()

    @property
    def is_exhausted(self) -> bool:
        return self._spent >= MAX_NODES_PER_STEP

    def try_spend(self, cluster: Cluster | None) -> bool:
        """Pay for one evaluation of the cluster, or return False if it has to wait.

        None stands for a connection that has not joined a cluster. The first call always succeeds,
        whatever the size of the cluster, so each batch makes progress.
        """
        if self.is_exhausted:
            return False
        if cluster is None:
            self._spent += 1
            return True
        if self._spent_by_cluster[cluster.name] >= MAX_NODES_PER_CLUSTER:
            return False
        self._spent += cluster.size
        self._spent_by_cluster[cluster.name] += cluster.size
        return True


class LeaseRenewalBudget:
    """Limits the total rate at which nodes renew their leases.

    A lease is a vote that expires unless an echo renews it. A node with a lease sends three echoes
    per lease period. With a lease of 1 s, that is 24 times as many as the stock daemon, which sends
    one every 8 s by default. If the arbitrator fell behind with its replies, all leases would
    expire together. A node that joins when the limit has been reached therefore gets no lease: its
    vote lasts as long, and moves as slowly, as with the stock daemon.
    """

    def __init__(self) -> None:
        # Rates are whole renewals per hour, so that the total accumulates no rounding errors.
        self._rate_by_connection: dict[int, int] = {}
        self._total_rate = 0

    def has_capacity(self, lease: Lease, max_per_second: int) -> bool:
        return self._total_rate + _renewals_per_hour(lease) <= 3_600 * max_per_second

    def reserve(self, connection: int, lease: Lease) -> None:
        rate = _renewals_per_hour(lease)
        self._rate_by_connection[connection] = rate
        self._total_rate += rate

    def release(self, connection: int) -> None:
        """Free the connection's reservation, if it has one."""
        self._total_rate -= self._rate_by_connection.pop(connection, 0)


def _renewals_per_hour(lease: Lease) -> int:
    return RENEWALS_PER_LEASE * 3_600_000 // lease.lease_ms
