"""Describe an offline cluster, which has no connected node, and say what to do about it.

There is one text for each `OfflineState`. In the public API, an offline cluster is called `Absent`,
and `Absent.last` are the nodes that had the vote last. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Sized
from dataclasses import replace
from typing import NamedTuple

from thirdvote.api.shapes import Absent, Step
from thirdvote.core.model.event_details import DisconnectKind
from thirdvote.core.model.node_names import format_nodes_of, join_words
from thirdvote.core.portable.quoting import format_command
from thirdvote.explain.advice import manual, node_advice, pmxcfs_divergence
from thirdvote.explain.advice.steps import StepAction, Steps, with_manual
from thirdvote.explain.phrases.may_be_off import describe_overdue_nodes
from thirdvote.explain.phrases.rejections import format_reconnect_command
from thirdvote.explain.rules.cluster_state import (
    OfflineState,
    find_cause,
    find_overdue_nodes,
    is_single_node,
    may_be_running,
    was_running,
)

NO_NODES_TEXT = "no node is connected"
STOPPED_TEXT = "no node is connected, because the last one was shut down, or its daemon was stopped"
RECONNECTING_TEXT = "no node has connected again yet, because the arbitrator has just started"
REVOKED_TEXT = "the cluster is revoked, and has no third vote"
OUTAGE_PREFIX = "probably down: "

# For a cluster that seems to be shut down, in case only its daemons were stopped.
RESTART_DAEMONS_STEP = Step(
    title="if the nodes are already running, restart their daemons",
    text="also check their network connection to the arbitrator",
    host="each node",
    command=node_advice.RESTART_DAEMON_COMMAND,
    manual=manual.NOT_CONNECTED,
)

# Replacing one of two nodes leaves the other without a device until the cluster is reconnected.
RECONNECT_STEP = Step(
    title="if you are replacing a node, reconnect the cluster once the new one has joined",
    manual=manual.REPLACE_NODE,
)


class Description(NamedTuple):
    """The parts of the sentence about an offline cluster, and the advice."""

    headline: str
    steps: Steps = ()
    explanation: str = ""


def describe_offline_cluster(cluster: Absent, state: OfflineState) -> Description:
    """Return the sentence and the advice for an offline cluster."""
    description = _describe_state(cluster, state)
    steps = _protect_guests(cluster, state, description.steps)
    if state is not OfflineState.REVOKED:
        section = manual.MISSING_VOTE if state is OfflineState.REFUSED else manual.NOT_CONNECTED
        steps = with_manual(steps, section)
    return description._replace(steps=steps)


def _protect_guests(cluster: Absent, state: OfflineState, steps: Steps) -> Steps:
    """Let a danger to the guests of a Proxmox VE cluster take precedence over the usual steps."""
    takeover_steps = pmxcfs_divergence.advise_on_unfinished_takeover(cluster)
    if cluster.may_run_twice:
        return *takeover_steps, pmxcfs_divergence.GUEST_RUNS_TWICE_STEP

    if start_order := pmxcfs_divergence.advise_start_order(cluster):
        if state is OfflineState.NO_QUORUM:
            return _advise_on_node_check(cluster) + start_order
        if state is OfflineState.OFF:
            first, *others = start_order
            if not find_overdue_nodes(cluster):
                first = replace(first, title=f"when you need the cluster, {first.title}")
            return first, *others, RESTART_DAEMONS_STEP
    return takeover_steps + steps


def _describe_state(cluster: Absent, state: OfflineState) -> Description:
    match state:
        case OfflineState.REVOKED:
            return _describe_revoked_cluster(cluster)
        case OfflineState.REFUSED:
            return _describe_rejection(cluster)
        case OfflineState.AWAITED:
            return Description(RECONNECTING_TEXT)
        case OfflineState.MOVED:
            return _describe_lost_address(cluster)
        case OfflineState.RUNS:
            return _describe_running_cluster(cluster)
        case OfflineState.OFF:
            return _describe_stopped_cluster(cluster)
        case OfflineState.NO_QUORUM:
            return _describe_inquorate_cluster(cluster)
        case OfflineState.AWAY:
            start = Step(title="if the nodes are down, start them", manual=manual.NOT_CONNECTED)
            if cluster.is_proxmox:
                start = node_advice.with_return_rule(start, cluster)
            return Description(
                NO_NODES_TEXT,
                (start, *_advise_on_connection(cluster)),
                "The nodes may be down, or it may be only the network",
            )


def _describe_revoked_cluster(cluster: Absent) -> Description:
    reconnect = Step(
        title="to give it the vote again, reconnect the cluster",
        text="all its nodes must be up. Paste the command that you get on one of them",
        command=format_reconnect_command(cluster.name),
        action=StepAction.RECONNECT,
    )
    remove = Step(
        title="if it no longer needs this arbitrator, remove the cluster",
        text="its nodes keep trying to connect until you remove their quorum device. "
        "The arbitrator forgets their names and reports, and which of them may be off",
        command=format_command("thirdvote", "ca", "revoke", cluster.name, "--remove"),
        action=StepAction.REMOVE,
    )
    if cluster.needed_vote:
        effect = f"Without it, {format_nodes_of(cluster, cluster.last)} cannot have quorum"
    else:
        effect = "It keeps its quorum while enough of its nodes are up"
    return Description(REVOKED_TEXT, (reconnect, remove), effect)


def _describe_rejection(cluster: Absent) -> Description:
    rejection = cluster.refused
    assert rejection is not None
    check_node = Step(title=f"check the machine at {rejection.address}", manual=manual.MISSING_VOTE)
    return Description(
        "no node has the arbitrator's vote",
        node_advice.advise_on_rejection(rejection) or (check_node,),
        f"{rejection.address} is refused: {rejection.text}",
    )


def _describe_lost_address(cluster: Absent) -> Description:
    if cluster.own_addresses:
        current_address = f"The host now has {join_words(cluster.own_addresses, 'or')}"
        restore_address = Step(
            title=f"give the arbitrator's host the address {cluster.lost_address} again",
            text="you can usually do this in the router. If the address belongs to a VPN, "
            "reconnect the VPN",
        )
        move_nodes = Step(
            title="if this is not possible, move the nodes to the new address",
            manual=manual.ADDRESS_CHANGE,
        )
        steps: Steps = (restore_address, move_nodes)
    else:
        current_address = "It has no address in any network"
        # A host drops an address from DHCP when it loses its link, or when the router stays off.
        check_link = Step(
            title="check the network cable of the arbitrator's host, the switch and the router",
            text=f"the nodes reconnect as soon as the host has the address {cluster.lost_address} "
            "again",
        )
        steps = (check_link,)
    return Description(
        f"the nodes were connected to {cluster.lost_address}, which this host no longer has",
        steps,
        current_address,
    )


def _describe_running_cluster(cluster: Absent) -> Description:
    running = [node.node for node in cluster.unconnected if was_running(node)]
    return Description(
        f"no node is connected, but {format_nodes_of(cluster, running)} {was_or_were(running)} "
        "running when the last connection ended",
        _advise_on_connection(cluster),
        "So the cluster may be running without the arbitrator's vote",
    )


def _describe_stopped_cluster(cluster: Absent) -> Description:
    sentence = STOPPED_TEXT
    start = Step(title="start the cluster's nodes when you need them")
    if overdue := describe_overdue_nodes(cluster):
        sentence = f"{', '.join(overdue)}, and no node is connected"
        start = Step(title="start the cluster's nodes")
    if cluster.is_proxmox:
        start = node_advice.with_return_rule(start, cluster)
    if is_single_node(cluster):
        return Description(sentence, (RECONNECT_STEP, RESTART_DAEMONS_STEP, start))
    if not cluster.needed_vote:
        # No node was seen to leave, so perhaps only the daemons have stopped, as in an upgrade.
        return Description(sentence, (RESTART_DAEMONS_STEP, start))
    last = format_nodes_of(cluster, cluster.last)
    order = f"first start {last}, which {was_or_were(cluster.last)} shut down last"
    start = replace(start, caution=order)
    return Description(sentence, (start, RESTART_DAEMONS_STEP))


def _describe_inquorate_cluster(cluster: Absent) -> Description:
    last = format_nodes_of(cluster, cluster.last)
    other_nodes = set(cluster.nodes) - set(cluster.last)
    others = format_nodes_of(cluster, other_nodes, "or") if other_nodes else "another node"
    start_order = Step(title=f"start {last}"), node_advice.fallback_step(last, others)
    endings = {node.ending for node in cluster.unconnected if node.node in cluster.last}
    has_failed = bool(endings) and endings.isdisjoint({None, DisconnectKind.STOPPED})
    # This names no cause, because an alert's body gives the one from the history.
    sentence = f"{last} {'became unreachable' if has_failed else 'disconnected'}"
    if other_nodes:
        known = (node for node in cluster.unconnected if not node.unwitnessed)
        are_off = other_nodes <= {node.node for node in known if node.stopped_cleanly}
        sentence += f" while {format_nodes_of(cluster, other_nodes)} {was_or_were(other_nodes)} "
        sentence += "off" if are_off else "offline"
    return Description(sentence, _advise_on_node_check(cluster) + start_order)


def _advise_on_connection(cluster: Absent) -> Steps:
    """Return what to check if nodes are running but do not connect."""
    return _advise_on_running_node(cluster) or (node_advice.network_step("the nodes"),)


def _advise_on_running_node(cluster: Absent) -> Steps:
    """Return what to check on the first node that may still be running, if there is one."""
    for node in cluster.unconnected:
        if may_be_running(node):
            cause = find_cause(node, is_reachable=True)
            return node_advice.advise_on_running_node(cause, format_nodes_of(cluster, [node.node]))
    return ()


def _advise_on_node_check(cluster: Absent) -> Steps:
    """Return what to check on a node, if anything, before any node is started."""
    if steps := _advise_on_running_node(cluster):
        return steps
    for node in cluster.unconnected:
        if node.node in cluster.last and node.ending != DisconnectKind.STOPPED:
            cause = find_cause(node, is_reachable=False)
            node_name = format_nodes_of(cluster, [node.node])
            return node_advice.advise_on_unreachable_node(cause, node_name)
    return ()


def was_or_were(subjects: Sized) -> str:
    """Return the verb that agrees with the number of subjects."""
    return "was" if len(subjects) == 1 else "were"
