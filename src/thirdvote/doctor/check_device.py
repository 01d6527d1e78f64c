"""Check whether a node has the arbitrator's vote, and if not, find out why.

The *device* is Corosync's quorum device. Its *daemon*, corosync-qdevice or thirdvote-node, obtains
the vote from the arbitrator and *casts* it by polling Corosync. There are thus two views of the
vote:

- The daemon's own status, `node.daemon`. It is preferred, because it distinguishes a lost
  connection from a denied vote.
- Corosync's view, which corosync-quorumtool shows for each member as *flags*, such as "A,V,NMW".
  `flags` is None if the tool shows none for a node, or does not list the node.

If the daemon returned no status, it is reported as hung or stopped, unless the tool that queries it
is missing and the flags show a registered device. In that case, and for members that were not
examined, the flags alone decide.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from enum import Enum, auto

from thirdvote.core.model.node_names import format_node
from thirdvote.core.portable.quorum_device import VOTE_PORT
from thirdvote.doctor.observations import CONNECTED, DaemonFacts, NodeFacts, SystemdUnit
from thirdvote.doctor.remedies import ON_ARBITRATOR_COMMENT
from thirdvote.explain.findings import Finding, FindingKind
from thirdvote.node_setup.execution.host import NODE_DAEMON_UNIT, QDEVICE_UNIT

DEVICE_UNITS = (QDEVICE_UNIT, NODE_DAEMON_UNIT)

DEVICE_SILENT_TEXT = (
    "corosync no longer hears from the device, so this node does not have the arbitrator's vote"
)
NO_VOTE_TEXT = (
    "the device does not have the vote, because the arbitrator refused it or is not connected"
)
HAS_VOTE_TEXT = "this node has the arbitrator's vote"


class DeviceState(Enum):
    """The state of a member's quorum device, as Corosync sees it."""

    # corosync-quorumtool shows no flags.
    NO_DEVICE = auto()
    # The daemon never started, or exited cleanly.
    NOT_REGISTERED = auto()
    # The daemon is registered, but has not polled in time.
    UNRESPONSIVE = auto()
    NOT_VOTING = auto()
    VOTING = auto()


def parse_flags(flags: str | None) -> DeviceState:
    """Parse a member's flags.

    They are either "NR" (not registered), or start with A or NA (alive or not), followed by V or NV
    (voting or not).
    """
    if flags is None:
        return DeviceState.NO_DEVICE
    if flags == "NR":
        return DeviceState.NOT_REGISTERED
    alive_flag, vote_flag, *_ = flags.split(",")
    if alive_flag != "A":
        return DeviceState.UNRESPONSIVE
    return DeviceState.VOTING if vote_flag == "V" else DeviceState.NOT_VOTING


def _is_registered(flags: str | None) -> bool:
    return parse_flags(flags) not in (DeviceState.NO_DEVICE, DeviceState.NOT_REGISTERED)


def has_device(node: NodeFacts) -> bool:
    """Return whether corosync.conf, or failing that the running Corosync, has a quorum device."""
    document = node.document
    if document is None:
        return "quorum.device.model" in node.runtime_conf
    return document.has_section("quorum.device")


def device_unit(node: NodeFacts) -> str:
    """Return the name of the service that provides the node's quorum device.

    A running service takes precedence over an enabled one, and thirdvote-node wins a tie. The
    default is corosync-qdevice.
    """
    units = device_units_in_use(node)
    if not units:
        return QDEVICE_UNIT
    return max(units, key=lambda unit: (unit.is_active, unit.name == NODE_DAEMON_UNIT)).name


def device_units_in_use(node: NodeFacts) -> list[SystemdUnit]:
    """Return the services of the device's daemons that are running or enabled."""
    installed = [unit for unit in node.units if unit.name in DEVICE_UNITS]
    return [unit for unit in installed if unit.is_active or unit.is_enabled]


def restart_device_step(node: NodeFacts) -> str:
    """Return the step that makes the daemons of all nodes apply a changed corosync.conf."""
    return f"{_restart_command(node)}   # one node after the other"


def _log_command(node: NodeFacts) -> str:
    return f"journalctl -u {device_unit(node)} -n 20"


def _restart_command(node: NodeFacts) -> str:
    return f"systemctl restart {device_unit(node)}"


def check(node: NodeFacts) -> Iterator[Finding]:
    """Report whether the node has the arbitrator's vote, and if not, why. Requires `quorum`."""
    assert node.quorum is not None
    if not has_device(node):
        return
    member = node.quorum.members.get(node.quorum.node)
    flags = member.device if member is not None else None

    if node.daemon is not None:
        yield _diagnose_from_daemon(node, node.daemon, flags)
        yield from _check_daemon_settings(node, node.daemon)
        if node.daemon.heuristics == "Fail":
            yield Finding(
                FindingKind.HEURISTICS_FAIL,
                node.where,
                "the heuristics fail on this node, so the arbitrator prefers the other side",
                evidence="Heuristics result: Fail",
                remedy=("# run the commands of quorum.device.heuristics by hand",),
            )
    else:
        yield from _diagnose_without_daemon(node, flags)


def _diagnose_without_daemon(node: NodeFacts, flags: str | None) -> Iterator[Finding]:
    """Diagnose a device whose daemon returned no status."""
    is_daemon_missing = device_unit(node) == QDEVICE_UNIT and QDEVICE_UNIT in node.missing_programs
    if node.daemon_hangs:
        message = (
            f"{device_unit(node)} does not answer, "
            "so corosync ignores its vote after quorum.device.timeout"
        )
        evidence = _format_evidence(flags, "corosync-qdevice-tool -s does not finish")
        yield _device_hangs_finding(node, message, evidence)
    elif node.is_daemon_tool_missing and _is_registered(flags):
        yield _diagnose_from_flags(node, flags)
    # A daemon that is not installed is reported by `check_node`.
    elif not is_daemon_missing:
        yield _daemon_stopped_finding(node, flags)


def _device_hangs_finding(node: NodeFacts, message: str, evidence: str) -> Finding:
    remedy = (_restart_command(node), _log_command(node))
    return Finding(FindingKind.DEVICE_HANGS, node.where, message, evidence=evidence, remedy=remedy)


def _format_evidence(flags: str | None, details: str) -> str:
    return f"corosync-quorumtool -s: {flags}; {details}" if flags else details


def _diagnose_from_daemon(node: NodeFacts, daemon: DaemonFacts, flags: str | None) -> Finding:
    """Report that the node has the vote, or the first condition for it that is not met.

    The daemon must be registered with Corosync, be connected, have the arbitrator's decision, have
    been granted the vote, and still be polling Corosync.
    """
    device_state = parse_flags(flags)
    state_line = f"State: {daemon.state}"
    if device_state is DeviceState.NOT_REGISTERED:
        return Finding(
            FindingKind.DEVICE_NOT_RUNNING,
            node.where,
            f"{device_unit(node)} is running, but corosync does not know it, "
            "so this node does not have the arbitrator's vote",
            evidence=_format_evidence(flags, state_line),
            remedy=(_restart_command(node), _log_command(node)),
        )
    if daemon.state != CONNECTED:
        return _daemon_disconnected_finding(node, daemon, flags)
    if daemon.is_casting is None:
        return Finding(
            FindingKind.DEVICE_WAITS,
            node.where,
            "the device waits for the arbitrator's decision. "
            "Without a decision, corosync treats it as failed after quorum.device.timeout",
            evidence=_format_evidence(flags, f"{state_line}, Poll timer running: No"),
            remedy=(f"thirdvote clusters{ON_ARBITRATOR_COMMENT}",),
        )
    if not daemon.is_casting:
        details = f"{state_line}, Poll timer running: Yes, without cast vote"
        return Finding(
            FindingKind.VOTE_REFUSED,
            node.where,
            "the arbitrator refuses this side the vote",
            evidence=_format_evidence(flags, details),
            remedy=(f"thirdvote clusters{ON_ARBITRATOR_COMMENT}: shows why",),
        )
    if device_state is DeviceState.UNRESPONSIVE:
        evidence = _format_evidence(flags, f"Last poll call: {daemon.last_poll}")
        return _device_hangs_finding(node, DEVICE_SILENT_TEXT, evidence)
    evidence = _format_evidence(flags, state_line)
    return Finding(FindingKind.DEVICE_VOTES, node.where, HAS_VOTE_TEXT, evidence=evidence)


def _daemon_disconnected_finding(
    node: NodeFacts, daemon: DaemonFacts, flags: str | None
) -> Finding:
    evidence = _format_evidence(flags, f"State: {daemon.state}, QNetd host: {daemon.qnetd_host}")
    if daemon.is_casting:
        return Finding(
            FindingKind.DEVICE_CASTS_ALONE,
            node.where,
            "the device keeps voting although it has lost its connection to the arbitrator, "
            f"as the algorithm {daemon.algorithm} does",
            evidence=evidence,
            remedy=(_log_command(node),),
        )
    return Finding(
        FindingKind.DEVICE_NOT_CONNECTED,
        node.where,
        f"the device is not connected to the arbitrator at {daemon.qnetd_host}, "
        "so this node does not have its vote",
        evidence=evidence,
        remedy=(_log_command(node), f"thirdvote doctor{ON_ARBITRATOR_COMMENT}"),
    )


def _diagnose_from_flags(node: NodeFacts, flags: str | None) -> Finding:
    """Diagnose the device from Corosync's view alone, because the daemon cannot be queried."""
    evidence = _format_evidence(flags, "corosync-qdevice-tool is not installed")
    device_state = parse_flags(flags)
    if device_state is DeviceState.UNRESPONSIVE:
        return _device_hangs_finding(node, DEVICE_SILENT_TEXT, evidence)
    if device_state is DeviceState.NOT_VOTING:
        return Finding(
            FindingKind.VOTE_REFUSED,
            node.where,
            NO_VOTE_TEXT,
            evidence=evidence,
            remedy=(_log_command(node), f"thirdvote clusters{ON_ARBITRATOR_COMMENT}"),
        )
    return Finding(FindingKind.DEVICE_VOTES, node.where, HAS_VOTE_TEXT, evidence=evidence)


def _daemon_stopped_finding(node: NodeFacts, flags: str | None) -> Finding:
    unit_name = device_unit(node)
    # A daemon that exits cleanly unregisters its device.
    cause = " (it probably crashed or was killed)" if _is_registered(flags) else ""
    details = "; ".join(filter(None, (node.daemon_problem, node.daemon_log)))
    stopped_units = [unit.name for unit in node.units if unit.is_enabled and not unit.is_active]
    return Finding(
        FindingKind.DEVICE_NOT_RUNNING,
        node.where,
        f"{unit_name} is not running{cause}, so this node does not have the arbitrator's vote",
        evidence=_format_evidence(flags, details),
        remedy=(f"systemctl enable --now {unit_name}", _log_command(node)),
        fix=("systemctl", "start", unit_name) if unit_name in stopped_units else (),
    )


def _check_daemon_settings(node: NodeFacts, daemon: DaemonFacts) -> Iterator[Finding]:
    """Report a changed arbitrator address or timeout, which the daemon reads only at startup."""
    document = node.document
    if document is None:
        return
    host = document.value("quorum.device.net.host")
    port = document.value("quorum.device.net.port") or str(VOTE_PORT)
    timeout = document.value("quorum.device.timeout") or ""

    address_changed = bool(host) and daemon.qnetd_host != f"{host}:{port}"
    can_compare_timeout = daemon.timeout_ms is not None and timeout.isdigit()
    timeout_changed = can_compare_timeout and int(timeout) != daemon.timeout_ms
    if address_changed or timeout_changed:
        yield Finding(
            FindingKind.DEVICE_SETTINGS_OLD,
            node.where,
            f"{device_unit(node)} still uses the settings from before the last change",
            evidence=f"it uses {daemon.qnetd_host} and a timeout of {daemon.timeout_ms} ms, "
            f"but {node.conf_path} has {host}:{port} and {timeout or 'none'}",
            remedy=(f"{_restart_command(node)}   # on one node after the other",),
        )


def check_other_members(node: NodeFacts, examined_ids: Collection[int]) -> Iterator[Finding]:
    """Check the devices of members that were not examined, using the flags that this node sees."""
    if node.quorum is None or not has_device(node):
        return
    # The other nodes most likely use the same daemon as this one.
    unit_name = device_unit(node)
    for node_id, member in node.quorum.members.items():
        flags = member.device
        if node_id in examined_ids or flags is None:
            continue
        where = f"{format_node(node_id, node.configured_names)}, as {node.where} sees it"
        match parse_flags(flags):
            case DeviceState.NOT_REGISTERED:
                kind = FindingKind.DEVICE_NOT_RUNNING
                message = (
                    f"{unit_name} is not running there, "
                    "so that node does not have the arbitrator's vote"
                )
                command = f"systemctl enable --now {unit_name}"
            case DeviceState.UNRESPONSIVE:
                kind = FindingKind.DEVICE_HANGS
                message = DEVICE_SILENT_TEXT.replace("this node", "that node")
                command = f"systemctl restart {unit_name}"
            case DeviceState.NOT_VOTING:
                kind = FindingKind.VOTE_REFUSED
                message = NO_VOTE_TEXT
                command = "corosync-qdevice-tool -sv"
            case _:
                continue
        evidence = f"corosync-quorumtool -s: {flags}"
        yield Finding(kind, where, message, evidence=evidence, remedy=(f"{command}   # there",))
