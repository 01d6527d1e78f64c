"""The overlaps that the arbitrator cannot prevent, even under the `safe` policy.

An *overlap* is a period in which two partitions are quorate. Each `Excuse` is one of the exceptions
in docs/guarantees.md or docs/further-exceptions.md, and has the time limit that is stated there.
Change both together.

A *ring* is a membership that Corosync has installed. A node's daemon passes the vote to Corosync by
*polling*. In a new ring, a node keeps reporting its old quorum until all members have polled, or
Corosync stops waiting for them. `corosync.py` describes these steps.

A one-way link has caused an overlap of 8.6 s at `token: 3000`. The setting `token` prevents this,
but adds about 1.3 s to a failover at `token: 1000`. Real nodes overlapped in none of 22 runs with
default link settings, but in 4 of 5 with a ping timeout above the token timeout. An unreported
`totem.token` above 3000 causes an overlap in about 1 of 27,000 simulated clusters with two faults.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from math import inf
from typing import NamedTuple

from thirdvote.core.portable.quorum_device import DEFAULT_TOKEN_MS
from thirdvote.sim.arbitrator import Arbitrator
from thirdvote.sim.corosync import DETECTION_TOKENS, quorum_threshold
from thirdvote.sim.daemon import NEVER, Daemon, Host, ProcessState
from thirdvote.sim.engine import Engine
from thirdvote.sim.network import Network
from thirdvote.sim.schedule import ChangeSettings, Fault, OneWayLoss, Setup
from thirdvote.types import Handover, RingId

# Two quorate nodes. The membership that the first one reports excludes the second.
Pair = tuple[int, int]


class Excuse(Enum):
    """The reasons for which an overlap is accepted."""

    # A partition has enough node votes of its own, and the node that it has dropped still reports
    # the quorum of an old ring.
    MAJORITY = auto()
    # A node that can receive but not send forms its ring a token timeout late, and the arbitrator's
    # settings lack that timeout. The arbitrator has not seen the node's daemon die or hang.
    ONE_WAY_LOSS = auto()
    # The same, but the arbitrator has seen that, and the token timeout is above the default.
    ONE_WAY_LOSS_WITHOUT_DAEMON = auto()
    # A vote that was first cast while the ring was breaking counts in the new ring, until the
    # daemon polls again. `thirdvote node` does not cast such a vote.
    DELAYED_VOTE = auto()
    # The same, but the daemon has stopped, was killed or hangs, and so does not poll.
    DELAYED_VOTE_WITHOUT_DAEMON = auto()
    # A daemon hung, was killed or was restarted, and the arbitrator could not see this when it
    # moved the vote.
    UNSEEN_FAILURE = auto()
    # The latest vote was granted before the policy was changed to `safe`.
    GRANTED_BEFORE_SAFE = auto()
    # After two faults, a node waits for a token that is slower than the arbitrator assumes.
    SLOW_TOKEN = auto()
    # The link between the nodes has returned after only one of them had formed a new ring.
    FLAPPING_LINK = auto()
    # Some nodes run `thirdvote node`. Another has booted, and has not reached the arbitrator since.
    MIXED_DAEMONS = auto()
    # The others changed their ring because of a one-way link among them, just as the node was cut
    # off. The arbitrator takes that for the time at which the node's own ring has changed.
    ONE_WAY_REJOIN = auto()


def overlap_limit_s(excuse: Excuse, setup: Setup) -> float:
    """Return the limit in the manual, which counts from the nodes' latest ring change.

    The figures are copied from there, so that a change to the voting code cannot move them.
    With one-way loss, the first token timeout passes before that ring change.
    """
    stale_quorum_s = max(setup.sync_timeout_s, 2 * setup.heartbeat_s)
    first_poll_s = setup.sync_timeout_s if setup.heuristics_s else setup.timeout_s
    return {
        Excuse.MAJORITY: setup.sync_timeout_s,
        Excuse.ONE_WAY_LOSS: first_poll_s + 0.2 * setup.token_s,
        Excuse.ONE_WAY_LOSS_WITHOUT_DAEMON: 1.2 * setup.token_s - 3.0,
        Excuse.DELAYED_VOTE: 2 * setup.heartbeat_s if setup.withdraws_vote else inf,
        Excuse.DELAYED_VOTE_WITHOUT_DAEMON: inf,
        Excuse.UNSEEN_FAILURE: stale_quorum_s,
        Excuse.GRANTED_BEFORE_SAFE: stale_quorum_s if setup.withdraws_vote else inf,
        Excuse.SLOW_TOKEN: 2.5 * setup.token_s,
        Excuse.FLAPPING_LINK: 2.25 * setup.token_s + 1.5 * setup.timeout_s,
        Excuse.MIXED_DAEMONS: inf,
        Excuse.ONE_WAY_REJOIN: inf,
    }[excuse]


class _Grant(NamedTuple):
    at: float
    under_safe: bool
    ring_id: RingId
    # The nodes on which the arbitrator could not have told a failed daemon from a power cut.
    hidden_nodes: frozenset[int]


@dataclass(slots=True)
class _Overlap:
    since: float
    # An excuse stays when its cause ends, because the nodes need time to catch up.
    excuses: set[Excuse] = field(default_factory=set)


class KnownLimitations:
    """Tracks the history that is needed to recognise each `Excuse`.

    `applied` is the world's list of injected faults, which grows during the run.
    """

    def __init__(
        self,
        setup: Setup,
        engine: Engine,
        network: Network,
        get_leader: Callable[[], Arbitrator],
        nodes: Mapping[int, Host],
        applied: Sequence[Fault],
    ) -> None:
        self.setup = setup
        self.engine = engine
        self.network = network
        self.get_leader = get_leader
        self.nodes = nodes
        self.applied = applied

        # When each node was last seen to be out of contact with a working arbitrator.
        self._last_unreachable_at: dict[int, float] = {}
        # The nodes that are out of contact now, and since when.
        self._unreachable_since: dict[int, float] = {}
        # Faults before this index in `applied` are over: all nodes have shared a ring since.
        self._first_active_fault = 0
        self._last_grants: dict[int, _Grant] = {}
        self._overlaps: dict[Pair, _Overlap] = {}

    def record_overlaps(self, pairs: Sequence[Pair]) -> None:
        """Record which nodes overlap now, and with what excuses."""
        self._overlaps = {
            pair: self._overlaps.get(pair) or _Overlap(self.engine.now) for pair in pairs
        }
        for pair, overlap in self._overlaps.items():
            overlap.excuses |= self._find_excuses(*pair)

    def is_excused(self, pair: Pair) -> bool:
        """Return whether this recorded overlap has an excuse, and is within its time limit."""
        overlap = self._overlaps[pair]
        if not overlap.excuses:
            return False
        rings = [self.nodes[node].corosync.ring for node in pair]
        if any(ring.stalled for ring in rings):
            # Nothing can change a node's report until Corosync has replaced this ring.
            return True
        since = max(overlap.since, *(ring.since for ring in rings))
        limit_s = max(overlap_limit_s(excuse, self.setup) for excuse in overlap.excuses)
        if not any(ring.settled for ring in rings):
            # Both nodes have changed rings again, and keep their reports until the daemons poll.
            limit_s = max(limit_s, self.setup.sync_timeout_s)
        return self.engine.now <= since + limit_s

    def _find_excuses(self, node: int, dropped: int) -> set[Excuse]:
        pair = (node, dropped)
        delayed = [self.nodes[member] for member in pair if self._counts_delayed_vote(member)]
        lags = self._lags_after_one_way_loss(dropped, behind=node)
        is_seen_dead = self._is_seen_dead(self.nodes[dropped].daemon)
        has_slow_token = self.setup.token_s > DEFAULT_TOKEN_MS / 1000
        conditions = {
            Excuse.MAJORITY: self._outvotes(node, dropped) or self._outvotes(dropped, node),
            Excuse.ONE_WAY_LOSS: lags and not is_seen_dead,
            Excuse.ONE_WAY_LOSS_WITHOUT_DAEMON: lags and is_seen_dead and has_slow_token,
            Excuse.DELAYED_VOTE: bool(delayed),
            Excuse.DELAYED_VOTE_WITHOUT_DAEMON: any(
                host.daemon.process in (ProcessState.OFF, ProcessState.SUSPENDED)
                for host in delayed
            ),
            Excuse.UNSEEN_FAILURE: (
                self._failed_unseen(dropped, winner=node)
                or self._failed_unseen(node, winner=dropped)
            ),
            Excuse.GRANTED_BEFORE_SAFE: self._was_granted_before_safe(pair),
            Excuse.SLOW_TOKEN: any(map(self._awaits_slow_token, pair)),
            Excuse.FLAPPING_LINK: self._has_missed_ring_change(dropped, of=node),
            Excuse.MIXED_DAEMONS: any(map(self._has_booted_among_leases, pair)),
            Excuse.ONE_WAY_REJOIN: (
                self._was_cut_off_during_rejoin(dropped, winner=node)
                or self._was_cut_off_during_rejoin(node, winner=dropped)
            ),
        }
        return {excuse for excuse, applies in conditions.items() if applies}

    def record_vote(self, node: int, *, is_safe: bool) -> None:
        """Record a grant, and whether the policy was `safe`. A repeated grant is ignored."""
        corosync = self.nodes[node].corosync
        ring_id = corosync.ring.ring_id
        last_grant = self._last_grants.get(node)
        if last_grant is None or last_grant.ring_id != ring_id or not corosync.casting:
            hidden_nodes = frozenset(filter(self._is_hidden, self.nodes))
            self._last_grants[node] = _Grant(self.engine.now, is_safe, ring_id, hidden_nodes)

    def record_connectivity(self) -> None:
        """Record which nodes can reach the arbitrator, and whether all share a healthy ring.

        Call this before and after each fault, which must already be the last one in `applied`.
        """
        for node in self.nodes:
            self._update_reachability(node)
        ring, *other_rings = (host.corosync.ring for host in self.nodes.values())
        is_shared = ring.members == set(self.nodes) and all(other is ring for other in other_rings)
        if is_shared and ring.settled and not ring.stalled:
            self._first_active_fault = len(self.applied) - 1

    def _update_reachability(self, node: int) -> None:
        arbitrator = self.get_leader()
        is_working = arbitrator.running and not arbitrator.hung
        is_reachable = self.network.can_communicate(node, arbitrator.host)
        if is_working and is_reachable and not self._is_too_slow(node):
            self._unreachable_since.pop(node, None)
        else:
            self._last_unreachable_at[node] = self.engine.now
            self._unreachable_since.setdefault(node, self.engine.now)

    def _is_hidden(self, node: int) -> bool:
        """Return whether TCP ACKs cannot show the arbitrator that the node's host is running."""
        is_connected = self.nodes[node].daemon.has_working_connection
        return self._looks_proxied or not is_connected or self._is_too_slow(node)

    def _is_too_slow(self, node: int) -> bool:
        """Return whether the node's link counts as no working connection."""
        round_trip_s = self.network.max_round_trip_s(node, self.get_leader().host)
        return round_trip_s > self.setup.timeout_s / 2

    @property
    def _looks_proxied(self) -> bool:
        is_indirect = self.setup.through_proxy or self.setup.behind_nat
        return is_indirect and not self.setup.has_reported_no_proxy

    def _outvotes(self, node: int, other: int) -> bool:
        """Return whether the node needs no vote from us, while the other reports an old ring."""
        has_majority = len(self.nodes[node].corosync.report.members) >= quorum_threshold(self.setup)
        return has_majority and self._reports_old_ring(other)

    def _reports_old_ring(self, node: int) -> bool:
        ring = self.nodes[node].corosync.ring
        return ring.stalled or not ring.settled

    def _lags_after_one_way_loss(self, node: int, behind: int) -> bool:
        """Return whether the node reports an old ring because its side's packets were lost."""
        if self._token_is_configured or not self._reports_old_ring(node):
            return False
        receivers = self.nodes[behind].corosync.report.members
        senders = self.nodes.keys() - receivers
        return any(
            fault.source in senders and fault.target in receivers
            for fault in self.applied[self._first_active_fault :]
            if isinstance(fault, OneWayLoss)
        )

    def _has_missed_ring_change(self, node: int, of: int) -> bool:
        """Return whether the node is still in the ring that the other has left, and reaches it."""
        ring = self.nodes[node].corosync.ring
        other_ring = self.nodes[of].corosync.ring
        is_left_behind = of in ring.members and ring.since < other_ring.since
        # Without a stall, the token could pass again, so the link must have returned.
        return is_left_behind and not ring.stalled

    def _has_booted_among_leases(self, node: int) -> bool:
        """Return whether the arbitrator cannot know that this node has no lease."""
        is_mixed = bool(self.setup.thirdvote_nodes) and node not in self.setup.thirdvote_nodes
        is_unknown = not self.nodes[node].daemon.has_joined and node in self._unreachable_since
        return is_mixed and is_unknown and self._reports_old_ring(node)

    def _was_cut_off_during_rejoin(self, node: int, winner: int) -> bool:
        """Return whether the winner's ring formed before Corosync could have noticed the loss."""
        cut_off_at = self._unreachable_since.get(node)
        if cut_off_at is None or not self._reports_old_ring(node):
            return False
        others = self.nodes.keys() - {node}
        has_one_way_link = any(
            {fault.source, fault.target} <= others
            for fault in self.applied[self._first_active_fault :]
            if isinstance(fault, OneWayLoss)
        )
        noticed_at = cut_off_at + DETECTION_TOKENS * self.setup.token_s
        return has_one_way_link and self.nodes[winner].corosync.ring.since < noticed_at

    @property
    def _token_is_configured(self) -> bool:
        """Whether the settings have contained the token timeout throughout the run."""
        changes = (fault for fault in self.applied if isinstance(fault, ChangeSettings))
        return self.setup.has_token_setting and all(
            change.token_ms is not None for change in changes
        )

    def _counts_delayed_vote(self, node: int) -> bool:
        """Return whether the node's Corosync counts a delayed vote that is excused."""
        return (
            self.nodes[node].corosync.counts_delayed_vote and node not in self.setup.thirdvote_nodes
        )

    def _failed_unseen(self, node: int, winner: int) -> bool:
        """Return whether a failure that was hidden when `winner` got the vote prolongs quorum."""
        grant = self._last_grants.get(winner)
        if grant is None:
            return False
        ring = self.nodes[node].corosync.ring
        # A new ring waits for every member's poll, so any member's daemon can prolong the node's
        # old quorum.
        if not ring.settled:
            for member in ring.members & grant.hidden_nodes:
                daemon = self.nodes[member].daemon
                has_hung = self._hung_unseen(daemon, after=ring.since)
                if has_hung or self._died_unseen(daemon) or self._restarted_unseen(daemon):
                    return True
        if node not in grant.hidden_nodes:
            return False

        # The last vote counts until Corosync drops it, or a resumed daemon notices the silence.
        daemon = self.nodes[node].daemon
        now = self.engine.now
        vote_lifetime_s = max(2 * self.setup.heartbeat_s, self.setup.timeout_s)
        if self._hung_unseen(daemon, after=now - vote_lifetime_s):
            return True
        return self._died_unseen(daemon) and daemon.died_at >= now - self.setup.timeout_s

    def _is_seen_dead(self, daemon: Daemon) -> bool:
        """Return whether the daemon is killed or hangs now, and the arbitrator could see that."""
        if daemon.process is ProcessState.SUSPENDED:
            return not self._hung_unseen(daemon, after=self.engine.now)
        is_killed = daemon.process is ProcessState.OFF and daemon.is_dead
        return is_killed and not self._died_unseen(daemon)

    def _hung_unseen(self, daemon: Daemon, after: float) -> bool:
        """Return whether the daemon hung at or after that time, unknown to the arbitrator."""
        if daemon.hung_at < after:
            return False
        if daemon.hung_unseen or self._looks_proxied:
            return True
        # It is no excuse that the arbitrator itself has closed the connection to a reachable host.
        self._update_reachability(daemon.node)
        return daemon.hang_started_at <= self._last_unreachable_at.get(daemon.node, NEVER)

    def _died_unseen(self, daemon: Daemon) -> bool:
        """Return whether the daemon is dead, and the arbitrator missed it or has restarted."""
        return daemon.died_unseen or (
            daemon.is_dead and self.get_leader().started_at > daemon.died_at
        )

    def _restarted_unseen(self, daemon: Daemon) -> bool:
        """Return whether the daemon was stopped and restarted during this loss of contact."""
        self._update_reachability(daemon.node)
        unreachable_since = self._unreachable_since.get(daemon.node)
        if unreachable_since is None:
            return False
        has_exited_cleanly = daemon.previous_exited_at < inf
        return has_exited_cleanly and unreachable_since < daemon.previous_exited_at

    def _was_granted_before_safe(self, pair: Pair) -> bool:
        """Return whether the latest grant predates the change to `safe`."""
        handover = self.setup.handover
        for fault in self.applied:
            if isinstance(fault, ChangeSettings):
                handover = fault.handover
        if handover is not Handover.SAFE:
            return False
        grants = [
            self._last_grants[member]
            for node in pair
            for member in self.nodes[node].corosync.report.members
            if member in self._last_grants
        ]
        latest = max(grants, key=lambda grant: grant.at, default=None)
        return latest is not None and not latest.under_safe

    def _awaits_slow_token(self, node: int) -> bool:
        """Return whether the node waits for a token that is slower than assumed."""
        setup = self.setup
        # `thirdvote node` reports the token timeout with its lease, which a limit may refuse.
        has_lease = node in setup.thirdvote_nodes and setup.leases is None
        token_is_known = self._token_is_configured or setup.has_reported_timeouts or has_lease
        if token_is_known or setup.token_ms <= DEFAULT_TOKEN_MS:
            return False
        ring = self.nodes[node].corosync.ring
        is_waiting_for_token = ring.stalled or not (ring.settled or ring.waiting)
        has_second_fault = len(self.applied[self._first_active_fault :]) > 1
        # A daemon that keeps failing to connect hides the token timeout just as a fault does.
        is_slow = self.network.max_round_trip_s(node, self.get_leader().host) > setup.timeout_s / 5
        # An earlier loss of the arbitrator is a fault too, although the ring stayed healthy.
        cut_off_at = self._unreachable_since.get(node, inf)
        earlier_faults = self.applied[: self._first_active_fault]
        was_cut_off = any(fault.at >= cut_off_at for fault in earlier_faults)
        return is_waiting_for_token and (has_second_fault or is_slow or was_cut_off)
