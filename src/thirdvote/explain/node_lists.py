"""List a cluster's nodes in a sentence."""

from __future__ import annotations

from collections.abc import Iterable

from thirdvote.api.shapes import Absent, Cluster, ClusterView
from thirdvote.core.model.node_names import names_by_id
from thirdvote.explain.plan import plans
from thirdvote.types import NodeId


def format_nodes(
    cluster: Cluster | Absent | ClusterView, node_ids: Iterable[int], conjunction: str = "and"
) -> str:
    """List some of the cluster's nodes by name."""
    return plans.format_nodes(list(map(NodeId, node_ids)), names_by_id(cluster.names), conjunction)
