"""Check whether a cluster is ready for a failure.

A check is met only if there is evidence for it. The nodes' guest check can find an obstacle, but
cannot show that a guest starts, so even the best verdict speaks only of the vote.

The dashboard shows the whole list. `thirdvote status`, `clusters` and `doctor` report most of it as
problems, and add `check_node_setup`, which never changes their exit status.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING, Literal, NamedTuple

from thirdvote.api.group import RUNNING
from thirdvote.api.shapes import Cluster, ClusterView, Condition, GuestCheck, Health, Status
from thirdvote.core.model.node_names import format_count, format_nodes_of
from thirdvote.core.portable import guest_states
from thirdvote.core.portable.outlook import Promise, Risk
from thirdvote.explain import ProblemText
from thirdvote.explain.advice import links, manual
from thirdvote.explain.advice.pmxcfs_divergence import has_boot_guard, has_take_over_command
from thirdvote.explain.advice.steps import capitalize
from thirdvote.explain.findings import FindingKind
from thirdvote.explain.health import guests
from thirdvote.explain.health.cluster_health import configured_nodes
from thirdvote.explain.phrases.guest_lists import format_guests
from thirdvote.explain.phrases.node_commands import NO_HELPER_FILES_TEXT, describe_tuning
from thirdvote.explain.plan.failures import find_indispensable_nodes, needs_arbitrator
from thirdvote.explain.plan.quorum import model_cluster
from thirdvote.explain.plan.risks import assess_outlook, find_risks
from thirdvote.explain.screens.banner import has_quorum
from thirdvote.explain.screens.failover_estimates import (
    are_timeouts_confirmed,
    describe_contradicting_settings,
    describe_outdated_timeouts,
)

if TYPE_CHECKING:
    from thirdvote.explain.status_response import StatusResponse

NO_HTTPS_HINT = "to let the nodes report their setup, first turn on `enroll-https` in the settings"
NO_REPORT_TEXT = "the nodes' reports do not arrive"
NO_REPORT_HINT = "check that the nodes can reach the arbitrator's HTTPS port, by default port 5443"
CHECK_BY_HAND_HINT = "to check now, run `thirdvote-cluster check` on a node"


class Mark(Enum):
    """The result of a check. The value is its icon: a state, a spoken label and a shape."""

    MET = ("good", "OK", "good")
    NOTE = ("off", "Note", "info")
    UNKNOWN = ("off", "Unknown", "info")
    TO_DO = ("off", "To do", "to-do")
    WARNING = ("odd", "Warning", "odd")


class Link(NamedTuple):
    """The button next to an unmet check."""

    text: str
    url: str
    needs_login: bool = False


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
    # Whether `advise_on_tuning` says how to meet the check.
    needs_tuning: bool = False


class ReadinessRating(NamedTuple):
    """The answer to "Ready for a failure?"."""

    state: Literal["good", "odd", "off"]
    text: str


class Readiness(NamedTuple):
    """A verdict, and the checks to display with it."""

    verdict: ReadinessRating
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
        if not checks:
            checks = [Check("Remaining steps", Mark.TO_DO, note='see "What to do now"')]
    return Readiness(verdict, checks)


def rate_readiness(
    view: ClusterView, status: Status | None, other_checks: Sequence[Check]
) -> ReadinessRating | None:
    """Return only the verdict of `assess_readiness`, for the list of clusters."""
    if status is None or view.cluster is None or not has_quorum(view):
        return None
    # The checks are much slower for a cluster in trouble.
    if shortfall := _find_shortfall(view, status):
        return shortfall
    return _summarize([*_check_cluster(view, view.cluster, status), *other_checks])


def is_safe_to_disturb(condition: Condition, status: Status | None) -> bool:
    """Return whether to suggest a test or `tune`. Both take the vote from a node for a time."""
    can_move_vote = status is not None and status.ledger.state == "ok"
    return can_move_vote and _is_settled(condition)


def _is_settled(condition: Condition) -> bool:
    return condition.health is Health.GOOD and not (condition.problems or condition.steps)


def _check_cluster(view: ClusterView, cluster: Cluster, status: Status) -> list[Check]:
    can_report = status.tune_command is not None
    return [
        _check_votes(view),
        *_check_next_failure(view, cluster),
        *_check_risks(cluster),
        *_check_links(cluster),
        check_node_setup(cluster, can_report=can_report),
        *_check_guests(view, cluster, can_report=can_report),
    ]


def _find_shortfall(view: ClusterView, status: Status) -> ReadinessRating | None:
    """Return the verdict if the current state decides it, however well the cluster is set up."""
    condition = view.condition
    if condition.warning or status.ledger.state != "ok":
        return ReadinessRating("odd", "Not ready")
    if condition.partitions[0].votes <= condition.quorum:
        is_planned = condition.health is Health.GOOD and condition.problems
        return ReadinessRating("off" if is_planned else "odd", "No spare vote")
    if condition.may_fail == 0:
        return ReadinessRating("odd", "Not ready")
    # A healthy cluster can have steps left, such as enabling replication after a takeover.
    if condition.health is not Health.GOOD or condition.steps:
        return ReadinessRating("odd", "Not fully ready")
    return None


def _summarize(checks: Sequence[Check]) -> ReadinessRating:
    if unmet_count := sum(check.mark in (Mark.TO_DO, Mark.WARNING) for check in checks):
        return ReadinessRating("odd", f"{format_count(unmet_count, 'thing')} to do")
    if any(check.mark is Mark.UNKNOWN for check in checks):
        return ReadinessRating("off", "Not confirmed")
    return ReadinessRating("good", "Vote ready")


def _check_votes(view: ClusterView) -> Check:
    condition = view.condition
    votes = condition.partitions[0].votes
    mark = Mark.MET
    if votes < condition.expected_votes:
        mark = Mark.NOTE if condition.health is Health.GOOD else Mark.WARNING
    return Check("Votes", mark, f"{votes} of {condition.expected_votes}")


def _check_next_failure(view: ClusterView, cluster: Cluster) -> Iterator[Check]:
    check = partial(Check, "If a node fails")
    may_fail = view.condition.may_fail
    outlook = assess_outlook(cluster)
    risk = outlook.caveat or outlook.find_risk(Promise.MULTI_LOSS_SURVIVAL)
    if risk and risk.problem_label:
        yield check(Mark.WARNING, risk.problem_label)
    elif may_fail == 0:
        yield from _list_fatal_failures(view, cluster)
    elif risk and len(view.condition.partitions) == 1:
        yield _check_obstacle(risk, outlook.describe_quorum())
    elif may_fail is None or len(view.condition.partitions) > 1:
        yield check(Mark.UNKNOWN, "Not predicted")
    elif outlook.failover_s is None:
        yield check(Mark.UNKNOWN, "Failover can be late")
    else:
        mark = Mark.MET if are_timeouts_confirmed(cluster) else Mark.UNKNOWN
        yield check(mark, outlook.describe_quorum())


def _check_obstacle(risk: Risk, forecast: str) -> Check:
    check = partial(Check, "If a node fails", Mark.NOTE if risk.is_note else Mark.WARNING)
    if risk.help_path:
        return check(note=risk.sentence, link=Link("How to fix", f"/help/{risk.help_path}"))
    note = f"{risk.sentence}. {capitalize(risk.remedy)}"
    return check(forecast, note=note, needs_tuning=risk.needs_tuning)


def _list_fatal_failures(view: ClusterView, cluster: Cluster) -> Iterator[Check]:
    setup, state = model_cluster(cluster)
    running = view.condition.partitions[0].nodes
    if needs_arbitrator(setup, state):
        node = format_nodes_of(view, running) if len(running) == 1 else "each node"
        fencing = f"with HA guests, {node} fences itself after about a minute"
        note = fencing if cluster.is_proxmox else ""
        yield Check("If the arbitrator fails", Mark.NOTE, "Quorum is lost", note=note)

    needed = format_nodes_of(view, find_indispensable_nodes(setup, state), "or")
    if len(running) > 2:
        needed = "another node"
    note = ""
    runs_alone = len(running) == 1 and bool(view.condition.lost)
    if runs_alone and cluster.has_stale_rule:
        lost = format_nodes_of(view, view.condition.lost)
        note = f"{lost} can take over only after you confirm that {needed} is off"
    yield Check(f"If {needed} fails", Mark.NOTE, "Quorum is lost", note=note)


def _check_risks(cluster: Cluster) -> Iterator[Check]:
    risks = find_risks(cluster)
    if overlap := risks.get(FindingKind.OVERLAP_POSSIBLE):
        yield Check("If the nodes lose contact", Mark.WARNING, note=overlap.summary)
    elif proxy := risks.get(FindingKind.NODES_BEHIND_PROXY):
        yield Check("Proxy or NAT", Mark.NOTE, note=proxy.summary)
    if slow_path := risks.get(FindingKind.PATH_SLOW):
        yield Check("Network", Mark.NOTE, note=slow_path.summary)


def _check_links(cluster: Cluster) -> Iterator[Check]:
    """Check Corosync's links, if the nodes report them. Only a dead link affects the verdict."""
    check = partial(Check, "Links")
    numbers = {link for report in cluster.links for link in report.links}
    if dead_links := links.summarize_dead_links(cluster):
        # Without reports, the link stays dead even after its repair.
        overdue = links.describe_overdue_reports(cluster)
        note = f"{dead_links}. {capitalize(overdue)}" if overdue else dead_links
        yield check(Mark.WARNING, note=note)
    elif not _expects_link_reports(cluster):
        return
    elif note := links.explain_undecided_links(cluster):
        yield check(Mark.NOTE, "Unknown", note=note)
    elif numbers:
        if len(numbers) == 1 and cluster.may_use_ha:
            note = "only one. With HA, add a second link, or a bad cable can fence both nodes"
            link = Link("How to add", f"/help/{manual.SECOND_LINK.path}")
            yield check(Mark.NOTE, note=note, link=link)
        else:
            yield check(Mark.MET, f"{len(numbers)} of {len(numbers)}")


def _expects_link_reports(cluster: Cluster) -> bool:
    times = cluster.times
    if cluster.links or cluster.dead_links:
        return True
    # Timeouts that no setup has dated come from a node's own report.
    return times is not None and (times.has_timer or bool(times.consensus_ms and not times.told_on))


def _check_guests(view: ClusterView, cluster: Cluster, *, can_report: bool) -> Iterator[Check]:
    """Show the result of the nodes' hourly check. Only an obstacle affects the verdict."""
    check = partial(Check, "Guests", Mark.NOTE)
    obstacles = guests.summarize_obstacles(view)
    if not guests.are_nodes_together(view):
        # No check can run, but an earlier obstacle may explain why a guest is down.
        if obstacles:
            yield check(note=obstacles.sentence)
    elif obstacles:
        note = f"{obstacles.sentence}. {capitalize(obstacles.hint)}"
        link = Link("How to fix", f"/help/{manual.CHECK_GUESTS.path}")
        yield Check("Guests", Mark.WARNING, note=note, link=link)
    elif not guests.has_hourly_check(cluster):
        return
    elif cluster.guest_check == GuestCheck.OFF:
        yield check("Turned off", note=CHECK_BY_HAND_HINT)
    elif guests.is_result_current(view):
        yield _check_unobstructed_guests(cluster)
    elif links.find_silent_nodes(cluster) or not can_report:
        reason = links.describe_overdue_reports(cluster) or NO_REPORT_TEXT
        yield check("Unknown", note=f"{reason}. {capitalize(CHECK_BY_HAND_HINT)}")
    elif cluster.guest_check == GuestCheck.FAILED:
        yield check("Unknown", note=f"the last check failed. {capitalize(CHECK_BY_HAND_HINT)}")
    else:
        yield check("Not checked yet", note=CHECK_BY_HAND_HINT)


def _check_unobstructed_guests(cluster: Cluster) -> Check:
    check = partial(Check, "Guests", Mark.NOTE)
    if not cluster.guests:
        return check("No HA guests", note="without HA, guests do not fail over automatically")
    if unknown := guests.list_by_state(cluster, guest_states.UNKNOWN):
        reason = (
            f"no result for {format_guests(unknown)}: a migration or replication "
            "may be running, or a storage or HA may not have answered"
        )
        return check("Unknown", note=f"{reason}. {capitalize(CHECK_BY_HAND_HINT)}")
    count = sum(guest.state != guest_states.EXEMPT for guest in cluster.guests)
    if not count:
        note = "each HA guest is stopped, ignored, or kept off the other node"
        return check("None set to fail over", note=note)
    note = ""
    if noted := guests.list_by_state(cluster, guest_states.NOTE):
        names = format_guests(noted)
        note = f"for notes on {names}, run `thirdvote-cluster check` on a node"
    value = f"No obstacle for {format_count(count, 'HA guest')}"
    return Check("Guests", Mark.MET, value, note=note)


def check_node_setup(cluster: Cluster, *, can_report: bool = False) -> Check:
    """Check the helper files and the timeouts. They are one item, because `tune` fixes both.

    If the nodes `can_report`, because `enroll-https` is on, this also checks that they do.
    """
    risks = [_describe_file_risk(cluster), *_list_timeout_risks(cluster)]
    # Any other reason for `tune` installs the timer too.
    if can_report and not any(risks) and _lacks_timer(cluster):
        risks = ["the nodes lack the timer that reports changed timeouts and dead links"]
    if not any(risks):
        if can_report and links.find_silent_nodes(cluster) and not cluster.links:
            note = f"{NO_REPORT_TEXT}. {capitalize(NO_REPORT_HINT)}"
            return Check("Node setup", Mark.TO_DO, note=note)
        return Check("Node setup", Mark.MET, "Complete")
    first, *others = filter(None, risks)
    note = ". ".join([first, *map(capitalize, others)])
    endangers_guests = cluster.is_proxmox and not has_boot_guard(cluster)
    mark = Mark.WARNING if endangers_guests else Mark.TO_DO
    return Check("Node setup", mark, note=note, needs_tuning=True)


def _lacks_timer(cluster: Cluster) -> bool:
    """Return whether the nodes lack the timer, and `tune` may be able to install it."""
    if not all(node.certificate_verified for node in cluster.nodes):
        return False
    times = cluster.times
    if times is None or times.has_timer:
        return times is None
    # A setup that reports `consensus` has installed the timer unless it could not, as without
    # systemd. But a node's own report has `consensus` too, and proves nothing about the others.
    return times.consensus_ms is None or not times.told_on or bool(cluster.links)


def _describe_file_risk(cluster: Cluster) -> str:
    times = cluster.times
    if times is not None and times.has_timer and not times.outdated:
        if cluster.is_proxmox and not times.boot_guard:
            fault = "has an outdated or incomplete" if times.take_over else "lacks the current"
            return f"a node {fault} boot guard, so a guest can start on two nodes"
        return "a node has a missing or outdated helper file" if times.files_outdated else ""
    if times is not None and times.files_outdated and has_boot_guard(cluster):
        return "the nodes have the helper files of another version, which may lack fixes"
    if not cluster.is_proxmox or has_boot_guard(cluster):
        return ""
    if has_take_over_command(cluster):
        return (
            "the nodes have an outdated boot guard, so a guest can start on two nodes if the HA "
            "services are disabled or upgraded"
        )
    return (
        "the nodes may lack the boot guard and the shutdown order, two helper files for starting "
        f"and stopping safely. Without them, {NO_HELPER_FILES_TEXT}"
    )


def _list_timeout_risks(cluster: Cluster) -> Iterator[str]:
    if change := describe_outdated_timeouts(cluster):
        yield f"failover may take longer than predicted, because {change}"
    elif cluster.times is None and (token_ms := cluster.bounds.assumed_token_ms):
        yield (
            "the cluster has not reported tuned timeouts, so failover may be slow, and the "
            f"arbitrator assumes `token: {token_ms}`"
        )
    if contradiction := describe_contradicting_settings(cluster):
        yield f"{contradiction}. The setting applies until you remove it from the settings file"


def needs_pasted_check(view: ClusterView) -> bool:
    """Return whether two Proxmox VE nodes could check their guests now, but only by hand."""
    cluster = view.cluster
    if cluster is None or guests.has_hourly_check(cluster):
        return False
    is_proxmox_pair = cluster.is_proxmox and len(configured_nodes(cluster)) == 2
    return is_proxmox_pair and guests.are_nodes_together(view)


def advise_on_tuning(
    condition: Condition, ledger_state: str | None, tune_command: str | None
) -> tuple[str, str]:
    """Return how to meet `check_node_setup`, and the command, or "" if it is not safe to run."""
    if ledger_state != "ok" or not _is_settled(condition):
        text = "the command for this appears once all nodes are up and nothing else is left to do"
        return text, ""
    instruction, command = describe_tuning(tune_command)
    if tune_command is None:
        instruction = f"{NO_HTTPS_HINT}. {capitalize(instruction)}"
    return instruction, command


def advise_on_setup(cluster: Cluster, condition: Condition, status: StatusResponse) -> ProblemText:
    """Describe an incomplete node setup and its remedy. Otherwise, the sentence is empty."""
    ledger_state = status.get("ledger", {}).get("state")
    tune_command = status.get("tune_command")
    check = check_node_setup(cluster, can_report=tune_command is not None)
    if check.note and not check.needs_tuning:
        return ProblemText(NO_REPORT_TEXT, NO_REPORT_HINT)
    instruction, command = advise_on_tuning(condition, ledger_state, tune_command)
    hint = f"{instruction} `{command}`" if command else instruction
    return ProblemText(check.note, hint, command=command)


def advise_on_bounds(cluster: Cluster) -> str:
    """Return how to shorten failover or an overlap, unless `check_node_setup` covers that."""
    if cluster.bounds.overlap_s != 0:
        return cluster.bounds.advice
    # This advice names a time.
    has_time = assess_outlook(cluster).failover_s is not None
    return cluster.bounds.advice if has_time and not check_node_setup(cluster).needs_tuning else ""


def check_group(status: Status | None) -> Iterator[Check]:
    """Check that all arbitrators can lead, if this one belongs to a group."""
    if status is None or status.group is None:
        return
    members = status.group.members
    fit_count = sum(member.state in RUNNING and not member.obstacle for member in members)
    mark = Mark.MET if fit_count == len(members) and not status.group.problem else Mark.WARNING
    yield Check("Arbitrators", mark, f"{fit_count} of {len(members)}")
