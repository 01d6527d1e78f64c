"""Decide when to send notifications about the alerts that `alerts.py` has found.

- An alert is notified once it has lasted for its delay, and its end once it has been gone for a
  while. So a node that only restarts causes no message. A failed node has a shorter delay, and
  `missed.py` reports it if it is back even sooner.
- An alert that keeps coming back is *flapping*. It is notified even though each occurrence is
  short, and has to be gone for longer to count as resolved. Clean shutdowns do not count.
- One message describes a cluster's whole state, so afterwards all alerts about that state count as
  notified. Alerts that become due within a few seconds of each other share a message.
- A split is notified at once, and again every day. Everything seems to work while it lasts, but
  after the next failure, it may be that no node takes over. It lasts while a fenced node reboots.
- A warning about guests (see `WARNINGS`) is an alert of its own, so it causes a message even if the
  lost node was notified before.

For example, with the default `notify-delay` of 300 s:

      0 s   Node 2 is shut down, and its alert becomes active.
    300 s   The alert has lasted for its *delay*, and is due.
    315 s   The *batch delay* has passed, in which other alerts could become due. It is notified.
    600 s   Node 2 is back, and the alert ends.
    660 s   The alert has been gone for its *resolve delay*, and its end is due.
    675 s   After another batch delay, the end is notified.

This module does no I/O. The caller passes in the time, and calls again at `next_deadline`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from math import inf

from thirdvote.api.shapes import Hazard, ProblemKind
from thirdvote.core.settings import NOTIFY_DELAY_S
from thirdvote.dashboard.notify.alerting.alerts import (
    ARBITRATOR_SUBJECT,
    STOPPED,
    WARNINGS,
    AdviceKind,
    Alert,
    GuestKind,
    Kind,
    LinkKind,
    NotificationKind,
    Period,
)
from thirdvote.explain.rules.cluster_state import MAX_SHUTDOWN_S

# A message has one sentence about the cluster's state, which covers all alerts of these kinds. So
# they are notified together, even if only one of them is due.
CLUSTER_STATE_KINDS = WARNINGS | set(ProblemKind)

# The delay for urgent alerts, which lets a normal recovery pass without a message. With common
# timeouts, the slowest failover takes half of this time, and a change of leader takes less.
URGENT_DELAY_S = 60.0

# For a node that has failed, unless `notify-delay` is set. With the time that it takes to miss the
# node and the batch delay, the message leaves within a minute, but after the failover.
FAILURE_DELAY_S = 30.0

DAY_S = 86_400.0

# The upper limit of the batch delay. An alert that returns within this time also counts as never
# having ended. Nodes behind one switch are not lost in the same second: heartbeats are 8 s apart,
# and Corosync needs some time too.
GROUPING_WINDOW_S = 15.0

# Longer than `thirdvote-take-over` needs from the vote to its end, and than the usual gap between
# two nodes that are switched on together. A wait for a watchdog is longer, and so is notified.
WARNING_DELAY_S = 30.0

# The nodes check their guests every hour, so two checks must have found the obstacle.
OBSTACLE_DELAY_S = 90 * 60.0

# How long an alert must last before it is notified. Other kinds use the setting `notify-delay`.
DELAYS_S: Mapping[StrEnum, float] = {
    ProblemKind.QUORUM: URGENT_DELAY_S,
    NotificationKind.ARBITRATOR: URGENT_DELAY_S,
    NotificationKind.LEDGER: URGENT_DELAY_S,
    NotificationKind.NO_LEADER: URGENT_DELAY_S,
    ProblemKind.SPLIT: 0.0,
    NotificationKind.CERTIFICATE: 0.0,
    NotificationKind.LEADER: 0.0,
    Hazard.GUEST_RUNS_TWICE: -GROUPING_WINDOW_S,  # This cancels out the batch delay.
    Hazard.STALE_NODE: WARNING_DELAY_S,
    AdviceKind.SAFE_ORDER: WARNING_DELAY_S,
    GuestKind.OBSTACLE: OBSTACLE_DELAY_S,
}

# Guests are in danger, or a cluster has no quorum or would lose it at the next failure.
URGENT_KINDS = WARNINGS | {kind for kind, delay_s in DELAYS_S.items() if delay_s == URGENT_DELAY_S}

# The longest time for which an alert must be gone to count as resolved, unless it is flapping.
MAX_RESOLVE_DELAY_S = 60.0

# An alert that occurs this often within the window is flapping. Most kinds then skip their delay.
FLAP_THRESHOLD = 4
FLAP_WINDOW_S = 3_600.0

# How long a flapping alert must be gone. There are three gaps between four occurrences. If each is
# this long, the occurrences no longer fit into the window, and the alert is not flapping.
FLAP_RESOLVE_DELAY_S = FLAP_WINDOW_S / (FLAP_THRESHOLD - 1)

# How long it takes to send a message once it is due.
SEND_DURATION_S = 3.0


@dataclass(frozen=True, slots=True)
class AlertState:
    """The recent history of an alert. All times are Unix times.

    If an alert ends and comes back, the effect depends on the length of the gap:

    - A gap below `GROUPING_WINDOW_S` is ignored.
    - A longer gap that is below the resolve delay adds no occurrence. If the alert counts as
      notified, its last occurrence moves to the end of the gap. Otherwise, `since` moves there.
    - Any other gap adds an occurrence. `since` moves there too, unless the alert still counts as
      notified, so that it remains the time that the recipients know.

    A clean shutdown, a routine wait for the vote and an obstacle keep only their latest occurrence.
    """

    # The time that a message gives as the beginning of the problem.
    since: float
    # When the alert began, for its latest occurrences within `FLAP_WINDOW_S`.
    occurrences: tuple[float, ...]
    # When it disappeared, or None while it is active.
    ended_at: float | None = None
    # When it was last notified. 0 if it never was, or if its end has been notified since.
    notified_at: float = 0.0

    @property
    def is_active(self) -> bool:
        return self.ended_at is None

    @property
    def is_open(self) -> bool:
        """Whether the recipients have heard of the alert, but not of its end."""
        return bool(self.notified_at)

    @property
    def is_unreported(self) -> bool:
        """Whether the alert has begun or ended without that being notified yet."""
        return self.is_active != self.is_open

    @property
    def is_flapping(self) -> bool:
        return len(self.occurrences) >= FLAP_THRESHOLD

    @property
    def was_interrupted(self) -> bool:
        """Whether the alert has been interrupted at some time after `since`."""
        return self.occurrences[-1] > self.since

    def move_times(self, move: Callable[[float], float]) -> AlertState:
        occurrences = tuple(map(move, self.occurrences))
        ended_at = None if self.ended_at is None else move(self.ended_at)
        return AlertState(move(self.since), occurrences, ended_at, move(self.notified_at))


@dataclass(frozen=True, slots=True)
class AlertChanges:
    """The alerts of one subject that are to be notified now."""

    subject: str
    # The active alerts, and those that have ended.
    active: Mapping[Alert, AlertState]
    resolved: Mapping[Alert, AlertState]
    # Whether a warning about a guest on two nodes was sent, but is no longer shown. The message
    # then reminds the recipients to check their guests.
    needs_guest_check: bool = False
    # Whether a link is down, or was when the nodes last reported it.
    has_dead_link: bool = False
    # The obstacles are only here. If one has begun or ended, this also has those that last.
    guests: Mapping[Alert, AlertState] = field(default_factory=dict)
    # The sentence about the end of HA's five minutes, in case a node has returned.
    migration_wait: str = ""


class AlertRules:
    """Tracks alerts over time, and decides when each is due for a notification.

    The caller reports the active alerts to `observe`. At `next_deadline`, it calls `pop_due` to get
    the alerts to notify, and it stores the result of `pop_changes`. There are no timers: due times
    are recomputed from the `AlertState`s on each call.

    Args:
        delay_s: The delay for kinds that are not in `DELAYS_S`.
        saved_states: The states that `pop_changes` returned before a restart.
        failure_delay_s: A shorter delay for a node that has failed.
    """

    def __init__(
        self,
        delay_s: float,
        saved_states: Mapping[Alert, AlertState] | None = None,
        failure_delay_s: float = inf,
    ) -> None:
        saved_states = saved_states or {}
        self._default_delay_s = delay_s
        self._failure_delay_s = min(delay_s, failure_delay_s)
        self._states_by_subject: dict[str, dict[Alert, AlertState]] = {}
        for alert, state in saved_states.items():
            self._states_by_subject.setdefault(alert.subject, {})[alert] = state
        # The clusters for which `alerts.may_recover` is true.
        self._recovering: set[str] = set()
        # The clusters in a split of which one side is lost, probably because it was fenced.
        self._fenced: set[str] = set()
        # Alerts that may have ended unnoticed, during a restart or while their cluster has no
        # connected node. They are not notified until their state is known again.
        self._unconfirmed = set(saved_states)
        # The alerts that `backdate` has already adjusted.
        self._backdated: set[Alert] = set()
        # The states that `pop_changes` will return.
        self._changes: dict[Alert, AlertState | None] = {}

    def observe(
        self,
        subject: str,
        active: Iterable[Alert],
        now: float,
        is_complete: bool = True,
        *,
        may_recover: bool = False,
    ) -> None:
        """Record which alerts of a subject are active now.

        If `is_complete` is false, other alerts may be active too, so notified ones stay open.
        `may_recover` is the result of `alerts.may_recover`. While it is true, a loss of quorum has
        the longer delay `NOTIFY_DELAY_S`.
        """
        if may_recover:
            self._recovering.add(subject)
        else:
            self._recovering.discard(subject)

        active = frozenset(active)
        states = self._states_by_subject.get(subject, {})
        split = Alert(ProblemKind.SPLIT, subject)
        self._fenced.discard(subject)
        if split not in active and _may_be_fenced(states.get(split), active, states):
            self._fenced.add(subject)
            active |= {split}
        for alert in active - states.keys():
            # After a restart, a node that was lost may turn out to be shut down. That is no news.
            old = replace(alert, about="")
            if (
                alert.kind is ProblemKind.LOST
                and old in self._unconfirmed
                and states[old].is_active
            ):
                self._set_state(alert, states[old])
                self._set_state(old, None)
        missing = states.keys() - active
        for alert in active:
            state = states.get(alert)
            # If this warning returns, a stale node has rejoined once more. That needs a new
            # message, even if the end of the previous warning has not been notified yet.
            if state is not None and _is_expired_guest_warning(alert, state):
                state = None
            min_gap_s = GROUPING_WINDOW_S
            if alert not in self._unconfirmed:
                min_gap_s = max(min_gap_s, self._get_resolve_delay(alert.kind))
            begins = state is None or not state.is_active
            is_routine_wait = alert.kind is ProblemKind.QUORUM and may_recover and begins
            state = _mark_active(state, now, min_gap_s)
            if is_routine_wait or alert.about == STOPPED or alert.kind is GuestKind.OBSTACLE:
                # Reboots do not add up to a flapping alert.
                state = replace(state, occurrences=(max(state.since, state.occurrences[-1]),))
            self._set_state(alert, state)
        self._unconfirmed -= active

        for alert in missing:
            # Time without a connected node does not count towards a delay. Otherwise, the first
            # node to return would make an alert about the others due at once.
            is_waiting = alert.subject != ARBITRATOR_SUBJECT and not states[alert].is_open
            if is_complete and alert.kind is NotificationKind.LEADER:
                # A change of leader has no end to notify.
                self._set_state(alert, None)
            elif states[alert].is_active and (is_complete or is_waiting):
                self._set_state(alert, replace(states[alert], ended_at=now))
        if is_complete:
            self._unconfirmed -= missing
        else:
            self._unconfirmed |= missing

        # Drop this advice without a message, even if the view is incomplete because no node is
        # connected. If a node waits again later, the advice is then new, and is sent again.
        safe_order = Alert(AdviceKind.SAFE_ORDER, subject)
        if safe_order in missing:
            self._set_state(safe_order, None)

    def get_open_alerts(self, subject: str) -> dict[Alert, AlertState]:
        states = self._states_by_subject.get(subject, {})
        return {alert: state for alert, state in states.items() if state.is_open}

    @property
    def has_open_alerts(self) -> bool:
        return any(state.is_open for _, state in self._list_states())

    def describe_lasting(self, topics: Collection[str]) -> Iterator[AlertChanges]:
        """Yield the notified alerts on these topics that are known to last, by subject."""
        for subject in self._states_by_subject:
            lasting = {
                alert: state
                for alert, state in sorted(self.get_open_alerts(subject).items())
                if alert.topic in topics and state.is_active and alert not in self._unconfirmed
            }
            if lasting:
                guests = _pop_obstacles(lasting)
                needs_guest_check = self.needs_guest_check(subject)
                yield AlertChanges(subject, lasting, {}, needs_guest_check, guests=guests)

    def is_recovery_pending(self, cluster: str) -> bool:
        """Return whether a problem in the cluster's state has ended, and a message will say so."""
        open_alerts = self._find_unreported(self.get_open_alerts(cluster))
        return any(isinstance(alert.kind, ProblemKind) for alert in open_alerts)

    def withdraw(self, alert: Alert) -> None:
        """Drop an alert without notifying its end."""
        self._set_state(alert, None)

    def forget(self, subject: str) -> None:
        """Drop the alerts of a cluster that was removed, without notifying their end."""
        for alert in list(self._states_by_subject.get(subject, ())):
            self._set_state(alert, None)

    def backdate(self, periods: Mapping[Alert, Period], notified_until: float) -> None:
        """Make the alerts that began under the previous leader count from their real beginning.

        A new leader does not have the previous one's alerts, so it would take every problem for a
        new one. `periods` gives their real times, from the history. The previous leader sent
        notifications until `notified_until`, so an alert counts as notified if its message would
        have been sent by then. In case of doubt, an alert is notified twice.
        """
        for alert in periods.keys() - self._backdated:
            began, ended = periods[alert]
            sent_at = began + self._get_delay(alert) + self.batch_delay_s + SEND_DURATION_S
            was_notified = sent_at < notified_until

            state = self._states_by_subject.get(alert.subject, {}).get(alert)
            if state is None:
                if not was_notified or ended is None or ended <= notified_until:
                    continue
                # The alert ended before we saw it, but too late for the previous leader to say so.
                state = AlertState(ended, (ended,), ended_at=ended)

            is_first_occurrence = not state.notified_at and len(state.occurrences) == 1
            matches_history = began < state.since and state.is_active == (ended is None)
            if is_first_occurrence and matches_history:
                notified_at = notified_until if was_notified else 0.0
                self._set_state(
                    alert,
                    replace(state, since=began, occurrences=(began,), notified_at=notified_at),
                )
                self._backdated.add(alert)

    def on_clock_step(self, step_s: float, started_at: float) -> None:
        """Move the times that this process has recorded, so that a step is not counted as a delay.

        `started_at` is the start of the process by the old clock. Earlier times stay as they are.
        """

        def move(time: float) -> float:
            return time + step_s if time >= started_at else time

        for alert, state in self._list_states():
            self._set_state(alert, state.move_times(move))

    def next_deadline(self) -> float | None:
        """Return when `pop_due` will next return something, or None if nothing is scheduled."""
        earliest = min((due_at for _, due_at in self._iter_schedule()), default=None)
        return None if earliest is None else earliest + self.batch_delay_s

    def pop_due(self, now: float) -> tuple[AlertChanges, ...]:
        """Return the alerts that are due, grouped by subject, and mark them as notified."""
        for alert, state in self._list_states():
            is_over = not state.is_active and not state.is_open
            if is_over and now >= state.occurrences[-1] + FLAP_WINDOW_S:
                self._set_state(alert, None)
            else:
                # A clock that was set back could otherwise delay notifications by hours.
                self._set_state(alert, state.move_times(lambda time: min(time, now)))
        deadline = self.next_deadline()
        if deadline is None or now < deadline:
            return ()
        due = {alert for alert, due_at in self._iter_schedule() if due_at <= now}
        subjects = sorted({alert.subject for alert in due})
        return tuple(self._mark_notified(subject, due, now) for subject in subjects)

    def pop_changes(self) -> dict[Alert, AlertState | None]:
        """Return the states to store that changed since the last call. None means to delete."""
        changes = self._changes
        self._changes = {}
        return changes

    @property
    def batch_delay_s(self) -> float:
        """How long a due alert waits for others that can share its message."""
        return min(GROUPING_WINDOW_S, self._default_delay_s / 4)

    def _iter_schedule(self) -> Iterator[tuple[Alert, float]]:
        """Yield each alert that awaits a notification, with the time at which it is due."""
        for states in self._states_by_subject.values():
            unreported = self._find_unreported(states)
            yield from self._schedule_unreported(unreported).items()

            # A split gets a daily reminder.
            for alert in states.keys() - unreported.keys() - self._unconfirmed:
                state = states[alert]
                is_split = alert.kind is ProblemKind.SPLIT and alert.cluster not in self._fenced
                if is_split and state.is_active:
                    yield alert, max(state.notified_at, state.since) + DAY_S

    def _find_unreported(self, states: Mapping[Alert, AlertState]) -> dict[Alert, AlertState]:
        """Return the alerts of one subject whose beginning or end has not been notified."""
        has_problem = any(
            state.is_active and alert.kind is not GuestKind.OBSTACLE
            for alert, state in states.items()
        )
        return {
            alert: state
            for alert, state in states.items()
            if state.is_unreported and alert not in self._unconfirmed
            # An expired warning is kept until the cluster has recovered. Otherwise, a later
            # "healthy again" would suggest that the guests are safe.
            if not (has_problem and _is_expired_guest_warning(alert, state))
        }

    def _schedule_unreported(self, states: Mapping[Alert, AlertState]) -> dict[Alert, float]:
        """Return when each of one subject's unreported alerts is due."""
        due_at = {alert: self._get_due_time(alert, state) for alert, state in states.items()}

        # While `thirdvote-take-over` may still be running, any message would carry the warning
        # about a stale node. So nothing is sent before the first hazard is due.
        hazards = [key for key in states if isinstance(key.kind, Hazard) and states[key].is_active]
        earliest = min((due_at[alert] for alert in hazards), default=-inf)
        due_at = {alert: max(time, earliest) for alert, time in due_at.items()}

        # A cluster is healthy again only when all its alerts have ended, so all ends become due
        # with the last one. While the cluster may recover, they also wait until the first of its
        # other unreported alerts is due, if it has any.
        ended = {
            alert
            for alert, state in states.items()
            if not state.is_active and alert.kind in CLUSTER_STATE_KINDS
        }
        if ended:
            other_times = [
                due_at[alert]
                for alert in states.keys() - ended
                if alert.cluster in self._recovering and alert.kind is not GuestKind.OBSTACLE
            ]
            last_end = max(due_at[alert] for alert in ended)
            due_at |= dict.fromkeys(ended, max(last_end, min(other_times, default=0.0)))
        return due_at

    def _get_due_time(self, alert: Alert, state: AlertState) -> float:
        if state.ended_at is not None:
            if state.is_flapping:
                return state.ended_at + FLAP_RESOLVE_DELAY_S
            return state.ended_at + self._get_resolve_delay(alert.kind)

        began = state.occurrences[-1]
        if alert.kind is ProblemKind.CLUSTER:
            # Short interruptions of the arbitrator's network stay silent, even if there are many.
            return max(began, state.since) + self._get_delay(alert)
        return began if state.is_flapping else began + self._get_delay(alert)

    def _get_delay(self, alert: Alert) -> float:
        """Return how long an alert must last before it is notified."""
        if alert.kind is ProblemKind.QUORUM and alert.cluster in self._recovering:
            return NOTIFY_DELAY_S
        if alert.kind is ProblemKind.LOST and alert.about != STOPPED:
            return self._default_delay_s if alert.cluster in self._fenced else self._failure_delay_s
        if alert.kind is ProblemKind.DEVICE and alert.about == STOPPED:
            # By then, the node is off, or this has become an alert about a missing daemon.
            return MAX_SHUTDOWN_S + self._default_delay_s
        return DELAYS_S.get(alert.kind, self._default_delay_s)

    def _get_resolve_delay(self, kind: Kind) -> float:
        """Return how long an alert that is not flapping must be gone before its end is notified."""
        # These can seem resolved for a while. After a restart, the arbitrator checks the nodes'
        # certificates only once they have had time to connect. And an etcd that has restarted may
        # still have the key of a failed leader.
        if kind in (NotificationKind.CERTIFICATE, NotificationKind.NO_LEADER):
            return MAX_RESOLVE_DELAY_S
        return min(MAX_RESOLVE_DELAY_S, self._default_delay_s)

    def _mark_notified(self, subject: str, due: Collection[Alert], now: float) -> AlertChanges:
        """Mark the alerts that a message about `subject` covers as notified, and return them."""
        states = self._states_by_subject[subject]
        unreported = self._find_unreported(states)
        needs_guest_check = self.needs_guest_check(subject)
        active: dict[Alert, AlertState] = {}
        resolved: dict[Alert, AlertState] = {}
        for alert, state in sorted(states.items()):
            # The message describes the cluster's whole state, even the parts that are not due yet.
            is_covered = alert.kind in CLUSTER_STATE_KINDS and alert in unreported
            if alert not in due and not is_covered:
                continue
            if state.is_active:
                active[alert] = state
                self._set_state(alert, replace(state, notified_at=now))
            else:
                resolved[alert] = state
                self._set_state(alert, replace(state, notified_at=0.0))
        has_dead_link = any(key.kind is LinkKind.DOWN and states[key].is_active for key in states)
        guests = _pop_obstacles(active) | _pop_obstacles(resolved)
        if guests:
            guests = _pop_obstacles(self.get_open_alerts(subject)) | guests
        return AlertChanges(subject, active, resolved, needs_guest_check, has_dead_link, guests)

    def needs_guest_check(self, subject: str) -> bool:
        alert = Alert(Hazard.GUEST_RUNS_TWICE, subject)
        state = self._states_by_subject.get(subject, {}).get(alert)
        if state is None or not state.notified_at:
            return False
        return not state.is_active or alert in self._unconfirmed

    def _list_states(self) -> list[tuple[Alert, AlertState]]:
        """Return a copy of all alerts and their states, so that the caller can change them."""
        return [item for states in self._states_by_subject.values() for item in states.items()]

    def _set_state(self, alert: Alert, state: AlertState | None) -> None:
        """Store an alert's state, or delete it if `state` is None, and record the change."""
        states = self._states_by_subject.setdefault(alert.subject, {})
        if states.get(alert) == state:
            return
        self._changes[alert] = state
        if state is not None:
            states[alert] = state
            return
        del states[alert]
        self._unconfirmed.discard(alert)
        if not states:
            del self._states_by_subject[alert.subject]


def is_urgent(alert: Alert) -> bool:
    have_all_vanished = alert.kind is ProblemKind.CLUSTER and alert.about != STOPPED
    return have_all_vanished or alert.kind in URGENT_KINDS


def _pop_obstacles(states: dict[Alert, AlertState]) -> dict[Alert, AlertState]:
    return {alert: states.pop(alert) for alert in list(states) if alert.kind is GuestKind.OBSTACLE}


def _may_be_fenced(
    split: AlertState | None, active: Collection[Alert], states: Mapping[Alert, AlertState]
) -> bool:
    """Return whether a node was lost during a notified split, and quorum does not depend on it."""
    if split is None or not (split.is_open and split.is_active):
        return False
    lost = [states.get(alert) for alert in active if alert.kind is ProblemKind.LOST]
    has_quorum = all(alert.kind is not ProblemKind.QUORUM for alert in active)
    # A loss does not count if it began before the split, and was notified no later than that.
    notified = [state for state in lost if state and state.is_active and state.is_open]
    has_new_loss = len(notified) < len(lost)
    was_notified_after_split = any(state.notified_at > split.notified_at for state in notified)
    began_after_split = any(state.occurrences[-1] > split.since for state in notified)
    return has_quorum and (has_new_loss or was_notified_after_split or began_after_split)


def _is_expired_guest_warning(alert: Alert, state: AlertState) -> bool:
    """Return whether this is a warning about a guest on two nodes that is no longer shown."""
    return alert.kind is Hazard.GUEST_RUNS_TWICE and not state.is_active


def _mark_active(state: AlertState | None, now: float, min_gap_s: float) -> AlertState:
    """Return the new state of an alert that is active now.

    It counts as a new occurrence only if it was gone for `min_gap_s`. Shorter gaps are common: a
    node that starts is briefly alone, for example. `AlertState` lists the three cases.
    """
    if state is None:
        return AlertState(now, (now,))
    if state.ended_at is None or now < state.ended_at + GROUPING_WINDOW_S:
        # The gap, if any, is so short that it is ignored altogether.
        return replace(state, ended_at=None)
    if now < state.ended_at + min_gap_s:
        if state.notified_at:
            return replace(state, ended_at=None, occurrences=(*state.occurrences[:-1], now))
        return replace(state, ended_at=None, since=now)

    recent = [time for time in state.occurrences if time > now - FLAP_WINDOW_S]
    occurrences = (*recent, now)[-FLAP_THRESHOLD:]
    return AlertState(
        state.since if state.notified_at else now, occurrences, notified_at=state.notified_at
    )
