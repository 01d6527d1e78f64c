"""Compute when `SafeHandover` has to evaluate again if no message arrives.

The deadline is the earliest of these times that is still in the future:

* The wait for a *blocker* ends. That is a node which keeps the winners from getting the vote.
* A warning about a rejoin expires, and has to leave the ledger.
* The nodes are to be probed at `probe_at`, for `reunion` or `link_test`.
* The nodes are to be probed again, to find out exactly when their ring changes.
* A probe times out, or the next one is due, for a node whose silence could affect the vote.
"""

from __future__ import annotations

from math import inf

from thirdvote.core.voting.handover import ClusterContext
from thirdvote.core.voting.holder_registry import HolderRegistry
from thirdvote.core.voting.liveness import IDLE_PROBE_INTERVAL_S, get_probe_deadlines
from thirdvote.core.voting.node import TCP_ACK_CHECK_TTL_S
from thirdvote.core.voting.pending_grants import PendingGrants
from thirdvote.core.voting.release_rules import ReleaseRules

# A deadline that has just fired can still lie in the future by a rounding error. Without a
# minimum delay, it would fire again immediately.
MIN_TIMER_DELAY_S = 0.001


def compute_deadline(
    context: ClusterContext,
    holders: HolderRegistry,
    rules: ReleaseRules,
    pending: PendingGrants,
    probe_at: float,
) -> float | None:
    """Return the time of the next evaluation, or None if only an event can change anything."""
    now = context.now
    deadlines = [*holders.list_warning_deadlines(), probe_at]
    for blocker in pending.iter_blockers():
        if blocker.until is not None:
            # A blocker whose time has passed may still be waiting for a fresh check of whether its
            # host acknowledges our data. Its deadline must stay in the future, or no timer is set.
            deadlines.append(max(blocker.until, now + TCP_ACK_CHECK_TTL_S))
    if context.nodes and rules.needs_exact_ring_times():
        deadlines.append(now + IDLE_PROBE_INTERVAL_S)

    blocking_nodes = pending.find_blocking_nodes()
    for node_id, node in context.nodes.items():
        # With more than two nodes, any silent node affects the release times of the others.
        silence_matters = node_id in holders.by_node or len(holders.configured) > 2
        is_answer_awaited = node.unanswered_since is not None and silence_matters
        is_lagging = node.behind_since is not None
        if is_answer_awaited or is_lagging or node_id in blocking_nodes:
            deadlines.extend(get_probe_deadlines(node))

    upcoming = [deadline for deadline in deadlines if now < deadline < inf]
    if not upcoming:
        return None
    return max(min(upcoming), now + MIN_TIMER_DELAY_S)
