"""The texts about the switch *may be off*, which allows a node to be shut down without an alert.

`cluster_state.find_planned_absences` decides when the switch applies. The voting process imports
this module, which must therefore not import the large `plan` package.
"""

from __future__ import annotations

from collections.abc import Collection

from thirdvote.core.model.cluster import Absent, Cluster
from thirdvote.core.model.durations import format_duration
from thirdvote.core.model.node_names import format_nodes, names_by_id
from thirdvote.explain.rules.cluster_state import count_cluster_votes, find_overdue_nodes

# Follows the names of the nodes.
CONFIRMATION_TEXT = "can now be shut down without an alert"


# The limits that the dashboard offers: a night, a weekend and a holiday, with time to spare.
LIMIT_CHOICES_S = tuple(3_600 * hours for hours in (1, 8, 10, 12, 14, 16, 20, 24, 72, 168, 504))


def format_limit(for_s: int) -> str:
    """Format a limit without rounding it."""
    return format_duration(for_s, max_units=4)


def describe_limit(for_s: int | None) -> str:
    """Return the words that follow "may be off", with a leading space, or "" without a limit."""
    return "" if for_s is None else f" for up to {format_limit(for_s)} at a time"


def describe_switch(node: str, *, is_on: bool = False, for_s: int | None = None) -> str:
    """Say what the switch hides. A reboot that never ends looks like a shutdown."""
    text = f"shutdowns and failed reboots of {node} {'send' if is_on else 'then send'} no alert"
    return text if for_s is None else f"{text}, unless it stays off for over {format_limit(for_s)}"


def describe_overdue_nodes(cluster: Cluster | Absent) -> list[str]:
    """Return a clause for each node that has been off for longer than it may."""
    names = names_by_id(cluster.names)
    return [
        f"{format_nodes([node], names)} has been off for more than {format_limit(for_s)}"
        for node, for_s in find_overdue_nodes(cluster).items()
    ]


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
