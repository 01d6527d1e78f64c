"""Warn of settings that endanger failover, before `join` or `tune` asks for confirmation."""

from __future__ import annotations

from thirdvote.core.portable.ha_watchdog import describe_long_token, has_slow_device
from thirdvote.core.portable.wait_for_all import WAIT_FOR_ALL_HINT, WAIT_FOR_ALL_RISK_TEXT
from thirdvote.node_setup.failover.timeout_report import has_proxmox, has_wait_for_all
from thirdvote.node_setup.failover.timeouts import read_token_ms, uses_heuristics, uses_leases
from thirdvote.node_setup.tasks.context import SetupContext

# On a small screen, the diff pushes the warning out of view before the prompt appears.
REMINDER_TEXT = "\nBefore you continue, read the warning about failover above."


def warn_about_failover(context: SetupContext, algorithm: str) -> str:
    """Print any warnings, and return a clause about the worst one for the last line, or else ""."""
    cluster = context.cluster
    caveat = ""

    has_leases = uses_leases(cluster, context.services)
    is_slow = has_slow_device(algorithm, uses_heuristics(cluster), has_leases)
    node_count = len(cluster.config.nodes)
    warning = describe_long_token(read_token_ms(cluster), node_count, is_device_slow=is_slow)
    if warning and has_proxmox(cluster):
        context.print_line(f"warning: {warning}, whose command is on the dashboard")
        caveat = "but HA can fence a surviving node, because `token` is too high (see the warning)"

    if has_wait_for_all(cluster):
        context.print_line(f"warning: {WAIT_FOR_ALL_RISK_TEXT}: {WAIT_FOR_ALL_HINT}")
        caveat = f"but {WAIT_FOR_ALL_RISK_TEXT} (see the warning)"
    return caveat
