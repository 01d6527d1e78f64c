"""Check the record of who had the vote against the ring number of a node that returns.

Corosync raises the number with each new ring, and keeps it across a boot. It therefore reveals two
things that the arbitrator has not seen:

* **The ledger may be old.** A snapshot, a disk image or a read-only disk leaves no sign in its
  files, but the nodes have gone on counting. A long outage of the arbitrator looks the same. A
  recent snapshot looks like a blackout, which must need no person, and so goes unnoticed.
* **A node may have booted** before its new copy of /etc/pve reached the disk (see `reunion`).

If that leaves no node that is known to be up to date, any node may have the newest copy, as after a
lost ledger (see `ha_guests`).
"""

from __future__ import annotations

from thirdvote.core.model.events import EventKind
from thirdvote.core.model.reasons import ReasonCode, make_reason
from thirdvote.core.voting.handover import ClusterContext
from thirdvote.core.voting.holder_registry import HolderRegistry
from thirdvote.core.voting.node import Node
from thirdvote.core.voting.view import RING_SEQUENCE_STEP
from thirdvote.types import LogLevel, NodeId

# How many rings two nodes may have formed while the arbitrator was down. A boot adds 5 to the
# number, and meeting or losing a node adds 4, so this allows for three power cuts in a row.
MAX_UNRECORDED_RINGS = 6

# Each further node adds a ring when it joins after each of these power cuts.
UNRECORDED_RINGS_PER_NODE = 3

# A boot adds one to the ring number as well as a step, so whole steps show that there was none.
# Four boots would add five whole steps.
_ADVANCES_WITHOUT_BOOT = range(0, 5 * RING_SEQUENCE_STEP, RING_SEQUENCE_STEP)


def check_record(context: ClusterContext, holders: HolderRegistry, node: Node) -> None:
    """Stop trusting the recorded partition if the ring that the node has reported casts doubt."""
    is_first_since_restart = holders.take_unreported(node.node_id)
    if not holders.has_stale_rule or node.config_list is None:
        return

    members = node.view.membership_list or frozenset()
    ring = node.ring_id.sequence
    recorded_ring = holders.ring_sequence
    is_outdated = is_first_since_restart and _is_far_ahead(
        ring, recorded_ring, len(holders.configured)
    )
    booted = _find_possibly_booted(context, holders, node)
    # A partition that has quorum by itself cannot be kept from using its copy.
    needs_vote = holders.needs_vote(members)

    if is_outdated and needs_vote:
        reason = make_reason(ReasonCode.RECORD_OUTDATED, figures=(ring, recorded_ring))
        holders.on_record_outdated(node.session.heartbeat_ms)
    elif booted and holders.up_to_date - booted:
        holders.on_copies_lost(booted)
        return
    elif booted and needs_vote:
        reason = make_reason(ReasonCode.COPY_NOT_FLUSHED)
        holders.forget_partition(node.session.heartbeat_ms)
    else:
        return
    context.emit(LogLevel.WARNING, EventKind.LEDGER, reason, node.node_id)


def _find_possibly_booted(
    context: ClusterContext, holders: HolderRegistry, reporter: Node
) -> frozenset[NodeId]:
    """Return the unflushed members of the reported ring that may have booted unseen."""
    if reporter.ring_id.sequence - holders.ring_sequence in _ADVANCES_WITHOUT_BOOT:
        return frozenset()
    watched = {node_id for node_id, node in context.nodes.items() if node.membership_list}
    if not reporter.had_previous_membership:
        watched.discard(reporter.node_id)
    return holders.unflushed.intersection(reporter.view.membership_list or ()) - watched


def _is_far_ahead(ring: int, recorded_ring: int, node_count: int) -> bool:
    if not recorded_ring:
        return False  # Early versions did not record the number.
    max_rings = MAX_UNRECORDED_RINGS + UNRECORDED_RINGS_PER_NODE * max(0, node_count - 2)
    return ring > recorded_ring + max_rings * RING_SEQUENCE_STEP
