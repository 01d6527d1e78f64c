"""Compare what was reported with the truth. Each check yields pairs of a class and an example.

The limits come from the manual, and are not imported: a changed constant must not change the test.
"""

from __future__ import annotations

import re
from itertools import pairwise

from tests.sim.reports import alert_checks, claims
from tests.sim.reports.hedges import HEDGE_CHECKS
from tests.sim.reports.message_checks import MESSAGE_CHECKS
from tests.sim.reports.periods import (
    DURATION_TOLERANCE_S,
    LAG_S,
    LASTING_S,
    RECONNECT_S,
    about,
    classify_outage,
    find_false_claims,
    find_periods,
    find_row_end,
    is_blind,
    is_outage,
    measure_longest_s,
    select_near,
)
from tests.sim.reports.player import FINAL_RESTART_S
from tests.sim.reports.stories import NODES
from thirdvote.api.shapes import Health
from thirdvote.explain.screens.banner import State

# The truth and the history both round a brief loss of quorum to whole seconds.
DROPOUT_TOLERANCE_S = 2

# Events that are no incident if they do not overlap.
ROUTINE_EVENTS = {
    "night",
    "holiday",
    "node reboot",
    "arbitrator restart",
    "arbitrator reboot",
    "dashboard restart",
    "quick reboot",
    "slow reboot",
    "tune",
}


def check_wording(recording):
    """Every part of every text is known to `claims`, so that no statement goes unchecked."""
    present = {text for _, text in recording.list_statements()}
    past = {text for _, lines in recording.list_readings() for _, text in lines}
    rows = [row for look in recording.looks for row in look.rows]
    past.update(row.title for row in rows)
    for patterns, texts in (
        ((*claims.PRESENT, *claims.PRESENT_REMARKS), present),
        ((*claims.PAST, *claims.PAST_REMARKS), past),
        ((*claims.OUTCOMES, *claims.PAST_REMARKS), {row.outcome for row in rows}),
        (("(up to )?T",), {look.longest_without_quorum for look in recording.looks}),
    ):
        for text in sorted(texts):
            if rest := claims.find_unknown_words(patterns, text):
                yield "unknown wording", f"{rest!r} in {text!r}"
    # These must also claim something.
    sentences = {look.sentence for look in recording.looks}
    for table, texts in ((claims.PRESENT, sentences), (claims.PAST, past)):
        for text in sorted(texts):
            if not any(claims.find_claims(table, text)):
                yield "unknown wording", text


def check_present(recording):
    """Every statement about the present was true at some time within the lag."""
    for at, text in recording.list_statements():
        if "failing over" in text.lower():
            outages = find_periods(recording, is_outage, at - LASTING_S, at)
            if measure_longest_s(outages) == LASTING_S:
                yield "false now: outage called a failover", f"{at}: {text}"
        for pattern, condition, node in claims.find_claims(claims.PRESENT, text):
            if not find_periods(recording, about(node, condition), at - LAG_S, at + 1):
                yield f"false now: {pattern}", f"{at}: {text}"


def check_recollections(recording):
    """A text about the present is also right about the last connection."""
    for at, text in recording.list_statements():
        for pattern, condition, node in claims.find_claims(claims.RECOLLECTIONS, text):
            ended_at = find_periods(recording, is_blind, 0, at + 1)[-1].start
            if not find_periods(recording, about(node, condition), ended_at - LAG_S, ended_at + 1):
                yield f"false now: {pattern}", f"{at}: {text}"


def check_wait_causes(recording):
    """The stated cause of a wait has really happened."""
    for at, text in recording.list_statements():
        for pattern, condition, node in claims.find_claims(claims.WAIT_CAUSES, text):
            if not condition(recording.truths[:at], node):
                yield f"false now: {pattern}", f"{at}: {text}"


def _list_past_lines(recording):
    """Return all lines of any history, except those that were read within the lag."""
    readings = recording.list_readings()
    return sorted({line for at, lines in readings for line in lines if line[0] < at - LAG_S})


def check_past(recording):
    """Every line of a history was true at about its time."""
    for at, text in _list_past_lines(recording):
        for pattern in find_false_claims(recording, claims.PAST, text, at, at):
            yield f"false in history: {pattern}", f"{at}: {text}"


def check_rows(recording):
    """The title and the outcome of an incident were true during it, for about the stated time."""
    rows = {
        (row.began_at, find_row_end(look, row), row.title, row.outcome, look.at)
        for look in recording.looks
        for row in look.rows
        if row.began_at < look.at - LAG_S
    }
    for since, until, title, outcome, read_at in sorted(rows):
        for table, text in ((claims.PAST, title), (claims.OUTCOMES, outcome)):
            for pattern in find_false_claims(recording, table, text, since, until):
                yield f"false in row: {pattern}", f"{since:.0f}: {text}"
        if not re.search("no quorum for|failover in", outcome, re.IGNORECASE):
            continue
        # A clean shutdown of all nodes may or may not count.
        period = (since - LAG_S, min(until + LAG_S, read_at))
        shortest_s = measure_longest_s(find_periods(recording, is_outage, *period))
        gaps = find_periods(recording, lambda truth: not truth.has_quorum, *period)
        stated_s = claims.parse_duration(outcome)
        actual_s = min(max(stated_s, shortest_s), measure_longest_s(gaps))
        if not _is_about_right(stated_s, actual_s, outcome):
            yield "wrong duration: outcome", f"{read_at}: {outcome} (really {actual_s} s)"


def check_durations(recording):
    """The history says about how long quorum was missing, and how long a node was away."""
    blind_periods = find_periods(recording, is_blind)
    gaps = find_periods(recording, lambda truth: not truth.has_quorum)
    for at, line in _list_past_lines(recording):
        text, _, _ = line.partition(" Then ")
        if "regained quorum after" in text or "kept quorum" in text:
            subject = "without quorum"
            # Quorum may have returned unseen, at any time in a period without a connected node.
            unseen = [span.start for span in blind_periods if abs(span.stop - at) < RECONNECT_S]
            since = min([at - RECONNECT_S, *unseen])
            actual = [gap for gap in gaps if since < gap.stop < at + RECONNECT_S]
            # Quorum is not needed while all nodes are shut down, so the count may start after that.
            outages = find_periods(recording, is_outage)
            waits = [span for span in outages if since < span.stop < at + RECONNECT_S]
            if waits and _is_about_right(
                claims.parse_duration(text), measure_longest_s(waits), text
            ):
                continue
        elif match := re.match(r"pve(\d) waited", text):
            subject = "wait"
            periods = find_periods(recording, about(int(match[1]), claims.is_waiting))
            actual = select_near(periods, at, at)
        elif match := re.match(r"pve(\d) .* It was back after", text):
            subject = "node away"
            periods = find_periods(recording, about(int(match[1]), claims.is_unseen))
            middle = at + min(LAG_S, claims.parse_duration(text) / 2)
            actual = [range(int(at), span.stop) for span in select_near(periods, middle, middle, 2)]
        else:
            continue
        actual_s = max(map(len, actual), default=0)
        step = recording.story.clock_step
        if step.seconds > 0 and any(step.at in span for span in actual):
            # A duration of days is rounded to hours.
            actual_s = round((actual_s + step.seconds) / 3_600) * 3_600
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
            is_right = about(node, claims.LANES[state])
            right_s = sum(map(len, find_periods(recording, is_right, since, until)))
            if until - since - right_s > DURATION_TOLERANCE_S:
                yield f"false lane: {state}", f"pve{node} from {since:.0f} to {until:.0f}"


def check_outages(recording):
    """Every lasting loss of quorum is in the history.

    An outage that the arbitrator cannot know of is excused, but must not be denied.
    """
    final = recording.looks[-1]
    for outage in find_periods(recording, is_outage):
        kind = classify_outage(recording, outage)
        if kind is None:
            continue
        example = f"no quorum from {outage.start} to {outage.stop}"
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


def check_dropouts(recording):
    """Each loss of quorum that only a lone node's link has caused is listed, with its length."""
    final = recording.looks[-1]
    steps = [step for row in final.rows for step in row.steps if "regained quorum" in step[1]]
    for gap in find_periods(recording, lambda truth: not truth.has_quorum, RECONNECT_S):
        around = recording.truths[max(0, gap.start - LAG_S) : gap.stop + RECONNECT_S]
        situations = {
            (truth.is_arbitrator_running, *(node.has_daemon for node in truth.nodes.values()))
            for truth in around
        }
        is_alone = all(sum(node.is_running for node in t.nodes.values()) == 1 for t in around)
        if not is_alone or len(situations) > 1 or not around[0].has_quorum or len(gap) > LAG_S:
            continue
        example = f"no quorum from {gap.start} to {gap.stop}"
        texts = [text for at, text in steps if abs(at - gap.stop) < DROPOUT_TOLERANCE_S]
        if not texts:
            yield "dropout is not in history", example
        elif abs(claims.parse_duration(texts[0]) - len(gap)) > DROPOUT_TOLERANCE_S:
            yield "wrong duration: dropout", f"{example}: {texts[0]}"
        elif claims.parse_duration(final.longest_without_quorum) < claims.parse_duration(texts[0]):
            yield "wrong duration: longest", example


def check_split_is_not_well(recording):
    """Nodes that cannot reach each other are not shown as well, except after a clean shutdown."""
    for look in recording.looks:
        recent = recording.truths[look.at - 3 : look.at]
        if look.state not in (State.GOOD, State.OFF):
            continue
        if not all(map(alert_checks.is_visible_split, recent)):
            continue
        for node in NODES:
            gaps = find_periods(
                recording, about(node, claims.is_disconnected), RECONNECT_S, look.at
            )
            for gap in gaps[-1:]:
                has_just_returned = look.at - gap.stop < RECONNECT_S
                if has_just_returned and not alert_checks.has_left_cleanly(
                    recording, node, gap.start
                ):
                    yield "well during a split", f"{look.at}: {look.headline}"


def check_routine(recording):
    """Planned nights and restarts cause no incident."""
    story = recording.story
    if story.has_overlap or not ROUTINE_EVENTS.issuperset(story.events):
        return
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
        lacks_quorum = bool(re.search("no quorum|probably down|failing over", look.sentence))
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
    check_wording,
    check_present,
    check_recollections,
    check_wait_causes,
    check_past,
    check_rows,
    *HEDGE_CHECKS,
    *MESSAGE_CHECKS,
    check_durations,
    check_lanes,
    check_outages,
    check_dropouts,
    check_split_is_not_well,
    alert_checks.check_alerts,
    check_routine,
    check_agreement,
    check_restart,
)


def is_about_alerts(name):
    return name.startswith(alert_checks.PREFIX)


def find_violations(recording):
    """Return the first example of each class of violation in a recording."""
    violations = {}
    for check in CHECKS:
        for name, example in check(recording):
            violations.setdefault(name, example)
    return violations
