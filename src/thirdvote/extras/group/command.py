"""`thirdvote group`: several arbitrators that share one vote."""

from __future__ import annotations

import os
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from thirdvote.api.codec import from_json
from thirdvote.api.group import RUNNING, Arbitrator
from thirdvote.api.group import Group as GroupStatus
from thirdvote.cli import output
from thirdvote.cli.options import (
    Command,
    CommandGroup,
    control_client,
    control_options,
    load_local_settings,
    settings_options,
)
from thirdvote.cli.output import format_count, join_words
from thirdvote.common.children.child_process import build_argv, build_environment
from thirdvote.common.system.formatting import format_datetime
from thirdvote.control_client import ControlClient
from thirdvote.core.portable.quoting import quoted
from thirdvote.core.settings.etcd_url import is_etcd, loopback_hosts, parse_etcd_url
from thirdvote.core.settings.options import ENVIRONMENT_PREFIX
from thirdvote.errors import UsageError, UserError
from thirdvote.explain.health.arbitrator_health import (
    COMPACT_HINT,
    MEMBER_HINT,
    format_arbitrator_name,
)


@click.group(cls=CommandGroup)
def group() -> None:
    """test etcd, or remove an arbitrator that you no longer use

    Several arbitrators can share one vote through etcd. See "Redundant arbitrators" in the manual.
    """


@group.command(cls=Command)
@click.argument("url", required=False)
@settings_options("data")
def check(url: str | None, **parameters: Any) -> int:
    """test an etcd cluster before an arbitrator uses it

    URL is the value that you want to use for the setting `ledger`. Without URL, the command tests
    the current value. Nothing is changed. Run this test before you change the setting, because an
    arbitrator with a wrong URL cannot give its vote after a restart. The exit status is 0 if the
    arbitrator can start with this value.
    """
    settings = load_local_settings(parameters).settings
    ledger = url or settings.ledger
    if not is_etcd(ledger):
        raise UsageError(
            "no etcd is named", "name one: `thirdvote group check etcd://HOST,HOST,HOST/main`"
        )
    try:
        etcd_url = parse_etcd_url(ledger)
    except ValueError as error:
        raise UsageError("the URL of etcd is wrong", f"it has to be {error}") from None
    data = Path(settings.data)
    if (exit_status := _check_as_service_user(data, ledger)) is not None:
        return exit_status
    # Import the etcd client only when it is needed, to keep the command line quick to start.
    from thirdvote.extras.group import etcd_check

    result = etcd_check.run(etcd_url, data)
    for reason in result.unreachable:
        output.warning(reason, MEMBER_HINT)
    for problem in result.errors:
        output.error(str(problem), problem.hint)
    if result.errors:
        return output.EXIT_FAILURE
    versions = join_words(sorted({member.version for member in result.members if member.version}))
    summary = f": {format_count(len(result.members), 'member')}"
    if versions:
        summary += f", version {versions}"
    output.line(("etcd can be used", output.STYLE_OK), summary)
    if not result.may_compact:
        user = etcd_url.user or "this arbitrator"
        output.warning(
            f"etcd does not let {user} remove old revisions. "
            "If nobody does, it fills up in some months",
            COMPACT_HINT,
        )
    if hosts := loopback_hosts(ledger):
        output.warning(
            f"another host cannot reach etcd at {join_words(hosts)}",
            "name an address that all arbitrators reach",
        )
    return output.EXIT_OK


def _check_as_service_user(data: Path, ledger: str) -> int | None:
    """If run by root, repeat the check as the owner of `data` and return its exit status.

    That user may be unable to read a file that root can. Settings that only root can read are
    passed as arguments. Return None if there is no other user, or if it cannot run this program.
    """
    if os.geteuid() != 0 or not data.exists():
        return None
    owner = data.stat()
    if owner.st_uid == 0:
        return None
    argv = build_argv("thirdvote", "group", "check", ledger, "--data", str(data))
    environment = {
        name: value
        for name, value in build_environment().items()
        if not name.startswith(ENVIRONMENT_PREFIX)
    }
    group_ids = _group_ids(owner.st_uid, owner.st_gid)
    with suppress(OSError):
        return subprocess.run(
            argv,
            user=owner.st_uid,
            group=owner.st_gid,
            extra_groups=group_ids,
            cwd="/",
            env=environment,
            check=False,
        ).returncode
    return None


def _group_ids(uid: int, gid: int) -> list[int]:
    import pwd

    try:
        return os.getgrouplist(pwd.getpwuid(uid).pw_name, gid)
    except KeyError:
        return [gid]


@group.command(cls=Command)
@click.argument("arbitrator")
@control_options
@click.option(
    "--yes",
    "is_sure",
    is_flag=True,
    help="do not ask for confirmation. Use it only if you are certain that the arbitrator is "
    "powered off and will never run again",
)
def remove(arbitrator: str, is_sure: bool, **parameters: Any) -> None:
    """remove an arbitrator that you no longer use

    ARBITRATOR is the arbitrator's name, address or ID, as shown by `thirdvote status`. This
    arbitrator must be off. If you start it again, it is listed again.

    If an arbitrator has left the group to vote alone, no other arbitrator can become the leader
    until you remove the arbitrator that left. In that case, only its name works.
    """
    with control_client(parameters) as client:
        status = client.request({"command": "status"})["status"]
        if status.get("group") is None:
            raise UserError("this arbitrator is alone", "there is nothing to remove")
        group_status = from_json(GroupStatus, status["group"])
        if group_status.closed_by == arbitrator:
            _reopen_group(client, arbitrator, is_sure)
            if all(
                member.name != arbitrator or member.state in RUNNING
                for member in group_status.members
            ):
                return
        target = _find_arbitrator(group_status, arbitrator)
        client.request({"command": "forget-arbitrator", "id": target.id})
    output.line(f"{target.name} is no longer listed, but still has the keys of the group")
    output.line(
        "if somebody else may have it, replace all keys. "
        "This also shows what to run on the other arbitrators:"
    )
    output.command("thirdvote ca renew --all")


def _reopen_group(client: ControlClient, name: str, is_sure: bool) -> None:
    """Allow elections again, in place of the arbitrator that closed the group."""
    output.line(
        (
            f"if {name} still votes alone, both sides of a cluster can have quorum",
            output.STYLE_ERROR,
        )
    )
    if not is_sure:
        output.confirm(f"{name} will never run again", "nothing was removed")
    client.request({"command": "open-group", "closed_by": name})
    output.line(
        "another arbitrator becomes the leader within seconds. `thirdvote status` shows which one"
    )


def _find_arbitrator(status: GroupStatus, name: str) -> Arbitrator:
    """Return the arbitrator with this name, address or ID, preferring one that is off."""
    matches = []
    for member in status.members:
        host = member.address.rpartition(":")[0]
        if name in (
            member.id,
            member.name,
            member.address,
            host,
            format_arbitrator_name(member, status),
        ):
            matches.append(member)
    matches = [member for member in matches if member.state not in RUNNING] or matches
    if len(matches) == 1:
        return matches[0]
    if not matches:
        labels = join_words(format_arbitrator_name(member, status) for member in status.members)
        raise UserError(f"the group has no arbitrator {quoted(name)}", f"it has {labels}")
    choices = []
    for member in matches:
        address = member.address or "without an address"
        choices.append(f"{member.id} ({address}, since {format_datetime(member.since)})")
    raise UserError(
        f"{len(matches)} arbitrators are called {quoted(name)}",
        f"use the id of one: {join_words(choices)}",
    )
