"""Check that the outbox saves every step by itself, and keeps its targets apart.

Each random step is applied to a newly opened outbox, and to `Queue` objects that stay in memory.
Then both must give the same answers. The limits are low, so that short histories reach them.
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from contextlib import closing
from dataclasses import replace
from random import Random
from types import SimpleNamespace

import pytest

from tests.support.deliveries import build_item
from tests.support.hypothesis_examples import scale_examples
from thirdvote.api.shapes import Notified
from thirdvote.common.system.formatting import format_iso
from thirdvote.dashboard.notify.alerting.messages import split_into_messages
from thirdvote.dashboard.notify.queue import delivery_rule
from thirdvote.dashboard.notify.queue import outbox as outbox_module
from thirdvote.dashboard.notify.queue.delivery_rule import Message, Outage, Queue, Turn
from thirdvote.dashboard.notify.queue.failures import Cause, Failure
from thirdvote.dashboard.notify.queue.outbox import DeliveryResult, Outbox
from thirdvote.dashboard.notify.targets.parsing import Target

STEP_COUNT = 50
LIMITS = {
    "MAX_FAILURES": 1,
    "MAX_FAILURES_WHEN_OVERTAKEN": 1,
    "MAX_QUEUED_MESSAGES": 5,
    "MAX_MESSAGES_BEFORE_EMERGENCY": 1,
    "HANG_GRACE_S": 0.0,
    "MAX_HANG_RETRY_S": 120.0,
    "MAX_RETRY_S": 100.0,
}

MAIL = Target("mail", "mailto://h")
CHAT = Target("chat", "json://h", clusters=("a", "b"))
TARGETS = (MAIL, CHAT)
RECIPIENT = replace(MAIL, recipient_id="jo")
QUEUES = (*TARGETS, RECIPIENT)

FAILURES = (
    Failure(Cause.UNKNOWN, "error"),
    Failure(Cause.UNKNOWN, "limit", retry_after_s=3_600.0),
    Failure(Cause.NO_CONNECTION, "down"),
    Failure(Cause.NO_RESPONSE, "hang"),
    Failure(Cause.NO_RESPONSE, "another hang"),
    Failure(Cause.TEXT_REFUSED, "text"),
    Failure(Cause.REQUEST_REFUSED, "request"),
    Failure(Cause.MAY_HAVE_ARRIVED, "maybe"),
)
PARTLY_SENT = Failure(Cause.RECIPIENT_REFUSED, "no jo", missed_recipients=frozenset({"jo"}))

pytestmark = pytest.mark.usefixtures("lasting_outboxes")


def select_wanted(target, items):
    return tuple(item for item in items if target.wants(item.cluster, item.is_urgent))


def list_family(target):
    return [other for other in QUEUES if other.url == target.url]


class World:
    """An outbox, and what it should contain."""

    def __init__(self, seed, directory):
        self.rng = Random(seed)
        self.directory = directory
        self.now = 1_800_000_000.0
        self.last_id = 0
        self.queues = defaultdict(lambda: Queue([]))
        self.missed = defaultdict(set)
        self.unconfirmed = defaultdict(set)
        self.drops = defaultdict(list)

    @property
    def outbox(self):
        return Outbox(self.directory)

    def pick_items(self):
        letters = self.rng.sample("abcd", self.rng.choice((1, 1, 1, 4)))
        is_emergency = self.rng.random() < 0.3
        return [build_item(letter.upper() if is_emergency else letter) for letter in letters]

    def expect_message(self, time, items, targets):
        recipients = [target for target in targets if select_wanted(target, items)]
        self.last_id += bool(recipients)
        for target in recipients:
            self.queues[target].messages.append(
                Message(self.last_id, time, select_wanted(target, items))
            )
            self.queues[target].on_queued()

    def expect_told(self, items):
        self.collect_drops()
        for topics in (*self.missed.values(), *self.unconfirmed.values()):
            topics.difference_update(item.topic for item in items)

    def expect_confirmation(self, target):
        for member in list_family(target):
            if member.key.startswith(target.key):
                self.missed[member] |= self.unconfirmed.pop(member, set())

    def collect_drops(self):
        for target, queue in self.queues.items():
            for drop in queue.drops:
                self.missed[target] |= drop.missed_topics
                self.unconfirmed[target] |= drop.unconfirmed_topics
                self.drops[target.url].append(f"{self.now}: {drop.reason}")
            queue.drops.clear()

    def save(self):
        items = self.pick_items()
        self.outbox.save({}, self.now, items, TARGETS)
        for message_items in split_into_messages(items):
            self.expect_message(self.now, message_items, TARGETS)
        self.expect_told(items)

    def catch_up(self):
        target = self.rng.choice(TARGETS)
        items = [build_item(min(self.missed[target], default="a"))]
        self.outbox.catch_up(target, self.now, items)
        self.missed[target] -= {item.topic for item in items}
        if self.queues[target].sent_at is not None:
            items = [replace(item, topic="") for item in items]
        self.expect_message(self.now, items, [target])

    def bypass(self):
        item = build_item(self.rng.choice("abcABC"))
        queued_at = self.now - self.rng.choice((0.0, 100.0))
        # A repeat must not overflow its queue, as that drop would have the repeat's time.
        if any(len(self.queues[target].messages) == 5 for target in QUEUES):
            return
        self.outbox.record_bypass({item: queued_at}, TARGETS)
        for target in (MAIL, RECIPIENT, CHAT):
            if select_wanted(target, [item]):
                self.expect_message(
                    queued_at, self.queues[target].on_bypassed({item: queued_at}), [target]
                )
        self.expect_told([item])

    def attempt(self):
        target = self.rng.choice(QUEUES)
        for _ in range(self.rng.choice((1, 3))):
            if offers := self.outbox.get_queue(target):
                failures = (*FAILURES, *[PARTLY_SENT] * 3) if target is MAIL else FAILURES
                failure = self.rng.choice((None, None, None, *failures))
                self.now += 70.0
                result = self.outbox.record_attempt(target, offers[0], failure, self.now)
                assert result == self.expect_attempt(target, offers[0], failure)
                self.collect_drops()

    def expect_attempt(self, target, message, failure):
        if self.queues[target].on_attempt(message.id, failure, self.now):
            return None
        if failure is None:
            self.unconfirmed[target] -= message.topics
            self.expect_confirmation(target)
        error = failure and failure.text
        if not delivery_rule.has_reached_somebody(failure):
            return DeliveryResult(target.name, error)
        if message.deferred or failure is PARTLY_SENT:
            self.expect_copy(message)
        if failure is PARTLY_SENT:
            self.queues[RECIPIENT].pause(failure, self.now)
        return DeliveryResult(target.name, error, message.is_shortened)

    def expect_copy(self, message):
        queue = self.queues[RECIPIENT]
        if all(queued.id != message.id for queued in queue.messages):
            copy = Message(message.id, message.time, message.items)
            copy.outdated_topics = message.outdated_topics
            queue.messages = sorted([*queue.messages, copy], key=lambda queued: queued.id)
        queue.on_queued()

    def pass_test(self):
        target = self.rng.choice(TARGETS)
        self.outbox.record_test(target, None, self.now)
        for member in list_family(target):
            fresh = {"failures": 0, "hangs": 0, "is_shortened": False, "not_before": 0.0}
            messages = self.queues[member].messages
            self.queues[member] = Queue(
                [replace(message, turn=Turn.IN_ORDER, **fresh) for message in messages]
            )
        self.queues[target].sent_at = self.now
        self.drops[target.url].clear()
        self.expect_confirmation(target)

    def fail_test(self):
        target = self.rng.choice(TARGETS)
        self.outbox.record_test(target, "failed test", self.now)
        self.queues[target].outage.problem = "failed test"

    def remove_target(self):
        removed, kept = self.rng.sample(TARGETS, 2)
        if self.rng.random() < 0.5:
            self.outbox.forget(removed)
        else:
            self.outbox.keep_only([kept])
        for member in list_family(removed):
            self.queues[member] = Queue([])
            self.missed[member].clear()
            self.unconfirmed[member].clear()

    def check_queues(self):
        outbox = self.outbox
        waiting = [target for target in QUEUES if self.queues[target].messages]
        assert set(outbox.list_queues(TARGETS)) == set(waiting)
        due_times = []
        for target in waiting:
            queue = self.queues[target]
            deferred = ("jo",) if target is MAIL and RECIPIENT in waiting else ()
            offers = tuple(replace(offer, deferred=deferred) for offer in queue.list_offers())
            assert outbox.get_due_messages(target, queue.outage.retry_at) == offers
            if queue.outage.retry_at:
                assert not outbox.get_due_messages(target, queue.outage.retry_at - 1.0)
            due_times += [queue.outage.retry_at] * len(offers)
        assert outbox.next_attempt_at() == min(due_times, default=None)

    def check_states(self):
        for target in TARGETS:
            assert self.outbox.get_state(target) == self.build_state(target)
        working = [target for target in QUEUES if not self.queues[target].outage.failures]
        missed = {target: self.missed[target] for target in working if self.missed[target]}
        assert self.outbox.find_missed_topics(TARGETS) == missed

    def build_state(self, target):
        queues = [self.queues[member] for member in list_family(target)]
        waiting = len({message.id for queue in queues for message in queue.messages})
        outage = next((queue.outage for queue in queues if queue.outage.problem), Outage())
        sent_at = max(queue.sent_at or 0.0 for queue in queues)
        drops = self.drops[target.url]
        count = "1 message" if len(drops) == 1 else f"{len(drops)} messages"
        return Notified(
            name=target.name,
            waiting=waiting,
            failures=outage.failures,
            problem=outage.problem,
            next_try=format_iso(outage.retry_at) if waiting and outage.retry_at else None,
            sent_at=format_iso(sent_at) if sent_at else None,
            dropped=f"{count} dropped, last at {drops[-1]}" if drops else None,
        )


@pytest.fixture
def world(seed, tmp_path, monkeypatch):
    world = World(seed, tmp_path)
    for name, value in LIMITS.items():
        monkeypatch.setattr(delivery_rule, name, value)
    time = SimpleNamespace(timestamp=lambda: world.now)
    monkeypatch.setattr(outbox_module, "datetime", SimpleNamespace(now=lambda zone: time))
    monkeypatch.setattr(outbox_module, "load_time_formatter", lambda data, now: str)
    return world


@pytest.mark.parametrize("seed", range(scale_examples(60)))
def test_reopened_outbox_equals_the_queues_in_memory(world):
    weights = {
        world.save: 8,
        world.attempt: 14,
        world.catch_up: 1,
        world.bypass: 2,
        world.pass_test: 1,
        world.fail_test: 1,
        world.remove_target: 1,
    }
    for step in world.rng.choices(list(weights), list(weights.values()), k=STEP_COUNT):
        world.now += 30.0
        step()
        world.collect_drops()
        world.check_queues()
        world.check_states()

    world.outbox.keep_only([])
    with closing(sqlite3.connect(world.outbox.path)) as database:
        for table in ("messages", "waiting", "progress", "overtaking", "outages", "known"):
            assert not database.execute(f"SELECT * FROM {table}").fetchall(), table
