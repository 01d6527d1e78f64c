"""Choose the steps for the worst problem of a connected cluster.

`cluster_health` finds the cluster's problems, and shows this advice as `Condition.steps`. The
advice for a cluster with no connected node is in `offline_texts`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from thirdvote.api.shapes import Cluster, ClusterProblem, LastResort, ProblemKind, Step
from thirdvote.core.model.node_names import (
    authoritative_names,
    format_node,
    format_nodes_of,
    names_by_id,
)
from thirdvote.core.model.reasons import HA_GUEST_REASONS, ReasonCode
from thirdvote.core.portable.bootstrap_command import TUNE_HINT
from thirdvote.core.portable.fault_tolerance import recommend_device
from thirdvote.core.portable.outlook import CANCEL_WAIT_FOR_ALL_COMMAND
from thirdvote.core.portable.quoting import format_command
from thirdvote.explain.advice import links, manual, node_advice, pmxcfs_divergence
from thirdvote.explain.advice.steps import StepAction, Steps, with_manual
from thirdvote.explain.phrases.may_be_off import describe_switch
from thirdvote.explain.plan.quorum import QuorumSetup
from thirdvote.explain.plan.risks import find_blocked_nodes, is_waiting_for_all
from thirdvote.explain.rules.cluster_state import (
    JOIN_GRACE_S,
    OutageCause,
    find_cause_in_cluster,
    find_confirmed_shutdowns,
    find_split_off_nodes,
    find_stopping_nodes,
    find_unexcused_nodes,
)
from thirdvote.types import Algorithm, NodeId

# For a cluster that has grown. The new node has no certificate, and does not need one.
REMOVE_DEVICE_STEP = Step(
    title="remove the quorum device",
    caution="do this only while all nodes are up",
    text="the cluster does not need an arbitrator. While this arbitrator is down, the cluster "
    "survives the loss of one node fewer than without an arbitrator",
    host="a node",
    command="thirdvote-cluster remove",
)
PASTE_REMOVAL_STEP = Step(
    title=REMOVE_DEVICE_STEP.title,
    caution=REMOVE_DEVICE_STEP.caution,
    text=f"{REMOVE_DEVICE_STEP.text}. Open enrolment, add ` remove` to the end of the printed "
    "command, and paste it on a node",
    command="thirdvote enroll open",
    action=StepAction.OPEN_ENROLMENT,
)

# For a device with so many votes that all nodes together have no quorum without it.
REDUCE_VOTES_STEPS = (
    Step(
        title="give the arbitrator only one vote",
        text="set quorum.device.votes: 1 in corosync.conf, and raise config_version",
    ),
    Step(title="reload the configuration", host="a node", command="corosync-cfgtool -R"),
)

REPAIR_LEDGER_STEP = Step(
    title="find out how to repair the arbitrator's ledger",
    command="thirdvote status",
    action=StepAction.SHOW_PROBLEMS,
)

REPAIR_SPLIT_STEP = replace(
    node_advice.REPAIR_NETWORK_STEP, caution="do not restart the nodes that have quorum"
)

SELF_RECOVERY_STEP = Step(title="wait until the cluster recovers by itself")

# For a node that was connected a moment ago, or has just started.
RETRY_STEP = Step(title="wait a few seconds, then check again", text="nodes connect by themselves")


def advise(
    cluster: Cluster,
    setup: QuorumSetup,
    problems: Sequence[ClusterProblem],
    *,
    is_failing_over: bool,
) -> Steps:
    """Return the steps for the most important thing to do about a cluster, if any.

    `problems` has the worst one first.
    """
    worst = problems[0].kind if problems else None
    if next_step := pmxcfs_divergence.advise_next_step(
        cluster, is_split=worst is ProblemKind.SPLIT
    ):
        return next_step
    if is_failing_over or cluster.unsure:
        # The outcome is known within seconds, and any steps would change while someone reads them.
        return ()
    if worst is ProblemKind.SPLIT and (steps := _advise_on_proxmox_split(cluster, problems)):
        return *pmxcfs_divergence.advise_on_newer_disks(cluster), *steps
    if cluster.waiting_until is not None:
        # Quorum returns by itself, but a split stays, and may get no second notification.
        is_split = any(problem.kind is ProblemKind.SPLIT for problem in problems)
        return (node_advice.CHECK_NETWORK_STEP if is_split else SELF_RECOVERY_STEP,)

    needs_vote = worst in (ProblemKind.QUORUM, ProblemKind.VOTE)
    if needs_vote and any(node.why == ReasonCode.LEDGER_FAILS for node in cluster.nodes):
        return (REPAIR_LEDGER_STEP,)
    is_device_unneeded = (
        setup.algorithm is Algorithm.FFSPLIT and recommend_device(setup.vote_count.nodes) is None
    )
    if worst is ProblemKind.DEVICE and is_device_unneeded:
        return _advise_on_removal(cluster)
    if worst is ProblemKind.QUORUM and not has_releasable_holder(cluster):
        return with_manual(_advise_without_quorum(cluster, setup, problems), manual.NO_QUORUM)
    if worst is ProblemKind.LOST and (steps := _advise_on_proxmox_failover(cluster, problems)):
        return steps

    if problems:
        return *_offer_switch(cluster, problems), *_advise_on_problem(problems[0], cluster)
    return _advise_on_warnings(cluster)


def _offer_switch(cluster: Cluster, problems: Sequence[ClusterProblem]) -> Steps:
    """Return the step that allows the first lost node to be off, if nothing has failed."""
    lost = _find_lost_nodes(problems)
    are_shutdowns = len(lost) == len(problems) and _find_voluntary_absences(cluster).issuperset(
        lost
    )
    if not are_shutdowns or problems[0].planned:
        return ()
    node = format_nodes_of(cluster, lost[:1])
    # The command accepts no name from DNS.
    argument = authoritative_names(cluster.names).get(lost[0], lost[0])
    step = Step(
        title=f"if you shut down {node} on purpose, allow it to be off",
        text=describe_switch(node),
        command=format_command("thirdvote", "may-be-off", cluster.name, argument),
        action=StepAction.MAY_BE_OFF,
    )
    return (step,)


def _find_voluntary_absences(cluster: Cluster) -> set[int]:
    """Return the nodes that the owner has shut down, and probably does not want back yet.

    A node that no other saw leaving was alone. It may have been waiting for quorum, and is then off
    only because we have advised that.
    """
    return find_confirmed_shutdowns(cluster) - find_unexcused_nodes(cluster)


def _advise_on_warnings(cluster: Cluster) -> Steps:
    if cluster.refused:
        return node_advice.advise_on_rejection(cluster.refused[0])
    if links.find_dead_links(cluster):
        return (links.REPAIR_LINK_STEP,)
    if cluster.dependencies:
        return (
            Step(title="make the arbitrator independent", text=cluster.dependencies[0].remedy),
            Step(title="repeat the check", text=TUNE_HINT),
        )
    return ()


def advise_early_release(cluster: Cluster) -> Steps:
    """Return the optional steps that shorten a wait which would end by itself, if there are any."""
    if cluster.waiting_until is None or not has_releasable_holder(cluster):
        return ()
    waits_for_guests = any(holder.why in HA_GUEST_REASONS for holder in cluster.holders)
    if waits_for_guests or pmxcfs_divergence.has_take_over_command(cluster):
        return ()
    return _advise_release(cluster, "only if you cannot wait")


def _advise_release(cluster: Cluster, case: str) -> Steps:
    """Return the steps that release lost nodes which may still have quorum."""
    lost = _format_lost_holders(cluster)
    last_resort = LastResort(
        case=case,
        warning=pmxcfs_divergence.RELEASE_WARNING,
        loss="if a released node is still running, both sides may write to shared storage, and "
        "data is lost",
    )
    return (
        Step(title=f"disconnect {lost} from power", last_resort=last_resort),
        Step(
            title=f"release {lost}",
            command=format_command("thirdvote", "release", cluster.name),
            action=StepAction.RELEASE,
            last_resort=last_resort,
        ),
    )


def has_releasable_holder(cluster: Cluster) -> bool:
    """Return whether the vote waits for a lost node, which an administrator can declare off."""
    return any(not holder.connected for holder in cluster.holders)


def _advise_without_quorum(
    cluster: Cluster, setup: QuorumSetup, problems: Sequence[ClusterProblem]
) -> Steps:
    """Return the advice for an inquorate cluster whose vote is not waiting for a lost node."""
    if is_waiting_for_all(cluster):
        return _advise_on_wait_for_all(cluster, setup)
    lost = _find_lost_nodes(problems)
    if not lost:
        # The first problem is the missing quorum itself, so look for its cause in the next one.
        if len(problems) > 1:
            return _advise_on_problem(problems[1], cluster)
        return node_advice.advise_on_missing_vote(cluster.name)

    survivors = setup.all_nodes.difference(lost)
    if setup.vote_count.can_survive(survivors):
        may_wait = cluster.times is None and find_blocked_nodes(cluster)
        reason = "if the votes suffice but quorum does not return, check for `wait_for_all`"
        return (_start_step(format_nodes_of(cluster, lost), reason if may_wait else ""),)
    # If starting a single node would restore quorum, offer the choice.
    sufficient = [node for node in lost if setup.vote_count.can_survive(survivors | {node})]
    nodes = format_nodes_of(cluster, sufficient or lost, "or" if sufficient else "and")
    reason = "the remaining nodes have too few votes, even with the arbitrator's vote"
    return (_start_step(nodes, reason),)


def _advise_on_wait_for_all(cluster: Cluster, setup: QuorumSetup) -> Steps:
    blocked = find_blocked_nodes(cluster)
    missing = format_nodes_of(cluster, setup.all_nodes.difference(blocked))
    last_resort = LastResort(
        case=f"only if {missing} cannot start",
        warning=f"{missing} must stay off until the network works",
        loss="if both sides run, they may write to shared storage, and data is lost",
    )
    return (
        _start_step(missing, "with `wait_for_all`, Corosync waits until all nodes are back"),
        Step(title=f"disconnect {missing} from power", last_resort=last_resort),
        Step(
            title="cancel the wait",
            host=format_nodes_of(cluster, blocked[:1]),
            command=CANCEL_WAIT_FOR_ALL_COMMAND,
            last_resort=last_resort,
        ),
    )


def _start_step(nodes: str, reason: str = "") -> Step:
    return Step(title=f"start {nodes}, or repair the network there", text=reason)


def _advise_on_removal(cluster: Cluster) -> Steps:
    has_command = pmxcfs_divergence.has_cluster_command(cluster)
    return (REMOVE_DEVICE_STEP if has_command else PASTE_REMOVAL_STEP,)


def advise_on_device_votes(cluster: Cluster, setup: QuorumSetup) -> Steps:
    """Return the advice for a healthy cluster that would lose quorum without the arbitrator."""
    if setup.vote_count.expects_too_many and (obstacle := setup.outlook.obstacle):
        return (Step(title="lower `expected_votes`", text=obstacle.remedy),)
    if recommend_device(setup.vote_count.nodes) is None:
        return _advise_on_removal(cluster)
    return REDUCE_VOTES_STEPS


def _advise_on_proxmox_split(cluster: Cluster, problems: Sequence[ClusterProblem]) -> Steps:
    voting = [node.node for node in cluster.nodes if node.has_vote]
    others = {node.node for node in cluster.nodes if not node.has_vote}
    if not voting or not others or not cluster.is_proxmox:
        return ()
    cut_off = others.union(_find_lost_nodes(problems))
    if not cluster.needs_ha_warnings:
        nodes = format_nodes_of(cluster, cut_off)
        return (node_advice.with_data_warning(REPAIR_SPLIT_STEP, cluster, nodes),)
    return node_advice.advise_on_proxmox_split(
        cluster,
        quorate=format_nodes_of(cluster, voting),
        cut_off=format_nodes_of(cluster, cut_off),
        survivor=format_nodes_of(cluster, [min(voting)]),
        is_plural=len(cut_off) > 1,
    )


def _advise_on_proxmox_failover(cluster: Cluster, problems: Sequence[ClusterProblem]) -> Steps:
    """Return the steps for all failed nodes together."""
    lost = _find_lost_nodes(problems)
    causes = {node: find_cause_in_cluster(cluster, node, is_reachable=False) for node in lost}
    failed = [node for node in lost if causes[node] is not OutageCause.SHUT_DOWN]
    if not failed or not cluster.is_proxmox:
        return ()
    return node_advice.advise_on_failover(
        cluster,
        cause=causes[failed[0]] if len(failed) == 1 else OutageCause.LOST,
        failed=format_nodes_of(cluster, failed),
        survivor=pmxcfs_divergence.format_surviving_node(cluster, lost),
    )


def _advise_on_problem(problem: ClusterProblem, cluster: Cluster) -> Steps:
    if problem.kind is ProblemKind.QUORUM:
        lost = _format_lost_holders(cluster)
        steps = (_start_step(lost), *_advise_release(cluster, f"only if {lost} cannot start"))
        return with_manual(steps, manual.NO_QUORUM)
    if problem.kind is ProblemKind.SPLIT:
        return (REPAIR_SPLIT_STEP,)
    node_id = problem.node
    if node_id is None:
        return node_advice.advise_on_missing_vote(cluster.name)

    node_name = format_node(node_id, names_by_id(cluster.names))
    if problem.kind is ProblemKind.DEVICE:
        return _advise_on_unconnected_node(cluster, node_id, node_name)

    cause = find_cause_in_cluster(cluster, node_id, is_reachable=False)
    if cause is OutageCause.SHUT_DOWN:
        return _advise_on_stopped_node(cluster, node_id, node_name)
    return with_manual(node_advice.advise_on_unreachable_node(cause, node_name), manual.FAILED_NODE)


def _advise_on_stopped_node(cluster: Cluster, node_id: int, node_name: str) -> Steps:
    if not cluster.is_proxmox:
        start, *checks = node_advice.advise_on_unreachable_node(OutageCause.SHUT_DOWN, node_name)
    else:
        survivor = pmxcfs_divergence.format_surviving_node(cluster, [node_id])
        start, *checks = node_advice.advise_on_stopped_proxmox_node(cluster, node_name, survivor)
    if node_id in find_split_off_nodes(cluster):
        title = f"repair the network between the nodes, and start {node_name} or its daemon"
        start = replace(start, title=title)
    elif node_id not in _find_voluntary_absences(cluster):
        start = replace(start, title=f"start {node_name}")
    return with_manual((start, *checks), manual.BRING_BACK)


def _advise_on_unconnected_node(cluster: Cluster, node_id: int, node_name: str) -> Steps:
    """Return the steps for a node that other nodes reach, but that is not connected."""
    about_to_connect = {
        node.node for node in cluster.unconnected if node.reached and node.reached_s < JOIN_GRACE_S
    }
    if node_id in about_to_connect:
        return (RETRY_STEP,)

    if node_id in find_stopping_nodes(cluster):
        start_daemon = Step(
            title=f"unless {node_name} is shutting down, start its daemon",
            host=node_name,
            command="systemctl start corosync-qdevice",
            manual=manual.MISSING_VOTE,
        )
        # A daemon's exit does not rule out a dead LAN, because the node may have rebooted unseen.
        caution = node_advice.DEAD_LAN_TEXT if cluster.needs_ha_warnings else ""
        return (replace(start_daemon, caution=caution),)

    cause = find_cause_in_cluster(cluster, node_id, is_reachable=True)
    steps = node_advice.advise_on_running_node(cause, node_name)
    return node_advice.with_dead_lan_caution(steps) if cluster.needs_ha_warnings else steps


def _find_lost_nodes(problems: Sequence[ClusterProblem]) -> list[NodeId]:
    return [
        NodeId(problem.node)
        for problem in problems
        if problem.kind is ProblemKind.LOST and problem.node is not None
    ]


def _format_lost_holders(cluster: Cluster) -> str:
    lost = [holder.node for holder in cluster.holders if not holder.connected]
    return format_nodes_of(cluster, lost)
