"""Warn of settings that endanger failover, before `join` or `tune` asks for confirmation."""

from __future__ import annotations

from thirdvote.core.portable.ha_watchdog import describe_long_token
from thirdvote.node_setup.host import LinePrinter
from thirdvote.node_setup.running_cluster import RunningCluster
from thirdvote.node_setup.timeout_report import has_proxmox
from thirdvote.node_setup.timeouts import read_token_ms


def warn_about_ha_fencing(cluster: RunningCluster, print_line: LinePrinter) -> bool:
    """Print a warning if the token timeout is too long for HA, and return whether it is."""
    warning = describe_long_token(read_token_ms(cluster), len(cluster.config.nodes))
    if not warning or not has_proxmox(cluster):
        return False
    print_line(f"warning: {warning}, whose command is on the dashboard")
    return True
