"""Compare what was reported with the truth. Each check yields pairs of a class and an example.

The limits come from the manual, and are not imported: a changed constant must not change the test.
"""

from __future__ import annotations

import re
from itertools import groupby, pairwise

from tests.sim.reports import claims
from tests.sim.reports.player import FINAL_RESTART_S
from tests.sim.reports.stories import NODES
from thirdvote.api.shapes import Health
from thirdvote.dashboard.pages.banner import State

# A statement may be out of date by this much, and a time in the history may be off by as much.
LAG_S = 40

# The nodes connect and report within this time, once they can.
RECONNECT_S = 10

# Durations have two ends, and are rounded to minutes.
DURATION_TOLERANCE_S = 60

# A loss of quorum is *lasting* if it outlasts the urgent delay of 75 s, and the lag.
LASTING_S = 75 + LAG_S

# The same for a lost node, and for a wait for a node that may only be restarting.
NOTIFY_S = 315 + LAG_S

# Events that cause no message if they do not overlap. A night needs "May be off" for that.
ROUTINE_EVENTS = {
    "night",
    "holiday",
    "node reboot",
    "arbitrator restart",
    "arbitrator reboot",
    "dashboard restart",
}


def find_periods(recording, condition, since=0, until=None):
    """Return the ranges of seconds during which a condition on the `Truth` holds."""
    seconds = range(len(recording.truths))[max(0, int(since)) : until and int(until)]
    runs = groupby(seconds, key=lambda second: bool(condition(recording.truths[second])))
    periods = (list(run) for holds, run in runs if holds)
    return [range(period[0], period[-1] + 1) for period in periods]


def _about(node, condition):
    return lambda truth: condition(truth, truth.nodes[node])


def is_outage(truth):
    """Return whether there is no quorum, although not every node was shut down on purpose."""
    nodes = truth.nodes.values()
    return not truth.has_quorum and not all(claims.is_shut_down(truth, node) for node in nodes)


def is_blind(truth):
    return not any(node.is_connected for node in truth.nodes.values())


def check_present(recording):
    """Every statement about the present was true at some time within the lag."""
    statements = [(message.at, message.title) for message in recording.messages]
    for look in recording.looks:
        texts = [look.headline, look.second_line, look.sentence, look.status_command]
        texts += [f"pve{node}: {activity}" for node, activity in look.node_rows.items()]
        statements += [(look.at, text) for text in (*texts, *look.readiness, *look.steps)]
        if not any(claims.find_claims(claims.PRESENT, look.sentence)):
            yield "unknown wording", look.sentence
    for at, text in sorted(set(statements)):
        for pattern, condition, node in claims.find_claims(claims.PRESENT, text):
            if not find_periods(recording, _about(node, condition), at - LAG_S, at + 1):
                yield f"false now: {pattern}", f"{at}: {text}"


def _list_past_lines(recording):
    """Return all lines of any history, except those that were read within the lag."""
    readings = [(message.at, message.timeline) for message in recording.messages]
    for look in recording.looks:
        steps = [step for row in look.rows for step in row.steps]
        readings.append((look.at, [*steps, *look.shutdowns, *look.history_command]))
    return sorted({line for at, lines in readings for line in lines if line[0] < at - LAG_S})


def check_past(recording):
    """Every line of a history was true at about its time."""
    blind_periods = find_periods(recording, is_blind)
    for at, text in _list_past_lines(recording):
        # What happened while no node was connected may be dated to either end of that period.
        near = [span for span in blind_periods if span.start - LAG_S < at < span.stop + LAG_S]
        since = min([at, *(span.start for span in near)]) - LAG_S
        until = max([at, *(span.stop for span in near)]) + LAG_S
        if "or later" in text:
            until = None
        line_claims = list(claims.find_claims(claims.PAST, text))
        if not line_claims:
            yield "unknown wording", text
        for pattern, condition, node in line_claims:
            if not find_periods(recording, _about(node, condition), since, until):
                yield f"false in history: {pattern}", f"{at}: {text}"


def check_durations(recording):
    """The history says about how long quorum was missing, and how long a node was off."""
    blind_periods = find_periods(recording, is_blind)
    gaps = find_periods(recording, lambda truth: not truth.has_quorum)
    for at, text in _list_past_lines(recording):
        if "regained quorum after" in text or "kept quorum" in text:
            subject = "without quorum"
            # Quorum may have returned unseen, at any time in a period without a connected node.
            unseen = [span.start for span in blind_periods if abs(span.stop - at) < RECONNECT_S]
            since = min([at, *unseen]) - RECONNECT_S
            actual = [gap for gap in gaps if since < gap.stop < at + RECONNECT_S]
        elif match := re.match(r"pve(\d) was off for", text):
            subject = "node off"
            periods = find_periods(recording, _about(int(match[1]), claims.is_shut_down))
            actual = [span for span in periods if span.start - LAG_S < at < span.stop]
        else:
            continue
        actual_s = max(map(len, actual), default=0)
        if not _is_about_right(claims.parse_duration(text), actual_s, text):
            yield f"wrong duration: {subject}", f"{at}: {text} (really {actual_s} s)"


def _is_about_right(stated_s, actual_s, text):
    is_too_short = stated_s < actual_s - DURATION_TOLERANCE_S and "at least" not in text
    is_too_long = stated_s > actual_s + DURATION_TOLERANCE_S and "up to" not in text
    return not is_too_short and not is_too_long


def check_lanes(recording):
    """In the end, no lane shows a wrong state for longer than a failover may take."""
    for node in NODES:
        for state, since, until in recording.looks[-1].lanes[node]:
            is_right = _about(node, claims.LANES[state])
            right_s = sum(map(len, find_periods(recording, is_right, since, until)))
            if until - since - right_s > DURATION_TOLERANCE_S:
                yield f"false lane: {state}", f"pve{node} from {since:.0f} to {until:.0f}"


def _classify_outage(recording, outage):
    """Return how the arbitrator could know of an outage, or None if it could not."""

    def measure_s(condition):
        periods = find_periods(recording, condition, outage.start, outage.stop)
        return max(map(len, periods), default=0)

    may_be_restarting = any(measure_s(_about(node, claims.is_shut_down)) for node in NODES)
    if measure_s(lambda truth: not is_blind(truth)) > (
        NOTIFY_S if may_be_restarting else LASTING_S
    ):
        return "node waits"
    last_seen = next(truth for truth in recording.truths[outage.start :: -1] if not is_blind(truth))
    before = recording.truths[outage.start - LAG_S]
    # A node that is alone needs the vote, so it has no quorum while it is not connected.
    was_alone = not last_seen.have_contact and not before.have_contact
    if measure_s(lambda truth: truth.is_arbitrator_running and is_blind(truth)) > LASTING_S:
        return "lone node gone" if was_alone else "both nodes gone"
    if was_alone and measure_s(lambda truth: not truth.is_arbitrator_running) > LASTING_S:
        return "lone node without arbitrator"
    return None


def check_outages(recording):
    """Every lasting loss of quorum is alerted as urgent, if only afterwards, and is in the history.

    An outage that the arbitrator cannot know of is excused, but must not be denied.
    """
    final = recording.looks[-1]
    urgent = [item for item in recording.messages if item.is_about_cluster and item.is_urgent]
    for outage in find_periods(recording, is_outage):
        kind = _classify_outage(recording, outage) if len(outage) > LASTING_S else None
        if kind is None:
            continue
        example = f"no quorum from {outage.start} to {outage.stop}"
        was_open = [item.is_emergency for item in urgent if item.at < outage.start][-1:] == [True]
        seen_again = find_periods(recording, lambda truth: not is_blind(truth), outage.stop)[0]
        is_alerted = any(outage.start <= item.at < seen_again.start + LASTING_S for item in urgent)
        if not was_open and not is_alerted:
            yield f"no urgent alert: {kind}", example
        is_in_history = any(
            row.health is Health.BAD
            and row.began_at < outage.stop
            and row.began_at + claims.parse_duration(row.length) > outage.start
            for row in final.rows
        )
        if not is_in_history:
            yield f"outage not in history: {kind}", example

    stated_s = claims.parse_duration(final.longest_without_quorum)
    if final.rows:
        # A clean shutdown of all nodes may or may not count.
        shortest_s = max(map(len, find_periods(recording, is_outage)), default=0)
        gaps = find_periods(recording, lambda truth: not truth.has_quorum)
        longest_s = max(map(len, gaps), default=0)
        if "up to" in final.longest_without_quorum:
            longest_s = max(longest_s, stated_s)
        if not shortest_s - DURATION_TOLERANCE_S < stated_s < longest_s + DURATION_TOLERANCE_S:
            yield "wrong duration: longest", f"{stated_s:.0f} s, really {shortest_s} s"


def check_messages(recording):
    """A failed node is alerted. Each alert is closed exactly once, even for urgent-only targets."""
    messages = recording.list_alerts()
    is_open = False
    is_emergency_open = False
    for message in messages:
        if message.is_good_news and not is_open:
            yield "alert closed twice", f"{message.at}: {message.title}"
        is_open = not message.is_good_news
        if message.is_urgent:
            is_emergency_open = message.is_emergency
    if is_open or is_emergency_open:
        yield "alert never closed", f"{messages[-1].at}: {messages[-1].title}"

    for message in messages:
        outages = find_periods(recording, is_outage, message.at - LASTING_S, message.at + 1)
        if message.is_emergency and not outages:
            yield "urgent alert without an outage", f"{message.at}: {message.title}"

    def is_visibly_lost(truth, node):
        has_failed = claims.is_offline(truth, node) and not claims.is_shut_down(truth, node)
        return has_failed and not is_blind(truth)

    for node in NODES:
        for period in find_periods(recording, _about(node, is_visibly_lost)):
            latest = [message for message in messages if message.at <= period.stop][-1:]
            if len(period) > NOTIFY_S and all(message.is_good_news for message in latest):
                yield "failed node not alerted", f"pve{node} from {period.start} to {period.stop}"


def check_routine(recording):
    """Planned nights and restarts cause no message and no incident."""
    story = recording.story
    if story.has_overlap or not ROUTINE_EVENTS.issuperset(story.events):
        return
    # With the switch on one node, the shutdown of both is alerted on purpose.
    if ("holiday" if story.may_be_off else "night") not in story.events:
        for message in recording.messages:
            yield "routine: message", f"{message.at}: {message.title}"
    for row in recording.looks[-1].rows:
        yield "routine: incident", f"{row.began_at:.0f}: {row.title}"


def check_agreement(recording):
    """All surfaces agree at any moment at which the truth has been stable for 20 s."""
    for look in recording.looks:
        recent = recording.truths[look.at - 20 : look.at]
        if any(truth != recent[0] for truth in recent):
            continue
        example = f"{look.at}: {look.headline}"
        is_well = look.state in (State.GOOD, State.OFF)
        lacks_quorum = "no quorum" in look.sentence
        ongoing = [row for row in look.rows if row.is_ongoing]
        if bool(look.status_command) != (look.mqtt["problem"] == "ON"):
            yield "disagreement: status and MQTT", example
        if lacks_quorum != (look.mqtt["quorum"] == "OFF"):
            yield "disagreement: banner and MQTT", example
        if is_well and ongoing:
            yield "disagreement: well, but ongoing incident", example
        if look.state is State.BAD and not any(row.health is Health.BAD for row in ongoing):
            yield "disagreement: critical, but no red incident", example


def check_restart(recording):
    """A finished incident never changes, and the final restart changes no lane."""
    for earlier, later in pairwise(recording.looks):
        for row in earlier.rows:
            is_finished = not row.is_ongoing and row.steps[-1][0] < earlier.at - LAG_S
            if is_finished and row not in later.rows:
                yield "past changed: incident", f"{later.at}: {row.title}"

    after = recording.looks[-1]
    before = next(look for look in recording.looks if look.at == after.at - FINAL_RESTART_S)
    for node in NODES:
        for state, since, until in before.lanes[node]:
            is_kept = any(
                span.state is state and span.since < since + 1 and span.until > until - 1
                for span in after.lanes[node]
            )
            if not is_kept and until - since > 1:
                yield "past changed: lanes", f"pve{node} from {since:.0f} to {until:.0f}"


CHECKS = (
    check_present,
    check_past,
    check_durations,
    check_lanes,
    check_outages,
    check_messages,
    check_routine,
    check_agreement,
    check_restart,
)


def find_violations(recording):
    """Return the first example of each class of violation in a recording."""
    violations = {}
    for check in CHECKS:
        for name, example in check(recording):
            violations.setdefault(name, example)
    return violations
