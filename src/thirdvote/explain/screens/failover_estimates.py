"""Describe a cluster's estimated failover times, and what they are based on.

The estimates depend on Corosync's token timeout, which the stock daemon does not send. The
arbitrator uses the timeouts that the cluster has reported (`Cluster.times`), or assumes a value.
"""

from __future__ import annotations

from collections.abc import Iterable

from thirdvote.api.shapes import Cluster, ClusterTimes, ClusterView
from thirdvote.core.model.node_names import join_words
from thirdvote.explain.findings import FindingKind
from thirdvote.explain.health.cluster_health import describe_fatal_failures, list_nodes_by_id
from thirdvote.explain.plan.risks import assess_outlook, find_risks


def are_timeouts_confirmed(cluster: Cluster) -> bool:
    """Return whether the cluster's timeouts are known, current and not contradicted."""
    times = cluster.times
    is_doubtful = times is not None and (times.outdated or times.contradicting_settings)
    return cluster.bounds.assumed_token_ms is None and not is_doubtful


def describe_outdated_timeouts(cluster: Cluster) -> str:
    """Return a warning if corosync.conf has changed since the timeouts were reported, or ""."""
    times = cluster.times
    if times is None or not times.outdated:
        return ""
    return (
        "corosync.conf was changed after the cluster reported its "
        f"timeouts{_format_report_date(times)}"
    )


def describe_contradicting_settings(cluster: Cluster) -> str:
    """Describe the arbitrator's settings that differ from the cluster's report, or return ""."""
    times = cluster.times
    if times is None or not times.contradicting_settings:
        return ""
    reported_values = {
        "token": times.token_ms,
        "timeout": times.timeout_ms,
        "sync-timeout": times.sync_timeout_ms,
        "wait-for-all": str(times.wait_for_all).lower(),
    }
    settings = times.contradicting_settings
    names = [setting.partition(" ")[0] for setting in settings]
    reported = [f"{name} = {reported_values[name]}" for name in names]
    return (
        f"the arbitrator's settings for this cluster have {_format_settings(settings)}, but the "
        f"cluster reported {_format_settings(reported)}{_format_report_date(times)}"
    )


def describe_timeout_source(cluster: Cluster) -> str:
    """Say when the cluster reported its token timeout, which may have changed unnoticed since.

    Returns "" if the timeouts are not confirmed, or if the nodes keep the value up to date.
    """
    times = cluster.times
    if times is None or not are_timeouts_confirmed(cluster):
        return ""
    # The timer reports changes, and daemons that hold a lease send their token timeout themselves.
    if cluster.has_working_timer or all(node.lease_ms is not None for node in cluster.nodes):
        return ""
    return (
        "these times apply to the token timeout that the cluster "
        f"reported{_format_report_date(times)}: {times.token_ms} ms"
    )


def _format_settings(settings: Iterable[str]) -> str:
    return join_words(f"`{setting}`" for setting in settings)


def _format_report_date(times: ClusterTimes) -> str:
    # `told_on` is the date of the setup's report, and the timer may have sent newer values.
    return f" on {times.told_on}" if times.told_on and not times.has_timer else ""


def describe_next_failure(view: ClusterView) -> str:
    """Describe the effect of the next node failure in a clause, or return "" if it is unknown.

    An example is "if a node fails, the other regains quorum within 12 s".
    """
    cluster = view.cluster
    # How many more nodes can fail without a loss of quorum. It is -1 if quorum is already lost.
    may_fail = view.condition.may_fail
    if cluster is None:
        return ""
    outlook = assess_outlook(cluster)
    obstacle = outlook.obstacle
    is_one_quorate_ring = [part.quorate for part in view.condition.partitions] == [True]
    if obstacle and may_fail != 0 and is_one_quorate_ring:
        # A problem has its own alert, and repeating it would displace other facts.
        return "" if obstacle.problem_label else f"if a node fails, {obstacle.summary}"
    if may_fail is None:
        return ""
    if overlap := find_risks(cluster).get(FindingKind.OVERLAP_POSSIBLE):
        return f"if the nodes lose contact, {overlap.summary}"
    if not may_fail:
        return describe_fatal_failures(cluster)
    if len(view.condition.partitions) > 1 or may_fail < 0:
        return ""
    failure = "a node fails" if may_fail == 1 else f"{may_fail} nodes fail"
    is_pair = len(list_nodes_by_id(view)) == 2
    recovery = outlook.describe_recovery(is_singular=is_pair)
    return f"if {failure}, the {'other' if is_pair else 'others'} {recovery}{outlook.assumption}"
