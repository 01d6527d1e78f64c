"""Summarize a cluster's condition in a state, a short headline and the lines below it."""

from __future__ import annotations

from enum import StrEnum

from thirdvote.api.shapes import ClusterView, Health
from thirdvote.explain.advice.pmxcfs_divergence import find_awaited_holders, remind_of_replication
from thirdvote.explain.phrases.node_lists import format_nodes_of
from thirdvote.explain.screens.failover_estimates import describe_next_failure
from thirdvote.explain.screens.situation import (
    describe_situation,
    has_quorum,
    is_probably_down,
    is_taking_over,
)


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
