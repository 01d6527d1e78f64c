"""A summary of each reason why a node may not be connected to the arbitrator.

`cluster_state.py` determines the likely cause. `node_advice.py` has the steps for it.
"""

from __future__ import annotations

from collections.abc import Mapping

from thirdvote.core.model.offers import RECONNECT, Offer, hint_with_offer
from thirdvote.core.portable.quoting import format_command
from thirdvote.explain.evidence.cluster_state import OutageCause

# Stands for the name in a command that applies to several clusters.
CLUSTER_PLACEHOLDER = "NAME"

# A description of the most likely cause.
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
