"""The steps for nodes that have failed, are cut off, or are not connected to the arbitrator.

The functions take the nodes' names as they are displayed. A node that seems to have failed may
still be running, and the steps have to be safe in that case too.
"""

from __future__ import annotations

from dataclasses import replace

from thirdvote.api.shapes import Absent, Cluster, Refused, Step
from thirdvote.core.portable.quoting import format_command
from thirdvote.explain.advice import manual
from thirdvote.explain.advice.steps import StepAction, Steps, capitalize, with_manual
from thirdvote.explain.rules import migration_rule
from thirdvote.explain.rules.cluster_state import OutageCause

RESTART_DAEMON_COMMAND = "systemctl restart corosync-qdevice"

HA_RESTART_TEXT = "HA tries to restart the affected guests within three minutes"

# In a notification, a longer text would displace the warning about a second arbitrator.
DEAD_LAN_TEXT = "a dead LAN leaves a node's guests unreachable"

CHECK_NETWORK_STEP = Step(title="check the network between the nodes", manual=manual.SPLIT)
REPAIR_NETWORK_STEP = Step(title="repair the network between the nodes", manual=manual.SPLIT)


def advise_on_missing_vote(cluster: str) -> Steps:
    """Return the advice for nodes that get no vote, if there is none that is more specific."""
    command = format_command("thirdvote", "clusters", cluster)
    title = "find out why the vote is missing"
    step = Step(title=title, command=command, action=StepAction.SHOW_VOTES)
    return with_manual((step,), manual.MISSING_VOTE)


def fallback_step(last: str, others: str) -> Step:
    """Return the step for an offline cluster whose `last` running nodes cannot start."""
    return Step(
        title=f"only if {last} cannot start, start {others} instead",
        text="then check here for the next step",
    )


def advise_on_rejection(rejection: Refused) -> Steps:
    """Return the arbitrator's remedy for a rejected node, if it has one."""
    if not rejection.remedy:
        return ()
    title = f"check the machine at {rejection.address}"
    return (Step(title=title, text=rejection.remedy, offer=rejection.offer),)


def advise_on_unreachable_node(cause: OutageCause, node: str) -> Steps:
    """Return the steps for a node that no other node can reach, by the most likely cause."""
    return _first_check_step(cause, node), _corosync_step(cause, node)


def advise_on_stopped_proxmox_node(cluster: Cluster, node: str, survivor: str) -> Steps:
    """Return the steps for a Proxmox VE node that was shut down, while `survivor` has quorum.

    We cannot tell a shutdown from a reboot. By default, the guests of a node that reboots do not
    fail over, even if it never returns. After a shutdown, they fail over without a replication.
    """
    check_guests = Step(title="after a fault or reboot, check the guests")
    check_guests = _with_ha_status(check_guests, cluster, survivor)
    start, check_corosync = advise_on_unreachable_node(OutageCause.SHUT_DOWN, node)
    start = with_data_warning(with_return_rule(start, cluster), cluster, node)
    return start, check_guests, check_corosync


def advise_on_failover(cluster: Cluster, cause: OutageCause, failed: str, survivor: str) -> Steps:
    """Return the steps for failed Proxmox VE nodes, while `survivor` has quorum."""
    start = Step(title=f"start {failed}, or repair the network")
    if cause is OutageCause.NO_COROSYNC:
        start = _corosync_step(cause, failed)
    check_node = replace(_first_check_step(cause, failed), manual=manual.FAILED_NODE)
    return (
        with_data_warning(check_node, cluster, failed),
        _check_guests_step(cluster, failed, survivor),
        _as_return_step(start, cluster),
    )


def advise_on_proxmox_split(
    cluster: Cluster, quorate: str, cut_off: str, survivor: str, *, is_plural: bool
) -> Steps:
    """Return the steps for a split Proxmox VE cluster.

    `survivor` is one of the `quorate` nodes, and `is_plural` says whether several are `cut_off`.
    """
    itself = "themselves" if is_plural else "itself"
    no_takeover = f"without {quorate}, {cut_off} cannot take over automatically"
    check_network = replace(
        CHECK_NETWORK_STEP,
        caution=f"do not restart {quorate}. With HA guests, {cut_off} will restart {itself}",
        text=no_takeover if cluster.has_stale_rule else "",
        host=survivor,
        command="corosync-cfgtool -s",
    )
    return (
        with_data_warning(check_network, cluster, cut_off),
        _check_guests_step(cluster, cut_off, survivor),
        _as_return_step(REPAIR_NETWORK_STEP, cluster),
    )


def _check_guests_step(cluster: Cluster, absent: str, survivor: str) -> Step:
    case = f"{HA_RESTART_TEXT}. Before you move another guest"
    if not cluster.may_use_ha:
        case = "before you move a guest"
    step = Step(
        title="check the guests",
        text=f"{case}, disconnect {absent} from power, or the guest could run twice",
        manual=manual.NON_HA_GUESTS,
    )
    return _with_ha_status(step, cluster, survivor)


def _with_ha_status(step: Step, cluster: Cluster, survivor: str) -> Step:
    if not cluster.may_use_ha:
        return step
    return replace(step, host=survivor, command="ha-manager status")


def with_data_warning(step: Step, cluster: Cluster, absent: str) -> Step:
    """Warn that the return of Proxmox VE nodes erases data, on the first step that can cause it.

    That includes a mere check: someone who finds a loose cable plugs it in. Usually only minutes of
    data are at stake, so the step does not say to disable replication.
    """
    case = "guests failed over" if cluster.may_use_ha else "you moved guests"
    warning = (
        f"if {case}, {absent}'s return erases their unreplicated changes. Read the manual first"
    )
    caution = f"{step.caution}. {capitalize(warning)}" if step.caution else warning
    return replace(step, caution=caution, manual=step.manual or manual.BEFORE_REJOIN)


def _as_return_step(step: Step, cluster: Cluster) -> Step:
    # We cannot see replication jobs, so the plain version begins by sending their owners on.
    section = manual.BRING_BACK if cluster.is_without_ha else manual.BEFORE_REJOIN
    return replace(with_return_rule(step, cluster), manual=section)


def with_return_rule(step: Step, cluster: Cluster | Absent) -> Step:
    """Add the rule for the return of a Proxmox VE node, whose watchdog may start late."""
    if cluster.is_without_ha:
        return step
    rule = migration_rule.BEFORE_RETURN_TEXT
    return replace(step, text=f"{step.text}. {capitalize(rule)}" if step.text else rule)


def _first_check_step(cause: OutageCause, node: str) -> Step:
    match cause:
        case OutageCause.SHUT_DOWN:
            return Step(title=f"start {node} when you need it")
        case OutageCause.NO_COROSYNC:
            return Step(
                title=f"check the network and Corosync on {node}",
                text="if you cannot log in, check its power and network",
                host=node,
                command="systemctl status corosync",
            )
        case _:
            return Step(title=f"check the power and network of {node}")


def _corosync_step(cause: OutageCause, node: str) -> Step:
    if cause is OutageCause.NO_COROSYNC:
        command = "systemctl start corosync corosync-qdevice"
        return Step(title="if Corosync has stopped, start it", host=node, command=command)
    command = "systemctl status corosync"
    return Step(title=f"if {node} is running, check Corosync", host=node, command=command)


def advise_on_running_node(cause: OutageCause, node: str) -> Steps:
    """Return the steps for a running node that is not connected, by the most likely cause."""
    check_network = network_step(node)
    check_daemon = Step(
        title=f"check the quorum device on {node}",
        host=node,
        command="corosync-qdevice-tool -s",
        manual=manual.MISSING_VOTE,
    )
    if cause is OutageCause.CUT_OFF:
        return check_network, replace(check_daemon, text="the manual explains each result")
    restart_daemon = Step(
        title="if the daemon does not answer, restart it",
        text="this also starts Corosync",
        host=node,
        command=RESTART_DAEMON_COMMAND,
    )
    title = f"if the state is not `Connected`, {check_network.title}"
    return check_daemon, restart_daemon, replace(check_network, title=title)


def with_dead_lan_caution(steps: Steps) -> Steps:
    """Adapt the steps for a running node, which only a second link may keep in the cluster."""
    first, second, *others = steps
    first = replace(first, caution=DEAD_LAN_TEXT, manual=manual.DEAD_LAN)
    return first, replace(second, manual=manual.MISSING_VOTE), *others


def network_step(nodes: str) -> Step:
    """Return the step that checks the way from some nodes to the arbitrator."""
    # This names no port number, because a setting or a port forwarding can change it.
    return Step(
        title=f"check the network between {nodes} and the arbitrator",
        text="check cables, switches, any VPN or Internet connection, and whether the "
        "arbitrator's port is open",
    )
