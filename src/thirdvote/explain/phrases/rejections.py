"""Describe the connections that the arbitrator has rejected: whose, why, and what to do."""

from __future__ import annotations

from collections.abc import Sequence

from thirdvote.core.model.cluster import Refused, Strangers
from thirdvote.core.model.node_names import NodeNames
from thirdvote.explain import ProblemText

# The values of `Refused.way`: whether the peer wanted a vote or a certificate.
VOTE = "vote"
ENROLMENT = "enrolment"

# For a rejected certificate of a fully connected cluster, where enrolling again would not help.
UNKNOWN_MACHINE_HINT = (
    "find the machine with this address. All nodes of its cluster are connected and have the "
    "vote, so it may be an attacker or an old copy of a node. Block an attacker with the "
    "firewall, or shut down an old copy"
)


def drop_dismissed(rejections: Sequence[Refused]) -> list[Refused]:
    """Return the rejections that deserve a warning and an alert."""
    return [rejection for rejection in rejections if not rejection.dismissed]


def describe_rejection(refused: Refused) -> ProblemText:
    """Describe the rejection of one peer."""
    peer = f"{refused.address} of {refused.cluster}" if refused.cluster else refused.address
    outcome = "got no certificate" if refused.way == ENROLMENT else "is refused"
    return ProblemText(f"{peer} {outcome}: {refused.text}", refused.remedy)


def describe_unauthenticated_peers(peers: Strangers) -> ProblemText:
    """Summarise all rejected peers that have no valid certificate.

    These are attacks, port scans, or nodes that were never enrolled.
    """
    connections = "1 connection" if peers.count == 1 else f"{peers.count} connections"
    latest = f"The last one came from {peers.latest.address}: {peers.latest.text}"
    return ProblemText(f"{connections} without a valid certificate. {latest}", peers.latest.remedy)


def summarize_rejected_nodes(rejections: Sequence[Refused], names: NodeNames) -> str:
    """Describe a cluster's rejected nodes in one clause.

    A rejected node is called by its ID, because it may not be the node that has the name. Its
    *rival* is the address of a connected node with the same ID. For example: "10.0.0.9 is refused
    as node 2, because pve2 at 10.0.0.2 is already connected as that node".
    """
    first, *others = rejections
    if others:
        return f"{len(rejections)} more nodes are refused, the first at {first.address}"
    name = names.get(first.node or 0)
    rival = f"{name} at {first.rival}" if name else first.rival
    reason = f", because {rival} is already connected as that node" if first.rival else ""
    return f"{first.address} is refused as node {first.node}{reason}"
