"""The winners that are still waiting for the vote after an evaluation of `SafeHandover`."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf

from thirdvote.core.model.reasons import Reason
from thirdvote.core.voting.holder import Blocker, explain_wait, latest_expiry
from thirdvote.types import NodeId


class PendingGrants:
    """Which winners are waiting, and for what.

    Attributes:
        reasons: For each waiting winner, why it waits: for blockers or for the ledger.
        blockers: For each blocked winner, the nodes that block it.
    """

    def __init__(self) -> None:
        self.reasons: dict[NodeId, Reason] = {}
        self.blockers: dict[NodeId, list[Blocker]] = {}

    def add_blocked(self, winner: NodeId, reason: Reason, blockers: list[Blocker]) -> None:
        """Add a winner that waits for other nodes to be released."""
        self.reasons[winner] = reason
        self.blockers[winner] = blockers

    def add_unpersisted(self, winner: NodeId, reason: Reason) -> None:
        """Add a winner that waits for the ledger to record its grant."""
        self.reasons[winner] = reason

    def iter_blockers(self) -> Iterator[Blocker]:
        """Yield the blockers of all winners."""
        # The winners in one partition usually share a list. Visiting it once for each of them
        # would take quadratic time.
        distinct_lists = {id(blockers): blockers for blockers in self.blockers.values()}
        for blockers in distinct_lists.values():
            yield from blockers

    def find_blocking_nodes(self) -> frozenset[NodeId]:
        """Return the nodes that at least one winner is waiting for."""
        return frozenset(blocker.node_id for blocker in self.iter_blockers())

    def get_blocker(self, node_id: NodeId) -> Blocker | None:
        """Return how this node blocks a winner, or None if it does not."""
        for blocker in self.iter_blockers():
            if blocker.node_id == node_id:
                return blocker
        return None

    @property
    def longest_wait(self) -> tuple[Reason | None, float | None]:
        """The reason for the longest wait, and the time at which it ends.

        Both are None if no winner has blockers. The time alone is None if it is not known.
        """
        if not self.blockers:
            return None, None
        blockers = max(self.blockers.values(), key=latest_expiry)
        expires_at = latest_expiry(blockers)
        until = None if expires_at == inf else expires_at
        return explain_wait(blockers), until
