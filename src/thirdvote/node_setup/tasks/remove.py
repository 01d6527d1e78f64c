"""Plan the `remove` task, which removes the quorum device and cleans up after killed runs.

The cluster must be quorate without the device's vote.

The steps run in this order, and each is left out if there is nothing for it to do:

1. Stop the *daemons*, which get the vote from the arbitrator, and remove the `quorum.device`
   section from corosync.conf. Then wait until every node is quorate without the device.
2. Delete the helper files (see `node_files`).
3. Notify the arbitrator. From here on, nothing is undone.
4. With `purge`, delete the key, the certificates and the backups.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from thirdvote.core.portable.fault_tolerance import VoteCount
from thirdvote.core.portable.quoting import format_command
from thirdvote.errors import UserError
from thirdvote.node_setup.conf import conf_edit
from thirdvote.node_setup.conf.cluster import ConfiguredCluster
from thirdvote.node_setup.enrol import authenticated_requests
from thirdvote.node_setup.execution.host import Host, filter_hosts, map_hosts, run_checked
from thirdvote.node_setup.execution.steps import SetupStep, restart_on_undo_step
from thirdvote.node_setup.nodes import certificates, node_files
from thirdvote.node_setup.nodes.journal import (
    BACKUP_SUFFIX,
    ORIGINAL_SUFFIX,
    REMOVE,
    JournalEntry,
    write_entry,
)
from thirdvote.node_setup.nodes.running_cluster import (
    CONF_PATH,
    QuorumStatus,
    check_ready,
    query_quorum,
    read_cmap_value,
)
from thirdvote.node_setup.tasks import manual_steps
from thirdvote.node_setup.tasks.conf_change import ConfChange
from thirdvote.node_setup.tasks.context import ChangePlan, SetupContext

# Corosync may wait 30 s for a device after a membership change.
QUORUM_TIMEOUT_S = 40.0

SUMMARY = (
    "This removes the device from corosync.conf, and stops its daemon on each node.\n"
    "The cluster keeps running. If a step fails, everything is undone."
)


def check(config: ConfiguredCluster, quorum: QuorumStatus, node_name: str) -> None:
    """Raise `UserError` if the node with this quorum status would lose quorum without a device."""
    if config.device is None and quorum.expected_votes <= config.node_votes:
        # There is no device in the file, and Corosync no longer counts one either.
        return
    members = [node_id for node_id in quorum.members if node_id in config.votes.nodes]
    votes_after = VoteCount(config.votes.nodes)
    if not votes_after.are_quorate(members, with_device=False):
        needed = votes_after.quorum(len(members))
        raise UserError(
            f"without the device's vote, {node_name} would have no quorum: the nodes that are "
            f"online have {quorum.node_votes} of the {needed} votes that are needed",
            "start the missing nodes, then try again",
        )


def plan(context: SetupContext, purge: bool, port: int) -> ChangePlan:
    """Check the cluster and plan the removal. Raise `UserError` if it is not possible.

    Args:
        purge: Also delete the key, the certificates and the backups of corosync.conf.
        port: The arbitrator's HTTPS port.
    """
    cluster = context.cluster
    config = cluster.config
    device = config.device
    services = context.services
    quorums = map_hosts(cluster.hosts, query_quorum)
    for host, quorum in zip(cluster.hosts, quorums):
        check(config, quorum, host.name)
    check_ready(cluster)

    running_hosts = filter_hosts(cluster.hosts, services.is_running)
    enabled_hosts = filter_hosts(cluster.hosts, services.is_enabled)
    # After a killed run, the device may remain in some nodes' files or in the running Corosync.
    needs_conf_change = (
        device is not None
        or cluster.is_half_written
        or not all(map_hosts(cluster.hosts, _is_device_unloaded))
    )
    stop_steps = [
        SetupStep(
            f"{host.name}: stop {services.unit(host)}, and do not start it at boot any more",
            partial(services.stop, host),
        )
        for host in cluster.hosts
        if needs_conf_change or host in running_hosts or host in enabled_hosts
    ]
    loses_redundancy = (
        device is not None
        and len(config.nodes) == 2
        and not conf_edit.will_restore_two_node(cluster.conf_text)
    )
    if loses_redundancy:
        context.print_line(
            "warning: without the device, "
            "each of the two nodes loses quorum when the other node fails"
        )

    # A killed run may have removed the device from corosync.conf without informing the arbitrator.
    unfinished = cluster.journal_entry
    arbitrator = unfinished.arbitrator if unfinished and unfinished.task == REMOVE else ""
    if device is not None:
        arbitrator = device.host or ""
    entry = JournalEntry(REMOVE, arbitrator)

    edit = conf_edit.unchanged if device is None else conf_edit.without_device
    if needs_conf_change:
        # Until the reload, Corosync's quorum still includes the device in the expected votes.
        needs_vote = any(quorum.node_votes < quorum.quorum for quorum in quorums)
        steps = _conf_change_steps(context, edit, running_hosts, stop_steps, needs_vote, entry)
    else:
        steps = stop_steps
    file_changes = node_files.plan_removal(cluster.hosts)
    steps += node_files.build_steps(file_changes)
    if arbitrator:
        steps.append(_departure_step(context, arbitrator, port))

    follow_up = ""
    if purge:
        steps += _purge_steps(context)
        follow_up = (
            "delete the key and the certificates: "
            f"rm -rf {manual_steps.CERTIFICATE_GLOB} {CONF_PATH}{BACKUP_SUFFIX}*"
        )
    return ChangePlan(
        diff=conf_edit.unified_diff(cluster.conf_text, edit(cluster.conf_text), cluster.conf_path),
        steps=steps,
        journal_entry=entry if steps or unfinished is not None else None,
        summary=SUMMARY,
        done_message=lambda: f"the cluster {config.name!r} no longer has the arbitrator's vote",
        idle_message=lambda: (
            f"the cluster {config.name!r} has no device: there is nothing to remove"
        ),
        manual_follow_up=follow_up,
        file_changes=file_changes,
    )


def _conf_change_steps(
    context: SetupContext,
    edit: Callable[[str], str],
    running_hosts: Sequence[Host],
    stop_steps: Sequence[SetupStep],
    needs_vote: bool,
    entry: JournalEntry,
) -> list[SetupStep]:
    """Return the steps that stop the daemons and remove the device from corosync.conf.

    `needs_vote` means that some node depends on the device's vote until it loads the new file.
    """
    change = ConfChange(
        context, edit, _is_device_unloaded, manual_steps.for_removal(context.cluster)
    )
    steps = [restart_on_undo_step(running_hosts, context.services, context.print_line)]
    if needs_vote:
        # Stopping the daemons first would lose quorum, and Proxmox VE could not write the file.
        steps += [*change.steps(), *stop_steps]
    else:
        # Proxmox VE reloads the file at once, and a running daemon fails if its device is gone.
        steps += change.steps(before_writing=stop_steps)

    description = "all nodes: wait for quorum without the device (corosync-quorumtool -s)"
    steps.append(SetupStep(description, partial(_wait_for_quorum, context)))
    started = replace(entry, is_started=True)
    steps += [SetupStep("", partial(write_entry, host, started)) for host in context.cluster.hosts]
    return steps


def _is_device_unloaded(host: Host) -> bool:
    return read_cmap_value(host, "quorum.device.model") is None


def _wait_for_quorum(context: SetupContext) -> None:
    def has_quorum(host: Host) -> bool:
        quorum = query_quorum(host)
        return quorum.quorate and quorum.expected_votes <= context.cluster.config.node_votes

    lagging = context.interruption.wait_for_hosts(
        context.cluster.hosts, has_quorum, QUORUM_TIMEOUT_S
    )
    if lagging:
        raise UserError(
            f"{lagging.name} has no quorum without the device",
            f"on {lagging.name}: corosync-quorumtool -s",
        )


def _departure_step(context: SetupContext, arbitrator: str, port: int) -> SetupStep:
    """Return a step that notifies the arbitrator. A failure is only reported."""
    cluster = context.cluster

    def notify() -> None:
        try:
            credentials = authenticated_requests.read_credentials(cluster.hosts)
            authenticated_requests.send_departure(arbitrator, port, credentials)
        except UserError as error:
            command = format_command(
                "thirdvote", "ca", "revoke", cluster.config.name_in_certificate, "--remove"
            )
            context.print_line(
                f"{arbitrator} could not be informed: {error}. "
                f"If thirdvote runs there, run `{command}` there"
            )

    return SetupStep(f"inform {arbitrator} that the cluster has left", notify, is_final=True)


def _purge_steps(context: SetupContext) -> list[SetupStep]:
    conf_path = context.cluster.conf_path

    def purge(host: Host) -> None:
        try:
            run_checked(
                host, "rm", "-f", f"{conf_path}{BACKUP_SUFFIX}", f"{conf_path}{ORIGINAL_SUFFIX}"
            )
            certificates.delete_all(host)
        except UserError as error:
            context.print_line(f"warning: {error}")

    return [
        SetupStep(
            f"{host.name}: delete key, certificates and the backup of corosync.conf",
            partial(purge, host),
            is_final=True,
        )
        for host in filter_hosts(context.cluster.hosts, certificates.has_any_files)
    ]
