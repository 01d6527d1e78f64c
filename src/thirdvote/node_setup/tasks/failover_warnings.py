"""Collect the facts for a cluster's outlook, and word it for `join` and `tune`."""

from __future__ import annotations

from thirdvote.core.portable.fault_tolerance import VoteCount
from thirdvote.core.portable.outlook import Facts, Outlook, announce_failover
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


def collect_facts(context: SetupContext, votes: VoteCount) -> Facts:
    """Return the facts about the running cluster, which will have these votes after the task."""
    cluster = context.cluster
    is_proxmox = has_proxmox(cluster)
    files = node_files.select_files(cluster.hosts[0], is_proxmox=is_proxmox)
    return Facts(
        votes,
        wait_for_all=has_wait_for_all(cluster),
        token_ms=read_token_ms(cluster),
        consensus_ms=read_highest(cluster, CONSENSUS_KEY) or None,
        needs_ha_warnings=is_proxmox,
        has_timer=node_files.REPORT_TIMER in files,
        node_names={node.node_id: node.label for node in cluster.config.nodes},
        uses_heuristics=uses_heuristics(cluster),
        uses_leases=uses_leases(cluster, context.services),
    )


def print_outlook(context: SetupContext, outlook: Outlook) -> None:
    """Print any failover time, and warn of the risks that are new in this run."""
    if outlook.failover_s is not None:
        context.print_line(announce_failover(outlook.failover_s))
    known = {risk.id for risk in context.risks}
    for risk in outlook.risks:
        if risk.id not in known and not risk.problem_label:
            context.print_line(f"warning: {risk.sentence}: {risk.remedy}")
    context.risks.extend(outlook.risks)


def format_reminder(outlook: Outlook) -> str:
    """Return a reminder of the warnings for the end of the summary, or else ""."""
    return REMINDER_TEXT if outlook.obstacle else ""


def format_caveat(context: SetupContext) -> str:
    """Return the clause that replaces the promise in a task's last line, or else ""."""
    risk = Outlook(tuple(context.risks)).caveat
    if risk is None:
        return ""
    text = risk.sentence if risk.problem_label else f"{risk.summary} (see the warning)"
    return f", but {text}"
