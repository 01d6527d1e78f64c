"""A model of ffsplit that follows the protocol reference, with switchable defects.

S3   The server crashes on a node that has sent no lists. Without the defect, it skips the node.
S12  A reply from the previous round is taken to confirm an unsent ACK, which is then never sent.
S14  A disconnecting node still counts as connected in the decision that its disconnect causes.
S15  A node without a configuration list is quorate with any membership.
L1   A node's new heuristics count only in its own view. The other nodes of its partition use the
     old result. This defect is not in the reference; the lockstep comparison found it.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from tests.stress.lockstep.model import Client, Model, RejectedError, StockCrashError
from thirdvote.core.protocol.errors import ReplyCode
from thirdvote.types import Algorithm, Heuristics, Vote


@dataclass(frozen=True)
class Strength:
    """The strength of a partition, as one of its nodes sees it."""

    score: int = 0
    connected: int = 0


@dataclass
class Evaluation:
    """The input of one ffsplit evaluation."""

    nodes: list[Client]
    leaving: Client | None
    # The nodes that count as connected.
    counted: list[Client]
    staying: list[Client] = field(init=False)

    def __post_init__(self):
        self.staying = [node for node in self.nodes if node is not self.leaving]


class FfsplitModel(Model):
    """ffsplit, which sends its ACKs only after all NACKs are confirmed."""

    algorithm = Algorithm.FFSPLIT

    def __init__(self, tie_breaker, defects):
        super().__init__(tie_breaker, defects)
        self.phase = "idle"
        self.quorate: frozenset[int] = frozenset()

    def on_config(self, client, ids, *, initial):
        if client.node_id not in ids:
            raise RejectedError(ReplyCode.INVALID_CONFIG_LIST)
        client.config = ids
        return Vote.ASK_LATER if initial or client.membership is None else self._evaluate()

    def on_membership(self, client, ids, ring, heuristics):
        if client.node_id not in ids:
            raise RejectedError(ReplyCode.INVALID_MEMBERSHIP_LIST)
        client.membership = ids
        client.ring = ring
        client.heuristics = heuristics
        vote = Vote.ASK_LATER if client.config is None else self._evaluate()
        client.heuristics_before = heuristics
        return vote

    def on_heuristics(self, client, heuristics):
        client.heuristics = heuristics
        vote = (
            Vote.ASK_LATER
            if client.config is None or client.membership is None
            else self._evaluate()
        )
        client.heuristics_before = heuristics
        return vote

    def on_quorum(self, client):
        return Vote.NO_CHANGE

    def on_ask_for_vote(self, client):
        raise RejectedError(ReplyCode.UNSUPPORTED_FOR_ALGORITHM)

    def on_disconnect(self, client):
        client.pending = None
        self._evaluate(client)

    def on_vote_info_reply(self, client, number):
        if number != client.vote_info_number or (
            not client.pending_is_sent and "S12" not in self.defects
        ):
            return
        client.pending = None
        self._advance()

    def _evaluate(self, leaving=None):
        counted = (
            self.nodes
            if "S14" in self.defects
            else [node for node in self.nodes if node is not leaving]
        )
        evaluation = Evaluation(self.nodes, leaving, counted)
        self.phase = "waiting"
        if not self._is_stable(evaluation.staying):
            return Vote.WAIT_FOR_REPLY
        best: Client | None = None
        for node in evaluation.staying:
            if self._is_better(node, best, evaluation):
                best = node
        self.quorate = frozenset(best.membership or ()) if best is not None else frozenset()
        for node in evaluation.staying:
            node.pending = Vote.ACK if node.node_id in self.quorate else Vote.NACK
            node.pending_is_sent = False
        self.phase = "nacking"
        self._send_pending(Vote.NACK)
        self._advance()
        return Vote.NO_CHANGE

    def _advance(self):
        pending = [node.pending for node in self.nodes]
        if self.phase == "nacking" and Vote.NACK not in pending:
            self.phase = "acking"
            self._send_pending(Vote.ACK)
        if self.phase == "acking" and Vote.ACK not in [node.pending for node in self.nodes]:
            self.phase = "idle"

    def _send_pending(self, vote):
        for node in self.nodes:
            if node.pending is vote:
                node.pending_is_sent = True
                self.send_vote_info(node, vote)

    def _is_stable(self, nodes):
        """Return whether the nodes agree on the configuration and within each partition."""
        for node in nodes:
            for other in nodes:
                if not set(node.config or ()) <= set(other.config or ()):
                    return False
                if other.node_id in (node.membership or ()):
                    same_ring = node.ring == other.ring
                    shares_members = set(node.membership or ()) <= set(other.membership or ())
                    if not same_ring or not shares_members:
                        return False
        return True

    def _is_better(self, node, best, evaluation):
        """Return whether the partition of `node` beats that of `best`, which may be None."""
        if node.config is None and "S15" not in self.defects:
            return False
        configured = len(node.config or ())
        members = len(node.membership or ())
        if configured % 2 or members * 2 != configured:
            return members > configured // 2

        # An exact half: compare score, connected nodes, previous quorum, then the tie-breaker.
        strength = self._strength(node, evaluation)
        best_strength = Strength() if best is None else self._strength(best, evaluation)
        if strength.score != best_strength.score:
            return strength.score > best_strength.score
        if strength.connected != best_strength.connected:
            return strength.connected > best_strength.connected
        if best is not None and all(client.keep_active for client in evaluation.counted):
            was_quorate = node.node_id in self.quorate
            best_was_quorate = best.node_id in self.quorate
            if was_quorate != best_was_quorate:
                return was_quorate
        if not node.config:
            if "S3" in self.defects:
                raise StockCrashError
            return False
        return self.tie_breaker_node(node.config) in (node.membership or ())

    def _strength(self, node, evaluation):
        connected = {client.node_id: client for client in evaluation.counted}
        members = [connected[member] for member in node.membership or () if member in connected]
        results = [
            member.heuristics
            if member is node or "L1" not in self.defects
            else member.heuristics_before
            for member in members
        ]
        return Strength(
            len(members) + results.count(Heuristics.PASS) - results.count(Heuristics.FAIL),
            len(members),
        )
