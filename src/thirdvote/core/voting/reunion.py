"""Find out when a node that has rejoined the winners has their copy of /etc/pve.

Sharing a ring is not enough. Corosync first has to *finish* the ring, for which it waits until the
daemon of each member has polled. Only then can pmxcfs, the file system behind /etc/pve, compare the
copies. It needs no quorum for that, but after a boot it tries to reach Corosync only every 6 s
(pve-cluster: loop.c, dfsm.c). The nodes must stay in contact until then, and they report the end of
their ring only some seconds after they have lost contact. With a token timeout of 3 s:

    seconds
    0        Both daemons have confirmed their vote for the shared ring.
    7        Both nodes have the newer copy, if they are still in contact.
    16.75    If they were not, they have reported that by now. A node that answers a probe in the
             same ring therefore proves that the copy has arrived.

Until then, the node is in `HolderRegistry.unsynced`, and `ha_guests` treats it as stale. No vote
waits for the proof, unless the nodes that do have the copy are lost.

If those nodes shut down before that, we do without the proof (`is_planned_handover`). That is a
rolling reboot, which must not end with a node that waits for a person. A broken link, followed
within seconds by a stopped daemon, looks the same: docs/recovery.md lists that limit.
"""

from __future__ import annotations

from math import inf

from thirdvote.core.voting.evidence import MAX_ROUND_TRIP_S, NodeEvidence
from thirdvote.core.voting.handover import ClusterContext
from thirdvote.core.voting.holder import LossKind
from thirdvote.core.voting.holder_registry import HolderRegistry
from thirdvote.core.voting.liveness import LivenessProber
from thirdvote.core.voting.release_rules import ReleaseRules
from thirdvote.core.voting.timing import MAX_DETECTION_TOKENS
from thirdvote.types import NodeId

# How long pmxcfs needs in a finished ring: 6 s until its next attempt, and an estimated 1 s for
# the copy.
PMXCFS_SYNC_S = 7.0


class ReunionWatch:
    """Watches the ring that has the vote, for as long as it has unsynced members."""

    def __init__(
        self, context: ClusterContext, holders: HolderRegistry, rules: ReleaseRules
    ) -> None:
        self._context = context
        self._holders = holders
        self._rules = rules
        self._prober = LivenessProber(context)
        # The sequence number of the watched ring, and the latest time at which it is finished.
        self._ring: int | None = None
        self._finished_at = inf

    def update(self) -> float:
        """Record a proof or ask for one. Return when to call again without a message, or inf."""
        holders = self._holders
        if not holders.rejoining:
            return inf
        members = [holders.evidence.get(node_id) for node_id in holders.partition]
        if any(member.ring != holders.ring_sequence for member in members):
            return inf
        witnesses = [
            node
            for node in self._context.nodes.values()
            if node.view.membership_list == holders.partition
            and node.ring_id.sequence == holders.ring_sequence
        ]
        if not witnesses:
            return inf

        now = self._context.now
        timings = [self._rules.get_timing(node_id) for node_id in holders.partition]
        if self._ring != holders.ring_sequence:
            self._ring = holders.ring_sequence
            self._finished_at = now + max(timing.sync_timeout for timing in timings)
        # After a restart, `has_polled` is only an assumption until the node has reported its ring.
        if len(witnesses) == len(members) and all(member.has_polled for member in members):
            self._finished_at = min(self._finished_at, now)

        # A node that can receive but not send needs one more token timeout to notice the loss.
        report_delay = max(
            (MAX_DETECTION_TOKENS + 1) * timing.token + timing.heuristics for timing in timings
        )
        proof_at = self._finished_at + PMXCFS_SYNC_S + report_delay
        if now < proof_at:
            return proof_at
        if any(node.answered_vote_info_sent_at >= proof_at for node in witnesses):
            holders.on_synced()
        else:
            self._prober.probe_partition(holders.partition)
        return inf


def is_planned_handover(holders: HolderRegistry, members: frozenset[NodeId]) -> bool:
    """Return whether the up-to-date nodes have all shut down while these members were rejoining."""
    rejoining = members & holders.rejoining
    if not rejoining:
        return False
    rejoined_at = min(holders.evidence.get(node_id).together_since for node_id in rejoining)
    return all(
        _has_shut_down(holders.evidence.get(node_id), since=rejoined_at)
        for node_id in holders.up_to_date
    )


def _has_shut_down(evidence: NodeEvidence, since: float) -> bool:
    """Return whether the node's daemon closed its connection, and the node then left its ring."""
    loss = evidence.loss
    if loss is None or loss.last_alive_at is None or evidence.is_retrying:
        return False
    # A stopped daemon looks killed if TLS is off. It seems to have given up if it stops around a
    # heartbeat, but a daemon that really gave up has rarely confirmed its vote for the shared ring.
    may_have_stopped = loss.kind in (LossKind.STOPPED, LossKind.KILLED) or (
        loss.kind is LossKind.GAVE_UP and evidence.has_polled
    )
    if not may_have_stopped or evidence.has_unseen_rings:
        return False
    left_at = min((change.at for change in evidence.ring_changes.values()), default=-inf)
    # The close may have been in transit for longer than the report of the new ring.
    return since <= loss.at <= left_at + MAX_ROUND_TRIP_S
