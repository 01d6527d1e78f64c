"""Check whether a cluster is ready for a failure.

A check is met only if there is evidence for it. The arbitrator knows nothing about a cluster's
guests or their disks, so no check covers them. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import Enum
from functools import partial
from typing import NamedTuple

from thirdvote.api.group import RUNNING
from thirdvote.api.shapes import Cluster, ClusterView, Health, Notified, Status
from thirdvote.common.system.formatting import format_iso
from thirdvote.core.model.node_names import format_count
from thirdvote.dashboard.context import HeartbeatResult
from thirdvote.dashboard.pages.banner import State, format_nodes, has_quorum, rate_cluster
from thirdvote.dashboard.pages.cluster import failover_time_suffix
from thirdvote.dashboard.pages.history_view import ClusterHistory
from thirdvote.dashboard.pages.text import duration
from thirdvote.explain.failover_estimates import advise_on_timeouts
from thirdvote.explain.plan.failures import find_indispensable_nodes, needs_arbitrator
from thirdvote.explain.plan.quorum import model_cluster
from thirdvote.explain.pmxcfs_divergence import (
    has_boot_guard,
    has_take_over_command,
    is_proxmox,
    needs_file_update,
)
from thirdvote.explain.proxies import describe_proxy_risk

GUESTS_TEXT = "its HA guests need 2 to 3 minutes to restart. Others stay down"


class Mark(Enum):
    """The result of a check. The value is its icon: a state, a spoken label and a shape."""

    MET = (State.GOOD, "OK", "good")
    NOTE = (State.OFF, "Note", "info")
    UNKNOWN = (State.OFF, "Unknown", "info")
    TO_DO = (State.OFF, "To do", "to-do")
    WARNING = (State.ODD, "Warning", "odd")


class Link(NamedTuple):
    """The button next to an unmet check."""

    text: str
    url: str
    needs_login: bool = False


TUNE_LINK = Link("How to fix", "/help/faster-failover#set-the-timeout")
TEST_LINK = Link("How to test", "/help/high-availability#test-failover")


class Check(NamedTuple):
    """A row in the list of checks. It has either a `value` or a `link`."""

    label: str
    mark: Mark
    value: str = ""
    # An ISO 8601 time that follows the value, and its format in page.js.
    at: str | None = None
    at_format: str = "day"
    note: str = ""
    link: Link | None = None


class Verdict(NamedTuple):
    """The answer to "Ready for a failure?"."""

    state: State
    text: str


class Readiness(NamedTuple):
    """A verdict, and the checks to display with it."""

    verdict: Verdict
    checks: list[Check]


def assess_readiness(
    view: ClusterView, status: Status | None, other_checks: Sequence[Check]
) -> Readiness | None:
    """Check a cluster, or return None if it has no quorum or the arbitrator does not respond."""
    if status is None or view.cluster is None or not has_quorum(view):
        return None
    checks = [*_check_cluster(view, view.cluster, status), *other_checks]
    verdict = _find_shortfall(view, status) or _summarize(checks)
    if view.condition.steps:
        # Met checks would distract from the advice.
        checks = [check for check in checks if check.mark is not Mark.MET]
    return Readiness(verdict, checks)


def rate_readiness(
    view: ClusterView,
    status: Status | None,
    shared_checks: Sequence[Check],
    history: ClusterHistory | None,
) -> Verdict | None:
    """Return the verdict of the cluster's own page, as far as it is known, for the list.

    `history` is None if it is not cached. The number of unmet checks is then unknown.
    """
    if status is None or view.cluster is None or not has_quorum(view):
        return None
    # The checks are much slower for a cluster in trouble.
    if shortfall := _find_shortfall(view, status):
        return shortfall
    checks = [*_check_cluster(view, view.cluster, status), *shared_checks]
    if history is not None:
        return _summarize([*checks, *check_last_failover(view, status, history)])
    return Verdict(State.ODD, "Things to do") if _summarize(checks).state is State.ODD else None


def is_safe_to_disturb(view: ClusterView, status: Status | None) -> bool:
    """Return whether to suggest a test or `tune`. Both take the vote from a node for a time."""
    can_move_vote = status is not None and status.ledger.state == "ok"
    return can_move_vote and rate_cluster(view) is State.GOOD and not view.condition.steps


def _check_cluster(view: ClusterView, cluster: Cluster, status: Status) -> list[Check]:
    return [
        _check_votes(view),
        *_check_next_failure(view, cluster, status),
        *_check_setup(cluster, TUNE_LINK if is_safe_to_disturb(view, status) else None),
    ]


def _find_shortfall(view: ClusterView, status: Status) -> Verdict | None:
    """Return the verdict if the current state decides it, however well the cluster is set up."""
    condition = view.condition
    if condition.warning or status.ledger.state != "ok":
        return Verdict(State.ODD, "Not ready")
    if condition.partitions[0].votes <= condition.quorum:
        return Verdict(State.OFF if rate_cluster(view) is State.OFF else State.ODD, "No spare vote")
    if condition.may_fail == 0:
        return Verdict(State.ODD, "Not ready")
    # A healthy cluster can have steps left, such as enabling replication after a takeover.
    if condition.health is not Health.GOOD or condition.steps:
        return Verdict(State.ODD, "Not fully ready")
    return None


def _summarize(checks: Sequence[Check]) -> Verdict:
    if unmet_count := sum(check.mark in (Mark.TO_DO, Mark.WARNING) for check in checks):
        return Verdict(State.ODD, f"{format_count(unmet_count, 'thing')} to do")
    if any(check.mark is Mark.UNKNOWN for check in checks):
        return Verdict(State.OFF, "Not confirmed")
    return Verdict(State.GOOD, "Yes")


def _check_votes(view: ClusterView) -> Check:
    condition = view.condition
    votes = condition.partitions[0].votes
    mark = Mark.MET
    if votes < condition.expected_votes:
        mark = Mark.NOTE if condition.health is Health.GOOD else Mark.WARNING
    return Check("Votes", mark, f"{votes} of {condition.expected_votes}")


def _check_next_failure(view: ClusterView, cluster: Cluster, status: Status) -> Iterator[Check]:
    check = partial(Check, "If a node fails")
    may_fail = view.condition.may_fail
    if status.ledger.state != "ok":
        yield check(Mark.WARNING, "Failover is at risk")
    elif cluster.dependencies:
        yield check(Mark.WARNING, "The vote may be lost too")
    elif may_fail == 0:
        yield from _list_fatal_failures(view, cluster)
    elif may_fail is None or len(view.condition.partitions) > 1:
        yield check(Mark.UNKNOWN, "Not predicted")
    elif cluster.bounds.after_failure_s is None:
        yield check(Mark.WARNING, "Failover has no time limit")
    else:
        yield check(
            Mark.UNKNOWN if advise_on_timeouts(cluster) else Mark.MET,
            f"Quorum{failover_time_suffix(cluster)}",
            note=GUESTS_TEXT if is_proxmox(cluster) else "",
        )


def _list_fatal_failures(view: ClusterView, cluster: Cluster) -> Iterator[Check]:
    setup, state = model_cluster(cluster)
    running = view.condition.partitions[0].nodes
    if needs_arbitrator(setup, state):
        node = format_nodes(view, running) if len(running) == 1 else "each node"
        fencing = f"with HA guests, {node} fences itself after about a minute"
        note = fencing if is_proxmox(cluster) else ""
        yield Check("If the arbitrator fails", Mark.NOTE, "Quorum is lost", note=note)

    needed = format_nodes(view, find_indispensable_nodes(setup, state), "or")
    if len(running) > 2:
        needed = "another node"
    note = ""
    runs_alone = len(running) == 1 and bool(view.condition.lost)
    if runs_alone and cluster.ha_guests != "none":
        lost = format_nodes(view, view.condition.lost)
        note = f"{lost} can take over only after you confirm that {needed} is off"
    yield Check(f"If {needed} fails", Mark.NOTE, "Quorum is lost", note=note)


def _check_setup(cluster: Cluster, tune_link: Link | None) -> Iterator[Check]:
    # An overlap of None has no limit.
    if (overlap_s := cluster.bounds.overlap_s) != 0:
        limit = "" if overlap_s is None else f" for {duration(overlap_s)}"
        note = f"both sides can have quorum{limit}"
        yield Check("If the nodes lose contact", Mark.WARNING, note=note)
    elif describe_proxy_risk(cluster):
        note = "if a daemon hangs during a split, both sides can have quorum"
        yield Check("Proxy or NAT", Mark.NOTE, note=note)

    if advise_on_timeouts(cluster):
        note = "not confirmed, so failover may take longer"
        yield Check("Timeouts", Mark.TO_DO, note=note, link=tune_link)
    if has_boot_guard(cluster):
        yield Check("Boot guard", Mark.MET, "Installed")
    elif is_proxmox(cluster):
        problem = "outdated" if has_take_over_command(cluster) else "not confirmed"
        note = f"{problem}, so a guest could start on two nodes"
        yield Check("Boot guard", Mark.WARNING, note=note, link=tune_link)
    if needs_file_update(cluster):
        note = "from another version, so run tune to update them"
        yield Check("Helper files", Mark.TO_DO, note=note, link=tune_link)


def check_notifications(targets: Sequence[Notified]) -> Check:
    """Check that every target works. Errors are left out, because they can name a recipient."""
    check = partial(Check, "Notifications")
    link = partial(Link, url="/settings#notifications", needs_login=True)
    if not targets:
        return check(Mark.WARNING, note="nobody is notified of a failure", link=link("Set up"))
    if any(target.problem or target.dropped for target in targets):
        return check(Mark.WARNING, note="a message was not delivered", link=link("Check"))
    if sent_at := max(target.sent_at or "" for target in targets):
        return check(Mark.MET, "Delivered", at=sent_at)
    return check(Mark.TO_DO, note="no delivery on record", link=link("Test"))


def check_heartbeat(results: Sequence[HeartbeatResult | None]) -> Check:
    """Check the last result of each heartbeat URL, which is None before the first request."""
    check = partial(Check, "Heartbeat")
    link = partial(Link, url="/settings#heartbeat", needs_login=True)
    if not results:
        return check(Mark.TO_DO, note="not set up yet", link=link("Set up"))
    known = [result for result in results if result is not None]
    if any(result.error for result in known):
        return check(Mark.WARNING, note="the last heartbeat failed", link=link("Check"))
    if len(known) < len(results):
        return check(Mark.UNKNOWN, "Not sent yet")
    sent_at = min(result.requested_at for result in known)
    return check(Mark.MET, "Sent", at=format_iso(sent_at), at_format="ago")


def check_group(status: Status | None) -> Iterator[Check]:
    """Check that all arbitrators can lead, if this one belongs to a group."""
    if status is None or status.group is None:
        return
    members = status.group.members
    fit_count = sum(member.state in RUNNING and not member.obstacle for member in members)
    mark = Mark.MET if fit_count == len(members) and not status.group.problem else Mark.WARNING
    yield Check("Arbitrators", mark, f"{fit_count} of {len(members)}")


def check_last_failover(
    view: ClusterView, status: Status | None, history: ClusterHistory
) -> Iterator[Check]:
    """Check that the history has a failover, if the loss of a node would cause one."""
    check = partial(Check, "Last failover")
    if not history.is_readable:
        yield check(Mark.UNKNOWN, "Unknown")
    elif failover := history.last_failover:
        yield check(Mark.MET, f"Took {duration(failover.seconds)},", at=format_iso(failover.at))
    elif is_safe_to_disturb(view, status) and view.condition.may_fail == 1:
        yield check(Mark.TO_DO, note="none on record", link=TEST_LINK)
