"""Plan the `join` task, which gives a cluster the arbitrator's vote.

The cluster may have no device, a different one, or the remains of a killed run. `NewDevice` plans
a fresh installation, and `ExistingDevice` repairs a device that already uses this arbitrator.
"""

from __future__ import annotations

from dataclasses import replace

from thirdvote.core.portable.outlook import NO_RISKS, Facts, assess
from thirdvote.core.portable.quorum_device import DEFAULT_TIMEOUT_MS
from thirdvote.errors import UserError
from thirdvote.node_setup.conf.cluster import (
    ROLLING_RESTART_HINT,
    ConfiguredCluster,
    DeviceChoice,
    advise_on_voteless_node,
    check_timeout,
    choose_device,
    explain_ffsplit_failure,
)
from thirdvote.node_setup.conf.corosync_conf import ConfError
from thirdvote.node_setup.execution.host import filter_hosts, path_exists
from thirdvote.node_setup.execution.steps import summarize
from thirdvote.node_setup.failover import dependencies
from thirdvote.node_setup.nodes import certificates, journal, node_files, vpn_order
from thirdvote.node_setup.nodes.packages import PackageInstaller
from thirdvote.node_setup.nodes.running_cluster import RunningCluster, check_ready, read_cmap_value
from thirdvote.node_setup.tasks.context import ChangePlan, SetupContext
from thirdvote.node_setup.tasks.existing_device import ExistingDevice
from thirdvote.node_setup.tasks.failover_warnings import (
    collect_facts,
    format_caveat,
    format_reminder,
    print_outlook,
)
from thirdvote.node_setup.tasks.join_common import (
    CertificateSource,
    JoinContext,
    JoinOptions,
    format_reconnect_hint,
)
from thirdvote.node_setup.tasks.new_device import NewDevice

CLUSTER_NAME_KEY = "totem.cluster_name"


def check(config: ConfiguredCluster, options: JoinOptions) -> DeviceChoice | None:
    """Run the checks that need only one node's corosync.conf.

    Returns:
        The device to install, or None if the cluster has one that is not to be replaced.

    Raises:
        ConfError: If the cluster cannot join with these options.
    """
    if options.timeout_ms is not None:
        check_timeout(options.timeout_ms)
    certificates.check_cluster_name(config.name)
    if config.device is None or options.replace_device:
        return choose_device(config, options.force)
    if config.device.host != options.host:
        # `_select_device` rejects this, after asking whether it is the same arbitrator.
        return None

    reason = explain_ffsplit_failure(config)
    if reason:
        raise ConfError(
            f"the device of this cluster does not start: {reason}",
            advise_on_voteless_node(config)
            or f"to choose another algorithm if one suits, {format_reconnect_hint(config)}",
        )
    if options.timeout_ms not in (None, config.device.timeout_ms or DEFAULT_TIMEOUT_MS):
        raise ConfError(
            f"this cluster already has its device at {options.host}, with another timeout",
            f"change it with the task `tune` and --timeout, or {format_reconnect_hint(config)}",
        )
    return None


def plan(context: SetupContext, enrolment: CertificateSource, options: JoinOptions) -> ChangePlan:
    """Check the cluster, warn about weak points of the setup, and plan the join.

    Raises:
        UserError: If the cluster cannot join.
    """
    cluster = context.cluster
    config = cluster.config
    join = JoinContext(context, enrolment, options)
    device = _select_device(join)
    facts = _check_outlook(join, device)
    packages = PackageInstaller(cluster.hosts)
    packages.check(options.install_packages)
    file_changes = node_files.plan_installation(cluster, options.host)
    diff = device.prepare()

    known_dependencies = dependencies.find_dependencies(cluster, options.host, device.port)
    for dependency in known_dependencies or ():
        context.print_line(dependencies.format_warning(config, dependency))
    dns_advice = dependencies.get_dns_advice(cluster.hosts, options.host)
    if dns_advice:
        context.print_line(f"note: {dns_advice}")
    for warning in vpn_order.find_warnings(cluster, options.host):
        context.print_line(warning)
    outlook = assess(replace(facts, dependencies=known_dependencies or ()))
    print_outlook(context, outlook)

    vote = "its third vote" if config.node_votes == 2 else "the arbitrator's vote"
    outcome = f"the cluster {config.name!r} has {vote}"
    tolerance = _describe_fault_tolerance(config, device, is_located=known_dependencies is not None)

    def conclude() -> str:
        return format_caveat(context) or f", {tolerance}"

    steps = packages.steps() + node_files.build_steps(file_changes)
    device_steps = device.steps()
    has_changes = bool(steps or device_steps)
    # The device's steps include a report to the arbitrator. Send one even if there are no such
    # steps, because a node may have been added or renamed.
    steps += device_steps or [join.report_step()]
    return ChangePlan(
        diff=diff,
        steps=summarize(steps, cluster.hosts) if isinstance(device, NewDevice) else steps,
        journal_entry=device.journal_entry if has_changes else None,
        summary=packages.summary + device.summary + format_reminder(outlook),
        done_message=lambda: outcome + conclude(),
        idle_message=lambda: f"nothing to change: {outcome} already{conclude()}{device.advice}",
        file_changes=file_changes,
    )


def _check_outlook(join: JoinContext, device: NewDevice | ExistingDevice) -> Facts:
    """Return the facts after the join. Refuse a new cluster that would not fail over."""
    votes = join.context.cluster.config.votes
    if isinstance(device, NewDevice):
        votes = replace(votes, device=device.votes, algorithm=device.algorithm, expected=0)
    facts = collect_facts(join.context, votes)
    fatal = [risk for risk in assess(facts).risks if risk.needs_force]
    if fatal and not join.options.force and not _is_reconnecting(join):
        raise UserError(
            ", and ".join(risk.sentence for risk in fatal),
            ". Also, ".join(risk.remedy for risk in fatal)
            + ". Then try again. To connect the cluster anyway, add --force",
        )
    return facts


def _is_reconnecting(join: JoinContext) -> bool:
    """Return whether the device is this arbitrator, at any address, or a node has helper files."""
    cluster = join.context.cluster
    device = cluster.config.device
    if device is not None and (
        device.host == join.options.host
        or certificates.trusts_authority(cluster.hosts[0], join.enrolment.fetch_authority())
    ):
        return True
    paths = [file.path for file in node_files.ALL_FILES]
    return any(path_exists(host, path) for host in cluster.hosts for path in paths)


def _select_device(join: JoinContext) -> NewDevice | ExistingDevice:
    """Decide between a fresh installation and a repair. Raise `UserError` if neither works.

    The first of these that applies is used:

        --replace, or the same join was killed before it started the daemons   NewDevice
        no device                                                              NewDevice
        a device at another address                                            an error
        a device at this address, whose certificate can be reused              ExistingDevice
        a device at this address, without such a certificate                   NewDevice
    """
    options = join.options
    cluster = join.context.cluster
    config = cluster.config

    unfinished = cluster.journal_entry
    if unfinished is not None:
        join.context.print_line(
            "an earlier run was killed before it had finished. This one completes it"
        )
        is_same_join = unfinished.task == journal.JOIN and unfinished.arbitrator == options.host
        if is_same_join and not unfinished.is_started:
            # That run may have installed its certificates only in part, so issue new ones.
            options = replace(options, replace_device=True)

    choice = check(config, options)
    check_ready(cluster)
    _check_running_cluster_name(cluster)
    running_hosts = filter_hosts(cluster.hosts, join.context.services.is_running)
    if choice is None:
        assert config.device is not None
        if config.device.host != options.host:
            raise _explain_other_address(join, config.device.location)
        existing = ExistingDevice(join, config.device, running_hosts)
        if existing.probe_certificates():
            return existing
        choice = check(config, replace(options, replace_device=True))
    assert choice is not None
    return NewDevice(join, choice, running_hosts)


def _explain_other_address(join: JoinContext, address: str) -> UserError:
    """Return the error for a device at another address.

    If the nodes trust this arbitrator's CA, the address is another one of the same arbitrator.
    """
    cluster = join.context.cluster
    if certificates.trusts_authority(cluster.hosts[0], join.enrolment.fetch_authority()):
        return UserError(
            f"this cluster already uses this arbitrator, at its address {address}",
            f"to let the nodes use {join.options.host} instead, "
            f"{format_reconnect_hint(cluster.config)}",
        )
    return UserError(
        f"this cluster already has a device: {address}",
        "keep it, or switch to this arbitrator with --replace",
    )


def _describe_fault_tolerance(
    config: ConfiguredCluster, device: NewDevice | ExistingDevice, *, is_located: bool
) -> str:
    """Return a clause that says which failures the cluster survives, unless there is a risk.

    The clause completes a sentence, as in "the cluster 'prod' has its third vote, and survives the
    loss of either node". `is_located` says whether we found out where the arbitrator runs.
    """
    # Count the votes as they will be after the join. With `expected=0`, they are simply added up.
    votes = replace(config.votes, device=device.votes, expected=0)
    essential_nodes = config.format_alternatives(votes.critical_nodes())
    essential = [essential_nodes] if essential_nodes else []
    if not votes.can_survive(votes.nodes, arbitrator=False):
        essential.append("the arbitrator")
    if essential:
        return f"but loses quorum if {' or '.join(essential)} fails"

    node_count = len(config.nodes)
    tolerated = votes.tolerated_failures()
    tolerated_without_device = replace(votes, device=0).tolerated_failures()
    caveat = "" if is_located else ", unless the arbitrator runs on one of them"
    if node_count != 2 and device.is_late_for_sbd:
        caveat = f", but of {tolerated} only with the longer watchdog above"
        tolerated = tolerated_without_device
    elif node_count != 2 and tolerated == tolerated_without_device:
        caveat = ", as it would without the arbitrator"
    return f"and {NO_RISKS.describe_share(tolerated, node_count)}{caveat}"


def _check_running_cluster_name(cluster: RunningCluster) -> None:
    """Raise `UserError` if Corosync on some node still runs with an old cluster name.

    The daemon would use that name, which would not match the new certificate.
    """
    name = cluster.config.name
    for host in cluster.hosts:
        running_name = read_cmap_value(host, CLUSTER_NAME_KEY)
        if running_name == name:
            continue
        hint = ROLLING_RESTART_HINT
        if running_name:
            state = f"still calls the cluster {running_name!r}"
            hint += f". Or change totem.cluster_name back to {running_name!r}"
        else:
            state = "has no name for the cluster yet"
        raise UserError(
            f"Corosync on {host.name} {state}: "
            f"it uses the name {name!r} from corosync.conf only after a restart",
            hint,
        )
