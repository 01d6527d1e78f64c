"""Describe which arbitrator leads a group, for commands, the dashboard, messages and logs.

A group is several arbitrators that share one vote through etcd. The functions here take the JSON
form of `api.group.Group`, which is one arbitrator's view of its group. They read these keys:

    leader, since   the arbitrator that votes, or None, and since when
    elected         the winner of an election that must still wait before it votes, or None
    before          the last known leader
    problem         why this arbitrator cannot use etcd, or None
    etcd            for each etcd member, whether it `answers` and `has_leader`. That leader is
                    etcd's own, and is unrelated to the group's.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any


def describe_etcd_members(group: Mapping[str, Any]) -> str:
    """Describe how many etcd members respond, for an etcd cluster that has lost quorum."""
    members = group["etcd"]
    responding = sum(member["answers"] for member in members)
    text = f"{responding} of {len(members)} members answer{'s' if responding == 1 else ''}"
    return f"{text}, but do not reach each other" if responding > len(members) / 2 else text


def describe_leader(group: Mapping[str, Any], format_time: Callable[[str], str]) -> str:
    """Return a clause that names the leader, or says that there is none or that it is unknown."""
    if group["leader"] is not None:
        return f"{group['leader']} has led since {format_time(group['since'])}"
    can_use_etcd = group["problem"] is None
    if group["elected"] is not None and can_use_etcd:
        return f"{group['elected']} leads as soon as the last leader has certainly stopped"
    members = group["etcd"]
    if can_use_etcd and not members:
        return "the leader is not known yet"

    # The members that this host cannot reach may have a leader, unless they are a minority.
    responding = [member for member in members if member["answers"]]
    majority_responds = 2 * len(responding) > len(members)
    etcd_is_leaderless = majority_responds and not any(
        member["has_leader"] for member in responding
    )
    if can_use_etcd or etcd_is_leaderless:
        return "the arbitrators have no leader"
    if previous := group["before"]:
        return f"the current leader is not known. The last known leader was {previous}"
    return "the current leader is not known"
