"""Assess Corosync's links between the nodes, from the nodes' own reports.

A link is down, up or unknown. Only a link that is down affects the cluster's health.
`link_state.py` decides which links are down.
"""

from __future__ import annotations

from thirdvote.api.shapes import Cluster, Step
from thirdvote.core.model.cluster import REPORT_GRACE_S
from thirdvote.core.model.node_names import format_nodes_of
from thirdvote.explain.advice import manual
from thirdvote.explain.rules import link_state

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

    Its nodes must be connected and in one ring. Otherwise, the cluster has a worse problem.
    """
    recorded = {
        dead.link: set(dead.nodes)
        for dead in link_state.list_unrepaired(cluster)
        if link_state.find_shared_ring(cluster, dead.nodes) is not None
    }
    dead = recorded | link_state.find_reported_dead(cluster)
    return {
        link: f"link {link} between {format_nodes_of(cluster, ends)} is down"
        for link, ends in sorted(dead.items())
    }


def summarize_dead_links(cluster: Cluster) -> str:
    return ", and ".join(find_dead_links(cluster).values())


def find_silent_nodes(cluster: Cluster) -> list[int]:
    """Return the connected nodes that have the timer, but whose report is overdue."""
    if cluster.times is None or not cluster.times.has_timer:
        return []
    return _find_overdue_reporters(cluster)


def _find_overdue_reporters(cluster: Cluster) -> list[int]:
    reported = {report.node for report in cluster.links}
    # Every new ring makes the last report obsolete, even if it has the same members.
    overdue = (node for node in cluster.nodes if node.ring_for_s >= REPORT_GRACE_S)
    return [node.node for node in overdue if node.node not in reported]


def describe_overdue_reports(cluster: Cluster) -> str:
    """Name the connected nodes whose report is overdue, or return "" if there are none."""
    silent = _find_overdue_reporters(cluster)
    return f"no current report from {format_nodes_of(cluster, silent)}" if silent else ""


def explain_undecided_links(cluster: Cluster) -> str:
    """Say why the state of some link is not known, or return "" if all of them work."""
    if overdue := describe_overdue_reports(cluster):
        return overdue
    if unrepaired := link_state.list_unrepaired(cluster):
        return ", and ".join(f"link {dead.link} was down at the last check" for dead in unrepaired)
    if cluster.missing or len({node.ring_id for node in cluster.nodes}) > 1:
        return "they can be checked only while all nodes are online and have contact"
    is_waiting = len(cluster.links) < len(cluster.nodes)
    if is_waiting or any(report.down for report in cluster.links):
        return "waiting for the nodes' next reports, which can take five minutes"
    return ""
