"""Check the promises of the delivery rule in random histories, with a real outbox and a fake clock.

The model knows nothing of how the rule works. It only sees what each target is offered, and decides
how the target responds. A *poison* is a message that even a working target never accepts. A *doubt*
is a response that leaves open whether the message has arrived. Times are in seconds of true time,
from which the arbitrator's clock differs after a step.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime
from math import inf
from random import Random

import pytest

from tests.support.hypothesis_examples import scale_examples
from thirdvote.dashboard.notify.alerting.messages import MessageItem
from thirdvote.dashboard.notify.queue import outbox as outbox_module
from thirdvote.dashboard.notify.queue.failures import Cause, Failure
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.notify.targets.parsing import Target

MINUTE_S = 60.0
HOUR_S = 3_600.0
START = 1_800_000_000.0

EVENT_COUNT = 25
TOPICS = ("state office", "state shop", "link office")
OUTAGES = (
    Failure(Cause.NO_CONNECTION, "refused"),
    Failure(Cause.UNKNOWN, "500"),
    Failure(Cause.NO_RESPONSE, "timed out"),
)
HANG = OUTAGES[-1]
POISON = Failure(Cause.UNKNOWN, "not this one")
# The first stands for a redirect, `"ok": false` and a proxy's empty response.
DOUBTS = (Failure(Cause.MAY_HAVE_ARRIVED, "302"), Failure(Cause.RELAY_FAILED, "424"))

# How often a target may get one item, apart from the repeats that overtaking causes.
MAX_COPIES = 2

pytestmark = pytest.mark.usefixtures("lasting_outboxes")


@dataclass(frozen=True)
class News:
    number: int
    item: MessageItem
    is_poison: bool
    queued_at: float


@dataclass
class Receiver:
    """A target, and what has happened to it."""

    target: Target
    outage: Failure | None = None
    changed_at: float = 0.0
    # The first and the last of the attempts that have failed since the last success.
    failing_since: float = inf
    failed_at: float = -inf
    # The first of the attempts that have hung since any other result.
    hanging_since: float = inf
    # The time by which the next attempt must have come.
    deadline: float = inf
    news: list[News] = field(default_factory=list)
    accepted: list[News] = field(default_factory=list)

    def is_outdated(self, news):
        """Return whether a later emergency on its topic has arrived."""
        return not news.item.is_emergency and any(
            other.number > news.number and other.item.topic == news.item.topic
            for other in self.accepted
            if other.item.is_emergency
        )

    def list_owed(self):
        missing = [news for news in self.news if news not in self.accepted]
        return [news for news in missing if not news.is_poison and not self.is_outdated(news)]


class World:
    def __init__(self, seed, directory, monkeypatch):
        self.rng = Random(seed)
        self.directory = directory
        self.now = 0.0
        self.offset_s = START
        self.stepped_at = -inf
        # A step back can prolong the pause that is under way by as much.
        self.lost_s = 0.0
        self.news = []
        self.receivers = [self.create_receiver(), self.create_receiver()]
        world = self

        class FakeDatetime(datetime):
            @classmethod
            def now(cls, tz=None):
                return datetime.fromtimestamp(world.clock, tz)

        monkeypatch.setattr(outbox_module, "datetime", FakeDatetime)

    @property
    def clock(self):
        return self.now + self.offset_s

    @property
    def outbox(self):
        """A new object each time, as after a restart."""
        return Outbox(self.directory)

    @property
    def targets(self):
        return [receiver.target for receiver in self.receivers]

    def create_receiver(self):
        return Receiver(Target("a target", f"json://h/{self.rng.random()}"))

    def queue_news(self, *, may_be_poison=True):
        is_emergency = self.rng.random() < 0.2
        topic = self.rng.choice(TOPICS)
        item = MessageItem(
            cluster=topic.split()[1],
            is_urgent=is_emergency,
            is_well=not is_emergency and self.rng.random() < 0.5,
            title=str(len(self.news)),
            topic=topic,
        )
        is_poison = may_be_poison and self.rng.random() < 0.12
        news = News(len(self.news), item, is_poison, self.now)
        self.news.append(news)
        for receiver in self.receivers:
            receiver.news.append(news)
        self.outbox.save({}, self.clock, [item], self.targets)

    def change_outage(self):
        receiver = self.rng.choice(self.receivers)
        self.set_outage(receiver, None if receiver.outage else self.rng.choice((*OUTAGES, HANG)))

    def set_outage(self, receiver, outage):
        receiver.outage = outage
        receiver.changed_at = self.now
        if outage is None and receiver.list_owed():
            was_short = self.now <= receiver.failing_since + HOUR_S
            receiver.deadline = self.now + (15 * MINUTE_S if was_short else HOUR_S)

    def step_clock(self):
        step_s = self.rng.choice((-86_400.0, -300.0, 300.0, 86_400.0))
        self.offset_s += step_s
        self.stepped_at = self.now
        self.lost_s += 300.0 if step_s == -300.0 else 0.0

    def replace_target(self):
        self.receivers[self.rng.randrange(2)] = self.create_receiver()
        self.outbox.keep_only(self.targets)

    def pass_time(self, seconds):
        end = self.now + seconds
        while (due_at := self.outbox.next_attempt_at()) is not None:
            if due_at - self.offset_s > end:
                break
            self.now = max(self.now, due_at - self.offset_s + 0.001)
            self.check_deadlines()
            for receiver in self.receivers:
                if due := self.outbox.get_due_messages(receiver.target, self.clock):
                    self.attempt(receiver, due[0])
        self.now = max(self.now, end)
        self.check_deadlines()

    def attempt(self, receiver, message):
        news = self.news[int(message.items[0].title)]
        failure = receiver.outage or (POISON if news.is_poison else None)
        self.check_slow_target_is_spared(receiver, news)
        assert not receiver.is_outdated(news), "an emergency is followed by older routine news"
        receiver.deadline = inf
        receiver.hanging_since = min(receiver.hanging_since, self.now) if failure is HANG else inf
        if failure is None:
            receiver.accepted.append(news)
            receiver.failing_since = inf
        else:
            receiver.failing_since = min(receiver.failing_since, self.now)
            receiver.failed_at = self.now
        self.outbox.record_attempt(receiver.target, message, failure, self.clock)

    def check_slow_target_is_spared(self, receiver, offered):
        if receiver.failed_at < receiver.hanging_since + 4 * HOUR_S:
            return
        queued = self.outbox.get_queue(receiver.target)
        assert len(queued) == 1
        assert all(news.number <= offered.number for news in receiver.list_owed())
        has_reason = max(receiver.news[-1].queued_at, self.stepped_at) >= receiver.failed_at
        assert has_reason or self.now >= receiver.failed_at + HOUR_S

    def check_deadlines(self):
        for receiver in self.receivers:
            now = self.now - self.lost_s - 1.0
            assert now <= receiver.deadline, "delivery has not resumed"
            if receiver.outage is None and now > receiver.changed_at + 1.5 * HOUR_S:
                late = [news for news in receiver.list_owed() if now > news.queued_at + HOUR_S / 3]
                assert not late, "news is blocked or lost"

    def check_result(self, receiver):
        state = self.outbox.get_state(receiver.target)
        assert state.waiting == 0
        assert not receiver.list_owed()

        dropped = [news for news in receiver.news if news not in receiver.accepted]
        assert (int(state.dropped.split()[0]) if state.dropped else 0) == len(dropped)
        for topic in TOPICS:
            numbers = [news.number for news in receiver.accepted if news.item.topic == topic]
            assert numbers[-1:] == sorted(numbers)[-1:], "the last word is not the newest"


@pytest.mark.parametrize("seed", range(scale_examples(40)))
def test_promises_hold_in_a_random_history(seed, tmp_path, monkeypatch):
    # A step of the clock must not end the report of the earlier drops.
    monkeypatch.setattr(outbox_module, "DROP_REPORT_S", inf)
    world = World(seed, tmp_path, monkeypatch)
    events = (world.queue_news, world.change_outage, world.step_clock, world.replace_target)
    for event in world.rng.choices(events, weights=(12, 7, 2, 1), k=EVENT_COUNT):
        event()
        world.pass_time(world.rng.choice((5.0, 5.0, 100.0, 600.0, 2_400.0, 5 * HOUR_S)))

    for receiver in world.receivers:
        if receiver.outage:
            world.set_outage(receiver, None)
    world.pass_time(2 * HOUR_S)
    # Only a later message that arrives shows that a poison is one.
    world.queue_news(may_be_poison=False)
    world.pass_time(12 * HOUR_S)

    for receiver in world.receivers:
        world.check_result(receiver)


class DoubtfulWorld(World):
    """A world in which targets also respond with doubts, and are told what they have missed."""

    def __init__(self, seed, directory, monkeypatch):
        super().__init__(seed, directory, monkeypatch)
        self.doubts = {}
        # For each target, the messages that it may have got, as pairs of an ID and its news.
        self.copies = {target: [] for target in self.targets}
        # Pairs of a target and news, if the target has confirmed anything since it got that news.
        self.confirmed = set()

    def get_latest_news(self):
        return {news.item.topic: news for news in self.news}

    def change_doubt(self):
        target = self.rng.choice(self.targets)
        if self.doubts.pop(target, None) is None:
            self.doubts[target] = self.rng.choice(DOUBTS)

    def send_test(self):
        for receiver in self.receivers:
            failure = receiver.outage or self.doubts.get(receiver.target)
            self.outbox.record_test(receiver.target, failure and failure.text, self.clock)
            if failure is None:
                self.on_confirmed(receiver.target)
        self.catch_up()

    def on_confirmed(self, target):
        self.confirmed |= {(target, news) for _, news in self.copies[target]}

    def catch_up(self):
        """Tell the targets of the problems that last, as the service does."""
        for target, topics in self.outbox.find_missed_topics(self.targets).items():
            for topic, news in self.get_latest_news().items():
                if topic in topics and not news.item.is_well:
                    self.outbox.catch_up(target, self.clock, [news.item])

    def attempt(self, receiver, message):
        target = receiver.target
        news = self.news[int(message.items[0].title)]
        failure = receiver.outage or (POISON if news.is_poison else self.doubts.get(target))
        if failure is None or failure in DOUBTS:
            self.copies[target].append((message.id, news))
            self.check_copies(target, news)
        if failure is None:
            receiver.accepted.append(news)
            self.on_confirmed(target)
        self.outbox.record_attempt(target, message, failure, self.clock)
        self.catch_up()

    def check_copies(self, target, news):
        copies = Counter(id_ for id_, other in self.copies[target] if other is news)
        limit = MAX_COPIES if (target, news) in self.confirmed else 1
        assert len(copies) <= limit, "the target is flooded"
        # Each earlier message can cause a repeat when it arrives, or one as the proof that it is a
        # poison. So can its copy.
        assert max(copies.values()) <= 1 + MAX_COPIES * news.number, "a message is repeated"

    def check_deadlines(self):
        """Check nothing, because a doubt ends a message without delivering it."""

    def check_result(self, receiver):
        assert self.outbox.get_state(receiver.target).waiting == 0
        for news in self.get_latest_news().values():
            if news.item.is_well or news.is_poison or news in receiver.accepted:
                continue
            ids = {id_ for id_, other in self.copies[receiver.target] if other is news}
            assert len(ids) == MAX_COPIES, "a repaired target is not told of a problem"


@pytest.mark.parametrize("seed", range(scale_examples(40)))
def test_doubtful_target_is_told_but_not_flooded(seed, tmp_path, monkeypatch):
    world = DoubtfulWorld(seed, tmp_path, monkeypatch)
    events = (world.queue_news, world.change_doubt, world.change_outage, world.send_test)
    for event in world.rng.choices(events, weights=(12, 6, 3, 2), k=EVENT_COUNT):
        event()
        world.pass_time(world.rng.choice((5.0, 600.0, 2 * HOUR_S)))

    world.doubts.clear()
    for receiver in world.receivers:
        receiver.outage = None
    if world.rng.random() < 0.5:
        world.send_test()
        world.pass_time(2 * HOUR_S)
    # A poison, or the copy of one, leaves the queue only after a later message has arrived.
    for _ in range(2):
        world.queue_news(may_be_poison=False)
        world.pass_time(6 * HOUR_S)

    for receiver in world.receivers:
        world.check_result(receiver)
