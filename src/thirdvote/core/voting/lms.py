"""The lms ("last man standing") algorithm: vote for the best partition, even a single node.

A decision has two stages. Its cost is one pass over each membership list.

**Claims.** A node's *claim* is the verdict that it would get if no node had the vote yet. Nodes are
in the same partition if they report the same ring. The configuration is ignored, so any number of
nodes may be missing.

    Situation                                                       Claim
    Two nodes report different rings, and one lists the other       both wait
    The node has no ring yet (sequence number 0)                    wait
    The node's partition wins                                       ACK
    The node's partition loses                                      NACK

If there are several partitions, the highest score wins (`score_partition`), then the most nodes,
and then the partition with the tie-breaker node, which is chosen among the connected nodes.

**Votes.** `resolve_claims` turns claims into votes, for this algorithm and for 2nodelms. The
*requester* is the node whose message triggered the decision. A *newcomer* is a node whose claim has
not been applied since it joined.

1. The requester gets what it claims. The exception is a newcomer, which is denied and remains a
   newcomer for as long as a node in another ring has the vote.
2. The other nodes that have reported a membership follow, so that none of them has to ask again:

   a. A node that claims ACK gets it, unless it is a newcomer.
   b. A node that claims NACK loses the vote only if a node in another ring has the vote too. So a
      vote that would go to a newcomer, or to nobody, stays where it is.
   c. Newcomers come last, under the exception in step 1. Those that claim ACK go first.

   A node that has to wait keeps its vote. Its ring is changing, so it will soon be the requester.

After a decision, at most one ring has the vote, apart from nodes whose ring is changing (under
2nodelms, nodes that list both nodes). Repeating a decision without new information changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum, auto

from thirdvote.core.model.reasons import Reason, ReasonCode, make_reason
from thirdvote.core.voting.view import (
    NodeView,
    Verdict,
    VotingView,
    explain_ring_mismatch,
    score_partition,
)
from thirdvote.types import Heuristics, NodeId, RingId, Vote

NOT_REPORTED_VERDICT = Verdict(Vote.WAIT_FOR_REPLY, Reason(ReasonCode.NOT_REPORTED))
NO_RING_VERDICT = Verdict(Vote.WAIT_FOR_REPLY, Reason(ReasonCode.NO_RING))
KEEP_VOTE_VERDICT = Verdict(Vote.ACK, Reason(ReasonCode.KEEPS_VOTE))

_ITS_PARTITION = Reason(ReasonCode.ITS_PARTITION)


class VoteState(Enum):
    """What the algorithm remembers about a node from one decision to the next."""

    # Also the state of a new node that was denied because another ring has the vote.
    NEWCOMER = auto()
    ACK = auto()
    NACK = auto()
    WAITING = auto()


@dataclass(frozen=True, slots=True)
class Decision:
    """The outcome for every node in the view."""

    # The states to pass to the next decision.
    states: dict[NodeId, VoteState]
    # WAIT_FOR_REPLY is meant to be sent only to the requester.
    verdicts: dict[NodeId, Verdict]


def decide(
    view: VotingView, states: Mapping[NodeId, VoteState], requester: NodeId | None
) -> Decision:
    """Run lms. See `resolve_claims` for the arguments."""
    return resolve_claims(view, _compute_claims(view), states, requester)


def resolve_claims(
    view: VotingView,
    claims: Mapping[NodeId, Verdict],
    states: Mapping[NodeId, VoteState],
    requester: NodeId | None,
) -> Decision:
    """Turn claims into votes, by the steps in the module docstring.

    `states` comes from the previous decision, and a node that is missing from it is a newcomer.
    `requester` is None if no node asked, for example when a node left or its heuristics changed.
    """
    resolver = _ClaimResolver(view, claims, states)
    if requester is not None:
        resolver.resolve_requester(requester)

    participants = [
        node_id
        for node_id, member in view.members.items()
        if node_id == requester or resolver.has_reported(member)
    ]
    established = [node_id for node_id in participants if not resolver.is_newcomer(node_id)]
    newcomers = [node_id for node_id in participants if resolver.is_newcomer(node_id)]
    resolver.resolve_established(established)
    resolver.resolve_newcomers(newcomers)

    verdicts = dict.fromkeys(view.members, NOT_REPORTED_VERDICT)
    verdicts.update(resolver.build_verdicts(participants))
    return Decision(resolver.states, verdicts)


class _ClaimResolver:
    """The steps of `resolve_claims`. Each `resolve_*` method updates `states`."""

    def __init__(
        self, view: VotingView, claims: Mapping[NodeId, Verdict], states: Mapping[NodeId, VoteState]
    ) -> None:
        self._ring_by_node = {node_id: member.ring_id for node_id, member in view.members.items()}
        self._claims = claims
        self.states = {node_id: states.get(node_id, VoteState.NEWCOMER) for node_id in view.members}

    def is_newcomer(self, node_id: NodeId) -> bool:
        return self.states[node_id] is VoteState.NEWCOMER

    def has_reported(self, member: NodeView) -> bool:
        """Return whether the node has reported a membership, or has had a verdict before."""
        return member.membership_list is not None or not self.is_newcomer(member.node_id)

    def resolve_requester(self, node_id: NodeId) -> None:
        if self._claims[node_id].vote is Vote.WAIT_FOR_REPLY:
            self.states[node_id] = VoteState.WAITING
        elif self.is_newcomer(node_id):
            self.resolve_newcomers([node_id])
        else:
            self._apply_claim(node_id)

    def resolve_established(self, node_ids: list[NodeId]) -> None:
        """Apply the claims of nodes that are not newcomers (steps 2a and 2b)."""
        for node_id in self._filter_by_claim(node_ids, Vote.ACK):
            self._apply_claim(node_id)

        # The vote of a node whose ring is still changing is no reason to revoke another node's.
        settled_nodes = self._filter_by_claim(self._ring_by_node, Vote.ACK, Vote.NACK)
        granted_rings = self._group_granted_by_ring(settled_nodes)
        for node_id in self._filter_by_claim(node_ids, Vote.NACK):
            has_vote = self.states[node_id] is VoteState.ACK
            keeps_vote = has_vote and self._find_other_ring(node_id, granted_rings) is None
            if not keeps_vote:
                self._apply_claim(node_id)

    def resolve_newcomers(self, node_ids: list[NodeId]) -> None:
        """Apply the claims of newcomers, unless another ring has the vote (step 2c)."""
        granted_rings = set(self._group_granted_by_ring(self._ring_by_node))
        for node_id in self._filter_by_claim(node_ids, Vote.ACK):
            if self._find_other_ring(node_id, granted_rings) is None:
                self._apply_claim(node_id)
                # This grant in turn excludes the remaining newcomers in other rings.
                granted_rings.add(self._ring_by_node[node_id])
        for node_id in self._filter_by_claim(node_ids, Vote.NACK):
            if self._find_other_ring(node_id, granted_rings) is None:
                self._apply_claim(node_id)

    def build_verdicts(self, node_ids: Iterable[NodeId]) -> dict[NodeId, Verdict]:
        # For each ring that has the vote, the denial for newcomers outside it.
        denials = {
            ring_id: Verdict(Vote.NACK, make_reason(ReasonCode.CAME_LATER, nodes=granted))
            for ring_id, granted in self._group_granted_by_ring(self._ring_by_node).items()
        }
        return {node_id: self._build_verdict(node_id, denials) for node_id in node_ids}

    def _build_verdict(self, node_id: NodeId, denials: Mapping[RingId, Verdict]) -> Verdict:
        claim = self._claims[node_id]
        if claim.vote is Vote.WAIT_FOR_REPLY:
            return claim
        if self.is_newcomer(node_id):
            ring_id = self._find_other_ring(node_id, denials)
            assert ring_id is not None, "only a vote in another ring keeps a newcomer one"
            return denials[ring_id]
        if self.states[node_id] is VoteState.ACK and claim.vote is Vote.NACK:
            return KEEP_VOTE_VERDICT
        return claim

    def _apply_claim(self, node_id: NodeId) -> None:
        is_granted = self._claims[node_id].vote is Vote.ACK
        self.states[node_id] = VoteState.ACK if is_granted else VoteState.NACK

    def _filter_by_claim(self, node_ids: Iterable[NodeId], *votes: Vote) -> list[NodeId]:
        return [node_id for node_id in node_ids if self._claims[node_id].vote in votes]

    def _group_granted_by_ring(self, node_ids: Iterable[NodeId]) -> dict[RingId, list[NodeId]]:
        """Return the nodes among `node_ids` that have the vote, by ring."""
        granted: dict[RingId, list[NodeId]] = {}
        for node_id in node_ids:
            if self.states[node_id] is VoteState.ACK:
                granted.setdefault(self._ring_by_node[node_id], []).append(node_id)
        return granted

    def _find_other_ring(self, node_id: NodeId, rings: Iterable[RingId]) -> RingId | None:
        """Return the first of `rings` that is not the node's own, or None."""
        node_ring = self._ring_by_node[node_id]
        return next((ring_id for ring_id in rings if ring_id != node_ring), None)


def _compute_claims(view: VotingView) -> dict[NodeId, Verdict]:
    partitions = _group_partitions(view)
    election = _elect(view, partitions)
    win = Verdict(Vote.ACK, election.winner_reason)
    loss = Verdict(Vote.NACK, election.loser_reason)

    claims = {member.node_id: NO_RING_VERDICT for member in view.members.values()}
    for ring_id, members in partitions.items():
        for member in members:
            claims[member.node_id] = win if ring_id == election.winner else loss
    return claims | _find_ring_conflicts(view)


def _group_partitions(view: VotingView) -> dict[RingId, list[NodeView]]:
    """Group the nodes by ring, leaving out those that have no ring yet."""
    partitions: dict[RingId, list[NodeView]] = {}
    for member in view.members.values():
        if member.ring_id.sequence != 0:
            partitions.setdefault(member.ring_id, []).append(member)
    return partitions


def _find_ring_conflicts(view: VotingView) -> dict[NodeId, Verdict]:
    """Return a claim to wait for each node that lists, or is listed by, a node in another ring.

    Both nodes have to wait, because either report may be the outdated one.
    """
    waits: dict[NodeId, Verdict] = {}
    for member in view.members.values():
        for listed_id in member.membership_list or ():
            listed = view.members.get(listed_id)
            if listed is None or listed.ring_id == member.ring_id:
                continue
            if listed_id in waits and member.node_id in waits:
                # Avoid building a reason for every pair of nodes.
                continue
            wait = Verdict(Vote.WAIT_FOR_REPLY, explain_ring_mismatch(member, listed))
            waits.setdefault(listed_id, wait)
            waits.setdefault(member.node_id, wait)
    return waits


@dataclass(frozen=True, slots=True)
class _Election:
    """The winning ring, if any, with the reasons to give to its nodes and to all others."""

    winner: RingId | None
    winner_reason: Reason
    loser_reason: Reason


def _elect(view: VotingView, partitions: Mapping[RingId, list[NodeView]]) -> _Election:
    if not partitions:
        reason = Reason(ReasonCode.NO_PARTITION)
        return _Election(winner=None, winner_reason=reason, loser_reason=reason)
    if len(partitions) == 1:
        return _Election(
            winner=next(iter(partitions)),
            winner_reason=Reason(ReasonCode.ONLY_PARTITION),
            loser_reason=Reason(ReasonCode.OTHER_IS_ONLY),
        )
    return _elect_by_score(view, partitions) or _elect_by_size(partitions) or _break_tie(view)


def _elect_by_score(
    view: VotingView, partitions: Mapping[RingId, list[NodeView]]
) -> _Election | None:
    """Elect the partition with the highest score, or return None if there is a tie."""
    scores = {ring_id: score_partition(members) for ring_id, members in partitions.items()}
    winner = _find_unique_maximum(scores)
    if winner is None:
        return None

    label = _label_partition(partitions[winner])
    if all(member.heuristics is Heuristics.UNDEFINED for member in view.members.values()):
        # Without heuristics, the score is the number of nodes, which is easier to explain.
        sizes = (len(partitions[winner]), len(view.members))
        winner_reason = make_reason(ReasonCode.LARGEST_OF_CONNECTED, _ITS_PARTITION, figures=sizes)
        loser_reason = make_reason(ReasonCode.LARGEST, label)
    else:
        score = scores[winner]
        winner_reason = make_reason(ReasonCode.HIGHEST_SCORE, _ITS_PARTITION, figures=(score,))
        loser_reason = make_reason(ReasonCode.HIGHEST_SCORE, label, figures=(score,))
    return _Election(winner, winner_reason, loser_reason)


def _elect_by_size(partitions: Mapping[RingId, list[NodeView]]) -> _Election | None:
    """Elect the partition with the most connected nodes, or return None if there is a tie.

    All partitions compete, and not only those that tied for the highest score.
    """
    sizes = {ring_id: len(members) for ring_id, members in partitions.items()}
    winner = _find_unique_maximum(sizes)
    if winner is None:
        return None
    return _Election(
        winner=winner,
        winner_reason=make_reason(ReasonCode.LARGEST_AT_TIE, _ITS_PARTITION),
        loser_reason=make_reason(ReasonCode.LARGEST_AT_TIE, _label_partition(partitions[winner])),
    )


def _break_tie(view: VotingView) -> _Election:
    """Elect the ring of the tie-breaker node, or no ring if that node is not connected."""
    node_id = view.tie_breaker.choose_node(view.members)
    member = view.members.get(node_id)
    if member is None:
        reason = Reason(ReasonCode.NO_TIE_BREAKER, nodes=(node_id,))
        return _Election(winner=None, winner_reason=reason, loser_reason=reason)
    another_partition = Reason(ReasonCode.ANOTHER_PARTITION)
    return _Election(
        winner=member.ring_id,
        winner_reason=make_reason(ReasonCode.TIE, _ITS_PARTITION, nodes=(node_id,)),
        loser_reason=make_reason(ReasonCode.TIE, another_partition, nodes=(node_id,)),
    )


def _label_partition(members: Iterable[NodeView]) -> Reason:
    return make_reason(ReasonCode.PARTITION_OF, nodes=[member.node_id for member in members])


def _find_unique_maximum(values: Mapping[RingId, int]) -> RingId | None:
    highest = max(values.values(), default=None)
    rings = [ring_id for ring_id, value in values.items() if value == highest]
    return rings[0] if len(rings) == 1 else None
