"""Select the hosts to examine, collect their observations, and run the repairs of `--fix`.

Only the local host is ever examined as an arbitrator. Nodes are selected in one of two ways:

- If the user names nodes, exactly these are examined, over SSH.
- Otherwise, if the local host is a node, it is examined directly, and the other nodes in its
  corosync.conf over SSH. `DoctorOptions.role` and `local_only` can narrow this.

Each host's observations carry a name, `where`, which its findings repeat. A repair uses this name
to find the host on which it has to run.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import NamedTuple

from thirdvote.common.storage.data_lock import format_command_for_running
from thirdvote.common.storage.private_file import change_mode
from thirdvote.core.portable.quorum_device import Dependency
from thirdvote.core.portable.quoting import format_command
from thirdvote.core.settings import Settings
from thirdvote.doctor import check_node, collect_arbitrator, collect_node
from thirdvote.doctor.checks import Observations
from thirdvote.doctor.observations import ArbitratorFacts, ControlSocketState, NodeFacts
from thirdvote.doctor.remote import RemoteHost
from thirdvote.errors import UserError
from thirdvote.explain.findings import Finding
from thirdvote.node_setup.conf import cluster as conf_cluster
from thirdvote.node_setup.conf.cluster import ConfiguredNode
from thirdvote.node_setup.conf.corosync_conf import ConfError
from thirdvote.node_setup.execution.host import (
    Host,
    LocalHost,
    SshHost,
    SshMultiplexer,
    connect_to_node,
)
from thirdvote.node_setup.failover import dependencies
from thirdvote.node_setup.nodes import running_cluster
from thirdvote.node_setup.nodes.running_cluster import (
    RELOAD_COMMAND,
    NodeHost,
    RunningCluster,
    reload,
)

# How many nodes are examined at once. The threads mostly wait for remote programs.
MAX_CONCURRENCY = 8

THIS_HOST = "this host"

# `--fix` runs only commands with one of these prefixes. None of them can cost a node its vote or
# quorum: they change file modes, start daemons that should be running, or reload a corosync.conf
# that changes neither nodes nor votes.
ALLOWED_FIX_COMMANDS = (("chmod",), ("systemctl", "start"), ("systemctl", "enable"), RELOAD_COMMAND)


@dataclass(frozen=True)
class DoctorOptions:
    """The command-line options that select what to examine."""

    settings: Settings
    # Examine this host only as an "arbitrator" or a "node". None detects its roles.
    role: str | None
    # Nodes to examine over SSH. If empty, the other nodes of this host's cluster are examined,
    # unless `local_only` is set.
    node_names: Sequence[str]
    local_only: bool
    # The SSH command and its options.
    ssh: Sequence[str]


@dataclass
class CollectedData:
    """The observations, and the hosts on which repairs can run, keyed by `Finding.where`."""

    observations: Observations
    hosts: dict[str, Host] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class FixResult:
    """The outcome of one repair, as printed by `--json`. `problem` is empty on success."""

    where: str
    command: str
    problem: str


class _RemoteNode(NamedTuple):
    name: str
    connect: Callable[[], RemoteHost]


def examine(options: DoctorOptions, connections: SshMultiplexer) -> CollectedData:
    """Collect observations from this host and the selected nodes.

    Raises:
        UserError: If there is nothing to examine.
    """
    local_host = LocalHost(THIS_HOST)
    arbitrators, local_node = _examine_local_host(local_host, options)
    hosts: dict[str, Host] = {local_host.name: local_host}
    nodes: list[NodeFacts] = []
    remote_nodes = [
        _RemoteNode(name, partial(SshHost, name, name, options.ssh, connections=connections))
        for name in options.node_names
    ]
    if local_node is not None:
        hosts[local_node.where] = local_host
        nodes.append(local_node)
        if not options.local_only:
            remote_nodes += _list_peers(local_node, options, connections)
    if not (arbitrators or nodes or remote_nodes):
        raise _nothing_to_examine_error(options)

    unreachable: dict[str, UserError] = {}
    with ThreadPoolExecutor(MAX_CONCURRENCY) as pool:
        results = pool.map(_examine_remote_node, remote_nodes)
        for remote_node, result in zip(remote_nodes, results, strict=True):
            if isinstance(result, UserError):
                unreachable[remote_node.name] = result
                continue
            host, node = result
            if options.node_names:
                node = replace(node, tune_command=_remote_tune_command(options))
            hosts[host.name] = host
            nodes.append(node)

    clock_synchronized = collect_node.is_clock_synchronized(local_host)
    node_dependencies = _find_dependencies(nodes, hosts)
    observations = Observations(
        now=datetime.now(UTC),
        arbitrators=tuple(arbitrators),
        nodes=tuple(nodes),
        unreachable_nodes=unreachable,
        clock_synchronized=clock_synchronized,
        where=THIS_HOST,
        dependencies=node_dependencies,
    )
    return CollectedData(observations, hosts)


def _examine_local_host(
    host: LocalHost, options: DoctorOptions
) -> tuple[list[ArbitratorFacts], NodeFacts | None]:
    """Return the host's arbitrators, and its facts as a node (None if it does not count as one)."""
    arbitrators = [] if options.role == "node" else _examine_arbitrators(host, options)
    if options.role == "arbitrator" or options.node_names or not collect_node.is_node(host):
        return arbitrators, None

    node = collect_node.collect(host, is_this_host=True)
    if options.role is None:
        # Installing packages leaves traces of both roles, so ignore a role that is not in use.
        if not check_node.has_default_conf(node):
            arbitrators = [arbitrator for arbitrator in arbitrators if not _is_unused(arbitrator)]
        if arbitrators and check_node.has_unused_conf(node):
            return arbitrators, None

    entry = _find_nodelist_entry(node)
    if entry is not None:
        node = replace(node, where=f"{entry.label} ({THIS_HOST})")
    return arbitrators, node


def _examine_arbitrators(host: Host, options: DoctorOptions) -> list[ArbitratorFacts]:
    arbitrators = []
    if collect_arbitrator.is_arbitrator(options.settings):
        arbitrators.append(collect_arbitrator.collect(host, options.settings))
    if collect_arbitrator.is_stock_arbitrator():
        arbitrators.append(collect_arbitrator.collect_stock(host))
    if not arbitrators and options.role == "arbitrator":
        # The user expects an arbitrator here, so report why there is none.
        arbitrators.append(collect_arbitrator.collect(host, options.settings))
    return arbitrators


def _is_unused(arbitrator: ArbitratorFacts) -> bool:
    """Return whether an arbitrator is stopped and disabled.

    This is common on nodes: the package starts an arbitrator, and its data outlives the service.
    """
    is_enabled = any(unit.is_enabled for unit in arbitrator.units)
    return arbitrator.control_state is ControlSocketState.NOT_RUNNING and not is_enabled


def _nothing_to_examine_error(options: DoctorOptions) -> UserError:
    if command := format_command_for_running("doctor"):
        return UserError(
            f"the arbitrator on this host does not use the data directory {options.settings.data}",
            f"run {command}",
        )
    return UserError(
        "this host is neither an arbitrator nor a node of a cluster",
        "run it on one of them, or name nodes that ssh reaches as root: "
        "`thirdvote doctor NODE...`. For an arbitrator in another directory, add --data DIR",
    )


def _find_nodelist_entry(node: NodeFacts) -> ConfiguredNode | None:
    """Find the node in its own corosync.conf: by ID if Corosync is running, else by address."""
    for entry in node.configured_nodes:
        if node.quorum is not None:
            is_match = entry.node_id == node.quorum.node
        else:
            is_match = any(address in node.addresses for address in entry.addresses)
        if is_match:
            return entry
    return None


def _list_peers(
    node: NodeFacts, options: DoctorOptions, connections: SshMultiplexer
) -> list[_RemoteNode]:
    local_entry = _find_nodelist_entry(node)
    is_proxmox = node.conf_path == running_cluster.PROXMOX_CONF_PATH
    return [
        _RemoteNode(
            entry.label, partial(connect_to_node, entry, options.ssh, is_proxmox, connections)
        )
        for entry in node.configured_nodes
        if entry != local_entry
    ]


def _examine_remote_node(remote_node: _RemoteNode) -> tuple[RemoteHost, NodeFacts] | UserError:
    """Examine a node. An error is returned, so that it does not affect the other nodes."""
    try:
        host = remote_node.connect()
        return host, collect_node.collect(host, is_this_host=False)
    except UserError as error:
        return error


def _remote_tune_command(options: DoctorOptions) -> str:
    """Return the `thirdvote tune` command that reaches the same nodes in the same way."""
    command = ["thirdvote", "tune", *options.node_names]
    if tuple(options.ssh) != ("ssh",):
        command += ["--ssh", shlex.join(options.ssh)]
    return format_command(*command)


def _find_dependencies(
    nodes: Sequence[NodeFacts], hosts: Mapping[str, Host]
) -> tuple[Dependency, ...]:
    """Find the services that would fail together with a node of the first node's cluster."""
    if not nodes:
        return ()
    try:
        cluster = conf_cluster.parse_cluster(nodes[0].conf_text or "")
    except ConfError:
        return ()
    if cluster.device is None or not cluster.device.host:
        return ()

    examined = []
    for node in nodes:
        entry = _find_nodelist_entry(node)
        # The nodes on the command line may belong to different clusters.
        if entry is not None and entry in cluster.nodes:
            examined.append(NodeHost(entry, hosts[node.where]))
    if not examined:
        return ()

    examined_entries = [node_host.node for node_host in examined]
    unexamined = tuple(entry for entry in cluster.nodes if entry not in examined_entries)
    is_proxmox = nodes[0].conf_path == running_cluster.PROXMOX_CONF_PATH
    running = RunningCluster(cluster, "", is_proxmox, tuple(examined), unexamined)
    try:
        return (
            dependencies.find_dependencies(running, cluster.device.host, cluster.device.port) or ()
        )
    except UserError:
        # A node has become unreachable since it was examined.
        return ()


def run_repairs(
    findings: Sequence[Finding], hosts: Mapping[str, Host], announce: Callable[[str], None]
) -> list[FixResult]:
    """Announce and run the findings' safe repairs. Each command runs at most once per host."""
    repairs = dict.fromkeys(
        (finding.where, finding.fix) for finding in findings if is_safe_repair(finding.fix)
    )
    results = []
    for where, command in repairs:
        if where in hosts:
            results.append(_run_repair(hosts[where], command, announce))
    return results


def is_safe_repair(command: Sequence[str]) -> bool:
    """Return whether `--fix` may run a command."""
    return any(tuple(command[: len(prefix)]) == prefix for prefix in ALLOWED_FIX_COMMANDS)


def _run_repair(host: Host, command: Sequence[str], announce: Callable[[str], None]) -> FixResult:
    command_line = shlex.join(command)
    announce(f"{host.name}: {command_line}")
    try:
        match command:
            case ("chmod", mode, path) if mode.isdigit() and isinstance(host, LocalHost):
                # The program chmod would follow a link that has appeared since the examination.
                change_mode(Path(path), int(mode, 8), top=Path("/"))
                return FixResult(host.name, command_line, problem="")
        result = reload(host) if tuple(command) == RELOAD_COMMAND else host.run(*command)
    except OSError as error:
        return FixResult(host.name, command_line, problem=error.strerror or str(error))
    except UserError as error:
        return FixResult(host.name, command_line, problem=str(error))
    return FixResult(host.name, command_line, problem=result.last_line if result.status else "")
