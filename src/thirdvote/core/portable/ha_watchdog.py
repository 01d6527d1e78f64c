"""Warn of a failover that is so slow that Proxmox VE's HA can fence a surviving node.

A node with HA guests is fenced 60 s after it last renewed its lock. It renews the lock every 10 s,
but cannot do so during a failover, which leaves 50 s. Several survivors have only about 43 s,
because one of them gets /etc/pve back late. The limits below come from the measurements in
bench/README.md. Several survivors can be fenced even within them, so never call a value safe.
"""

from __future__ import annotations

from thirdvote.core.portable.quorum_device import (
    DEFAULT_TOKEN_MS,
    describe_power_cut,
    effective_token_ms,
)

# The highest totem.token without a warning, by the number of nodes. More nodes need the default.
MAX_HA_TOKEN_MS = {2: 15_000, 3: 5_000, 4: 5_000}

# The longest forecasts without a note, for the loss of one node and of several. They exceed the
# times above because a forecast is an upper bound: 51 s for a failover that takes 41 to 44 s.
MAX_HA_FORECAST_S = 60
MAX_HA_MULTI_LOSS_FORECAST_S = 50


def has_slow_device(algorithm: str, uses_heuristics: bool, uses_leases: bool) -> bool:
    """Return whether the vote can be so late that HA has no time for a raised token timeout.

    Heuristics and 2nodelms lengthen the wait for a lost node, unless that node holds a lease.
    """
    return (uses_heuristics or algorithm == "2nodelms") and not uses_leases


def describe_long_token(token_ms: int, nodes: int, *, is_device_slow: bool = False) -> str:
    """Return a warning and its remedy if this effective token timeout is too long, or else ""."""
    limit_ms = MAX_HA_TOKEN_MS.get(max(2, nodes), DEFAULT_TOKEN_MS)
    if is_device_slow:
        limit_ms = DEFAULT_TOKEN_MS
    if token_ms <= effective_token_ms(nodes, limit_ms):
        return ""
    return (
        f"with HA guests, a surviving node can be fenced after {describe_power_cut(nodes > 2)}, "
        "because failover is too slow. While all nodes are up, edit /etc/pve/corosync.conf: "
        f"lower `token` to {limit_ms}, remove any `consensus`, and increase `config_version`. "
        "Then run the `tune` task"
    )


def describe_long_forecast(seconds: float, loses_several: bool) -> str:
    """Return a note to follow this forecast of the failover time if it is too long, or else ""."""
    limit_s = MAX_HA_MULTI_LOSS_FORECAST_S if loses_several else MAX_HA_FORECAST_S
    if seconds <= limit_s:
        return ""
    return "with HA guests, a surviving node can be fenced in that time"
