"""Decide which of an arbitrator's clusters have a problem, and rank all problems.

A cluster has a problem unless its health is good, or it is *awaited*: the arbitrator has just
started, and its nodes have had no time to reconnect. Its health is also the problem's severity.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from thirdvote.api.codec import from_json
from thirdvote.api.shapes import Absent, Cluster, ClusterView, Hazard, Health, ProblemKind, Refused
from thirdvote.core.model.node_names import format_name
from thirdvote.explain import ProblemText
from thirdvote.explain.advice.links import find_dead_links
from thirdvote.explain.findings import FindingKind, Severity
from thirdvote.explain.health.arbitrator_health import find_problems
from thirdvote.explain.health.cluster_health import assess_cluster, assess_offline_cluster
from thirdvote.explain.phrases.rejections import describe_rejection

if TYPE_CHECKING:
    from thirdvote.explain.status_response import StatusResponse

SEVERITIES = {Health.GOOD: Severity.OK, Health.ODD: Severity.WARNING, Health.BAD: Severity.FAILURE}

# Advice and remarks about unauthenticated peers change neither the health nor an exit status.
ADVICE_SEVERITY = Severity.NOTE

FINDINGS_BY_CAUSE = {
    Hazard.STALE_NODE: FindingKind.TAKEOVER_UNFINISHED,
    Hazard.GUEST_RUNS_TWICE: FindingKind.GUEST_MAY_RUN_TWICE,
    ProblemKind.QUORUM: FindingKind.VOTE_WAITS,
    ProblemKind.SPLIT: FindingKind.NODE_WITHOUT_VOTE,
    ProblemKind.LOST: FindingKind.NODE_NOT_CONNECTED,
    ProblemKind.DEVICE: FindingKind.NODE_NOT_CONNECTED,
    ProblemKind.VOTE: FindingKind.NODE_WITHOUT_VOTE,
    ProblemKind.CLUSTER: FindingKind.NODE_NOT_CONNECTED,
}

_KINDS_WORST_FIRST = tuple(ProblemKind)


class ListedProblem(NamedTuple):
    """A problem of the arbitrator, of a rejected peer, or of the cluster in `view`."""

    text: ProblemText
    severity: Severity
    view: ClusterView | None = None


def build_view(cluster: Cluster | Absent, seen_at: str = "") -> ClusterView:
    """Assess a cluster. `seen_at` applies unless the arbitrator knows when its last node left."""
    last_addresses: tuple[str, ...] = ()
    if isinstance(cluster, Cluster):
        condition = assess_cluster(cluster)
    else:
        condition = assess_offline_cluster(cluster)
        last_addresses = tuple(node.address for node in cluster.unconnected if node.address)
        seen_at = cluster.since or seen_at
    return ClusterView(
        name=cluster.name,
        condition=condition,
        seen_at=seen_at,
        cluster=cluster if isinstance(cluster, Cluster) else None,
        names=cluster.names,
        may_be_off=cluster.may_be_off,
        off_limits=cluster.off_limits,
        offline_since=None if isinstance(cluster, Cluster) else cluster.since,
        revoked=isinstance(cluster, Absent) and cluster.revoked,
        last_addresses=last_addresses,
    )


def is_awaited(view: ClusterView) -> bool:
    """Return whether an offline cluster still has time to reconnect."""
    return view.cluster is None and not view.condition.problems


def needs_attention(view: ClusterView) -> bool:
    """Return whether a cluster has a problem. A danger to guests counts while it is awaited."""
    if is_awaited(view):
        return bool(view.condition.warning)
    return view.condition.health is not Health.GOOD


def classify_problem(view: ClusterView) -> FindingKind | None:
    """Return the kind of a cluster's worst problem, or None if it has none."""
    condition = view.condition
    if not needs_attention(view):
        return None
    if condition.hazard is not None:
        return FINDINGS_BY_CAUSE[condition.hazard]
    is_as_planned = all(problem.planned for problem in condition.problems)
    if is_as_planned and view.cluster is not None and find_dead_links(view.cluster):
        return FindingKind.LINK_DOWN
    if condition.problems:
        return FINDINGS_BY_CAUSE[condition.problems[0].kind]
    if view.cluster is not None and view.cluster.dependencies:
        return FindingKind.ARBITRATOR_ON_ITS_NODE
    if view.cluster is not None and view.cluster.refused:
        return FindingKind.NODE_REFUSED
    return FindingKind.CLUSTER_AT_RISK


def rank_problem(view: ClusterView) -> tuple[int, bool, int, bool]:
    """Return the sort key for clusters of the same health, the worst first.

    Lost quorum and splits come first, and then clusters without a spare vote. A problem that
    connected nodes report comes before one that is only presumed.
    """
    kinds = (problem.kind for problem in view.condition.problems if not problem.planned)
    rank = min(map(_KINDS_WORST_FIRST.index, kinds), default=len(_KINDS_WORST_FIRST))
    urgency = min(rank, _KINDS_WORST_FIRST.index(ProblemKind.LOST))
    votes = [partition.votes for partition in view.condition.partitions if partition.quorate]
    is_at_limit = view.condition.quorum in votes
    return urgency, not is_at_limit, rank, view.cluster is None


def list_problems(
    status: StatusResponse,
    views: Sequence[ClusterView],
    offline: Sequence[Absent],
    format_time: Callable[[str], str],
) -> list[ListedProblem]:
    """Return all problems: first the dangers to guests, and then the others by severity."""
    problems = []
    for problem in find_problems(status):
        since = f", since {format_time(problem.since)}" if problem.since else ""
        sentence = problem.text + since
        text = ProblemText(sentence, problem.hint, problem.reason, command=problem.command)
        problems.append(ListedProblem(text, problem.kind.level))
    problems += _describe_clusters(sorted(views, key=rank_problem))

    # The sentence about an offline cluster gives the reason why its nodes are rejected. That about
    # a revoked one names no address, so it would hide a thief.
    mentioned = {
        cluster.refused.text for cluster in offline if cluster.refused and not cluster.revoked
    }
    for entry in status.get("refused", ()):
        refused = from_json(Refused, entry)
        if refused.text not in mentioned and not refused.dismissed:
            problems.append(
                ListedProblem(describe_rejection(refused), FindingKind.NODE_REFUSED.level)
            )
    return sorted(problems, key=_urgency_key)


def _describe_clusters(views: Sequence[ClusterView]) -> Iterator[ListedProblem]:
    for view in views:
        condition = view.condition
        # Each rejected node is a problem of its own.
        if classify_problem(view) not in (None, FindingKind.NODE_REFUSED):
            sentence = f"{format_name(view.name)}: {condition.sentence}"
            text = ProblemText(sentence, condition.to_do, steps=condition.steps)
            yield ListedProblem(text, SEVERITIES[condition.health], view)


def _urgency_key(problem: ListedProblem) -> tuple[bool, int]:
    endangers_guests = problem.view is not None and problem.view.condition.warning
    return not endangers_guests, -problem.severity
