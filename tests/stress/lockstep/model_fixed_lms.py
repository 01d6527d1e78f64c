"""Models of lms and 2nodelms without the stock defects, as thirdvote implements them.

Every node that has reported a membership is notified when its vote changes, and nothing waits for a
timer. The votes come from `tests.support.reference_decisions`; this module only decides which node
is sent which message.
"""

from __future__ import annotations

from abc import abstractmethod
from typing import ClassVar

from tests.stress.lockstep.model import Model, RejectedError
from tests.support.reference_decisions import LmsStates
from thirdvote.core.protocol.errors import ReplyCode
from thirdvote.core.voting.lms import VoteState
from thirdvote.core.voting.view import NodeView, VotingView
from thirdvote.types import Algorithm, NodeId, Vote

VOTES = {
    VoteState.ACK: Vote.ACK,
    VoteState.NACK: Vote.NACK,
    VoteState.NEWCOMER: Vote.NACK,
    VoteState.WAITING: Vote.WAIT_FOR_REPLY,
}


class FixedModel(Model):
    """Re-evaluates the votes of all nodes on every change."""

    two_nodes: ClassVar[bool]

    def __init__(self, tie_breaker, defects):
        super().__init__(tie_breaker, defects)
        # The last vote that was sent to each slot.
        self.sent_votes: dict[int, Vote] = {}
        self.results: dict[NodeId, VoteState] = {}

    def on_membership(self, client, ids, ring, heuristics):
        client.membership = ids
        client.ring = ring
        client.heuristics = heuristics
        return self._evaluate(client)

    def on_heuristics(self, client, heuristics):
        client.heuristics = heuristics
        self._evaluate(None)
        return Vote.NO_CHANGE

    def on_disconnect(self, client):
        client.joined = False
        self.sent_votes.pop(client.slot, None)
        self.results.pop(NodeId(client.node_id), None)
        if self.nodes:
            self._evaluate(None)

    def on_vote_info_reply(self, client, number):
        """Ignore the reply: nothing waits for it."""

    @abstractmethod
    def on_config(self, client, ids, *, initial): ...

    def _evaluate(self, requester):
        """Send changed votes to the other nodes, NACKs first, and return the requester's vote."""
        standings = LmsStates(
            self.two_nodes,
            self._view(),
            self.results,
            NodeId(requester.node_id) if requester else None,
        )
        self.results = dict(standings.results)
        votes = {client.slot: self._vote(standings, client) for client in self.nodes}
        for vote in (Vote.NACK, Vote.ACK):
            for client in self.nodes:
                reported = client is not requester and client.membership is not None
                is_due = votes[client.slot] is vote and self.sent_votes.get(client.slot) is not vote
                if reported and is_due:
                    self.sent_votes[client.slot] = vote
                    self.send_vote_info(client, vote)
        if requester is None:
            return Vote.NO_CHANGE
        self.sent_votes[requester.slot] = votes[requester.slot]
        return votes[requester.slot]

    def _vote(self, standings, client):
        node_id = NodeId(client.node_id)
        waits = standings.claims(node_id) is VoteState.WAITING
        return Vote.WAIT_FOR_REPLY if waits else VOTES[standings.results[node_id]]

    def _view(self):
        return VotingView(
            {NodeId(client.node_id): _node_view(client) for client in self.nodes}, self.tie_breaker
        )


class FixedLmsModel(FixedModel):
    """lms as thirdvote implements it."""

    algorithm = Algorithm.LMS
    two_nodes = False

    def on_config(self, client, ids, *, initial):
        return Vote.NO_CHANGE

    def on_quorum(self, client):
        return self._evaluate(client)

    def on_ask_for_vote(self, client):
        return self._evaluate(client)


class FixedTwoNodeLmsModel(FixedModel):
    """2nodelms as thirdvote implements it."""

    algorithm = Algorithm.TWO_NODE_LMS
    two_nodes = True

    def on_config(self, client, ids, *, initial):
        if len(ids) != 2:
            raise RejectedError(ReplyCode.UNSUPPORTED_ALGORITHM)
        return Vote.NO_CHANGE

    def on_quorum(self, client):
        return Vote.NO_CHANGE

    def on_ask_for_vote(self, client):
        if self.results.get(NodeId(client.node_id)) not in (VoteState.ACK, VoteState.NACK):
            self.sent_votes[client.slot] = Vote.ASK_LATER
        return self.sent_votes.get(client.slot, Vote.NO_CHANGE)


def _node_view(client):
    assert client.ring is not None
    membership = None if client.membership is None else frozenset(map(NodeId, client.membership))
    return NodeView(
        NodeId(client.node_id),
        client.ring,
        membership_list=membership,
        heuristics=client.heuristics,
    )
