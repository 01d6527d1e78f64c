"""Check that a report says "unknown", "may have" or "up to" only where the events leave a doubt.

Such a *hedge* is never false, so the other checks accept it. What the events show is derived here
from the simulator, and not with the code under test. A period is *blind* if no node is connected.
Its two ends decide its quorum if:

- the ring is complete and the same,
- the arbitrator saw every node shut down, and ran until they started, or
- the vote was needed at both ends, and the arbitrator did not crash. This does not apply to a node
  that was already waiting, because its owner may have given up and shut it down.
"""

import re

from tests.sim.reports import claims
from tests.sim.reports.periods import (
    DURATION_TOLERANCE_S,
    LAG_S,
    RECONNECT_S,
    about,
    find_periods,
    find_row_end,
    is_blind,
    measure_longest_s,
    merge,
    select_near,
)
from tests.sim.reports.stories import NODES
from thirdvote.dashboard.web.pages.timeline import LaneState

# No event shows whether a node has changed its configuration.
HEDGE_RE = re.compile(
    "unknown|may have(?! restarted| a newer configuration)|possibly|up to|or later|, or .*daemon",
    re.IGNORECASE,
)

# A change is reported and stored within this time.
STORE_S = 3

# A failover counts from the lost node's last heartbeat. Until Corosync notices the loss, at most
# this much later, the other node still reports quorum.
UNNOTICED_LOSS_S = 17

# An idle arbitrator leaves a sign of life this often.
SIGN_OF_LIFE_S = 3_600


def _list_rings_around(recording, blind):
    before = recording.rings[max(0, blind.start - STORE_S) : blind.start]
    return set().union(*before, *recording.rings[blind.stop : blind.stop + STORE_S])


def _has_same_full_ring(recording, blind):
    return [size for _, size in _list_rings_around(recording, blind)] == [len(NODES)]


def _is_quorum_decided(recording, blind):
    if _has_same_full_ring(recording, blind):
        return True
    has_crashed = any(at in blind for at in recording.crash_times)
    if has_crashed or find_periods(
        recording, lambda truth: truth.has_quorum, blind.start + LAG_S, blind.stop
    ):
        return False
    had_quorum = recording.truths[max(0, blind.start - STORE_S)].has_quorum
    if had_quorum and all(size == 1 for _, size in _list_rings_around(recording, blind)):
        return True
    return all(
        truth.is_arbitrator_running and claims.is_shut_down(truth, node) and node.has_network
        for truth in recording.truths[blind.start : blind.stop - STORE_S]
        for node in truth.nodes.values()
    )


def _find_doubts(recording, read_at, is_decided=lambda *_: False):
    """Return the blind periods that were undecided when a report was read."""
    doubts = []
    # No report is about the time before the cluster first connects.
    for blind in find_periods(recording, is_blind, RECONNECT_S, read_at):
        if blind.stop < read_at - RECONNECT_S and is_decided(recording, blind):
            continue
        doubts.append(blind)
        # A crash can be dated only to the last sign of life.
        for crashed_at in (at for at in recording.crash_times if at in blind):
            stored_at = max(at for at in recording.event_times if at < crashed_at - STORE_S)
            doubts.append(range(max(stored_at, crashed_at - SIGN_OF_LIFE_S), crashed_at))
    return merge(doubts)


def _list_hedges(recording):
    """Return when each hedged text about the past was read, its period, and the text."""
    texts = set()
    for read_at, lines in recording.list_readings():
        for at, text in lines:
            length_s = claims.parse_duration(text)
            period = (at - length_s, at) if "quorum after" in text else (at, at + length_s)
            if at < read_at - LAG_S:
                texts.add((read_at, *period, text))
    for message in recording.messages:
        for since, until, text in message.past:
            ends_at = min(message.at, until + claims.parse_duration(text))
            texts.add((message.at, since, ends_at, text))
    for look in recording.looks:
        texts.add((look.at, 0, look.at, f"longest without quorum: {look.longest_without_quorum}"))
        for row in look.rows:
            if row.began_at < look.at - LAG_S:
                period = (row.began_at, find_row_end(look, row))
                texts.update((look.at, *period, text) for text in (row.title, row.outcome))
    return sorted(item for item in texts if HEDGE_RE.search(item[-1]))


def _find_node_doubts(recording, read_at, node, text):
    """Return the periods that justify a hedge about a node."""
    doubts = _find_doubts(recording, read_at, _has_same_full_ring)
    if "unknown reason" in text:
        # Only the other node sees a node go that has no connection of its own.
        for span in find_periods(recording, about(node, claims.is_split)):
            recent = recording.truths[max(0, span.start - STORE_S) : span.start]
            if not all(truth.nodes[node].is_connected for truth in recent):
                doubts.append(span)
    if "daemon" in text:
        # In a split, the other node cannot tell whether this one has followed its daemon.
        for span in find_periods(recording, about(node, claims.has_no_daemon), STORE_S):
            if not recording.truths[span.start - 1].have_contact:
                doubts.append(span)
    return doubts


def _is_failover_limit(recording, since, until, text):
    """Return whether a text limits a failover as closely as the heartbeat allows."""
    match = re.search(r"(?:quorum(?: after| for|:)|failover in) up to (\d+) s", text, re.IGNORECASE)
    if match is None:
        return False
    gaps = find_periods(recording, lambda truth: not truth.has_quorum, RECONNECT_S)
    limit_s = measure_longest_s(select_near(gaps, since, until)) + UNNOTICED_LOSS_S
    losses = find_periods(recording, lambda truth: not truth.have_contact, RECONNECT_S)
    return bool(select_near(losses, since, until)) and int(match[1]) <= limit_s


def check_past_hedges(recording):
    """A hedge is about a time of doubt, and its limit is no wider than that doubt makes it."""
    for read_at, since, until, text in _list_hedges(recording):
        if _is_failover_limit(recording, since, until, text):
            continue
        example = f"{since:.0f}, read at {read_at}: {text}"
        if "quorum" in text:
            subject = "quorum"
            doubts = _find_doubts(recording, read_at, _is_quorum_decided)
            actual = find_periods(recording, lambda truth: not truth.has_quorum, 0, read_at)
        elif match := re.match(r"pve(\d)", text):
            subject = "node"
            node = int(match[1])
            doubts = _find_node_doubts(recording, read_at, node, text)
            actual = find_periods(recording, about(node, claims.is_disconnected), 0, read_at)
        else:
            subject = "arbitrator"
            doubts = _find_doubts(recording, read_at)
            actual = []

        if not select_near(doubts, since, until):
            yield f"needless hedge: {subject}", example
        elif "up to" in text:
            # Quorum cannot be confirmed in the moment between two such periods.
            spans = merge(range(span.start, span.stop + STORE_S) for span in (*doubts, *actual))
            limit_s = measure_longest_s(select_near(spans, since, until))
            if claims.parse_duration(text) > limit_s + DURATION_TOLERANCE_S:
                yield f"limit too wide: {subject}", f"{example} (at most {limit_s} s)"


def check_present_hedges(recording):
    """While a node is connected and nothing changes, the state of the cluster is known."""
    for at, text in recording.list_statements():
        if re.search("unknown|may be down|cannot tell|probably", text):
            recent = recording.truths[max(0, at - LAG_S) : at + 1]
            if not is_blind(recent[0]) and all(truth == recent[0] for truth in recent):
                yield "needless hedge: now", f"{at}: {text}"


def check_unknown_lanes(recording):
    """In the end, a node's lane is unknown only during a time of doubt."""
    final = recording.looks[-1]
    doubts = _find_doubts(recording, final.at, _has_same_full_ring)
    for node in NODES:
        for state, since, until in final.lanes[node]:
            if state is LaneState.UNKNOWN:
                seconds = set(range(max(0, int(since)), int(until)))
                if len(seconds.difference(*doubts)) > DURATION_TOLERANCE_S:
                    yield "needless hedge: lane", f"pve{node} from {since:.0f} to {until:.0f}"


HEDGE_CHECKS = (check_past_hedges, check_present_hedges, check_unknown_lanes)
