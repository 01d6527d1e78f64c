"""Assess Corosync's links between the nodes, from the nodes' own reports.

A link is down, up or unknown. Only a link that is down affects the cluster's health.
"""

from __future__ import annotations

from thirdvote.api.shapes import Cluster, Node, Step
from thirdvote.core.model.cluster import REPORT_GRACE_S
from thirdvote.explain import manual
from thirdvote.explain.plan.plans import format_nodes_of

REPAIR_LINK_STEP = Step(
    title="check the link's cables, switches and firewalls",
    caution="the cluster splits if its remaining links fail too",
    text="the nodes report a repair within about five minutes",
    host="each node",
    command="corosync-cfgtool -s",
    manual=manual.DEAD_LINK,
)


def find_dead_links(cluster: Cluster) -> dict[int, str]:
    """Return a clause such as "link 1 between pve1 and pve2 is down" for each dead link.

    Both nodes must be connected and in one ring. Otherwise, the cluster has a worse problem.
    """
    nodes = {node.node: node for node in cluster.nodes}
    down = {(report.node, link, peer) for report in cluster.links for link, peer in report.down}
    dead: dict[int, set[int]] = {}
    for node_id, link, peer_id in sorted(down):
        node = nodes.get(node_id)
        peer = nodes.get(peer_id)
        if node is None or peer is None or node.ring_id != peer.ring_id:
            continue
        # If the peer's LAN has only just returned, the node has not reported that yet.
        if (peer_id, link, node_id) in down or _has_had_time_to_report(peer):
            dead.setdefault(link, set()).update((node_id, peer_id))
    return {
        link: f"link {link} between {format_nodes_of(cluster, ends)} is down"
        for link, ends in sorted(dead.items())
    }


def is_link_cleared(cluster: Cluster, link: int) -> bool:
    """Return whether all nodes are in one ring, and have reported that a link is not down."""
    have_all_reported = not cluster.missing and len(cluster.links) == len(cluster.nodes)
    is_one_ring = len({node.ring_id for node in cluster.nodes}) == 1
    is_down = any(number == link for report in cluster.links for number, _ in report.down)
    return have_all_reported and is_one_ring and not is_down


def is_link_repaired(cluster: Cluster, link: int) -> bool:
    """Return whether a link is cleared for sure. After a node's return, it seems so for minutes."""
    return is_link_cleared(cluster, link) and all(map(_has_had_time_to_report, cluster.nodes))


def summarize_dead_links(cluster: Cluster) -> str:
    return ", and ".join(find_dead_links(cluster).values())


def find_silent_nodes(cluster: Cluster) -> list[int]:
    """Return the connected nodes that have the timer, but whose report is overdue."""
    if cluster.times is None or not cluster.times.has_timer:
        return []
    reported = {report.node for report in cluster.links}
    # Every new ring makes the last report obsolete, even if it has the same members.
    overdue = (node for node in cluster.nodes if node.ring_for_s >= REPORT_GRACE_S)
    return [node.node for node in overdue if node.node not in reported]


def _has_had_time_to_report(node: Node) -> bool:
    return (node.membership_for_s or 0.0) >= REPORT_GRACE_S
