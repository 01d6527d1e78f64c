"""Sample states of a group of arbitrators: a leader, a standby and, optionally, a failed one."""

from dataclasses import replace

from thirdvote.api.shapes import Arbitrator, EtcdMember, Group

SINCE = "2026-01-31T09:00:00+00:00"
GONE_SINCE = "2026-01-31T11:59:00+00:00"

LEADER = Arbitrator(
    id="a1",
    name="arbiter-a",
    state="leads",
    since=SINCE,
    version="0.1.0",
    address="192.0.2.1:5403",
    page="https://192.0.2.1:5480",
    authority="of-all",
)
STANDBY = replace(
    LEADER,
    id="b2",
    name="arbiter-b",
    state="stands_by",
    address="192.0.2.2:5403",
    page="https://192.0.2.2:5480",
)
FAILED_ARBITRATOR = replace(
    LEADER,
    id="c3",
    name="arbiter-c",
    state="gone",
    since=GONE_SINCE,
    address="192.0.2.3:5403",
    page=None,
)

ETCD_MEMBERS = tuple(
    EtcdMember(address=f"192.0.2.{number}:2379", answers=True, has_leader=True, version="3.4.23")
    for number in (1, 2, 3)
)

# The group as its leader reports it.
HEALTHY_GROUP = Group(
    name="default",
    leads=True,
    leader="arbiter-a",
    since=SINCE,
    term=12,
    before="arbiter-b",
    reason="arbiter-b was stopped",
    members=(replace(LEADER, is_this=True), STANDBY),
    etcd=ETCD_MEMBERS,
)


def as_standby(group=HEALTHY_GROUP):
    """Return the group as the standby reports it."""
    members = tuple(replace(member, is_this=member.name == "arbiter-b") for member in group.members)
    return replace(group, leads=False, before=None, reason=None, members=members)


def make_isolated_standby(**fields):
    """Return the group as reported by a standby that cannot reach any etcd member."""
    problem = "etcd at 192.0.2.1:2379 did not answer in time"
    group = as_standby(
        with_unreachable_etcd(1, 2, 3, problem=problem, hint="see its log", **fields)
    )
    return replace(group, leader=None, since=None, before="arbiter-a")


def make_closed_group():
    """Return the group after the other arbitrator has left it to vote alone."""
    return replace(
        as_standby(),
        leader=None,
        closed_by="arbiter-a",
        members=(replace(LEADER, state="stopped"), replace(STANDBY, is_this=True)),
    )


def with_third_arbitrator(group=HEALTHY_GROUP, **fields):
    """Return the group with a third arbitrator, which has failed unless `fields` override that."""
    return replace(group, members=(*group.members, replace(FAILED_ARBITRATOR, **fields)))


def make_standby_without_keys():
    """Return the group as reported by a standby that lacks the keys created after a theft."""
    group = as_standby(with_third_arbitrator(state="stands_by"))
    members = tuple(
        member if member.is_this else replace(member, authority=None, proven=False)
        for member in group.members
    )
    return replace(group, members=members)


def with_slow_etcd():
    """Return a group whose etcd leader needs a second for each disk write."""
    problem = (
        "etcd needs 1.1 s for a write, because the disk of its member at 192.0.2.1:2379 is slow"
    )
    return replace(
        HEALTHY_GROUP, etcd=(replace(ETCD_MEMBERS[0], problem=problem), *ETCD_MEMBERS[1:])
    )


def with_unreachable_etcd(*unreachable, has_leader=True, **fields):
    """Return a group in which these etcd members, counted from 1, do not respond."""
    members = []
    for number, member in enumerate(ETCD_MEMBERS, 1):
        if number in unreachable:
            members.append(
                replace(member, answers=False, has_leader=False, version=None, problem="refused")
            )
        else:
            members.append(replace(member, has_leader=has_leader))
    return replace(HEALTHY_GROUP, etcd=tuple(members), **fields)
