"""Check what a message says about the past, and its form. `checks.py` covers the present."""

import re

from tests.sim.reports import claims
from tests.sim.reports.periods import (
    DURATION_TOLERANCE_S,
    LAG_S,
    about,
    find_false_claims,
    find_periods,
    is_blind,
    is_outage,
    select_near,
)
from tests.sim.reports.stories import NODES
from tests.support.message_form import find_form_errors


def _list_recollections(recording):
    return [(message, *told) for message in recording.messages for told in message.past]


def check_form(recording):
    for message in recording.messages:
        for error in find_form_errors(message.text):
            yield f"message {error}", f"{message.at}: {message.text}"


def check_events(recording):
    """Every clause about the past is known, and was true at the time that it gives."""
    table = claims.PAST | claims.PAST_IN_MESSAGES
    for message, since, until, text in _list_recollections(recording):
        example = f"{message.at}: {text} ({since:.0f} to {until:.0f})"
        unknown = claims.find_unknown_words((*table, *claims.PAST_REMARKS), text)
        if unknown or not any(claims.find_claims(table, text)):
            yield "unknown wording", example
        if since > message.at:
            yield "false in message: time in the future", example
        for pattern in find_false_claims(recording, table, text, since, until):
            yield f"false in message: {pattern}", example


def check_lengths(recording):
    """A stated duration is that of a real period at about that time."""
    for message, since, until, text in _list_recollections(recording):
        stated_s = claims.parse_duration(text)
        if not stated_s:
            continue
        # A clean shutdown of all nodes may or may not count.
        conditions = [is_outage, lambda truth: not truth.has_quorum]
        if match := re.match(r"pve(\d) was offline", text):
            conditions = [about(int(match[1]), claims.is_unseen)]
        periods = [span for condition in conditions for span in find_periods(recording, condition)]
        nearby = select_near(periods, since, until)
        lengths_s = [len(span) for span in nearby if span.start < message.at] or [0]
        least_s = 0 if "up to" in text else stated_s - DURATION_TOLERANCE_S
        if not any(least_s <= real_s <= stated_s + DURATION_TOLERANCE_S for real_s in lengths_s):
            yield "wrong duration: message", f"{message.at}: {text} (really {lengths_s} s)"


def check_latest_failure(recording):
    """An alert dates the latest failure of a node that the arbitrator saw fail, if it lasts."""
    for message in recording.list_alerts():
        failed_times = [
            span.start
            for node in NODES
            for span in find_periods(recording, about(node, claims.is_lost))
            if span.start + LAG_S < message.at < span.stop
            and not find_periods(recording, is_blind, span.start - LAG_S, span.start)
            and recording.truths[span.start - 1].nodes[node].is_connected
        ]
        dated = [until for _, until, text in message.past if not claims.parse_duration(text)]
        if failed_times and max(dated, default=0) < max(failed_times) - LAG_S:
            yield "message omits the latest failure", f"{message.at}: {message.text}"


def check_recurrence(recording):
    """A problem is said to have come back only if a node had it more than once."""
    for message in recording.messages:
        if re.search("keeps coming back|with interruptions|happened again", message.text):
            counts = (
                len(find_periods(recording, about(node, condition), LAG_S, message.at))
                for node in NODES
                for condition in (claims.has_problem, claims.is_disconnected, claims.is_waiting)
            )
            if max(counts) < 2:
                yield "false in message: recurrence", f"{message.at}: {message.text}"


MESSAGE_CHECKS = (check_form, check_events, check_lengths, check_latest_failure, check_recurrence)
