"""Check the clusters that an arbitrator serves, as the arbitrator sees them.

thirdvote describes its connected `clusters` and its `offline_clusters` in detail. corosync-qnetd
lists only the nodes and votes of its `stock_clusters`. All three are empty if the arbitrator did
not respond, or is a standby.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace

from thirdvote.api.codec import from_json
from thirdvote.api.shapes import Cluster, ClusterView, Health, Refused
from thirdvote.core.model.node_names import (
    NodeNames,
    format_node,
    join_truncated,
    join_words,
    names_by_id,
)
from thirdvote.core.model.reasons import SERVER_CERTIFICATE_REJECTED
from thirdvote.core.portable.parsing import is_loopback
from thirdvote.core.portable.quorum_device import ARBITRATOR, Dependency
from thirdvote.core.settings.options import specific_address
from thirdvote.doctor.observations import (
    ArbitratorFacts,
    ControlSocketState,
    NodeFacts,
    StockCluster,
)
from thirdvote.doctor.remedies import hint_to_remedy
from thirdvote.explain.advice.pmxcfs_divergence import REJOINED_TEXT, remind_of_replication
from thirdvote.explain.findings import Finding, FindingKind
from thirdvote.explain.health.cluster_health import assess_cluster
from thirdvote.explain.health.guests import summarize_obstacles
from thirdvote.explain.health.problems import (
    ADVICE_SEVERITY,
    SEVERITIES,
    build_view,
    classify_problem,
    is_awaited,
)
from thirdvote.explain.plan.risks import find_risks
from thirdvote.explain.screens.readiness import advise_on_setup
from thirdvote.types import format_cluster_name, strip_port

MAX_LISTED_CLUSTERS = 4

STATUS_REMEDY = ("thirdvote status   # shows what to do",)


def check(arbitrator: ArbitratorFacts) -> Iterator[Finding]:
    """Yield the findings about the clusters, their settings, and the nodes that were refused."""
    yield from _check_health(arbitrator)
    yield from _check_cluster_settings(arbitrator)
    yield from _check_refused_nodes(arbitrator)


def check_dependencies(
    where: str, dependencies: Iterable[Dependency], names: NodeNames
) -> Iterator[Finding]:
    """Yield a finding for each service that the vote depends on and that fails with a node."""
    for dependency in dependencies:
        if dependency.takes_the_vote:
            kind = FindingKind.ARBITRATOR_ON_ITS_NODE
        else:
            kind = FindingKind.ARBITRATOR_BY_NAME
        message = dependency.sentence(format_node(dependency.node or 0, names))
        yield Finding(kind, where, message, remedy=hint_to_remedy(dependency.remedy))


def _cluster_location(name: str) -> str:
    return f"cluster {name}" if name else "cluster ''"


def _check_health(arbitrator: ArbitratorFacts) -> Iterator[Finding]:
    has_clusters = arbitrator.clusters or arbitrator.stock_clusters or arbitrator.offline_clusters
    if arbitrator.control_state is ControlSocketState.RESPONDING and not has_clusters:
        yield _no_cluster_finding(arbitrator)

    for offline in arbitrator.offline_clusters:
        yield from _check_condition(build_view(offline))

    for cluster in arbitrator.clusters:
        yield from _check_connected_cluster(cluster)
        # If the nodes have not reported what their vote depends on, guess from their addresses
        # whether the arbitrator runs on one of them. `direct` is False if they have reported a
        # proxy, which hides their addresses.
        if cluster.dependencies is None and cluster.direct is not False:
            addresses = {node.node: strip_port(node.address) for node in cluster.nodes}
            yield from _check_runs_on_node(arbitrator, addresses, names_by_id(cluster.names))

    for stock_cluster in arbitrator.stock_clusters:
        yield from _check_stock_cluster(stock_cluster)
        yield from _check_runs_on_node(arbitrator, stock_cluster.addresses, names={})


def _no_cluster_finding(arbitrator: ArbitratorFacts) -> Finding:
    port = arbitrator.status.get("vote_port", arbitrator.listen_port)
    evidence = f"nodes need port {port}"
    bound_address = specific_address(arbitrator.listen_host)
    addresses = arbitrator.addresses if bound_address is None else (bound_address,)
    # In a container, the host's addresses are unknown.
    if addresses:
        evidence += f" at an address of this host: {' or '.join(addresses)}"

    if arbitrator.has_ssh:
        remedy = ["thirdvote doctor NODE   # looks at a node that should be connected"]
    else:
        remedy = ["corosync-qdevice-tool -s   # on a node that should be connected"]
    if not arbitrator.is_stock and arbitrator.status["enrolment"] is not None:
        remedy.append("thirdvote enroll open   # connects a new cluster")
    return Finding(
        FindingKind.NO_CLUSTER_CONNECTED,
        arbitrator.where,
        "no cluster is connected",
        evidence=evidence,
        remedy=tuple(remedy),
    )


def _check_condition(view: ClusterView) -> Iterator[Finding]:
    """Report a cluster's problem, with the severity that the dashboard shows."""
    where = _cluster_location(view.name)
    sentence = view.condition.sentence
    level = SEVERITIES[view.condition.health]
    kind = classify_problem(view)
    if kind is None:
        if is_awaited(view):
            remedy = ("# try again in a few seconds",)
            yield Finding(FindingKind.CLUSTER_AWAITED, where, sentence, remedy=remedy)
    # Each dependency and each refused node has a finding of its own.
    elif kind not in (FindingKind.ARBITRATOR_ON_ITS_NODE, FindingKind.NODE_REFUSED):
        yield Finding(kind, where, sentence, remedy=STATUS_REMEDY, assessed_level=level)


def _check_connected_cluster(cluster: Cluster) -> Iterator[Finding]:
    where = _cluster_location(cluster.name)
    names = names_by_id(cluster.names)
    view = build_view(cluster)
    yield from _check_condition(view)
    if obstacles := summarize_obstacles(view):
        remedy = hint_to_remedy(obstacles.hint)
        yield Finding(FindingKind.GUEST_OBSTACLE, where, obstacles.sentence, remedy=remedy)
    if remind_of_replication(cluster):
        yield Finding(FindingKind.REPLICATION_DISABLED, where, REJOINED_TEXT, remedy=STATUS_REMEDY)
    for finding in check_dependencies(where, cluster.dependencies or (), names):
        yield replace(finding, assessed_level=SEVERITIES[Health.ODD])

    for kind, risk in find_risks(cluster).items():
        remedy = hint_to_remedy(risk.remedy)
        yield Finding(kind, where, risk.sentence, remedy=remedy, assessed_level=ADVICE_SEVERITY)


def check_setups(arbitrator: ArbitratorFacts, nodes: Iterable[NodeFacts]) -> Iterator[Finding]:
    """Report the clusters that need `tune`. Each cause keeps the ID that it was released with."""
    documents = [node.document for node in nodes if node.document is not None]
    examined = {document.value("totem.cluster_name") for document in documents}
    names_by_finding: dict[Finding, list[str]] = {}
    for cluster in arbitrator.clusters:
        setup = advise_on_setup(cluster, assess_cluster(cluster), arbitrator.status)
        if not setup.sentence:
            continue
        remedy = hint_to_remedy(setup.hint, setup.command)
        conflicts = list(_find_report_conflicts(cluster))
        for kind in conflicts:
            yield Finding(kind, _cluster_location(cluster.name), setup.sentence, remedy=remedy)
        # An examined node shows its real files and timeouts, and has its own findings.
        if conflicts or cluster.name in examined:
            continue
        is_unreported = cluster.times is None and cluster.bounds.assumed_token_ms
        kind = FindingKind.ARBITRATOR_TO_BE_TOLD if is_unreported else FindingKind.BOOT_GUARD_FILES
        finding = Finding(kind, arbitrator.where, setup.sentence, remedy=remedy)
        names_by_finding.setdefault(finding, []).append(repr(cluster.name))

    for finding, names in names_by_finding.items():
        clusters = join_truncated(names, MAX_LISTED_CLUSTERS)
        yield replace(finding, what=f"{clusters}: {finding.what}")


def _find_report_conflicts(cluster: Cluster) -> Iterator[FindingKind]:
    if cluster.times is not None and cluster.times.outdated:
        yield FindingKind.TIMES_OUTDATED
    if cluster.times is not None and cluster.times.contradicting_settings:
        yield FindingKind.SETTINGS_CONTRADICT_CLUSTER


def _check_stock_cluster(cluster: StockCluster) -> Iterator[Finding]:
    where = _cluster_location(cluster.name)
    remedy = ("# run `corosync-qdevice-tool -s` on that node, if it is up",)
    for node_id in cluster.missing:
        message = f"{format_node(node_id, {})} is not connected to the arbitrator"
        yield Finding(FindingKind.NODE_NOT_CONNECTED, where, message, remedy=remedy)
    for node_id, vote in cluster.without_vote.items():
        if vote:
            reason = f"corosync-qnetd-tool shows its vote as {vote}"
        else:
            reason = "it has not been told anything yet"
        message = f"{format_node(node_id, {})} does not have the vote: {reason}"
        yield Finding(FindingKind.NODE_WITHOUT_VOTE, where, message, remedy=remedy)


def _check_runs_on_node(
    arbitrator: ArbitratorFacts, addresses: Mapping[int, str], names: NodeNames
) -> Iterator[Finding]:
    """Report an arbitrator that seems to run on a node of the cluster that it serves."""
    if not arbitrator.may_be_node:
        return
    local_ids = [
        node_id
        for node_id, address in addresses.items()
        if is_loopback(address) or address in arbitrator.addresses
    ]
    # A proxy or tunnel on this host makes all nodes look local, so a local address counts only if
    # the other nodes connect from elsewhere.
    if len(local_ids) == 1 and len(addresses) > 1:
        (node_id,) = local_ids
        (finding,) = check_dependencies(arbitrator.where, [Dependency(ARBITRATOR, node_id)], names)
        evidence = f"{format_node(node_id, names)} connects from {addresses[node_id]}"
        yield replace(finding, evidence=evidence)


def _check_cluster_settings(arbitrator: ArbitratorFacts) -> Iterator[Finding]:
    """Report settings for unknown clusters, since a misspelled name is otherwise ignored."""
    if arbitrator.control_state is not ControlSocketState.RESPONDING:
        return
    known_names = set(arbitrator.enrolled_clusters)
    known_names.update(cluster.name for cluster in arbitrator.clusters)
    known_names.update(cluster.name for cluster in arbitrator.offline_clusters)
    configured_names = map(format_cluster_name, arbitrator.settings.clusters)
    unknown_names = [repr(name) for name in configured_names if name not in known_names]
    if unknown_names:
        yield Finding(
            FindingKind.SETTINGS_OF_UNKNOWN_CLUSTER,
            arbitrator.where,
            f"the settings have a section for {join_words(unknown_names)}, "
            "but no such cluster is known",
            evidence=f"known: {join_words(sorted(known_names)) or 'none'}",
            remedy=(
                "# correct the name in the settings, unless the cluster will be connected later",
            ),
        )


def _check_refused_nodes(arbitrator: ArbitratorFacts) -> Iterator[Finding]:
    for record in arbitrator.status.get("refused", ()):
        refused = from_json(Refused, record)
        if not refused.dismissed:
            yield _refusal_finding(arbitrator.where, refused)
    # "Strangers" are unauthenticated peers, including port scanners. The latest one is reported
    # only if it rejected the arbitrator's certificate.
    strangers = arbitrator.status.get("strangers")
    if strangers and strangers["latest"].get("why") in SERVER_CERTIFICATE_REJECTED:
        finding = _refusal_finding(arbitrator.where, from_json(Refused, strangers["latest"]))
        yield replace(finding, assessed_level=ADVICE_SEVERITY)


def _refusal_finding(host: str, refused: Refused) -> Finding:
    as_node = "" if refused.node is None else f" as node {refused.node}"
    attempts = "once," if refused.count == 1 else f"{refused.count} times, last"
    rival = f"; {refused.rival} is connected as that node" if refused.rival else ""
    return Finding(
        FindingKind.NODE_REFUSED,
        host if refused.cluster is None else _cluster_location(refused.cluster),
        f"{refused.address} is refused{as_node}: {refused.text}",
        evidence=f"tried {attempts} at {refused.last}{rival}",
        remedy=hint_to_remedy(refused.remedy),
    )
