"""Find out whether the half that the tie-breaker favours has a link that loses packets.

If that half won, the healthy one would be stale when the link fails. The heartbeats before a split
are too few to show steady loss, so each node is probed as fast as it answers. A lost packet stalls
TCP for at least 0.2 s, and a bad link therefore delivers far fewer answers.

The tie stays undecided meanwhile, so the test ends as soon as the favoured half has passed. It
also ends if the rival half stalls, because the cause may then be the arbitrator or its own link.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

from thirdvote.core.voting.handover import ClusterContext
from thirdvote.core.voting.liveness import LivenessProber
from thirdvote.core.voting.node import Node
from thirdvote.types import NodeId

# A good LAN delivers this many answers within milliseconds, and one with 20 % loss seldom in time.
ANSWERS_TO_PASS = 16

# This lets a good link recover from one lost packet.
MAX_LINK_TEST_S = 0.5

# A node that needs no more answers is probed only this often, which is enough to notice a stall.
SLOW_PROBE_INTERVAL_S = 0.025


class LinkTest:
    """One test. Its result stands while the tie lasts, so late answers cannot change the winner."""

    def __init__(self, context: ClusterContext) -> None:
        self._context = context
        nodes = context.nodes.values()
        # A winner with a lease loses quorum if it has to wait for much longer than that lease.
        leases_ms = [node.session.lease.lease_ms for node in nodes if node.session.lease]
        self._duration_s = min(MAX_LINK_TEST_S, min(leases_ms, default=inf) / 1000 / 2)
        self._started_at = context.now
        self._ends_at = context.now + self._duration_s
        self._answers_before = {node.connection: node.answer_count for node in nodes}
        # The favoured nodes that have failed, or None while the test runs.
        self.lossy_nodes: frozenset[NodeId] | None = None

    @property
    def deadline(self) -> float:
        """When to call `advance` even if no node answers, or inf."""
        if self.lossy_nodes is not None:
            return inf
        return min(self._ends_at, self._context.now + SLOW_PROBE_INTERVAL_S)

    def advance(self, favoured: Sequence[Node], rivals: Sequence[Node]) -> None:
        """Send the next probes, or end the test by setting `lossy_nodes`."""
        if self.lossy_nodes is not None:
            return
        now = self._context.now
        suspects = [node for node in favoured if not self._has_passed(node)]
        if not suspects or any(map(self._has_stalled, rivals)):
            self.lossy_nodes = frozenset()
        elif now < self._ends_at:
            for node in (*suspects, *rivals):
                # A rival with twice the pass mark is far enough ahead of any suspect.
                needs_answers = self._count_answers(node) < 2 * ANSWERS_TO_PASS
                if needs_answers or now >= node.vote_info_sent_at + SLOW_PROBE_INTERVAL_S:
                    LivenessProber(self._context).probe(node)
        else:
            half_of_rivals = min(map(self._count_answers, rivals)) // 2
            self.lossy_nodes = frozenset(
                node.node_id for node in suspects if self._count_answers(node) < half_of_rivals
            )

    def _has_passed(self, node: Node) -> bool:
        answers = self._count_answers(node)
        # A long path, such as a VPN, needs only half of the answers that it has time for, including
        # the one on its way. A new connection, whose round trip is unknown, passes at once.
        lossless_s = (answers + 1) * node.shortest_round_trip
        return answers >= ANSWERS_TO_PASS or lossless_s > self._duration_s / 2

    def _has_stalled(self, node: Node) -> bool:
        responsive_at = max(self._started_at, node.answered_vote_info_sent_at)
        return self._context.now > responsive_at + self._duration_s / 2

    def _count_answers(self, node: Node) -> int:
        return node.answer_count - self._answers_before.get(node.connection, 0)
