"""Build the output of `thirdvote status` on a node.

It shows whether the cluster has the arbitrator's vote, and if not, why. A healthy cluster's output
starts like this, with the headline, a row for each node, and the details:

    the cluster has its third vote
      pve1 (this one)  node 1  1 vote  has the arbitrator's vote
      pve2             node 2  1 vote  has the arbitrator's vote
    votes       3 of 3, 2 are needed, so the cluster survives the loss of one node or the arbitrator

A *member* is a node that the local Corosync currently sees. Each member's quorum *device* gets the
vote from a *daemon*, such as corosync-qdevice. Corosync shows the state of every member's device as
*flags*, such as "A,V,NMW", but only the local daemon can be queried for the reason.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum

from thirdvote.core.model.node_names import format_node
from thirdvote.core.portable.outlook import Outlook, assess
from thirdvote.doctor import check_device, check_node, node_outlook
from thirdvote.doctor.check_device import DeviceState, parse_flags
from thirdvote.doctor.observations import NodeFacts
from thirdvote.explain.findings import FindingKind, Severity
from thirdvote.node_setup.nodes.running_cluster import QuorumStatus, count_current_votes

UNREACHABLE_TEXT = "is down, or cannot be reached from here"
HAS_VOTE_TEXT = "has the arbitrator's vote"

DEVICE_TEXTS = {
    DeviceState.NO_DEVICE: "no device",
    DeviceState.NOT_REGISTERED: "its device is not running",
    DeviceState.UNRESPONSIVE: "its device does not answer",
    DeviceState.NOT_VOTING: "does not have the arbitrator's vote",
    DeviceState.VOTING: HAS_VOTE_TEXT,
}

RUN_DOCTOR_HINT = "thirdvote doctor   # examines more, and says what is wrong"


class VoteStatus(Enum):
    """The overall state of the cluster, as seen from one node."""

    # The cluster is quorate, and all members have the arbitrator's vote.
    HEALTHY = "well"
    # The cluster has the vote, but some member does not, and would be inquorate by itself.
    NOT_EVERYWHERE = "not everywhere"
    # The cluster is quorate without the arbitrator's vote.
    NO_VOTE = "no vote"
    NO_QUORUM = "no quorum"
    NO_DEVICE = "no device"
    # Corosync does not respond.
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class NodeRow:
    """A table row for a node that is in corosync.conf or in the current membership.

    The field names are keys in the `--json` output.
    """

    node: int
    name: str
    # True for the local node.
    is_this: bool
    # None if the node is not a member.
    votes: int | None
    # A description of the state of its quorum device.
    device: str


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """Everything that `thirdvote status` prints on a node."""

    vote_status: VoteStatus
    headline: str
    rows: tuple[NodeRow, ...] = ()
    # Details, as pairs of label and text. The labels are also keys in the `--json` output.
    details: tuple[tuple[str, str], ...] = ()
    # Suggested commands.
    remedy: tuple[str, ...] = ()


def build_status(node: NodeFacts) -> NodeStatus:
    """Summarize the state of a node's cluster."""
    quorum = node.quorum
    if quorum is None:
        return _unknown_status(node)

    rows = _build_rows(node, quorum)
    status = _classify(node, quorum, rows)
    outlook = assess(node_outlook.collect_facts(node) if check_device.has_device(node) else None)
    details = [("votes", _describe_votes(node, status, quorum, rows, outlook))]
    remedy: tuple[str, ...] = ()
    if status not in (VoteStatus.HEALTHY, VoteStatus.NO_DEVICE):
        reason, remedy = _diagnose(node, quorum, rows)
        if reason:
            details.append(("why", reason))
    elif outlook.caveat:
        details.append(("advice", outlook.caveat.remedy))
    details += _describe_daemon(node)
    headline = _headline(node, status, quorum, rows)
    return NodeStatus(status, headline, rows, tuple(details), remedy)


def _unknown_status(node: NodeFacts) -> NodeStatus:
    reason = node.quorum_problem
    remedy: tuple[str, ...] = ("corosync-quorumtool -s",)
    details = tuple(_describe_daemon(node))
    finding = next(check_node.check(node), None)
    if finding is not None:
        reason = finding.what
        remedy = finding.remedy
        details = (("seen", finding.evidence), *details)
    return NodeStatus(VoteStatus.UNKNOWN, f"not known: {reason}", details=details, remedy=remedy)


def _build_rows(node: NodeFacts, quorum: QuorumStatus) -> tuple[NodeRow, ...]:
    names = {entry.node_id: entry.label for entry in node.configured_nodes}
    rows = []
    for node_id in sorted({*names, *quorum.members}):
        member = quorum.members.get(node_id)
        if member is None:
            device = UNREACHABLE_TEXT
        elif member.has_device_vote and _is_daemon_down(node, quorum, node_id):
            # Corosync keeps counting the vote of a dead or hung daemon for a few seconds.
            device = f"its device {_explain_missing_status(node)}"
        else:
            device = DEVICE_TEXTS[parse_flags(member.device)]
        votes = None if member is None else member.votes
        is_local = node_id == quorum.node
        rows.append(NodeRow(node_id, format_node(node_id, names), is_local, votes, device))
    return tuple(rows)


def _is_daemon_down(node: NodeFacts, quorum: QuorumStatus, node_id: int) -> bool:
    """Return whether a member's daemon failed to respond. Only the local one is queried."""
    was_queried = node_id == quorum.node and not node.is_daemon_tool_missing
    return was_queried and node.daemon is None


def _has_vote(node: NodeFacts, quorum: QuorumStatus, member_id: int) -> bool:
    member = quorum.members[member_id]
    return member.has_device_vote and not _is_daemon_down(node, quorum, member_id)


def _explain_missing_status(node: NodeFacts) -> str:
    if node.is_daemon_tool_missing:
        return "cannot be asked: corosync-qdevice-tool is not installed"
    return "does not answer" if node.daemon_hangs else "is not running"


def _non_members(rows: tuple[NodeRow, ...]) -> list[NodeRow]:
    return [row for row in rows if row.votes is None]


def _members_without_vote(
    node: NodeFacts, quorum: QuorumStatus, rows: tuple[NodeRow, ...]
) -> list[NodeRow]:
    members = [row for row in rows if row.node in quorum.members]
    return [row for row in members if not _has_vote(node, quorum, row.node)]


def _join_names(rows: Iterable[NodeRow], conjunction: str = "and") -> str:
    return f" {conjunction} ".join(row.name for row in rows)


def _classify(node: NodeFacts, quorum: QuorumStatus, rows: tuple[NodeRow, ...]) -> VoteStatus:
    if not quorum.quorate:
        return VoteStatus.NO_QUORUM
    if not check_device.has_device(node):
        return VoteStatus.NO_DEVICE
    if not quorum.device_votes:
        return VoteStatus.NO_VOTE
    if _members_without_vote(node, quorum, rows):
        return VoteStatus.NOT_EVERYWHERE
    return VoteStatus.HEALTHY


def _headline(
    node: NodeFacts, status: VoteStatus, quorum: QuorumStatus, rows: tuple[NodeRow, ...]
) -> str:
    missing = _join_names(_non_members(rows))
    vote = "its third vote" if quorum.expected_votes == 3 else "the arbitrator's vote"
    match status:
        case VoteStatus.HEALTHY if missing:
            return f"the cluster runs without {missing}, with the arbitrator's vote"
        case VoteStatus.HEALTHY:
            return f"the cluster has {vote}"
        case VoteStatus.NOT_EVERYWHERE:
            names = _join_names(_members_without_vote(node, quorum, rows))
            return f"the cluster has {vote}, but {names} would have no quorum alone"
        case VoteStatus.NO_VOTE:
            return f"the cluster runs without {vote}"
        case VoteStatus.NO_QUORUM:
            return "no quorum here"
        case VoteStatus.NO_DEVICE:
            return "the cluster has no arbitrator"
        case VoteStatus.UNKNOWN:
            return "not known"


def _describe_votes(
    node: NodeFacts,
    status: VoteStatus,
    quorum: QuorumStatus,
    rows: tuple[NodeRow, ...],
    outlook: Outlook,
) -> str:
    """Describe the vote count, and what it means for the next failure."""
    verb = "is" if quorum.quorum == 1 else "are"
    count = f"{quorum.total_votes} of {quorum.expected_votes}, {quorum.quorum} {verb} needed"
    if status in (VoteStatus.NOT_EVERYWHERE, VoteStatus.NO_QUORUM):
        return count
    if outlook.caveat:
        return f"{count}, but {outlook.caveat.summary}"
    losses = outlook.describe_losses(
        count_current_votes(quorum, node.document),
        lambda node_ids: _join_names((row for row in rows if row.node in node_ids), "or"),
        members=list(quorum.members),
        has_vote=bool(quorum.device_votes),
    )
    scope = " on this side" if _non_members(rows) else ""
    return f"{count}, so {losses}{scope}"


def _diagnose(
    node: NodeFacts, quorum: QuorumStatus, rows: tuple[NodeRow, ...]
) -> tuple[str, tuple[str, ...]]:
    """Return why the vote or quorum is missing (empty if unknown), and the commands to suggest."""
    if quorum.waits_for_all:
        return check_node.WAIT_FOR_ALL_TEXT, check_node.FORCE_QUORUM_HINT
    if check_node.runs_alone(node):
        return check_node.STANDALONE_TEXT, ()

    for finding in check_device.check(node):
        if finding.kind is FindingKind.DEVICE_NOT_CONNECTED:
            return finding.what, (RUN_DOCTOR_HINT, *finding.remedy)
        if finding.level is not Severity.OK:
            return finding.what, finding.remedy

    peers = [row for row in _members_without_vote(node, quorum, rows) if not row.is_this]
    if peers:
        reason = ", ".join(f"{row.name}: {row.device}" for row in peers)
        return reason, tuple(f"thirdvote status   # on {row.name}" for row in peers)

    missing = _join_names(_non_members(rows))
    if quorum.device_votes == 0:
        reason = (
            "the device has the arbitrator's vote, but corosync does not count it. "
            "See quorum.device.votes in corosync.conf"
        )
    elif missing and not quorum.quorate:
        reason = f"this node has no contact with {missing}"
    else:
        reason = ""
    return reason, (RUN_DOCTOR_HINT,)


def _describe_daemon(node: NodeFacts) -> list[tuple[str, str]]:
    """Return details about the device's daemon, as pairs of label and text."""
    details = []
    daemon = node.daemon
    if daemon is not None:
        last_poll = daemon.last_poll or "unknown"
        summary = f"{daemon.algorithm}, TLS {daemon.tls.lower()}, last poll {last_poll}"
        details.append(("arbitrator", f"{daemon.qnetd_host}, {daemon.state.lower()}"))
        details.append(("daemon", summary))
        if daemon.heuristics:
            details.append(("heuristics", daemon.heuristics.lower()))
    elif check_device.has_device(node):
        details.append(("daemon", _explain_missing_status(node)))
    if node.daemon_log:
        details.append(("its log", node.daemon_log))
    if node.quorum is not None and node.quorum.device_votes == 0:
        note = "the row `Qdevice (votes 1)` begins with 0: its vote does not count here now"
        details.append(("in pvecm status", note))
    return details
