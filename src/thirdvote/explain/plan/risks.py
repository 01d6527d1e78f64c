"""Collect the facts for a cluster's outlook from the arbitrator's snapshot.

The risks in an outlook are advice, not problems: they never change a cluster's health.
"""

from __future__ import annotations

from math import inf

from thirdvote.core.model.cluster import Cluster
from thirdvote.core.model.node_names import format_nodes, names_by_id
from thirdvote.core.portable.outlook import (
    Facts,
    Outlook,
    Promise,
    Risk,
    assess,
    describe_assumption,
)
from thirdvote.explain.findings import FindingKind
from thirdvote.explain.rules.cluster_state import count_cluster_votes

# Far above the latency of any network on which one-second heartbeats work.
MAX_ROUND_TRIP_S = 0.5


def assess_outlook(cluster: Cluster) -> Outlook:
    """Return the outlook of a connected cluster."""
    return assess(collect_facts(cluster))


def collect_facts(cluster: Cluster) -> Facts:
    """Return what the arbitrator knows about a connected cluster."""
    times = cluster.times
    bounds = cluster.bounds
    slow = [node.node for node in cluster.nodes if (node.round_trip_s or 0) > MAX_ROUND_TRIP_S]
    names = names_by_id(cluster.names)
    return Facts(
        count_cluster_votes(cluster),
        wait_for_all=times.wait_for_all if times else None,
        token_ms=times.token_ms if times else None,
        consensus_ms=times.consensus_ms if times else None,
        is_outdated=times is not None and times.outdated,
        has_timer=cluster.has_working_timer,
        dependencies=cluster.dependencies or (),
        node_names=names,
        is_ledger_failing=cluster.is_ledger_failing,
        token_setting_ms=cluster.token_setting_ms,
        needs_ha_warnings=cluster.needs_ha_warnings,
        uses_heuristics=any(node.heuristics != "undefined" for node in cluster.nodes),
        uses_leases=all(node.lease_ms is not None for node in cluster.nodes),
        is_handover_safe=cluster.handover == "safe",
        handover_s=inf if bounds.handover_s is None else bounds.handover_s,
        failover_s=bounds.after_failure_s,
        expects_time=all(node.has_vote for node in cluster.nodes),
        assumption=format_assumption(cluster),
        overlap_s=inf if bounds.overlap_s is None else bounds.overlap_s,
        overlap_remedy=bounds.advice,
        seems_proxied=is_behind_proxy(cluster),
        is_direct=cluster.direct,
        slow_nodes=format_nodes(slow, names) if slow else "",
    )


def format_assumption(cluster: Cluster) -> str:
    """Return the assumption to append to an estimate, such as " with `token: 3000`".

    It is empty if the arbitrator knows the cluster's token timeout.
    """
    token_ms = cluster.bounds.assumed_token_ms
    if token_ms is None:
        return ""
    return describe_assumption(token_ms, was_reported=cluster.times is not None)


def is_behind_proxy(cluster: Cluster) -> bool:
    """Return whether a proxy makes a hung node look like one without power, and this matters.

    A host that still acknowledges TCP data has only a hung daemon, but a proxy sends these
    acknowledgements itself. Only the `safe` handover policy treats the two cases differently.
    """
    proxied_count = sum(node.through_proxy for node in cluster.nodes)
    # A single node may simply run on the arbitrator's host, which looks the same.
    return proxied_count > 1 and cluster.handover == "safe"


def advise_on_proxy(cluster: Cluster) -> str:
    """Return the risk of the cluster's proxy together with its remedy, or "" if there is none."""
    risk = find_risks(cluster).get(FindingKind.NODES_BEHIND_PROXY)
    return f"{risk.sentence}. What to do: {risk.remedy}" if risk else ""


def find_risks(cluster: Cluster) -> dict[FindingKind, Risk]:
    """Return the worst risk of each kind that `doctor` distinguishes, unless it is a problem."""
    risks: dict[FindingKind, Risk] = {}
    for risk in assess_outlook(cluster).risks:
        overlap = FindingKind.NODES_BEHIND_PROXY if risk.is_note else FindingKind.OVERLAP_POSSIBLE
        kinds = {
            Promise.SURVIVAL: FindingKind.FAILOVER_AT_RISK,
            Promise.MULTI_LOSS_SURVIVAL: FindingKind.FAILOVER_AT_RISK,
            Promise.TIME: FindingKind.PATH_SLOW,
            Promise.NO_OVERLAP: overlap,
        }
        if not risk.problem_label:
            risks.setdefault(kinds[risk.voids], risk)
    return risks


def find_blocked_nodes(cluster: Cluster) -> list[int]:
    """Return the members that lack quorum although they have enough votes, while others are away.

    `wait_for_all` causes this. Without it, the state lasts only a moment.
    """
    for node in cluster.nodes:
        if node.has_vote and node.quorate is False:
            votes = count_cluster_votes(cluster)
            members = sorted(votes.nodes.keys() & {peer.node for peer in node.membership_list})
            if len(members) < len(votes.nodes) and votes.can_survive(members):
                return members
    return []


def is_waiting_for_all(cluster: Cluster) -> bool:
    """Return whether `wait_for_all` is known to block quorum."""
    return bool(cluster.times and cluster.times.wait_for_all and find_blocked_nodes(cluster))
