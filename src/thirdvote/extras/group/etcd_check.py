"""Test an etcd cluster before an arbitrator relies on it.

An arbitrator that restarts with a wrong URL cannot vote, so `thirdvote group check` tries it first.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

from thirdvote.certificates.files import exists
from thirdvote.core.settings import GROUP_KEY_FILE, SYSTEM_DATA_DIRECTORY
from thirdvote.core.settings.etcd_url import EtcdUrl
from thirdvote.errors import UserError
from thirdvote.extras.group import file_operations
from thirdvote.extras.group.etcd import (
    EtcdClient,
    EtcdError,
    MemberState,
    UnansweredError,
    random_lease_id,
)
from thirdvote.extras.group.etcd_operations import (
    GrantLease,
    Group,
    Put,
    RequestGenerator,
    RevokeLease,
    Transaction,
)

REQUEST_TIMEOUT_S = 5.0

# Directories that systemd hides from the service.
SANDBOXED_DIRECTORIES = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")  # noqa: S108

START_MEMBER_HINT = "start it: more than half of the members must be running"

JOIN_GROUP_HINT = (
    "name another group after the last slash; "
    "or join this one with what its leader prints: thirdvote enroll arbitrator  # there"
)


@dataclass(frozen=True, slots=True)
class EtcdCheckResult:
    """The outcome of the check. etcd is usable if `errors` is empty."""

    # The members that responded.
    members: tuple[MemberState, ...]
    # Why the others did not. Without a majority, these are errors instead.
    unreachable: tuple[str, ...]
    errors: tuple[UserError, ...]
    # Whether this user may compact the history. Without compaction, etcd fills up.
    may_compact: bool


def run(url: EtcdUrl, data: Path) -> EtcdCheckResult:
    """Check each member, and then that the cluster accepts writes for this group.

    Raises:
        UserError: If a file in the data directory `data`, or one that `url` names, is unreadable.
    """
    members: list[MemberState] = []
    unreachable: list[str] = []
    errors = list(_find_hidden_files(url, data))
    for endpoint in url.endpoints:
        with closing(EtcdClient(replace(url, endpoints=(endpoint,)))) as client:
            try:
                members.append(client.read_member_state(REQUEST_TIMEOUT_S))
            except UnansweredError as error:
                unreachable.append(str(error))
            except EtcdError as error:
                errors.append(error)

    # etcd has a leader of its own only while a majority of its members can reach each other.
    has_majority = any(member.has_leader for member in members)
    if not has_majority:
        errors += [UserError(text, START_MEMBER_HINT) for text in unreachable]
        unreachable.clear()
    if members and not has_majority:
        text = f"etcd has no majority: {len(members)} of {len(url.endpoints)} members answer"
        errors.append(UserError(text, "start the others"))

    may_compact = True
    with closing(EtcdClient(url)) as client:
        try:
            if has_majority:
                has_files = client.run(_try_large_write(client.group), REQUEST_TIMEOUT_S)
                if has_files and not exists(data / GROUP_KEY_FILE):
                    # The group is in use, and a member of it would have its key.
                    text = f"the group {url.group!r} in this etcd belongs to other arbitrators"
                    errors.append(UserError(text, JOIN_GROUP_HINT))
                # Nothing is older than revision 1, so this only tests the permission.
                may_compact = client.compact(1, REQUEST_TIMEOUT_S)
        except EtcdError as error:
            errors.append(error)
    unique_errors = tuple({str(error): error for error in errors}.values())
    return EtcdCheckResult(tuple(members), tuple(unreachable), unique_errors, may_compact)


def _try_large_write(group: Group) -> RequestGenerator[bool]:
    """Try the largest write that arbitrators make, and return whether the group has files."""
    # The lease removes the value even if the connection fails in between.
    lease = random_lease_id()
    yield GrantLease(lease, math.ceil(REQUEST_TIMEOUT_S))
    put = Put(group.key(f"trial/{lease:016x}"), bytes(file_operations.MAX_REQUEST_BYTES), lease)
    yield Transaction((), (put,))
    yield RevokeLease(lease)
    manifest_revision = yield from file_operations.read_manifest_revision(group, consistent=False)
    return bool(manifest_revision)


def _find_hidden_files(url: EtcdUrl, data: Path) -> Iterator[UserError]:
    """Yield an error for each credential file that root can see but the service cannot."""
    is_system_service = str(data) == SYSTEM_DATA_DIRECTORY and data.exists() and data.stat().st_uid
    if not is_system_service:
        return
    paths = [Path(name) for name in (url.ca, url.cert, url.key, url.password_file) if name]
    for path in paths:
        if any(path.is_relative_to(directory) for directory in SANDBOXED_DIRECTORIES):
            hint = "move it to /etc/thirdvote, and name it there"
            yield UserError(f"the service cannot see {path}", hint)
