"""Find the alerts in the current state of the clusters and the arbitrator.

An *alert* is one problem of a *subject*, which is a cluster's name, or "" for the arbitrator. The
functions here only say which alerts are active now. `rules.py` follows them over time, and decides
when to send a notification.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from datetime import date
from enum import StrEnum

from thirdvote.api.shapes import (
    ClusterProblem,
    ClusterView,
    Group,
    Hazard,
    Health,
    ProblemKind,
    Refused,
    Status,
)
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.core.settings import EXPIRY_WARNING_DAYS
from thirdvote.dashboard.names import truncate
from thirdvote.explain import ProblemText
from thirdvote.explain.advice.links import find_dead_links
from thirdvote.explain.advice.pmxcfs_divergence import find_awaited_holders, must_shut_down_first
from thirdvote.explain.findings import FindingKind
from thirdvote.explain.health import guests
from thirdvote.explain.health.arbitrator_health import ArbitratorProblem, find_group_problems
from thirdvote.explain.health.cluster_health import is_failing_over, list_nodes_by_id
from thirdvote.explain.history.incidents import LOSSES, Incident, IncidentKind
from thirdvote.explain.phrases.leader import describe_leader
from thirdvote.explain.phrases.rejections import ENROLMENT, describe_rejection, drop_dismissed
from thirdvote.explain.rules.cluster_state import find_shut_down_nodes
from thirdvote.explain.rules.link_state import awaits_repair


class NotificationKind(StrEnum):
    """The kinds of alert that are not about the state of a cluster.

    The values are stored in the same column as those of `ProblemKind`.
    """

    # A certificate expires soon, or there is another problem with the certificates.
    CERTIFICATE = "certificate"
    # The arbitrator does not respond.
    ARBITRATOR = "arbitrator"
    # The ledger cannot be written.
    LEDGER = "ledger"
    # A node is rejected, and keeps trying.
    REFUSED = "refused"
    # Another arbitrator of the group has become the leader. This is notified once, and has no end.
    LEADER = "leader"
    # Any other problem of the arbitrator or its group, identified by `Alert.about`.
    GROUP = "group"
    # A standby finds no leader, and so has to send the notification itself.
    NO_LEADER = "no-leader"


class AdviceKind(StrEnum):
    """Advice that replaces what an earlier message may have said."""

    # Shut down the waiting node before starting the lost one. Its end causes no message.
    SAFE_ORDER = "safe-order"


class LinkKind(StrEnum):
    """The alert about a Corosync link. Its messages are separate from those about the cluster."""

    DOWN = "link-down"


class GuestKind(StrEnum):
    """The alert about an HA guest that cannot fail over. It is no outage, so it is sent apart."""

    OBSTACLE = "guest-obstacle"


Kind = ProblemKind | NotificationKind | Hazard | AdviceKind | LinkKind | GuestKind

# The subject of all alerts whose kind is a `NotificationKind`.
ARBITRATOR_SUBJECT = ""

# The warnings with which the sentence about a Proxmox VE cluster can begin. They concern a node
# whose copy of /etc/pve is stale, so that it could start a guest that already runs elsewhere:
#
#     SAFE_ORDER        The stale node is waiting, and must be off while the other node starts.
#     STALE_NODE        The stale node must stay away until `thirdvote-take-over` has *marked* the
#                       other copy as the newest.
#     GUEST_RUNS_TWICE  It has rejoined without that mark. The arbitrator shows this warning only
#                       for a limited time, so the end of the alert does not mean that all is well.
WARNINGS = frozenset[Kind]({*Hazard, *AdviceKind})

# How many days before a certificate expires to send a notification.
REMINDER_DAYS = (EXPIRY_WARNING_DAYS, 14, 3)

# A rejected node retries every few seconds. Fewer attempts come from an administrator at work, or
# from a node that has restarted.
MIN_REJECTIONS = 3

# The value of `Alert.about` for a problem that a clean shutdown explains.
STOPPED = "stopped"

CLUSTERS_KEEP_QUORUM_TEXT = "clusters whose nodes are all online keep their quorum"
NODE_REJECTED_TEXT = "the arbitrator is rejecting a node"

# The names under which these problems are stored. Other problems are stored by their ID.
STORED_KIND_NAMES = {
    FindingKind.ETCD_FAILING: "etcd",
    FindingKind.ETCD_MEMBER_SILENT: "etcd-member",
    FindingKind.ARBITRATOR_GONE: "gone",
    FindingKind.SETTING_WRONG: "setting",
    FindingKind.HISTORY_FAILING: "history",
    FindingKind.CERTIFICATES_UNUSABLE: "new-certificates",
    FindingKind.CONNECTIONS_NEARLY_USED: "connections",
}


@dataclass(frozen=True, slots=True, order=True)
class Alert:
    """The identity of a problem. It is also the primary key in the outbox."""

    kind: Kind
    cluster: str = ""
    # Depending on the kind: the ID of a node or a guest, a link, one of `REMINDER_DAYS`, or a
    # leader's term.
    number: int = 0
    # Depending on the kind: which of the arbitrator's certificates, which problem of the group, the
    # host that finds no leader, a guest's kind, or `STOPPED`.
    about: str = ""

    @property
    def subject(self) -> str:
        """The cluster whose state this alert describes, or `ARBITRATOR_SUBJECT`."""
        return ARBITRATOR_SUBJECT if isinstance(self.kind, NotificationKind) else self.cluster

    @property
    def topic(self) -> str:
        """What a message about this alert covers. The next one on that topic replaces it."""
        if self.kind is GuestKind.OBSTACLE:
            return build_guest_topic(self.cluster)
        if not isinstance(self.kind, NotificationKind | LinkKind):
            return f"state {self.cluster}"
        # All reminders of one certificate have the same text.
        number = 0 if self.kind is NotificationKind.CERTIFICATE else self.number
        return f"{self.kind} {number} {self.cluster} {self.about}"


def build_guest_topic(cluster: str) -> str:
    return f"guests {cluster}"


# The `ArbitratorProblem.key` and the alert for a target that keeps failing.
DELIVERY_KEY = "delivery"
DELIVERY_ALERT = Alert(NotificationKind.GROUP, about=DELIVERY_KEY)

NO_RESPONSE_ALERT = Alert(NotificationKind.ARBITRATOR)
UNUSABLE_CERTIFICATES_ALERT = Alert(
    NotificationKind.GROUP, about=STORED_KIND_NAMES[FindingKind.CERTIFICATES_UNUSABLE]
)

# When an alert began, and when it ended. The end is None if it is still active.
Period = tuple[float, float | None]


def find_cluster_alerts(view: ClusterView) -> frozenset[Alert]:
    """Return the current alerts of a cluster."""
    alerts = set()
    if view.condition.hazard is Hazard.GUEST_RUNS_TWICE:
        alerts.add(Alert(Hazard.GUEST_RUNS_TWICE, view.name))
    if view.cluster is not None and must_shut_down_first(view.cluster):
        alerts.add(Alert(AdviceKind.SAFE_ORDER, view.name))
    else:
        # `hazard` names only the worst danger, which must not hide this one.
        stale_nodes = view.condition.stale_nodes
        alerts.update(Alert(Hazard.STALE_NODE, view.name, node) for node in stale_nodes)

    for problem in view.condition.problems:
        # Some nodes and clusters are shut down every evening, which must not cause a notification.
        if not problem.planned:
            about = STOPPED if _is_caused_by_shutdown(problem, view) else ""
            alerts.add(Alert(problem.kind, view.name, problem.node or 0, about))
    if view.cluster is not None:
        alerts.update(
            Alert(LinkKind.DOWN, view.name, link) for link in find_dead_links(view.cluster)
        )
    # Without a current result, the delay begins again, so that it always spans two checks.
    if guests.is_result_current(view):
        alerts.update(
            Alert(GuestKind.OBSTACLE, view.name, guest.vmid, guest.kind)
            for guest in guests.list_obstructed(view.cluster)
        )
    return frozenset(alerts)


def awaits_proof_of_repair(alert: Alert, view: ClusterView) -> bool:
    """Return whether only a node's report can end this alert, and none has done so yet."""
    if alert.kind is LinkKind.DOWN:
        return view.cluster is None or awaits_repair(view.cluster, alert.number)
    return alert.kind is GuestKind.OBSTACLE and not guests.is_cleared(view.cluster, alert.number)


def _is_caused_by_shutdown(problem: ClusterProblem, view: ClusterView) -> bool:
    if view.cluster is None:
        return problem.kind is ProblemKind.CLUSTER and view.condition.health is not Health.BAD
    return problem.node in find_shut_down_nodes(view.cluster)


def find_unfinished_losses(view: ClusterView) -> set[Alert]:
    """Return a LOST alert for each node that must not be called back yet. In a split, none may."""
    if view.cluster is None:
        return set()
    partitions = view.condition.partitions
    present = partitions[0].nodes if len(partitions) == 1 else ()
    absent = list_nodes_by_id(view).keys() - {*present, *find_shut_down_nodes(view.cluster)}
    return {Alert(ProblemKind.LOST, view.name, node) for node in absent}


def may_recover(view: ClusterView) -> bool:
    """Return whether quorum may come back by itself.

    It may if the vote waits until a known time, or waits for a node that was shut down cleanly and
    may be restarting. A node that was not shut down cleanly may need an administrator.
    """
    cluster = view.cluster
    if cluster is None:
        return False
    is_failover = is_failing_over(cluster, view.condition.partitions, view.condition.lost)
    if is_failover or cluster.waiting_until is not None:
        return True
    shut_down = find_shut_down_nodes(cluster)
    return any(holder.node in shut_down for holder in find_awaited_holders(cluster))


def find_alert_periods(
    cluster: str,
    incidents: Iterable[Incident],
    may_be_off: Collection[int] = (),
) -> dict[Alert, Period]:
    """Return the most recent period of each alert that appears in a cluster's incidents."""
    periods: dict[Alert, Period] = {}
    for incident in incidents:
        for entry in incident.timeline:
            period = (entry.at, incident.ended)
            if entry.kind in LOSSES:
                # The previous leader sent nothing about a node that was off as planned.
                planned = may_be_off if entry.is_planned else ()
                about = STOPPED if entry.is_planned else ""
                for node in set(entry.nodes).difference(planned):
                    periods[Alert(ProblemKind.LOST, cluster, node, about)] = period
                if entry.exceeded_limit_s is not None:
                    overdue = (entry.at + entry.overdue_after_s, incident.ended)
                    for node in entry.nodes:
                        periods[Alert(ProblemKind.LOST, cluster, node, STOPPED)] = overdue
            elif entry.kind is IncidentKind.LINK_DOWN and entry.link is not None:
                periods[Alert(LinkKind.DOWN, cluster, entry.link)] = period
            elif entry.kind is IncidentKind.SPLIT:
                periods[Alert(ProblemKind.SPLIT, cluster)] = period
            elif entry.kind in (IncidentKind.NO_QUORUM, IncidentKind.WAITING):
                periods[Alert(ProblemKind.QUORUM, cluster)] = period
    return periods


def can_see_all_alerts(view: ClusterView) -> bool:
    """Return whether `find_cluster_alerts` can see all of a cluster's problems.

    It cannot until a connected node has reported a membership, nor while one is about to join.
    """
    is_split = any(problem.kind is ProblemKind.SPLIT for problem in view.condition.problems)
    return view.cluster is not None and (is_split or len(view.condition.partitions) == 1)


def find_arbitrator_alerts(
    status: Status | None, problems: Iterable[ArbitratorProblem], today: date
) -> dict[Alert, ProblemText]:
    """Return the arbitrator's alerts, each with the text that the dashboard and terminal show.

    `status` is None if the arbitrator does not respond.
    """
    if status is None:
        text = ProblemText(
            "the arbitrator is not responding",
            hint="check the arbitrator's log",
            reason=CLUSTERS_KEEP_QUORUM_TEXT,
        )
        return {NO_RESPONSE_ALERT: text}

    alerts = {}
    rejections = [
        rejection for rejection in drop_dismissed(status.refused) if _keeps_trying(rejection)
    ]
    for cluster in {rejection.cluster or "" for rejection in rejections}:
        alerts[Alert(NotificationKind.REFUSED, cluster)] = _describe_rejections(cluster, rejections)

    group = status.group
    if group is not None and group.before is not None and group.term is not None:
        sentence = f"the arbitrator {group.leader} took over from {group.before}"
        text = ProblemText(sentence, reason=group.reason or "")
        alerts[Alert(NotificationKind.LEADER, number=group.term)] = text

    for problem in problems:
        alert = _encode_problem(problem)
        text = ProblemText(problem.text, problem.hint, problem.reason)
        if alert.kind is NotificationKind.CERTIFICATE:
            # Each reminder is an alert of its own, so that it causes a new message.
            days_left = _days_until_expiry(problem, today)
            for days in REMINDER_DAYS:
                if days >= days_left:
                    alerts[replace(alert, number=days)] = text
        elif problem.kind.resolved_text:
            alerts[alert] = text
    return alerts


def find_dismissed_alerts(status: Status | None) -> set[Alert]:
    """Return the alerts about rejections of which at least one is dismissed."""
    rejections = () if status is None else status.refused
    clusters = {rejection.cluster or "" for rejection in rejections if rejection.dismissed}
    return {Alert(NotificationKind.REFUSED, cluster) for cluster in clusters}


def describe_lost_socket(cause: str, uid: int) -> ProblemText:
    """Return the text for `NO_RESPONSE_ALERT` if the arbitrator could not even be asked."""
    return ProblemText(
        "the arbitrator has lost access to its files",
        hint=f"check that their disk is mounted and works, and that user {uid} owns them. "
        "Do not restart it first",
        reason=f"{cause}\nit may still vote, but cannot notify you about clusters",
    )


def _keeps_trying(rejection: Refused) -> bool:
    return rejection.way != ENROLMENT and rejection.count >= MIN_REJECTIONS


def _describe_rejections(cluster: str, rejections: Iterable[Refused]) -> ProblemText:
    texts = [
        describe_rejection(rejection)
        for rejection in rejections
        if (rejection.cluster or "") == cluster
    ]
    distinct_remedies = dict.fromkeys(text.hint for text in texts)
    return ProblemText(
        f"{truncate(cluster)}: {NODE_REJECTED_TEXT}" if cluster else NODE_REJECTED_TEXT,
        hint="; ".join(distinct_remedies),
        reason="\n".join(text.sentence for text in texts),
    )


def _days_until_expiry(problem: ArbitratorProblem, today: date) -> int:
    """Return the days left, capped so that at least the first reminder applies."""
    if problem.until is None:
        return REMINDER_DAYS[0]
    return min(REMINDER_DAYS[0], (date.fromisoformat(problem.until) - today).days)


def _encode_problem(problem: ArbitratorProblem) -> Alert:
    """Return the alert that identifies a problem of the arbitrator for as long as it lasts.

    In a GROUP alert, `about` is the problem's stored name, followed by a space and the affected
    arbitrator or etcd member if there is one. `decode_problem` splits it again.
    """
    if problem.is_about_certificate:
        return Alert(NotificationKind.CERTIFICATE, cluster=problem.about, about=problem.key)
    if problem.key == DELIVERY_KEY:
        return DELIVERY_ALERT
    if problem.kind is FindingKind.LEDGER_FAILING:
        return Alert(NotificationKind.LEDGER)
    return Alert(
        NotificationKind.GROUP, about=f"{_stored_name(problem.kind)} {problem.about}".rstrip()
    )


def decode_problem(alert: Alert) -> tuple[FindingKind | None, str]:
    """Return the kind of problem in a GROUP alert, and what it is about.

    The kind is None if the stored alert names an unknown one, as it can after a rollback.
    """
    name, _, about = alert.about.partition(" ")
    kind = next((kind for kind in FindingKind if _stored_name(kind) == name), None)
    return kind, about


def _stored_name(kind: FindingKind) -> str:
    return STORED_KIND_NAMES.get(kind, kind.id)


def find_standby_alerts(group: Group, host: str) -> dict[Alert, ProblemText]:
    """Return the alerts of a standby. It reports only a missing leader, as a leader does the rest.

    `group` is the standby's own view. It may be cut off from etcd while another arbitrator leads.
    """
    if group.leader is not None:
        return {}
    # An arbitrator that is elected, but does not lead yet, does not count.
    leaderless = replace(group, elected=None)
    # There is no problem to report until etcd has been queried.
    problem = next(find_group_problems(leaderless), None)
    reasons = () if problem is None else (problem.text, problem.reason)
    hint = "" if problem is None else problem.hint
    sentence = describe_leader(to_json(leaderless), str)
    return {no_leader_alert(host): describe_no_leader(host, sentence, reasons, hint)}


def no_leader_alert(host: str) -> Alert:
    """Return the alert with which `host` reports that its group has no leader."""
    return Alert(NotificationKind.NO_LEADER, about=host)


def describe_no_leader(host: str, sentence: str, reasons: Iterable[str], hint: str) -> ProblemText:
    """Return the text for a `no_leader_alert`. Empty reasons are skipped."""
    lines = [reason for reason in reasons if reason]
    lines.append(CLUSTERS_KEEP_QUORUM_TEXT)
    return ProblemText(f"{truncate(host)}: {sentence}", hint=hint, reason="\n".join(lines))
