"""The overlaps that the arbitrator cannot prevent, even under the `safe` policy.

An *overlap* is a period in which two partitions are quorate. The cases below are measured
separately, and do not violate an invariant.

A *ring* is a membership that Corosync has installed. A node's daemon passes the vote to Corosync by
*polling*. In a new ring, a node keeps reporting its old quorum until all members have polled, or
Corosync stops waiting for them. `corosync.py` describes these steps.

1. The partition that became quorate last has enough node votes of its own, so the arbitrator
   granted nothing.

2. The partitions change their rings at different times. Either packets are lost in only one
   direction, which delays one ring by a token timeout, and the arbitrator's settings lack that
   timeout. Or two nodes regained contact after only one of them had detected the loss.

3. Corosync lags behind. A vote that `corosync-qdevice` first cast while the ring was breaking
   arrives in the new ring after it was revoked, and counts there for a fraction of a token timeout.
   `thirdvote node` avoids this by first checking that the ring is intact, except when Corosync is
   waiting for the vote.

4. A daemon hangs or was killed, and the arbitrator cannot know it: the host was unreachable, the
   arbitrator has restarted, or a proxy acknowledges data for the host. The node's last vote still
   counts in its old ring, and nothing polls for it in a new one. Similarly, a daemon that was
   restarted while its host was unreachable polls late in a new ring.

5. The latest vote was granted before the policy was changed to `safe`.

6. After at least two faults, a node has polled in its new ring and is waiting for the token. The
   token timeout is longer than Corosync's default, and the arbitrator was not told so.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import combinations
from math import inf
from typing import NamedTuple

from thirdvote.core.portable.quorum_device import DEFAULT_TOKEN_MS
from thirdvote.sim.arbitrator import Arbitrator
from thirdvote.sim.daemon import NEVER, Daemon, Host
from thirdvote.sim.engine import Engine
from thirdvote.sim.invariants import OverlapTracker
from thirdvote.sim.network import Network
from thirdvote.sim.schedule import ARBITRATOR, ChangeSettings, Fault, OneWayLoss, Setup
from thirdvote.types import Handover, RingId


class _Grant(NamedTuple):
    at: float
    under_safe: bool
    ring_id: RingId


class KnownLimitations:
    """Tracks the history that is needed to recognise the cases above.

    `applied` is the world's list of injected faults, which grows during the run.
    """

    def __init__(
        self,
        setup: Setup,
        engine: Engine,
        network: Network,
        get_leader: Callable[[], Arbitrator],
        nodes: Mapping[int, Host],
        reports: OverlapTracker,
        applied: Sequence[Fault],
    ) -> None:
        self.setup = setup
        self.engine = engine
        self.network = network
        self.get_leader = get_leader
        self.nodes = nodes
        self.reports = reports
        self.applied = applied

        # When each node was last seen to be out of contact with a working arbitrator.
        self._last_unreachable_at: dict[int, float] = {}
        # The nodes that are out of contact now, and since when.
        self._unreachable_since: dict[int, float] = {}
        # Whether the network healed while only one of two nodes had dropped the other (case 2).
        self._healed_between_rings = False
        # Faults before this index in `applied` are over: all nodes have shared a ring since.
        self._first_active_fault = 0
        self._last_grants: dict[int, _Grant] = {}

    def is_excused(self, pair: tuple[int, int]) -> bool:
        """Return whether a known limitation explains the current overlap of these two nodes."""
        return (
            self.reports.is_quorate_without_device(pair)  # Case 1.
            or self._has_staggered_ring_change()
            or self._was_granted_before_safe(pair)
            or any(
                self._counts_delayed_vote(node) or self._awaits_slow_token(node) for node in pair
            )
            or any(self._failed_unseen(node) for node in pair)
        )

    def record_vote(self, node: int, *, is_safe: bool) -> None:
        """Record a grant, and whether the policy was `safe`. A repeated grant is ignored."""
        corosync = self.nodes[node].corosync
        ring_id = corosync.ring.ring_id
        last_grant = self._last_grants.get(node)
        if last_grant is None or last_grant.ring_id != ring_id or not corosync.casting:
            self._last_grants[node] = _Grant(self.engine.now, is_safe, ring_id)

    def record_heal(self) -> None:
        """Record whether only one of two nodes has dropped the other. Call this before a heal."""
        for first, second in combinations(self.nodes, 2):
            first_has_second = second in self.nodes[first].corosync.ring.members
            second_has_first = first in self.nodes[second].corosync.ring.members
            if first_has_second != second_has_first:
                self._healed_between_rings = True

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
            self._healed_between_rings = False

    def _update_reachability(self, node: int) -> None:
        arbitrator = self.get_leader()
        is_working = arbitrator.running and not arbitrator.hung
        if is_working and self.network.can_communicate(node, arbitrator.host):
            self._unreachable_since.pop(node, None)
        else:
            self._last_unreachable_at[node] = self.engine.now
            self._unreachable_since.setdefault(node, self.engine.now)

    def _has_staggered_ring_change(self) -> bool:
        """Return whether the partitions may have changed rings at different times (case 2)."""
        faults = self.applied[self._first_active_fault :]
        # Only a loss between two nodes counts. Their hosts are above those of the arbitrators.
        has_one_way_loss = any(
            isinstance(fault, OneWayLoss) and min(fault.source, fault.target) > ARBITRATOR
            for fault in faults
        )
        return self._healed_between_rings or (has_one_way_loss and not self._token_is_configured)

    @property
    def _token_is_configured(self) -> bool:
        """Whether the settings have contained the token timeout throughout the run."""
        changes = (fault for fault in self.applied if isinstance(fault, ChangeSettings))
        return self.setup.tells_token and all(change.token_ms is not None for change in changes)

    def _counts_delayed_vote(self, node: int) -> bool:
        """Return whether the node's Corosync counts a delayed vote that is excused (case 3)."""
        corosync = self.nodes[node].corosync
        return corosync.counts_delayed_vote and (
            node not in self.setup.own_daemons or corosync.delayed_vote_was_awaited
        )

    def _failed_unseen(self, node: int) -> bool:
        """Return whether a daemon's unnoticed failure prolongs the node's quorum (case 4)."""
        ring = self.nodes[node].corosync.ring
        # A new ring waits for every member's poll, so any member's daemon can prolong the node's
        # old quorum.
        if not ring.settled:
            for member in ring.members:
                daemon = self.nodes[member].daemon
                if (
                    self._hung_unseen(daemon, after=ring.since)
                    or self._died_unseen(daemon)
                    or self._restarted_unseen(daemon)
                ):
                    return True

        # The last vote counts until Corosync drops it, or a resumed daemon notices the silence.
        daemon = self.nodes[node].daemon
        now = self.engine.now
        vote_lifetime_s = max(2 * self.setup.heartbeat_s, self.setup.timeout_s)
        if self._hung_unseen(daemon, after=now - vote_lifetime_s):
            return True
        return self._died_unseen(daemon) and daemon.died_at >= now - self.setup.timeout_s

    def _hung_unseen(self, daemon: Daemon, after: float) -> bool:
        """Return whether the daemon hung at or after that time, unknown to the arbitrator."""
        if daemon.hung_at < after:
            return False
        looks_like_proxy = self.setup.behind_nat and not self.setup.tells_direct
        if daemon.hung_unseen or self.setup.through_proxy or looks_like_proxy:
            return True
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

    def _was_granted_before_safe(self, pair: tuple[int, int]) -> bool:
        """Return whether the latest grant predates the change to `safe` (case 5)."""
        handover = self.setup.handover
        for fault in self.applied:
            if isinstance(fault, ChangeSettings):
                handover = fault.handover
        if handover is not Handover.SAFE:
            return False
        grants = [
            self._last_grants[member]
            for node in pair
            for member in self.reports.latest[node].members
            if member in self._last_grants
        ]
        latest = max(grants, key=lambda grant: grant.at, default=None)
        return latest is not None and not latest.under_safe

    def _awaits_slow_token(self, node: int) -> bool:
        """Return whether the node waits for a token that is slower than assumed (case 6)."""
        setup = self.setup
        token_is_known = self._token_is_configured or setup.tells_times or node in setup.own_daemons
        if token_is_known or setup.token_ms <= DEFAULT_TOKEN_MS:
            return False
        ring = self.nodes[node].corosync.ring
        is_waiting_for_token = not ring.settled and not ring.waiting
        return is_waiting_for_token and len(self.applied[self._first_active_fault :]) > 1
