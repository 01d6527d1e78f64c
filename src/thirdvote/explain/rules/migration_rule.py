"""The wordings of one rule: with HA, migrate a VM only five minutes after a node has returned.

Until then, HA may be unable to fence that node. `thirdvote-take-over` is a shell script, so it has
its own copies of the rule.
"""

from __future__ import annotations

from math import inf

from thirdvote.core.model.cluster import Cluster, Node
from thirdvote.core.model.node_names import format_nodes_of

HA_WAIT_S = 300.0

# A node that reports its members this long after it has connected has seen them change.
_FIRST_MEMBERSHIP_S = 5.0

_RULE_TEXT = "migrate no VM until the nodes have been connected, with HA running, for five minutes"

# For a step that brings a node back.
BEFORE_RETURN_TEXT = f"with HA, {_RULE_TEXT} ('Migrating VMs' in the manual)"

# For the notification that a node is back, and for Status. `Cluster.migrate_not_before` follows.
AFTER_RETURN_TEXT = "With HA, migrate no VM before"

# For a notification while a node is still away, so that the end is not known.
UNTIMED_TEXT = f"With HA, {_RULE_TEXT}"

# For the title of a step that has further parts.
WAIT_TEXT = "wait five minutes with HA running"


def find_ha_wait_s(cluster: Cluster) -> float:
    """Return what remains of HA's five minutes in the ring that has quorum, or 0."""
    members = _list_ha_members(cluster)
    changes_s = [
        together_s
        for node in members
        if node.connected_for_s - (together_s := count_together_s(node)) > _FIRST_MEMBERSHIP_S
    ]
    met_s = min(changes_s, default=inf)
    ha_s = min((_count_ha_s(node, met_s) for node in members), default=inf)
    return max(0.0, HA_WAIT_S - ha_s)


def describe_stopped_ha(cluster: Cluster) -> str:
    """Say on which nodes HA stays stopped, so that the five minutes cannot begin, or return ""."""
    # A node that is booting reports before HA has started. `find_ha_wait_s` covers that time.
    nodes = [
        node.node
        for node in _list_ha_members(cluster)
        if node.is_ha_stopped and count_together_s(node) >= HA_WAIT_S
    ]
    return f"pve-ha-lrm is not running on {format_nodes_of(cluster, nodes)}" if nodes else ""


def warn_of_stopped_ha(cluster: Cluster) -> str:
    """Return the rule for as long as HA stays stopped on a node, or ""."""
    cause = describe_stopped_ha(cluster)
    return cause and f"{cause}. Migrate no VM until it has run for five minutes"


def _list_ha_members(cluster: Cluster) -> list[Node]:
    """Return the nodes between which HA could migrate a VM."""
    if not cluster.may_use_ha:
        return []
    # A node reports a new ring before its quorum, and the wait must not vanish in between.
    return [
        node
        for node in cluster.nodes
        if node.quorate is not False and len(node.membership_list) > 1
    ]


def count_together_s(node: Node) -> float:
    """Return for how long the arbitrator has seen a node in its ring."""
    # A quick restart of Corosync gives a new ring with the same members.
    return min(node.membership_for_s or 0.0, node.ring_for_s or inf)


def _count_ha_s(node: Node, met_s: float) -> float:
    """Return for how long a node has run HA in its ring, which we saw form `met_s` ago."""
    seen_s = count_together_s(node)
    if node.ha_for_s is None:
        return seen_s
    # The node dates its ring by a clock that may have been set since. Besides, an alert has named
    # the time by our own count, and a report must not end the wait before that.
    has_come_with_ring = met_s - seen_s < HA_WAIT_S
    return min(node.ha_for_s, seen_s if has_come_with_ring else met_s)
