"""Collect the facts for a cluster's outlook from what was observed on one of its nodes."""

from __future__ import annotations

from dataclasses import replace

from thirdvote.core.portable.outlook import Facts
from thirdvote.core.portable.quorum_device import ARBITRATOR, Dependency
from thirdvote.doctor.observations import NodeFacts
from thirdvote.errors import UserError
from thirdvote.node_setup.conf import cluster as conf_cluster
from thirdvote.node_setup.conf.cluster import calculate_token_ms
from thirdvote.node_setup.conf.corosync_conf import ConfigDocument
from thirdvote.node_setup.execution.host import NODE_DAEMON_UNIT
from thirdvote.node_setup.failover.timeouts import HEURISTICS_MODE_KEY
from thirdvote.node_setup.nodes.running_cluster import PROXMOX_CONF_PATH, count_current_votes


def collect_facts(node: NodeFacts) -> Facts | None:
    """Return the facts for the outlook of a node's cluster, or None if its votes are unknown."""
    quorum = node.quorum
    document = node.document or ConfigDocument("")
    try:
        cluster = conf_cluster.build_cluster(document)
    except UserError:
        if quorum is None:
            return None
        # An unusable file must not hide what the running Corosync shows.
        return Facts(count_current_votes(quorum, document), wait_for_all=quorum.has_wait_for_all)
    # Any other dependency shows only in the network, which would take `status` too long to probe.
    address = cluster.device.host if cluster.device else None
    hosts = [entry.node_id for entry in cluster.nodes if address in entry.addresses]
    votes = replace(cluster.votes, loses_arbitrator=hosts)
    if quorum is not None and quorum.expected_votes > max(quorum.total_votes, votes.total):
        votes = replace(votes, expected=quorum.expected_votes)
    is_in_effect = quorum is not None and quorum.has_wait_for_all
    return Facts(
        votes,
        wait_for_all=is_in_effect or bool(document.number("quorum.wait_for_all")),
        token_ms=find_longest_token_ms(node, document),
        consensus_ms=document.number("totem.consensus"),
        needs_ha_warnings=node.conf_path == PROXMOX_CONF_PATH,
        has_timer=node.has_timer,
        dependencies=[Dependency(ARBITRATOR, node_id) for node_id in hosts],
        node_names={entry.node_id: entry.label for entry in cluster.nodes},
        uses_heuristics=document.value(HEURISTICS_MODE_KEY) in ("on", "sync"),
        uses_leases=any(unit.name == NODE_DAEMON_UNIT and unit.is_active for unit in node.units),
    )


def find_longest_token_ms(node: NodeFacts, document: ConfigDocument) -> int:
    """Return the running token timeout or the configured one, whichever is longer."""
    running = node.runtime_conf.get("runtime.config.totem.token", "")
    return max(calculate_token_ms(document), int(running) if running.isdigit() else 0)
