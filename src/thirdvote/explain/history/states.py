"""The *record* of a cluster: a sequence of states that covers every moment since its first event.

A node is a *witness* while it is connected and has reported its ring. The arbitrator is *blind*
while there is no witness, whether the arbitrator itself is running or not.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum, auto
from itertools import groupby
from math import inf
from typing import Generic, NamedTuple, TypeVar

from thirdvote.core.model.event_details import OperatorAction
from thirdvote.explain.rules.cluster_state import OutageCause

T = TypeVar("T")

# Times are stored in milliseconds. A silence begins this long after the last message.
RESOLUTION_S = 0.001

# By this time, the other nodes have reported whether they can still reach a lost node, and a normal
# failover is complete.
SETTLE_TIME_S = 30.0

# A cluster that needs the vote loses quorum while the arbitrator or a daemon restarts. That is
# reported only if it takes longer than a normal restart.
MIN_REPORTED_OUTAGE_S = 8.0


class Presence(StrEnum):
    """The states of a node that are not an `OutageCause`."""

    CONNECTED = auto()
    # The arbitrator was down, but the node was still in the same ring afterwards.
    RUNNING = auto()
    # Its daemon was stopped, as in a shutdown, but other nodes can still reach it.
    STOPPING = auto()
    # Its daemon was stopped, and no witness could report whether the node followed.
    OFF = auto()
    # It cannot reach the arbitrator, and no witness is left to report whether it is running.
    AWAY = auto()
    UNKNOWN = auto()


NodeState = Presence | OutageCause

PLANNED = frozenset({OutageCause.SHUT_DOWN, Presence.STOPPING, Presence.OFF})
# The states of a disconnected node that other nodes can still reach.
IN_RING = {OutageCause.NO_DAEMON, OutageCause.HANGS, OutageCause.CUT_OFF, Presence.STOPPING}
NOT_ABSENT = frozenset({Presence.CONNECTED, Presence.RUNNING, Presence.UNKNOWN})


class Quorum(StrEnum):
    """Whether any node has quorum."""

    YES = auto()
    NO = auto()
    # Quorum was missing for some of a blind period, and perhaps for all of it.
    PARTLY = auto()
    UNKNOWN = auto()
    # All nodes were shut down.
    NOT_NEEDED = auto()


class Arbitrator(StrEnum):
    """The state of the arbitrator."""

    RUNNING = auto()
    STOPPED = auto()
    # Its process did not run, and a node lost its connection at some time during this state.
    PAUSED = auto()
    # A group had no leader.
    LEADERLESS = auto()
    # It was killed, or its host failed, at some time during this state.
    CRASHED = auto()
    # Events are missing, or the cluster was removed.
    UNKNOWN = auto()


# It is not known when the nodes lost their connections during these states.
UNDATED_ABSENCES = frozenset({Arbitrator.CRASHED, Arbitrator.PAUSED})


class Bound(StrEnum):
    """How a measured duration relates to the true one, in the words that precede it."""

    EXACT = ""
    UPPER = "up to "
    LOWER = "at least "


class Report(NamedTuple):
    """What a witness has last reported."""

    members: frozenset[int]
    # Corosync gives each new ring another ID. Empty if unknown, as in the events of version 0.1.
    ring_id: str
    # None until the node has reported on its quorum in this ring.
    is_quorate: bool | None
    # Another member has formed a ring without this node, which has not reported since.
    is_outdated: bool = False

    @property
    def sequence(self) -> int:
        """The ring's sequence number, from an ID such as "1.2f", or 0 if it is unknown."""
        try:
            return int(self.ring_id.partition(".")[2], 16)
        except ValueError:
            return 0


@dataclass(slots=True)
class State:
    """A cluster from the Unix time `at` until its next state."""

    at: float
    nodes: dict[int, NodeState]
    quorum: Quorum
    arbitrator: Arbitrator
    # By witness.
    reports: Mapping[int, Report]
    # The nodes that have quorum.
    quorate: frozenset[int] = frozenset()
    # During a split: all nodes involved, or the single node that is cut off from several others.
    split: frozenset[int] = frozenset()
    # While blind: the absent nodes that may be back already.
    maybe_back: frozenset[int] = frozenset()
    # While blind: whether anything but the arbitrator's own absence casts doubt on quorum.
    is_in_doubt: bool = False
    # If the state begins with the failure of a connection: when the arbitrator noticed that.
    noticed_at: float | None = None
    # If the state begins with a failure: how exact a duration is that is measured from `at`.
    bound: Bound = Bound.EXACT
    # Whether nothing is known, because events may be missing.
    is_gap: bool = False

    @property
    def reachable(self) -> frozenset[int]:
        """The nodes in the ring of any witness."""
        return frozenset[int]().union(*(report.members for report in self.reports.values()))

    @property
    def sequence(self) -> int:
        return max(report.sequence for report in self.reports.values())

    @property
    def may_lack_quorum(self) -> bool:
        return self.is_in_doubt or self.quorum in (Quorum.NO, Quorum.PARTLY)

    @property
    def is_waiting(self) -> bool:
        """Whether every witness says that it has no quorum, which none does in a failover."""
        return all(report.is_quorate is False for report in self.reports.values())

    @property
    def needs_vote(self) -> bool:
        """Whether no witness is in a ring with a majority, assuming one vote for each node."""
        rings = (report.members for report in self.reports.values() if not report.is_outdated)
        return all(2 * len(ring) <= len(self.nodes) for ring in rings)


@dataclass(slots=True)
class Run(Generic[T]):
    """Consecutive states that have a value in common."""

    value: T
    states: list[State]
    before: State | None
    # None while the run lasts.
    after: State | None = None

    @property
    def since(self) -> float:
        return self.states[0].at

    @property
    def until(self) -> float:
        return inf if self.after is None else self.after.at

    def length_s(self, now: float) -> float:
        return max(0.0, (now if self.after is None else self.after.at) - self.since)


def find_runs(states: Sequence[State], read: Callable[[State], T]) -> list[Run[T]]:
    """Divide the states wherever the result of `read` changes."""
    runs: list[Run[T]] = []
    for value, group in groupby(states, read):
        run = Run(value, list(group), before=runs[-1].states[-1] if runs else None)
        if runs:
            runs[-1].after = run.states[0]
        runs.append(run)
    return runs


def find_node_runs(states: Sequence[State]) -> dict[int, list[Run[NodeState]]]:
    """Return the runs of each node's own state, in order of node ID."""

    def trace(node: int) -> list[Run[NodeState]]:
        return find_runs(states, lambda state: state.nodes.get(node, Presence.UNKNOWN))

    return {node: trace(node) for node in sorted(set().union(*(state.nodes for state in states)))}


class LastSeen(NamedTuple):
    """When a node was last heard from before it left, and its address, which may be empty."""

    at: float
    address: str


class Overrun(NamedTuple):
    """The moment at which a node had been off for longer than its limit at that time."""

    at: float
    node: int
    limit_s: int


@dataclass(frozen=True, slots=True)
class Record:
    """All that is known about a cluster's past, as of the Unix time `now`."""

    now: float
    states: Sequence[State]
    # When an administrator did what to which node.
    interventions: Sequence[tuple[float, OperatorAction, int]]
    # For the nodes whose last event is their departure.
    last_seen: Mapping[int, LastSeen]
    # Times in the record never go back. This converts one to what the wall clock showed.
    to_clock_time: Callable[[float], float]
    # Most events before this time were left out. Earlier states only explain what lasts beyond it.
    complete_since: float
    overruns: Sequence[Overrun] = ()
