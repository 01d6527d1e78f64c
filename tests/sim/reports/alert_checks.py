"""Check that every incident causes a message in time, and that nothing else does.

The limits come from the manual, and are not imported: a changed constant must not change the test.
"""

import re
from itertools import pairwise

from tests.sim.reports import claims
from tests.sim.reports.periods import (
    LAG_S,
    LASTING_S,
    NOTIFY_S,
    RECONNECT_S,
    about,
    classify_outage,
    find_periods,
    find_row_end,
    is_blind,
    is_outage,
    measure_longest_s,
)
from tests.sim.reports.stories import NODES, Kind
from thirdvote.api.shapes import Health

MINUTE_S = 60
NOTIFY_DELAY_S = 300
SHUTDOWN_S = 600

# The other node misses one that is gone for this long.
DETECTION_S = 20

# After this many failures, one alert stays open until they have stopped.
FLAP_COUNT = 4
FLAP_WINDOW_S = 3_600

SPLIT_PATTERN = "cannot reach each other"
NO_NODE_PATTERN = "no node is connected|the cluster is not connected|probably down"

# The name of each class of violation starts with this. All other classes are false statements.
PREFIX = "alert: "


def _list_messages(recording, since, until):
    messages = (item for item in recording.messages if item.is_about_cluster)
    return [item for item in messages if since <= item.at <= until]


def _is_reported(recording, since, until, pattern):
    """Return whether a message was sent in a period, or the open alert matches a pattern."""
    earlier = [item for item in recording.list_alerts() if item.at < since]
    open_texts = [text for item in earlier[-1:] if not item.is_good_news for text in item.present]
    was_open = any(re.search(pattern, text) for text in open_texts)
    return was_open or bool(_list_messages(recording, since, until))


def _absence_pattern(node):
    states = "is offline|is not connected|is shutting down|was shut down|may be down"
    return f"pve{node} ({states})|{NO_NODE_PATTERN}"


def _has_lost_split(truth, node):
    return is_visible_split(truth) and truth.has_quorum and not truth.nodes[node].is_quorate


def is_visible_split(truth):
    return not truth.have_contact and all(node.is_connected for node in truth.nodes.values())


def has_left_cleanly(recording, node, at):
    """Return whether a node's last connection ended with a stop, which hides what followed."""
    connection = find_periods(recording, lambda truth: truth.nodes[node].is_connected, 0, at + 1)[
        -1
    ]
    after = recording.truths[connection.stop].nodes[node]
    return after.is_running and not after.has_daemon


def _has_failed(truth, node):
    return claims.is_offline(truth, node) and not claims.is_shut_down(truth, node)


def _sees_no_node(truth):
    return truth.is_arbitrator_running and is_blind(truth)


def check_failed_nodes(recording):
    """A failure in a healthy cluster is reported within a minute, and any other one soon after."""
    for node in NODES:
        is_visible = about(
            node, lambda truth, node: _has_failed(truth, node) and not is_blind(truth)
        )
        for span in find_periods(recording, is_visible):
            before = recording.truths[span.start - 1]
            was_healthy = all(claims.is_healthy(before, each) for each in before.nodes.values())
            due_at = span.start + (MINUTE_S if was_healthy else MINUTE_S + LAG_S)
            is_noticed = len(span) > DETECTION_S if was_healthy else span.stop > due_at
            is_overtaken = find_periods(recording, is_blind, span.start, due_at)
            if not is_noticed or is_overtaken or has_left_cleanly(recording, node, span.start):
                continue
            pattern = _absence_pattern(node)
            if _has_lost_split(before, node):
                # It has probably fenced itself, and has the usual time to reboot.
                due_at = span.start + NOTIFY_S
                pattern += f"|{SPLIT_PATTERN}" if span.stop < due_at else ""
            if not _is_reported(recording, span.start, due_at, pattern):
                yield "failed node is not reported", f"pve{node} from {span.start} to {span.stop}"


def check_absent_nodes(recording):
    """A node that is off without the switch, or runs without a connection, is reported."""

    def is_unconnected(truth, node):
        return node.down_by is None and truth.have_contact and not node.is_connected

    for node in NODES:
        conditions = [is_unconnected]
        if node not in recording.story.nodes_that_may_be_off:
            conditions.append(lambda _, node: not node.is_running)
        for seen in find_periods(recording, lambda truth: not is_blind(truth)):
            for condition in conditions:
                for span in find_periods(recording, about(node, condition), seen.start, seen.stop):
                    due_at = span.start + NOTIFY_S
                    if condition is is_unconnected and len(span) > NOTIFY_S:
                        due_at += SHUTDOWN_S * has_left_cleanly(recording, node, span.start)
                    is_reported = _is_reported(
                        recording, span.start, due_at, _absence_pattern(node)
                    )
                    if due_at < span.stop and not is_reported:
                        yield "absent node is not reported", f"pve{node} from {span.start}"


def check_absent_cluster(recording):
    """The absence of all nodes is reported, and is urgent if none of them has left cleanly."""
    for span in find_periods(recording, _sees_no_node):
        if len(span) <= NOTIFY_S + LAG_S:
            continue
        due_at = span.start + NOTIFY_S + LAG_S
        are_clean = [has_left_cleanly(recording, node, span.start) for node in NODES]
        is_planned = all(are_clean) and recording.story.nodes_that_may_be_off == NODES
        if not is_planned and not _is_reported(recording, span.start, due_at, NO_NODE_PATTERN):
            yield "absent cluster is not reported", f"from {span.start}"
        elif not any(are_clean) and not _is_urgently_reported(recording, span.start, due_at):
            yield "absent cluster is not urgent", f"from {span.start}"


def _is_urgently_reported(recording, since, until):
    urgent = [item for item in _list_messages(recording, 0, until) if item.is_urgent]
    return any(item.is_emergency or item.at >= since for item in urgent[-1:])


def check_outages(recording):
    """A lasting loss of quorum is reported: as urgent if it is certain, and else afterwards."""
    for outage in find_periods(recording, is_outage):
        kind = classify_outage(recording, outage)
        if kind is None:
            continue
        are_clean = [has_left_cleanly(recording, node, outage.start) for node in NODES]
        if kind != "node waits" and all(are_clean):
            # The arbitrator cannot tell this from a shutdown. `check_absent_cluster` applies.
            continue
        seen_again = find_periods(recording, lambda truth: not is_blind(truth), outage.stop)[0]
        period = (outage.start, seen_again.start + LASTING_S)
        last_seen = next(
            truth for truth in recording.truths[outage.start :: -1] if not is_blind(truth)
        )
        has_lone_node_failed = kind == "lone node gone" and not any(
            is_clean and last_seen.nodes[node].is_connected
            for node, is_clean in zip(NODES, are_clean, strict=True)
        )
        must_be_urgent = kind == "node waits" or has_lone_node_failed
        if must_be_urgent:
            period = (outage.start, outage.stop - RECONNECT_S)
        is_told = not must_be_urgent and _list_messages(recording, *period)
        if not is_told and not _is_urgently_reported(recording, *period):
            yield f"outage is not reported: {kind}", f"from {outage.start} to {outage.stop}"


def check_splits(recording):
    """A split that both nodes can tell the arbitrator about is reported, and is in the history."""
    lines = recording.looks[-1].history_command
    for span in find_periods(recording, is_visible_split):
        if len(span) > LAG_S:
            example = f"from {span.start} to {span.stop}"
            if not _is_reported(recording, span.start, span.start + LAG_S, SPLIT_PATTERN):
                yield "split is not reported", example
            if not any("lost contact" in text and at < span.stop for at, text in lines):
                yield "split is not in history", example


def check_fences(recording):
    """A split has one start and one alert, even if the side without quorum reboots."""
    lines = recording.looks[-1].history_command
    for span in find_periods(recording, lambda truth: not truth.have_contact):
        example = f"from {span.start} to {span.stop}"
        if sum("lost contact" in text and span.start <= at < span.stop for at, text in lines) > 1:
            yield "split begins twice", example
        alerts = _list_messages(recording, span.start + RECONNECT_S, span.stop)
        if len(alerts) > 1 and _is_plain_split(recording, span):
            yield "split has several alerts", example


def _is_plain_split(recording, span):
    """Return whether a time without contact is a split, in which at most the loser was reset."""
    gaps = find_periods(recording, lambda truth: not is_visible_split(truth), span.start, span.stop)

    def is_reset(gap, node):
        truths = recording.truths[gap.start : gap.stop]
        return (
            _has_lost_split(recording.truths[gap.start - 1], node)
            and truths[0].nodes[node].down_by is Kind.POWER_CUT
            and len(gap) < NOTIFY_DELAY_S
            and all(truth.has_quorum and not is_blind(truth) for truth in truths)
        )

    return all(any(is_reset(gap, node) for node in NODES) for gap in gaps)


def check_traces(recording):
    """History has a line about quorum for each urgent alert that says that a node is waiting."""
    final = recording.looks[-1]
    lines = [*final.shutdowns, *(step for row in final.rows for step in row.steps)]
    for message in (item for item in recording.messages if item.is_emergency):
        is_listed = any(
            "quorum" in text and "kept" not in text and at <= message.at for at, text in lines
        )
        if "is waiting" in message.text and not is_listed:
            yield "wait is not in history", f"{message.at}: {message.title}"


def check_repeats(recording):
    """An alert is not sent again while nothing changes."""
    for earlier, later in pairwise(recording.list_alerts()):
        truths = recording.truths[max(0, earlier.at - LAG_S) : later.at]
        if earlier.title == later.title and all(truth == truths[0] for truth in truths):
            yield "repeated", f"{later.at}: {later.title}"


def check_recoveries(recording):
    """The return of the first node does not cause an urgent alert about a short wait."""
    for message in (item for item in recording.messages if item.is_emergency):
        was_blind = find_periods(recording, is_blind, message.at - RECONNECT_S, message.at)
        if was_blind and "for a moment" in message.title:
            yield "urgent during a recovery", f"{message.at}: {message.title}"


def _is_counted_by_open_alert(recording, row):
    """Return whether a node failed again during its alert, and the next message says so."""
    later = [message for message in recording.list_alerts() if message.at > row.began_at]
    is_counted = bool(later) and "happened again" in later[0].text
    node = row.title.split()[0]
    return is_counted and _is_reported(recording, row.began_at, row.began_at, f"{node} is offline")


def check_incidents(recording):
    """Whatever the history shows as an outage or a failover has had a message."""
    final = recording.looks[-1]
    for index, row in enumerate(final.rows):
        if index >= FLAP_COUNT and _is_reported(recording, row.began_at, row.began_at, "."):
            continue
        if row.health is not Health.BAD and _is_counted_by_open_alert(recording, row):
            continue
        is_serious = row.health is Health.BAD or row.outcome.startswith("Failover")
        until = find_row_end(final, row) + LASTING_S
        if is_serious and not _list_messages(recording, row.began_at, until):
            yield "incident has no message", f"{row.began_at:.0f}: {row.title}"


def check_ends(recording):
    """Each alert is closed exactly once, even for urgent-only targets. No report is repeated."""
    messages = recording.list_alerts()
    is_open = False
    is_emergency_open = False
    for message in messages:
        if message.is_good_news and not is_open:
            yield "closed twice", f"{message.at}: {message.title}"
        # The arbitrator cannot see guests, so its last word about them is this reminder.
        is_open = not message.is_good_news and "check that no guest" not in message.title
        if message.is_urgent:
            is_emergency_open = message.is_emergency
    if is_open or is_emergency_open:
        yield "never closed", f"{messages[-1].at}: {messages[-1].title}"

    reported_at = 0
    for message in (item for item in recording.messages if item.is_about_past):
        if reported_at < message.at and not _find_faults(recording, reported_at, message.at):
            yield "reported twice", f"{message.at}: {message.title}"
        reported_at = message.at


def _find_faults(recording, since, until):
    return find_periods(
        recording, lambda truth: not truth.has_quorum or not truth.have_contact, since, until
    )


def _find_earliest_cause(recording, message):
    """Return the time before which a fault must not have ended, to explain a message."""
    earlier = [item for item in recording.messages if item.at < message.at]
    if len(earlier) >= FLAP_COUNT - 1 and message.is_about_past:
        return message.at - FLAP_WINDOW_S
    alerts = [item for item in recording.list_alerts() if item.at < message.at]
    is_follow_up = alerts and not alerts[-1].is_good_news and not message.is_about_past
    since = (alerts[-1] if is_follow_up else message).at - LASTING_S
    # What happens while no node is connected is reported afterwards.
    blind_periods = find_periods(recording, is_blind, 0, message.at)
    return min([since, *(span.start - LASTING_S for span in blind_periods if span.stop > since)])


def _has_cause(recording, message):
    """Return whether anything shortly before a message goes beyond what must stay silent."""
    at = message.at
    since = _find_earliest_cause(recording, message)

    def find_recent(condition):
        periods = find_periods(recording, condition, RECONNECT_S, at + 1)
        return [span for span in periods if span.stop > since]

    def measure_s(condition):
        return measure_longest_s(find_recent(condition))

    def is_split(truth):
        return not truth.have_contact and not any(node.down_by for node in truth.nodes.values())

    def is_missed(truth, node):
        return not node.is_connected and (truth.is_arbitrator_running or not node.has_daemon)

    may_be_off = recording.story.nodes_that_may_be_off
    for node in NODES:
        if measure_s(about(node, _has_failed)) > 2:
            return True
        # A shutdown that the arbitrator could not see looks like a failure.
        for span in find_recent(about(node, claims.is_shut_down)):
            was_connected = recording.truths[span.start - 1].nodes[node].is_connected
            if not was_connected or not recording.truths[span.start].is_arbitrator_running:
                return True
        is_unplanned = about(node, lambda truth, node: is_missed(truth, node) and not node.down_by)
        is_absent = is_unplanned if node in may_be_off else about(node, is_missed)
        if measure_s(is_absent) >= NOTIFY_DELAY_S:
            return True
    # If a node came or went unseen, quorum may have been lost.
    for span in find_recent(is_blind):
        truths = recording.truths[span.start - RECONNECT_S : span.stop + 1]
        is_all_off = any(not truth.has_quorum and not is_outage(truth) for truth in truths)
        has_changed = len({truth.have_contact for truth in truths}) > 1
        if has_changed and not is_all_off and len(span) >= MINUTE_S - RECONNECT_S:
            return True
    # A stale node that waits causes a warning after half a minute.
    is_waiting = measure_s(lambda truth: is_outage(truth) and not is_blind(truth)) >= MINUTE_S / 2
    return is_waiting or measure_s(is_split) > 2 or measure_s(is_outage) >= MINUTE_S - RECONNECT_S


def check_silence(recording):
    """Routine work and blips cause no message, and only a possible outage causes an urgent one."""
    for message in recording.messages:
        example = f"{message.at}: {message.title}"
        if not message.is_about_cluster or not _has_cause(recording, message):
            yield "needless message", example
        elif message.is_emergency:
            since = message.at - LASTING_S
            unseen_s = measure_longest_s(find_periods(recording, _sees_no_node, since, message.at))
            outages = find_periods(recording, is_outage, since, message.at + 1)
            if not outages and unseen_s < MINUTE_S:
                yield "urgent without an outage", example


def check_alerts(recording):
    checks = (
        check_failed_nodes,
        check_absent_nodes,
        check_absent_cluster,
        check_outages,
        check_splits,
        check_fences,
        check_traces,
        check_repeats,
        check_recoveries,
        check_incidents,
        check_ends,
        check_silence,
    )
    for check in checks:
        for name, example in check(recording):
            yield PREFIX + name, example
