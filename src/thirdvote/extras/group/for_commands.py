"""The group's part of general commands: status output, and finding the leader.

`group_json` is the `group` section of the arbitrator's status, as the control socket returns it.
`group` is the same information, parsed into the API's `Group` model.

Some imports are inside functions, so that a command loads only what it uses.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from thirdvote.api.codec import from_json
from thirdvote.api.group import Arbitrator, Group
from thirdvote.cli import output
from thirdvote.cli.options import POLL_INTERVAL_S, fetch_status
from thirdvote.common.system.formatting import format_datetime
from thirdvote.control_client import ControlClient, NotRunning
from thirdvote.core.settings import GROUP_FILE
from thirdvote.errors import UserError
from thirdvote.explain.phrases.leader import describe_etcd_members, describe_leader

# The text and style for each state of an arbitrator.
STATE_LABELS = {
    "leads": ("leader", output.STYLE_OK),
    "stands_by": ("standby", ""),
    "gone": ("down", output.STYLE_ERROR),
    "stopped": ("stopped", output.STYLE_DIM),
}

# How long a command waits for a leader. A successor takes over within 8 s, and then has to start.
LEADER_WAIT_TIMEOUT_S = 20.0


def wait_for_leader(control: str | Path, data_dirs: Sequence[Path]) -> ControlClient | None:
    """Wait for a leader, and return a client for its enrolment service, or None if it is local.

    Raises:
        NotLeaderError: If there is no leader in time.
        NotRunning: If the local arbitrator has stopped.
    """
    from thirdvote.extras.group.leader_client import LeaderClient

    deadline = time.monotonic() + LEADER_WAIT_TIMEOUT_S
    has_announced_wait = False
    while True:
        group_json = fetch_status(control, data_dirs).get("group")
        if group_json is None or group_json["leads"]:
            return None
        if group_json["leader"] is not None:
            member_dirs = (path for path in data_dirs if (path / GROUP_FILE).exists())
            data_dir = next(member_dirs, data_dirs[0])
            client = LeaderClient(data_dir, group_json["leader"])
            output.notice(f"{group_json['leader']} leads, so this command runs there")
            return client
        if time.monotonic() >= deadline:
            raise NotLeaderError(group_json)
        if not has_announced_wait:
            output.notice("there is no leader yet. Waiting for one")
            has_announced_wait = True
        time.sleep(POLL_INTERVAL_S)


def read_group_status(data_dir: Path, control: Path) -> Group | None:
    """Return the group as the local arbitrator sees it, or None if it is not a member.

    Raises:
        UserError: If the request fails, or if the arbitrator is a member but is not running.
    """
    from thirdvote.extras.group import membership

    with suppress(NotRunning), ControlClient(control) as client:
        group_json = client.request({"command": "status"})["status"].get("group")
        return None if group_json is None else from_json(Group, group_json)
    state = membership.read(data_dir)
    if state is not None and not state.has_left:
        text = (
            "this arbitrator belongs to a group and is not running. "
            "When it starts, the group's keys would replace any new ones"
        )
        raise UserError(text, "start it, then run this on the leader: `thirdvote status` names it")
    return None


class NotLeaderError(UserError):
    """A command that only the leader can execute was run on a standby."""

    def __init__(self, group_json: Mapping[str, Any]) -> None:
        leader = group_json["leader"]
        hint = f"run the command on {leader}" if leader else "`thirdvote status` says why"
        super().__init__(
            f"only the leader can do this: {describe_leader(group_json, format_datetime)}", hint
        )


def list_status_rows(group_json: dict[str, Any]) -> list[tuple[str, str]]:
    """Return the (label, text) rows that the group adds to `thirdvote status --verbose`."""
    name = group_json["name"]
    if group_json["leads"]:
        name += f": this arbitrator has led since {format_datetime(group_json['since'])}"
    return [("group", name), ("etcd", _describe_etcd(group_json))]


def show_members(group_json: dict[str, Any]) -> None:
    """Print a line for each arbitrator."""
    group = from_json(Group, group_json)
    if not group.members:
        return
    output.line()
    output.columns([_member_row(member, group) for member in group.members], indent=2)


def _member_row(member: Arbitrator, group: Group) -> tuple[output.StyledText, ...]:
    local = next((other for other in group.members if other.is_this), member)
    remarks = []
    if member.address:
        remarks.append(member.address)
    if member.is_this:
        remarks.append("this one")
    if member.version != local.version:
        remarks.append(f"thirdvote {member.version}")
    if member.clock_differs and member.clock_s is not None:
        direction = "ahead" if member.clock_s > 0 else "behind"
        remarks.append(f"clock {abs(member.clock_s):g} s {direction}")
    return (
        member.name,
        STATE_LABELS.get(member.state, (member.state, "")),
        f"since {format_datetime(member.since)}",
        ", ".join(remarks),
    )


def _describe_etcd(group_json: dict[str, Any]) -> str:
    """Summarize the state of etcd's members, as in "2 of 3 members answer, version 3.5.16"."""
    members = group_json.get("etcd", ())
    if not members:
        return "not asked yet"
    responding = sum(member["answers"] for member in members)
    if not any(member["has_leader"] for member in members):
        # If a majority responds, the count alone would not show that anything is wrong.
        prefix = "no quorum: " if 2 * responding > len(members) else ""
        return f"{prefix}{describe_etcd_members(group_json)}"
    if responding == len(members):
        remark = "all answer" if len(members) > 1 else "which answers"
        text = f"{output.format_count(len(members), 'member')}, {remark}"
    else:
        text = f"{responding} of {len(members)} members answer"
    if versions := sorted({member["version"] for member in members if member["version"]}):
        text += f", version {output.join_words(versions)}"
    return text
