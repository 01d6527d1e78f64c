"""Value types for the nodes that a handover of the vote has to wait for.

* A *holder* is a node that may have the vote, usually because we granted it. `HolderKind` lists the
  other cases.
* A *blocker* is a node outside the winning partition that the winners must wait for, usually
  because it may still be quorate. It need not be a holder. The winners get the vote once all
  blockers have been *released*.
* A `NodeLoss` records how we lost contact with a node. `release_time` uses it to compute how long
  the node can stay quorate.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace
from enum import Enum, auto
from math import inf

from thirdvote.core.model.event_details import DisconnectKind
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.settings import ClusterPolicy
from thirdvote.types import LONE_LEASE_MS, Algorithm, Lease, NodeId


class LossKind(Enum):
    """How a node was lost. `release_time` derives the wait for each kind.

    Each member has a `disconnect_kind` for the event history and a `reason_code` for explanations.
    """

    # Nothing arrives from the node.
    SILENT = DisconnectKind.SILENT, ReasonCode.SILENT
    # Nothing arrives, but the node's kernel acknowledges our data, so its daemon hangs.
    HANGS = DisconnectKind.HANGS, ReasonCode.HANGS
    # The connection closed without a TLS close_notify, as it does when the daemon is killed.
    KILLED = DisconnectKind.KILLED, ReasonCode.KILLED
    # The daemon closed the connection cleanly, possibly after an error or a timeout, and may still
    # be running.
    GAVE_UP = DisconnectKind.GAVE_UP, ReasonCode.GAVE_UP
    # The daemon closed the connection cleanly without such a cause, so it was stopped.
    STOPPED = DisconnectKind.STOPPED, ReasonCode.STOPPED
    # We closed the connection, the network failed, or the arbitrator restarted. The event history
    # does not distinguish this from silence.
    DROPPED = DisconnectKind.SILENT, ReasonCode.DROPPED

    def __init__(self, disconnect_kind: DisconnectKind, reason_code: ReasonCode) -> None:
        self.disconnect_kind = disconnect_kind
        self.reason_code = reason_code


@dataclass(frozen=True, slots=True)
class NodeLoss:
    """When and how we lost contact with a node."""

    kind: LossKind
    # When the node was lost. For a silent node, this is when we last heard from it.
    at: float
    # When the last answered echo arrived, and when the last echo arrived. The formulas in
    # `release_time` call these "a" and "e".
    answered_echo_at: float
    last_echo_at: float
    # The node's last sign of life. None if the loss was assumed and not observed.
    last_alive_at: float | None
    # Nothing shows that the node received our last echo reply.
    echo_reply_unconfirmed: bool = False
    # The loss that applies if a proxy sent the TCP acknowledgements, although the cluster reports
    # that it has none. The longer of the two waits counts. None if no proxy is suspected.
    loss_if_proxied: NodeLoss | None = None
    # How many seconds the last echo may have spent in transit, or waiting to be read.
    echo_delay: float = 0.0
    # Until when the node may keep voting without echo replies, on a lease that is not on record.
    may_vote_until: float = -inf
    # Since when the node had been reporting a ring that another member had left.
    behind_since: float | None = None

    @property
    def is_daemon_dead(self) -> bool:
        """Whether the daemon was killed or hangs, so that Corosync may keep counting its vote."""
        return self.kind in (LossKind.KILLED, LossKind.HANGS)


def assume_lost(since: float, kind: LossKind = LossKind.DROPPED) -> NodeLoss:
    """Return the loss to assume for a node that we have not heard from since the given time."""
    return NodeLoss(kind, at=since, answered_echo_at=since, last_echo_at=since, last_alive_at=None)


def assume_lost_with_lease(since: float, kind: LossKind = LossKind.DROPPED) -> NodeLoss:
    """Return the loss of a node that may have an unrecorded vote.

    That vote may have come with the extended lease of an unopposed partition, so assume it did.
    """
    return replace(assume_lost(since, kind), may_vote_until=since + LONE_LEASE_MS / 1000)


class HolderKind(Enum):
    """Why a node counts as a holder."""

    # It was granted the vote, or will be as soon as the ledger has recorded that.
    GRANTED = auto()
    # It may have a vote that we do not know about.
    PRESUMED = auto()
    # It may have a vote, but a `fast` handover has stopped waiting for it. It counts again if it
    # responds, or if the policy changes to `safe`.
    OVERTAKEN = auto()


@dataclass(slots=True)
class Holder:
    """A node that may have the vote, with the parameters that determine how long the vote lasts."""

    node_id: NodeId
    heartbeat_ms: int
    kind: HolderKind = HolderKind.GRANTED
    lease: Lease | None = None
    # The node is to get the extended lease of an unopposed partition, once the ledger records it.
    needs_lone_lease: bool = False
    # The algorithm and policy from before a change, which the node may still be using because it
    # has not responded since. None means that the cluster's current ones apply.
    algorithm: Algorithm | None = None
    policy: ClusterPolicy | None = None

    def check_invariants(self) -> None:
        """Assert that the fields are consistent with each other."""
        assert self.heartbeat_ms > 0, "a holder without a heartbeat"
        assert (self.algorithm is None) is (self.policy is None), (
            "its earlier algorithm and settings do not end together"
        )


@dataclass(frozen=True, slots=True)
class Blocker:
    """A node that keeps the vote from moving, and the reason why."""

    node_id: NodeId
    reason: Reason
    # When the wait ends. None if it depends on an event and not on the time.
    until: float | None

    @property
    def expires_at(self) -> float:
        """The value of `until`, with inf in place of None, for comparisons."""
        return inf if self.until is None else self.until


def latest_expiry(blockers: Collection[Blocker]) -> float:
    """Return when the last blocker expires, or inf if any of them waits for an event."""
    return max(blocker.expires_at for blocker in blockers)


def explain_wait(blockers: Collection[Blocker]) -> Reason:
    """Describe a wait in terms of the blocker that lasts longest, which is listed first."""
    longest = max(blockers, key=lambda blocker: blocker.expires_at)
    others = sorted(blocker.node_id for blocker in blockers if blocker is not longest)
    return Reason(
        ReasonCode.WAITS_FOR,
        nodes=(longest.node_id, *others),
        until=longest.until,
        parts=(longest.reason,),
    )


def explain_loss(loss: NodeLoss, holder_kind: HolderKind) -> Reason:
    """Describe how a holder was lost."""
    code = loss.kind.reason_code
    if loss.last_alive_at is not None:
        if loss.kind is LossKind.DROPPED:
            return Reason(code, since=loss.last_alive_at, until=loss.at)
        return Reason(code, since=loss.at)

    # The loss was assumed, so describe why we assume it instead of claiming to have seen it. Its
    # kind suggests the origin: HANGS comes from the eviction of an offline cluster, GAVE_UP usually
    # from `NodeEvidence.on_unseen_rings`, and DROPPED usually from a start of the arbitrator.
    if loss.kind is LossKind.GAVE_UP and holder_kind is HolderKind.PRESUMED:
        code = ReasonCode.MAY_HAVE_BEEN_IN_RING
    elif loss.kind is LossKind.HANGS:
        code = ReasonCode.FORGOTTEN
    elif loss.kind is LossKind.DROPPED:
        code = ReasonCode.NOT_HEARD
    return Reason(code, since=loss.at)
