"""Check a node's corosync.conf: its encryption, quorum device, votes and timeouts.

The checks use three views of the configuration. `document` is the parsed file, and `cluster` holds
the nodes and votes that the file defines. `node.runtime_conf` holds the keys that the running
Corosync uses, which differ from the file's until it is reloaded. The *device* is the quorum device,
through which a node gets the arbitrator's vote.

Most remedies here are assembled from an edit and the steps that apply it. For example:

    # set quorum.two_node: 0 in /etc/pve/corosync.conf, raise config_version, then:
    corosync-cfgtool -R
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from thirdvote.common.qdevice.settings import STATE_KEY_PREFIX, find_invalid_keys, parse_tls_setting
from thirdvote.core.model.node_names import join_words
from thirdvote.core.portable.bootstrap_command import REMOVE_HINT
from thirdvote.core.portable.fault_tolerance import (
    LMS,
    VoteCount,
    cap_at_one_vote,
    recommend_device,
)
from thirdvote.core.portable.outlook import NO_RISKS, assess
from thirdvote.core.portable.quorum_device import (
    DEFAULT_SYNC_TIMEOUT_MS,
    DEFAULT_TIMEOUT_MS,
    RECOMMENDED_TIMEOUT_MS,
    describe_power_cut,
    effective_token_ms,
    recommend_timeout_ms,
    token_for_consensus_ms,
)
from thirdvote.core.settings import ClusterPolicy
from thirdvote.core.voting.failover_bounds import estimate_failover_s
from thirdvote.doctor.check_device import restart_device_step
from thirdvote.doctor.node_outlook import collect_facts, find_longest_token_ms
from thirdvote.doctor.observations import NodeFacts
from thirdvote.doctor.remedies import (
    CONNECT_STEP,
    RECONNECT_STEP,
    RELOAD_STEP,
    RESTART_COROSYNC_STEP,
    hint_to_remedy,
)
from thirdvote.errors import UserError
from thirdvote.explain.findings import Finding, FindingKind
from thirdvote.explain.plan.plans import describe_survivable_losses
from thirdvote.node_setup.conf import cluster as conf_cluster
from thirdvote.node_setup.conf.cluster import (
    ConfiguredCluster,
    explain_ffsplit_failure,
)
from thirdvote.node_setup.conf.corosync_conf import ConfigDocument
from thirdvote.node_setup.execution.host import NODE_DAEMON_UNIT, QDEVICE_UNIT
from thirdvote.node_setup.failover.timeouts import longest_wait_ms
from thirdvote.node_setup.nodes import sbd
from thirdvote.node_setup.nodes.running_cluster import (
    FIX_CONF_HINT,
    PROXMOX_CONF_PATH,
    UPGRADE_HINT,
    QuorumStatus,
)
from thirdvote.types import TlsSupport

# The arbitrator derives the device's timeout from the heartbeat interval. corosync-qdevice caps
# that interval at 120 s, which hides any timeout above this value.
MAX_DERIVABLE_TIMEOUT_MS = 150_000

# Corosync reads these keys only at startup.
RESTART_ONLY_KEYS = ("totem.cluster_name", "totem.transport", "totem.ip_version", "quorum.provider")

# Corosync's status code for success, as corosync-cmapctl prints it.
CS_OK = "1"

# How to apply a change that splits the cluster until all nodes have restarted.
SPLITTING_RESTART_STEPS = (
    "#   continue only if `corosync -t` accepts the changed file on every node",
    "#   on Proxmox VE, suspend HA, restart Corosync on one node at a time, and resume HA",
    "#   with Pacemaker, restart the whole cluster as described there, or a node can be fenced",
)

# Corosync never reloads a changed address. Once a node uses it, undoing the change does not help.
NEW_ADDRESS_STEPS = (
    "# if Corosync refuses a new address that you want, "
    "first read 'Change a node's address' in the manual. In short:",
    *SPLITTING_RESTART_STEPS,
)

# Nodes with different transports or IP versions cannot reach each other.
NEW_PROTOCOL_STEPS = (
    "# restart Corosync as in 'Change a node's address' in the manual. In short:",
    *SPLITTING_RESTART_STEPS,
)


def check(node: NodeFacts) -> Iterator[Finding]:
    """Yield the findings about a node's corosync.conf."""
    if node.conf_text is None:
        yield Finding(
            FindingKind.CONF_UNREADABLE,
            node.where,
            "corosync.conf cannot be read",
            evidence=node.conf_problem,
            remedy=("# if it is missing, copy it from another node, or: pvecm create NAME",),
        )
        return
    if node.version_problem:
        yield Finding(
            FindingKind.COROSYNC_OLD,
            node.where,
            node.version_problem,
            evidence="corosync -v",
            remedy=(f"# {UPGRADE_HINT}",),
        )
        return
    try:
        document = ConfigDocument(node.conf_text)
        if node.conf_problem:
            raise UserError(node.conf_problem, FIX_CONF_HINT)
        cluster = conf_cluster.build_cluster(document)
    except UserError as error:
        yield Finding(
            FindingKind.CONF_UNREADABLE,
            node.where,
            str(error),
            evidence=node.conf_path,
            remedy=(f"# {error.hint}",),
        )
        return

    # Findings that are the same on all nodes are attributed to the cluster, to report them once.
    cluster_wide = replace(node, where=f"cluster {cluster.name}")
    yield from _check_applied(node, document, cluster)
    yield from _check_encryption(cluster_wide, document)
    if cluster.device is None:
        yield from _check_needs_device(cluster_wide, cluster)
    else:
        yield from _check_incompatible_options(cluster_wide, cluster)
        yield from _check_device_section(cluster_wide, document)
        yield from _check_votes(cluster_wide, cluster)
        yield from _check_added_votes(cluster_wide, cluster)
        yield from _check_device_timeout(cluster_wide, document, cluster)
        yield from _check_sbd(node, document)
        yield from _check_outlook(cluster_wide, cluster)
    yield from _check_expected_votes(node, cluster)


def _check_outlook(node: NodeFacts, cluster: ConfiguredCluster) -> Iterator[Finding]:
    risk = assess(collect_facts(node)).obstacle
    # `_check_expected_votes` reports a wrong number in the file.
    if risk is not None and not cluster.votes.expects_too_many:
        remedy = hint_to_remedy(risk.remedy)
        # If the arbitrator has the same finding, it is reported once.
        kind = FindingKind.FAILOVER_AT_RISK
        yield Finding(kind, node.where, risk.sentence, remedy=remedy, assessed_level=kind.level)


def has_lease(node: NodeFacts) -> bool:
    """Return whether the node runs thirdvote-node against a thirdvote arbitrator.

    Its vote is then a *lease*, which expires unless renewed, and the daemon sends all its settings
    to the arbitrator.
    """
    return any(key.startswith(STATE_KEY_PREFIX) for key in node.runtime_conf)


def describe_unreported_timeouts(
    node: NodeFacts, document: ConfigDocument, policy: ClusterPolicy
) -> list[str]:
    """Describe the settings that the arbitrator must learn to move the vote safely and promptly.

    corosync-qdevice does not send these settings. `policy` holds what the arbitrator knows.
    """
    descriptions = []
    node_count = len(document.node_positions())
    actual_token_ms = find_longest_token_ms(node, document)
    # The arbitrator's own setting, `token_ms`, takes precedence over `told_token_ms`, which the
    # cluster has reported. Only the setting still lacks the time that Corosync adds per node.
    if policy.token_ms is None:
        known_token_ms = policy.told_token_ms
    else:
        known_token_ms = effective_token_ms(node_count, policy.token_ms)
    if known_token_ms is None:
        # The arbitrator assumes Corosync's default, which also covers a shorter timeout.
        is_token_unreported = actual_token_ms > effective_token_ms(node_count)
    elif known_token_ms == policy.consensus_token_ms:
        # A raised `consensus` has replaced the reported token timeout with a longer one.
        is_token_unreported = actual_token_ms > known_token_ms
    else:
        is_token_unreported = actual_token_ms != known_token_ms
    if is_token_unreported:
        descriptions.append(f"a token timeout of {actual_token_ms} ms")

    consensus_ms = document.number("totem.consensus")
    covered_ms = max(actual_token_ms, effective_token_ms(node_count), policy.consensus_token_ms)
    if token_for_consensus_ms(consensus_ms) > covered_ms:
        descriptions.append(f"a consensus timeout of {consensus_ms} ms")

    sync_timeout_ms = _sync_timeout_ms(document)
    if sync_timeout_ms > policy.sync_timeout_ms:
        descriptions.append(f"a sync_timeout of {sync_timeout_ms} ms")

    is_lms = document.value("quorum.device.net.algorithm") == LMS
    waits_for_all = document.number("quorum.wait_for_all") and is_lms
    if waits_for_all and not policy.wait_for_all:
        descriptions.append("wait_for_all")
    return descriptions


def _sync_timeout_ms(document: ConfigDocument) -> int:
    return document.number("quorum.device.sync_timeout") or DEFAULT_SYNC_TIMEOUT_MS


def _edit_step(node: NodeFacts, change: str) -> str:
    """Return the line of a remedy that asks for a change to corosync.conf.

    For example: "# set quorum.two_node: 0 in /etc/pve/corosync.conf, raise config_version, then:"
    """
    location = (
        node.conf_path if node.conf_path == PROXMOX_CONF_PATH else f"{node.conf_path} on all nodes"
    )
    # Corosync compares versions only if the file has one.
    document = node.document
    has_version = document is not None and document.value("totem.config_version") is not None
    raise_version = ", raise config_version" if has_version else ""
    return f"# {change} in {location}{raise_version}, then:"


def _reload_steps(
    node: NodeFacts, cluster: ConfiguredCluster, new_votes: VoteCount
) -> tuple[str, ...]:
    """Return the lines of a remedy that reload corosync.conf, after which `new_votes` apply.

    A warning comes first if the reload would cost the current members their quorum. That can
    happen while a node is off, if the expected votes were lowered or a node has several votes.
    """
    quorum = node.quorum
    if quorum is None or not quorum.quorate:
        return (RELOAD_STEP,)
    member_ids = [node_id for node_id in new_votes.nodes if node_id in quorum.members]
    if new_votes.can_survive(member_ids, quorum.has_device_vote):
        return (RELOAD_STEP,)
    offline_ids = [node_id for node_id in new_votes.nodes if node_id not in member_ids]
    missing = cluster.format_alternatives(offline_ids) or "the arbitrator"
    warning = f"# only when {missing} runs again, or this node would lose its quorum:"
    return (warning, RELOAD_STEP)


def _equalize_votes_steps(node: NodeFacts, cluster: ConfiguredCluster) -> tuple[str, ...]:
    """Return the lines of a remedy that leave no node with more than one vote."""
    new_votes = VoteCount(cap_at_one_vote(cluster.votes.nodes), cluster.device_votes)
    heavy_ids = [node_id for node_id, votes in cluster.votes.nodes.items() if votes > 1]
    edit = _edit_step(node, f"set quorum_votes: 1 for {cluster.format_alternatives(heavy_ids)}")
    return (edit, *_reload_steps(node, cluster, new_votes))


def _reconfigure_device_steps(
    node: NodeFacts, cluster: ConfiguredCluster, new_votes: VoteCount
) -> tuple[str, ...]:
    edit = _edit_step(
        node,
        f"set quorum.device.votes: {new_votes.device} "
        f"and quorum.device.net.algorithm: {new_votes.algorithm}",
    )
    return (edit, *_reload_steps(node, cluster, new_votes), restart_device_step(node))


def _check_applied(
    node: NodeFacts, document: ConfigDocument, cluster: ConfiguredCluster
) -> Iterator[Finding]:
    """Report changes to the file that the running Corosync has not applied."""
    if not node.runtime_conf:
        return
    for key in RESTART_ONLY_KEYS:
        configured = document.value(key)
        running = node.runtime_conf.get(key)
        if configured is None or running is None:
            continue
        if configured != running:
            can_split = key in ("totem.transport", "totem.ip_version")
            yield Finding(
                FindingKind.CONF_NOT_IN_FORCE,
                node.where,
                f"corosync still uses {key}: {running}, "
                "and will use the new value only after a restart",
                evidence=f"{node.conf_path} has {key}: {configured}",
                remedy=NEW_PROTOCOL_STEPS if can_split else (RESTART_COROSYNC_STEP,),
            )

    file_version = document.value("totem.config_version")
    running_version = node.runtime_conf.get("totem.config_version")
    file_host = document.value("quorum.device.net.host")
    running_host = node.runtime_conf.get("quorum.device.net.host")
    is_changed = file_version != running_version or file_host != running_host
    if is_changed or _has_unloaded_nodelist(node, cluster):
        remedy = _reload_steps(node, cluster, cluster.votes)
        if _may_refuse_reload(node, document):
            undo = _edit_step(node, "if it refuses anything else, do not restart. Undo the change")
            remedy += (*NEW_ADDRESS_STEPS, undo, RELOAD_STEP)
        yield Finding(
            FindingKind.CONF_NOT_IN_FORCE,
            node.where,
            "corosync.conf was changed, but not reloaded",
            evidence=f"{node.conf_path} has version {file_version or 'none'}, "
            f"corosync uses {running_version or 'none'}",
            remedy=remedy,
        )


def _has_unloaded_nodelist(node: NodeFacts, cluster: ConfiguredCluster) -> bool:
    """Return whether the file lists other nodes than the running Corosync does."""
    running_ids = {
        value
        for key, value in node.runtime_conf.items()
        if key.startswith("nodelist.node.") and key.endswith(".nodeid")
    }
    return bool(running_ids) and running_ids != {str(entry.node_id) for entry in cluster.nodes}


def _may_refuse_reload(node: NodeFacts, document: ConfigDocument) -> bool:
    """Return whether Corosync has refused its last reload, or the file changes a link in use."""
    running = node.runtime_conf
    if running.get("config.reload_status", CS_OK) != CS_OK:
        return True
    link_keys = [key for key in running if key.endswith(("_addr", ".knet_transport"))]
    return any(document.value(key) not in (None, running[key]) for key in link_keys)


def _check_encryption(node: NodeFacts, document: ConfigDocument) -> Iterator[Finding]:
    """Report a file that does not turn on encryption.

    A build of Corosync 3.2 that requires encryption uses it by default. Other nodes may not, so
    the file should still ask for it.
    """
    has_secauth = document.value("totem.secauth") == "on"
    cipher = document.value("totem.crypto_cipher") or ("aes256" if has_secauth else "none")
    digest = document.value("totem.crypto_hash") or ("sha256" if has_secauth else "none")
    transport = document.value("totem.transport") or "knet"
    if transport == "knet" and "none" not in (cipher, digest):
        return

    change = "totem.crypto_cipher: aes256 and totem.crypto_hash: sha256"
    if transport == "knet":
        evidence = f"totem.crypto_cipher: {cipher}, totem.crypto_hash: {digest}"
        apply_steps: tuple[str, ...] = (RELOAD_STEP,)
    else:
        evidence = f"totem.transport: {transport}"
        # If the key were removed, a reload would hide that Corosync still uses the old transport.
        change = f"totem.transport: knet, {change}"
        apply_steps = NEW_PROTOCOL_STEPS
    yield Finding(
        FindingKind.NOT_ENCRYPTED,
        node.where,
        "corosync.conf does not turn on encryption between the nodes. "
        "Some builds of Corosync 3.2 require encryption",
        evidence=evidence,
        remedy=(
            "test -e /etc/corosync/authkey || corosync-keygen   # copy this file to all nodes",
            _edit_step(node, f"set {change}"),
            *apply_steps,
        ),
    )


def _check_needs_device(node: NodeFacts, cluster: ConfiguredCluster) -> Iterator[Finding]:
    """Report a cluster that has no quorum device but would benefit from one."""
    # The cluster handles node failures with another option, such as last_man_standing.
    if cluster.incompatible_options:
        return
    votes = cluster.votes
    equal_votes = cap_at_one_vote(votes.nodes)

    if recommend_device(votes.nodes) is not None:
        if cluster.two_node:
            risk = "When they lose contact, both keep running"
        elif equal_votes != votes.nodes:
            critical = cluster.format_alternatives(votes.critical_nodes())
            risk = f"When {critical} fails, the others have no quorum"
        else:
            risk = "When half of them fail, the others have no quorum"
        yield Finding(
            FindingKind.NO_DEVICE,
            node.where,
            f"the cluster has {len(cluster.nodes)} nodes and no arbitrator. {risk}",
            evidence=f"{node.conf_path} has no quorum.device",
            remedy=(CONNECT_STEP,),
        )
    elif votes.critical_nodes() and recommend_device(equal_votes) is not None:
        yield Finding(
            FindingKind.NO_DEVICE,
            node.where,
            f"{cluster.format_alternatives(votes.critical_nodes())} has more than one vote in "
            "place of an arbitrator. When it fails, the others have no quorum",
            evidence=f"quorum_votes in {node.conf_path}",
            remedy=(*_equalize_votes_steps(node, cluster), CONNECT_STEP),
        )


def _check_incompatible_options(node: NodeFacts, cluster: ConfiguredCluster) -> Iterator[Finding]:
    if cluster.two_node:
        reload_steps = _reload_steps(node, cluster, cluster.votes)
        yield _incompatible_option_finding(node, "two_node", reload_steps)
    for option in cluster.incompatible_options:
        yield _incompatible_option_finding(node, option, (RESTART_COROSYNC_STEP,))


def _incompatible_option_finding(
    node: NodeFacts, option: str, apply_steps: tuple[str, ...]
) -> Finding:
    return Finding(
        FindingKind.DEVICE_EXCLUDED,
        node.where,
        f"corosync does not start with both a device and {option}",
        evidence=f"quorum.{option} in {node.conf_path}",
        remedy=(_edit_step(node, f"set quorum.{option}: 0"), *apply_steps),
    )


def _check_device_section(node: NodeFacts, document: ConfigDocument) -> Iterator[Finding]:
    apply_steps = (RELOAD_STEP, restart_device_step(node))
    for invalid in find_invalid_keys(document.keys):
        value = document.value(invalid.key)
        yield Finding(
            FindingKind.DEVICE_SECTION_INVALID,
            node.where,
            f"corosync-qdevice does not start: {invalid.description}",
            evidence=f"no {invalid.key}" if value is None else f"{invalid.key}: {value}",
            remedy=(_edit_step(node, "correct it"), *apply_steps),
        )
    if parse_tls_setting(document.value("quorum.device.net.tls")) is TlsSupport.UNSUPPORTED:
        # With `tls: on` alone, a node whose certificate is missing or old would lose the vote.
        yield Finding(
            FindingKind.DEVICE_TLS_OFF,
            node.where,
            "TLS is off, so any host can pretend to be the arbitrator",
            evidence="quorum.device.net.tls: off",
            remedy=(
                "# do this while all nodes are up and in contact. "
                "If TLS is off on the arbitrator too, turn it on first",
                RECONNECT_STEP,
            ),
        )


def _check_votes(node: NodeFacts, cluster: ConfiguredCluster) -> Iterator[Finding]:
    """Check that the device suits the nodes' votes.

    At most one problem is reported, because its remedy changes the votes. There are three remedies:

    - Remove the device, if no device would help, even with one vote per node, and the cluster
      survives fewer node failures while the arbitrator is down than it would without a device.
    - Reconfigure the device, if `recommend_device` finds one that suits the current votes.
    - Otherwise, limit each node to one vote.
    """
    node_votes = cluster.votes.nodes
    recommended = recommend_device(node_votes)
    no_device_fits = recommended is None and recommend_device(cap_at_one_vote(node_votes)) is None
    failures_without_device = VoteCount(node_votes).tolerated_failures()
    failures_with_device_down = cluster.votes.tolerated_failures(arbitrator=False)
    if no_device_fits and failures_without_device > failures_with_device_down:
        yield _unneeded_device_finding(node, cluster)
        return

    message = _describe_vote_problem(cluster)
    if not message:
        return
    if recommended is None:
        remedy = _equalize_votes_steps(node, cluster)
    else:
        remedy = _reconfigure_device_steps(node, cluster, recommended)
    yield Finding(
        FindingKind.VOTES_UNEQUAL,
        node.where,
        message,
        evidence=f"quorum_votes in {node.conf_path}",
        remedy=remedy,
    )


def _check_added_votes(node: NodeFacts, cluster: ConfiguredCluster) -> Iterator[Finding]:
    """Report votes that `corosync-quorumtool -v` has added, and that a reload removes."""
    members = node.quorum.members if node.quorum is not None else {}
    # Quorum may depend on such a vote while a node is down, or has no vote in the file.
    if not all(entry.votes and entry.node_id in members for entry in cluster.nodes):
        return
    for entry in cluster.nodes:
        votes = members[entry.node_id].votes
        if votes > entry.votes:
            yield Finding(
                FindingKind.VOTES_UNEQUAL,
                node.where,
                f"{entry.label} has {votes} votes, but corosync.conf gives it only {entry.votes}",
                evidence="corosync-quorumtool -s",
                remedy=(*_reload_steps(node, cluster, cluster.votes), restart_device_step(node)),
            )


def _unneeded_device_finding(node: NodeFacts, cluster: ConfiguredCluster) -> Finding:
    votes = cluster.votes
    if len(votes.nodes) == 1:
        message = (
            "a single node does not need an arbitrator, and has no quorum while this one is down"
        )
    else:
        names = {configured.node_id: configured.label for configured in cluster.nodes}
        message = (
            f"{len(votes.nodes)} nodes do not need an arbitrator. "
            f"Without one, {describe_survivable_losses(VoteCount(votes.nodes), names)}. "
            "While this one is down, "
            f"{NO_RISKS.describe_tolerance(votes.tolerated_failures(arbitrator=False))}"
        )
    remedy: tuple[str, ...] = (f"# {REMOVE_HINT}",)
    tolerated = votes.tolerated_failures()
    if tolerated > VoteCount(votes.nodes).tolerated_failures():
        # The owner may have chosen the device for this, and quorum may depend on it right now.
        message += f". But while it is up, {NO_RISKS.describe_tolerance(tolerated)}"
        remedy = (
            "# keep the arbitrator if you ever turn off most of the nodes",
            "# otherwise, start all nodes, and then follow 'Disconnecting' in the manual",
        )
    return Finding(
        FindingKind.ODD_NODES,
        node.where,
        message,
        evidence=f"nodelist in {node.conf_path}",
        remedy=remedy,
    )


def _describe_vote_problem(cluster: ConfiguredCluster) -> str:
    """Describe the first problem with the distribution of votes, or return an empty string."""
    votes = cluster.votes
    if message := explain_ffsplit_failure(cluster):
        return message
    if essential_ids := votes.critical_nodes():
        return (
            f"when {cluster.format_alternatives(essential_ids)} fails, the others have no quorum, "
            "even with the arbitrator"
        )
    # A negative tolerance means that there is no quorum even before a node fails.
    if votes.tolerated_failures(arbitrator=False) < 0:
        return (
            f"the device has {votes.device} votes, so while the arbitrator is down, "
            "there is no quorum even with all nodes"
        )
    return ""


def _check_expected_votes(node: NodeFacts, cluster: ConfiguredCluster) -> Iterator[Finding]:
    """Compare the expected votes, from which Corosync derives the quorum, with the sum of votes.

    If the file does not set expected_votes, the running Corosync's value is checked instead.
    """
    total_votes = cluster.node_votes + cluster.device_votes
    reload_steps = _reload_steps(node, cluster, replace(cluster.votes, expected=total_votes))

    if cluster.expected_votes is None:
        # After a lone boot, Corosync expects only the nodes' votes, and a reload does not change
        # that. It is harmless if both numbers need the same majority.
        has_same_quorum = cluster.node_votes // 2 == total_votes // 2
        minimum_votes = cluster.node_votes if has_same_quorum else total_votes
        if node.quorum is not None and node.quorum.expected_votes < minimum_votes:
            can_reload_help = (
                _expected_after_reload(cluster, node.quorum) > node.quorum.expected_votes
            )
            yield Finding(
                FindingKind.EXPECTED_VOTES_WRONG,
                node.where,
                f"corosync expects {node.quorum.expected_votes} votes, "
                f"but by its file there are {total_votes}",
                evidence="corosync-quorumtool -s",
                remedy=reload_steps if can_reload_help else (_rejoin_step(cluster, node.quorum),),
            )
    elif cluster.expected_votes != total_votes:
        message = f"expected_votes must be {total_votes}: {cluster.node_votes} of the nodes"
        if cluster.device_votes:
            message += f" and {cluster.device_votes} of the device"
        if cluster.expected_votes < total_votes:
            message += ". It is lower, so a node that starts alone can have quorum"
        yield Finding(
            FindingKind.EXPECTED_VOTES_WRONG,
            node.where,
            message,
            evidence=f"quorum.expected_votes: {cluster.expected_votes}",
            remedy=(_edit_step(node, f"set expected_votes: {total_votes}"), *reload_steps),
        )


def _expected_after_reload(cluster: ConfiguredCluster, quorum: QuorumStatus) -> int:
    """Return the votes that Corosync expects after it has loaded a file without expected_votes."""
    if cluster.device is not None and cluster.device.votes is None:
        # Corosync adds the device's votes to those of the node list only if it derives them itself.
        return cluster.node_votes + cluster.device_votes
    member_votes = sum(entry.votes for entry in cluster.nodes if entry.node_id in quorum.members)
    return max(cluster.node_votes, member_votes + cluster.device_votes)


def _rejoin_step(cluster: ConfiguredCluster, quorum: QuorumStatus) -> str:
    missing = [entry.label for entry in cluster.nodes if entry.node_id not in quorum.members]
    return (
        f"# start {join_words(missing)}, or repair the network. "
        "Corosync raises the number as nodes join"
    )


def _check_device_timeout(
    node: NodeFacts, document: ConfigDocument, cluster: ConfiguredCluster
) -> Iterator[Finding]:
    """Report a quorum.device.timeout that delays failover, or does not outlast a short pause."""
    # With a lease, thirdvote-node sets a shorter timeout in Corosync than the file has, and keeps
    # the vote while the arbitrator pauses.
    if has_lease(node):
        return
    timeout_ms = document.number("quorum.device.timeout") or DEFAULT_TIMEOUT_MS
    sync_timeout_ms = _sync_timeout_ms(document)
    token_timeout_ms = find_longest_token_ms(node, document)
    recommended_ms = recommend_timeout_ms(token_timeout_ms)

    loses_several = cluster.may_move_vote_after_multi_loss
    scenario = describe_power_cut(loses_several)
    node_count = len(cluster.nodes)
    failover_s = estimate_failover_s(
        token_timeout_ms, timeout_ms, node_count, loses_several=loses_several
    )
    tuned_failover_s = estimate_failover_s(
        token_timeout_ms, recommended_ms, node_count, loses_several=loses_several
    )

    # A timeout below Corosync's default was chosen deliberately, so it is not reported as slow.
    if timeout_ms >= DEFAULT_TIMEOUT_MS and recommended_ms < timeout_ms:
        # Without the option, `tune` keeps such a timeout if it is in the file.
        option = f" --timeout {recommended_ms}" if document.number("quorum.device.timeout") else ""
        yield Finding(
            FindingKind.HAND_OVER_SLOW,
            node.where,
            f"after {scenario}, failover can take {failover_s:.0f} s, "
            f"but only {tuned_failover_s:.0f} s with quorum.device.timeout: {recommended_ms}",
            evidence=f"quorum.device.timeout: {timeout_ms}, sync_timeout: {sync_timeout_ms}, "
            f"token timeout: {token_timeout_ms}",
            remedy=(
                f"{node.tune_command}{option}   # sets it on all nodes",
                f"# or, if the arbitrator is thirdvote, run {NODE_DAEMON_UNIT} "
                f"in place of {QDEVICE_UNIT}, on one node after the other:",
                f"systemctl disable --now {QDEVICE_UNIT} "
                f"&& systemctl enable --now {NODE_DAEMON_UNIT}",
            ),
        )

    # After a ring change, Corosync waits at most sync_timeout for the vote. A short sync_timeout,
    # such as the watchdog daemon SBD needs, therefore leaves no room for a longer timeout.
    can_increase = longest_wait_ms(recommended_ms, token_timeout_ms) <= sync_timeout_ms
    if timeout_ms < RECOMMENDED_TIMEOUT_MS and can_increase:
        tradeoff = (
            "With the longer timeout, the vote takes up to "
            f"{tuned_failover_s - failover_s:.1f} s more after {scenario}"
        )
        yield Finding(
            FindingKind.TIMEOUT_SHORT,
            node.where,
            "while one node is down, the other node loses quorum if the arbitrator pauses for 2 s. "
            f"With quorum.device.timeout: {recommended_ms}, it keeps quorum",
            evidence=f"quorum.device.timeout: {timeout_ms}. {tradeoff}",
            remedy=(f"{node.tune_command} --timeout {recommended_ms}   # sets it on all nodes",),
        )


def _check_sbd(node: NodeFacts, document: ConfigDocument) -> Iterator[Finding]:
    """Report a diskless SBD whose watchdog would fire while Corosync waits for the arbitrator."""
    sync_timeout_ms = _sync_timeout_ms(document)
    if node.sbd is None:
        return
    if conflict := sbd.describe_conflict([node.sbd], sync_timeout_ms):
        _, edit = conflict
        tune = f"{node.tune_command}   # sets timeouts that SBD accepts"
        # `tune` refuses to run while a node lacks the vote.
        can_tune = node.quorum is not None and node.quorum.has_device_vote
        yield Finding(
            FindingKind.SBD_RESETS,
            node.where,
            f"SBD fences this node, because its watchdog waits {node.sbd.watchdog_s} s, "
            "but corosync waits longer for the arbitrator",
            evidence=f"SBD_WATCHDOG_TIMEOUT in {node.sbd.conf_path}, "
            f"and quorum.device.sync_timeout: {sync_timeout_ms}",
            remedy=(tune if can_tune else f"# {edit}",),
        )
