"""Say why a node is not connected or is being rejected, and how it gets a new certificate."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from thirdvote.core.model.cluster import Refused, Strangers
from thirdvote.core.model.node_names import NodeNames
from thirdvote.core.model.offers import RECONNECT, Offer, hint_with_offer
from thirdvote.core.portable.quoting import format_command
from thirdvote.explain import ProblemText
from thirdvote.explain.rules.cluster_state import OutageCause

# The values of `Refused.way`: whether the peer wanted a vote or a certificate.
VOTE = "vote"
ENROLMENT = "enrolment"

# For a rejected certificate of a fully connected cluster, where enrolling again would not help.
UNKNOWN_MACHINE_HINT = (
    "find the machine with this address. All nodes of its cluster are connected and have the "
    "vote, so it may be an attacker or an old copy of a node. Block an attacker with the "
    "firewall, or shut down an old copy"
)

# Stands for the name in a command that applies to several clusters.
CLUSTER_PLACEHOLDER = "NAME"

# A description of the most likely cause. `advice/node_advice.py` has the steps for it.
CAUSE_SUMMARIES: Mapping[OutageCause, str] = {
    OutageCause.SHUT_DOWN: "it was shut down, or its daemon was stopped",
    OutageCause.LOST: "it is down, or has lost its network connection",
    OutageCause.UNSEEN: "it is down, or Corosync or the network has failed",
    OutageCause.CRASHED: "it has stopped responding (a crash or a network fault)",
    OutageCause.NO_COROSYNC: "its Corosync has stopped, or its network was down",
    OutageCause.NO_DAEMON: "it is running, but is not connected to the arbitrator",
    OutageCause.HANGS: "it is running, but its daemon does not answer (a hang or a network fault)",
    OutageCause.CUT_OFF: "it is running, but is not connected to the arbitrator",
}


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


def format_reconnect_command(cluster: str) -> str:
    """Return the arbitrator's command that lets a cluster replace its certificates."""
    return format_command("thirdvote", "enroll", "open", "--cluster", cluster, "--replace")


def advise_reenrolment(cluster: str, before: str = "") -> tuple[str, Offer]:
    """Return the hint and the offer for a cluster that needs a new certificate."""
    command = format_reconnect_command(cluster)
    instruction = (
        f"run `{command}` on the arbitrator, and paste the printed command on a node of the cluster"
    )
    return hint_with_offer(RECONNECT, instruction, cluster, before=before)
