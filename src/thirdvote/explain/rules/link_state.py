"""Decide which of Corosync's links are dead, from the nodes' reports and the recorded state.

A link that was dead stays dead until reports show otherwise. The arbitrator records the result, and
the screens and alerts apply the same rule, so they need not wait for that.
"""

from __future__ import annotations

from collections.abc import Collection

from thirdvote.core.model.cluster import REPORT_GRACE_S, Cluster, DeadLink, Node


def find_reported_dead(cluster: Cluster) -> dict[int, set[int]]:
    """Return the links that the current reports show to be dead, each with the nodes at its ends.

    Both nodes must be connected and in one ring. Otherwise, the cluster has a worse problem.
    """
    nodes = {node.node: node for node in cluster.nodes}
    down = {(report.node, link, peer) for report in cluster.links for link, peer in report.down}
    dead: dict[int, set[int]] = {}
    for node_id, link, peer_id in sorted(down):
        if find_shared_ring(cluster, (node_id, peer_id)) is None:
            continue
        # If the peer's LAN has only just returned, the node has not reported that yet.
        if (peer_id, link, node_id) in down or _has_had_time_to_report(nodes[peer_id]):
            dead.setdefault(link, set()).update((node_id, peer_id))
    return dead


def list_unrepaired(cluster: Cluster) -> list[DeadLink]:
    """Return the recorded links that still exist, and are not known to be repaired."""
    return [dead for dead in cluster.dead_links if not _has_ended(cluster, dead)]


def awaits_repair(cluster: Cluster, link: int) -> bool:
    """Return whether a link that was dead still exists, and is not known to be repaired."""
    # A missing record may have been lost. The reporting nodes then stand in for the link's ends.
    ends = tuple(report.node for report in cluster.links)
    if len(ends) < 2:
        ends = (*cluster.missing, *(node.node for node in cluster.nodes))
    assumed = DeadLink(link=link, nodes=ends, reported_at=0.0)
    recorded = {dead.link: dead for dead in cluster.dead_links}
    return not _has_ended(cluster, recorded.get(link, assumed))


def is_removed(cluster: Cluster, dead: DeadLink) -> bool:
    """Return whether a link, or all but one of its nodes, have left the configuration."""
    has_configuration = all(node.config_list for node in cluster.nodes)
    if has_configuration and len(_find_configured_ends(cluster, dead)) < 2:
        return True
    # A report without any link shows only that the node could not read them.
    reports = [report for report in cluster.links if report.links]
    have_all_reported = len(reports) == len(cluster.nodes)
    return have_all_reported and not any(dead.link in report.links for report in reports)


def _has_ended(cluster: Cluster, dead: DeadLink) -> bool:
    if is_removed(cluster, dead):
        return True
    ends = _find_configured_ends(cluster, dead)
    ring_id = find_shared_ring(cluster, ends)
    reports = [report for report in cluster.links if report.node in ends and report.links]
    is_down = any(link == dead.link for report in reports for link, _ in report.down)
    if ring_id is None or len(reports) < len(ends) or is_down:
        return False
    # After a node's return, every link seems to work until the nodes have enough samples.
    nodes = (node for node in cluster.nodes if node.node in ends)
    return ring_id == dead.ring_id or all(map(_has_had_time_to_report, nodes))


def _find_configured_ends(cluster: Cluster, dead: DeadLink) -> set[int]:
    return {*cluster.missing, *(node.node for node in cluster.nodes)}.intersection(dead.nodes)


def find_shared_ring(cluster: Cluster, node_ids: Collection[int]) -> str | None:
    """Return the ID of the nodes' ring, or None unless all are connected and in the same one."""
    rings = {node.node: node.ring_id for node in cluster.nodes}
    ring_ids = {rings.get(node_id) for node_id in node_ids}
    return ring_ids.pop() if len(ring_ids) == 1 else None


def _has_had_time_to_report(node: Node) -> bool:
    return (node.membership_for_s or 0.0) >= REPORT_GRACE_S
