"""The delivery rule: which message a target is offered next, when, and which ones are dropped.

A duplicate is better than a loss, so an outage of a target drops nothing:

- Messages are offered in order. One is finished once the target has accepted it in any form, or
  somebody may have got it. Only an emergency skips a long queue.
- If the service refuses the text, the headline is offered instead (see `short_form.py`). After
  any other failure, the target pauses. A new message ends the pause, unless the service has
  demanded it.
- If the first message keeps failing, later ones are tried right after it. One that arrives has
  *overtaken* it, and stays in the queue. It is repeated if older news on its topic follows it.
- An overtaken message is dropped if it keeps failing, and then fails right after the target has
  accepted another one. So the target has worked both before and after these failures.
- A target that hangs may only be slow, and take every attempt. Its pauses grow to an hour, and it
  is then offered only its newest message.
- An emergency that arrives drops the older routine news on its topic, which is no longer true.
- A message that somebody may have got is not retried. Its topics are *unconfirmed*, and count as
  missed once the target has confirmed another message or a test.
- A mail recipient who misses a message that others get continues in a queue of their own.

This module reads no clock and does no I/O. `outbox.py` loads a `Queue`, calls it, and stores it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from operator import attrgetter
from typing import NamedTuple

from thirdvote.dashboard.notify.alerting.messages import MessageItem
from thirdvote.dashboard.notify.queue.failures import Failure, Retry

# How often a message may fail before a later one is tried.
MAX_FAILURES = 3

# How often it may fail again after a pause once it is overtaken. That takes about an hour, unless
# new messages end the pauses. So even a target that fails at random hardly ever loses a message.
MAX_FAILURES_WHEN_OVERTAKEN = 8

# The queue limit for each target, as nobody would read more.
MAX_QUEUED_MESSAGES = 200

# An emergency waits for at most this many routine messages, which keeps a short queue in order.
# Behind a longer one, it goes first, because a service with a rate limit would need too long.
MAX_MESSAGES_BEFORE_EMERGENCY = 3

# The pause after a failure doubles from the minimum to the maximum.
MIN_RETRY_S = 60.0
MAX_RETRY_S = 900.0

# The pause of a target that hangs is as long as its outage, less the grace period. So it exceeds
# `MAX_RETRY_S` after 90 minutes. A step of the clock cannot make that less than an hour.
HANG_GRACE_S = 4_500.0
MAX_HANG_RETRY_S = 3_600.0

# The longest pause that a service can demand.
MAX_RETRY_AFTER_S = 3_600.0

# How much later than the end of a pause the next attempt can fail.
MAX_ATTEMPT_S = 120.0

OVERTAKEN_TEXT = "a later alert had to be sent first"


class Turn(IntEnum):
    """When a message is tried. The values are stored, and the last release knows no others."""

    IN_ORDER = 0
    # At once, because an earlier message keeps failing.
    NEXT = 1
    # Only after a successful test. It is dropped if a later message arrives.
    HELD = 2


class Arrival(IntEnum):
    """Whether the target has accepted a message that is still queued. The values are stored."""

    NOT_YET = 0
    # It has arrived before an earlier message.
    EARLY = 1
    # The same, and older news on its topic has followed it, so it must be sent once more.
    TOO_EARLY = 2


@dataclass(slots=True)
class Message:
    """A message in the queue of one target."""

    # The row ID in `messages`.
    id: int
    # When the message was queued.
    time: float
    # The items that pass the target's filters, and that no emergency has outdated.
    items: tuple[MessageItem, ...]
    # The failed attempts in which the service has seen the message. Once the message has been
    # overtaken or has arrived, only the later ones count.
    failures: int = 0
    # The failed attempts in which the service may have taken the message.
    hangs: int = 0
    # Whether only the headline is sent.
    is_shortened: bool = False
    turn: Turn = Turn.IN_ORDER
    # Until when the service has demanded a pause, after the last attempt.
    not_before: float = 0.0
    arrival: Arrival = Arrival.NOT_YET
    is_overtaken: bool = False
    # The topics of the items that an emergency has outdated.
    outdated_topics: frozenset[str] = frozenset()
    # The IDs of the mail recipients who get the message later, because they have a backlog.
    deferred: tuple[str, ...] = ()

    @property
    def is_emergency(self) -> bool:
        return any(item.is_emergency for item in self.items)

    @property
    def topics(self) -> set[str]:
        return {item.topic for item in self.items}

    @property
    def may_have_arrived(self) -> bool:
        return bool(self.hangs) or self.arrival is not Arrival.NOT_YET

    @property
    def is_hopeless(self) -> bool:
        """Whether it is dropped if it fails right after the target has accepted another message."""
        return self.is_overtaken and self.failures >= MAX_FAILURES_WHEN_OVERTAKEN

    def shares_topic(self, other: Message) -> bool:
        """Return whether the order of two messages matters to their reader."""
        if "" in self.topics | other.topics:
            # An item without a topic can be about anything in its cluster.
            clusters = {item.cluster for item in self.items}
            return any(item.cluster in clusters for item in other.items)
        return not self.topics.isdisjoint(other.topics)


class Drop(NamedTuple):
    """News that a target will not get. `missed_topics` are those without a later message."""

    reason: str
    missed_topics: frozenset[str] = frozenset()
    # These take the place of `missed_topics` if somebody may have got the news.
    unconfirmed_topics: frozenset[str] = frozenset()


@dataclass(slots=True)
class Outage:
    """The failed attempts of a target since it last accepted a message."""

    failures: int = 0
    # The last error, for the owner.
    problem: str | None = None
    # When the pause ends, or 0 if there is none.
    retry_at: float = 0.0
    failed_at: float = 0.0
    # The sum of the times from each hang to the next failure. A clock step hardly changes it.
    duration_s: float = 0.0
    # Whether the service may have taken the message in the last attempt.
    is_hanging: bool = False

    @property
    def pause_s(self) -> float:
        """The pause after the last failure."""
        pause_s = min(MIN_RETRY_S * 2.0 ** min(self.failures - 1, 10), MAX_RETRY_S)
        if self.is_hanging:
            return max(pause_s, min(self.duration_s - HANG_GRACE_S, MAX_HANG_RETRY_S))
        return pause_s

    @property
    def is_probably_slow(self) -> bool:
        return self.pause_s >= MAX_HANG_RETRY_S

    def add_failure(self, failure: Failure, now: float) -> None:
        if self.is_hanging:
            self.duration_s += min(max(now - self.failed_at, 0.0), self.pause_s + MAX_ATTEMPT_S)
        self.failures += 1
        self.problem = failure.text
        self.failed_at = now
        self.is_hanging = failure.cause.retry is Retry.HUNG


@dataclass(slots=True)
class Queue:
    """The messages of one target, oldest first, and the state of their delivery."""

    messages: list[Message]
    outage: Outage = field(default_factory=Outage)
    # When the target last accepted a message.
    sent_at: float | None = None
    # What has been dropped since the queue was loaded.
    drops: list[Drop] = field(default_factory=list)

    def list_offers(self) -> list[Message]:
        """Return the messages that may be sent, in the order of sending if all are accepted."""
        offers = [message for message in self.messages if message.turn is not Turn.HELD]
        if self.outage.is_probably_slow:
            # Messages that were written together are equally new, so they take turns.
            newest = [message for message in offers if message.time == offers[-1].time]
            return sorted(newest, key=attrgetter("hangs"))[:1]
        if emergencies := _find_skipping_emergencies(offers):
            offers.sort(key=lambda message: message.id not in emergencies)
        return sorted(offers, key=lambda message: message.turn is not Turn.NEXT)

    def on_queued(self) -> None:
        """Handle a new message, which is in `messages` already."""
        # Retry at once, because a failing service may be back.
        self._pause_until(0.0)
        if len(self.messages) > MAX_QUEUED_MESSAGES:
            reason = f"more than {MAX_QUEUED_MESSAGES} messages were waiting"
            self._drop(self._find_least_needed(), reason)

    def on_attempt(self, message_id: int, failure: Failure | None, now: float) -> bool:
        """Handle the result of an attempt, and return whether another one follows at once."""
        # The queue's limit may have dropped the message during the attempt.
        message = next((queued for queued in self.messages if queued.id == message_id), None)
        if has_reached_somebody(failure):
            topics: frozenset[str] = frozenset()
            if message is not None:
                # A repeat that only tests the target has no news that it could miss.
                if message.arrival is not Arrival.EARLY:
                    topics = self._find_last_topics(message)
                self._on_arrived(message)
            if failure is not None and not failure.missed_recipients:
                self.drops.append(Drop(failure.text, unconfirmed_topics=topics))
            self.outage = Outage()
            self.sent_at = now
            return False

        assert failure is not None
        if message is None:
            self.pause(failure, now)
            return False
        return self._on_failed(message, failure, now)

    def pause(self, failure: Failure, now: float) -> None:
        """Count a failure of the target, and pause."""
        self.outage.add_failure(failure, now)
        self._pause_until(now + self.outage.pause_s)

    def on_bypassed(self, newer: Mapping[MessageItem, float]) -> list[MessageItem]:
        """Handle the items that another outbox got at these times, and return those to repeat.

        That outbox may have sent them already, so older news from this one must not come last.
        """
        repeats = []
        for item, queued_at in newer.items():
            on_topic = [message for message in self.messages if item.topic in message.topics]
            older = [message for message in on_topic if message.time < queued_at]
            if item.is_emergency:
                self._drop_outdated(older, {item.topic})
            is_newest = len(older) == len(on_topic)
            if is_newest and any(item.topic in message.topics for message in older):
                repeats.append(item)
        self.remove_finished()
        return repeats

    def _on_arrived(self, message: Message) -> None:
        earlier = [other for other in self.messages if other.id < message.id]
        self._repeat_later_news(message)
        for other in earlier:
            if other.failures and not other.is_overtaken:
                other.is_overtaken = True
                other.failures = 0

        message.arrival = Arrival.EARLY
        message.turn = Turn.IN_ORDER
        message.failures = 0
        message.is_overtaken = False
        self._drop_outdated(earlier, {item.topic for item in message.items if item.is_emergency})
        self._drop_held(self.outage.problem or OVERTAKEN_TEXT)
        self.remove_finished()

    def _repeat_later_news(self, message: Message) -> None:
        for later in self.messages:
            is_early = later.id > message.id and later.arrival is Arrival.EARLY
            if is_early and later.shares_topic(message):
                later.arrival = Arrival.TOO_EARLY

    def _on_failed(self, message: Message, failure: Failure, now: float) -> bool:
        """Record the failure in the message, and return whether another attempt follows at once."""
        retry = failure.cause.retry
        has_seen_text = retry is not Retry.WAIT
        # Otherwise, a backlog would use up the attempts of an overtaken message without any pause.
        follows_success = not self.outage.failures
        message.failures += has_seen_text and not (message.is_overtaken and follows_success)
        message.hangs += retry is Retry.HUNG
        retry_after_s = min(failure.retry_after_s, MAX_RETRY_AFTER_S)
        message.not_before = now + retry_after_s if retry_after_s else 0.0
        if retry is Retry.SHORTEN:
            # A service that refuses the headline too has another problem than the text.
            message.is_shortened = not message.is_shortened
            if message.is_shortened:
                return True

        was_out_of_turn = message.turn is Turn.NEXT
        message.turn = Turn.HELD if retry is Retry.HOLD else Turn.IN_ORDER
        self._drop_held(failure.text)
        may_blame_message = has_seen_text and retry is not Retry.HOLD
        if may_blame_message and message.is_hopeless and follows_success:
            if retry is Retry.HUNG:
                # The target may have taken it, so it must not remain the last word.
                self._repeat_later_news(message)
            self._drop(message, failure.text)
            return False

        substitute = None
        if may_blame_message and not self.outage.is_probably_slow:
            substitute = self._find_substitute(message, was_out_of_turn=was_out_of_turn)
        if substitute is None:
            self.pause(failure, now)
            return False
        substitute.turn = Turn.NEXT
        self.outage.add_failure(failure, now)
        self._pause_until(0.0)
        return True

    def _find_substitute(self, failed: Message, *, was_out_of_turn: bool) -> Message | None:
        """Return the message to try right after a failure, or None if the target pauses."""
        others = [other for other in self.list_offers() if other is not failed]
        candidates = [other for other in others if other.arrival is not Arrival.EARLY]
        if was_out_of_turn:
            # Several messages can fail for the same reason, and must not block the one behind them.
            return next((other for other in candidates if not other.failures), None)
        if failed.is_hopeless:
            # A repeat is worth it as the last proof that the target works. Only the newest message
            # is certain to be still true.
            candidates += [other for other in others if other.arrival is Arrival.EARLY][-1:]
        if failed.is_overtaken or failed.failures >= MAX_FAILURES:
            return min(candidates, key=attrgetter("failures"), default=None)
        return None

    def remove_finished(self) -> None:
        """Remove the messages that have arrived, and that no earlier one may need to repeat."""
        remaining: list[Message] = []
        for message in self.messages:
            is_needed = message.arrival is not Arrival.EARLY or any(
                other.is_overtaken or other.shares_topic(message) for other in remaining
            )
            if is_needed:
                remaining.append(message)
        self.messages = remaining

    def _drop_held(self, reason: str) -> None:
        """Drop the messages that must not be repeated, if a later one has arrived."""
        arrived = [message.id for message in self.messages if message.arrival is Arrival.EARLY]
        last_id = max(arrived, default=0)
        for message in list(self.messages):
            if message.turn is Turn.HELD and message.id < last_id:
                self._drop(message, reason)

    def _drop_outdated(self, messages: Iterable[Message], topics: set[str]) -> None:
        """Drop the routine items on the topics of an emergency, and keep the other items."""
        for message in messages:
            outdated = {item.topic for item in message.items if not item.is_emergency}
            outdated &= topics - {""}
            if not outdated:
                continue
            message.outdated_topics |= outdated
            message.items = tuple(item for item in message.items if item.topic not in outdated)
            if message.arrival is Arrival.NOT_YET:
                self.drops.append(Drop(OVERTAKEN_TEXT))
        self.messages = [message for message in self.messages if message.items]

    def _drop(self, message: Message, reason: str) -> None:
        self.messages.remove(message)
        self.drops.append(Drop(reason, self._find_last_topics(message)))
        self.remove_finished()

    def _find_last_topics(self, message: Message) -> frozenset[str]:
        """Return those of a message's topics that no later message has."""
        later = [other for other in self.messages if other.id > message.id]
        covered = {""}.union(*(other.topics for other in later))
        return frozenset(message.topics - covered)

    def _find_least_needed(self) -> Message:
        """Return the oldest routine message, if possible one that later ones have replaced."""
        later_topics: set[str] = set()
        is_last_word = {}
        for message in reversed(self.messages):
            is_last_word[message.id] = not message.topics <= later_topics
            later_topics |= message.topics
        return min(
            self.messages, key=lambda message: (message.is_emergency, is_last_word[message.id])
        )

    def _pause_until(self, time: float) -> None:
        """End the pause at this time, but no earlier than the service has demanded."""
        self.outage.retry_at = max([time, *(message.not_before for message in self.messages)])


def has_reached_somebody(failure: Failure | None) -> bool:
    """Return whether an attempt has finished its message. None means that it was accepted."""
    return failure is None or bool(failure.missed_recipients) or failure.cause.retry is Retry.NEVER


def _find_skipping_emergencies(offers: list[Message]) -> set[int]:
    """Return the IDs of the emergencies that go first, because the queue before them is long."""
    unsent = [message for message in offers if message.arrival is Arrival.NOT_YET]
    emergencies = {message.id for message in unsent if message.is_emergency}
    last_id = max(emergencies, default=0)
    routine_ahead = sum(message.id < last_id and not message.is_emergency for message in unsent)
    return emergencies if routine_ahead > MAX_MESSAGES_BEFORE_EMERGENCY else set()
