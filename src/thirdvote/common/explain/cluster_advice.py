"""Choose the one thing that an administrator should do about a connected cluster.

`cluster_health` finds the cluster's problems, and shows this advice as `Condition.to_do`. The
advice for a cluster with no connected node is in `offline_texts`.
"""

from __future__ import annotations

from collections.abc import Sequence

from thirdvote.api.shapes import Cluster, ClusterProblem, ProblemKind
from thirdvote.common.explain import pmxcfs_divergence
from thirdvote.common.explain.causes import (
    FROZEN_GUESTS_HINT,
    NO_VOTE_HINT,
    REPLICATION_HINT,
    advise_on_causes,
)
from thirdvote.common.explain.cluster_state import (
    JOIN_GRACE_S,
    OutageCause,
    find_stopping_nodes,
    rank_causes_in_cluster,
)
from thirdvote.common.explain.plan import plans
from thirdvote.common.explain.plan.quorum import QuorumSetup
from thirdvote.core.model.node_names import format_node, names_by_id
from thirdvote.core.model.reasons import REPAIR_LEDGER_HINT, ReasonCode
from thirdvote.core.portable.bootstrap_command import TUNE_HINT
from thirdvote.core.portable.fault_tolerance import recommend_device
from thirdvote.core.portable.quoting import format_command
from thirdvote.types import Algorithm, NodeId

# The default advice for the problems of a connected cluster that do not concern a single node.
HINTS_BY_PROBLEM = {
    ProblemKind.QUORUM: (
        "start the nodes that are down. If a node does not start, and you are certain that it is "
        "powered off, run `thirdvote release {cluster}` on the arbitrator"
    ),
    ProblemKind.SPLIT: (
        "repair the network between the nodes. Do not restart the nodes that have quorum"
    ),
    ProblemKind.VOTE: NO_VOTE_HINT,
}

START_NODES_HINT = "start {nodes}, or repair the network there"

# For a cluster that has grown. The new node has no certificate, and does not need one.
ARBITRATOR_UNNEEDED_HINT = (
    "the cluster does not need an arbitrator. While this arbitrator is down, the cluster survives "
    "the loss of one node fewer than without an arbitrator. Run `thirdvote enroll open` on the "
    "arbitrator, add ` remove` to the end of the printed command, and paste it on a node"
)

# For a device with so many votes that all nodes together have no quorum without it.
REDUCE_VOTES_HINT = (
    "set quorum.device.votes: 1 in corosync.conf, raise config_version, and run `corosync-cfgtool "
    "-R` on a node"
)

SELF_RECOVERY_HINT = "nothing. The cluster recovers by itself"

# For a node that was connected a moment ago, or has just started.
RETRY_HINT = "wait a few seconds, then check again. Nodes connect by themselves"

SHUTDOWN_HINT = (
    "nothing if {node} is shutting down. Otherwise, run `systemctl start corosync-qdevice` on "
    "{node}"
)


def advise(cluster: Cluster, setup: QuorumSetup, problems: Sequence[ClusterProblem]) -> str:
    """Return the most important thing to do about a cluster, or "".

    `problems` has the worst one first.
    """
    worst = problems[0].kind if problems else None
    if next_step := pmxcfs_divergence.advise_next_step(
        cluster, is_split=worst is ProblemKind.SPLIT
    ):
        return next_step
    if cluster.waiting_until is not None:
        return SELF_RECOVERY_HINT

    needs_vote = worst in (ProblemKind.QUORUM, ProblemKind.VOTE)
    if needs_vote and any(node.why == ReasonCode.LEDGER_FAILS for node in cluster.nodes):
        return REPAIR_LEDGER_HINT
    is_device_unneeded = (
        setup.algorithm is Algorithm.FFSPLIT and recommend_device(setup.vote_count.nodes) is None
    )
    if worst is ProblemKind.DEVICE and is_device_unneeded:
        return ARBITRATOR_UNNEEDED_HINT
    if worst is ProblemKind.QUORUM and not has_releasable_holder(cluster):
        return _advise_without_quorum(cluster, setup, problems)

    if problems:
        return _advise_on_problem(problems[0], cluster)
    if cluster.refused:
        return cluster.refused[0].remedy
    if cluster.dependencies:
        return f"{cluster.dependencies[0].remedy}. Then {TUNE_HINT}"
    return ""


def has_releasable_holder(cluster: Cluster) -> bool:
    """Return whether the vote waits for a lost node, which an administrator can declare off."""
    return any(not holder.connected for holder in cluster.holders)


def _advise_without_quorum(
    cluster: Cluster, setup: QuorumSetup, problems: Sequence[ClusterProblem]
) -> str:
    """Return the advice for an inquorate cluster whose vote is not waiting for a lost node."""
    lost = [
        NodeId(problem.node)
        for problem in problems
        if problem.kind is ProblemKind.LOST and problem.node is not None
    ]
    if not lost:
        # The first problem is the missing quorum itself, so look for its cause in the next one.
        if len(problems) > 1:
            return _advise_on_problem(problems[1], cluster)
        return NO_VOTE_HINT.format(cluster=format_command(cluster.name))

    names = names_by_id(cluster.names)
    survivors = setup.all_nodes.difference(lost)
    if setup.vote_count.can_survive(survivors):
        return START_NODES_HINT.format(nodes=plans.format_nodes(lost, names))
    # If starting a single node would restore quorum, offer the choice.
    sufficient = [node for node in lost if setup.vote_count.can_survive(survivors | {node})]
    nodes = (
        plans.format_nodes(sufficient, names, "or")
        if sufficient
        else plans.format_nodes(lost, names)
    )
    return (
        f"{START_NODES_HINT.format(nodes=nodes)}. The remaining nodes have too few votes, even "
        "with the arbitrator's vote"
    )


def advise_on_device_votes(setup: QuorumSetup) -> str:
    """Return the advice for a healthy cluster that would lose quorum without the arbitrator."""
    if recommend_device(setup.vote_count.nodes) is None:
        return ARBITRATOR_UNNEEDED_HINT
    return REDUCE_VOTES_HINT


def _advise_on_problem(problem: ClusterProblem, cluster: Cluster) -> str:
    node_id = problem.node
    if node_id is None:
        return HINTS_BY_PROBLEM[problem.kind].format(cluster=format_command(cluster.name))

    node_name = format_node(node_id, names_by_id(cluster.names))
    is_reachable = problem.kind is ProblemKind.DEVICE
    if is_reachable:
        about_to_connect = {
            node.node
            for node in cluster.unconnected
            if node.reached and node.reached_s < JOIN_GRACE_S
        }
        if node_id in about_to_connect:
            return RETRY_HINT
        if node_id in find_stopping_nodes(cluster):
            return SHUTDOWN_HINT.format(node=node_name)

    causes = rank_causes_in_cluster(cluster, node_id, is_reachable=is_reachable)
    advice = advise_on_causes(causes, node_name)
    if is_reachable or cluster.ha_guests == "none":
        return advice
    if causes[0] is OutageCause.SHUT_DOWN:
        return f"{advice}. {FROZEN_GUESTS_HINT.format(node=node_name)}"
    # The warning comes first, because a shortened notification keeps only the first sentences.
    return f"{REPLICATION_HINT.format(node=node_name)}. After that, {advice}"
