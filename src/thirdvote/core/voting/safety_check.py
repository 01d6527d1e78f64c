"""An independent check, just before a grant, that no other node is still quorate.

`release_time` computes an upper bound: the time by which a vote has certainly expired. In case
that rule or its input has a bug, this module keeps its own, much simpler record of a lower bound:
how long a node has to be regarded as quorate at least.

    After this event                     the node counts as quorate

    it is granted the vote, or reports   while we answer its echoes, and then until its
      quorum                               daemon would give up
    it reports no quorum                 no longer
    it confirms a NACK                   until Corosync has applied the NACK, which may take
                                           a new ring if the node is not alone in this one
    it reports quorum despite the NACK   for as long as it responds
    its daemon is killed                 for `quorum.device.timeout`
    its ring changes                     for `quorum.device.sync_timeout`
    its daemon gives up or stops         no longer

The check therefore delays a grant only if the main rule is wrong.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from math import inf

from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.voting.holder import Blocker, LossKind, NodeLoss
from thirdvote.core.voting.node import Node
from thirdvote.core.voting.timing import NodeTiming
from thirdvote.types import NodeId


class SafetyCheck:
    """Tracks the earliest time at which each node of one cluster can lose quorum."""

    def __init__(self) -> None:
        # `inf` means for as long as the node is connected. A node counts as inquorate if it has
        # no entry, or if its time has passed.
        self._quorate_until: dict[NodeId, float] = {}

    def mark_quorate(self, node_id: NodeId) -> None:
        """Count the node as quorate until further notice."""
        self._quorate_until[node_id] = inf

    def expire_at(self, node_id: NodeId, at: float) -> None:
        """End the node's quorum at this time, unless it ends earlier anyway."""
        if node_id in self._quorate_until:
            self._quorate_until[node_id] = min(self._quorate_until[node_id], at)

    def clear(self, node_id: NodeId) -> None:
        """Count the node as inquorate."""
        self._quorate_until.pop(node_id, None)

    def on_nack_confirmed(self, node: Node, timing: NodeTiming, now: float) -> None:
        has_peers = len(node.view.membership_list or ()) > 1
        if node.quorate_in_ring is True and has_peers:
            # If the ring has lost its token, the NACK takes effect only in the next ring.
            delay = timing.detection_time
        else:
            delay = min(timing.queued_vote_lifetime, timing.sync_timeout)
        self.expire_at(node.node_id, now + delay)

    def on_lost(self, node_id: NodeId, loss: NodeLoss, timing: NodeTiming) -> None:
        match loss.kind:
            case LossKind.STOPPED | LossKind.GAVE_UP:
                self.clear(node_id)
            case LossKind.KILLED:
                # The daemon was killed. Whichever of Corosync's timeouts expires first can end
                # its vote.
                device_timeout_at = loss.at + timing.timeout
                sync_timeout_at = loss.answered_echo_at + timing.sync_timeout
                self.expire_at(node_id, min(device_timeout_at, sync_timeout_at))
            case _:
                self.expire_at(node_id, loss.answered_echo_at + timing.min_vote_lifetime)

    def find_blockers(
        self, members: Collection[NodeId], vote_expiries: Mapping[NodeId, float], now: float
    ) -> list[Blocker]:
        """Return the nodes outside the winning partition that still count as quorate.

        Args:
            members: The winning partition.
            vote_expiries: For each connected node outside it, when its vote would expire if we
                answered no more echoes. `inf` marks a node that reports quorum despite a NACK,
                which blocks even if this check has no record of it.
            now: The current time.
        """
        quorate_until = {
            node_id: until
            for node_id, until in self._quorate_until.items()
            if node_id not in members
        }
        for node_id, expiry in vote_expiries.items():
            if expiry == inf:
                quorate_until[node_id] = inf
            elif node_id in quorate_until:
                quorate_until[node_id] = min(quorate_until[node_id], expiry)

        return [
            Blocker(node_id, Reason(ReasonCode.FINAL_CHECK), None if until == inf else until)
            for node_id, until in quorate_until.items()
            if now < until
        ]
