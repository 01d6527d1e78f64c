"""Models of the stock lms and 2nodelms that follow the protocol reference, defects included.

    S16  lms: If the tie-breaker names a node, only that node gets the vote, not its partition.
    S17  lms: The search for the lowest node ID ignores IDs from 2^31 - 1 upwards.
    S18  lms: A membership is evaluated with the sender's previous list, ring and heuristics.
    S19  Other nodes are not re-evaluated when a node disconnects or reports.
    S20  A change of heuristics has no effect.
    S22  A newcomer that was denied the vote is not re-evaluated.

S19, S20 and S22 cannot be switched off, and are one behaviour here: a node learns its vote only in
reply to its own message, or while it is in WAIT_FOR_REPLY.
"""

from __future__ import annotations

from tests.stress.lockstep.model import Client, Model, RejectedError
from thirdvote.core.protocol.errors import ReplyCode
from thirdvote.types import Algorithm, Heuristics, RingId, TieBreakerMode, Vote

# Where the stock server starts its search for the lowest node ID (S17).
LOWEST_START = 2**31 - 1
RANK = {Heuristics.FAIL: 0, Heuristics.UNDEFINED: 1, Heuristics.PASS: 2}


class LmsModel(Model):
    """The stock server's lms."""

    algorithm = Algorithm.LMS

    def __init__(self, tie_breaker, defects):
        super().__init__(tie_breaker, defects)
        # Clients with a running timer, in the order in which the timers started.
        self.waiting: list[Client] = []

    def settle(self, wait_s=0.0):
        """If `wait_s` is positive, fire all timers until none of them sends a vote."""
        sent_vote = wait_s > 0
        while sent_vote:
            sent_vote = False
            for client in list(self.waiting):
                vote = self._decide(client, client.ring)
                if vote is not Vote.WAIT_FOR_REPLY:
                    self.send_vote_info(client, vote)
                    sent_vote = True

    def on_config(self, client, ids, *, initial):
        client.config = ids
        return Vote.NO_CHANGE

    def on_membership(self, client, ids, ring, heuristics):
        if "S18" not in self.defects:
            client.membership = ids
            client.ring = ring
            client.heuristics = heuristics
        vote = self._decide(client, ring)
        client.membership = ids
        client.ring = ring
        client.heuristics = heuristics
        return vote

    def on_heuristics(self, client, heuristics):
        client.heuristics = heuristics
        return Vote.NO_CHANGE

    def on_quorum(self, client):
        return self._decide(client, client.ring)

    def on_ask_for_vote(self, client):
        return self._decide(client, client.ring)

    def on_disconnect(self, client):
        self._stop_waiting(client)

    def on_vote_info_reply(self, client, number):
        """Ignore the reply: nothing waits for it."""

    def _stop_waiting(self, client):
        if client in self.waiting:
            self.waiting.remove(client)

    def _decide(self, client, ring):
        vote, should_store = self._vote(client, ring)
        if should_store:
            client.result = vote
        if vote is Vote.WAIT_FOR_REPLY:
            if client not in self.waiting:
                self.waiting.append(client)
        else:
            self._stop_waiting(client)
        return vote

    def _vote(self, client, ring):
        """Return the vote, and whether the server stores it as the client's result."""
        nodes = self.nodes
        others = [node for node in nodes if node is not client]
        for other in others:
            lists_other = other.node_id in (client.membership or ())
            listed_by_other = client.node_id in (other.membership or ())
            together = lists_other or listed_by_other
            if together and other.ring != ring:
                return Vote.WAIT_FOR_REPLY, True
        partitions = _partitions(nodes)
        if not partitions:
            return Vote.WAIT_FOR_REPLY, True
        if len(partitions) == 1:
            return Vote.ACK, True
        if client.result is None and any(
            other.ring != ring and other.result is Vote.ACK for other in others
        ):
            return Vote.NACK, False
        best = _unique_best({key: _score(members) for key, members in partitions.items()})
        best = best or _unique_best({key: len(members) for key, members in partitions.items()})
        won = best == ring if best is not None else self._has_tie_breaker(client, ring)
        return (Vote.ACK if won else Vote.NACK), True

    def _has_tie_breaker(self, client, ring):
        nodes = self.nodes
        ids = [node.node_id for node in nodes]
        if self.tie_breaker.mode is TieBreakerMode.NODE_ID and "S16" in self.defects:
            return client.node_id == self.tie_breaker.node_id
        if self.tie_breaker.mode is TieBreakerMode.LOWEST and "S17" in self.defects:
            ids = [node_id for node_id in ids if node_id < LOWEST_START]
        preferred = self.tie_breaker_node(ids) if ids else 0
        return any(
            node.node_id == preferred and (node is client or node.ring == ring) for node in nodes
        )


class TwoNodeLmsModel(Model):
    """The stock server's 2nodelms."""

    algorithm = Algorithm.TWO_NODE_LMS

    def on_config(self, client, ids, *, initial):
        if len(ids) != 2:
            raise RejectedError(ReplyCode.UNSUPPORTED_ALGORITHM)
        client.config = ids
        return Vote.NO_CHANGE

    def on_membership(self, client, ids, ring, heuristics):
        vote, should_store = self._vote(client, ids, ring, heuristics)
        client.membership = ids
        client.ring = ring
        client.heuristics = heuristics
        if should_store:
            client.result = vote
        return vote

    def on_heuristics(self, client, heuristics):
        client.heuristics = heuristics
        return Vote.NO_CHANGE

    def on_quorum(self, client):
        return Vote.NO_CHANGE

    def on_ask_for_vote(self, client):
        return client.result or Vote.ASK_LATER

    def on_disconnect(self, client):
        """Do nothing: the other node is not notified (S19)."""

    def on_vote_info_reply(self, client, number):
        """Ignore the reply: nothing waits for it."""

    def _vote(self, client, ids, ring, heuristics):
        """Return the vote, and whether the server stores it as the client's result."""
        others = [node for node in self.nodes if node is not client]
        if client.result is None and any(
            other.ring != ring and other.result is Vote.ACK for other in others
        ):
            return Vote.NACK, False
        if len(ids) == 2 or not others:
            return Vote.ACK, True
        rank = RANK[heuristics]
        other_rank = RANK[others[-1].heuristics]
        won = (
            rank > other_rank
            if rank != other_rank
            else client.node_id == self.tie_breaker_node([node.node_id for node in self.nodes])
        )
        return (Vote.ACK if won else Vote.NACK), True


def _partitions(nodes):
    partitions: dict[RingId, list[Client]] = {}
    for node in nodes:
        if node.ring is not None and node.ring.sequence:
            partitions.setdefault(node.ring, []).append(node)
    return partitions


def _score(members):
    results = [member.heuristics for member in members]
    return len(members) + results.count(Heuristics.PASS) - results.count(Heuristics.FAIL)


def _unique_best(values_by_ring):
    """Return the ring with the highest value, or None if there is a tie."""
    rings = [
        ring for ring, value in values_by_ring.items() if value == max(values_by_ring.values())
    ]
    return rings[0] if len(rings) == 1 else None
