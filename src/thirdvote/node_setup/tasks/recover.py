"""Restart Corosync on nodes that were left with different versions of corosync.conf.

This happens if a run is killed after it has written only some nodes' files, and the nodes then
reboot: Corosync exits at startup if another node has a higher config_version. A new run needs a
running cluster, so this repair comes first. Proxmox VE synchronises the files by itself.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from thirdvote.errors import UserError
from thirdvote.node_setup.conf import cluster
from thirdvote.node_setup.conf.cluster import ConfiguredNode
from thirdvote.node_setup.conf.corosync_conf import ConfigDocument
from thirdvote.node_setup.execution.host import (
    Host,
    LinePrinter,
    filter_hosts,
    map_hosts,
    path_exists,
    run_checked,
)
from thirdvote.node_setup.execution.steps import InterruptFlag, SetupStep
from thirdvote.node_setup.nodes import sbd
from thirdvote.node_setup.nodes.journal import JOURNAL_PATH, ConfFile, read_conf_file
from thirdvote.node_setup.nodes.running_cluster import (
    CONF_PATH,
    EXIT_INQUORATE,
    EXIT_QUORATE,
    PROXMOX_CONF_PATH,
    query_quorum,
)
from thirdvote.node_setup.tasks.conf_change import back_up_conf, write_conf
from thirdvote.node_setup.tasks.context import Confirm
from thirdvote.node_setup.tasks.manual_steps import format_names

# How long to wait for the nodes to see each other.
MEMBERSHIP_TIMEOUT_S = 60.0

# Any port would do for `is_local_address`, which sends nothing.
DISCARD_PORT = 9

SUMMARY = (
    "An earlier run was killed while it changed corosync.conf, "
    "and Corosync does not start where the file is older.\n"
    "The file is brought up to date there, and Corosync is started."
)


def connect_if_unfinished(
    local_host: Host, connect: Callable[[ConfiguredNode], Host | None]
) -> tuple[list[Host], list[ConfiguredNode]]:
    """Connect to all nodes if this one has a journal entry. Corosync need not be running.

    Returns:
        The reachable hosts, and the nodes that SSH does not reach. Both are empty if there is no
        journal entry.
    """
    if not Path(JOURNAL_PATH).exists():
        return [], []
    file = read_conf_file(local_host, CONF_PATH, CONF_PATH)
    if file is None:
        return [], []

    nodes = cluster.parse_cluster(file.text).nodes
    other_nodes = [node for node in nodes if not any(map(is_local_address, node.addresses))]
    hosts = [local_host]
    manual_nodes = []
    for node in other_nodes:
        host = connect(node)
        if host is None:
            manual_nodes.append(node)
        else:
            hosts.append(host)
    return hosts, manual_nodes


def plan_recovery(
    hosts: Sequence[Host],
    manual_nodes: Sequence[ConfiguredNode],
    print_line: LinePrinter,
    confirm: Confirm,
    interruption: InterruptFlag,
) -> list[SetupStep]:
    """Return the steps that distribute the newest corosync.conf and start Corosync.

    There are none unless some host has a journal entry, and Corosync is down on some host. There
    are none on Proxmox VE. The user is asked to update `manual_nodes`.

    Raises:
        UserError: If SBD would fence a node that starts with that file.
    """
    has_journal_entry = any(map_hosts(hosts, lambda host: path_exists(host, JOURNAL_PATH)))
    if not has_journal_entry or path_exists(hosts[0], PROXMOX_CONF_PATH):
        return []
    stopped = filter_hosts(hosts, lambda host: not _is_corosync_running(host))
    files = map_hosts(hosts, lambda host: read_conf_file(host, CONF_PATH, CONF_PATH))
    versions = [_parse_version(file) for file in files]
    highest_version = max(versions)
    newest = files[versions.index(highest_version)]
    if not stopped or newest is None:
        return []

    sbd_configs = sbd.find_configs(hosts)
    sync_timeout_ms = sbd.read_sync_timeout_ms(ConfigDocument(newest.text))
    conflict = sbd.describe_conflict(sbd_configs, sync_timeout_ms)
    if conflict:
        danger, remedy = conflict
        raise UserError(danger, f"{remedy}. Then try again")

    steps = []
    for host, file, version in zip(hosts, files, versions):
        if file and version < highest_version:
            update = partial(_update_conf, host, newest.text)
            steps.append(SetupStep(f"{host.name}: bring {CONF_PATH} up to date", update))
    if manual_nodes:
        names = format_names(manual_nodes)
        hint = (
            f"copy {CONF_PATH} from {hosts[0].name} to {names}, "
            "then run there, as root: systemctl restart corosync"
        )
        hint = sbd.guard_hint(hint, sbd_configs, sync_timeout_ms, names)
        steps.append(
            SetupStep("", partial(_request_manual_update, hint, names, print_line, confirm))
        )
    for host in stopped:
        steps.append(SetupStep(f"{host.name}: start corosync", partial(_start_corosync, host)))
    node_count = len(cluster.parse_cluster(newest.text).nodes)
    wait = partial(_wait_for_membership, hosts, node_count, interruption)
    steps.append(SetupStep("all nodes: wait until they see each other", wait))
    return steps


def _parse_version(file: ConfFile | None) -> int:
    """Return the file's config_version, or 0 if the file or the setting is missing."""
    if file is None:
        return 0
    return cluster.parse_cluster(file.text).version or 0


def is_local_address(address: str) -> bool:
    """Return whether `address` belongs to this host, without asking Corosync.

    A host sends to its own addresses from the same address. Testing `bind` would not do: with the
    sysctl ip_nonlocal_bind, it succeeds for any address.
    """
    try:
        candidates = socket.getaddrinfo(address, DISCARD_PORT, type=socket.SOCK_DGRAM)
        family, _, _, _, destination = candidates[0]
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(destination)  # With UDP, this sends nothing.
            return bool(probe.getsockname()[0] == destination[0])
    except OSError:
        return False


def _is_corosync_running(host: Host) -> bool:
    return host.run("corosync-quorumtool", "-s").status in (EXIT_QUORATE, EXIT_INQUORATE)


def _update_conf(host: Host, newest_text: str) -> None:
    # This overwrites node-local settings. The run that follows restores them from the backup.
    back_up_conf(host, CONF_PATH)
    write_conf(host, CONF_PATH, newest_text)


def _request_manual_update(
    hint: str, names: str, print_line: LinePrinter, confirm: Confirm
) -> None:
    print_line(hint)
    confirm(f"press Enter when this is done on {names}: ")


def _start_corosync(host: Host) -> None:
    host.run("systemctl", "reset-failed", "corosync")
    hint = f"on {host.name}: journalctl -u corosync says why"
    run_checked(host, "systemctl", "start", "corosync", hint=hint)


def _wait_for_membership(
    hosts: Sequence[Host], node_count: int, interruption: InterruptFlag
) -> None:
    def is_complete() -> bool:
        if not all(map_hosts(hosts, _is_corosync_running)):
            return False
        return all(len(quorum.members) == node_count for quorum in map_hosts(hosts, query_quorum))

    if not interruption.wait(is_complete, MEMBERSHIP_TIMEOUT_S):
        raise UserError(
            "the nodes cannot reach each other",
            "on each node: corosync-cfgtool -s; journalctl -u corosync",
        )
