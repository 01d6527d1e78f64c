"""The texts about the switch *may be off*, which allows a node to be shut down without an alert.

`cluster_state.find_planned_absences` decides when the switch applies.
"""

from __future__ import annotations

from collections.abc import Collection

from thirdvote.core.model.cluster import Cluster
from thirdvote.explain.risks import count_cluster_votes

# Follows the names of the nodes.
CONFIRMATION_TEXT = "can now be shut down without an alert"


def describe_switch(node: str, *, is_on: bool = False) -> str:
    """Say what the switch hides. A reboot that never ends looks like a shutdown."""
    return f"shutdowns and failed reboots of {node} {'send' if is_on else 'then send'} no alert"


def describe_excess(cluster: Cluster, may_be_off: Collection[int]) -> str:
    """Return a warning if more nodes may be off than the cluster can spare, or else ""."""
    count = count_cluster_votes(cluster)
    nodes = set(count.nodes)
    required = nodes.difference(may_be_off)
    needed = len(nodes) - count.tolerated_failures()
    # If any single node has quorum, all of them may be off, in turn or together.
    if needed <= 1 or count.can_survive(required):
        return ""
    return (
        f"the cluster needs {needed} of its {len(nodes)} nodes for quorum, but "
        f"{len(nodes - required)} may be off. If too many are off at once, the others lose quorum"
    )
