"""The input and output types of the voting algorithms, and helpers that they share.

The caller builds a complete view before it asks for a decision: a new list is already in it, and a
departing node is already gone. An algorithm therefore need not know which message arrived.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from thirdvote.core.model.reasons import Reason, ReasonCode, make_reason
from thirdvote.types import Heuristics, NodeId, RingId, TieBreaker, Vote

# Corosync raises the sequence number by this much for each new ring. It keeps the last number
# across a restart, which adds one (totemsrp.c, `memb_state_commit_token_create` and
# `main_iface_change_fn`).
RING_SEQUENCE_STEP = 4

_HEURISTICS_SCORE = {Heuristics.UNDEFINED: 0, Heuristics.PASS: 1, Heuristics.FAIL: -1}


@dataclass(frozen=True, slots=True)
class NodeView:
    """What one connected node has reported. Each list is None until the node has sent it."""

    node_id: NodeId
    # Identifies the node's current *ring*, the membership that its Corosync last installed.
    ring_id: RingId
    # The nodes in its corosync.conf.
    config_list: frozenset[NodeId] | None = None
    # The nodes in its ring.
    membership_list: frozenset[NodeId] | None = None
    # The result of the node's own health checks.
    heuristics: Heuristics = Heuristics.UNDEFINED
    # Whether ffsplit is to break a tie in favor of the previous winner. This is the arbitrator's
    # setting unless the node has sent its own, and applies only if it is true for all nodes.
    keep_active_partition: bool = False


@dataclass(frozen=True, slots=True)
class VotingView:
    """The nodes that take part in a decision, in ascending order of node ID."""

    members: Mapping[NodeId, NodeView]
    tie_breaker: TieBreaker
    # The nodes whose own link may have caused the split. Only ffsplit uses this.
    unsteady: frozenset[NodeId] = frozenset()


@dataclass(frozen=True, slots=True)
class Verdict:
    """The vote for one node, with its reason."""

    vote: Vote
    reason: Reason


def score_partition(members: Iterable[NodeView]) -> int:
    """Return the score by which ffsplit and lms compare partitions.

    Each connected node counts 1, plus 1 if its heuristics passed, or minus 1 if they failed.
    """
    return sum(1 + _HEURISTICS_SCORE[member.heuristics] for member in members)


def explain_ring_mismatch(first: NodeView, second: NodeView) -> Reason:
    """Describe which of two nodes reports an outdated ring.

    Corosync never gives a ring a lower sequence number than any of its nodes has seen, so the ring
    with the lower number is the older one.
    """
    if first.ring_id.sequence == second.ring_id.sequence:
        return make_reason(ReasonCode.RINGS_DIFFER, nodes=(first.node_id, second.node_id))
    lagging = min(first, second, key=lambda member: member.ring_id.sequence)
    return make_reason(ReasonCode.OLD_RING, nodes=(lagging.node_id,))
