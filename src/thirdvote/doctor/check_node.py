"""Check a node's services, membership and clock. `thirdvote status` uses these checks too.

`check_device` covers the node's quorum device and its vote.
"""

from __future__ import annotations

from collections.abc import Iterator

from thirdvote.core.model.node_names import format_node
from thirdvote.core.portable.outlook import CANCEL_WAIT_FOR_ALL_COMMAND
from thirdvote.doctor import check_device
from thirdvote.doctor.check_device import (
    DEVICE_UNITS,
    device_unit,
    device_units_in_use,
    has_device,
)
from thirdvote.doctor.observations import NodeFacts
from thirdvote.doctor.remedies import RECONNECT_STEP, START_COROSYNC_STEP
from thirdvote.explain.findings import Finding, FindingKind
from thirdvote.node_setup.execution.host import NODE_DAEMON_UNIT, QDEVICE_UNIT

# The programs that thirdvote-node needs. The others that we look for are part of corosync-qdevice.
COROSYNC_TOOLS = ("corosync-cfgtool", "corosync-quorumtool")

INSTALL_COMMAND = (
    "apt-get install corosync-qdevice   # dnf or zypper install corosync-qdevice on others"
)

STANDALONE_TEXT = "this node runs alone on purpose: it has quorum with its own vote"
STANDALONE_HINT = "# to end this, follow 'Return to two nodes' in the manual"
EXTRA_VOTE_HINT = (
    "# if the arbitrator is off, start it while the other node is off. "
    "See 'One node alone' in the manual"
)
WAIT_FOR_ALL_TEXT = (
    "this node has no quorum, because it waits until it has seen all nodes (wait_for_all)"
)
FORCE_QUORUM_HINT = (
    "# start the missing nodes. Only if they are certainly powered off, to continue without them:",
    CANCEL_WAIT_FOR_ALL_COMMAND,
)


def check(node: NodeFacts) -> Iterator[Finding]:
    """Yield the findings about a node's services, membership, vote and clock."""
    yield from _check_programs(node)
    yield from _check_units(node)
    if node.quorum is None:
        yield from _check_corosync_down(node)
    else:
        yield from _check_quorum(node)
        yield from _check_missing_members(node)
        yield from _check_links(node)
        yield from _check_cluster_renamed(node)
        yield from check_device.check(node)
        yield from _check_stop_order(node)
        yield from _check_guard_files(node)
    if node.clock_synchronized is False:
        yield unsynchronized_clock_finding(node.where)


def unsynchronized_clock_finding(where: str) -> Finding:
    """Return the finding for a node or arbitrator whose clock is not synchronized."""
    return Finding(
        FindingKind.CLOCK_NOT_SYNCHRONIZED,
        where,
        "the clock is not synchronized, so valid certificates may be refused, "
        "and the logs of several hosts cannot be compared",
        evidence="timedatectl",
        remedy=("timedatectl set-ntp true",),
    )


def has_unused_conf(node: NodeFacts) -> bool:
    """Return whether the host's corosync.conf is unused, or just the package's default.

    An arbitrator's host with such a file should not be treated as a cluster node.
    """
    if has_device(node) or node.quorum_hangs:
        return False
    if node.quorum is None:
        return True
    return len(node.quorum.members) < 2 and len(node.configured_names) < 2


def has_default_conf(node: NodeFacts) -> bool:
    """Return whether corosync.conf resembles the package's default: one node and no device."""
    if node.document is None or has_device(node):
        return False
    return len(node.configured_names) < 2


def runs_alone(node: NodeFacts) -> bool:
    """Return whether an administrator has forced this node's quorum (docs/forced-node.md)."""
    quorum = node.quorum
    if quorum is None or not quorum.quorate:
        return False
    is_only_member = set(quorum.members) == {quorum.node}
    expects_only_itself = quorum.expected_votes == quorum.node_votes
    return has_device(node) and is_only_member and (expects_only_itself or _has_extra_vote(node))


def _has_extra_vote(node: NodeFacts) -> bool:
    """Return whether a lone node has more votes than corosync.conf gives it."""
    quorum = node.quorum
    return quorum is not None and any(
        configured.node_id == quorum.node and configured.votes < quorum.node_votes
        for configured in node.configured_nodes
    )


def standalone_finding(node: NodeFacts) -> Finding:
    """Return the finding for a node for which `runs_alone` is true."""
    quorum = node.quorum
    assert quorum is not None
    # Without a daemon, a returning arbitrator would take this node for dead.
    has_kept_daemon = _has_extra_vote(node) and node.daemon is not None
    votes = f"Expected votes: {quorum.expected_votes}, and this node has {quorum.node_votes}"
    return Finding(
        FindingKind.RUNS_ALONE,
        node.where,
        STANDALONE_TEXT,
        evidence=f"corosync-quorumtool -s: {votes}",
        remedy=(EXTRA_VOTE_HINT if has_kept_daemon else STANDALONE_HINT,),
    )


def _check_programs(node: NodeFacts) -> Iterator[Finding]:
    missing = list(node.missing_programs)
    if device_unit(node) == NODE_DAEMON_UNIT:
        missing = [program for program in missing if program in COROSYNC_TOOLS]
    if missing:
        yield Finding(
            FindingKind.PROGRAM_MISSING,
            node.where,
            f"not installed: {', '.join(missing)}",
            evidence="command -v",
            remedy=(INSTALL_COMMAND,),
        )


def _check_units(node: NodeFacts) -> Iterator[Finding]:
    for unit in node.units:
        if not unit.is_active or unit.is_enabled:
            continue
        is_device_unit = unit.name in DEVICE_UNITS
        if is_device_unit and not has_device(node):
            continue
        command = ("systemctl", "enable", unit.name)
        yield Finding(
            FindingKind.UNIT_NOT_ENABLED,
            node.where,
            f"{unit.name} is running but will not start at the next boot",
            evidence=f"systemctl is-enabled {unit.name}",
            remedy=(" ".join(command),),
            fix=command if is_device_unit else (),
        )

    if sum(unit.is_enabled for unit in device_units_in_use(node)) > 1:
        unused_unit = QDEVICE_UNIT if device_unit(node) == NODE_DAEMON_UNIT else NODE_DAEMON_UNIT
        yield Finding(
            FindingKind.TWO_DAEMONS_ENABLED,
            node.where,
            f"{QDEVICE_UNIT} and {NODE_DAEMON_UNIT} are both enabled, but only one can run: "
            f"the next boot starts {NODE_DAEMON_UNIT}",
            evidence=f"systemctl is-enabled {QDEVICE_UNIT} {NODE_DAEMON_UNIT}",
            remedy=(f"systemctl disable {unused_unit}",),
        )


def _check_corosync_down(node: NodeFacts) -> Iterator[Finding]:
    show_log = "journalctl -u corosync -n 20"
    if node.quorum_hangs:
        yield Finding(
            FindingKind.COROSYNC_HANGS,
            node.where,
            "corosync is running but does not answer",
            evidence="corosync-quorumtool -s",
            remedy=("systemctl status corosync", show_log),
        )
    # A missing tool or corosync.conf has its own finding.
    elif "corosync-quorumtool" not in node.missing_programs and node.conf_text is not None:
        message = "corosync does not report its votes, and may not be running"
        if any(unit.name == "corosync" and not unit.is_active for unit in node.units):
            message = "corosync is not running, so this node is not part of the cluster"
        yield Finding(
            FindingKind.COROSYNC_NOT_RUNNING,
            node.where,
            message,
            evidence=node.quorum_problem,
            remedy=(START_COROSYNC_STEP, show_log),
        )


def _check_quorum(node: NodeFacts) -> Iterator[Finding]:
    quorum = node.quorum
    assert quorum is not None
    if quorum.quorate:
        return
    remedy: tuple[str, ...]
    if quorum.waits_for_all:
        message = WAIT_FOR_ALL_TEXT
        remedy = FORCE_QUORUM_HINT
    else:
        message = "this node has no quorum, so its services stop"
        remedy = ("corosync-quorumtool -s   # shows which nodes are missing",)
    verb = "is" if quorum.quorum == 1 else "are"
    evidence = (
        f"{quorum.total_votes} of {quorum.expected_votes} votes, {quorum.quorum} {verb} needed"
    )
    yield Finding(FindingKind.NOT_QUORATE, node.where, message, evidence=evidence, remedy=remedy)


def _check_missing_members(node: NodeFacts) -> Iterator[Finding]:
    assert node.quorum is not None
    names = node.configured_names
    missing = [
        format_node(node_id, names) for node_id in names if node_id not in node.quorum.members
    ]
    if not missing:
        return
    symptom = f"this node does not see {', '.join(missing)}"
    if node.loopback_address:
        yield Finding(
            FindingKind.NODES_MISSING,
            node.where,
            f"{symptom}, because corosync uses its address {node.loopback_address}, "
            "which no other host can reach",
            evidence="corosync-cfgtool -s",
            remedy=(
                "# in /etc/hosts, give the node's own name its address in the network, "
                "on all nodes, then:",
                "systemctl restart corosync",
            ),
        )
    else:
        yield Finding(
            FindingKind.NODES_MISSING,
            node.where,
            f"{symptom}, which may be down, or the network between the nodes is down",
            evidence="corosync-quorumtool -s",
            remedy=("corosync-cfgtool -n",),
        )


def _check_links(node: NodeFacts) -> Iterator[Finding]:
    """Report each link that is down while another one keeps the nodes together."""
    assert node.quorum is not None
    peers = node.quorum.members.keys() - {node.quorum.node}
    for link, unreachable in node.unreachable_by_link.items():
        names = [
            format_node(node_id, node.configured_names)
            for node_id in unreachable
            if node_id in peers
        ]
        if names:
            yield Finding(
                FindingKind.LINK_DOWN,
                node.where,
                f"corosync's link {link} to {', '.join(names)} is down, "
                "so the cluster splits if the remaining links fail",
                evidence="corosync-cfgtool -s",
                remedy=(
                    f"# check the cables, switches and firewalls of ring{link}_addr, then:",
                    "corosync-cfgtool -s",
                ),
            )


def _check_cluster_renamed(node: NodeFacts) -> Iterator[Finding]:
    """Report a new cluster name that will stop matching the certificate when Corosync restarts.

    The arbitrator compares the certificate with the name that the running Corosync uses.
    """
    document = node.document
    certificate = node.database.certificate if node.database is not None else None
    if document is None or certificate is None:
        return
    new_name = document.value("totem.cluster_name")
    running_name = node.runtime_conf.get("totem.cluster_name")
    if not new_name or new_name == running_name:
        return
    if certificate.subject != running_name or not has_device(node):
        return
    yield Finding(
        FindingKind.CLUSTER_RENAMED,
        node.where,
        "after the next restart of corosync, the cluster has no vote. "
        f"It is then called {new_name!r}, but its certificate is for {running_name!r}",
        evidence="corosync-cmapctl -g totem.cluster_name",
        remedy=(
            f"# to keep the old name, change totem.cluster_name in {node.conf_path} back",
            "# to use the new name, restart corosync on all nodes, and then:",
            RECONNECT_STEP,
        ),
    )


def _check_stop_order(node: NodeFacts) -> Iterator[Finding]:
    uses_qdevice = has_device(node) and device_unit(node) == QDEVICE_UNIT
    if uses_qdevice and node.stops_before_guests:
        yield Finding(
            FindingKind.STOPS_BEFORE_GUESTS,
            node.where,
            "if this node has HA guests, and you shut it down while the other node is down, "
            "its watchdog fences it before they have stopped",
            evidence=f"systemctl show -p Before {QDEVICE_UNIT}: without pve-ha-lrm.service",
            remedy=(f"{node.tune_command}   # corrects the order",),
        )


def _check_guard_files(node: NodeFacts) -> Iterator[Finding]:
    """Report missing or outdated helper files.

    The *boot guard* keeps a booting node from starting guests until /etc/pve is synchronized.
    `thirdvote-take-over` lets a node that waits for the vote continue without the awaited nodes.
    """
    # Imported late, because `thirdvote status` does not run this check and must start fast.
    from thirdvote.node_setup.nodes.node_files import (
        BOOT_GUARDS,
        CLUSTER_COMMAND,
        REPORT_FILES,
        SHUTDOWN_NOTICE,
        TAKE_OVER,
        UPGRADE_HOOK,
    )

    if not has_device(node):
        return
    lacks_hook = any(file.path in node.missing_guard_files for file in UPGRADE_HOOK)
    if any(guard.path in node.missing_guard_files for guard in BOOT_GUARDS):
        message = (
            "the boot guard is missing or incomplete, "
            "so a guest can start on two nodes when a node boots next to a waiting one"
        )
    elif lacks_hook and device_unit(node) == QDEVICE_UNIT:
        message = (
            f"the upgrade hook is missing, so an upgrade of {QDEVICE_UNIT} "
            "leaves this node without the arbitrator's vote"
        )
    elif TAKE_OVER.path in node.missing_guard_files:
        message = (
            "thirdvote-take-over is missing, which this node needs to take over from a broken node"
        )
    elif any(file.path in node.missing_guard_files for file in REPORT_FILES):
        message = "the node lacks the timer that reports changed timeouts and dead links"
    elif node.outdated_guard_files:
        message = "a helper file is outdated, or has been changed"
    elif any(file.path in node.missing_guard_files for file in SHUTDOWN_NOTICE):
        message = "the shutdown notice is missing, so ok-to-stop can miss this node's shutdown"
    elif CLUSTER_COMMAND.path in node.missing_guard_files:
        message = "thirdvote-cluster is missing, which the hourly check of the guests needs"
    else:
        return
    evidence = [f"{path} does not exist" for path in node.missing_guard_files]
    evidence += [f"{path} differs from this version's file" for path in node.outdated_guard_files]
    yield Finding(
        FindingKind.BOOT_GUARD_FILES,
        node.where,
        message,
        evidence="; ".join(evidence),
        remedy=(f"{node.tune_command}   # installs the current files",),
    )
