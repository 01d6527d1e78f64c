"""Judge and summarize the result of a cluster's guest check."""

from __future__ import annotations

from collections.abc import Iterable

from thirdvote.api.shapes import Cluster, ClusterView, Guest, GuestCheck
from thirdvote.core.model.node_names import format_count
from thirdvote.core.portable import guest_states
from thirdvote.explain import ProblemText
from thirdvote.explain.advice import links, manual
from thirdvote.explain.advice.pmxcfs_divergence import has_cluster_command
from thirdvote.explain.advice.steps import capitalize
from thirdvote.explain.health.cluster_health import configured_nodes
from thirdvote.explain.phrases.guest_lists import (
    MAX_LISTED_GUESTS,
    describe_obstacles,
    group_obstacles,
)

CHECK_HINT = "for the details and the remedy, run `thirdvote-cluster check` on a node"
# Once HA manages such a guest again, it can migrate it, which overwrites the other node's disks.
_IGNORED_HINT = f"for an ignored guest, first see '{manual.SAVE_DISKS.heading}' in the manual"


def advise_on_obstacles(guests: Iterable[Guest]) -> str:
    """Return the hint for guests that have an obstacle."""
    if any(guest.state == guest_states.HA for guest in guests):
        return f"{_IGNORED_HINT}. {capitalize(CHECK_HINT)}"
    return CHECK_HINT


def list_obstructed(cluster: Cluster | None) -> list[Guest]:
    """Return the guests that have an obstacle in the last result."""
    guests = (cluster and cluster.guests) or ()
    return [guest for guest in guests if guest.state in guest_states.OBSTACLES]


def is_result_current(view: ClusterView) -> bool:
    """Return whether the latest check has finished, and the nodes can run and report the next."""
    cluster = view.cluster
    if cluster is None or cluster.guest_check != GuestCheck.DONE:
        return False
    return are_nodes_together(view) and not links.find_silent_nodes(cluster)


def are_nodes_together(view: ClusterView) -> bool:
    return any(len(partition.nodes) == 2 for partition in view.condition.partitions)


def is_cleared(cluster: Cluster | None, vmid: int) -> bool:
    """Return whether a check has found that a guest has no obstacle, or needs no failover."""
    if cluster is None or cluster.guests is None:
        return False
    uncleared = (*guest_states.OBSTACLES, guest_states.UNKNOWN)
    return not any(guest.vmid == vmid and guest.state in uncleared for guest in cluster.guests)


def is_check_absent(cluster: Cluster | None) -> bool:
    """Return whether the nodes are known to run no hourly check, so that no result will come."""
    return cluster is not None and cluster.guest_check in (GuestCheck.OFF, GuestCheck.UNAVAILABLE)


def has_hourly_check(cluster: Cluster) -> bool:
    """Return whether the nodes have the hourly check, even if it is off or has not reported yet."""
    is_available = cluster.guest_check != GuestCheck.UNAVAILABLE and has_cluster_command(cluster)
    return is_available and len(configured_nodes(cluster)) == 2


def list_by_state(cluster: Cluster, state: str) -> list[Guest]:
    return [guest for guest in cluster.guests or () if guest.state == state]


def count_obstacles(view: ClusterView) -> int | None:
    """Return how many guests have an obstacle, or None if a zero would be a guess."""
    if view.cluster is None or not has_hourly_check(view.cluster):
        return None
    if obstructed := list_obstructed(view.cluster):
        return len(obstructed)
    is_certain = is_result_current(view) and not list_by_state(view.cluster, guest_states.UNKNOWN)
    return 0 if is_certain else None


def summarize_obstacles(view: ClusterView) -> ProblemText | None:
    """Name the guests with the worst obstacles and count the others, if there are any."""
    if not count_obstacles(view):
        return None
    groups = group_obstacles(list_obstructed(view.cluster))
    ranked = [guest for members in groups.values() for guest in members]
    first, *others = describe_obstacles(ranked[:MAX_LISTED_GUESTS])
    if unnamed := ranked[MAX_LISTED_GUESTS:]:
        count = format_count(len(unnamed), "other guest")
        others.append(f"the check also found an obstacle for {count}")
    if not is_result_current(view):
        first = f"according to an earlier check, {first}"
    # The command needs both nodes, and would distract from the steps for an outage.
    hint = advise_on_obstacles(ranked) if are_nodes_together(view) else ""
    return ProblemText(". ".join([first, *map(capitalize, others)]), hint)
