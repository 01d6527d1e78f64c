"""List a cluster's nodes by name, in a form that fits into a sentence."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING

from thirdvote.core.model.node_names import NodeNames, format_node, join_words, names_by_id
from thirdvote.types import NodeId

if TYPE_CHECKING:
    # This module would cost the voting process a megabyte.
    from thirdvote.api.shapes import Absent, Cluster, ClusterView

# Longer lists of nodes are replaced by their count.
MAX_LISTED_NODES = 4


def format_nodes(node_ids: Collection[NodeId], names: NodeNames, conjunction: str = "and") -> str:
    """List nodes by name, such as "pve1 and pve2", or count them if there are many."""
    if len(node_ids) > MAX_LISTED_NODES:
        return f"{len(node_ids)} nodes"
    return join_words((format_node(node_id, names) for node_id in sorted(node_ids)), conjunction)


def format_nodes_of(
    cluster: Cluster | Absent | ClusterView, node_ids: Iterable[int], conjunction: str = "and"
) -> str:
    """List some of the cluster's nodes by name."""
    return format_nodes(list(map(NodeId, node_ids)), names_by_id(cluster.names), conjunction)
