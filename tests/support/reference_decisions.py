"""Reference implementations of the voting algorithms, to compare with `thirdvote.core.voting`.

They were written from a description of corosync-qnetd, not from our code, and are deliberately
naive: list by list, pair by pair, without caching. Comments mark where thirdvote intentionally
differs from corosync-qnetd.
"""

from __future__ import annotations

from thirdvote.core.voting.lms import VoteState
from thirdvote.core.voting.view import NodeView
from thirdvote.types import Heuristics, NodeId, TieBreakerMode, Vote


def get_config(member):
    """Return the IDs in a node's configuration list, which is empty if it has sent none."""
    return set(member.config_list or ())


def get_membership(member):
    """Return the IDs in a node's membership list, which is empty if it has sent none."""
    return set(member.membership_list or ())


def ffsplit_is_stable(view):
    """Return whether all nodes agree on the configuration, and each partition on its ring."""
    members = view.members.values()
    for node in members:
        for other in members:
            for node_id in get_config(node):
                if node_id not in get_config(other):
                    return False
    for node in members:
        for other in members:
            if other.node_id in get_membership(node):
                if node.ring_id != other.ring_id:
                    return False
                for node_id in get_membership(node):
                    if node_id not in get_membership(other):
                        return False
    return True


def count_connected(view, member):
    """Count the nodes of a member's partition that are connected to the arbitrator."""
    return sum(node_id in view.members for node_id in get_membership(member))


def ffsplit_score(view, member):
    """Score a partition: 1 per connected node, +1 for passed and -1 for failed heuristics."""
    if member is None:
        return 0
    total = 0
    for node_id in get_membership(member):
        if node_id in view.members:
            total += 1
            total += view.members[node_id].heuristics is Heuristics.PASS
            total -= view.members[node_id].heuristics is Heuristics.FAIL
    return total


def ffsplit_is_better(view, node, best, previous_winner):
    """Return whether the partition of `node` beats that of `best`, which may be None."""
    configured_count = len(get_config(node))
    partition_size = len(get_membership(node))
    if not configured_count or not partition_size:
        # Unlike in corosync-qnetd, a node that has not sent both lists is not a candidate.
        return False
    if configured_count % 2 == 1:
        return partition_size > configured_count // 2
    if partition_size != configured_count // 2:
        return partition_size > configured_count // 2
    # The partition is exactly half of the cluster.
    if ffsplit_score(view, node) != ffsplit_score(view, best):
        return ffsplit_score(view, node) > ffsplit_score(view, best)
    best_connected = 0 if best is None else count_connected(view, best)
    if count_connected(view, node) != best_connected:
        return count_connected(view, node) > best_connected
    if all(member.keep_active_partition for member in view.members.values()) and best is not None:
        if node.node_id in previous_winner and best.node_id not in previous_winner:
            return True
        if node.node_id not in previous_winner and best.node_id in previous_winner:
            return False
    return pick_tie_breaker(view, get_config(node)) in get_membership(node)


def pick_tie_breaker(view, node_ids):
    """Return the ID of the node that wins a tie among `node_ids`."""
    return {
        TieBreakerMode.LOWEST: min(node_ids),
        TieBreakerMode.HIGHEST: max(node_ids),
        TieBreakerMode.NODE_ID: view.tie_breaker.node_id,
    }[view.tie_breaker.mode]


def ffsplit(view, previous_winner):
    """Return the winning partition and each node's vote, or None if the view is unstable."""
    if not ffsplit_is_stable(view):
        return None
    best: NodeView | None = None
    for node_id in sorted(view.members):
        if ffsplit_is_better(view, view.members[node_id], best, previous_winner):
            best = view.members[node_id]
    winner = frozenset(get_membership(best)) if best is not None else frozenset[NodeId]()
    return winner, {
        node_id: Vote.ACK if node_id in winner else Vote.NACK for node_id in view.members
    }


def has_vote_in_another_ring(view, states, node):
    """Return whether a node outside the ring of `node` has the vote."""
    return any(
        other.ring_id != node.ring_id and states[other.node_id] is VoteState.ACK
        for other in view.members.values()
        if other.node_id != node.node_id
    )


def lms_reply(view, states, requester_id):
    """Return the reply of lms to one node's request.

    None means that a newcomer is denied: it gets a NACK, but remains a newcomer.
    """
    node = view.members[requester_id]
    for other in view.members.values():
        is_linked = other.node_id in get_membership(node) or node.node_id in get_membership(other)
        if other.node_id != requester_id and is_linked and other.ring_id != node.ring_id:
            return VoteState.WAITING
    if node.ring_id.sequence == 0:
        # corosync-qnetd grants the vote here if there is exactly one other partition.
        return VoteState.WAITING
    rings = {member.ring_id for member in view.members.values() if member.ring_id.sequence != 0}
    if len(rings) == 1:
        return VoteState.ACK
    if states[requester_id] is VoteState.NEWCOMER and has_vote_in_another_ring(view, states, node):
        return None

    sizes = {}
    scores = {}
    for ring in rings:
        results = [member.heuristics for member in view.members.values() if member.ring_id == ring]
        sizes[ring] = len(results)
        scores[ring] = sizes[ring] + results.count(Heuristics.PASS) - results.count(Heuristics.FAIL)
    for ranking in (scores, sizes):
        highest = max(ranking.values())
        if list(ranking.values()).count(highest) == 1:
            return VoteState.ACK if ranking[node.ring_id] == highest else VoteState.NACK

    # Unlike in corosync-qnetd, the tie-breaker's whole ring wins in every tie-breaker mode.
    tie_breaker = view.members.get(pick_tie_breaker(view, view.members))
    if tie_breaker is not None and tie_breaker.ring_id == node.ring_id:
        return VoteState.ACK
    return VoteState.NACK


def two_node_lms_reply(view, states, requester_id):
    """Return the reply of 2nodelms to one node's request. None is as in `lms_reply`."""
    node = view.members[requester_id]
    if states[requester_id] is VoteState.NEWCOMER and has_vote_in_another_ring(view, states, node):
        return None
    if len(get_membership(node)) == 2 or len(view.members) == 1:
        return VoteState.ACK
    other = [view.members[node_id] for node_id in sorted(view.members) if node_id != requester_id][
        -1
    ]
    order = [Heuristics.FAIL, Heuristics.UNDEFINED, Heuristics.PASS]
    rank = order.index(node.heuristics)
    other_rank = order.index(other.heuristics)
    if rank != other_rank:
        return VoteState.ACK if rank > other_rank else VoteState.NACK
    return VoteState.ACK if requester_id == pick_tie_breaker(view, view.members) else VoteState.NACK


class LmsStates:
    """The states of all nodes under lms or 2nodelms, in `results`.

    Changes are applied one at a time until none is left. corosync-qnetd, in contrast, changes only
    the state of the requesting node.
    """

    def __init__(self, is_two_node_lms, view, states, requester_id):
        self._reply = two_node_lms_reply if is_two_node_lms else lms_reply
        self.view = view
        self.results = {
            node_id: states.get(node_id, VoteState.NEWCOMER) for node_id in view.members
        }
        self._requester_id = requester_id
        if requester_id is not None:
            self.results[requester_id] = (
                self._reply(view, self.results, requester_id) or VoteState.NEWCOMER
            )
        while self._apply_next_change():
            pass

    def claims(self, node_id):
        """Return the reply that a node would get if it were not a newcomer."""
        reply = self._reply(self.view, self.results | {node_id: VoteState.NACK}, node_id)
        assert reply is not None
        return reply

    def _apply_next_change(self):
        """Apply the change with the highest priority, and return whether there was one."""
        candidates = [
            node_id
            for node_id, member in self.view.members.items()
            if node_id == self._requester_id
            or member.membership_list is not None
            or self.results[node_id] is not VoteState.NEWCOMER
        ]
        newcomers = [
            node_id for node_id in candidates if self.results[node_id] is VoteState.NEWCOMER
        ]
        established = [
            node_id for node_id in candidates if self.results[node_id] is not VoteState.NEWCOMER
        ]
        for node_id in established:
            if self.claims(node_id) is VoteState.ACK and self._set_state(node_id, VoteState.ACK):
                return True
        losers = [
            node_id
            for node_id in established
            if self.claims(node_id) is VoteState.NACK and self._should_deny(node_id)
        ]
        # All losers are denied in one step, so this must not short-circuit.
        changes = [self._set_state(node_id, VoteState.NACK) for node_id in losers]
        if any(changes):
            return True
        for claim in (VoteState.ACK, VoteState.NACK):
            for node_id in newcomers:
                if self.claims(node_id) is claim:
                    reply = self._reply(self.view, self.results, node_id)
                    if reply is not None and self._set_state(node_id, reply):
                        return True
        return False

    def _should_deny(self, node_id):
        """Return whether to deny a loser. A holder loses only to a holder in another ring."""
        if self.results[node_id] is not VoteState.ACK:
            return True
        return any(
            other.ring_id != self.view.members[node_id].ring_id
            for other in self.view.members.values()
            if self.results[other.node_id] is VoteState.ACK
            and self.claims(other.node_id) is not VoteState.WAITING
        )

    def _set_state(self, node_id, result):
        """Set a node's state, and return whether it changed."""
        changed = self.results[node_id] is not result
        self.results[node_id] = result
        return changed
