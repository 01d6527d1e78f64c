"""Describe what each node of a cluster is doing. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from thirdvote.api.shapes import ClusterView, Node
from thirdvote.explain.health.cluster_health import is_off_as_planned, list_nodes_by_id
from thirdvote.explain.history.states import LastSeen
from thirdvote.explain.phrases.rejections import CAUSE_SUMMARIES
from thirdvote.explain.rules.cluster_state import find_cause_in_cluster, find_confirmed_shutdowns
from thirdvote.explain.screens.banner import State, has_quorum, is_taking_over, rate_cluster
from thirdvote.types import strip_port


class NodeRow(NamedTuple):
    """A node on the Status page."""

    id: int
    state: State
    activity: str
    # Empty if it is unknown.
    address: str
    # The Unix time at which its last connection ended, unless it is connected.
    left_at: float | None
    # Whether it has the arbitrator's vote, and why.
    vote: str
    # The nodes that it can reach, or None if it is not connected.
    reaches: frozenset[int] | None


def build_node_rows(view: ClusterView, last_seen: Mapping[int, LastSeen]) -> list[NodeRow]:
    """Return a row for each known node, ordered by ID."""
    rows = []
    for node_id, node in list_nodes_by_id(view).items():
        state, activity = _rate_node(view, node_id, node)
        address = ""
        left_at = None
        reaches = None
        if node is not None:
            address = strip_port(node.address)
            reaches = frozenset(peer.node for peer in node.membership_list)
        elif node_id in last_seen:
            address = last_seen[node_id].address
            left_at = last_seen[node_id].at
        vote = _explain_vote(view, node_id, node)
        rows.append(NodeRow(node_id, state, activity, address, left_at, vote, reaches))
    return rows


def _rate_node(view: ClusterView, node_id: int, node: Node | None) -> tuple[State, str]:
    """Return a node's state and activity. `node` is None if it is not connected."""
    is_lost = view.cluster is None or node_id in view.condition.lost
    if is_off_as_planned(view, node_id):
        # Only another node can confirm that this one is off.
        confirmed = () if view.cluster is None else find_confirmed_shutdowns(view.cluster)
        return State.OFF, "Off" if is_lost and node_id in confirmed else "Daemon stopped"
    if is_lost:
        # A node is known to be offline only once a connected one has missed it.
        is_confirmed = view.cluster is not None and node_id not in view.cluster.unsure
        activity = "Offline" if is_confirmed else "Not connected"
        return State.BAD if rate_cluster(view) is State.BAD else State.ODD, activity
    if node is None:
        return State.ODD, "Not connected"

    partitions = view.condition.partitions
    partition = next((candidate for candidate in partitions if node_id in candidate.nodes), None)
    if partition is None:
        return State.ODD, "Connected"
    if is_taking_over(view):
        return State.ODD, "Taking over"
    if not partition.quorate or node.quorate is False:
        return State.ODD, "No quorum" if has_quorum(view) else "Waiting"
    return (State.GOOD, "Online") if node.has_vote else (State.ODD, "No vote")


def _explain_vote(view: ClusterView, node_id: int, node: Node | None) -> str:
    if node is not None:
        return f"{'has the vote' if node.has_vote else 'no vote'}: {node.because}"
    if view.cluster is None:
        return ""
    is_reachable = node_id not in view.condition.lost
    cause = find_cause_in_cluster(view.cluster, node_id, is_reachable=is_reachable)
    reasons = [holder.because for holder in view.cluster.holders if holder.node == node_id]
    return "; ".join([CAUSE_SUMMARIES[cause], *reasons])
