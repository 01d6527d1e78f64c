"""Summarize a cluster's condition in a state, a short headline and a second line.

This module does no I/O.
"""

from __future__ import annotations

from enum import StrEnum

from thirdvote.api.shapes import Cluster, ClusterView, Health, ProblemKind
from thirdvote.core.portable.grammar import has_or_have, is_or_are
from thirdvote.dashboard.pages.cluster import describe_next_failure
from thirdvote.explain.cluster_health import (
    describe_failures,
    describe_online_nodes,
    is_failing_over,
)
from thirdvote.explain.pmxcfs_divergence import find_awaited_holders
from thirdvote.explain.readiness import format_nodes, has_quorum
from thirdvote.types import NodeId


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
    if condition.warning:
        return State.ODD
    return State.OFF if condition.problems else State.GOOD


def is_taking_over(view: ClusterView) -> bool:
    """Return whether the surviving nodes are in the middle of a normal failover."""
    if view.cluster is None or has_quorum(view):
        return False
    return is_failing_over(view.cluster, view.condition.partitions, view.condition.lost)


def headline(view: ClusterView) -> str:
    """Return the worst news as a clause. A danger to guests is worse than a loss of quorum."""
    return view.condition.warning or describe_situation(view)


def second_line(view: ClusterView) -> str:
    """Return what the headline leaves out, or "" if all is well or as planned."""
    condition = view.condition
    if condition.warning:
        return describe_situation(view)
    if view.cluster is None:
        return condition.sentence
    if condition.health is Health.GOOD:
        return ""
    has_failure = bool(condition.lost) or len(condition.partitions) > 1
    if not has_failure or is_taking_over(view):
        return condition.sentence
    return _explain_wait(view, view.cluster) or describe_next_failure(view)


def describe_situation(view: ClusterView) -> str:
    """Say which nodes have failed, and which have quorum."""
    cluster = view.cluster
    condition = view.condition
    if cluster is None:
        return _describe_offline_cluster(view)
    if not condition.partitions:
        return "the cluster's quorum is unknown"

    lost = [NodeId(node_id) for node_id in condition.lost]
    failures = describe_failures(cluster, condition.partitions, lost)
    nodes = condition.partitions[0].nodes
    if not failures:
        return _describe_complete_cluster(view, cluster)
    if has_quorum(view):
        verb = "keeps" if len(nodes) == 1 else "keep"
        return f"{', and '.join(failures)}; {format_nodes(view, nodes)} {verb} running"
    if is_taking_over(view):
        return f"failing over to {format_nodes(view, nodes)}"
    if len(condition.partitions) == 1:
        failures.append(f"and {format_nodes(view, nodes)} {is_or_are(nodes)} waiting")
    return f"no quorum: {', '.join(failures)}"


def _describe_offline_cluster(view: ClusterView) -> str:
    problems = view.condition.problems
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
        nodes_are = f"{format_nodes(view, cluster.missing)} {is_or_are(cluster.missing)}"
        if rate_cluster(view) is State.OFF:
            return f"{nodes_are} shutting down, starting or without a daemon"
        return f"{nodes_are} not connected to the arbitrator"
    if view.condition.health is Health.GOOD or view.condition.warning:
        return online
    return _describe_weakness(view, cluster)


def _describe_weakness(view: ClusterView, cluster: Cluster) -> str:
    """Say why a cluster has a warning although all its nodes are connected, and it has quorum."""
    if denied := [node.node for node in cluster.nodes if not node.has_vote]:
        return f"{format_nodes(view, denied)} {has_or_have(denied)} no vote from the arbitrator"
    if cluster.refused:
        return "a node is refused"
    return "a single failure can stop the cluster"


def _explain_wait(view: ClusterView, cluster: Cluster) -> str:
    """Say why the vote waits, or return "" if it does not."""
    awaited = find_awaited_holders(cluster)
    # If an awaited node is connected, the arbitrator does not know which one had quorum last.
    if awaited and not any(holder.connected for holder in awaited):
        nodes = format_nodes(view, (holder.node for holder in awaited))
        return f"no guest can start without {nodes}, which may have a newer configuration"
    return f"the vote waits {cluster.waiting}" if cluster.waiting else ""
