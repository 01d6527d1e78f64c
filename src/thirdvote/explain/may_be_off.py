"""The texts about the switch *may be off*, which allows a node to be shut down without an alert.

`cluster_state.find_planned_absences` decides when the switch applies.
"""

from __future__ import annotations

from collections.abc import Iterable

from thirdvote.api.shapes import ClusterView, ProblemKind
from thirdvote.core.model.node_names import NodeNames, format_node, names_by_id


def describe_failed_reboot(node: str, *, may_have_guests: bool) -> str:
    """Warn that the switch hides a reboot that never ends, which looks like a shutdown."""
    warning = f"if {node} does not come back from a reboot, you are not notified"
    return f"{warning}, and its HA guests stay down" if may_have_guests else warning


def describe_consequences(
    node_id: int, node_ids: Iterable[int], names: NodeNames, *, may_have_guests: bool = True
) -> list[str]:
    """Return what an administrator must know before running a cluster with this node off."""
    node = format_node(node_id, names)
    failed_reboot = describe_failed_reboot(node, may_have_guests=may_have_guests)
    if not may_have_guests:
        return [
            failed_reboot,
            f"while {node} is off, the cluster may need the arbitrator for quorum",
        ]
    other_ids = [other_id for other_id in node_ids if other_id != node_id]
    if len(other_ids) == 1:
        other = format_node(other_ids[0], names)
        dependency = f"{other} needs the arbitrator for quorum. If {other} has HA guests, it fences"
        failure = f"if {other} fails meanwhile, {node} takes over only after a confirmation"
    else:
        dependency = (
            "the other nodes may need the arbitrator for quorum. A node with HA guests then fences"
        )
        failure = f"if the other nodes fail meanwhile, {node} cannot take over by itself"
    return [
        failed_reboot,
        f"a shutdown does not replicate, so HA guests that are still on {node}, or that a rule has "
        "moved back, lose what they wrote after their last replication",
        f"while {node} is off, {dependency} itself when the arbitrator's host restarts",
        f"{failure}, because its configuration is stale",
    ]


def suggest_switch(view: ClusterView) -> str:
    """Return how to avoid the alerts of a cluster, if a clean shutdown is their only cause."""
    if view.cluster is None or view.condition.warning:
        return ""
    stopped = {node.node for node in view.cluster.unconnected if node.stopped_cleanly}
    problems = [problem for problem in view.condition.problems if not problem.planned]
    node_ids = [
        problem.node
        for problem in problems
        if problem.kind is ProblemKind.LOST and problem.node in stopped
    ]
    if not node_ids or len(node_ids) < len(problems):
        return ""
    node = format_node(node_ids[0], names_by_id(view.names))
    return f'if you shut down {node} regularly, turn on "May be off" for it'
