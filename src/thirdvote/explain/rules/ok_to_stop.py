"""Answer "may this machine be shut down now?" for each node and for the arbitrator.

*Yes* means that if this machine shuts down cleanly and nothing else fails, the others keep quorum
apart from the handover, nobody has to confirm anything, and no stale node is left in charge. It
says nothing about guests. *Not yet* ends by itself, and *no* does not.

Each rule can raise an objection, and the worst one is the answer. No vote depends on it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Set
from dataclasses import replace
from functools import partial

from thirdvote.core.model.cluster import Absent, Cluster, Node, SnapshotT
from thirdvote.core.model.node_names import format_nodes_of
from thirdvote.core.model.ok_to_stop import ARBITRATOR, OkToStop, Verdict
from thirdvote.core.portable.fault_tolerance import FFSPLIT
from thirdvote.core.portable.quorum_device import DEFAULT_SYNC_TIMEOUT_MS
from thirdvote.core.settings import RECONNECT_GRACE_S
from thirdvote.explain.rules.cluster_state import (
    MAX_DAEMON_START_S,
    count_cluster_votes,
    find_stopping_nodes,
    was_running,
)
from thirdvote.explain.rules.migration_rule import (
    count_together_s,
    describe_stopped_ha,
    find_ha_wait_s,
)

# After a lost ledger, or without the rule for HA guests, no node is listed as catching up.
MIN_TOGETHER_S = 15.0

# By default, Corosync waits this long for a new ring's vote. After that, a node that lacks the vote
# or quorum will stay without it, unless the arbitrator knows when its wait ends.
MAX_SETTLING_S = DEFAULT_SYNC_TIMEOUT_MS / 1000

YES = OkToStop(Verdict.YES)

_no = partial(OkToStop, Verdict.NO)
_not_yet = partial(OkToStop, Verdict.NOT_YET)

_RANKS = {verdict: rank for rank, verdict in enumerate(Verdict)}


def add_answers(cluster: SnapshotT, format_wait: Callable[[float], str]) -> SnapshotT:
    """Fill in a snapshot's answers. `format_wait` converts seconds from now to an ISO 8601 time."""
    assess_machine = _make_assessor(cluster)

    def answer_for(machine: int) -> OkToStop:
        answer = assess_machine(machine)
        if answer.wait_s is None:
            return answer
        wait_s = round(answer.wait_s, 3)
        return replace(answer, wait_s=wait_s, not_before=format_wait(wait_s))

    for_arbitrator = answer_for(ARBITRATOR)
    unconnected = tuple(
        replace(node, ok_to_stop=answer_for(node.node)) for node in cluster.unconnected
    )
    if isinstance(cluster, Absent):
        return replace(cluster, unconnected=unconnected, arbitrator_ok_to_stop=for_arbitrator)
    ha_wait_s = find_ha_wait_s(cluster)
    return replace(
        cluster,
        nodes=tuple(replace(node, ok_to_stop=answer_for(node.node)) for node in cluster.nodes),
        unconnected=unconnected,
        arbitrator_ok_to_stop=for_arbitrator,
        migrate_not_before=format_wait(ha_wait_s) if ha_wait_s else None,
    )


def assess(cluster: Cluster | Absent, machine: int) -> OkToStop:
    """Return whether a node, or the `ARBITRATOR`, may stop as far as this cluster is concerned."""
    return _make_assessor(cluster)(machine)


def get_node_answers(cluster: Cluster | Absent) -> dict[int, OkToStop]:
    """Return the answers that `add_answers` has given the nodes, connected or not, by ID."""
    connected = cluster.nodes if isinstance(cluster, Cluster) else ()
    answers = {node.node: node.ok_to_stop for node in cluster.unconnected}
    return answers | {node.node: node.ok_to_stop for node in connected}


def find_worst(answers: Iterable[OkToStop]) -> OkToStop:
    """Return the worst answer. Among equals, the longest wait counts, and then the first."""
    return max(
        answers, key=lambda answer: (_RANKS[answer.verdict], answer.wait_s or 0.0), default=YES
    )


def combine_for_arbitrator(answers: Collection[tuple[str, OkToStop]]) -> OkToStop:
    """Return the arbitrator's answer from the name and the answer of each cluster."""
    return find_worst(
        replace(answer, because=f"in {name}, {answer.because}") if len(answers) > 1 else answer
        for name, answer in answers
        if answer.verdict != Verdict.YES
    )


def find_quorate_ring(cluster: Cluster) -> frozenset[int]:
    """Return the members of the ring that has quorum, or none."""
    return _list_members(_find_quorate_nodes(cluster)[:1])


def _find_quorate_nodes(cluster: Cluster) -> list[Node]:
    """Return the nodes that report quorum in the newest ring that has it."""
    # A dead node stays connected for a while, and so does its report of an older ring.
    quorate = [node for node in cluster.nodes if node.quorate]
    rings = {node.ring_id for node in quorate}
    if len(rings) < 2:
        return quorate
    newest = max(sorted(rings), key=lambda ring: int(ring.partition(".")[2], 16))
    return [node for node in quorate if node.ring_id == newest]


def _list_members(nodes: Iterable[Node]) -> frozenset[int]:
    return frozenset([peer.node for node in nodes for peer in node.membership_list])


def _make_assessor(cluster: Cluster | Absent) -> Callable[[int], OkToStop]:
    if isinstance(cluster, Absent):
        return partial(_assess_offline, cluster)
    return _Rules(cluster).assess


def _assess_offline(cluster: Absent, machine: int) -> OkToStop:
    if cluster.awaited:
        return _not_yet("reconnecting", "the nodes are still reconnecting")
    if machine != ARBITRATOR:
        return _no("not-connected", "no node is connected to the arbitrator")
    if cluster.needed_vote and not (cluster.stopped or cluster.revoked):
        absent = set(cluster.nodes) - set(cluster.last) if cluster.last else ()
        because = f"the cluster needs the vote{_format_without(cluster, absent)}"
        return _no("needs-vote", f"{because}, and may be trying to reconnect")
    return find_worst(_check_turn(cluster, machine))


def _check_turn(cluster: Cluster | Absent, machine: int) -> Iterator[OkToStop]:
    if cluster.stopping not in (None, machine):
        first = format_nodes_of(cluster, [cluster.stopping]) if cluster.stopping else ""
        yield _not_yet("turn", f"{first or 'the arbitrator'} is about to stop")
    elif others := [node for node in cluster.shutting_down if node != machine]:
        yield _not_yet("turn", f"{format_nodes_of(cluster, others[:1])} is about to stop")


def _format_without(cluster: Cluster | Absent, absent: Collection[int]) -> str:
    return f" without {format_nodes_of(cluster, absent)}" if absent else ""


class _Rules:
    """The objections in a connected cluster. Those that apply to every node are found only once."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._votes = count_cluster_votes(cluster)
        self._quorate = _find_quorate_nodes(cluster)
        self._members = _list_members(self._quorate[:1]).intersection(self._votes.nodes)
        self._present = {node.node for node in self._quorate if node.responsive}
        self._voting = {node.node for node in self._quorate if node.responsive and node.has_vote}
        self._against_members = [*self._check_settings(), *self._check_time_together()]

    def assess(self, machine: int) -> OkToStop:
        return find_worst(self._iter_objections(machine))

    def _iter_objections(self, machine: int) -> Iterator[OkToStop]:
        cluster = self._cluster
        if not self._members:
            yield from self._check_without_quorum(machine)
            return
        if len(self._quorate) < len(cluster.nodes):
            yield from self._check_other_partitions(machine)
        yield from self._check_votes(self._members, machine)
        yield from _check_turn(cluster, machine)
        if machine not in self._members:
            yield from self._check_running(machine)
            if machine == ARBITRATOR:
                yield from self._check_reconnections()
            else:
                yield from self._check_outsider(machine)
            return
        yield from self._check_daemons(machine)
        yield from self._against_members
        yield from self._check_handover(self._members - {machine})

    def _name(self, node_ids: Iterable[int]) -> str:
        return format_nodes_of(self._cluster, node_ids)

    def _is_settling(self) -> bool:
        """Return whether the votes may still change without anyone's help."""
        cluster = self._cluster
        return cluster.waiting_s is not None or any(
            node.ring_for_s < MAX_SETTLING_S or not node.responsive for node in cluster.nodes
        )

    def _check_without_quorum(self, machine: int) -> Iterator[OkToStop]:
        responsive = [node for node in self._cluster.nodes if node.responsive]
        running = _list_members(responsive).intersection(self._votes.nodes)
        absent = self._votes.nodes.keys() - running if running else ()
        because = f"no node reports quorum{_format_without(self._cluster, absent)}"
        if not self._is_settling():
            yield _no("no-quorum", because)
            return
        yield _not_yet("no-quorum", because)
        if running:
            # Do not promise an end if the answer will be no once these nodes have quorum.
            yield from self._check_votes(running, machine)

    def _check_other_partitions(self, machine: int) -> Iterator[OkToStop]:
        outsiders = [
            node
            for node in self._cluster.nodes
            if node.responsive and self._members.isdisjoint(_list_members([node]))
        ]
        if rivals := [node.node for node in outsiders if node.quorate]:
            sides = f"{self._name(self._members)}, and {self._name(rivals)}"
            yield _no("split", f"two partitions report quorum: {sides}")
        others = self._members - {machine}
        votes = self._votes
        needs_vote = votes.can_survive(others) and not votes.can_survive(others, arbitrator=False)
        if machine not in self._members or not needs_vote:
            return
        if rivals := [node.node for node in outsiders if len(node.membership_list) >= len(others)]:
            yield _no("split", f"the vote could move to {self._name(rivals)} in another partition")

    def _check_votes(self, members: Set[int], machine: int) -> Iterator[OkToStop]:
        votes = self._votes
        others = members - {machine}
        # A dependency without a node may be on any of them.
        keeps_vote = machine != ARBITRATOR and not any(
            part.takes_the_vote and part.node in (machine, None)
            for part in self._cluster.dependencies or ()
        )
        if votes.can_survive(others, arbitrator=keeps_vote):
            return
        if machine != ARBITRATOR and votes.can_survive(others):
            yield _no("hosts-arbitrator", "the arbitrator's vote may be lost with it")
        elif absent := votes.nodes.keys() - members - {machine}:
            yield _no("needed", f"it is needed for quorum without {self._name(absent)}")
        else:
            yield _no("needed", "the other machines have too few votes")

    def _check_running(self, machine: int) -> Iterator[OkToStop]:
        """Object unless enough members are known to run. `machine` is not one of them."""
        cluster = self._cluster
        running = self._present
        stopping: set[int] = set()
        if running and cluster.missing:
            # They vouch for a member without a connection, unless that one may be going down.
            stayed = {node.node for node in cluster.unconnected if was_running(node)}
            stopping = (set(cluster.stopped) - stayed) | find_stopping_nodes(cluster)
            running = running | (set(cluster.missing) - stopping - set(cluster.unsure))
        if self._votes.can_survive(running & self._members, arbitrator=False):
            return
        if machine != ARBITRATOR:
            yield from self._check_daemons(machine)
        elif stopping := stopping & self._members:
            yield _no("stopping", f"{self._name(stopping)} may be shutting down")
        elif doubtful := self._members - running:
            yield _not_yet("unsettled", f"{self._name(doubtful)} may be down")

    def _check_reconnections(self) -> Iterator[OkToStop]:
        """Object until a node has had time to repeat a notice that our restart may have lost."""
        times = self._cluster.times
        if times is None or not times.has_timer or times.files_outdated:
            return
        ages_s = [node.connected_for_s for node in self._cluster.nodes if node.reconnected]
        wait_s = MIN_TOGETHER_S - min(ages_s, default=MIN_TOGETHER_S)
        if wait_s > 0:
            yield _not_yet("reconnecting", "a node has only just reconnected", wait_s)

    def _check_outsider(self, machine: int) -> Iterator[OkToStop]:
        """Object while the rings change. A node that joins as it shuts down delays the vote."""
        involved = [node for node in self._cluster.nodes if node.quorate or node.node == machine]
        wait_s = MIN_TOGETHER_S - min(map(count_together_s, involved))
        if wait_s > 0:
            yield _not_yet("unsettled", "it may be about to join the other nodes", wait_s)

    def _check_daemons(self, machine: int) -> Iterator[OkToStop]:
        cluster = self._cluster
        # Corosync does not wait for a stopped daemon, so that node may leave without a vote.
        needed = self._members - {machine} if machine in cluster.stopped else self._members
        if needed <= self._voting:
            return
        if unconnected := needed & set(cluster.missing):
            names = self._name(unconnected)
            if unconnected <= self._find_connecting():
                yield _not_yet("reconnecting", f"the arbitrator is waiting for {names} to connect")
            else:
                yield _no("not-connected", f"the arbitrator has no connection to {names}")
            return
        names = self._name(needed - self._voting)
        if self._is_settling():
            yield _not_yet("unsettled", f"the vote of {names} is not confirmed")
        else:
            # For example, its quorum was forced.
            yield _no("no-vote", f"the arbitrator does not vote for {names}")

    def _find_connecting(self) -> set[int]:
        """Return the missing nodes that have just booted, or may not know of our start yet."""
        cluster = self._cluster
        connecting = {
            node.node
            for node in cluster.unconnected
            if node.returned and node.reached_s < MAX_DAEMON_START_S
        }
        if all(node.connected_for_s < RECONNECT_GRACE_S for node in cluster.nodes):
            connecting |= set(cluster.missing) - set(cluster.stopped)
        return connecting

    def _check_handover(self, others: frozenset[int]) -> Iterator[OkToStop]:
        cluster = self._cluster
        # A shutdown sometimes looks like a failure, and Corosync keeps its quorum only for so long.
        reported_ms = cluster.times.sync_timeout_ms if cluster.times else None
        limits_ms = (cluster.assumed_sync_timeout_ms, reported_ms)
        limit_ms = min(filter(None, limits_ms), default=DEFAULT_SYNC_TIMEOUT_MS)
        handover_s = cluster.bounds.handover_s
        may_be_late = handover_s is None or handover_s >= limit_ms / 1000
        if cluster.times and cluster.times.wait_for_all:
            # `thirdvote node` may give up quorum during a handover, and then waits for all nodes.
            may_be_late |= any(node.lease_ms for node in self._quorate if node.node in others)
        if may_be_late and not self._votes.can_survive(others, arbitrator=False):
            yield _no("late", "with these settings, the vote may move too late")
        if behind := others.intersection(cluster.catching_up):
            because = f"{self._name(behind)} must catch up first"
            yield _not_yet("catching-up", because, cluster.catching_up_s or None)

    def _check_settings(self) -> Iterator[OkToStop]:
        cluster = self._cluster
        if cluster.is_ledger_failing:
            yield _no("ledger", "the arbitrator cannot write its ledger")
        elif cluster.is_ledger_writing:
            yield _not_yet("ledger", "the arbitrator is writing its ledger")
        if cluster.handover == "safe" and not all(node.tls for node in self._quorate):
            yield _no("no-tls", "without TLS, a shutdown looks like a crash")
        if cluster.times and cluster.algorithm == FFSPLIT:
            # `VoteCount` assumes one vote each, but a forced takeover adds one for a while.
            forced = [node for node, votes in cluster.times.votes if node and votes > 1]
            if forced:
                yield _no("extra-votes", f"{self._name(forced)} still has an extra vote")

    def _check_time_together(self) -> Iterator[OkToStop]:
        wait_s = MIN_TOGETHER_S - min(map(count_together_s, self._quorate), default=0.0)
        if wait_s > 0:
            yield _not_yet("just-met", "the nodes may have only just met", wait_s)
        if because := describe_stopped_ha(self._cluster):
            yield _no("ha-stopped", because)
        elif wait_s := find_ha_wait_s(self._cluster):
            yield _not_yet("ha", "HA needs five minutes with the nodes together", wait_s)
