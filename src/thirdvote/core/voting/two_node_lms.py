"""The 2nodelms algorithm: "last man standing" for a configuration of exactly two nodes.

A node's *claim* is the verdict that it would get if no node had the vote yet. The first matching
row decides it:

    Situation                                           Claim
    Its membership list has exactly two nodes           ACK
    The other node is not connected                     ACK
    The heuristics differ (failed < none < passed)      ACK for the better node, else NACK
    Otherwise                                           ACK for the tie-breaker node, else NACK

The tie-breaker node is chosen among the connected nodes. Unlike in lms, no claim is "wait": a list
with both nodes is trusted, whatever the other node reports. `lms.resolve_claims` then turns the
claims into votes.
"""

from __future__ import annotations

from collections.abc import Mapping

from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.voting.lms import Decision, VoteState, resolve_claims
from thirdvote.core.voting.view import NodeView, Verdict, VotingView
from thirdvote.types import Heuristics, NodeId, Vote

HEURISTICS_RANK = {Heuristics.FAIL: 0, Heuristics.UNDEFINED: 1, Heuristics.PASS: 2}

BOTH_NODES_VERDICT = Verdict(Vote.ACK, Reason(ReasonCode.TOGETHER))
ONLY_NODE_VERDICT = Verdict(Vote.ACK, Reason(ReasonCode.ALONE))


def decide(
    view: VotingView, states: Mapping[NodeId, VoteState], requester: NodeId | None
) -> Decision:
    """Run 2nodelms. See `lms.resolve_claims` for the arguments."""
    return resolve_claims(view, _compute_claims(view), states, requester)


def _compute_claims(view: VotingView) -> dict[NodeId, Verdict]:
    if not view.members:
        return {}
    tie_breaker_id = view.tie_breaker.choose_node(view.members)
    members = list(view.members.values())
    return {
        member.node_id: _compute_claim(member, _find_other_node(member, members), tie_breaker_id)
        for member in members
    }


def _find_other_node(member: NodeView, members: list[NodeView]) -> NodeView | None:
    """Return the other connected node, or None.

    If more than two nodes are connected by mistake, take the last one, as corosync-qnetd does.
    """
    return next((other for other in reversed(members) if other is not member), None)


def _compute_claim(member: NodeView, other: NodeView | None, tie_breaker_id: NodeId) -> Verdict:
    if member.membership_list is not None and len(member.membership_list) == 2:
        return BOTH_NODES_VERDICT
    if other is None:
        return ONLY_NODE_VERDICT

    rank = HEURISTICS_RANK[member.heuristics]
    other_rank = HEURISTICS_RANK[other.heuristics]
    if rank != other_rank:
        heuristics = (int(member.heuristics), int(other.heuristics))
        reason = Reason(ReasonCode.HEURISTICS_DIFFER, nodes=(other.node_id,), figures=heuristics)
        return Verdict(Vote.ACK if rank > other_rank else Vote.NACK, reason)

    if member.node_id == tie_breaker_id:
        return Verdict(Vote.ACK, Reason(ReasonCode.APART_AS_TIE_BREAKER))
    return Verdict(Vote.NACK, Reason(ReasonCode.APART, nodes=(tie_breaker_id,)))
