"""Write notifications: what happened and when, what it means, the first step, and a link.

`build_items` turns changed alerts into `MessageItem`s, which are stored in the outbox. When they
are sent, `render` combines those that a target wants. `tests/golden/incidents` has examples.
Commands stay on the dashboard, because chat services mangle them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum

from thirdvote.api.shapes import ClusterView, Group, Hazard, Health, ProblemKind, Status
from thirdvote.common.system.deployment import rewrite_commands_for_host
from thirdvote.common.system.formatting import parse_iso
from thirdvote.core.model.node_names import format_nodes_of
from thirdvote.core.model.reasons import TimeFormatter
from thirdvote.core.portable.grammar import is_or_are
from thirdvote.core.portable.wrapping import has_command
from thirdvote.dashboard.names import cluster_path, truncate
from thirdvote.dashboard.notify.alerting import alerts, recap
from thirdvote.dashboard.notify.alerting.alerts import (
    Alert,
    LinkKind,
    NotificationKind,
    decode_problem,
)
from thirdvote.dashboard.notify.alerting.rules import DELAYS_S, AlertChanges, AlertState, is_urgent
from thirdvote.explain import ProblemText
from thirdvote.explain.advice import manual
from thirdvote.explain.advice.links import REPAIR_LINK_STEP, find_dead_links
from thirdvote.explain.advice.node_advice import HA_RESTART_TEXT
from thirdvote.explain.advice.offline_texts import OUTAGE_PREFIX
from thirdvote.explain.advice.pmxcfs_divergence import (
    advise_on_newer_disks,
    find_stale_nodes,
    remind_of_replication,
)
from thirdvote.explain.advice.steps import StepAction, capitalize
from thirdvote.explain.findings import FindingKind
from thirdvote.explain.health.arbitrator_health import EXPOSURE_KEYS, format_arbitrator_name
from thirdvote.explain.health.cluster_health import list_nodes_by_id
from thirdvote.explain.health.problems import build_view
from thirdvote.explain.history.incidents import FAILURES, QUORUM_LOSSES, Incident, TimelineEntry
from thirdvote.explain.screens.banner import describe_situation, has_quorum, is_probably_down
from thirdvote.explain.screens.failover_estimates import describe_next_failure

# An item loses details beyond these limits, so its message fits 500 characters and 70 words.
MAX_ITEM_LENGTH = 390
MAX_ITEM_WORDS = 62

# A message lists at most this many items, and counts the rest.
MAX_ITEMS = 20

# More items than this share one message, in which each gets only one line.
MAX_DETAILED_ITEMS = 3

MAX_NAME_LENGTH = 60

# A longer sentence about a cluster is replaced by the dashboard's headline.
MAX_TITLE_LENGTH = 130

# Every title starts with this, so that recipients can recognise and filter the messages.
TITLE_PREFIX = "[thirdvote] "

TO_DO_PREFIX = "What to do:"
LINK_PREFIX = "Details: "
NO_LINK_TEXT = "run `thirdvote status` on the arbitrator"

# Only these words are capitalised at the start of a sentence. Any other word may be the name of a
# node, a host, a setting or a program, and has to keep its spelling.
_ORDINARY_WORD_RE = re.compile(
    r"(an?|all|both|clusters|everything|failing|file|if|its?|no|nodes?|one|only|probably|the"
    r"|there|this|waiting) "
)

CHECK_STATUS_HINT = "check the arbitrator's status or log for the steps"
CHECK_GUESTS_TEXT = "check that no guest runs on two nodes"
EXPIRED_WARNING_TEXT = "a guest may have started twice earlier, and would damage its disk"
INHERITED_WARNING_TEXT = f"if the previous leader warned about guests, {CHECK_GUESTS_TEXT}"


class NotifyType(StrEnum):
    """The tone of a message. The values are apprise's, which shows them as a colour or icon."""

    SUCCESS = "success"
    WARNING = "warning"
    FAILURE = "failure"
    INFO = "info"


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageItem:
    """The part of a message that is about one cluster, or about one problem of the arbitrator.

    Items are stored as JSON until they are sent, so the field names must not change.
    """

    # Empty if the item is not about a cluster.
    cluster: str
    # Also true if an urgent alert has ended, so that its recipients learn about that too.
    is_urgent: bool
    # Whether the item is good news.
    is_well: bool
    title: str
    lines: tuple[str, ...] = ()
    # Whether the cluster has no warning and no new urgent alert. If `is_urgent` is set too, an
    # urgent alert has ended, so the item is not sorted or coloured as an emergency.
    is_better: bool = False
    # Whether the title warns of a danger to guests. Such an item is sent as a message of its own.
    has_warning: bool = False
    # The `Alert.topic`, or "" if a target that misses the item is not told later.
    topic: str = ""

    @property
    def is_emergency(self) -> bool:
        """Whether the item reports an urgent alert, rather than the end of one."""
        return self.is_urgent and not self.is_better and not self.is_well

    @property
    def is_about_guests(self) -> bool:
        return self.topic == alerts.build_guest_topic(self.cluster)


@dataclass(frozen=True, slots=True)
class RenderedMessage:
    """A message that is ready to be sent."""

    title: str
    body: str
    tone: NotifyType
    # The page that a tap on a push notification opens.
    link: str = ""
    # Returns whether the mail recipient with this ID is to get the message.
    is_for: Callable[[str], bool] = field(default=bool, compare=False)
    # The same in each attempt, so that a receiver can merge repeats. Empty for a test.
    id: str = field(default="", compare=False)


def build_items(
    changes: AlertChanges,
    view: ClusterView | None,
    status: Status | None,
    texts: Mapping[Alert, ProblemText],
    format_time: TimeFormatter,
    incidents: Sequence[Incident] = (),
    *,
    is_inherited: bool = False,
    missed: recap.Timeline = (),
) -> tuple[MessageItem, ...]:
    """Return the message items for the changed alerts of one subject.

    Args:
        view: The cluster. It is None if the cluster was removed, which needs no notification.
        texts: The texts of the arbitrator's active alerts.
        is_inherited: Whether the group's previous leader may have sent a warning about guests.
        missed: Failures and outages that have ended, and get no message of their own.
    """
    if changes.subject != alerts.ARBITRATOR_SUBJECT:
        if view is None:
            return ()
        link_items = tuple(_build_link_items(changes, view, format_time))
        changes = replace(
            changes, active=_drop_links(changes.active), resolved=_drop_links(changes.resolved)
        )
        if not (changes.active or changes.resolved):
            return link_items
        if view.cluster is not None and find_dead_links(view.cluster):
            # Otherwise, every message about the cluster would announce the link again.
            view = build_view(replace(view.cluster, links=(), dead_links=()), view.seen_at)
        item = _build_cluster_item(changes, view, format_time, incidents, is_inherited, missed)
        return item, *link_items

    group = None if status is None else status.group
    items = []
    for alert, state in changes.active.items():
        if alert in texts:
            items.append(build_arbitrator_item(alert, state, texts[alert], format_time, group))
    for alert, state in changes.resolved.items():
        if not _was_removed_from_group(alert, group):
            item = MessageItem(
                cluster=_get_item_cluster(alert),
                is_urgent=is_urgent(alert),
                is_well=True,
                title=_describe_resolution(alert),
                lines=(_format_sentence(_describe_period(state, format_time)),),
                topic=alert.topic,
            )
            items.append(item)
    # Each reminder for a certificate is an alert of its own, but they all have the same title.
    return tuple({item.title: item for item in items}.values())


def _drop_links(states: Mapping[Alert, AlertState]) -> dict[Alert, AlertState]:
    return {alert: state for alert, state in states.items() if alert.kind is not LinkKind.DOWN}


def _build_link_items(
    changes: AlertChanges, view: ClusterView, format_time: TimeFormatter
) -> Iterator[MessageItem]:
    dead_links = {} if view.cluster is None else find_dead_links(view.cluster)
    reports = () if view.cluster is None else view.cluster.links
    is_alone = len(list_nodes_by_id(view)) == 1
    for alert, state in {**changes.active, **changes.resolved}.items():
        if alert.kind is not LinkKind.DOWN:
            continue
        link = alert.number
        advice = []
        if state.is_active:
            news = dead_links.get(link, f"link {link} is down")
            advice = [REPAIR_LINK_STEP.title, REPAIR_LINK_STEP.caution]
        elif is_alone or (reports and not any(link in report.links for report in reports)):
            news = f"link {link} was removed"
        else:
            news = f"link {link} is back"
        title = f"{truncate(view.name, MAX_NAME_LENGTH)}: {news}"
        # Nodes report a dead link only after several samples.
        period = _describe_period(state, format_time, doubt=" or earlier")
        lines = fit_lines(title, [period], advice, optional=())
        yield MessageItem(
            cluster=view.name,
            is_urgent=False,
            is_well=not advice,
            title=title,
            lines=lines,
            topic=alert.topic,
        )


def _build_cluster_item(
    changes: AlertChanges,
    view: ClusterView,
    format_time: TimeFormatter,
    incidents: Sequence[Incident],
    is_inherited: bool,
    missed: recap.Timeline,
) -> MessageItem:
    cluster = view.cluster
    condition = view.condition
    name = truncate(view.name, MAX_NAME_LENGTH)
    warning = _join_warnings(view, changes.needs_guest_check)
    is_healthy = condition.health is Health.GOOD and not (changes.active or warning)
    subject, headline, explanation = _summarize(name, view)
    title = f"{subject} {_describe_all_clear(changes, view) or headline}"
    advice = _summarize_steps(view)
    situation = describe_situation(view) if warning else ""

    states = {**changes.active, **changes.resolved}
    timeline = [entry for incident in incidents for entry in incident.timeline]
    # If the title names a current problem, the cause of one that has ended would not explain it.
    explained = changes.active if changes.active and not warning else states
    since = min(state.since for state in explained.values())
    entries = recap.select_entries(timeline, since)
    events = {entry: recap.describe_entry(view, entry, format_time) for entry in entries}
    news = [events[entry] for entry in sorted(entries, key=timeline.index)]
    # History does not track the vote, and may be unreadable.
    if not entries or (changes.active and incidents[-1].ended is not None):
        # Next to a warning, "the problem lasted" would suggest that the danger is over.
        dated = changes.active if warning else states
        problems = [state for alert, state in dated.items() if alert.kind not in alerts.WARNINGS]
        news += [_describe_period(state, format_time) for state in problems[:1]]
    elif any(state.is_flapping for state in changes.active.values()):
        news.append("the problem keeps coming back")
    if missed:
        past = recap.format_past_title(name, view, _find_worst(missed))
        news.append(past.removeprefix(f"{name}: "))

    wait = ""
    if is_healthy:
        title = _describe_good_news(name, changes, view)
        # The news already says which node is off as planned.
        explanation = "" if entries and condition.problems else headline
        # A loss also ends, without a return, when its node is allowed to be off or is removed.
        returned = {0, *list_nodes_by_id(view)}.difference(condition.lost)
        ended = {alert.kind for alert in changes.resolved if alert.number in returned}
        if cluster is not None and remind_of_replication(cluster):
            # Nobody reads on after a title that is only good news. This step names the wait itself.
            title += ", but check its replication"
        elif ended & {ProblemKind.LOST, ProblemKind.SPLIT} or recap.has_reunion(timeline):
            wait = changes.migration_wait
        # If this leader has seen a stale node rejoin, it knows whether that was safe.
        may_have_missed_rejoin = cluster and cluster.has_stale_rule and not cluster.rejoined
        if is_inherited and may_have_missed_rejoin:
            advice.append(INHERITED_WARNING_TEXT)
    elif warning:
        title = f"{name}: {warning}"
        explanation = EXPIRED_WARNING_TEXT if changes.needs_guest_check else ""
    elif not explanation:
        is_failover = bool(entries) and entries[0].kind in FAILURES and not changes.resolved
        has_ha = cluster is not None and cluster.may_use_ha
        is_ha_recovering = has_ha and is_failover and condition.lost and has_quorum(view)
        explanation = HA_RESTART_TEXT if is_ha_recovering else describe_next_failure(view)

    # The wait outlasts the details, but never displaces the cause or other advice.
    optional = [wait, situation, explanation, *(events[entry] for entry in entries[1:])]
    # An urgent alert that was notified earlier still sets the priority while it lasts.
    is_emergency = any(map(is_urgent, [*changes.active, *alerts.find_cluster_alerts(view)]))
    return MessageItem(
        cluster=view.name,
        is_urgent=is_emergency or any(map(is_urgent, states)),
        is_well=is_healthy,
        title=title,
        lines=fit_lines(title, [*news, situation, explanation], [*advice, wait], optional),
        is_better=not is_emergency,
        has_warning=bool(warning),
        topic=next(iter(states)).topic,
    )


def _summarize_steps(view: ClusterView) -> list[str]:
    """Return the first step, and what the recipient must know of the others before acting on it."""
    if not view.condition.steps:
        return []
    first, *later = view.condition.steps
    present = {node for partition in view.condition.partitions[:1] for node in partition.nodes}
    absent = format_nodes_of(view, list_nodes_by_id(view).keys() - present)
    verb = "start" if view.condition.lost else "reconnect"
    advice = [f"{first.title}. {capitalize(first.caution)}"]
    if first.command and first.manual == manual.WAITING_NODE:
        advice = [f"before you start {absent}, open the dashboard, or a guest could start twice"]
    if first.action == StepAction.MAY_BE_OFF and view.cluster and view.cluster.is_proxmox:
        # A reboot that has failed looks like a shutdown, and its guests do not fail over.
        advice.append("if it was rebooted instead, check its HA guests, which can stay down")
    for step in later:
        if step.manual == manual.START_ORDER:
            advice.append(step.title)
        # Without a caution, the step only links to what the first one has warned about.
        is_return = step.manual in (manual.BEFORE_REJOIN, manual.RETURN_TO_TWO)
        if is_return and step.caution and has_quorum(view):
            advice.append(f"with ZFS replication, open the dashboard before you {verb} {absent}")
        if step.last_resort and step.action == StepAction.TAKE_OVER:
            advice.append(f"{step.last_resort.case}, {step.host} can take over")
    return [capitalize(clause) for clause in advice]


def _describe_good_news(name: str, changes: AlertChanges, view: ClusterView) -> str:
    planned = {(problem.kind, problem.node or 0) for problem in view.condition.problems}
    if not planned.issuperset((alert.kind, alert.number) for alert in changes.resolved):
        state = f": {describe_situation(view)}" if changes.has_dead_link else " is healthy again"
        return f"{name}{state}"
    # Nothing has recovered. Somebody has allowed the node to be off.
    nodes = view.may_be_off
    return f"{name}: {format_nodes_of(view, nodes)} {is_or_are(nodes)} now allowed to be off"


def build_past_item(
    view: ClusterView,
    incident: Incident,
    entries: recap.Timeline,
    format_time: TimeFormatter,
    needs_guest_check: bool = False,
    migration_wait: str = "",
) -> MessageItem:
    """Return the item for failures and outages that ended before they could be reported."""
    worst = _find_worst(entries)
    name = truncate(view.name, MAX_NAME_LENGTH)
    title = recap.format_past_title(name, view, worst)
    cause, *effects = recap.explain_past_entry(view, incident.timeline, worst, format_time)
    news = [cause, *effects]
    if entries[-1].at > worst.at:
        news += recap.explain_past_entry(view, incident.timeline, entries[-1], format_time)[:1]
    # Any problem that the cluster has now gets a message of its own.
    news.append("the cluster has quorum now" if has_quorum(view) else "")
    if warning := _join_warnings(view, needs_guest_check):
        title = f"{name}: {warning}; {title.removeprefix(f'{name}: ')}"
    has_returned = worst.kind in FAILURES and not worst.ends_in_removal
    is_return = has_returned or recap.has_reunion(incident.timeline, worst.at)
    wait = migration_wait if is_return and not warning else ""
    return MessageItem(
        cluster=view.name,
        is_urgent=False,
        is_well=False,
        title=title,
        lines=fit_lines(title, news, advice=[wait], optional=[*effects, wait]),
        has_warning=bool(warning),
    )


def _find_worst(entries: recap.Timeline) -> TimelineEntry:
    return max(entries, key=lambda entry: (entry.kind in QUORUM_LOSSES, entry.seconds))


def _join_warnings(view: ClusterView, needs_guest_check: bool) -> str:
    reminder = CHECK_GUESTS_TEXT if needs_guest_check else ""
    return "; ".join(filter(None, [view.condition.warning, reminder]))


def _summarize(name: str, view: ClusterView) -> tuple[str, str, str]:
    """Return the title's start, the cluster's state, and any further sentences for the body."""
    condition = view.condition
    # The reason for a missing vote is long, and its times are in the arbitrator's zone.
    lacks_vote = any(problem.kind is ProblemKind.VOTE for problem in condition.problems)
    is_stuck = view.cluster and view.cluster.waiting and view.cluster.waiting_until is None
    is_down = is_probably_down(view)
    headline = OUTAGE_PREFIX + condition.headline if is_down else condition.headline
    if is_stuck or (view.cluster and lacks_vote) or len(headline) > MAX_TITLE_LENGTH:
        return f"{name}:", describe_situation(view), ""
    return f"{name} is" if is_down else f"{name}:", headline, condition.explanation


def fit_lines(
    title: str, news: Sequence[str], advice: Sequence[str], optional: Sequence[str]
) -> tuple[str, ...]:
    """Return a line of news and one of advice. If need be, drop `optional` clauses, last first."""
    for kept_count in reversed(range(len(optional) + 1)):
        dropped = {"", *optional[kept_count:]}
        told = " ".join(_format_sentence(text) for text in news if text not in dropped)
        to_do = " ".join(_format_sentence(text) for text in advice if text not in dropped)
        lines = (told, to_do and f"{TO_DO_PREFIX} {capitalize(to_do)}")
        words = " ".join([title, *lines]).split()
        if len(title) + sum(map(len, lines)) <= MAX_ITEM_LENGTH and len(words) <= MAX_ITEM_WORDS:
            break
    return tuple(filter(None, lines))


def _describe_all_clear(changes: AlertChanges, view: ClusterView) -> str:
    """Return a clause such as "you can start pve2 now", or "" if there is no such news.

    A stale node may return once the newer copy of /etc/pve is marked, and the cluster is quorate.
    """
    was_warned = any(alert.kind is Hazard.STALE_NODE for alert in changes.resolved)
    if view.cluster is None or not was_warned or not has_quorum(view):
        return ""
    # Someone who reads only the title must not start the node yet.
    protect_disks = "the takeover is complete, but replicated disks need protection"
    if view.cluster.marked_early:
        if view.cluster.has_replication is False:
            return "the takeover is complete, and the vote follows"
        return protect_disks
    # The warning may have been about the node that has taken over since.
    nodes = find_stale_nodes(view.cluster)
    if not nodes or not view.cluster.marked:
        return ""
    if advise_on_newer_disks(view.cluster):
        return protect_disks
    verb = "start" if set(nodes) <= set(view.condition.lost) else "reconnect"
    return f"you can {verb} {format_nodes_of(view, nodes)} now"


def build_arbitrator_item(
    alert: Alert,
    state: AlertState,
    problem: ProblemText,
    format_time: TimeFormatter,
    group: Group | None = None,
) -> MessageItem:
    """Return the item for an active alert of the arbitrator. `group` is given if it leads one."""
    is_good_news = False
    # An alert without a delay has the time of its message.
    period = "" if DELAYS_S.get(alert.kind) == 0.0 else _describe_period(state, format_time)
    if alert.kind is NotificationKind.LEADER and group is not None and group.since:
        is_good_news = group.in_order
        period = f"this happened at {format_time(parse_iso(group.since))}"

    reasons = [truncate(line, MAX_ITEM_LENGTH // 2) for line in problem.reason.splitlines()]
    advice = _choose_advice(problem.hint, alert)
    optional = [*reasons[:1], advice, *reasons[1:]]
    return MessageItem(
        cluster=_get_item_cluster(alert),
        is_urgent=is_urgent(alert),
        is_well=is_good_news,
        title=problem.sentence,
        lines=fit_lines(problem.sentence, [*reasons, period], [advice], optional),
        topic=alert.topic,
    )


def _get_item_cluster(alert: Alert) -> str:
    """Return the cluster by which an alert of the arbitrator is filtered and linked, or ""."""
    # A rejected node can claim to belong to any cluster, even one that does not exist.
    return alert.cluster if alert.kind is NotificationKind.CERTIFICATE else ""


def _choose_advice(hint: str, alert: Alert) -> str:
    """Replace a hint that has a command. A part of it could lack a condition or a caution."""
    if alert == alerts.DELIVERY_ALERT:
        return "open Settings in the dashboard to see why"
    if not has_command(hint):
        return hint
    if alert.kind is NotificationKind.LEDGER:
        return f"{CHECK_STATUS_HINT}. Do not restart it first"
    return "enrol the cluster again" if _get_item_cluster(alert) else CHECK_STATUS_HINT


def _capitalize(text: str) -> str:
    """Capitalise a text in which the names are not known, unless it may start with one."""
    return capitalize(text) if _ORDINARY_WORD_RE.match(text) else text


def _format_sentence(clause: str) -> str:
    """Capitalise and punctuate a clause."""
    return _capitalize(f"{clause.rstrip('. ')}.")


def _was_removed_from_group(alert: Alert, group: Group | None) -> bool:
    """Return whether the alert about a missing arbitrator ended without it coming back."""
    kind, name = decode_problem(alert)
    if kind is not FindingKind.ARBITRATOR_GONE or group is None:
        return False
    return name not in [format_arbitrator_name(member, group) for member in group.members]


def _describe_resolution(alert: Alert) -> str:
    """Return the title for an ended alert. LEADER has none, because its end is never notified."""
    prefix = f"{truncate(alert.cluster, MAX_NAME_LENGTH)}: " if alert.cluster else ""
    if alert.kind is NotificationKind.CERTIFICATE and prefix:
        return f"{prefix}the certificate was renewed"
    if alert.kind is NotificationKind.CERTIFICATE and alert.about in EXPOSURE_KEYS:
        return FindingKind.FILES_EXPOSED.resolved_text
    if alert == alerts.DELIVERY_ALERT:
        # The target may have been removed rather than repaired.
        return "no notification target is failing any more"
    kind, about = decode_problem(alert)
    group_title = kind.resolved_text.format(about=about) if kind else f"solved: {alert.about}"
    titles: Mapping[StrEnum, str] = {
        NotificationKind.ARBITRATOR: "the arbitrator is back",
        NotificationKind.REFUSED: f"{prefix}the arbitrator no longer rejects any node",
        NotificationKind.NO_LEADER: f"{truncate(alert.about)}: there is a leader again",
        NotificationKind.LEDGER: FindingKind.LEDGER_FAILING.resolved_text,
        NotificationKind.CERTIFICATE: FindingKind.CERTIFICATE_ENDS.resolved_text,
        NotificationKind.GROUP: group_title,
    }
    return titles[alert.kind]


def _describe_period(state: AlertState, format_time: TimeFormatter, doubt: str = "") -> str:
    """Say when a problem began and ended, and whether it came and went."""
    since = format_time(state.since) + doubt
    if state.ended_at is None:
        recurrence = ", and keeps coming back" if state.is_flapping else ""
        return f"the problem began at {since}{recurrence}"
    interruptions = ", with interruptions" if state.was_interrupted else ""
    return f"the problem lasted from {since} to {format_time(state.ended_at)}{interruptions}"


def split_into_messages(items: Sequence[MessageItem]) -> list[list[MessageItem]]:
    """Give each item its own message, unless there are many. Warnings always get one, first."""
    messages = [[item] for item in items if item.has_warning]
    others = [item for item in items if not item.has_warning]
    # Routine news must not displace the advice about an emergency, nor an obstacle an outage.
    emergencies = [item for item in others if item.is_emergency]
    obstacles = [item for item in others if item.is_about_guests]
    routine = [item for item in others if not (item.is_emergency or item.is_about_guests)]
    for group in (emergencies, routine, obstacles):
        messages += [group] if len(group) > MAX_DETAILED_ITEMS else [[item] for item in group]
    return messages


def render(items: Sequence[MessageItem], dashboard_url: str) -> RenderedMessage:
    """Combine items into one message, the worst first, and say where the details are."""
    ordered = sorted(items, key=lambda item: (item.is_well, not item.is_emergency))
    worst = ordered[0]
    if len(ordered) == 1:
        lines = list(worst.lines or [format_heading(worst)])
    elif len(ordered) <= MAX_DETAILED_ITEMS:
        lines = [line for item in ordered for line in (format_heading(item), *item.lines, "")]
    else:
        lines = [format_heading(item) for item in ordered[:MAX_ITEMS]]
        if len(ordered) > MAX_ITEMS:
            lines.append(f"and {len(ordered) - MAX_ITEMS} more")

    has_own_page = worst.cluster and all(item.cluster == worst.cluster for item in items)
    link = dashboard_url + (cluster_path(worst.cluster) if dashboard_url and has_own_page else "")
    body = "\n".join([*lines, LINK_PREFIX + (link or rewrite_commands_for_host(NO_LINK_TEXT))])
    # Versions of apprise differ in how often they decode and encode a link.
    push_link = dashboard_url if "%" in link else link
    others = f"; and {len(items) - 1} more" if len(items) > 1 else ""
    title = TITLE_PREFIX + format_heading(worst) + others
    tone = NotifyType.FAILURE if worst.is_emergency else NotifyType.WARNING
    return RenderedMessage(title, body, NotifyType.SUCCESS if worst.is_well else tone, push_link)


def format_heading(item: MessageItem) -> str:
    """Return an item's title for the start of a line. A cluster's name keeps its spelling."""
    name = truncate(item.cluster, MAX_NAME_LENGTH)
    return item.title if item.cluster and item.title.startswith(name) else _capitalize(item.title)


def build_test_message(dashboard_url: str) -> RenderedMessage:
    """Return the message that tests a target. It ends with a link, if there is a URL."""
    body = (
        "This is a test from your thirdvote arbitrator. Notifications work, and you do not need "
        "to do anything.\n\nYou will get a message here when a cluster or the arbitrator has a "
        "problem, and another one when the problem is solved."
    )
    if dashboard_url:
        body += f"\n\nDashboard: {dashboard_url}"
    return RenderedMessage(f"{TITLE_PREFIX}Test notification", body, NotifyType.INFO, dashboard_url)


def mark_delayed(message: RenderedMessage, written_at: str) -> RenderedMessage:
    """Add a note to a message that could not be sent at once, and so may be out of date."""
    title = f"{TITLE_PREFIX}Delayed: {message.title.removeprefix(TITLE_PREFIX)}"
    body = f"This message is from {written_at} and may be stale.\n\n{message.body}"
    return replace(message, title=title, body=body)
