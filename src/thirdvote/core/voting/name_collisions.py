"""Keep two clusters with the same name from being treated as one.

crmsh names every cluster "hacluster". Two such clusters also use the same node IDs, so the reports
of one could move the vote of the other.

Certificates help to tell the clusters apart, but they are not enough. The nodes of a cluster
usually share one certificate, but they may have one each, and they get new ones when they enroll
again. An unknown certificate may therefore belong to either cluster. Two more clues are used:

* The ring. Corosync admits only nodes with the cluster's key to a ring, although the rings of two
  clusters can have the same ID.
* A duplicate node ID. If a node tries to join with the ID of a connected node but with another
  certificate, and the connected node stays alive, then there are two clusters. The certificate that
  we saw later is marked as *foreign*.

The rules for a node that tries to join:

    Certificate     State of the cluster                        Result
    known           any                                         joins
    unknown         another node is connected in the same ring  joins; the certificate becomes known
    unknown         nodes are connected, but in other rings     rejected
    foreign         a node is connected                         rejected
    unknown         offline, but a node may still be quorate    rejected for a while (1)
    foreign         offline, but a node may still be quorate    rejected (2)
    either of them  offline, and no node can be quorate         joins and takes over the name (3)

1. The known nodes get `UNKNOWN_CERTIFICATE_DELAY_S` to come back.
2. Its reports would be mistaken for those of the lost node.
3. The old certificates are forgotten.

A rejected node retries every few seconds. The certificates are stored in the ledger, so these rules
survive a restart of the arbitrator. A node without a certificate is not checked, because the
administrator has chosen to admit anyone.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.voting.node import Node
from thirdvote.types import NodeId, RingId

# How many known certificates, and how many foreign ones, are remembered for each cluster name. Each
# node may get a new one every year.
MAX_CERTIFICATES = 64

# How long an unknown certificate is rejected after the cluster's nodes were lost or the arbitrator
# started. This is short, because all of the cluster's own nodes may have new certificates.
UNKNOWN_CERTIFICATE_DELAY_S = 20.0

# How long after a process has exited its last message may still arrive.
MAX_IN_FLIGHT_S = 1.0


@dataclass(slots=True)
class KnownCertificates:
    """The fingerprints of the certificates that were presented for one cluster name.

    Both dicts serve as ordered sets, with the oldest fingerprint first.
    """

    # The cluster's own certificates.
    known: dict[bytes, None] = field(default_factory=dict)
    # The certificates of other clusters with the same name.
    foreign: dict[bytes, None] = field(default_factory=dict)

    def accepts(self, certificate: bytes) -> bool:
        """Return whether a node with this certificate may join without a collision check."""
        is_name_unclaimed = not self.known and not self.foreign
        return not certificate or is_name_unclaimed or certificate in self.known

    def add(self, certificate: bytes, connected_nodes: Collection[Node]) -> None:
        """Remember one of the cluster's own certificates.

        Above `MAX_CERTIFICATES`, forget the oldest one that no connected node uses.
        """
        if not certificate:
            return
        self.known[certificate] = None
        if len(self.known) > MAX_CERTIFICATES:
            in_use = {node.certificate for node in connected_nodes}
            oldest_unused = next(known for known in self.known if known not in in_use)
            del self.known[oldest_unused]

    def mark_newer_as_foreign(self, first: bytes, second: bytes) -> bytes:
        """Mark whichever of two conflicting certificates we saw later as foreign, and return it."""
        oldest_first = [*self.known, first, second]
        newer = max(first, second, key=oldest_first.index)
        self.known.pop(newer, None)
        self.foreign[newer] = None
        if len(self.foreign) > MAX_CERTIFICATES:
            oldest = next(iter(self.foreign))
            del self.foreign[oldest]
        return newer

    def clear(self) -> None:
        self.known.clear()
        self.foreign.clear()


@dataclass(frozen=True, slots=True)
class Rejection:
    """Why a node may not join."""

    reason: Reason
    # The address of the connected node that it conflicts with, if there is one.
    rival_address: str | None = None


def record_duplicate_id(connected_node: Node, certificate: bytes, now: float) -> bool:
    """Record an attempt to join with a connected node's ID, and return whether it is another node.

    One attempt proves nothing, because the same node may have restarted with a new certificate. It
    is another node if the connected one was still sending well after the first such attempt.
    """
    if not certificate or not connected_node.certificate:
        return False
    if certificate == connected_node.certificate:
        return False
    connected_node.on_duplicate_id(certificate, now)
    return (
        connected_node.session.last_message_at
        > connected_node.rival_first_seen_at + MAX_IN_FLIGHT_S
    )


def check_unknown_certificate(
    node_id: NodeId,
    ring_id: RingId | None,
    connected_nodes: Mapping[NodeId, Node],
    quorate_holders: Collection[NodeId],
) -> Rejection | None:
    """Return why a node with an unknown or foreign certificate is rejected, or None if it may join.

    `ring_id` is None for a foreign certificate, whose ring proves nothing. `quorate_holders` are
    the lost nodes of an offline cluster whose vote still reserves the name.
    """
    others = [node for node in connected_nodes.values() if node.node_id != node_id]
    if any(_shares_ring(other, node_id, ring_id) for other in others):
        return None
    if others:
        rival = others[0]
        reason = Reason(
            ReasonCode.NOT_IN_RING, nodes=(rival.node_id,), figures=(node_id,), detail=rival.address
        )
        return Rejection(reason, rival.address)
    if connected_nodes:
        # The only connected node has the same ID, so it cannot vouch for this one.
        return duplicate_id_rejection(connected_nodes[node_id], certificate=b"")
    if quorate_holders:
        reason = Reason(ReasonCode.VOTE_MAY_COUNT, nodes=tuple(quorate_holders), figures=(node_id,))
        return Rejection(reason)
    return None


def _shares_ring(connected_node: Node, node_id: NodeId, ring_id: RingId | None) -> bool:
    """Return whether the connected node is in this ring, and lists the ID or no members yet."""
    if connected_node.ring_id != ring_id:
        return False
    members = connected_node.view.membership_list
    return not members or node_id in members


def duplicate_id_rejection(connected_node: Node, certificate: bytes) -> Rejection:
    """Return the rejection for a node that tries to join with a connected node's ID."""
    is_same_certificate = certificate == connected_node.certificate
    code = ReasonCode.NODE_ID_IN_USE if is_same_certificate else ReasonCode.NODE_ID_OF_OTHER_CLUSTER
    reason = Reason(code, figures=(connected_node.node_id,), detail=connected_node.address)
    return Rejection(reason, connected_node.address)
