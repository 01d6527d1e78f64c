"""A model of a lost node, from its last sign of life until it stops reporting quorum.

`latest_end` tries every scenario that is consistent with what the arbitrator observed. A scenario
has no absolute times, only events and bounds on the delays between them. The model follows the real
programs step by step, and uses none of the formulas in `release_time`.
"""

from __future__ import annotations

from contextlib import suppress
from enum import Enum, auto
from math import inf

from thirdvote.core.voting.holder import LossKind
from thirdvote.core.voting.release_time import (
    COROSYNC_SHUTDOWN_S,
    MIN_DAEMON_RESTART_S,
    OtherLostNodes,
)
from thirdvote.core.voting.timing import MAX_DETECTION_TOKENS, RING_CHANGE_SKEW_S

# The longest transit time of a message to the arbitrator.
MAX_TRANSIT_S = 0.05

# Events that are at least this far apart are not simultaneous.
MIN_GAP_S = 0.001

# Corosync's default token timeout.
DEFAULT_TOKEN_S = 3.0

# The event at time 0 on the arbitrator's clock.
START = 0


class ImpossibleScenarioError(Exception):
    """The scenario contradicts itself or the observations."""


class Scenario:
    """One possible sequence of events.

    `choices` holds the index of the option to take at each choice. Any further choice takes the
    first option.
    """

    def __init__(self, choices):
        # The number of options at each choice.
        self.option_counts = []
        self._choices = choices
        # For each pair of events, the most seconds by which the second follows the first.
        self._max_delay = [[0.0]]

    def choose(self, *options):
        """Return the option that this scenario takes. `latest_end` tries the others in turn."""
        position = len(self.option_counts)
        self.option_counts.append(len(options))
        return options[self._choices[position] if position < len(self._choices) else 0]

    def maybe(self, description):
        """Return whether the described thing happens in this scenario."""
        return self.choose(None, description) is not None

    def add_message(self, received_at):
        """Add the sending of a message that reached the arbitrator at this time."""
        return self.add_event(START, received_at - MAX_TRANSIT_S, received_at)

    def add_event(self, after=START, min_delay=0.0, max_delay=inf):
        """Add an event that follows `after` by `min_delay` to `max_delay` seconds."""
        to_others = [seconds - min_delay for seconds in self._max_delay[after]]
        for row in self._max_delay:
            row.append(row[after] + max_delay)
        self._max_delay.append([*to_others, 0.0])
        return len(self._max_delay) - 1

    def order(self, first, second):
        """Require that `second` does not precede `first`."""
        if self._max_delay[first][second] < 0.0:
            raise ImpossibleScenarioError
        if self._max_delay[second][first] <= 0.0:
            return  # Already implied.
        # Tighten every bound that the new constraint affects, as in a shortest-path update.
        after_first = self._max_delay[first]
        for row in self._max_delay:
            for event, seconds in enumerate(after_first):
                row[event] = min(row[event], row[second] + seconds)

    def last(self, *events):
        """Choose one of the events, and require that it happens last."""
        last = self.choose(*events)
        for event in events:
            self.order(event, last)
        return last

    def first(self, *events):
        """Choose one of the events, and require that it happens first."""
        first = self.choose(*events)
        for event in events:
            self.order(first, event)
        return first

    def latest(self, event):
        """Return the latest time at which the event can happen."""
        return self._max_delay[START][event]


def latest_end(build):
    """Return the latest end of all scenarios. `build` builds one and returns its last event."""
    choices = []
    latest = -inf
    while True:
        scenario = Scenario(choices)
        with suppress(ImpossibleScenarioError):
            latest = max(latest, scenario.latest(build(scenario)))

        # Advance the choices like an odometer: drop the exhausted ones, and increment the last.
        counts = scenario.option_counts
        choices = choices[: len(counts)] + [0] * (len(counts) - len(choices))
        while choices and choices[-1] + 1 == counts[len(choices) - 1]:
            choices.pop()
        if not choices:
            return latest
        choices[-1] += 1


class DaemonState(Enum):
    """The state of the daemon after it last cast its vote."""

    # It keeps running and casts "no".
    GAVE_UP = auto()
    # A new daemon replaced it and casts "no".
    STARTED = auto()
    # It was killed or hangs, so Corosync keeps its last vote until a timeout.
    DIED = auto()
    # It was stopped cleanly.
    ENDED = auto()


def quorum_ends(scenario, loss, change, others_lost, timing):
    """Return the event at which the node stops reporting quorum.

    Its vote was in effect, and the other nodes know of at most one ring change.
    """
    daemon, last_poll = _add_last_poll(scenario, loss, change, timing)
    if loss.kind is LossKind.STOPPED:
        stopped_first = scenario.choose("the daemon", "Corosync")
        if stopped_first == "Corosync":
            return scenario.add_event(last_poll, max_delay=COROSYNC_SHUTDOWN_S)
    alive_until = (
        scenario.add_event(last_poll, max_delay=timing.timeout)
        if daemon is DaemonState.DIED
        else last_poll
    )
    end = alive_until
    if change is not None:
        ring = scenario.add_event(
            START,
            _earliest_ring_change(daemon, loss, change, timing),
            _latest_ring_change(daemon, loss, change, timing),
        )
        if daemon is DaemonState.ENDED and change.at < loss.at + MIN_DAEMON_RESTART_S:
            return ring  # The whole node has left.
        end, alive_until = _add_new_ring(
            scenario, daemon, last_poll, alive_until, ring, loss, timing
        )
    is_hung_and_unreachable = daemon is DaemonState.DIED and not loss.is_daemon_dead
    if others_lost is OtherLostNodes.NONE or is_hung_and_unreachable:
        return end  # The rule covers nothing further for an unreachable hung daemon.
    outcomes = ["keeps its ring", "joins others"]
    if others_lost is OtherLostNodes.IN_ITS_RING:
        outcomes.append("loses its ring")
    match scenario.choose(*outcomes):
        case "joins others":
            ring = scenario.add_event()
            scenario.order(
                ring, alive_until if daemon in (DaemonState.ENDED, DaemonState.DIED) else end
            )
        case "loses its ring":
            # Votes cast since the token was lost do not count in the next ring.
            ring = scenario.add_event(end, max_delay=MAX_DETECTION_TOKENS * timing.token)
        case _:
            return end
    end, _ = _add_new_ring(scenario, daemon, last_poll, alive_until, ring, loss, timing)
    return end


def _earliest_ring_change(daemon, loss, change, timing):
    """Return the earliest time of the ring change.

    A node that can send but not receive forms its new ring one token timeout before the others.
    They may report theirs late, after their heuristics. This matters only if Corosync waits for a
    dead daemon.
    """
    if daemon is not DaemonState.DIED:
        return change.earliest - RING_CHANGE_SKEW_S
    return (
        change.earliest
        - RING_CHANGE_SKEW_S
        - timing.heuristics
        - min(timing.token, timing.infer_token_timeout(change.at, loss.last_alive_at))
    )


def _latest_ring_change(daemon, loss, change, timing):
    """Return the latest time of the ring change.

    A node that can receive but not send forms its new ring one token timeout after the others. The
    rule covers that if the settings say so, and up to the default for a daemon that it saw die.
    """
    latest = change.at + timing.skew
    if daemon is DaemonState.DIED and loss.is_daemon_dead:
        return max(latest, change.at + RING_CHANGE_SKEW_S + min(timing.token, DEFAULT_TOKEN_S))
    return latest


def _add_last_poll(scenario, loss, change, timing):
    """Return the daemon's state and the event at which it last cast its vote."""
    at = scenario.add_message(loss.at)
    match loss.kind:
        case LossKind.SILENT | LossKind.DROPPED:
            outcomes = ["is cut off", "hangs"]
            if loss.kind is LossKind.DROPPED:
                outcomes.append("notices our close")
            outcome = scenario.choose(*outcomes)
            if outcome == "hangs":
                return DaemonState.DIED, _add_hang(scenario, loss, timing)
            gives_up = _add_give_up(scenario, loss, timing)
            if outcome == "notices our close":
                gives_up = scenario.first(gives_up, scenario.add_event(START, min_delay=loss.at))
            return DaemonState.GAVE_UP, gives_up
        case LossKind.HANGS:
            return DaemonState.DIED, _add_hang(scenario, loss, timing)
        case LossKind.KILLED:
            if change is not None and scenario.maybe("the daemon restarts"):
                return DaemonState.STARTED, at
            return DaemonState.DIED, at
        case LossKind.GAVE_UP:
            return DaemonState.GAVE_UP, at
        case LossKind.STOPPED:
            is_late = change is not None and change.at >= loss.at + MIN_DAEMON_RESTART_S
            if is_late and scenario.maybe("the daemon restarts"):
                return DaemonState.STARTED, at
            return DaemonState.ENDED, at


def _add_give_up(scenario, loss, timing):
    """Return the event at which the daemon gives up.

    Each echo is due one heartbeat after the previous one, and the daemon gives up if that is still
    unanswered. A lease expires by itself.
    """
    answered = scenario.add_message(loss.answered_echo_at)
    if timing.lease is not None:
        return scenario.add_event(answered, timing.lease, timing.lease)
    if loss.last_echo_at > loss.answered_echo_at:
        unanswered = scenario.add_message(loss.last_echo_at)
    elif loss.echo_reply_unconfirmed and scenario.maybe("the node missed our reply"):
        unanswered = answered
    else:
        unanswered = scenario.add_event(answered, timing.heartbeat, timing.heartbeat)
    return scenario.add_event(unanswered, timing.heartbeat, timing.heartbeat)


def _add_hang(scenario, loss, timing):
    """Return the last poll of a hung daemon, which precedes its next echo."""
    echo = scenario.add_message(loss.last_echo_at)
    return scenario.add_event(echo, max_delay=timing.heartbeat)


def _add_new_ring(scenario, daemon, last_poll, alive_until, ring, loss, timing):
    """Return when the old ring's quorum ends in a new ring, and when the device expires there.

    Corosync reports the old quorum until a live daemon has polled in the new ring, or until the
    sync timeout expires. It notices either on the next token rotation.
    """
    # The node is alone, and `thirdvote node` polls immediately.
    is_quick = timing.lease is not None and timing.is_pair
    decision = scenario.add_event(ring, max_delay=timing.token_hold)
    sync_timeout = scenario.add_event(ring, timing.sync_timeout, timing.sync_timeout)
    if daemon is DaemonState.ENDED:
        return scenario.last(last_poll, decision), last_poll
    if daemon is DaemonState.DIED:
        if loss.is_daemon_dead and scenario.maybe("the device still counts as alive"):
            scenario.order(ring, alive_until)
            return scenario.last(sync_timeout, decision), sync_timeout
        scenario.order(alive_until, ring)
        return decision, alive_until
    awake = ring
    if daemon is DaemonState.GAVE_UP:
        if scenario.maybe("the daemon gives up after the ring change"):
            scenario.order(ring, last_poll)
            return scenario.last(last_poll, decision), last_poll  # Its "no" is the first poll.
        scenario.order(scenario.add_event(last_poll, MIN_GAP_S), ring)
        if is_quick:
            return decision, last_poll
        awake = scenario.last(ring, scenario.add_event(last_poll, max_delay=timing.reconnect_delay))
    # A silent host has not been seen to connect. Other daemons may fail to, and then sleep.
    if loss.kind not in (LossKind.SILENT, LossKind.DROPPED) and scenario.maybe("an attempt fails"):
        awake = scenario.add_event(ring, max_delay=timing.reconnect_delay)
    heuristics_done = scenario.add_event(awake, max_delay=timing.heuristics_delay)
    first_poll = scenario.add_event(heuristics_done, max_delay=timing.first_poll_delay)
    poll_noticed = scenario.add_event(first_poll, max_delay=timing.token_hold)
    return scenario.first(poll_noticed, sync_timeout), last_poll
