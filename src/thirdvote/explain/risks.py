"""Describe what could delay the failover of a cluster, or give two partitions quorum.

These risks are advice, not problems: they never change a cluster's health.
"""

from __future__ import annotations

from thirdvote.api.shapes import Cluster
from thirdvote.core.model.durations import duration
from thirdvote.core.model.node_names import format_nodes, names_by_id
from thirdvote.explain import ProblemText
from thirdvote.explain.findings import FindingKind
from thirdvote.explain.proxies import describe_proxy_risk, get_proxy_remedy

# Far above the latency of any network on which one-second heartbeats work.
MAX_ROUND_TRIP_S = 0.5


def find_risks(cluster: Cluster) -> dict[FindingKind, ProblemText]:
    """Return a connected cluster's risks, the worst first."""
    risks = {}
    # An overlap of None has no limit.
    if (overlap_s := cluster.bounds.overlap_s) != 0:
        limit = "indefinitely" if overlap_s is None else f"for up to {duration(overlap_s)}"
        text = f"after a network split, both sides can have quorum {limit} (an overlap)"
        risks[FindingKind.OVERLAP_POSSIBLE] = ProblemText(text, cluster.bounds.advice)
    if text := describe_proxy_risk(cluster):
        risks[FindingKind.NODES_BEHIND_PROXY] = ProblemText(text, get_proxy_remedy(cluster))
    if slow := [node.node for node in cluster.nodes if (node.round_trip_s or 0) > MAX_ROUND_TRIP_S]:
        nodes = format_nodes(slow, names_by_id(cluster.names))
        text = f"the network between {nodes} and the arbitrator is slow, so votes move late"
        risks[FindingKind.PATH_SLOW] = ProblemText(text, "measure the round trip with `ping`")
    return risks
