"""Describe what could delay or prevent a cluster's failover, or give two partitions quorum.

These risks are advice, not problems: they never change a cluster's health.
"""

from __future__ import annotations

from thirdvote.api.shapes import Cluster
from thirdvote.core.model.durations import duration
from thirdvote.core.model.node_names import format_nodes, names_by_id
from thirdvote.core.portable.ha_watchdog import describe_long_token, has_slow_device
from thirdvote.core.portable.wait_for_all import WAIT_FOR_ALL_HINT
from thirdvote.explain import ProblemText
from thirdvote.explain.cluster_health import configured_nodes
from thirdvote.explain.failover_estimates import (
    are_timeouts_confirmed,
    describe_wait_for_all_risk,
    uses_leases,
)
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
    if text := describe_wait_for_all_risk(cluster):
        risks[FindingKind.FAILOVER_AT_RISK] = ProblemText(text, WAIT_FOR_ALL_HINT)
    elif text := describe_fencing_risk(cluster):
        hint = 'follow "A raised token" in docs/high-availability.md'
        risks[FindingKind.FAILOVER_AT_RISK] = ProblemText(text, hint)
    if text := describe_proxy_risk(cluster):
        risks[FindingKind.NODES_BEHIND_PROXY] = ProblemText(text, get_proxy_remedy(cluster))
    if slow := [node.node for node in cluster.nodes if (node.round_trip_s or 0) > MAX_ROUND_TRIP_S]:
        nodes = format_nodes(slow, names_by_id(cluster.names))
        text = f"the network between {nodes} and the arbitrator is slow, so votes move late"
        risks[FindingKind.PATH_SLOW] = ProblemText(text, "measure the round trip with `ping`")
    return risks


def describe_fencing_risk(cluster: Cluster) -> str:
    """Return a warning and its remedy if the token timeout is too long for HA, or else ""."""
    if cluster.ha_guests == "none" or not are_timeouts_confirmed(cluster):
        return ""
    token_ms = cluster.times.token_ms if cluster.times else 0
    uses_heuristics = any(node.heuristics != "undefined" for node in cluster.nodes)
    is_slow = has_slow_device(cluster.algorithm, uses_heuristics, uses_leases(cluster))
    return describe_long_token(token_ms, len(configured_nodes(cluster)), is_device_slow=is_slow)
