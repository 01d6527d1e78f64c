"""Run all checks on the collected observations, and merge their findings.

Checks of a single host are in the `check_*` modules. This module adds those that compare hosts: a
node with its arbitrator, or one node with another. Checks do not contact any host.

A finding's `where` names the host or cluster that it is about, and also determines what is merged.
A check that runs on every node reports a cluster-wide problem as "cluster NAME", so the copies are
equal and only one remains. To compare nodes, the first node serves as the reference for the others.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime

from thirdvote.core.model.node_names import join_truncated, join_words
from thirdvote.core.portable.quorum_device import Dependency
from thirdvote.core.portable.reported_timeouts import ReportedTimeouts
from thirdvote.core.settings import ClusterPolicy
from thirdvote.core.settings.text import format_cluster_setting
from thirdvote.core.voting.interface import DEFAULT_POLICY
from thirdvote.doctor import (
    check_arbitrator,
    check_clusters,
    check_conf,
    check_connection,
    check_device,
    check_node,
)
from thirdvote.doctor.check_connection import REENROLL_STEPS
from thirdvote.doctor.observations import ArbitratorFacts, NodeFacts
from thirdvote.doctor.remedies import RELOAD_STEP, RESTART_COROSYNC_STEP, START_COROSYNC_STEP
from thirdvote.errors import UserError
from thirdvote.explain.findings import Finding, FindingKind, sort_findings
from thirdvote.node_setup.conf.cluster import find_differing_keys, parse_nodes
from thirdvote.node_setup.conf.corosync_conf import ConfError
from thirdvote.node_setup.nodes import sbd
from thirdvote.node_setup.nodes.running_cluster import RELOAD_COMMAND
from thirdvote.types import ClusterName

# A larger skew makes logs hard to compare. Certificates are less sensitive: they allow for a day.
MAX_CLOCK_SKEW_S = 30.0

MAX_LISTED_KEYS = 3

# Findings show the first 8 bytes of a fingerprint, with the colons between them.
FINGERPRINT_PREFIX_LENGTH = 23

# For each kind of finding, the kinds that it causes on the same node. These are suppressed,
# because their remedies would not help.
IMPLIED_FINDINGS: Mapping[FindingKind, frozenset[FindingKind]] = {
    # Corosync uses the old name until it restarts, so the arbitrator still accepts the certificate.
    FindingKind.CLUSTER_RENAMED: frozenset({FindingKind.NODE_CERTIFICATE_OF_ANOTHER_CLUSTER}),
    FindingKind.NODE_DATABASE_MISSING: frozenset(
        {FindingKind.CERTIFICATE_REFUSED, FindingKind.DEVICE_NOT_RUNNING}
    ),
    FindingKind.NODE_CERTIFICATE_MISSING: frozenset({FindingKind.CERTIFICATE_REFUSED}),
    FindingKind.NODE_KEY_MISSING: frozenset({FindingKind.CERTIFICATE_REFUSED}),
}

# The steps that make Corosync load its file.
LOADING_STEPS = frozenset(
    {RELOAD_STEP, START_COROSYNC_STEP, RESTART_COROSYNC_STEP, *check_conf.SPLITTING_RESTART_STEPS}
)


@dataclass(frozen=True, slots=True)
class Observations:
    """Everything that one run of `doctor` has collected."""

    now: datetime
    arbitrators: tuple[ArbitratorFacts, ...] = ()
    nodes: tuple[NodeFacts, ...] = ()
    # The error for each node that could not be examined, by name.
    unreachable_nodes: Mapping[str, UserError] = field(default_factory=dict)
    # Whether the local clock is synchronized. None if unknown.
    clock_synchronized: bool | None = None
    # The name of the local host in findings.
    where: str = "this host"
    # Services that fail together with a node, such as an arbitrator that runs on it.
    dependencies: tuple[Dependency, ...] = ()


def run_checks(observations: Observations) -> list[Finding]:
    """Return all findings, the most severe first, without duplicates or implied findings."""
    # Each node repeats the findings that concern its whole cluster.
    unique: dict[tuple[FindingKind, str, str], Finding] = {}
    for finding in _check_all(observations):
        key = (finding.kind, finding.where, finding.what)
        guarded = _with_sbd_steps(finding, observations.nodes)
        unique.setdefault(key, _with_reload_fix(guarded, observations))

    implied = {
        (finding.where, kind)
        for finding in unique.values()
        for kind in IMPLIED_FINDINGS.get(finding.kind, ())
    }
    return sort_findings(
        finding for finding in unique.values() if (finding.where, finding.kind) not in implied
    )


def _check_all(observations: Observations) -> Iterator[Finding]:
    arbitrators = observations.arbitrators
    for arbitrator in arbitrators:
        yield from check_arbitrator.check(arbitrator)
    if observations.clock_synchronized is False and arbitrators:
        yield check_node.unsynchronized_clock_finding(observations.where)

    # A node that runs alone on purpose would fail many checks, and its peers are expected to be
    # unreachable. Report only that it runs alone.
    standalone = [node for node in observations.nodes if check_node.runs_alone(node)]
    nodes = [node for node in observations.nodes if node not in standalone]
    for node in standalone:
        yield check_node.standalone_finding(node)
    if not standalone:
        yield from _check_unreachable_nodes(observations.unreachable_nodes)
        yield from _check_dependencies(nodes, observations.dependencies)

    for arbitrator in arbitrators:
        yield from check_clusters.check_setups(arbitrator, nodes)

    examined_ids = {node.quorum.node for node in nodes if node.quorum is not None}
    for node in nodes:
        yield from check_conf.check(node)
        yield from check_node.check(node)
        yield from check_device.check_other_members(node, examined_ids)
        yield from check_connection.check(node, observations.now)
        yield from _check_clock_skew(node, observations.where)
        yield from _check_unreported_timeouts(node, arbitrators)
        for arbitrator in arbitrators:
            yield from _check_mutual_trust(node, arbitrator)
        yield from _check_uses_local_arbitrator(node, arbitrators)

    for node in nodes[1:]:
        yield from _compare_conf(nodes[0], node)
        yield from _compare_arbitrator_addresses(nodes[0], node)
        yield from _compare_certificates(nodes[0], node)


def _with_sbd_steps(finding: Finding, nodes: Sequence[NodeFacts]) -> Finding:
    """Precede a remedy that copies or loads corosync.conf by what keeps SBD from fencing a node."""
    is_copy = finding.kind in (FindingKind.CONF_DIFFERS, FindingKind.CONF_UNREADABLE)
    if not is_copy and LOADING_STEPS.isdisjoint(finding.remedy):
        return finding
    # A reload on one node makes every node load its own file.
    for group in [nodes] if is_copy else [[node] for node in nodes]:
        documents = [document for node in group if (document := node.document)]
        configs = [node.sbd for node in group if node.sbd]
        if conflict := sbd.describe_conflict(configs, sbd.read_sync_timeout_ms(*documents)):
            danger, edit = conflict
            return replace(finding, remedy=(f"# {danger}", f"# first {edit}", *finding.remedy))
    return finding


def _with_reload_fix(finding: Finding, observations: Observations) -> Finding:
    """Let `--fix` reload corosync.conf, if that is the finding's whole remedy and is safe."""
    is_solved_by_reload = finding.remedy == (RELOAD_STEP,)
    if finding.kind is not FindingKind.CONF_NOT_IN_FORCE or not is_solved_by_reload:
        return finding
    return replace(finding, fix=RELOAD_COMMAND) if _is_safe_to_reload(observations) else finding


def _is_safe_to_reload(observations: Observations) -> bool:
    """Return whether reloading corosync.conf would leave the members and votes as they are.

    The cluster must be quorate, and every member must have been examined and have the same file.
    That file must list exactly the current members, and the votes that Corosync already uses.
    """
    nodes = observations.nodes
    document = nodes[0].document
    quorum = nodes[0].quorum
    runtime_conf = nodes[0].runtime_conf
    if observations.unreachable_nodes or document is None:
        return False
    if quorum is None or not quorum.quorate:
        return False

    all_examined = len(nodes) == len(quorum.members)
    files_match = len({node.conf_text for node in nodes}) == 1
    if not (all_examined and files_match):
        return False
    if {node.node_id for node in parse_nodes(document)} != set(quorum.members):
        return False

    vote_keys = ["quorum.device.votes", "quorum.expected_votes", "quorum.two_node"]
    vote_keys += [key for key in {**document.keys, **runtime_conf} if key.endswith(".quorum_votes")]
    return all((document.value(key) or "") == runtime_conf.get(key, "") for key in vote_keys)


def _check_unreachable_nodes(errors: Mapping[str, UserError]) -> Iterator[Finding]:
    for name, error in errors.items():
        yield Finding(
            FindingKind.NODE_NOT_REACHED,
            name,
            "this node could not be examined over ssh",
            evidence=str(error),
            remedy=(f"# {error.hint}",),
        )


def _check_dependencies(
    nodes: Sequence[NodeFacts], dependencies: Sequence[Dependency]
) -> Iterator[Finding]:
    document = nodes[0].document if nodes else None
    if document is None:
        return
    names = {node.node_id: node.label for node in parse_nodes(document)}
    # `check_clusters` uses the same location, so a finding from both is reported once.
    where = f"cluster {document.value('totem.cluster_name')}"
    yield from check_clusters.check_dependencies(where, dependencies, names)


def _check_clock_skew(node: NodeFacts, local_host: str) -> Iterator[Finding]:
    skew_s = node.clock_ahead_s
    if skew_s is not None and abs(skew_s) > MAX_CLOCK_SKEW_S:
        direction = "ahead of" if skew_s > 0 else "behind"
        yield Finding(
            FindingKind.CLOCKS_DIFFER,
            node.where,
            f"the clock of {node.where} is {abs(skew_s):.0f} s {direction} "
            f"the clock of {local_host}",
            evidence="date",
            remedy=("timedatectl set-ntp true",),
        )


def _check_unreported_timeouts(
    node: NodeFacts, arbitrators: Sequence[ArbitratorFacts]
) -> Iterator[Finding]:
    """Report timeouts that corosync-qdevice does not send, but the arbitrator needs to know.

    The arbitrator uses them to decide when the vote can move. `thirdvote tune` reports them,
    but without the timer, a very long device timeout has to be added to the arbitrator's settings.
    """
    document = node.document
    if document is None or not document.has_section("quorum.device") or check_conf.has_lease(node):
        return
    cluster_name = document.value("totem.cluster_name") or ""
    where = f"cluster {cluster_name}"

    local_thirdvote = next(
        (arbitrator for arbitrator in arbitrators if not arbitrator.is_stock), None
    )
    if local_thirdvote is not None:
        kind = FindingKind.ARBITRATOR_NOT_TOLD
        policy = _get_policy(local_thirdvote, cluster_name)
        caveat = ""
    elif node.has_timer:
        return
    else:
        # No local thirdvote shows what the arbitrator knows, so compare with the defaults.
        kind = FindingKind.ARBITRATOR_TO_BE_TOLD
        policy = DEFAULT_POLICY
        caveat = ", unless `join` or `tune` has run since the last change"

    prefix = "to move the vote at the right time, the arbitrator must know that this cluster has"
    if unreported := check_conf.describe_unreported_timeouts(node, document, policy):
        yield Finding(
            kind,
            where,
            f"{prefix} {join_words(unreported)}",
            evidence=node.conf_path,
            remedy=(f"{node.tune_command}   # reports it{caveat}",),
        )

    timeout_ms = document.number("quorum.device.timeout") or 0
    is_known = timeout_ms == policy.timeout_ms or timeout_ms <= policy.told_timeout_ms
    if timeout_ms > check_conf.MAX_DERIVABLE_TIMEOUT_MS and not is_known:
        setting = format_cluster_setting(cluster_name, "timeout", timeout_ms)
        yield Finding(
            kind,
            where,
            f"{prefix} a timeout of {timeout_ms} ms",
            evidence=node.conf_path,
            remedy=(f"# add this as the first line of the arbitrator's settings file: {setting}",),
        )


def _get_policy(arbitrator: ArbitratorFacts, cluster_name: str) -> ClusterPolicy:
    """Combine the arbitrator's settings for a cluster with the cluster's reported timeouts."""
    times = next(
        (cluster.times for cluster in arbitrator.clusters if cluster.name == cluster_name), None
    )
    reported = None
    if times is not None:
        reported = ReportedTimeouts(
            times.token_ms,
            times.timeout_ms,
            times.sync_timeout_ms,
            times.wait_for_all,
            consensus_ms=times.consensus_ms,
            has_timer=times.has_timer,
        )
    encoded_name = ClusterName(cluster_name.encode("utf-8", "surrogateescape"))
    return arbitrator.settings.get_policy(encoded_name, reported)


def _uses_arbitrator(node: NodeFacts, arbitrator: ArbitratorFacts) -> bool:
    """Return whether the node connects to this arbitrator.

    The certificate that the node's test connection received identifies the arbitrator. Addresses
    are compared only if the certificates are unknown, because a tunnel or NAT changes them.
    """
    server = node.probe.server_certificate if node.probe is not None else None
    if server is not None and arbitrator.fingerprints:
        return server.fingerprint in arbitrator.fingerprints
    return any(address in arbitrator.addresses for address in node.arbitrator_addresses)


def _check_mutual_trust(node: NodeFacts, arbitrator: ArbitratorFacts) -> Iterator[Finding]:
    database = node.database
    if database is None or not _uses_arbitrator(node, arbitrator):
        return

    trusted = [authority.fingerprint for authority in database.authorities]
    can_compare = bool(trusted and arbitrator.fingerprints)
    is_untrusted = can_compare and set(trusted).isdisjoint(arbitrator.fingerprints)
    # If the probe received the server's certificate, `check_connection` verifies that instead.
    was_probed = node.probe is not None and node.probe.server_certificate is not None
    if is_untrusted and not was_probed:
        yield Finding(
            FindingKind.ANOTHER_ARBITRATOR,
            node.where,
            "this node does not trust its arbitrator, because it was connected to another one",
            evidence=f"trusted: {trusted[0][:FINGERPRINT_PREFIX_LENGTH]}…, "
            f"the arbitrator's: {arbitrator.fingerprints[0][:FINGERPRINT_PREFIX_LENGTH]}…",
            remedy=REENROLL_STEPS,
        )

    if (
        database.certificate is not None
        and database.certificate.serial_number in arbitrator.revoked_serials
    ):
        yield Finding(
            FindingKind.NODE_CERTIFICATE_REVOKED,
            node.where,
            "the arbitrator refuses this node, because its certificate was revoked by hand, "
            "or when its cluster was connected again",
            evidence=f"serial number {database.certificate.serial_number}",
            remedy=("thirdvote ca list", *REENROLL_STEPS),
        )


def _check_uses_local_arbitrator(
    node: NodeFacts, arbitrators: Sequence[ArbitratorFacts]
) -> Iterator[Finding]:
    if not arbitrators or not node.arbitrator_addresses:
        return
    if any(_uses_arbitrator(node, arbitrator) for arbitrator in arbitrators):
        return
    yield Finding(
        FindingKind.ARBITRATOR_ELSEWHERE,
        node.where,
        "this node uses another arbitrator than the one on this host",
        evidence=f"it connects to {', '.join(node.arbitrator_addresses)}, "
        f"but this host has {', '.join(arbitrators[0].addresses)}",
        remedy=(
            "# nothing to do if this is intended, or if there is a NAT or a container between them",
        ),
    )


def _compare_conf(reference: NodeFacts, node: NodeFacts) -> Iterator[Finding]:
    differences = _describe_conf_differences(reference, node)
    if not differences:
        return
    version = _format_config_version(node)
    reference_version = _format_config_version(reference)
    is_unversioned = version == reference_version == "none"
    criterion = "" if is_unversioned else ", with the higher config_version,"
    yield Finding(
        FindingKind.CONF_DIFFERS,
        node.where,
        f"corosync.conf of {node.where} describes another cluster "
        f"than that of {reference.where}: {differences}",
        evidence=f"config_version {version} and {reference_version}",
        remedy=(
            f"# copy the right one{criterion} to {node.conf_path} on both, then:",
            RELOAD_STEP,
        ),
    )


def _describe_conf_differences(reference: NodeFacts, node: NodeFacts) -> str:
    """Name the keys that should be equal but are not, or the parse error. Empty if neither."""
    if reference.conf_text is None or node.conf_text is None:
        return ""
    if reference.conf_text == node.conf_text:
        return ""
    try:
        keys = find_differing_keys(reference.conf_text, node.conf_text)
    except ConfError as error:
        return str(error)
    return join_truncated(keys, MAX_LISTED_KEYS)


def _format_config_version(node: NodeFacts) -> str:
    document = node.document
    if document is None:
        return "unreadable"
    return document.value("totem.config_version") or "none"


def _compare_arbitrator_addresses(reference: NodeFacts, node: NodeFacts) -> Iterator[Finding]:
    if not node.arbitrator_addresses or not reference.arbitrator_addresses:
        return
    if set(node.arbitrator_addresses) != set(reference.arbitrator_addresses):
        yield Finding(
            FindingKind.NAMES_DIFFER,
            node.where,
            f"{node.where} and {reference.where} look for the arbitrator at different addresses",
            evidence=f"{', '.join(node.arbitrator_addresses)} "
            f"and {', '.join(reference.arbitrator_addresses)}",
            remedy=("# set an address in quorum.device.net.host",),
        )


def _compare_certificates(reference: NodeFacts, node: NodeFacts) -> Iterator[Finding]:
    certificate = node.database.certificate if node.database is not None else None
    expected = reference.database.certificate if reference.database is not None else None
    if certificate is None or expected is None:
        return
    if certificate != expected:
        yield Finding(
            FindingKind.NODE_CERTIFICATES_DIFFER,
            node.where,
            f"{node.where} has another certificate than {reference.where}, "
            "because one of them missed the last enrolment",
            evidence=f"serial numbers {certificate.serial_number} and {expected.serial_number}",
            remedy=REENROLL_STEPS,
        )
