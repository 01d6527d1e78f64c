"""Find periods in the truth of a recording, and define how closely a report must match them."""

from tests.sim.reports import claims
from tests.sim.reports.stories import NODES

# A statement may be out of date by this much, and a time in the history may be off by as much.
LAG_S = 40

# A loss of quorum is *lasting* if it outlasts the urgent delay of 75 s, and the lag.
LASTING_S = 75 + LAG_S

# The same for a lost node, and for a wait for a node that may only be restarting.
NOTIFY_S = 315 + LAG_S

# The nodes connect and report within this time, once they can.
RECONNECT_S = 10

# Durations have two ends, and are rounded to minutes.
DURATION_TOLERANCE_S = 60


def find_periods(recording, condition, since=0, until=None):
    """Return the ranges of seconds during which a condition on the `Truth` holds."""
    until = len(recording.truths) if until is None else int(until)
    runs = (
        range(max(run.start, int(since)), min(run.stop, until))
        for run in recording.runs
        if condition(recording.truths[run.start])
    )
    return merge(runs)


def merge(periods):
    """Sort ranges, and join those that touch."""
    merged = []
    for period in sorted(filter(None, periods), key=lambda period: period.start):
        if merged and period.start <= merged[-1].stop:
            merged[-1] = range(merged[-1].start, max(merged[-1].stop, period.stop))
        else:
            merged.append(period)
    return merged


def select_near(periods, since, until, margin_s=LAG_S):
    """Return the ranges that overlap a period, or miss it by less than a margin."""
    return [
        span for span in periods if span.start - margin_s < until and since < span.stop + margin_s
    ]


def measure_longest_s(periods):
    return max(map(len, periods), default=0)


def find_row_end(look, row):
    if row.is_ongoing:
        return look.at
    return max(row.steps[-1][0], row.began_at + claims.parse_duration(row.length))


def about(node, condition):
    return lambda truth: condition(truth, truth.nodes[node])


def is_outage(truth):
    """Return whether there is no quorum, although not every node was shut down on purpose."""
    nodes = truth.nodes.values()
    return not truth.has_quorum and not all(claims.is_shut_down(truth, node) for node in nodes)


def is_blind(truth):
    return not any(node.is_connected for node in truth.nodes.values())


def classify_outage(recording, outage):
    """Return how the arbitrator could know of a lasting outage, or None if it could not."""
    if len(outage) <= LASTING_S:
        return None

    def measure_s(condition):
        periods = find_periods(recording, condition, outage.start, outage.stop)
        return max(map(len, periods), default=0)

    may_be_restarting = any(measure_s(about(node, claims.is_shut_down)) for node in NODES)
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


def find_false_claims(recording, table, text, since, until):
    """Yield the pattern of each claim that was true at no time in or near a period."""
    # What happened while no node was connected may be dated to either end of that period.
    near = select_near(find_periods(recording, is_blind), since, until)
    since = min([since, *(span.start for span in near)]) - LAG_S
    until = max([until, *(span.stop for span in near)]) + LAG_S
    if "or later" in text:
        until = None
    for pattern, condition, node in claims.find_claims(table, text):
        if not find_periods(recording, about(node, condition), since, until):
            yield pattern
