"""Assess a cluster: whether it is healthy, which nodes have quorum, what is wrong and what to do.

The result is a `Condition`. The dashboard, notifications, metrics, Home Assistant and the terminal
all show it, and none of them assesses a cluster itself. This module does no I/O.

A node is *lost* if it is in no partition that a connected node reports, unless it has just
connected and has not reported its membership yet. A node that is in such a partition, but is not
connected to the arbitrator, only has a *device* problem. Either problem is *planned* if the node
may be off and was shut down cleanly, outside a split and within its limit. The health can then be
good although a node is missing.

`assess_cluster` works in four steps:

1. `model_cluster` turns the nodes' reports into partitions and votes, as the planner uses them.
2. `_summarize` rates the health and writes the headline and any further sentences. Lesser warnings
   are appended to them.
3. `_find_problems` lists what is wrong, the worst first, and `cluster_advice` picks what to do.
4. `_complete` joins the sentences, and puts any danger to Proxmox VE guests at their start.

`Cluster.nodes` has only the connected nodes. The IDs of the others are in `missing`, and the
evidence about them is in `unconnected`. Of the missing nodes, the `stopped` ones were stopped
cleanly, and the `unsure` ones may be off although other nodes still list them as members. The
`holders` are the nodes that the vote is waiting for before it can move.

Some names come from the public API: `Health.GOOD`, `ODD` and `BAD` mean healthy, warning and
critical, `to_do` is the advice, and `Absent` is an *offline* cluster, which has no connected node.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace

from thirdvote.api.shapes import (
    Absent,
    Cluster,
    ClusterProblem,
    ClusterView,
    Condition,
    Hazard,
    Health,
    Node,
    OkToStop,
    Partition,
    ProblemKind,
)
from thirdvote.core.model.node_names import format_node, format_nodes_of, names_by_id
from thirdvote.core.model.reasons import ReasonCode
from thirdvote.core.portable.grammar import has_or_have, is_or_are
from thirdvote.errors import UserError
from thirdvote.explain.advice import cluster_advice, pmxcfs_divergence
from thirdvote.explain.advice.links import summarize_dead_links
from thirdvote.explain.advice.offline_texts import (
    OUTAGE_PREFIX,
    describe_offline_cluster,
    was_or_were,
)
from thirdvote.explain.advice.steps import capitalize, format_paragraph
from thirdvote.explain.phrases.may_be_off import describe_overdue_nodes
from thirdvote.explain.phrases.rejections import summarize_rejected_nodes
from thirdvote.explain.plan.failures import (
    count_tolerated_failures,
    find_indispensable_nodes,
    needs_arbitrator,
)
from thirdvote.explain.plan.quorum import (
    ClusterState,
    PlannedPartition,
    QuorumSetup,
    count_votes,
    is_quorate,
    model_cluster,
    quorate_partitions,
    validate_setup,
)
from thirdvote.explain.plan.risks import assess_outlook, is_waiting_for_all
from thirdvote.explain.rules.cluster_state import (
    JOIN_GRACE_S,
    OfflineState,
    classify_offline_cluster,
    find_confirmed_shutdowns,
    find_overdue_nodes,
    find_planned_absences,
    find_shut_down_nodes,
    find_stopping_nodes,
    find_unexcused_nodes,
)
from thirdvote.types import NodeId

# For larger clusters, it takes too long to compute how many nodes may fail.
MAX_NODES_FOR_TOLERANCE = 8

# A node that has been online this long without connecting to us may be using another arbitrator
# with the same address and certificates.
OTHER_ARBITRATOR_SUSPICION_S = 180.0

TEST_ALGORITHM = "test"
TEST_ALGORITHM_TEXT = "the algorithm test gives the vote to every partition"

UNTRUSTED_LEDGER_TEXT = (
    "The arbitrator's ledger was lost or is outdated, so it cannot tell which node had quorum last"
)

DECIDING_TEXT = "the arbitrator is choosing a side"

SPLIT_BRAIN_RISK_TEXT = (
    "If another arbitrator answers at the same address, both sides can get quorum after a split"
)


def assess_cluster(cluster: Cluster) -> Condition:
    """Assess a cluster that has at least one connected node."""
    return _complete(_assess_quorum(cluster), cluster)


def _complete(base: Condition, cluster: Cluster | Absent, prefix: str = "") -> Condition:
    """Derive `to_do` and `sentence`, which leads with any danger to the cluster's guests."""
    sentence = ". ".join(filter(None, [prefix + base.headline, base.explanation]))
    hazard = pmxcfs_divergence.find_hazard(cluster)
    warning = pmxcfs_divergence.describe_warnings(cluster)
    health = Health.ODD if warning and base.health is Health.GOOD else base.health
    return replace(
        base,
        health=Health.BAD if hazard is Hazard.GUEST_RUNS_TWICE else health,
        sentence=f"{warning}: {sentence}" if warning else sentence,
        to_do=format_paragraph(base.steps),
        hazard=hazard,
        warning=warning,
        stale_nodes=tuple(pmxcfs_divergence.find_nodes_to_keep_away(cluster)),
    )


def _assess_quorum(cluster: Cluster) -> Condition:
    if cluster.algorithm == TEST_ALGORITHM:
        return _unknown_condition(TEST_ALGORITHM_TEXT, "Do not use it in production")
    try:
        setup, state = model_cluster(cluster)
    except UserError as error:
        advice = pmxcfs_divergence.advise_next_step(cluster, is_split=False)
        return replace(_unknown_condition(str(error)), steps=advice)

    quorate = _find_quorate_partitions(cluster, setup, state)
    # Quorate partitions come first, then larger ones.
    partitions = sorted(
        state.partitions,
        key=lambda partition: (
            partition not in quorate,
            -len(partition.nodes),
            min(partition.nodes),
        ),
    )
    just_connected = {node.node for node in cluster.nodes if not node.membership_list}
    lost = tuple(sorted(setup.all_nodes - state.nodes - just_connected))
    is_handing_over = _is_planned_handover(cluster, partitions, lost)
    if is_handing_over:
        quorate = partitions
    has_quorum = bool(quorate)
    health, sentences = _summarize(cluster, setup, partitions, lost, has_quorum=has_quorum)

    is_predictable = _is_predictable(cluster, setup, state, quorate)
    depends_on_arbitrator = (
        health is Health.GOOD and is_predictable and needs_arbitrator(setup, state)
    )
    if depends_on_arbitrator:
        health = Health.ODD
        sentences[-1] += ", but the cluster loses quorum if the arbitrator fails"
        if setup.vote_count.expects_too_many and setup.outlook.obstacle:
            sentences.append(setup.outlook.obstacle.sentence)

    # The sort is stable, so the worst problem stays first, and planned ones come last.
    found = _find_problems(cluster, partitions, lost, has_quorum=has_quorum)
    problems = tuple(sorted(found, key=lambda problem: problem.planned))
    if is_handing_over:
        problems = tuple(problem for problem in problems if problem.kind is not ProblemKind.VOTE)
    # This must follow the check above, because a node that runs alone always needs the arbitrator.
    is_as_planned = _is_as_planned(cluster, partitions, problems, needs_vote=not is_handing_over)
    if is_as_planned and not depends_on_arbitrator:
        health = Health.GOOD
    health, (headline, *explanations) = _append_warnings(cluster, health, sentences)

    advice = cluster_advice.advise(
        cluster,
        setup,
        () if is_as_planned else problems,
        is_failing_over=is_failing_over(cluster, partitions, lost),
    )
    if not advice and depends_on_arbitrator:
        advice = cluster_advice.advise_on_device_votes(cluster, setup)
    is_small = len(setup.votes) <= MAX_NODES_FOR_TOLERANCE and len(partitions) <= 2
    may_fail = None
    if is_predictable and is_small:
        may_fail = assess_outlook(cluster).confirm_tolerance(count_tolerated_failures(setup, state))
    return Condition(
        health=health,
        sentence="",
        headline=headline,
        explanation=". ".join(explanations),
        partitions=to_public_partitions(setup, partitions, quorate),
        lost=lost,
        expected_votes=setup.expected_votes,
        quorum=setup.quorum,
        may_fail=may_fail,
        problems=problems,
        steps=advice,
    )


def _is_planned_handover(
    cluster: Cluster, partitions: Sequence[PlannedPartition], lost: Sequence[NodeId]
) -> bool:
    """Return whether the vote only waits for nodes that have just been shut down.

    The other nodes keep their quorum meanwhile, because Corosync waits for the vote too.
    """
    is_clean = find_shut_down_nodes(cluster).issuperset(lost)
    return is_clean and is_failing_over(cluster, partitions, lost)


def is_failing_over(
    cluster: Cluster, partitions: Sequence[PlannedPartition | Partition], lost: Sequence[int]
) -> bool:
    """Return whether the survivors are about to get the vote, and Corosync still waits for it."""
    if len(partitions) != 1 or not lost or any(node.quorate is False for node in cluster.nodes):
        return False
    if cluster.waiting or cluster.waiting_until is not None:
        return cluster.waiting_until is not None
    # The wait is over, but the vote is sent only once the ledger has been written.
    survivors = [node for node in cluster.nodes if node.node not in lost]
    return all(node.quorate is None and node.last_vote == "wait-for-reply" for node in survivors)


def is_deciding_split(cluster: Cluster, partitions: Sequence[PlannedPartition | Partition]) -> bool:
    """Return whether a split has just begun, and one side still waits for the arbitrator's reply.

    That side keeps its quorum meanwhile, because Corosync waits for the reply too.
    """
    sides = ([node for node in cluster.nodes if node.node in side.nodes] for side in partitions)
    return len(partitions) > 1 and any(all(map(_may_keep_vote, nodes)) for nodes in sides)


def _may_keep_vote(node: Node) -> bool:
    is_waiting = node.quorate is None and node.last_vote == "wait-for-reply"
    return is_waiting and node.last_ack_or_nack == "ack" and node.why != ReasonCode.LEDGER_FAILS


def _is_as_planned(
    cluster: Cluster,
    partitions: Sequence[PlannedPartition],
    problems: Sequence[ClusterProblem],
    *,
    needs_vote: bool,
) -> bool:
    """Return whether nothing is amiss except that nodes that may be off are absent."""
    absent = find_planned_absences(cluster)
    if not absent or not all(problem.planned for problem in problems):
        return False
    others = [node for node in cluster.nodes if node.node not in absent]
    if needs_vote and not all(node.has_vote for node in others):
        return False
    return all(node.node in partitions[0].nodes for node in others)


def _append_warnings(
    cluster: Cluster, health: Health, summary: Sequence[str]
) -> tuple[Health, list[str]]:
    """Add dead links and rejected nodes to a summary, and a dependency if all else is well."""
    sentences = list(summary)
    if health is Health.GOOD and cluster.dependencies:
        dependency = cluster.dependencies[0]
        node_name = format_node(dependency.node or 0, names_by_id(cluster.names))
        health = Health.ODD
        sentences[-1] += f", but {dependency.sentence(node_name)}"
    if dead_links := summarize_dead_links(cluster):
        if health is Health.GOOD:
            health = Health.ODD
            sentences[-1] += f", but {dead_links}"
        else:
            sentences.append(capitalize(dead_links))
    if cluster.refused:
        if health is Health.GOOD:
            health = Health.ODD
        sentences.append(summarize_rejected_nodes(cluster.refused, names_by_id(cluster.names)))
    return health, sentences


def _unknown_condition(headline: str, explanation: str = "") -> Condition:
    """Return the condition of a cluster whose quorum cannot be computed."""
    return Condition(
        health=Health.ODD,
        sentence="",
        headline=headline,
        explanation=explanation,
        partitions=(),
        lost=(),
        expected_votes=0,
        quorum=0,
    )


def to_public_partitions(
    setup: QuorumSetup,
    partitions: Iterable[PlannedPartition],
    quorate: Collection[PlannedPartition] | None = None,
) -> tuple[Partition, ...]:
    """Convert partitions to their public form. Without `quorate`, their votes decide quorum."""
    return tuple(
        Partition(
            nodes=tuple(sorted(partition.nodes)),
            has_vote=bool(partition.voted),
            votes=count_votes(setup, partition),
            quorate=is_quorate(setup, partition) if quorate is None else partition in quorate,
        )
        for partition in partitions
    )


def _find_quorate_partitions(
    cluster: Cluster, setup: QuorumSetup, state: ClusterState
) -> list[PlannedPartition]:
    """Return the partitions that have quorum.

    If all of a partition's connected nodes report the same, that counts. Otherwise, its votes do.
    """
    quorate = []
    for partition in state.partitions:
        reports = {node.quorate for node in cluster.nodes if node.node in partition.nodes}
        if reports == {False}:
            continue
        if reports == {True} or is_quorate(setup, partition):
            quorate.append(partition)
    return quorate


def _summarize(
    cluster: Cluster,
    setup: QuorumSetup,
    partitions: Sequence[PlannedPartition],
    lost: Sequence[NodeId],
    *,
    has_quorum: bool,
) -> tuple[Health, list[str]]:
    """Rate the cluster's health, and describe its state in a headline and any further sentences.

    For example: "pve2 is offline; pve1 keeps running", or "pve2 is offline, and the cluster has no
    quorum until pve2 is back". `partitions` has the quorate ones first.
    """
    if not partitions:
        return Health.ODD, ["the nodes have connected, but have not reported their membership yet"]
    if len(partitions) == 1 and not lost:
        return _summarize_all_online(cluster, setup, has_quorum=has_quorum)

    failures = describe_failures(cluster, partitions, lost)
    if has_quorum:
        return Health.ODD, [describe_survivors(cluster, failures, partitions[0].nodes)]

    if is_failing_over(cluster, partitions, lost):
        target = format_nodes_of(cluster, partitions[0].nodes)
        return Health.ODD, [f"{', and '.join(failures)}; failing over to {target}"]
    if is_deciding_split(cluster, partitions):
        return Health.ODD, [f"{', and '.join(failures)}; {DECIDING_TEXT}"]

    sentence = f"{', '.join(failures)}, and the cluster has no quorum"
    holders = pmxcfs_divergence.find_awaited_holders(cluster)
    awaited = [holder.node for holder in holders if not holder.connected]
    # A wait for the vote that has a known end needs no further explanation.
    if is_waiting_for_all(cluster):
        sentence += " because of `wait_for_all`"
    elif cluster.waiting_until is not None:
        sentence += " for a moment"
    elif awaited:
        sentence += f" until {format_nodes_of(cluster, awaited)} {is_or_are(awaited)} back"
        if pmxcfs_divergence.is_newest_copy_unknown(cluster):
            return Health.BAD, [f"{sentence} or you take over", UNTRUSTED_LEDGER_TEXT]
    elif _needs_wait_reason(cluster):
        return Health.BAD, [sentence, f"The vote waits {cluster.waiting}"]
    return Health.BAD, [sentence]


def describe_survivors(cluster: Cluster, failures: Iterable[str], nodes: Collection[int]) -> str:
    """Return a clause such as "pve2 is offline; pve1 keeps running"."""
    verb = "keeps" if len(nodes) == 1 else "keep"
    return f"{', and '.join(failures)}; {format_nodes_of(cluster, nodes)} {verb} running"


def _needs_wait_reason(cluster: Cluster) -> bool:
    """Return whether the vote waits, with no known end and no awaited node to explain that."""
    if not cluster.waiting or cluster.waiting_until is not None:
        return False
    return all(holder.connected for holder in pmxcfs_divergence.find_awaited_holders(cluster))


def has_wait_reason(cluster: Cluster, condition: Condition) -> bool:
    """Return whether the condition's sentence already says what the vote waits for."""
    lacks_quorum = any(problem.kind is ProblemKind.QUORUM for problem in condition.problems)
    has_failure = len(condition.partitions) > 1 or bool(condition.lost)
    return lacks_quorum and has_failure and _needs_wait_reason(cluster)


def describe_failures(
    cluster: Cluster, partitions: Sequence[PlannedPartition | Partition], lost: Sequence[int]
) -> list[str]:
    """Return a clause for a split, and one for each way in which nodes were lost."""
    clauses = []
    if booting := _find_booting_nodes(cluster, partitions):
        clauses.append(
            f"{format_nodes_of(cluster, booting)} {has_or_have(booting)} just connected, and "
            f"{has_or_have(booting)} not joined the others yet"
        )
    elif len(partitions) > 1:
        clauses.append("the nodes cannot reach each other")

    overdue = find_overdue_nodes(cluster)
    others = [node for node in lost if node not in overdue]
    unsure = [node for node in others if node in cluster.unsure]
    shut_down = find_confirmed_shutdowns(cluster)
    stopped = [node for node in others if node in shut_down and node not in unsure]
    offline = [node for node in others if node not in stopped and node not in unsure]
    clauses += describe_overdue_nodes(cluster)
    if unsure:
        clauses.append(f"{format_nodes_of(cluster, unsure)} may be down")
    if stopped:
        clauses.append(f"{format_nodes_of(cluster, stopped)} {was_or_were(stopped)} shut down")
    if offline:
        clauses.append(f"{format_nodes_of(cluster, offline)} {is_or_are(offline)} offline")
    return clauses


def _find_booting_nodes(
    cluster: Cluster, partitions: Sequence[PlannedPartition | Partition]
) -> list[NodeId]:
    """Return the nodes that are alone because they have just booted, if that explains the split.

    Such a node can have quorum: next to a waiting node, it gets the vote at once.
    """
    just_connected = {node.node for node in cluster.nodes if node.connected_for_s < JOIN_GRACE_S}
    lone_nodes = [min(partition.nodes) for partition in partitions if len(partition.nodes) == 1]
    # A node on a bad link reconnects every few seconds, which must not hide the split each time.
    just_started = just_connected - {node.node for node in cluster.nodes if node.reconnected}
    booting = [NodeId(node) for node in lone_nodes if node in just_started]
    # If all nodes have just connected, it is the arbitrator that started, and the split is real.
    if len(just_connected) >= len(cluster.nodes):
        return []
    explains_split = len(booting) == len(partitions) - 1
    return booting if explains_split else []


def describe_online_nodes(node_count: int) -> str:
    """Say that all nodes of a cluster are online."""
    special_cases = {1: "its only node is online", 2: "both nodes are online"}
    return special_cases.get(node_count, f"all {node_count} nodes are online")


def _summarize_all_online(
    cluster: Cluster, setup: QuorumSetup, *, has_quorum: bool
) -> tuple[Health, list[str]]:
    """Summarize a cluster with one partition and no lost node."""
    online = describe_online_nodes(len(setup.votes))
    if not has_quorum:
        return Health.BAD, [f"{online}, but {has_or_have(setup.votes)} no quorum"]

    if cluster.missing:
        missing = cluster.missing
        nodes_are = f"{format_nodes_of(cluster, missing)} {is_or_are(missing)}"
        if find_stopping_nodes(cluster).issuperset(missing):
            daemons = "its daemon was" if len(missing) == 1 else "their daemons were"
            return Health.ODD, [f"{nodes_are} shutting down, or {daemons} stopped"]
        sentence = f"{online}, but {nodes_are} not connected to the arbitrator"
        if any(node.reached_s >= OTHER_ARBITRATOR_SUSPICION_S for node in cluster.unconnected):
            return Health.ODD, [sentence, SPLIT_BRAIN_RISK_TEXT]
        return Health.ODD, [sentence]

    if denied := [node for node in cluster.nodes if not node.has_vote]:
        node_ids = [node.node for node in denied]
        nodes_have = f"{format_nodes_of(cluster, node_ids)} {has_or_have(node_ids)}"
        sentence = f"{online}, but {nodes_have} no vote from the arbitrator"
        # A failing ledger is reported once, as a problem of the arbitrator.
        if denied[0].why != ReasonCode.LEDGER_FAILS:
            sentence += f": {denied[0].because}"
        return Health.ODD, [sentence]
    return Health.GOOD, [f"{online} and {has_or_have(setup.votes)} the arbitrator's vote"]


def _find_problems(
    cluster: Cluster,
    partitions: Sequence[PlannedPartition],
    lost: Sequence[NodeId],
    *,
    has_quorum: bool,
) -> Iterator[ClusterProblem]:
    """Yield the cluster's problems, the worst first."""
    if not partitions:
        # No node has reported its membership yet.
        yield ClusterProblem(kind=ProblemKind.VOTE)
        return
    if not has_quorum:
        yield ClusterProblem(kind=ProblemKind.QUORUM)
    if len(partitions) > 1 and not _find_booting_nodes(cluster, partitions):
        yield ClusterProblem(kind=ProblemKind.SPLIT)
    absent = find_planned_absences(cluster)
    for lost_id in lost:
        yield ClusterProblem(kind=ProblemKind.LOST, node=lost_id, planned=lost_id in absent)

    # A rejected node is not connected either, but needs a different remedy.
    rejected = {rejection.node for rejection in cluster.refused}
    for node_id in cluster.missing:
        if node_id not in lost and node_id not in rejected:
            yield ClusterProblem(kind=ProblemKind.DEVICE, node=node_id, planned=node_id in absent)

    denied = {node.node for node in cluster.nodes if not node.has_vote} - absent
    if has_quorum and denied & partitions[0].nodes:
        yield ClusterProblem(kind=ProblemKind.VOTE)


def assess_offline_cluster(cluster: Absent) -> Condition:
    """Assess a cluster that has no connected node.

    If its last nodes had quorum only through the arbitrator's vote, they have none now. Otherwise,
    the cluster may still have quorum, which the arbitrator cannot see.
    """
    state = classify_offline_cluster(cluster)
    description = describe_offline_cluster(cluster, state)
    health, kind = _rate_offline_cluster(cluster, state)

    partitions: tuple[Partition, ...] = ()
    lost = set(cluster.nodes)
    if state is OfflineState.NO_QUORUM:
        last = Partition(nodes=cluster.last, has_vote=False, votes=len(cluster.last), quorate=False)
        partitions = (last,)
        lost -= set(cluster.last)

    base = Condition(
        health=health,
        sentence="",
        headline=description.headline,
        explanation=description.explanation,
        partitions=partitions,
        lost=tuple(sorted(lost)),
        expected_votes=cluster.expected_votes,
        quorum=cluster.expected_votes // 2 + 1 if cluster.expected_votes else 0,
        problems=(ClusterProblem(kind=kind, planned=health is Health.GOOD),) if kind else (),
        steps=description.steps,
    )
    return _complete(base, cluster, OUTAGE_PREFIX if state is OfflineState.NO_QUORUM else "")


def _rate_offline_cluster(
    cluster: Absent, state: OfflineState
) -> tuple[Health, ProblemKind | None]:
    match state:
        case OfflineState.AWAITED:
            return Health.ODD, None
        case OfflineState.OFF:
            return Health.GOOD if _is_planned_stop(cluster) else Health.ODD, ProblemKind.CLUSTER
        case OfflineState.REVOKED | OfflineState.REFUSED:
            return Health.BAD if cluster.needed_vote else Health.ODD, ProblemKind.VOTE
        case OfflineState.NO_QUORUM:
            return Health.BAD, ProblemKind.QUORUM
        case OfflineState.MOVED | OfflineState.RUNS | OfflineState.AWAY:
            return Health.BAD, ProblemKind.CLUSTER


def _is_planned_stop(cluster: Absent) -> bool:
    """Return whether a cluster whose last node was shut down cleanly is off as planned."""
    # Running nodes whose daemons were stopped look the same, so every node needs the switch.
    all_may_be_off = bool(cluster.nodes) and set(cluster.may_be_off).issuperset(cluster.nodes)
    # The shutdown of the last node must not hide that another one has failed.
    were_all_stopped = all(node.stopped_cleanly for node in cluster.unconnected)
    return all_may_be_off and were_all_stopped and not find_unexcused_nodes(cluster)


def is_off_as_planned(view: ClusterView, node_id: int) -> bool:
    """Return whether a node may be off, and is shutting down, was shut down or is starting."""
    # A planned problem without a node means that the whole cluster was shut down.
    return node_id in view.may_be_off and any(
        problem.planned and problem.node in (node_id, None) for problem in view.condition.problems
    )


def build_simulation(cluster: Cluster) -> tuple[QuorumSetup, ClusterState] | None:
    """Return the setup and state from which to simulate failures, or None if they are uncertain.

    Raises:
        UserError: If the cluster's configuration cannot be simulated.
    """
    setup, state = model_cluster(cluster)
    quorate = _find_quorate_partitions(cluster, validate_setup(setup), state)
    return (setup, state) if _is_predictable(cluster, setup, state, quorate) else None


def _is_predictable(
    cluster: Cluster, setup: QuorumSetup, state: ClusterState, quorate: Sequence[PlannedPartition]
) -> bool:
    """Return whether the outcome of the next failure can be computed."""
    quorate_ids = {node_id for partition in quorate for node_id in partition.nodes}
    nodes = [node for node in cluster.nodes if node.node in quorate_ids]
    # A node that reports quorum differently, or has no vote, may be unable to take over.
    nodes_agree = len({node.quorate for node in nodes}) == 1
    all_have_vote = all(node.has_vote for node in nodes)
    # If the reported quorum does not follow from the votes, they have changed since we learned
    # them.
    votes_are_current = quorate == quorate_partitions(setup, state)
    return nodes_agree and all_have_vote and votes_are_current


def describe_fatal_failures(cluster: Cluster) -> str:
    """Describe the failures that would end quorum, if the loss of a single node can do that."""
    setup, state = model_cluster(cluster)
    needed = find_indispensable_nodes(setup, state)
    if needed == state.nodes and len(needed) > 1:
        subject = "another node"
    else:
        subject = format_nodes_of(cluster, needed, "or")
    if needs_arbitrator(setup, state):
        subject += " or the arbitrator"
    return f"if {subject} fails, the cluster loses quorum"


def configured_nodes(cluster: Cluster) -> list[int]:
    """Return the sorted IDs of all nodes in the configuration of any connected node."""
    return sorted({peer.node for node in cluster.nodes for peer in node.config_list})


def collect_node_answers(view: ClusterView) -> dict[int, OkToStop]:
    """Return whether each running node may be shut down, by its ID."""
    if view.cluster is None:
        return {}
    running = {node for partition in view.condition.partitions for node in partition.nodes}
    unconnected = (node for node in view.cluster.unconnected if node.node in running)
    answers = {node.node: node.ok_to_stop for node in unconnected}
    connected = filter(None, list_nodes_by_id(view).values())
    return answers | {node.node: node.ok_to_stop for node in connected}


def list_nodes_by_id(view: ClusterView) -> dict[int, Node | None]:
    """Return all known nodes of a cluster by their ID, in order.

    The value is None for a node that is not connected. That includes a lost node whose connection
    has not timed out yet.
    """
    lost = view.condition.lost
    node_ids = set(lost)
    for partition in view.condition.partitions:
        node_ids.update(partition.nodes)
    connected = {}
    if view.cluster is not None:
        connected = {node.node: node for node in view.cluster.nodes if node.node not in lost}
        node_ids.update(configured_nodes(view.cluster), connected)
    return {node_id: connected.get(node_id) for node_id in sorted(node_ids)}
