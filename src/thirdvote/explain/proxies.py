"""Explain the risk of nodes that connect through a proxy, and how to avoid the proxy.

If a node stops responding but its host still acknowledges TCP data, only its daemon hangs, and the
node may still have quorum. A proxy sends these acknowledgements itself, and so hides whether a
silent node has lost power or only hangs.

NAT looks like a proxy to the arbitrator until the cluster reports which of the two it uses.
`Cluster.direct` is None until then, and afterwards says whether the nodes connect without a proxy.
"""

from __future__ import annotations

from thirdvote.core.model.cluster import Cluster
from thirdvote.core.portable.bootstrap_command import TUNE_HINT
from thirdvote.core.portable.quorum_device import describe_power_cut
from thirdvote.explain.failover_estimates import (
    describe_wait_for_all_risk,
    format_assumption,
    needs_several_losses,
)
from thirdvote.types import Handover

HOST_NETWORK_HINT = (
    "if the arbitrator runs in a container, give it the host's network, so that the nodes connect "
    "directly: `network_mode: host` in the Compose file, `Network=host` for Podman. Its ports "
    "must be free on the host"
)

DETECT_PROXY_HINT = (
    f"to let the nodes find out which of the two it is, {TUNE_HINT}. "
    "If it is NAT, for example on a VPN router, the vote then waits for a hung daemon"
)


def is_behind_proxy(cluster: Cluster) -> bool:
    """Return whether a proxy makes a hung node look like one without power, and this matters.

    Only the `safe` handover policy treats the two cases differently.
    """
    proxied_count = sum(node.through_proxy for node in cluster.nodes)
    # A single node may simply run on the arbitrator's host, which looks the same.
    return proxied_count > 1 and cluster.handover == Handover.SAFE.value


def describe_proxy_risk(cluster: Cluster) -> str:
    """Describe how a proxy affects the cluster's failover, or return "" if it does not."""
    after_failure_s = cluster.bounds.after_failure_s
    # Unlike a stale node, `wait_for_all` removes the forecast without keeping the vote in place.
    can_vote_move = after_failure_s is not None or describe_wait_for_all_risk(cluster)
    if not is_behind_proxy(cluster) or not can_vote_move:
        return ""
    intermediary = "a proxy or NAT" if cluster.direct is None else "a proxy"
    overlap = (
        "if a daemon hangs just when the nodes lose contact, "
        "both sides can have quorum for up to 30 s"
    )
    if after_failure_s is None:
        return f"the nodes connect through {intermediary}, so {overlap}"
    failure = describe_power_cut(needs_several_losses(cluster))
    return (
        f"the nodes connect through {intermediary}. After {failure}, failover takes up to "
        f"{after_failure_s:.1f} s{format_assumption(cluster)}, but {overlap}"
    )


def get_proxy_remedy(cluster: Cluster) -> str:
    """Return how to bypass the proxy, or first how to find out whether it is only NAT."""
    return DETECT_PROXY_HINT if cluster.direct is None else HOST_NETWORK_HINT


def advise_on_proxy(cluster: Cluster) -> str:
    """Return the risk of the cluster's proxy together with its remedy, or "" if there is none."""
    risk = describe_proxy_risk(cluster)
    return f"{risk}. What to do: {get_proxy_remedy(cluster)}" if risk else ""
