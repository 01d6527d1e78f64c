"""Describe an offline cluster, which has no connected node, and say what to do about it.

There is one text for each `OfflineState`. In the public API, an offline cluster is called `Absent`,
and `Absent.last` are the nodes that had the vote last. This module does no I/O.

A hint is assembled from several parts. For example, if pve1 ran alone with the vote and then went
silent, and the cluster has no HA guests, the hint for NO_QUORUM is:

    check whether pve1 has power, then check its network. If pve1 is running, run `systemctl status
    corosync` there. Otherwise, start pve1. If this is not possible, start pve2. `thirdvote clusters
    NAME` on the arbitrator then shows the next step
"""

from __future__ import annotations

from collections.abc import Iterable, Sized
from dataclasses import replace

from thirdvote.api.shapes import Absent
from thirdvote.common.explain import ProblemText, pmxcfs_divergence
from thirdvote.common.explain.causes import CHECK_NETWORK_HINT, NO_VOTE_HINT, advise_on_causes
from thirdvote.common.explain.cluster_state import (
    OfflineState,
    may_be_running,
    rank_node_causes,
    was_running,
)
from thirdvote.common.explain.plan import plans
from thirdvote.core.model.event_details import DisconnectKind
from thirdvote.core.model.node_names import format_node, join_words, names_by_id
from thirdvote.core.portable.grammar import is_or_are
from thirdvote.core.portable.quoting import format_command
from thirdvote.types import NodeId

NO_NODES_TEXT = (
    "no node is connected. The arbitrator cannot tell whether the nodes are down or only "
    "disconnected"
)
STOPPED_TEXT = "no node is connected, because the last one was shut down, or its daemon was stopped"
RECONNECTING_TEXT = "no node has connected again yet, because the arbitrator has just started"

NEXT_STEP_HINT = "`thirdvote clusters {cluster}` on the arbitrator then shows the next step"
IF_RUNNING_HINT = (
    "If the nodes are already running, check their network connection to the arbitrator, and run "
    "`systemctl restart corosync-qdevice` on each node"
)
FORGET_CLUSTER_HINT = (
    "If the cluster has moved to another arbitrator, or no longer needs an arbitrator, run "
    "`thirdvote ca revoke {cluster}` on this arbitrator"
)

# For a cluster that may be off, unreachable or gone. `{check}` is what to check if it is running.
UNKNOWN_CAUSE_HINT = (
    "if the nodes are down, start them. Otherwise, {check}. If the arbitrator has a new "
    "address and the old one is configured, correct `enroll-address` in the settings. To move the "
    "nodes to a new address, run `thirdvote enroll open --cluster {cluster} --replace` on the "
    "arbitrator. For other causes, see the manual's Troubleshooting page. Only if the "
    "cluster was renamed or no longer exists, run `thirdvote ca revoke {cluster}` on the "
    "arbitrator, to revoke its certificates"
)

# For nodes that still use the old address of the arbitrator's host.
ADDRESS_CHANGED_HINT = (
    "give the arbitrator's host the address {address} again, for example in the settings of the "
    "router. If the address belongs to a VPN, reconnect the VPN. If this is not possible, run "
    "`thirdvote enroll open --cluster {cluster} --replace` on the arbitrator, and paste the "
    "command on a node"
)

# A host drops an address from DHCP when it loses its link, or when the router stays off.
NO_ADDRESS_HINT = (
    "check the network cable of the arbitrator's host, the switch and the router. "
    "The nodes reconnect as soon as the host has the address {address} again"
)


def describe_offline_cluster(cluster: Absent, state: OfflineState) -> ProblemText:
    """Return the sentence and the advice for an offline cluster.

    A danger to the guests of a Proxmox VE cluster takes precedence over the usual advice.
    """
    text = _describe_state(cluster, state)
    if cluster.may_run_twice:
        return replace(text, hint=pmxcfs_divergence.GUEST_RUNS_TWICE_HINT)

    if start_order := pmxcfs_divergence.advise_start_order(cluster):
        if state is OfflineState.NO_QUORUM:
            return replace(text, hint=_prepend_node_check(cluster, start_order))
        if state is OfflineState.OFF:
            advice = f"start the cluster's nodes when you need them, but {start_order}"
            return replace(text, hint=_append_other_causes(cluster, advice))

    if warning := pmxcfs_divergence.advise_while_unreachable(cluster):
        return replace(text, hint=f"{warning}. Also, {text.hint}" if text.hint else warning)
    return text


def _describe_state(cluster: Absent, state: OfflineState) -> ProblemText:
    match state:
        case OfflineState.REFUSED:
            return _describe_rejection(cluster)
        case OfflineState.AWAITED:
            return ProblemText(RECONNECTING_TEXT)
        case OfflineState.MOVED:
            return _describe_lost_address(cluster)
        case OfflineState.RUNS:
            return _describe_running_cluster(cluster)
        case OfflineState.OFF:
            return _describe_stopped_cluster(cluster)
        case OfflineState.NO_QUORUM:
            return _describe_inquorate_cluster(cluster)
        case OfflineState.AWAY:
            hint = UNKNOWN_CAUSE_HINT.format(
                check=_advise_on_connection(cluster), cluster=format_command(cluster.name)
            )
            return ProblemText(NO_NODES_TEXT, hint)


def _describe_rejection(cluster: Absent) -> ProblemText:
    rejection = cluster.refused
    assert rejection is not None
    return ProblemText(
        f"no node has the arbitrator's vote. {rejection.address} is refused: {rejection.text}",
        rejection.remedy or NO_VOTE_HINT.format(cluster=format_command(cluster.name)),
    )


def _describe_lost_address(cluster: Absent) -> ProblemText:
    if cluster.own_addresses:
        current_address = f"Its address is {join_words(cluster.own_addresses, 'or')}"
        hint = ADDRESS_CHANGED_HINT
    else:
        current_address = "It has no address in any network"
        hint = NO_ADDRESS_HINT
    return ProblemText(
        f"the nodes were connected to {cluster.lost_address}, which this host no longer has. "
        f"{current_address}",
        hint.format(address=cluster.lost_address, cluster=format_command(cluster.name)),
    )


def _describe_running_cluster(cluster: Absent) -> ProblemText:
    running = [node.node for node in cluster.unconnected if was_running(node)]
    forget_hint = FORGET_CLUSTER_HINT.format(cluster=format_command(cluster.name))
    return ProblemText(
        f"no node is connected, but {_format_nodes(cluster, running)} {was_or_were(running)} "
        "running when the last connection ended. So the cluster may be running without the "
        "arbitrator's vote",
        f"{_advise_on_connection(cluster)}. {forget_hint}",
    )


def _describe_stopped_cluster(cluster: Absent) -> ProblemText:
    advice = "start the cluster's nodes when you need them"
    if cluster.needed_vote:
        last = _format_nodes(cluster, cluster.last)
        advice += f". First start {last}, which {was_or_were(cluster.last)} shut down last"
    return ProblemText(STOPPED_TEXT, _append_other_causes(cluster, advice))


def _describe_inquorate_cluster(cluster: Absent) -> ProblemText:
    last = _format_nodes(cluster, cluster.last)
    other_nodes = set(cluster.nodes) - set(cluster.last)
    others = _format_nodes(cluster, other_nodes, "or") if other_nodes else "another node"
    next_step = NEXT_STEP_HINT.format(cluster=format_command(cluster.name))
    advice = f"start {last}. If this is not possible, start {others}. {next_step}"
    return ProblemText(
        f"the cluster has no quorum, because {last} {is_or_are(cluster.last)} offline, and no "
        "other node was running",
        _prepend_node_check(cluster, advice),
    )


def _prepend_node_check(cluster: Absent, advice: str) -> str:
    """Put what to check on a node, if anything, before the advice to start nodes."""
    check = _advise_on_running_node(cluster) or _advise_on_last_node(cluster)
    return f"{check}. Otherwise, {advice}" if check else advice


def _append_other_causes(cluster: Absent, advice: str) -> str:
    """Extend the advice for a stopped cluster, in case only its daemons were stopped."""
    forget_hint = FORGET_CLUSTER_HINT.format(cluster=format_command(cluster.name))
    return f"{advice}. {IF_RUNNING_HINT}. {forget_hint}"


def _advise_on_connection(cluster: Absent) -> str:
    """Return what to check if nodes are running but do not connect."""
    return _advise_on_running_node(cluster) or CHECK_NETWORK_HINT.format(node="the nodes")


def _advise_on_running_node(cluster: Absent) -> str:
    """Return what to check on the first node that may still be running, or ""."""
    for node in cluster.unconnected:
        if may_be_running(node):
            node_name = format_node(node.node, names_by_id(cluster.names))
            return advise_on_causes(rank_node_causes(node, is_reachable=True), node_name)
    return ""


def _advise_on_last_node(cluster: Absent) -> str:
    """Return what to check on a node that had the vote last and was not stopped cleanly, or ""."""
    for node in cluster.unconnected:
        if node.node in cluster.last and node.ending != DisconnectKind.STOPPED:
            node_name = format_node(node.node, names_by_id(cluster.names))
            return advise_on_causes(rank_node_causes(node, is_reachable=False), node_name)
    return ""


def _format_nodes(cluster: Absent, node_ids: Iterable[int], conjunction: str = "and") -> str:
    nodes = [NodeId(node_id) for node_id in node_ids]
    return plans.format_nodes(nodes, names_by_id(cluster.names), conjunction)


def was_or_were(subjects: Sized) -> str:
    """Return the verb that agrees with the number of subjects."""
    return "was" if len(subjects) == 1 else "were"
