"""Summarize a cluster's condition in a state, a short headline and the lines below it."""

from __future__ import annotations

from enum import StrEnum

from thirdvote.api.shapes import Cluster, ClusterView, Health, ProblemKind
from thirdvote.core.model.node_names import format_nodes_of
from thirdvote.core.portable.grammar import has_or_have, is_or_are
from thirdvote.explain.advice.links import summarize_dead_links
from thirdvote.explain.advice.offline_texts import REVOKED_TEXT
from thirdvote.explain.advice.pmxcfs_divergence import (
    find_awaited_holders,
    is_newest_copy_unknown,
    remind_of_replication,
)
from thirdvote.explain.health.cluster_health import (
    DECIDING_TEXT,
    describe_failures,
    describe_online_nodes,
    describe_survivors,
    is_deciding_split,
    is_failing_over,
)
from thirdvote.explain.plan.risks import is_waiting_for_all
from thirdvote.explain.screens.failover_estimates import describe_next_failure


class State(StrEnum):
    """A severity, the worst first. Its value is a CSS class, and the name of an icon."""

    BAD = "bad"
    ODD = "odd"
    OFF = "off"
    GOOD = "good"


STATE_WORDS = {
    State.BAD: "Critical",
    State.ODD: "Warning",
    State.OFF: "As planned",
    State.GOOD: "Healthy",
}


def rate_cluster(view: ClusterView) -> State:
    """Return the cluster's health, or `OFF` if it is healthy although a node is missing."""
    condition = view.condition
    if condition.health is not Health.GOOD:
        return State(condition.health)
    return State.OFF if condition.problems else State.GOOD


def headline(view: ClusterView) -> str:
    """Return the worst news as a clause. A danger to guests is worse than a loss of quorum."""
    condition = view.condition
    if is_probably_down(view):
        return condition.sentence if condition.warning else condition.headline
    return condition.warning or describe_situation(view)


def second_line(view: ClusterView) -> str:
    """Return what the headline leaves out, or "" if all is well or as planned."""
    condition = view.condition
    # A forced node has quorum without the vote, and starts its guests.
    awaited = "" if has_quorum(view) else _describe_awaited_nodes(view)
    if condition.warning and awaited:
        return f"{describe_situation(view)}. No guest can start without {awaited}"
    if condition.warning or is_probably_down(view):
        return describe_situation(view)
    if view.cluster is None:
        return condition.explanation if view.revoked else condition.sentence
    if condition.health is Health.GOOD:
        return ""
    has_failure = bool(condition.lost) or len(condition.partitions) > 1
    if not has_failure or is_taking_over(view):
        return condition.sentence
    if awaited:
        return f"no guest can start without {awaited}"
    if view.cluster.waiting:
        return f"the vote waits {view.cluster.waiting}"
    return describe_next_failure(view)


def find_migration_wait(view: ClusterView) -> str | None:
    """Return the end of HA's five minutes in ISO 8601, if Status has to show it."""
    condition = view.condition
    if view.cluster is None or len(condition.partitions) != 1:
        return None
    # Other advice comes first, and may have further reasons not to migrate.
    if condition.problems or condition.warning or remind_of_replication(view.cluster):
        return None
    return view.cluster.migrate_not_before


def _describe_awaited_nodes(view: ClusterView) -> str:
    """Name the lost nodes that the vote waits for, with the arbitrator's reason, or return ""."""
    awaited = [] if view.cluster is None else find_awaited_holders(view.cluster)
    # If an awaited node is connected, the arbitrator does not know which one had quorum last.
    if not awaited or any(holder.connected for holder in awaited):
        return ""
    nodes = format_nodes_of(view, (holder.node for holder in awaited))
    return f"{nodes}, which {awaited[0].because}"


def has_quorum(view: ClusterView) -> bool:
    """Return whether a partition is known to have quorum."""
    return any(partition.quorate for partition in view.condition.partitions)


def is_taking_over(view: ClusterView) -> bool:
    """Return whether the surviving nodes are in the middle of a normal failover."""
    if view.cluster is None or has_quorum(view):
        return False
    return is_failing_over(view.cluster, view.condition.partitions, view.condition.lost)


def is_probably_down(view: ClusterView) -> bool:
    """Return whether the cluster is offline, and its last nodes needed the vote for quorum."""
    return view.cluster is None and bool(view.condition.partitions)


def describe_situation(view: ClusterView) -> str:
    """Say which nodes have failed, and which have quorum."""
    cluster = view.cluster
    condition = view.condition
    if cluster is None:
        return _describe_offline_cluster(view)
    if not condition.partitions:
        return "the cluster's quorum is unknown"

    failures = describe_failures(cluster, condition.partitions, condition.lost)
    nodes = condition.partitions[0].nodes
    if not failures:
        return _describe_complete_cluster(view, cluster)
    if has_quorum(view):
        return describe_survivors(cluster, failures, nodes)
    if is_taking_over(view):
        return f"failing over to {format_nodes_of(view, nodes)}"
    if is_deciding_split(cluster, condition.partitions):
        return f"{', and '.join(failures)}; {DECIDING_TEXT}"
    if len(condition.partitions) == 1:
        failures.append(f"and {format_nodes_of(view, nodes)} {is_or_are(nodes)} waiting")
    if is_waiting_for_all(cluster):
        failures[-1] += " (because of `wait_for_all`)"
    elif is_newest_copy_unknown(cluster):
        failures[-1] += " (the arbitrator cannot trust its ledger)"
    return f"no quorum: {', '.join(failures)}"


def _describe_offline_cluster(view: ClusterView) -> str:
    problems = view.condition.problems
    if view.revoked:
        return REVOKED_TEXT
    if not problems:
        return "waiting for the nodes to reconnect"
    if problems[0].kind is ProblemKind.QUORUM:
        return "probably no quorum: no node is connected"
    return "the cluster is not connected"


def _describe_complete_cluster(view: ClusterView, cluster: Cluster) -> str:
    """Describe a cluster with one partition and no lost node."""
    online = describe_online_nodes(len(cluster.nodes) + len(cluster.missing))
    if not has_quorum(view):
        return f"no quorum, although {online}"
    if cluster.missing:
        nodes_are = f"{format_nodes_of(view, cluster.missing)} {is_or_are(cluster.missing)}"
        if view.condition.health is Health.GOOD:
            return f"{nodes_are} shutting down, starting or without a daemon"
        return f"{nodes_are} not connected to the arbitrator"
    if view.condition.health is Health.GOOD or view.condition.warning:
        return online
    return _describe_weakness(view, cluster)


def _describe_weakness(view: ClusterView, cluster: Cluster) -> str:
    """Say why a cluster has a warning although all its nodes are connected, and it has quorum."""
    if denied := [node.node for node in cluster.nodes if not node.has_vote]:
        return f"{format_nodes_of(view, denied)} {has_or_have(denied)} no vote from the arbitrator"
    if cluster.refused:
        return "a node is refused"
    return summarize_dead_links(cluster) or "a single failure can stop the cluster"
