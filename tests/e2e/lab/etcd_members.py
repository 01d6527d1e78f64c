"""Repeats the manual's commands that change etcd's members, as a reader is told to."""

import re

MEMBER_CHANGE = re.compile(r"\$etcdctl member (?:add|remove) [^#\n]*")


def retry_member_changes(commands):
    """Return the shell commands with a retry loop around each change of members.

    etcd may reject a change until its members have been connected for 5 s. It also ignores a new
    member while it is still removing the old one.
    """
    loop = r"(for attempt in $(seq 10); do \g<0> && exit; sleep 1; done; exit 1) "
    return MEMBER_CHANGE.sub(loop, commands)
