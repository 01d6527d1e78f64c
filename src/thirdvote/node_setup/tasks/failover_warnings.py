"""Collect the facts for a cluster's outlook, and warn before `join` or `tune` asks to continue."""

from __future__ import annotations

from thirdvote.core.portable.fault_tolerance import VoteCount
from thirdvote.core.portable.outlook import Facts, Outlook, Risk, assess
from thirdvote.node_setup.failover.timeout_report import (
    CONSENSUS_KEY,
    has_proxmox,
    has_wait_for_all,
)
from thirdvote.node_setup.failover.timeouts import read_token_ms, uses_heuristics, uses_leases
from thirdvote.node_setup.nodes import node_files
from thirdvote.node_setup.nodes.running_cluster import read_highest
from thirdvote.node_setup.tasks.context import SetupContext

# On a small screen, the diff pushes the warning out of view before the prompt appears.
REMINDER_TEXT = "\nBefore you continue, read the warning about failover above."


def assess_outlook(context: SetupContext, votes: VoteCount) -> Outlook:
    """Return the outlook of the running cluster, which will have these votes after the task."""
    cluster = context.cluster
    is_proxmox = has_proxmox(cluster)
    files = node_files.select_files(cluster.hosts[0], is_proxmox=is_proxmox)
    facts = Facts(
        votes,
        wait_for_all=has_wait_for_all(cluster),
        token_ms=read_token_ms(cluster),
        consensus_ms=read_highest(cluster, CONSENSUS_KEY) or None,
        may_have_ha=is_proxmox,
        has_timer=node_files.REPORT_TIMER in files,
        uses_heuristics=uses_heuristics(cluster),
        uses_leases=uses_leases(cluster, context.services),
    )
    return assess(facts)


def warn_about_failover(context: SetupContext, outlook: Outlook) -> str:
    """Print any warnings, and return a reminder for the end of the summary, or else ""."""
    for risk in outlook.risks:
        context.print_line(f"warning: {risk.sentence}: {risk.remedy}")
    return REMINDER_TEXT if outlook.obstacle else ""


def format_caveat(obstacle: Risk) -> str:
    """Return the clause that replaces the promise in a task's last line."""
    return f"but {obstacle.summary} (see the warning)"
